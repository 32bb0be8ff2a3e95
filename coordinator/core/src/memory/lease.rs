//! What a node remembers of its leader lease.

use matriarch_dcs::{Epoch, Moment, Revision};
use serde::{Deserialize, Serialize};

/// What this node remembers of its leader lease.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LeaseMemory {
    /// Since when this node has held the lease.
    pub held_since: Option<Moment>,
    /// When this node last decided to release the lease.
    pub released_at: Option<Moment>,
    /// When this node last replaced a leader whose lease was still valid. That server may run on for
    /// up to one `ttl`.
    #[serde(default)]
    pub replaced_leader_at: Option<Moment>,
    /// Revision of this node's last write to the leader key. Older views do not show that write.
    pub key_revision: Revision,
    /// When this node took over an old leader key with its own name. Cleared when the other members
    /// have answered, or when this server takes writes.
    pub old_key_adopted_at: Option<Moment>,
    /// True if this node took over that key before its running primary answered. The other members may
    /// still have to be asked.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub adopted_before_status: bool,
    /// Failsafe mode: the epoch of the last promises, and when the oldest of them was requested.
    pub promises: Option<(Epoch, Moment)>,
}
