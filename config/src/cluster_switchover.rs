//! The setting `cluster_switchover`: a demoted cluster hands over to its partner
//! (docs/src/design.md#partner-cluster).

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Generations;

/// The key in the settings of the cluster.
const KEY: &str = "cluster_switchover";

/// A switchover to the partner cluster. It is in the settings from the demotion until one of the two is promoted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSwitchover {
    /// The member that took writes until the demotion. Empty if the cluster was demoted before.
    pub primary: String,
    /// The other members at that time. Each may be the only one with a commit, if the primary is lost.
    pub standbys: Vec<String>,
    /// An LSN after all confirmed commits. It is set when the partner has the WAL up to there. From then on the partner
    /// may promote itself, so this cluster must not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_end: Option<u64>,
    /// The timeline of that LSN. WAL that has diverged earlier can reach the same position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline: Option<u32>,
}

impl ClusterSwitchover {
    /// Reads it from the settings of a cluster.
    #[must_use]
    pub fn read(document: &Value) -> Option<Self> {
        Self::deserialize(document.get(KEY)?).ok()
    }

    /// Puts it into the settings of a cluster, or removes it.
    pub fn write(switchover: Option<&Self>, document: &mut Value) {
        let Some(document) = document.as_object_mut() else { return };
        match switchover {
            Some(switchover) => document.insert(KEY.to_owned(), serde_json::json!(switchover)),
            None => document.remove(KEY),
        };
    }
}

/// What a cluster tells its partner during `switchover --to-cluster`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SwitchoverOffer {
    /// The generations in which it has led. A later promotion ends the offer.
    pub generations: Generations,
    /// The partner may promote itself with the WAL up to here. `None`: not yet.
    pub wal_end: Option<u64>,
    /// The timeline of that LSN.
    pub timeline: Option<u32>,
}

impl SwitchoverOffer {
    /// True until either cluster is promoted. `own` are the generations of the cluster that gets the offer.
    #[must_use]
    pub fn is_current(&self, own: &Generations) -> bool {
        self.generations == *own || self.generations.is_after(own)
    }
}
