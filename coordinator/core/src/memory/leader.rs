//! What a leader remembers.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Lsn, Moment, Revision, Timeline};
use serde::{Deserialize, Serialize};

/// What this node remembers as the leader.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LeaderMemory {
    /// The epoch in which this leader has finished a checkpoint on its new timeline.
    pub checkpoint_epoch: Option<Epoch>,
    /// The timeline that this leader last wrote to the `history` key, and when. An older view does
    /// not show it yet.
    pub history_written: Option<(Timeline, Moment)>,
    /// The switchover that waits until a candidate reaches the leader's timeline, and since when.
    pub waiting_switchover: Option<(Revision, Moment)>,
    /// How far each member had replayed at its first answer for that switchover, and when.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub first_replayed: BTreeMap<NodeName, (Moment, Lsn)>,
    /// The checkpoints that this leader has written to prepare a switchover.
    pub switchover_checkpoints: Option<SwitchoverCheckpoints>,
    /// The switchover that failed. Kept until its key is cleared.
    pub failed_switchover: Option<Revision>,
    /// Since when the data directory has been unreadable.
    pub unreadable_since: Option<Moment>,
    /// How the transfer of the last WAL has ended. It is tried once for each crash.
    #[serde(default)]
    pub sent_wal: Option<SentWal>,
    /// When this leader last stopped Postgres because its port was closed.
    #[serde(default)]
    pub port_closed_at: Option<Moment>,
}

/// How the transfer of the last WAL has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentWal {
    /// When.
    pub at: Moment,
    /// Why it has failed.
    pub failure: Option<String>,
}

/// Checkpoints that the leader has written before a switchover, while it still serves clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchoverCheckpoints {
    /// Revision of the request in the store.
    pub request: Revision,
    /// End of the last checkpoint, or the present time while one runs.
    pub ended: Moment,
    /// Duration of the last checkpoint.
    pub took: Duration,
    /// Number of checkpoints so far.
    pub count: u8,
}
