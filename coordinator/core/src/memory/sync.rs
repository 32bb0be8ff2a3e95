//! What a node remembers of synchronous replication.

use alloc::collections::BTreeMap;
use alloc::string::String;

use matriarch_dcs::{Epoch, Lsn, Moment, SyncState, Timeline};
use serde::{Deserialize, Serialize};

/// What this node remembers of synchronous replication.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct SyncMemory {
    /// The `sync` record that this node replaced by one that names only itself. Kept until its
    /// server is promoted.
    pub replaced_record: Option<ReplacedSyncRecord>,
    /// The value of `synchronous_standby_names` that the server uses now.
    pub active_names: Option<ActiveNames>,
    /// Set while that value lets no commit return.
    #[serde(default)]
    pub placeholder: Option<Placeholder>,
    /// Since when commits have waited without a standby that could confirm them.
    #[serde(default)]
    pub no_standby_since: Option<Moment>,
    /// The WAL senders whose standby owes a confirmation: the position that it has confirmed, and since when.
    #[serde(default)]
    pub unconfirmed: BTreeMap<i32, (Lsn, Moment)>,
    /// Since when commits wait for fewer standbys than the sync record says.
    #[serde(default)]
    pub uncovered_since: Option<Moment>,
    /// The last record with standbys that this leader wrote, until its view shows the result of that write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unseen_record: Option<SyncState>,
    /// Since when this leader asks the members if it was replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asking_since: Option<Moment>,
    /// What the standbys must have received before this leader accepts clients.
    pub closed_server: Option<ClosedServer>,
    /// When a restart failed that would have let clients connect again.
    pub opening_failed_at: Option<Moment>,
    /// Set while this synchronous standby announces that its server will stop.
    pub leaving: Option<LeavingStandby>,
    /// Walsenders whose client uses a member's name but is not that member, and since when.
    pub foreign_walsenders: BTreeMap<i32, Moment>,
}

/// A sync record that this node replaced before its promotion, so that only it may lead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedSyncRecord {
    /// The old record.
    pub record: SyncState,
    /// Timeline of the standby before its promotion. A promoted server is on a later one.
    pub timeline: Timeline,
}

/// The list that Postgres uses now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveNames {
    /// Epoch of this leader.
    pub epoch: Epoch,
    /// Value of `synchronous_standby_names`.
    pub text: String,
    /// When this value was first seen.
    pub since: Moment,
    /// A position that the leader reached after every process used this list.
    pub barrier: Option<Lsn>,
    /// The last list that this leader set, and when.
    pub asked: Option<(String, Moment)>,
}

/// The value of `synchronous_standby_names` that lets no commit return. Every server starts with it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placeholder {
    /// When it was first seen. Zero if the server was started with it.
    pub since: Moment,
    /// True if every process uses it.
    pub is_in_force: bool,
}

/// End of the WAL of a closed server when it was first seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedServer {
    /// Epoch of this leader.
    pub epoch: Epoch,
    /// Clients can read commits up to this position.
    pub until: Lsn,
    /// A backup of the store was restored meanwhile, so a sync record without standbys does not open the server.
    #[serde(default)]
    pub needs_standbys: bool,
}

/// A synchronous standby that is about to stop its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeavingStandby {
    /// Since when it has announced this.
    pub since: Moment,
    /// When the last decision wanted it to stop.
    pub wanted: Moment,
}
