//! Keeps a cancel from ending the wait of a commit for its standby.
//!
//! Postgres would report success and show the rows to other sessions, though no standby has them. Cancel requests,
//! `statement_timeout` and `lock_timeout` all arrive as SIGINT, so that signal is blocked during the commit.

use core::ffi::{CStr, c_uint, c_void};
use core::mem::transmute;
use core::ptr::null_mut;
use core::sync::atomic::Ordering::{Relaxed, SeqCst};
use core::sync::atomic::{AtomicBool, AtomicPtr};

use crate::libc::{SIG_BLOCK, SIG_UNBLOCK, SIGINT, SignalSet, sigprocmask};
use crate::postgres::{self, Opaque, ProcessUtility, ProcessUtility13, QueryCancelPending};
use crate::{moved_slot, read_lease};

static CANCEL_SIGNAL: SignalSet = {
    let mut bits = [0; 16];
    bits[0] = 1 << (SIGINT - 1);
    SignalSet(bits)
};

/// True while cancels are held back.
static IS_HOLDING: AtomicBool = AtomicBool::new(false);
/// True if a cancel had arrived before that, and Postgres has not acted on it.
static WAS_PENDING: AtomicBool = AtomicBool::new(false);
/// The function that runs utility statements after our hook.
static NEXT_UTILITY: AtomicPtr<c_void> = AtomicPtr::new(null_mut());

/// Installs the callback and the hook. Postgres calls later ones first, so those of extensions can still be cancelled.
pub fn init() {
    #[cfg(feature = "canary")]
    if postgres::with_parameter(c"canary.lacks", |safety| safety == c"cancel") == Some(true) {
        return;
    }
    // SAFETY: the callback has the type that Postgres expects, and the library is never unloaded.
    unsafe { postgres::RegisterXactCallback(on_transaction_event, null_mut()) };
    let ours = match postgres::major_version() {
        13 => run_utility_13 as ProcessUtility13 as Opaque,
        _ => run_utility as ProcessUtility as Opaque,
    };
    let next = postgres::ProcessUtility_hook.swap(ours, Relaxed);
    NEXT_UTILITY
        .store(if next.is_null() { postgres::standard_ProcessUtility as Opaque } else { next }, Relaxed);
}

extern "C" fn on_transaction_event(event: c_uint, _: Opaque) {
    match event {
        // A transaction without an ID has written nothing, and does not wait.
        postgres::XACT_EVENT_PRE_COMMIT if postgres::GetTopTransactionIdIfAny() != 0 => hold_cancels(),
        postgres::XACT_EVENT_PRE_PREPARE => hold_cancels(),
        postgres::XACT_EVENT_COMMIT | postgres::XACT_EVENT_PREPARE | postgres::XACT_EVENT_ABORT => release(),
        _ => {}
    }
}

/// Lets a cancel that has arrived abort the transaction, and holds later ones back until the transaction has ended.
pub fn hold_cancels() {
    if IS_HOLDING.load(Relaxed) {
        return;
    }
    moved_slot::check_for_interrupts();
    sigprocmask(SIG_BLOCK, &CANCEL_SIGNAL, None);
    WAS_PENDING.store(QueryCancelPending.swap(0, SeqCst) != 0, Relaxed);
    IS_HOLDING.store(true, Relaxed);
}

/// Ends `hold_cancels`. A statement that goes on after its commit, such as `CALL` or `VACUUM`, gets the cancel now.
/// Otherwise it is dropped: it would report a committed statement as failed, or hit the next one.
pub fn release() {
    if !IS_HOLDING.swap(false, Relaxed) {
        return;
    }
    // The handler of a blocked signal runs before this call returns.
    sigprocmask(SIG_UNBLOCK, &CANCEL_SIGNAL, None);
    if postgres::ActivePortal.load(Relaxed).is_null() {
        QueryCancelPending.store(0, SeqCst);
    } else if WAS_PENDING.load(Relaxed) {
        QueryCancelPending.store(1, SeqCst);
        postgres::InterruptPending.store(1, SeqCst);
    }
}

/// Holds cancels back for the two statements that wait before the end of their own transaction. Lets those wait for the
/// read lease that can answer by the catalog alone, such as `DROP TABLE IF EXISTS`.
///
/// # Safety
/// `statement` is a `PlannedStmt`.
unsafe fn before_utility(statement: Opaque) {
    // SAFETY: every statement has a tag, and every tag a name that is a constant.
    let name = unsafe { CStr::from_ptr(postgres::GetCommandTagName(postgres::CreateCommandTag(statement))) };
    match name.to_bytes() {
        b"COMMIT PREPARED" | b"ROLLBACK PREPARED" => hold_cancels(),
        b"DO" | b"CALL" => read_lease::wait_for_lease(),
        name if name.starts_with(b"CREATE") || name.starts_with(b"ALTER") || name.starts_with(b"DROP") => {
            read_lease::wait_for_lease();
        }
        _ => {}
    }
}

unsafe extern "C" fn run_utility(
    statement: Opaque,
    text: Opaque,
    is_read_only: bool,
    context: c_uint,
    parameters: Opaque,
    environment: Opaque,
    receiver: Opaque,
    completion: Opaque,
) {
    // SAFETY: Postgres passes a statement, and the next function has the type of this one.
    unsafe {
        before_utility(statement);
        let next = transmute::<Opaque, ProcessUtility>(NEXT_UTILITY.load(Relaxed));
        next(statement, text, is_read_only, context, parameters, environment, receiver, completion);
    }
}

unsafe extern "C" fn run_utility_13(
    statement: Opaque,
    text: Opaque,
    context: c_uint,
    parameters: Opaque,
    environment: Opaque,
    receiver: Opaque,
    completion: Opaque,
) {
    // SAFETY: as in `run_utility`.
    unsafe {
        before_utility(statement);
        let next = transmute::<Opaque, ProcessUtility13>(NEXT_UTILITY.load(Relaxed));
        next(statement, text, context, parameters, environment, receiver, completion);
    }
}
