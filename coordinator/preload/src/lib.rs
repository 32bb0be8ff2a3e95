//! The library that Postgres preloads. It does only what cannot be done outside the server.
//!
//! One file serves all supported versions, without their headers. The postmaster loads it, and every other process
//! inherits it. Postgres leaves a function with `longjmp` after an error, so no value here may have a destructor.

#![no_std]
#![allow(unsafe_code, reason = "every call goes to Postgres or to the C library")]

mod commit_wait;
mod confirmed_wal;
mod consumers;
mod damage;
#[allow(dead_code, reason = "one field is for the daemon")]
mod lease_page;
mod libc;
mod magic;
mod moved_slot;
mod output;
mod parameters;
mod polls;
mod postgres;
mod read_lease;
mod shared_page;
mod standby_wait;
mod subscriptions;

/// Postgres calls this once, after it has loaded the library.
#[unsafe(no_mangle)]
pub extern "C" fn _PG_init() {
    parameters::init();
    shared_page::init();
    commit_wait::init();
    damage::init();
    moved_slot::init();
    output::init();
    polls::init();
    read_lease::init();
    subscriptions::init();
}

/// Only the shared object needs a handler, and only that is built to abort.
#[cfg(panic = "abort")]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    libc::abort()
}
