//! Lets each statement wait for the read lease, which the daemon renews (`lease_page.rs`).
//!
//! The check comes after the statement has taken its snapshot. So no later leader had answered when that was taken.

use core::ffi::{CStr, c_int, c_uint, c_void};
use core::mem::transmute;
use core::ptr::{null, null_mut};
use core::sync::atomic::AtomicPtr;
use core::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::postgres::{self, CheckPermissions, ObjectAccess, Opaque, PGC_USERSET};
use crate::{libc, moved_slot, shared_page};

/// Time between two checks for interrupts, in nanoseconds. A signal also ends the wait.
const WAIT_STEP: u64 = 100_000_000;
/// Time limit of the wait, in nanoseconds. The fencer stops a leader without a lease long before.
const WAIT_LIMIT: u64 = 60_000_000_000;

const CUT_OFF: &CStr = c"terminating connection because this server is cut off from its cluster, and may no longer be the primary";
const DISTRUSTED: &CStr =
    c"terminating connection because the files of this server are damaged, or not yet verified: see matriarchctl list";
const NO_DAEMON: &CStr =
    c"terminating connection because matriarch has not confirmed for 60 s that this server is the primary";

/// The value of `matriarch.read_lease`.
static mut IS_ON: bool = true;
/// The hooks of another library, or null.
static NEXT_STATEMENT_HOOK: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
static NEXT_ACCESS_HOOK: AtomicPtr<c_void> = AtomicPtr::new(null_mut());

/// Defines the parameter and installs the hooks.
pub fn init() {
    // SAFETY: the texts and the variable last as long as the process.
    unsafe {
        postgres::DefineCustomBoolVariable(
            c"matriarch.read_lease".as_ptr(),
            c"Makes statements wait until this server is certain to be the primary.".as_ptr(),
            null(),
            &raw mut IS_ON,
            true,
            PGC_USERSET,
            0,
            null_mut(),
            null_mut(),
            null_mut(),
        );
    }
    let ours = before_statement as CheckPermissions as Opaque;
    NEXT_STATEMENT_HOOK.store(postgres::ExecutorCheckPerms_hook.swap(ours, Relaxed), Relaxed);
    let ours = before_access as ObjectAccess as Opaque;
    NEXT_ACCESS_HOOK.store(postgres::object_access_hook.swap(ours, Relaxed), Relaxed);
}

/// Postgres calls this for each plan that it runs, and for `COPY`.
unsafe extern "C" fn before_statement(first: usize, second: usize, third: usize) -> bool {
    wait_for_lease();
    // SAFETY: the next hook is null or has the type of this one, and gets the arguments that Postgres has passed.
    unsafe {
        let next = transmute::<Opaque, Option<CheckPermissions>>(NEXT_STATEMENT_HOOK.load(Relaxed));
        next.is_none_or(|next| next(first, second, third))
    }
}

/// Postgres calls this before each function. Drivers read large objects with the fast-path interface, which runs no
/// plan.
unsafe extern "C" fn before_access(
    access: c_uint,
    catalog: u32,
    object: u32,
    column: c_int,
    argument: Opaque,
) {
    match (access, object) {
        (postgres::OAT_FUNCTION_EXECUTE, postgres::F_LO_OPEN | postgres::F_LOREAD) => wait_for_lease(),
        (postgres::OAT_FUNCTION_EXECUTE, postgres::F_SLOT_ADVANCE) => {
            wait_for_lease();
            moved_slot::note();
        }
        _ => {}
    }
    // SAFETY: as in `before_statement`.
    unsafe {
        if let Some(next) = transmute::<Opaque, Option<ObjectAccess>>(NEXT_ACCESS_HOOK.load(Relaxed)) {
            next(access, catalog, object, column, argument);
        }
    }
}

/// An error can come from the catalog before any plan runs, as for a table that only a later leader has. A cancel and
/// the end of a session say nothing about the data.
pub fn before_error(message: &[u8]) {
    let has_field = |field: &[u8]| message.split(|byte| *byte == 0).any(|it| it == field);
    if has_field(b"VERROR") && !has_field(b"C57014") {
        wait_for_lease();
    }
}

/// Returns when the lease covers the arrival of this statement. So a slow network delays it by one round trip.
///
/// A statement that has moved a slot had the lease at its start. Its triggers and functions do not wait again.
pub fn wait_for_lease() {
    // SAFETY: the process has one thread.
    if !unsafe { IS_ON } || moved_slot::is_in_answer() {
        return;
    }
    let mut arrived = None;
    while let Some(page) = shared_page::get() {
        let changes = page.changes.load(SeqCst);
        if page.is_needed.load(SeqCst) == 0 {
            return;
        }
        if page.is_wanted.load(SeqCst) == 0 {
            page.is_wanted.store(1, SeqCst);
            libc::wake_all(&page.is_wanted);
        }
        let arrived = *arrived.get_or_insert_with(libc::boot_time);
        if arrived < page.until.load(SeqCst) {
            return;
        }
        if page.is_cut_off.load(SeqCst) != 0 {
            postgres::end_session(CUT_OFF);
        }
        if page.is_distrusted.load(SeqCst) != 0 {
            postgres::end_session(DISTRUSTED);
        }
        if libc::boot_time() > arrived + WAIT_LIMIT {
            postgres::end_session(NO_DAEMON);
        }
        if !libc::wait_for_change(&page.changes, changes, WAIT_STEP) {
            // If the file was deleted, the daemon has made another one.
            shared_page::map_file();
        }
        moved_slot::check_for_interrupts();
        // Postgres holds interrupts off while it reports an error.
        if postgres::ProcDiePending.load(SeqCst) != 0 {
            postgres::end_session(c"terminating connection due to administrator command");
        }
    }
}
