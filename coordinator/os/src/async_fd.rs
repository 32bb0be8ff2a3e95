//! Lets a task wait for a descriptor of the kernel.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Registers a descriptor with the current runtime, so that a task can wait until it is readable.
#[allow(unsafe_code, reason = "tokio offers no safe way to register a foreign descriptor")]
pub fn register(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the `AsyncFd` owns the open descriptor until both are dropped. `as_raw_fd` always
    // returns the same number, and the descriptor is never taken out.
    unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }.map_err(Into::into)
}
