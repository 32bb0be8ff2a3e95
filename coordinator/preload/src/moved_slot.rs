//! Remembers that this transaction has moved a slot.
//!
//! No rollback moves a slot back. So from then on no wait of this library lets a cancel end the transaction, and the
//! answer that has the changes waits for nothing.

use core::ffi::c_uint;
use core::ptr::null_mut;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::postgres::{self, Opaque};

static IS_IN_TRANSACTION: AtomicBool = AtomicBool::new(false);
static IS_IN_ANSWER: AtomicBool = AtomicBool::new(false);

/// Installs the callback.
pub fn init() {
    // SAFETY: the callback has the type that Postgres expects, and the library is never unloaded.
    unsafe { postgres::RegisterXactCallback(on_transaction_event, null_mut()) };
}

extern "C" fn on_transaction_event(event: c_uint, _: Opaque) {
    if let postgres::XACT_EVENT_COMMIT | postgres::XACT_EVENT_PREPARE | postgres::XACT_EVENT_ABORT = event {
        IS_IN_TRANSACTION.store(false, Relaxed);
        end_answer();
    }
}

/// Notes that a slot has moved.
pub fn note() {
    IS_IN_TRANSACTION.store(true, Relaxed);
    IS_IN_ANSWER.store(true, Relaxed);
}

/// Notes that the client has its answer.
pub fn end_answer() {
    IS_IN_ANSWER.store(false, Relaxed);
}

/// True if this transaction has moved a slot.
pub fn is_in_transaction() -> bool {
    IS_IN_TRANSACTION.load(Relaxed)
}

/// True if the client still waits for the answer of that statement.
pub fn is_in_answer() -> bool {
    IS_IN_ANSWER.load(Relaxed)
}

/// `CHECK_FOR_INTERRUPTS`, but a cancel is dropped if a slot has moved.
pub fn check_for_interrupts() {
    if postgres::InterruptPending.load(SeqCst) == 0 {
        return;
    }
    if is_in_transaction() {
        postgres::QueryCancelPending.store(0, SeqCst);
    }
    // SAFETY: no caller has committed anything, so Postgres may raise an error here.
    unsafe { postgres::ProcessInterrupts() };
}
