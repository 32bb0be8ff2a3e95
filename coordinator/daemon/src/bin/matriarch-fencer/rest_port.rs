//! Keeps the port of the REST server open while a daemon is replaced. HAProxy's health checks wait
//! there for the next daemon. Otherwise they would fail, and HAProxy would end all sessions.

use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_fencing::protocol::FencerCommand;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

/// How long the port stays open without a daemon. HAProxy's checks wait for 2 s
/// (`packaging/haproxy.cfg`).
const KEEP_OPEN_TIME: Duration = Duration::from_secs(3);

/// The listening socket of the daemon.
#[derive(Default)]
pub struct RestPort {
    socket: Option<OwnedFd>,
    closes: Option<Moment>,
}

impl RestPort {
    /// Keeps this socket instead of the last one. `None`: the daemon ends for good.
    pub fn keep(&mut self, socket: Option<OwnedFd>) {
        self.socket = socket;
    }

    /// Notes if a daemon is connected. Closes the port if there was none for too long.
    pub fn note_daemon(&mut self, has_daemon: bool, now: Moment) {
        if has_daemon || self.socket.is_none() {
            self.closes = None;
        } else if now >= *self.closes.get_or_insert(now + KEEP_OPEN_TIME) {
            *self = Self::default();
        }
    }

    /// When the port closes, if no daemon connects.
    pub const fn closing_time(&self) -> Option<Moment> {
        self.closes
    }

    /// Gives the socket to the next daemon.
    pub fn hand_over(&mut self, daemon: &OwnedFd) {
        let socket = std::mem::take(self).socket;
        let sockets: Vec<_> = socket.iter().map(|socket| socket.as_fd()).collect();
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !sockets.is_empty() {
            control.push(SendAncillaryMessage::ScmRights(&sockets));
        }
        let message = FencerCommand::RestPort.encode();
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        // If this fails, the daemon opens a port of its own.
        let _ = sendmsg(daemon, &[std::io::IoSlice::new(&message)], &mut control, flags);
    }
}
