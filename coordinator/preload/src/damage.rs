//! Tells the daemon of each error that a damaged file can cause, so that it looks at once.

use core::ffi::{c_int, c_void};
use core::mem::transmute;
use core::ptr::null_mut;
use core::sync::atomic::AtomicPtr;
use core::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::postgres::{self, EmitLog, Opaque, sqlstate};
use crate::shared_page;

const INTERNAL_ERROR: c_int = sqlstate(*b"XX000");
const DATA_CORRUPTED: c_int = sqlstate(*b"XX001");
const INDEX_CORRUPTED: c_int = sqlstate(*b"XX002");
const IO_ERROR: c_int = sqlstate(*b"58030");
const UNDEFINED_FILE: c_int = sqlstate(*b"58P01");

/// The hook of another library, or null.
static NEXT_HOOK: AtomicPtr<c_void> = AtomicPtr::new(null_mut());

/// Installs the hook.
pub fn init() {
    NEXT_HOOK.store(postgres::emit_log_hook.swap(before_log as EmitLog as Opaque, Relaxed), Relaxed);
}

/// Postgres calls this for each message that goes to its log.
unsafe extern "C" fn before_log(message: Opaque) {
    // SAFETY: the message is still on Postgres's stack of errors.
    match unsafe { postgres::geterrcode() } {
        DATA_CORRUPTED | INDEX_CORRUPTED | IO_ERROR => {
            shared_page::get().inspect(|page| page.has_met_bad_page.store(1, SeqCst));
        }
        INTERNAL_ERROR | UNDEFINED_FILE => {
            shared_page::get().inspect(|page| page.has_met_odd_file.store(1, SeqCst));
        }
        _ => {}
    }
    // SAFETY: the next hook is null or has the type of this one.
    unsafe {
        if let Some(next) = transmute::<Opaque, Option<EmitLog>>(NEXT_HOOK.load(Relaxed)) {
            next(message);
        }
    }
}
