//! A store in memory, for tests and simulations. It supports everything that [`Store`] requires,
//! including leases that expire. All clones share its content.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use crate::store::backend::BackendWatch;
use crate::store::{
    Committed, Condition, LeaseGrant, Record, Store, StoreError, StoreSnapshot, Timeouts, Txn, WatchBatch,
    WatchEvent, Write,
};
use crate::{Moment, Revision};

/// A store in memory. Clones share its content.
#[derive(Clone)]
pub struct MemoryStore {
    state: Arc<Mutex<MemoryStoreState>>,
    changed: watch::Sender<()>,
}

/// A rule that the store breaks on purpose, to check that the tests find it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreFlaw {
    /// Conditions treat every key as absent.
    IgnoresAbsence,
    /// Conditions on revisions are always true.
    IgnoresRevisions,
    /// Conditions on values are always true.
    IgnoresValues,
    /// Leases do not expire.
    KeepsExpired,
    /// Unknown leases can be renewed.
    RenewsAnything,
    /// Watches receive no events.
    LosesEvents,
}

struct MemoryStoreState {
    flaw: Option<StoreFlaw>,
    revision: i64,
    records: BTreeMap<String, Record>,
    leases: BTreeMap<i64, InMemoryLease>,
    last_lease: i64,
    log: Vec<(i64, WatchEvent)>,
    /// Events up to this revision were deleted.
    compacted: i64,
}

struct InMemoryLease {
    ttl: Duration,
    ends: Moment,
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        let state = MemoryStoreState {
            flaw: None,
            revision: 1,
            records: BTreeMap::new(),
            leases: BTreeMap::new(),
            last_lease: 0,
            log: Vec::new(),
            compacted: 0,
        };
        Self { state: Arc::new(Mutex::new(state)), changed: watch::Sender::new(()) }
    }

    /// Creates an empty store that breaks a rule.
    #[must_use]
    pub fn with_flaw(flaw: StoreFlaw) -> Self {
        let memory = Self::new();
        memory.content().flaw = Some(flaw);
        memory
    }

    /// Writes a key without conditions or lease, as an operator would.
    pub fn put(&self, key: &str, value: &str) {
        self.write(&[Write::Put { key: key.to_owned(), value: value.to_owned(), lease: 0 }]);
    }

    /// Deletes a key, as an operator would.
    pub fn delete(&self, key: &str) {
        self.write(&[Write::Delete(key.to_owned())]);
    }

    /// Revokes a lease, as an operator would.
    pub fn revoke(&self, lease: i64) {
        let mut state = self.content();
        state.end_lease(lease);
        self.changed.send_replace(());
    }

    /// Deletes all events. Watches that have not received them get [`StoreError::Gap`].
    pub fn compact(&self) {
        let mut state = self.content();
        state.compacted = state.revision;
        state.log.clear();
    }

    fn write(&self, writes: &[Write]) {
        self.content().write(writes);
        self.changed.send_replace(());
    }

    /// Locks the content and removes expired leases.
    fn content(&self) -> MutexGuard<'_, MemoryStoreState> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.flaw == Some(StoreFlaw::KeepsExpired) {
            return state;
        }
        let now = Moment::now();
        let ended: Vec<i64> =
            state.leases.iter().filter(|(_, lease)| lease.ends <= now).map(|(id, _)| *id).collect();
        for lease in &ended {
            state.end_lease(*lease);
        }
        if !ended.is_empty() {
            self.changed.send_replace(());
        }
        state
    }
}

impl MemoryStoreState {
    fn end_lease(&mut self, lease: i64) {
        if self.leases.remove(&lease).is_none() {
            return;
        }
        let keys = self.records.values().filter(|record| record.lease == lease);
        let writes: Vec<Write> = keys.map(|record| Write::Delete(record.key.clone())).collect();
        self.write(&writes);
    }

    fn holds(&self, condition: &Condition) -> bool {
        let record = |key: &String| self.records.get(key);
        match condition {
            Condition::Absent(_) if self.flaw == Some(StoreFlaw::IgnoresAbsence) => true,
            Condition::Created(..) | Condition::Modified(..)
                if self.flaw == Some(StoreFlaw::IgnoresRevisions) =>
            {
                true
            }
            Condition::Value(..) if self.flaw == Some(StoreFlaw::IgnoresValues) => true,
            Condition::Absent(key) => record(key).is_none(),
            Condition::Created(key, at) => record(key).map_or(0, |found| found.created) == *at,
            Condition::Modified(key, at) => record(key).map_or(0, |found| found.modified) == *at,
            Condition::Value(key, value) => record(key).is_some_and(|found| found.value == *value),
            Condition::Lease(key, lease) => record(key).is_some_and(|found| found.lease == *lease),
        }
    }

