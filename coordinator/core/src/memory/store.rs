//! What a node remembers of the store. This shows if the store was restored from an old backup.

use alloc::collections::BTreeSet;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Moment, Revision, Timeline};
use serde::{Deserialize, Serialize};

use crate::observation::OldRecords;

/// What this node remembers of the store.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct StoreMemory {
    /// Highest values seen in the store. If the store later shows lower ones, it was restored from
    /// an old backup.
    pub known: KnownStore,
    /// Members that may have been leader after this node.
    pub possible_leaders: PossibleLeaders,
    /// The last epoch seen in the store.
    pub last_epoch: Option<Epoch>,
    /// Start of the current store outage, and the last revision before it. After an outage longer
    /// than `ttl` it is kept until a newer revision arrives.
    pub outage: Option<(Moment, Revision)>,
}

/// What this node remembers of the store, also after a restart of its daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KnownStore {
    /// The highest timeline in the store, claimed or in the history. This node reports it to the members.
    pub timeline: Timeline,
    /// The highest claimed timeline. `timeline` does not show every loss: an empty store looks like one
    /// on timeline 1, which has no history (scenario `store-wiped-leader-slept`).
    pub claim: Timeline,
    /// The last epoch. If the store was restored, the last epoch before that.
    pub epoch: Option<Epoch>,
    /// Revision of the last sync record. If the store was restored, the last one before that.
    pub sync: Revision,
    /// The last epoch in which this node's server was the primary.
    pub led: Option<Epoch>,
    /// What the store contained when the restore was detected.
    pub old: Option<OldRecords>,
}

/// Members that may have led after this node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PossibleLeaders {
    /// Their names. Only this field is kept after a restart.
    pub names: BTreeSet<NodeName>,
    /// Until this time only this node can have led, according to its last lease.
    #[serde(default)]
    pub alone_until: Option<Moment>,
    /// When this daemon detected that the store was restored.
    #[serde(default)]
    pub restore_seen_at: Option<Moment>,
}
