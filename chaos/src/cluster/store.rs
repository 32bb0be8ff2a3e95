//! The store of a cluster, either etcd or the embedded one. Tests read and change its keys, and
//! freeze it.

use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::embedded::EmbeddedTestStore;
use crate::cluster::etcd::EtcdCluster;

/// A key with its value and revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredKey {
    /// Its name.
    pub key: String,
    /// Its value.
    pub value: String,
    /// Revision of the last change.
    pub modified: u64,
    /// Revision at which it was created.
    pub created: u64,
    /// The lease that it is attached to. 0 for none.
    pub lease: i64,
}

/// The store of a cluster.
#[derive(Debug)]
pub enum ClusterStore {
    /// An etcd cluster next to the nodes.
    Etcd(EtcdCluster),
    /// The embedded store of the nodes.
    Embedded(EmbeddedTestStore),
}

impl ClusterStore {
    /// Makes the store silent for nodes and clients. It stops the etcd processes, or cuts all
    /// connections to the members of an embedded store. A single embedded member keeps working for
    /// its own node.
    ///
    /// # Errors
    /// If the cluster has no relay for it (see [`crate::Spec::relay`]).
    pub fn freeze(&self) -> anyhow::Result<()> {
        match self {
            Self::Etcd(etcd) => {
                etcd.signal(Signal::STOP);
                Ok(())
            }
            Self::Embedded(embedded) => embedded.freeze(),
        }
    }

    /// Ends [`ClusterStore::freeze`].
    pub fn thaw(&self) {
        match self {
            Self::Etcd(etcd) => etcd.signal(Signal::CONT),
            Self::Embedded(embedded) => embedded.thaw(),
        }
    }

    /// The store's revision. Each write increases it by one.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn revision(&self) -> anyhow::Result<u64> {
        match self {
            Self::Etcd(etcd) => etcd.revision().await,
            Self::Embedded(embedded) => embedded.revision().await,
        }
    }

    /// Every key with this prefix, in order.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn keys(&self, prefix: &str) -> anyhow::Result<Vec<StoredKey>> {
        match self {
            Self::Etcd(etcd) => etcd.keys(prefix).await,
            Self::Embedded(embedded) => embedded.keys(prefix).await,
        }
    }

    /// One key, if it exists.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn get(&self, name: &str) -> anyhow::Result<Option<StoredKey>> {
        Ok(self.keys(name).await?.into_iter().find(|found| found.key == name))
    }

    /// The values that a key got after revision `from`, oldest first. `None` means that it was
    /// deleted.
    /// The first entry may be the value before that.
    ///
    /// # Errors
    /// If the store does not answer or has compacted these revisions.
    pub async fn values_since(&self, name: &str, from: u64) -> anyhow::Result<Vec<Option<StoredKey>>> {
        match self {
            Self::Etcd(etcd) => etcd.values_since(name, from).await,
            Self::Embedded(embedded) => embedded.values_since(name, from).await,
        }
    }

    /// The `ttl` with which a lease was granted. `None` if it has expired.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn granted(&self, lease: i64) -> anyhow::Result<Option<Duration>> {
        match self {
            Self::Etcd(etcd) => etcd.granted(lease).await,
            Self::Embedded(embedded) => embedded.granted(lease).await,
        }
    }

    /// Writes a key, as an operator or another program would.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn put(&self, name: &str, value: &str) -> anyhow::Result<()> {
        match self {
            Self::Etcd(etcd) => etcd.put(name, value).await,
            Self::Embedded(embedded) => embedded.put(name, value).await,
        }
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Etcd(etcd) => etcd.delete(name).await,
            Self::Embedded(embedded) => embedded.delete(name).await,
        }
    }

    /// Revokes a lease. This deletes every key attached to it.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn revoke(&self, lease: i64) -> anyhow::Result<()> {
        match self {
            Self::Etcd(etcd) => etcd.revoke(lease).await,
            Self::Embedded(embedded) => embedded.revoke(lease).await,
        }
    }
}
