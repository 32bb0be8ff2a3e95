//! Sends the consumers of logical slots nothing that the synchronous standbys lack.
//!
//! A consumer would keep rows that a failover loses. It would also go on from a position that the new primary has not
//! reached, and skip all commits before that. `polls.rs` does the same for consumers that use SQL.

use core::sync::atomic::Ordering::SeqCst;

use crate::{shared_page, standby_wait};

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
pub fn is_guarded() -> bool {
    shared_page::get().is_some_and(|page| page.is_synchronous_primary.load(SeqCst) != 0)
}
