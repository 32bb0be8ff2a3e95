//! Values of the local PostgreSQL and its disks that are only needed for alerts. They are read once
//! a minute.

use std::collections::BTreeMap;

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
}
