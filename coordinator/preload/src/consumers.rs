//! Sends the consumers of logical slots nothing that the synchronous standbys lack.
//!
//! A consumer would keep rows that a failover loses. It would also go on from a position that the new primary has not
//! reached, and skip all commits before that. No hook runs before a change is sent, so this wraps the output functions.

use core::ffi::{c_char, c_int, c_uint};
use core::ptr::{copy_nonoverlapping, null_mut};
use core::sync::atomic::Ordering::{Relaxed, SeqCst};
use core::sync::atomic::{AtomicBool, AtomicPtr};

use crate::postgres::{self, CommMethods, Opaque};
use crate::{shared_page, standby_wait};

/// The types of two messages.
const COPY_DATA: c_char = b'd' as c_char;
const DATA_ROW: c_char = b'D' as c_char;

/// The output functions of Postgres, or null while they are not wrapped.
static ORIGINAL: AtomicPtr<CommMethods> = AtomicPtr::new(null_mut());
static mut WRAPPED: CommMethods =
    CommMethods { before: [null_mut(); 4], putmessage, putmessage_noblock, only_in_13: [null_mut(); 2] };
/// True from the call of a function that decodes WAL until the first row after it.
static HAS_DECODED: AtomicBool = AtomicBool::new(false);

/// Installs the callback. Only processes that decode get the wrapped functions.
pub fn init() {
    // SAFETY: the callback has the type that Postgres expects, and the library is never unloaded.
    unsafe { postgres::RegisterXactCallback(on_transaction_event, null_mut()) };
}

/// Lets the next row wait. Such a function decodes all changes before it returns the first one.
pub fn before_decoding_function() {
    wrap();
    HAS_DECODED.store(true, Relaxed);
}

/// A WAL sender has a transaction at its login.
extern "C" fn on_transaction_event(_: c_uint, _: Opaque) {
    if postgres::am_db_walsender.load(Relaxed) {
        wrap();
    }
}

fn wrap() {
    if !ORIGINAL.load(Relaxed).is_null() {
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

/// False without a synchronous mode, where the consumer itself may be the synchronous standby.
fn is_guarded() -> bool {
    shared_page::get().is_some_and(|page| page.is_synchronous_primary.load(SeqCst) != 0)
}

unsafe extern "C" fn putmessage(kind: c_char, body: *const u8, length: usize) -> c_int {
    if matches!(kind, DATA_ROW | COPY_DATA) && HAS_DECODED.swap(false, Relaxed) && is_guarded() {
        standby_wait::wait_for_flushed();
    }
    // SAFETY: `wrap` has saved the function.
    unsafe { ((*ORIGINAL.load(Relaxed)).putmessage)(kind, body, length) }
}

/// A WAL sender sends its changes (`w`) and keepalives (`k`) with this. Both begin with a position that the consumer
/// may confirm.
unsafe extern "C" fn putmessage_noblock(kind: c_char, body: *const u8, length: usize) {
    // SAFETY: Postgres passes a message of this length.
    if kind == COPY_DATA
        && let [b'w' | b'k', rest @ ..] = unsafe { core::slice::from_raw_parts(body, length) }
        && let Some(position) = rest.first_chunk()
        && is_guarded()
    {
        standby_wait::wait_for(u64::from_be_bytes(*position));
    }
    // SAFETY: `wrap` has saved the function.
    unsafe { ((*ORIGINAL.load(Relaxed)).putmessage_noblock)(kind, body, length) }
}
