//! What a node remembers of its replication slots.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use matriarch_dcs::Moment;
use serde::{Deserialize, Serialize};

/// What this node remembers of its replication slots.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct SlotMemory {
    /// When this node last updated its replication slots.
    pub updated_at: Option<Moment>,
    /// Configured slots that existed on this primary. If one is missing now, a person dropped it.
    pub existed: BTreeSet<String>,
    /// When each local slot was last in use, or first seen.
    pub last_used: BTreeMap<String, Moment>,
    /// Configured slots that are missing here, and since when.
    pub missing_since: BTreeMap<String, Moment>,
    /// When each member was last seen, by its slot name (`member_slots_ttl`).
    pub members_last_seen: BTreeMap<String, Moment>,
}
