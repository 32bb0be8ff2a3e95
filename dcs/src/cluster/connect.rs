//! Connects to the cluster's store: etcd, or the built-in Raft store. Also manages the members of the Raft store.

use std::time::Duration;

use matriarch_config::{Address, StoreConfig};

use crate::cluster::Dcs;
use crate::keys::ClusterKeys;
use crate::store::StoreError;
use crate::store::backend::Backend;
use crate::store::etcd::EtcdStore;
use crate::store::raft::{EmbeddedMember, RaftStore, StoreMember};

impl Dcs {
    /// Prepares a connection to the store, without sending a request. If the store is down, the
    /// first request fails. `time_limit` is the timeout of all requests except renewals
    /// (`retry_timeout`).
    ///
    /// # Errors
    /// [`StoreError::Settings`] if an address or a certificate cannot be used.
    pub async fn connect(
        store: &StoreConfig,
        keys: ClusterKeys,
        time_limit: Duration,
    ) -> Result<Self, StoreError> {
        let backend = match store {
            StoreConfig::Etcd(etcd) => Backend::Etcd(EtcdStore::new(etcd).await?),
            StoreConfig::Raft(raft) => Backend::Raft(RaftStore::remote(raft)?),
        };
        Ok(Self::over(backend, keys, time_limit))
    }

    /// Connects to the built-in Raft store through the member in this process.
    #[must_use]
    pub fn embedded(member: &EmbeddedMember, keys: ClusterKeys, time_limit: Duration) -> Self {
        Self::over(Backend::Raft(RaftStore::local(member)), keys, time_limit)
    }

    /// Returns the members of the built-in Raft store.
    ///
    /// # Errors
    /// [`StoreError::Refused`] if another store is used.
    pub async fn store_members(&self) -> Result<Vec<StoreMember>, StoreError> {
        self.backend().raft()?.members(self.timeouts()).await
    }

    /// Allows a new member at this address to join the Raft store. It joins when it starts with an
    /// empty directory. A member that lost its disk does not need this: it replaces its old entry.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn admit_store_member(&self, address: &Address) -> Result<(), StoreError> {
        self.backend().raft()?.add_member(&address.to_string(), self.timeouts()).await
    }

    /// Removes a member from the Raft store for good, by its address or ID. Refused if the
    /// remaining members have no reachable quorum, unless `force` is set.
    ///
    /// # Errors
    /// [`StoreError::Refused`] with the reason. [`StoreError::Unknown`] if the result is unknown:
    /// list the members.
    pub async fn remove_store_member(&self, member: &str, force: bool) -> Result<(), StoreError> {
        self.backend().raft()?.remove_member(member, force, self.timeouts()).await
    }
}
