//! Kills the control group (cgroup) of the instance with one write, even if processes are being
//! forked. It runs in its own thread, because the kernel may block the write (`cgroup_mutex`).
//! Meanwhile the event loop kills the processes one by one.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use matriarch_fencing::cgroup::Cgroup;

/// Stack size of the thread. It is small, because the memory is locked.
const STACK: usize = 128 << 10;

/// Messages to the thread.
enum CgroupMessage {
    /// Sets the postmaster.
    SetPostmaster(Option<u32>),
    /// Kills the control group of the postmaster.
    Kill,
}

/// Sends messages to the thread without waiting.
pub struct CgroupKiller(SyncSender<CgroupMessage>);

impl CgroupKiller {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (sender, receiver) = sync_channel(16);
        thread::Builder::new().name("groups".to_owned()).stack_size(STACK).spawn(move || serve(&receiver))?;
        Ok(Self(sender))
    }

    /// Sets the postmaster of the control group to kill.
    pub fn set_postmaster(&self, postmaster: Option<&OwnedFd>) {
        let _ = self.0.try_send(CgroupMessage::SetPostmaster(postmaster.and_then(pid_of)));
    }

    /// Kills the control group.
    pub fn kill(&self) {
        let _ = self.0.try_send(CgroupMessage::Kill);
    }
}

fn serve(receiver: &Receiver<CgroupMessage>) {
    let mut group = None;
    while let Ok(message) = receiver.recv() {
        match message {
            CgroupMessage::SetPostmaster(postmaster) => group = postmaster.and_then(Cgroup::of),
            // If there is no control group, the event loop kills the processes one by one.
            CgroupMessage::Kill => drop(group.take().map(|group| group.kill())),
        }
    }
}

/// The process ID of a pidfd (`man 2 pidfd_open`).
fn pid_of(handle: &OwnedFd) -> Option<u32> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", handle.as_raw_fd())).ok()?;
    info.lines().find_map(|line| line.strip_prefix("Pid:"))?.trim().parse().ok()
}
