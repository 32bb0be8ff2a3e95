//! Values of the local PostgreSQL and its disks that are only needed for alerts. They are read once
//! a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Time between two readings.
pub const INTERVAL: Duration = Duration::from_secs(60);
/// How long a sample is kept, in seconds.
pub const TREND: u64 = 3600;
/// A forecast needs the readings of this many seconds.
const MIN_TREND: u64 = 600;

/// The values of one reading.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Statistics {
    /// Client connections in use.
    pub connections: u64,
    /// Client connections that are possible (`max_connections` without the reserved ones).
    pub connections_max: u64,
    /// Blocks found in shared buffers, since the last reset.
    pub blocks_hit: u64,
    /// Blocks read from the operating system, since the last reset.
    pub blocks_read: u64,
    /// True for a primary that archives its WAL, wherever that is set.
    pub is_archiving: bool,
    /// WAL segments that wait for `archive_command`.
    pub unarchived: u64,
    /// WAL of a primary that is not archived yet, in bytes.
    pub unarchived_bytes: u64,
    /// WAL that each replication slot keeps, in bytes.
    pub slots: BTreeMap<String, u64>,
    /// The slots that have no reader now.
    pub inactive_slots: Vec<String>,
    /// Live and dead rows of each database.
    pub rows: BTreeMap<String, (u64, u64)>,
    /// The used part of each disk, from 0 to 1, by a directory on it.
    pub disks: BTreeMap<String, f64>,
    /// When each certificate file ends, in seconds since 1970.
    pub certificates: BTreeMap<String, u64>,
    /// Requests that wait for the approval of a second person.
    pub approvals: u64,
    /// The age of the oldest unfrozen transaction ID in any database.
    pub xid_age: u64,
    /// That age or the one of the oldest multixact, divided by the age at which autovacuum begins to freeze.
    pub freeze_ratio: f64,
    /// Committed transactions since the last reset, also read-only ones.
    pub commits: u64,
    /// The readings of the last hour, oldest first.
    pub trend: Vec<Sample>,
}

/// One point of the graphs on the status page.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    /// The time, in seconds since 1970.
    pub at: u64,
    /// WAL of the leader that was not replayed here, in bytes; null if that is not known.
    pub lag: Option<u64>,
    /// Commits per second since the sample before; null if that is not known.
    pub commits: Option<u64>,
    /// Client connections; null if Postgres did not answer.
    pub connections: Option<u64>,
    /// The used part of the fullest disk, from 0 to 1.
    pub disk: f64,
}

impl Statistics {
    /// Returns the hours until the fullest disk is full, at its growth in the last hour. `None` unless it has grown in
    /// both halves of that time, because one large file is not a trend.
    #[must_use]
    pub fn hours_until_full(&self) -> Option<f64> {
        let (first, middle, last) =
            (self.trend.first()?, self.trend.get(self.trend.len() / 2)?, self.trend.last()?);
        let per_hour = |from: &Sample, to: &Sample| {
            (to.disk - from.disk) * 3600.0 / to.at.saturating_sub(from.at).max(1) as f64
        };
        let growth = per_hour(first, middle).min(per_hour(middle, last));
        (last.at >= first.at + MIN_TREND && growth > 0.0).then(|| (1.0 - last.disk) / growth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steady_growth_fills_the_disk() {
        let hours = |step: u64, disks: [f64; 3]| {
            let trend = (0..)
                .zip(disks)
                .map(|(index, disk)| Sample { at: index * step, disk, ..Sample::default() })
                .collect();
            Statistics { trend, ..Statistics::default() }.hours_until_full()
        };
        assert_eq!(hours(1800, [0.25, 0.375, 0.5]), Some(2.0));
        assert_eq!(hours(1800, [0.25, 0.5, 0.5]), None);
        assert_eq!(hours(60, [0.25, 0.375, 0.5]), None);
    }
}
