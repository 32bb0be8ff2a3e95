//! Makes the workers of logical replication wait for the synchronous standbys.
//!
//! A subscription has `synchronous_commit = off` by default, whatever the server has. It would confirm rows to its
//! publisher that a failover then loses, and the publisher does not send them again.

use core::ffi::c_uint;
use core::ptr::null_mut;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::Relaxed;

use crate::postgres::{self, Opaque, PGC_S_OVERRIDE, PGC_USERSET};
use crate::standby_wait;

/// True once the standbys have had all WAL from before the start of this worker.
static HAS_WAITED: AtomicBool = AtomicBool::new(false);

/// Installs the callback.
pub fn init() {
    // SAFETY: the callback has the type that Postgres expects, and the library is never unloaded.
    unsafe { postgres::RegisterXactCallback(on_transaction_event, null_mut()) };
}

extern "C" fn on_transaction_event(event: c_uint, _: Opaque) {
    if !matches!(event, postgres::XACT_EVENT_PRE_COMMIT | postgres::XACT_EVENT_PRE_PREPARE)
        || !postgres::IsLogicalWorker()
        || postgres::with_parameter(c"synchronous_standby_names", |names| names.is_empty()) != Some(false)
    {
        return;
    }
    // A worker sets the parameter again whenever its subscription has changed.
    if postgres::synchronous_commit.load(Relaxed) < postgres::SYNCHRONOUS_COMMIT_REMOTE_WRITE {
        let name = c"synchronous_commit";
        // SAFETY: both are C strings. With this source, the value outlasts the transaction.
        unsafe { postgres::SetConfigOption(name.as_ptr(), c"on".as_ptr(), PGC_USERSET, PGC_S_OVERRIDE) };
    }
    // A new worker confirms all that the one before has committed, though that may have ended during its wait.
    if !HAS_WAITED.load(Relaxed) {
        standby_wait::wait_for_flushed();
        HAS_WAITED.store(true, Relaxed);
    }
}
