//! Gets the open port of the REST server of the previous daemon. Its fencer keeps it for a moment, so
//! that health checks wait for this daemon instead of failing.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::OwnedFd;

use fencing::protocol::{FencerCommand, LARGEST};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, recvmsg, send};

use crate::lease::fencer::{FencerLaunch, supervisor};

/// Time limit for the fencer's answer.
const ANSWER_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 300_000_000 };

/// Returns the port. `None` if no daemon ran here a moment ago.
pub fn inherited_listener(launch: &FencerLaunch) -> Option<TcpListener> {
    let answered = ask(launch);
    answered.unwrap_or_else(|error| {
        tracing::warn!("the REST port of the daemon before is not taken over: {error}");
        None
    })
}

fn ask(launch: &FencerLaunch) -> io::Result<Option<TcpListener>> {
    let Some(link) = supervisor::connect_to_former(launch)? else { return Ok(None) };
    send(&link.socket, &FencerCommand::RestPort.encode(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
    receive(&link.socket, ANSWER_TIMEOUT)
}

/// Sends the port to the next daemon. If this fails, that daemon opens a port of its own.
pub fn pass_on(next_daemon: &OwnedFd, port: &OwnedFd) {
    super::send_without_blocking(next_daemon, &FencerCommand::RestPort, Some(port));
}

/// Receives the port from the process that has kept it open.
pub fn receive(socket: &OwnedFd, limit: Timespec) -> io::Result<Option<TcpListener>> {
    if poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&limit))? == 0 {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let (mut buffer, mut space) = ([0; LARGEST], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let port = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut rights) => rights.next(),
        _ => None,
    });
    Ok(port.map(TcpListener::from))
}
