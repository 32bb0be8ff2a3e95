//! The memory that the daemon shares with the processes of Postgres. Both sides compile this file.
//!
//! A server keeps its library when the daemon is upgraded. So fields can only be added, at the end.

use core::sync::atomic::{AtomicU32, AtomicU64};

/// The read lease of one server. All zeros means that it needs none.
#[repr(C)]
pub struct LeasePage {
    /// A statement may run if it arrived before this time, in nanoseconds of `CLOCK_BOOTTIME`.
    pub until: AtomicU64,
    /// The daemon grants nothing before this time. It is here for the next daemon.
    pub begins: AtomicU64,
    /// 1 if statements need the lease.
    pub is_needed: AtomicU32,
    /// 1 if a session that would have to wait is ended, because the leader is cut off.
    pub is_cut_off: AtomicU32,
    /// A futex. A statement sets it to 1 and wakes the daemon, which sets it to 0 at each renewal.
    pub is_wanted: AtomicU32,
    /// A futex. The daemon increases it after each change, and wakes the statements that wait.
    pub changes: AtomicU32,
    /// 1 on a primary in a synchronous mode. The consumers of its logical slots then wait for the standbys.
    pub is_synchronous_primary: AtomicU32,
    /// A process sets it to 1 after an error about a damaged page. The daemon sets it to 0.
    pub has_met_bad_page: AtomicU32,
    /// The same for an error that a missing or short file can cause.
    pub has_met_odd_file: AtomicU32,
    /// 1 if a session that would have to wait is ended, because the files of this server are damaged or unverified.
    pub is_distrusted: AtomicU32,
}
