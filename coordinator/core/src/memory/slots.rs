//! What a node remembers of its replication slots.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use matriarch_dcs::{Lsn, Moment, Timeline};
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
    /// The confirmed position of each local logical slot. A consumer that polls with SQL shows only in its changes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub confirmed: BTreeMap<String, Lsn>,
    /// The local copies of slots that consumers have created, each with the timeline of the last leader that had it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copies: BTreeMap<String, Timeline>,
    /// Slots of the settings or of consumers that are missing here, and since when.
    pub missing_since: BTreeMap<String, Moment>,
    /// When each member was last seen, by its slot name (`member_slots_ttl`).
    pub members_last_seen: BTreeMap<String, Moment>,
}
