//! Sends the consumers of logical slots nothing that the synchronous standbys lack.
//!
//! A consumer would keep rows that a failover loses. It would also go on from a position that the new primary has not
//! reached, and skip all commits before that.

use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::{shared_page, standby_wait};

/// True from the call of a function that decodes WAL until the first row after it.
static HAS_DECODED: AtomicBool = AtomicBool::new(false);

/// Lets the next row wait. Such a function decodes all changes before it returns the first one.
pub fn before_decoding_function() {
    HAS_DECODED.store(true, Relaxed);
}

/// Waits for the standbys if this row is the first after a decoding function.
pub fn before_row() {
    if HAS_DECODED.load(Relaxed) {
        HAS_DECODED.store(false, Relaxed);
        if is_guarded() {
            standby_wait::wait_for_flushed();
        }
    }
}

/// The changes (`w`) and keepalives (`k`) of a WAL sender begin with a position that the consumer may confirm.
pub fn before_streaming(message: &[u8]) {
    if let [b'w' | b'k', rest @ ..] = message
        && let Some(position) = rest.first_chunk()
        && is_guarded()
    {
        standby_wait::wait_for(u64::from_be_bytes(*position));
    }
}

/// False without a synchronous mode, where the consumer itself may be the synchronous standby.
fn is_guarded() -> bool {
    shared_page::get().is_some_and(|page| page.is_synchronous_primary.load(SeqCst) != 0)
}
