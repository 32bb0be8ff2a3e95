//! Waits outside a commit until the synchronous standbys have a position of the WAL.

use core::sync::atomic::Ordering::SeqCst;

use crate::{commit_wait, postgres};

/// Returns when the standbys have flushed this position, or at once if commits do not wait. A process that is
/// terminated meanwhile does not return.
pub fn wait_for(position: u64) {
    commit_wait::hold_cancels();
    postgres::InterruptHoldoffCount.fetch_add(1, SeqCst);
    // SAFETY: interrupts are held off, as in a commit.
    unsafe { postgres::SyncRepWaitForLSN(position, false) };
    postgres::InterruptHoldoffCount.fetch_sub(1, SeqCst);
    commit_wait::release();
    if postgres::ProcDiePending.load(SeqCst) != 0 {
        // SAFETY: no caller is in a critical section.
        unsafe { postgres::ProcessInterrupts() };
    }
}

/// The same for all WAL that this primary has flushed.
pub fn wait_for_flushed() {
    wait_for(postgres::GetFlushRecPtr(None));
}
