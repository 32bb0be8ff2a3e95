//! What a node remembers of the creation of the cluster.

use matriarch_config::NodeName;
use matriarch_dcs::{Moment, Revision};
use serde::{Deserialize, Serialize};

/// What this node remembers of the creation of the cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct BootstrapMemory {
    /// True while this node creates the cluster.
    pub running: bool,
    /// True if the store has shown that the cluster exists.
    pub cluster_exists: bool,
    /// The store revision when this node claimed `initialize`.
    pub claim_revision: Revision,
    /// When this node last tried to delete an `initialize` key that it may have created before a
    /// restart.
    pub claim_deleted_at: Option<Moment>,
    /// A member that already had data when this node was about to create the cluster.
    pub member_with_data: Option<NodeName>,
    /// A member that would create the cluster with the operator's method. It counts also after its daemon has ended.
    #[serde(default)]
    pub custom_member: Option<NodeName>,
    /// Since when this node could run initdb, but has not heard of all members.
    #[serde(default)]
    pub ready_since: Option<Moment>,
    /// True if this node has not created the cluster, because its host has been a member.
    #[serde(default)]
    pub waits_for_volume: bool,
}
