//! Waits for the end of processes and sends signals to them through Linux pidfds.
//!
//! A pidfd always refers to the process for which it was opened, even if another process gets the
//! same ID.

use std::io;
use std::os::fd::OwnedFd;

use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A handle to one process. It need not be a child.
#[derive(Debug)]
pub struct Pidfd(AsyncFd<OwnedFd>);

impl Pidfd {
    /// Opens the process with this ID. Returns `NotFound` if there is none.
    pub fn open(pid: u32) -> io::Result<Self> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        let fd = pidfd_open(pid, PidfdFlags::empty()).map_err(|error| match error {
            rustix::io::Errno::SRCH => io::Error::from(io::ErrorKind::NotFound),
            other => other.into(),
        })?;
        register(fd).map(Self)
    }

    /// Returns when the process has ended. A zombie has ended.
    pub async fn exited(&self) {
        loop {
            // A pidfd stays readable after its process has ended, so keep the readiness. An error
            // here means that the runtime is shutting down.
            match self.0.readable().await {
                Ok(mut guard) => {
                    guard.retain_ready();
                    return;
                }
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// A copy of the file descriptor, for another process.
    pub fn handle(&self) -> io::Result<OwnedFd> {
        self.0.get_ref().try_clone()
    }

    /// Returns a copy of a file descriptor of this process. It needs the same permission as a debugger.
    pub fn copy_descriptor(&self, number: i32) -> io::Result<OwnedFd> {
        Ok(pidfd_getfd(self.0.get_ref(), number, PidfdGetfdFlags::empty())?)
    }

    /// Sends a signal to this process. Returns `NotFound` if it has ended and was reaped.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        pidfd_send_signal(self.0.get_ref(), signal).map_err(|error| match error {
            rustix::io::Errno::SRCH => io::Error::from(io::ErrorKind::NotFound),
            other => other.into(),
        })
    }
}

#[allow(unsafe_code, reason = "tokio offers no safe way to register a foreign descriptor")]
fn register(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the `AsyncFd` owns the open descriptor until both are dropped. `as_raw_fd` always
    // returns the same number, and the descriptor is never taken out.
    unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }.map_err(Into::into)
}
