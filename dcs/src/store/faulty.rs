//! Injects faults into a store, for tests only. Each fault is used once, in the order in which it
//! was added.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::Revision;
use crate::store::backend::BackendWatch;
use crate::store::{Committed, LeaseGrant, Store, StoreError, StoreSnapshot, Timeouts, Txn};

/// A fault of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestFault {
    /// The store refuses the request. It is not executed.
    Refuse,
    /// The request is lost. It is not executed, but the caller cannot know that.
    LoseRequest,
    /// The request is executed, but its answer is lost.
    LoseReply,
    /// The store is unreachable. The request is not executed, and the caller knows that.
    Unreachable,
    /// The store's database is full.
    Full,
}

/// A fault of a watch. It occurs when the next events arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchFault {
    /// The events are lost, and the watch breaks.
    Cut,
    /// The events are lost, and the store cannot send them again.
    Gap,
    /// The events are delivered twice.
    Repeat,
}

/// The requests that can have a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// Reading all records.
    Load,
    /// A transaction that writes.
    Write,
    /// A transaction that only reads, for example to prove that we hold the leader key.
    Prove,
    /// Renewing a lease.
    Keep,
    /// Opening a lease.
    Open,
}

/// The faults that have not occurred yet. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct FaultQueue(Arc<Mutex<QueuedFaults>>);

#[derive(Debug, Default)]
struct QueuedFaults {
    requests: Vec<(RequestKind, RequestFault)>,
    watches: VecDeque<WatchFault>,
}

impl FaultQueue {
    /// Adds a fault for the next request of this type.
    pub fn add_fault(&self, on: RequestKind, fault: RequestFault) {
        self.queued().requests.push((on, fault));
    }

    /// Adds a fault for the next events of any watch.
    pub fn add_watch_fault(&self, fault: WatchFault) {
        self.queued().watches.push_back(fault);
    }

    /// Number of faults that have not occurred yet. Tests check that it is 0 at the end.
    #[must_use]
    pub fn waiting(&self) -> usize {
        let faults = self.queued();
        faults.requests.len() + faults.watches.len()
    }

    pub(crate) fn on_watch(&self) -> Option<WatchFault> {
        self.queued().watches.pop_front()
    }

    fn on(&self, on: RequestKind) -> Option<RequestFault> {
        let mut faults = self.queued();
        let first = faults.requests.iter().position(|(wanted, _)| *wanted == on)?;
        Some(faults.requests.remove(first).1)
    }

    fn queued(&self) -> MutexGuard<'_, QueuedFaults> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A store with injected faults.
pub(crate) struct FaultyStore<S> {
    pub store: S,
    pub faults: FaultQueue,
}

impl<S: Store> FaultyStore<S> {
    async fn with_fault<T>(
        &self,
        on: RequestKind,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        match self.faults.on(on) {
            None => request.await,
            Some(RequestFault::Refuse) => Err(StoreError::Refused("a planted fault".to_owned())),
            Some(RequestFault::LoseRequest) => Err(StoreError::Unknown("a planted fault".to_owned())),
            Some(RequestFault::LoseReply) => {
                request.await?;
                Err(StoreError::Unknown("a planted fault".to_owned()))
            }
            Some(RequestFault::Unreachable) => Err(StoreError::Unreachable("a planted fault".to_owned())),
            Some(RequestFault::Full) => Err(StoreError::NoSpace),
        }
    }
}

impl<S: Store> Store for FaultyStore<S> {
    async fn load(&self, prefix: &str, time_limit: Timeouts) -> Result<StoreSnapshot, StoreError> {
        self.with_fault(RequestKind::Load, self.store.load(prefix, time_limit)).await
    }

    async fn commit(&self, txn: &Txn, time_limit: Timeouts) -> Result<Committed, StoreError> {
        let on = if txn.then.is_empty() { RequestKind::Prove } else { RequestKind::Write };
        self.with_fault(on, self.store.commit(txn, time_limit)).await
    }

    async fn open_lease(&self, ttl: Duration, time_limit: Timeouts) -> Result<LeaseGrant, StoreError> {
        self.with_fault(RequestKind::Open, self.store.open_lease(ttl, time_limit)).await
    }

    async fn keep_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        self.with_fault(RequestKind::Keep, self.store.keep_lease(lease, time_limit)).await
    }

    async fn close_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        self.store.close_lease(lease, time_limit).await
    }

    async fn watch(
        &self,
        prefix: &str,
        from: Revision,
        time_limit: Timeouts,
    ) -> Result<BackendWatch, StoreError> {
        Ok(self.store.watch(prefix, from, time_limit).await?.with_faults(self.faults.clone()))
    }
}
