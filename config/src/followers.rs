//! The setting `followers`: the standby clusters that stream from this one without being its partner
//! (docs/src/design.md#followers).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ClusterConfig, StandbyCluster};

/// The key in the settings of the cluster.
const KEY: &str = "followers";

/// The followers by their names.
pub type Followers = BTreeMap<String, Follower>;

/// A standby cluster that has made itself known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    /// Its servers, separated by commas.
    pub host: String,
    /// Their port.
    pub port: u16,
    /// What this cluster knows of it.
    pub state: FollowerState,
}

/// What a cluster knows of a follower, in the order of the caution that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowerState {
    /// It has never answered, or not for a long time. A start does not wait for it.
    Silent,
    /// It has answered as a standby cluster.
    Following,
    /// It was promoted without an answer of this primary.
    TookOver,
}

impl Follower {
    /// Reads them from the settings of a cluster. One that cannot be read is left out, and makes itself known again.
    pub(crate) fn read_all(document: &Value) -> Followers {
        let all = document.get(KEY).and_then(Value::as_object).into_iter().flatten();
        all.filter_map(|(name, value)| Some((name.clone(), Self::deserialize(value).ok()?))).collect()
    }

    /// Puts them into the settings of a cluster.
    pub fn write_all(followers: &Followers, document: &mut Value) {
        let Some(document) = document.as_object_mut() else { return };
        if followers.is_empty() {
            document.remove(KEY);
        } else {
            document.insert(KEY.to_owned(), serde_json::json!(followers));
        }
    }

    /// Returns its servers in the form of the other sections.
    #[must_use]
    pub fn servers(&self) -> StandbyCluster {
        StandbyCluster { host: Some(self.host.clone()), port: self.port, ..StandbyCluster::default() }
    }

    /// True if it has become the partner of this cluster, which has rules of its own.
    #[must_use]
    pub fn is_partner_of(&self, cluster: &ClusterConfig) -> bool {
        cluster.partner_cluster.as_ref().is_some_and(|partner| partner.overlaps(&self.servers()))
    }
}
