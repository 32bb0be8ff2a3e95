//! The stores of tests: one in memory, and faults around any store. Only the feature `fakes` builds them.

pub(crate) mod faults;
pub(crate) mod memory;

use std::time::Duration;

use crate::Revision;
use crate::store::backend::BackendWatch;
use crate::store::etcd::EtcdStore;
use crate::store::fake::faults::{FaultQueue, RequestKind, WatchFault};
use crate::store::fake::memory::MemoryStore;
use crate::store::raft::RaftStore;
use crate::store::{Committed, LeaseGrant, Store, StoreError, StoreSnapshot, Timeouts, Txn, WatchBatch};

/// A store with injected faults.
pub(crate) struct FakeStore {
    pub inner: InnerStore,
    pub faults: FaultQueue,
}

/// The store that runs the requests of a [`FakeStore`].
pub(crate) enum InnerStore {
    Etcd(EtcdStore),
    Memory(MemoryStore),
    Raft(RaftStore),
}

impl Store for FakeStore {
    async fn load(&self, prefix: &str, time_limit: Timeouts) -> Result<StoreSnapshot, StoreError> {
        self.faults.inject(RequestKind::Load, self.inner.load(prefix, time_limit)).await
    }

    async fn commit(&self, txn: &Txn, time_limit: Timeouts) -> Result<Committed, StoreError> {
        let kind = if txn.then.is_empty() { RequestKind::Prove } else { RequestKind::Write };
        self.faults.inject(kind, self.inner.commit(txn, time_limit)).await
    }

    async fn open_lease(&self, ttl: Duration, time_limit: Timeouts) -> Result<LeaseGrant, StoreError> {
        self.faults.inject(RequestKind::Open, self.inner.open_lease(ttl, time_limit)).await
    }

    async fn keep_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        self.faults.inject(RequestKind::Keep, self.inner.keep_lease(lease, time_limit)).await
    }

    async fn close_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        self.inner.close_lease(lease, time_limit).await
    }

    async fn watch(
        &self,
        prefix: &str,
        from: Revision,
        time_limit: Timeouts,
    ) -> Result<BackendWatch, StoreError> {
        let watch = self.inner.watch(prefix, from, time_limit).await?;
        let faults = self.faults.clone();
        Ok(BackendWatch::Faulty(Box::new(FaultyWatch { watch, faults, repeated_batch: None })))
    }
}

impl Store for InnerStore {
    async fn load(&self, prefix: &str, time_limit: Timeouts) -> Result<StoreSnapshot, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.load(prefix, time_limit)).await,
            Self::Memory(store) => Box::pin(store.load(prefix, time_limit)).await,
            Self::Raft(store) => Box::pin(store.load(prefix, time_limit)).await,
        }
    }

    async fn commit(&self, txn: &Txn, time_limit: Timeouts) -> Result<Committed, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.commit(txn, time_limit)).await,
            Self::Memory(store) => Box::pin(store.commit(txn, time_limit)).await,
            Self::Raft(store) => Box::pin(store.commit(txn, time_limit)).await,
        }
    }

    async fn open_lease(&self, ttl: Duration, time_limit: Timeouts) -> Result<LeaseGrant, StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
            Self::Memory(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
            Self::Raft(store) => Box::pin(store.open_lease(ttl, time_limit)).await,
        }
    }

    async fn keep_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
            Self::Memory(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
            Self::Raft(store) => Box::pin(store.keep_lease(lease, time_limit)).await,
        }
    }

    async fn close_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => Box::pin(store.close_lease(lease, time_limit)).await,
            Self::Memory(store) => Box::pin(store.close_lease(lease, time_limit)).await,
            Self::Raft(store) => Box::pin(store.close_lease(lease, time_limit)).await,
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
            Self::Memory(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
            Self::Raft(store) => Box::pin(store.watch(prefix, from, time_limit)).await,
        }
    }
}

/// A watch with injected faults.
pub(crate) struct FaultyWatch {
    watch: BackendWatch,
    faults: FaultQueue,
    repeated_batch: Option<WatchBatch>,
}

impl FaultyWatch {
    /// As [`BackendWatch::next`].
    pub async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        if let Some(batch) = self.repeated_batch.take() {
            return Ok(batch);
        }
        let batch = self.watch.next().await?;
        if batch.events.is_empty() {
            return Ok(batch);
        }
        match self.faults.on_watch() {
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
