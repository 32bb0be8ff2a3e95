//! Lets the SQL functions that decode a logical slot read only WAL that the synchronous standbys have.
//!
//! Postgres moves the slot before it returns the first row, so the wait must come before the call, and the call must
//! end where the wait did. No hook has the arguments, so the functions are replaced in the table of built-in ones.

use core::ffi::c_long;
use core::sync::atomic::Ordering::Relaxed;

use crate::postgres::{self, Call, Datum, Function, Nullable};
use crate::{confirmed_wal, consumers, libc, moved_slot};

/// The longest time between two looks at the standbys, in milliseconds.
const MAX_WAIT_STEP: c_long = 20;

/// Replaces the functions. If that fails, the library cannot be loaded.
pub fn init() {
    let ours: [(u32, Function); 4] = [
        (postgres::F_GET_CHANGES, get),
        (postgres::F_GET_BINARY_CHANGES, get_binary),
        (postgres::F_PEEK_CHANGES, peek),
        (postgres::F_PEEK_BINARY_CHANGES, peek_binary),
    ];
    let table = (&raw mut postgres::fmgr_builtins).cast::<postgres::Builtin>();
    let table = core::ptr::slice_from_raw_parts_mut(table, postgres::fmgr_nbuiltins as usize);
    for (oid, function) in ours {
        // SAFETY: the table has this length, and is a constant that nothing else refers to during the start.
        let is_replaced = unsafe {
            let index = (*table).iter().position(|it| it.oid == oid);
            index.is_some_and(|index| {
                let entry = table.cast::<postgres::Builtin>().add(index);
                libc::overwrite_constant(table, &raw mut (*entry).function, function)
            })
        };
        if !is_replaced {
            postgres::end_session(c"the library cannot replace the functions that decode logical slots");
        }
    }
}

unsafe extern "C" fn get(call: *mut Call) -> Datum {
    // SAFETY: the call is one of that function.
    unsafe { decode(call, postgres::pg_logical_slot_get_changes, true) }
}

unsafe extern "C" fn get_binary(call: *mut Call) -> Datum {
    // SAFETY: as in `get`.
    unsafe { decode(call, postgres::pg_logical_slot_get_binary_changes, true) }
}

unsafe extern "C" fn peek(call: *mut Call) -> Datum {
    // SAFETY: as in `get`.
    unsafe { decode(call, postgres::pg_logical_slot_peek_changes, false) }
}

unsafe extern "C" fn peek_binary(call: *mut Call) -> Datum {
    // SAFETY: as in `get`.
    unsafe { decode(call, postgres::pg_logical_slot_peek_binary_changes, false) }
}

/// Calls `original` with an `upto_lsn` that the standbys have.
///
/// # Safety
/// `call` has the arguments of a function that decodes.
unsafe fn decode(call: *mut Call, original: Function, moves_slot: bool) -> Datum {
    // SAFETY: Postgres may use the arguments for another call, so they are put back.
    let result = unsafe {
        let given = (*call).upto_lsn;
        let asked = if given.is_null || given.value == 0 { u64::MAX } else { given.value };
        // Changes are safe until the slot passes them. After a peek, the consumer may advance to any position.
        if let Some(limit) = wait_for_limit(asked, moves_slot && moved_slot::is_in_transaction()) {
            (*call).upto_lsn = Nullable { value: limit.min(asked), is_null: false };
        }
        let result = original(call);
        (*call).upto_lsn = given;
        result
    };
    if moves_slot {
        moved_slot::note();
    }
    result
}

/// Returns the end of a record that the standbys have, or `None` if no standby is needed. Waits until that covers
/// `asked` or all WAL so far, unless any position will do.
fn wait_for_limit(asked: u64, takes_any: bool) -> Option<u64> {
    let (mut wanted, mut step) = (None, 0);
    while consumers::is_guarded() && !postgres::RecoveryInProgress() {
        let confirmed = confirmed_wal::position()?;
        let wanted = *wanted.get_or_insert_with(confirmed_wal::flushed_record_end);
        if confirmed >= wanted {
            return Some(wanted);
        }
        if (takes_any || confirmed >= asked) && confirmed_wal::is_record_end(confirmed) {
            return Some(confirmed);
        }
        step = MAX_WAIT_STEP.min(step + 1);
        postgres::sleep(step);
        moved_slot::check_for_interrupts();
        if has_client_left() {
            postgres::end_session(c"terminating connection because the client has left during a poll");
        }
    }
    None
}

/// Postgres would notice that only when it sends the changes.
fn has_client_left() -> bool {
    let port = postgres::MyProcPort.load(Relaxed);
    // SAFETY: the first field of a `Port` is its socket.
    !port.is_null() && libc::is_closed_by_peer(unsafe { *port.cast() })
}
