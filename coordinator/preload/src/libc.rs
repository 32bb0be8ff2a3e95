//! The functions of the C library that are used, as they are on Linux for x86-64 and ARM64.

use core::ffi::c_int;

pub const SIGINT: c_int = 2;
pub const SIG_BLOCK: c_int = 0;
pub const SIG_UNBLOCK: c_int = 1;

/// `sigset_t`. Signal `n` is bit `n - 1`.
#[repr(C)]
pub struct SignalSet(pub [u64; 16]);

#[link(name = "c")]
unsafe extern "C" {
    #[cfg(panic = "abort")]
    pub safe fn abort() -> !;
    pub safe fn sigprocmask(how: c_int, set: &SignalSet, before: Option<&mut SignalSet>) -> c_int;
}
