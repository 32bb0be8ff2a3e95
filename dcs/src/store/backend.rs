//! Selects the store backend. To add a backend: write its file, add a variant here and in
//! `matriarch_config::StoreConfig`, and add it to the conformance tests.

use std::time::Duration;

use crate::Revision;
use crate::store::etcd::{EtcdStore, EtcdWatch};
#[cfg(feature = "fakes")]
use crate::store::fake::{FakeStore, FaultyWatch, InnerStore, memory::MemoryWatch};
use crate::store::raft::{RaftStore, RaftWatch};
use crate::store::{Committed, LeaseGrant, Store, StoreError, StoreSnapshot, Timeouts, Txn, WatchBatch};

/// The backend of one [`Dcs`](crate::Dcs).
pub(crate) enum Backend {
    Etcd(EtcdStore),
    Raft(RaftStore),
    #[cfg(feature = "fakes")]
    Fake(FakeStore),
}

impl Backend {
    /// Returns the etcd store, if that is used.
    pub fn etcd(&self) -> Option<&EtcdStore> {
        match self {
            Self::Etcd(etcd) => Some(etcd),
            #[cfg(feature = "fakes")]
            Self::Fake(FakeStore { inner: InnerStore::Etcd(etcd), .. }) => Some(etcd),
            _ => None,
        }
    }

    /// Returns the built-in Raft store, or an error if another store is used.
    pub fn raft(&self) -> Result<&RaftStore, StoreError> {
        match self {
            Self::Raft(raft) => Ok(raft),
            #[cfg(feature = "fakes")]
            Self::Fake(FakeStore { inner: InnerStore::Raft(raft), .. }) => Ok(raft),
            _ => Err(StoreError::Refused("etcd's members are managed with etcdctl member".to_owned())),
        }
    }
}

/// The requests are boxed, because their futures are large.
impl Store for Backend {
    async fn load(&self, prefix: &str, time_limit: Timeouts) -> Result<StoreSnapshot, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.load(prefix, time_limit)).await,
            Self::Raft(store) => Box::pin(store.load(prefix, time_limit)).await,
            #[cfg(feature = "fakes")]
            Self::Fake(store) => Box::pin(store.load(prefix, time_limit)).await,
        }
    }

    async fn commit(&self, txn: &Txn, time_limit: Timeouts) -> Result<Committed, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.commit(txn, time_limit)).await,
            Self::Raft(store) => Box::pin(store.commit(txn, time_limit)).await,
            #[cfg(feature = "fakes")]
            Self::Fake(store) => Box::pin(store.commit(txn, time_limit)).await,
        }
    }

    async fn open_lease(&self, ttl: Duration, time_limit: Timeouts) -> Result<LeaseGrant, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
            Self::Raft(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
            #[cfg(feature = "fakes")]
            Self::Fake(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
        }
    }

    async fn keep_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
            Self::Raft(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
            #[cfg(feature = "fakes")]
            Self::Fake(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
        }
    }

    async fn close_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.close_lease(lease, time_limit)).await,
            Self::Raft(store) => Box::pin(store.close_lease(lease, time_limit)).await,
            #[cfg(feature = "fakes")]
            Self::Fake(store) => Box::pin(store.close_lease(lease, time_limit)).await,
        }
    }

    async fn watch(
        &self,
        prefix: &str,
        from: Revision,
        time_limit: Timeouts,
    ) -> Result<BackendWatch, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
            Self::Raft(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
            #[cfg(feature = "fakes")]
            Self::Fake(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
        }
    }
}

/// An open watch of any backend.
pub(crate) enum BackendWatch {
    Etcd(Box<EtcdWatch>),
    Raft(RaftWatch),
    #[cfg(feature = "fakes")]
    Memory(MemoryWatch),
    #[cfg(feature = "fakes")]
    Faulty(Box<FaultyWatch>),
}

impl From<EtcdWatch> for BackendWatch {
    fn from(watch: EtcdWatch) -> Self {
        Self::Etcd(Box::new(watch))
    }
}

impl From<RaftWatch> for BackendWatch {
    fn from(watch: RaftWatch) -> Self {
        Self::Raft(watch)
    }
}

impl BackendWatch {
    /// Waits for the next events. An empty batch means only that the store is reachable.
    ///
    /// # Errors
    /// [`StoreError::Gap`] if all records must be read again. After any other error, open a new
    /// watch. The old watch cannot be used after an error.
    pub async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        match self {
            Self::Etcd(watch) => watch.next().await,
            Self::Raft(watch) => watch.next().await,
            #[cfg(feature = "fakes")]
            Self::Memory(watch) => watch.next().await,
            #[cfg(feature = "fakes")]
            Self::Faulty(watch) => Box::pin(watch.next()).await,
        }
    }
}
