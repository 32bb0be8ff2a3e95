//! How far a standby is behind its upstream server, for the metrics and the warnings.

use matriarch_dcs::{Lsn, Moment};

use crate::status::{NodeStatus, WalPosition};
use crate::wall_clock;

/// The size of a page of the WAL, in bytes.
const WAL_PAGE: u64 = 8192;

/// The lag of a standby.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ReplayLag {
    /// The WAL that it has not replayed.
    pub bytes: u64,
    /// The age of the last replayed commit, but no more than the time for which it has been behind. A quiet leader or a
    /// long transaction sends no commits.
    pub seconds: f64,
}

/// Returns the replayed position of a standby, and that of its upstream server.
fn positions(status: &NodeStatus) -> Option<(Lsn, Lsn)> {
    let WalPosition::Standby { replayed, upstream, .. } = &status.postgres.server.as_ref()?.position else {
        return None;
    };
    // A standby that does not stream hears no position from its upstream server. The store has one.
    Some((replayed.unwrap_or_default(), upstream.or(status.store.optime).unwrap_or_default()))
}

/// True if the WAL up to `end` may have a whole record that is not replayed. The WAL writer flushes whole pages, so a
/// stream that ends with a page ends within a record.
fn lacks_record(replayed: Lsn, end: Lsn) -> bool {
    end.ahead_of(replayed) > if end.0.is_multiple_of(WAL_PAGE) { 2 * WAL_PAGE } else { 0 }
}

/// Returns since when a standby has never reached the position that it knew at the status before.
#[must_use]
pub fn behind_since(before: &NodeStatus, status: &NodeStatus, now: Moment) -> Option<Moment> {
    let (replayed, _) = positions(status).filter(|(replayed, end)| lacks_record(*replayed, *end))?;
    let is_still_behind = positions(before).is_some_and(|(_, end)| lacks_record(replayed, end));
    Some(before.postgres.behind_since.filter(|_| is_still_behind).unwrap_or(now))
}

impl ReplayLag {
    /// Returns `None` unless the server is a standby.
    #[must_use]
    pub fn of(status: &NodeStatus) -> Option<Self> {
        let (replayed, end) = positions(status)?;
        let behind =
            status.postgres.behind_since.map_or(0.0, |since| status.last_cycle.since(since).as_secs_f64());
        let commit_age = match &status.postgres.server.as_ref()?.position {
            WalPosition::Standby { replayed_at: Some((_, at)), .. } => {
                wall_clock::epoch(wall_clock::now()) - at
            }
            _ => behind,
        };
        Some(Self { bytes: end.ahead_of(replayed), seconds: commit_age.min(behind).max(0.0) })
    }
}
