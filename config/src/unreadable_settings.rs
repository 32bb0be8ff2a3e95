//! If a safety setting cannot be read, the node must not become leader. It then publishes
//! nofailover and nosync, and never takes the leader key.

use crate::ClusterConfig;

/// The reasons why this node must not become leader. Empty if it may.
#[must_use]
pub fn leader_obstacles(cluster: &ClusterConfig) -> Vec<String> {
    let unreadable = cluster.unreadable.iter();
    unreadable.map(|key| format!("{key} cannot be read, so its guarantee is not known; correct it")).collect()
}
