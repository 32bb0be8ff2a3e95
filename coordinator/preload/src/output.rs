//! Wraps the functions that send messages to the client, because no hook runs before a message is sent.

use core::ffi::{c_char, c_int, c_uint};
use core::ptr::{copy_nonoverlapping, null_mut};
use core::slice::from_raw_parts;
use core::sync::atomic::AtomicPtr;
use core::sync::atomic::Ordering::Relaxed;

use crate::postgres::{self, CommMethods, Opaque};
use crate::{consumers, moved_slot, read_lease};

/// The types of three messages.
const COPY_DATA: c_char = b'd' as c_char;
const ERROR_RESPONSE: c_char = b'E' as c_char;
const READY_FOR_QUERY: c_char = b'Z' as c_char;

/// The output functions of Postgres, or null while they are not wrapped.
static ORIGINAL: AtomicPtr<CommMethods> = AtomicPtr::new(null_mut());
static mut WRAPPED: CommMethods =
    CommMethods { before: [null_mut(); 4], putmessage, putmessage_noblock, only_in_13: [null_mut(); 2] };

/// Installs the callback that wraps the functions.
pub fn init() {
    // SAFETY: the callback has the type that Postgres expects, and the library is never unloaded.
    unsafe { postgres::RegisterXactCallback(on_transaction_event, null_mut()) };
}

/// Each session has a transaction at its login. Workers have no client. Standbys must never wait for a lease that only
/// they can renew.
extern "C" fn on_transaction_event(_: c_uint, _: Opaque) {
    if !ORIGINAL.load(Relaxed).is_null() || postgres::MyProcPort.load(Relaxed).is_null() {
        return;
    }
    if postgres::am_walsender.load(Relaxed) && !postgres::am_db_walsender.load(Relaxed) {
        return;
    }
    let original = postgres::PqCommMethods.load(Relaxed);
    ORIGINAL.store(original, Relaxed);
    // SAFETY: the process has one thread. Only the fields that this version has are read.
    unsafe {
        copy_nonoverlapping(&raw const (*original).before, &raw mut WRAPPED.before, 1);
        if postgres::major_version() == 13 {
            copy_nonoverlapping(&raw const (*original).only_in_13, &raw mut WRAPPED.only_in_13, 1);
        }
    }
    postgres::PqCommMethods.store(&raw mut WRAPPED, Relaxed);
}

unsafe extern "C" fn putmessage(kind: c_char, body: *const u8, length: usize) -> c_int {
    match kind {
        READY_FOR_QUERY => moved_slot::end_answer(),
        // SAFETY: Postgres passes a message of this length, and an error is never empty.
        ERROR_RESPONSE => read_lease::before_error(unsafe { from_raw_parts(body, length) }),
        _ => {}
    }
    // SAFETY: the function was saved before this one was installed.
    unsafe { ((*ORIGINAL.load(Relaxed)).putmessage)(kind, body, length) }
}

/// Only WAL senders use this.
unsafe extern "C" fn putmessage_noblock(kind: c_char, body: *const u8, length: usize) {
    if kind == COPY_DATA {
        // SAFETY: Postgres passes a message of this length.
        consumers::before_streaming(unsafe { from_raw_parts(body, length) });
    }
    // SAFETY: as in `putmessage`.
    unsafe { ((*ORIGINAL.load(Relaxed)).putmessage_noblock)(kind, body, length) }
}
