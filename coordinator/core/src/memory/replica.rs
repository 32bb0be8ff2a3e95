//! What a standby remembers.

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Lsn, Moment, Revision};
use serde::{Deserialize, Serialize};

/// What this node remembers as a standby.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ReplicaMemory {
    /// The leader and epoch whose timeline history matches this running standby.
    pub same_history: Option<(NodeName, Epoch)>,
    /// The leader and epoch from whose history this standby diverged, and the WAL position.
    pub diverged: Option<(NodeName, Epoch, Lsn)>,
    /// The leader and epoch under which this standby was stopped because it did not become
    /// consistent. The histories are compared once before the next start. After that it may replay
    /// as long as it needs.
    pub inconsistent: Option<(NodeName, Epoch)>,
    /// Since when this standby has stood at this position, before the WAL that the leader has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for_wal: Option<(Moment, Lsn)>,
    /// The leader and epoch under which this standby was stopped to catch up by pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub must_catch_up: Option<(NodeName, Epoch)>,
    /// Whether it makes progress.
    #[serde(default)]
    pub stall: StallMemory,
    /// Since when this standby has not streamed although it should.
    pub not_streaming_since: Option<Moment>,
    /// Since when this standby has not streamed while the server of the leader runs.
    #[serde(default)]
    pub reconnecting_since: Option<Moment>,
    /// Since when this standby seems to have diverged on an older timeline than that of the leader of this
    /// epoch.
    pub uncertain_since: Option<(Epoch, Moment)>,
    /// When the leader's timeline history was last read, and the newest store revision at that
    /// time.
    pub history_read: Option<(Moment, Revision)>,
}

/// What this node remembers of a standby that makes no progress.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StallMemory {
    /// Since when it has not replayed past this position, although the leader is ahead.
    pub stands_at: Option<(Moment, Lsn)>,
    /// True if it was stopped for a repair.
    pub is_due: bool,
    /// How many repairs in a row have failed.
    pub failures: u32,
    /// When the last one did.
    pub failed_at: Option<Moment>,
    /// True if it has not streamed since its last repair.
    pub is_repaired: bool,
}
