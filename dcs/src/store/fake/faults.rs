//! Injects faults into a store, for tests only. Each fault is used once, in the order in which it
//! was added.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::store::StoreError;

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

    pub(super) fn on_watch(&self) -> Option<WatchFault> {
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

    /// Runs a request, with the next fault of its kind.
    pub(super) async fn inject<T>(
        &self,
        on: RequestKind,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        match self.on(on) {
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
