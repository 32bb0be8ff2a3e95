//! Reads how much WAL the synchronous standbys have, without a wait.

use core::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::postgres;

/// The size of a WAL page in a standard build, of its header, and of the first header of a segment, in bytes.
const PAGE: u64 = 8192;
const PAGE_HEADER: u64 = 24;
const SEGMENT_HEADER: u64 = 40;

/// Returns the position that the standbys have flushed. `None` if commits need no standby.
pub fn position() -> Option<u64> {
    // SAFETY: the postmaster has set the pointer to shared memory, which stays mapped.
    let senders = unsafe { postgres::WalSndCtl.load(Relaxed).as_ref() }?;
    let has_standbys = match senders.status.load(SeqCst) {
        status if !has_status_bits() => status != 0,
        0 => postgres::with_parameter(c"synchronous_standby_names", |names| names.is_empty()) == Some(false),
        status => status & postgres::SYNC_STANDBY_DEFINED != 0,
    };
    has_standbys.then(|| senders.flushed.load(SeqCst))
}

/// The status was a boolean until the minor releases of May 2025.
fn has_status_bits() -> bool {
    let version = postgres::version();
    let mut first = [130_021, 140_018, 150_013, 160_009, 170_005].into_iter();
    first.find(|first| first / 10_000 == version / 10_000).is_none_or(|first| version >= first)
}

/// Postgres flushes and sends WAL up to the end of a record, or of a page. Decoding reads each record to its end.
pub fn is_record_end(position: u64) -> bool {
    !position.is_multiple_of(PAGE)
}

/// Returns the end of a record that this primary has flushed, not before the present end of the flushed WAL.
pub fn flushed_record_end() -> u64 {
    let flushed = postgres::GetFlushRecPtr(None);
    if is_record_end(flushed) {
        return flushed;
    }
    // The next record begins behind the header of its page.
    let next = postgres::GetXLogInsertRecPtr();
    let segment = u64::from(postgres::wal_segment_size.load(Relaxed));
    let end = match (next.checked_rem(segment), next % PAGE) {
        (Some(SEGMENT_HEADER), _) => next - SEGMENT_HEADER,
        (_, PAGE_HEADER) => next - PAGE_HEADER,
        _ => next,
    };
    // SAFETY: WAL is reserved up to this position, and the caller holds no lock of the WAL.
    unsafe { postgres::XLogFlush(end) };
    end
}