    /// Executes the writes with one new revision. If they change nothing, the revision stays.
    fn write(&mut self, writes: &[Write]) {
        let at = self.revision + 1;
        for write in writes {
            match write {
                Write::Put { key, value, lease } => {
                    let created = self.records.get(key).map_or(at, |found| found.created);
                    let record = Record {
                        key: key.clone(),
                        value: value.clone(),
                        created,
                        modified: at,
                        lease: *lease,
                    };
                    self.records.insert(key.clone(), record.clone());
                    self.add_event(at, WatchEvent::Put(record));
                }
                Write::Delete(key) => self.delete(at, key),
                Write::DeleteAll(prefix) => {
                    let keys: Vec<String> =
                        self.records.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
                    for key in keys {
                        self.delete(at, &key);
                    }
                }
            }
        }
    }

    fn delete(&mut self, at: i64, key: &str) {
        if self.records.remove(key).is_some() {
            self.add_event(at, WatchEvent::Delete { key: key.to_owned(), modified: at });
        }
    }

    fn add_event(&mut self, at: i64, event: WatchEvent) {
        self.revision = at;
        if self.flaw != Some(StoreFlaw::LosesEvents) {
            self.log.push((at, event));
        }
    }
}

impl Store for MemoryStore {
    async fn load(&self, prefix: &str, _: Timeouts) -> Result<StoreSnapshot, StoreError> {
        let state = self.content();
        let records = state.records.values().filter(|record| record.key.starts_with(prefix));
        Ok(StoreSnapshot { records: records.cloned().collect(), revision: Revision(state.revision) })
    }

    async fn commit(&self, txn: &Txn, _: Timeouts) -> Result<Committed, StoreError> {
        let mut state = self.content();
        let held = txn.when.iter().all(|condition| state.holds(condition));
        if held {
            let lease_is_gone = |write: &Write| match write {
                Write::Put { lease, .. } => *lease != 0 && !state.leases.contains_key(lease),
                Write::Delete(_) | Write::DeleteAll(_) => false,
            };
            if txn.then.iter().any(lease_is_gone) {
                return Err(StoreError::LeaseGone);
            }
            state.write(&txn.then);
            self.changed.send_replace(());
        }
        let record = txn.read.as_ref().and_then(|key| state.records.get(key).cloned());
        Ok(Committed { held, revision: Revision(state.revision), record })
    }

    async fn open_lease(&self, ttl: Duration, _: Timeouts) -> Result<LeaseGrant, StoreError> {
        let mut state = self.content();
        state.last_lease += 1;
        let lease = state.last_lease;
        state.leases.insert(lease, InMemoryLease { ttl, ends: Moment::now() + ttl });
        self.changed.send_replace(());
        Ok(LeaseGrant { lease, ttl })
    }

    async fn keep_lease(&self, lease: i64, _: Timeouts) -> Result<(), StoreError> {
        let mut state = self.content();
        if state.flaw == Some(StoreFlaw::RenewsAnything) && !state.leases.contains_key(&lease) {
            return Ok(());
        }
        let stored = state.leases.get_mut(&lease).ok_or(StoreError::LeaseGone)?;
        stored.ends = Moment::now() + stored.ttl;
        Ok(())
    }

    async fn close_lease(&self, lease: i64, _: Timeouts) -> Result<(), StoreError> {
        self.revoke(lease);
        Ok(())
    }

    async fn watch(&self, prefix: &str, from: Revision, _: Timeouts) -> Result<BackendWatch, StoreError> {
        let changed = self.changed.subscribe();
        let watch = MemoryWatch { memory: self.clone(), prefix: prefix.to_owned(), from: from.0, changed };
        Ok(BackendWatch::Memory(watch))
    }
}

/// A watch on a [`MemoryStore`].
pub(crate) struct MemoryWatch {
    memory: MemoryStore,
    prefix: String,
    /// The next revision to deliver.
    from: i64,
    changed: watch::Receiver<()>,
}

impl MemoryWatch {
    pub async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        loop {
            self.changed.mark_unchanged();
            let wait = match self.ready()? {
                Ok(batch) => return Ok(batch),
                Err(wait) => wait,
            };
            // Wake up when the next lease expires: the expiry itself sends no notification.
            let _ = tokio::time::timeout(wait, self.changed.changed()).await;
        }
    }

    /// Returns the new events, or how long to wait for the next lease to expire.
    fn ready(&mut self) -> Result<Result<WatchBatch, Duration>, StoreError> {
        let state = self.memory.content();
        if self.from <= state.compacted && self.from <= state.revision {
            return Err(StoreError::Gap(format!("revision {} is compacted", self.from)));
        }
        let ours = |event: &WatchEvent| match event {
            WatchEvent::Put(record) => record.key.starts_with(&self.prefix),
            WatchEvent::Delete { key, .. } => key.starts_with(&self.prefix),
        };
        let new = state.log.iter().filter(|(at, event)| *at >= self.from && ours(event));
        let events: Vec<WatchEvent> = new.map(|(_, event)| event.clone()).collect();
        if events.is_empty() {
            let now = Moment::now();
            let ends = state.leases.values().map(|lease| now.until(lease.ends)).min();
            return Ok(Err(ends.unwrap_or(Duration::from_secs(3600))));
        }
        self.from = state.revision + 1;
        Ok(Ok(WatchBatch { events }))
    }
}
