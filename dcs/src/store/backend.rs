//! Selects the store backend. To add a backend: write its file, add a variant here and in
//! `matriarch_config::StoreConfig`, and add it to the conformance tests.

use std::time::Duration;

use crate::Revision;
use crate::store::etcd::{EtcdStore, EtcdWatch};
use crate::store::faulty::{FaultQueue, FaultyStore, WatchFault};
use crate::store::memory::{MemoryStore, MemoryWatch};
use crate::store::raft::{RaftStore, RaftWatch};
use crate::store::{Committed, LeaseGrant, Store, StoreError, StoreSnapshot, Timeouts, Txn, WatchBatch};

/// The backend of one [`Dcs`](crate::Dcs).
pub(crate) enum Backend {
    Etcd(EtcdStore),
    Memory(MemoryStore),
    Raft(RaftStore),
    FaultyEtcd(FaultyStore<EtcdStore>),
    FaultyMemory(FaultyStore<MemoryStore>),
    FaultyRaft(FaultyStore<RaftStore>),
}

impl Backend {
    /// Returns the etcd store, if that is used.
    pub fn etcd(&self) -> Option<&EtcdStore> {
        match self {
            Self::Etcd(etcd) | Self::FaultyEtcd(FaultyStore { store: etcd, .. }) => Some(etcd),
            Self::Memory(_) | Self::FaultyMemory(_) | Self::Raft(_) | Self::FaultyRaft(_) => None,
        }
    }

    /// Returns the built-in Raft store, or an error if another store is used.
    pub fn raft(&self) -> Result<&RaftStore, StoreError> {
        match self {
            Self::Raft(raft) | Self::FaultyRaft(FaultyStore { store: raft, .. }) => Ok(raft),
            Self::Etcd(_) | Self::FaultyEtcd(_) => {
                Err(StoreError::Refused("etcd's members are managed with etcdctl member".to_owned()))
            }
            Self::Memory(_) | Self::FaultyMemory(_) => {
                Err(StoreError::Refused("a store in memory has no members".to_owned()))
            }
        }
    }
}

/// Requests over the network are boxed, because their futures are large.
impl Store for Backend {
    async fn load(&self, prefix: &str, time_limit: Timeouts) -> Result<StoreSnapshot, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.load(prefix, time_limit)).await,
            Self::Memory(store) => store.load(prefix, time_limit).await,
            Self::Raft(store) => Box::pin(store.load(prefix, time_limit)).await,
            Self::FaultyEtcd(store) => Box::pin(store.load(prefix, time_limit)).await,
            Self::FaultyMemory(store) => store.load(prefix, time_limit).await,
            Self::FaultyRaft(store) => Box::pin(store.load(prefix, time_limit)).await,
        }
    }

    async fn commit(&self, txn: &Txn, time_limit: Timeouts) -> Result<Committed, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.commit(txn, time_limit)).await,
            Self::Memory(store) => store.commit(txn, time_limit).await,
            Self::Raft(store) => Box::pin(store.commit(txn, time_limit)).await,
            Self::FaultyEtcd(store) => Box::pin(store.commit(txn, time_limit)).await,
            Self::FaultyMemory(store) => store.commit(txn, time_limit).await,
            Self::FaultyRaft(store) => Box::pin(store.commit(txn, time_limit)).await,
        }
    }

    async fn open_lease(&self, ttl: Duration, time_limit: Timeouts) -> Result<LeaseGrant, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
            Self::Memory(store) => store.open_lease(ttl, time_limit).await,
            Self::Raft(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
            Self::FaultyEtcd(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
            Self::FaultyMemory(store) => store.open_lease(ttl, time_limit).await,
            Self::FaultyRaft(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
        }
    }

    async fn keep_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
            Self::Memory(store) => store.keep_lease(lease, time_limit).await,
            Self::Raft(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
            Self::FaultyEtcd(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
            Self::FaultyMemory(store) => store.keep_lease(lease, time_limit).await,
            Self::FaultyRaft(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
        }
    }

    async fn close_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.close_lease(lease, time_limit)).await,
            Self::Memory(store) => store.close_lease(lease, time_limit).await,
            Self::Raft(store) => Box::pin(store.close_lease(lease, time_limit)).await,
            Self::FaultyEtcd(store) => Box::pin(store.close_lease(lease, time_limit)).await,
            Self::FaultyMemory(store) => store.close_lease(lease, time_limit).await,
            Self::FaultyRaft(store) => Box::pin(store.close_lease(lease, time_limit)).await,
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
            Self::Memory(store) => store.watch(prefix, from, time_limit).await,
            Self::Raft(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
            Self::FaultyEtcd(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
            Self::FaultyMemory(store) => store.watch(prefix, from, time_limit).await,
            Self::FaultyRaft(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
        }
    }
}

/// An open watch of any backend.
pub(crate) struct BackendWatch {
    source: WatchSource,
    faults: Option<FaultQueue>,
    repeated_batch: Option<WatchBatch>,
}

enum WatchSource {
    Etcd(Box<EtcdWatch>),
    Memory(MemoryWatch),
    Raft(RaftWatch),
}

impl From<EtcdWatch> for BackendWatch {
    fn from(watch: EtcdWatch) -> Self {
        Self { source: WatchSource::Etcd(Box::new(watch)), faults: None, repeated_batch: None }
    }
}

impl From<RaftWatch> for BackendWatch {
    fn from(watch: RaftWatch) -> Self {
        Self { source: WatchSource::Raft(watch), faults: None, repeated_batch: None }
    }
}

impl From<MemoryWatch> for BackendWatch {
    fn from(watch: MemoryWatch) -> Self {
        Self { source: WatchSource::Memory(watch), faults: None, repeated_batch: None }
    }
}

impl BackendWatch {
    /// Adds the faults of a test to the watch.
    pub fn with_faults(self, faults: FaultQueue) -> Self {
        Self { faults: Some(faults), ..self }
    }

    /// Waits for the next events. An empty batch means only that the store is reachable.
    ///
    /// # Errors
    /// [`StoreError::Gap`] if all records must be read again. After any other error, open a new
    /// watch. The old watch cannot be used after an error.
    pub async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        if let Some(batch) = self.repeated_batch.take() {
            return Ok(batch);
        }
        let batch = match &mut self.source {
            WatchSource::Etcd(watch) => watch.next().await?,
            WatchSource::Memory(watch) => watch.next().await?,
            WatchSource::Raft(watch) => watch.next().await?,
        };
        match self.faults.as_ref().filter(|_| !batch.events.is_empty()).and_then(FaultQueue::on_watch) {
            None => Ok(batch),
            Some(WatchFault::Repeat) => {
                self.repeated_batch = Some(batch.clone());
                Ok(batch)
            }
            Some(WatchFault::Cut) => Err(StoreError::Unreachable("the watch was interrupted".to_owned())),
            Some(WatchFault::Gap) => Err(StoreError::Gap("the watch missed events".to_owned())),
        }
    }
}
