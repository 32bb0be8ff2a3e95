//! The tags of a node (as in Patroni). Unknown tags are published unchanged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeName;
use crate::quantity;
use crate::read;
use crate::tree::YamlNode;

/// The tags of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tags {
    /// The node must not become leader (`nofailover`, or `failover_priority` of 0 or less).
    pub nofailover: bool,
    /// Decides between candidates with the same position. The higher value wins, the default is 1.
    pub failover_priority: Option<i64>,
    /// Load balancers do not use the node as a read replica.
    pub noloadbalance: bool,
    /// The node is a preferred source for clones.
    pub clonefrom: bool,
    /// The node must not be a synchronous standby.
    pub nosync: bool,
    /// Preference as a synchronous standby. The higher value wins, the default is 1.
    pub sync_priority: Option<i64>,
    /// The node replicates from this member instead of the leader.
    pub replicatefrom: Option<NodeName>,
    /// The node does not use streaming replication.
    pub nostream: bool,
    /// All tags in published form (with Patroni's filter).
    pub published: BTreeMap<String, serde_json::Value>,
}

/// Tags that are not published if they are off.
const OMITTED_IF_OFF: &[&str] = &["clonefrom", "nofailover", "noloadbalance", "nosync", "nostream"];

impl Tags {
    /// Reads the section `tags` of a checked tree.
    pub(crate) fn from_tree(tree: &YamlNode) -> Self {
        let on = |name: &str| read::boolean(tree, &format!("tags.{name}"), false);
        let priority = |name: &str| read::integer(tree, &format!("tags.{name}"));
        let given = |name: &str| tree.at("tags").is_some_and(|t| t.get(name).is_some());
        // A boolean takes precedence over the priority, as in Patroni.
        let is_excluded = |flag: &str, priority_key: &str| {
            if given(flag) { on(flag) } else { priority(priority_key).is_some_and(|p| p <= 0) }
        };
        // If all nodes share one file, a node may find its own name here. It then follows the
        // leader.
        let own = read::text(tree, "name");
        let from = read::text(tree, "tags.replicatefrom").filter(|from| own.as_ref() != Some(from));
        let published = tree.at("tags").map(YamlNode::entries).unwrap_or_default().iter().filter(|entry| {
            let off =
                entry.node.as_text().is_none_or(|t| quantity::boolean(t) == Some(false) || t.is_empty());
            let contradicted = (entry.key == "nofailover" && given("failover_priority"))
                || (entry.key == "nosync" && given("sync_priority"));
            let itself = entry.key == "replicatefrom" && from.is_none();
            !itself && (!OMITTED_IF_OFF.contains(&entry.key.as_str()) || !off || contradicted)
        });
        Self {
            nofailover: is_excluded("nofailover", "failover_priority"),
            failover_priority: priority("failover_priority"),
            noloadbalance: on("noloadbalance"),
            clonefrom: on("clonefrom"),
            nosync: is_excluded("nosync", "sync_priority"),
            sync_priority: priority("sync_priority"),
            replicatefrom: from.as_ref().and_then(|t| NodeName::new(t).ok()),
            nostream: on("nostream"),
            published: published.map(|e| (e.key.clone(), publishable(&e.key, &e.node))).collect(),
        }
    }

    /// The priority of a candidate. 0 if this node must not become leader.
    #[must_use]
    pub fn priority(&self) -> i64 {
        if self.nofailover { 0 } else { self.failover_priority.unwrap_or(1).max(0) }
    }

    /// Returns true if this node may become leader.
    #[must_use]
    pub fn may_lead(&self) -> bool {
        !self.nofailover
    }
}

fn publishable(name: &str, node: &YamlNode) -> serde_json::Value {
    let flag = OMITTED_IF_OFF.contains(&name).then(|| node.as_text().and_then(quantity::boolean)).flatten();
    flag.map_or_else(|| node.to_json(), serde_json::Value::Bool)
}
