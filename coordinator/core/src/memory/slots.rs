//! What a node remembers of its replication slots.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use matriarch_dcs::{Moment, Timeline};
use serde::{Deserialize, Serialize};

/// What this node remembers of its replication slots.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct SlotMemory {
    /// When this node last updated its replication slots.
    pub updated_at: Option<Moment>,
    /// Configured slots that existed on this primary. If one is missing now, a person dropped it.
    pub existed: BTreeSet<String>,
    /// The local slots that are no user's, such as those of members, each with its last use since the daemon began.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own: BTreeMap<String, Option<Moment>>,
    /// The local copies of the leader's slots, each with the timeline of the last leader that had the original.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, Timeline>,
    /// Slots of the settings or of consumers that are missing here, and since when.
    pub missing_since: BTreeMap<String, Moment>,
    /// When each member was last seen, by its slot name (`member_slots_ttl`).
    pub members_last_seen: BTreeMap<String, Moment>,
}

impl SlotMemory {
    /// Returns the part that survives a daemon restart. Without it, these slots would count as users' and stay.
    #[must_use]
    pub fn persistent(&self) -> Self {
        let own = self.own.keys().map(|name| (name.clone(), None)).collect();
        Self { own, copies: self.copies.clone(), ..Self::default() }
    }
}
