//! Connects to the stores of tests: one in memory, or any store with injected faults.

use std::time::Duration;

use matriarch_config::StoreConfig;

use crate::cluster::Dcs;
use crate::keys::ClusterKeys;
use crate::store::StoreError;
use crate::store::backend::Backend;
use crate::store::etcd::EtcdStore;
use crate::store::fake::faults::FaultQueue;
use crate::store::fake::memory::MemoryStore;
use crate::store::fake::{FakeStore, InnerStore};
use crate::store::raft::{EmbeddedMember, RaftStore};

impl Dcs {
    /// Like [`Dcs::connect`], with faults.
    ///
    /// # Errors
    /// As [`Dcs::connect`].
    pub async fn connect_faulty(
        store: &StoreConfig,
        keys: ClusterKeys,
        time_limit: Duration,
        faults: FaultQueue,
    ) -> Result<Self, StoreError> {
        let inner = match store {
            StoreConfig::Etcd(etcd) => InnerStore::Etcd(EtcdStore::new(etcd).await?),
            StoreConfig::Raft(raft) => InnerStore::Raft(RaftStore::remote(raft)?),
        };
        Ok(Self::over(Backend::Fake(FakeStore { inner, faults }), keys, time_limit))
    }

    /// Like [`Dcs::embedded`], with faults.
    #[must_use]
    pub fn embedded_faulty(
        member: &EmbeddedMember,
        keys: ClusterKeys,
        time_limit: Duration,
        faults: FaultQueue,
    ) -> Self {
        let inner = InnerStore::Raft(RaftStore::local(member));
        Self::over(Backend::Fake(FakeStore { inner, faults }), keys, time_limit)
    }

    /// Creates a cluster in a store in memory.
    #[must_use]
    pub fn in_memory(memory: MemoryStore, keys: ClusterKeys, time_limit: Duration) -> Self {
        Self::in_faulty_memory(memory, keys, time_limit, FaultQueue::default())
    }

    /// Like [`Dcs::in_memory`], with faults.
    #[must_use]
    pub fn in_faulty_memory(
        memory: MemoryStore,
        keys: ClusterKeys,
        time_limit: Duration,
        faults: FaultQueue,
    ) -> Self {
        Self::over(Backend::Fake(FakeStore { inner: InnerStore::Memory(memory), faults }), keys, time_limit)
    }
}
