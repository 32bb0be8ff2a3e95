//! Keeps the last events of the store for watchers. A watcher that is too far behind gets an error
//! and must read all records again.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use crate::store::{StoreError, WatchBatch, WatchEvent};

/// Number of events to keep. Each has a whole record, and reading all records again is cheap.
const MAX_EVENTS: usize = 512;

/// If a member has had no leader for this time, its watchers get an error.
pub(crate) const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct RecentEvents {
    queue: VecDeque<(i64, WatchEvent)>,
    /// Events up to this revision were deleted.
    compacted: i64,
    revision: i64,
}

/// The events of one member. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct EventLog {
    events: Arc<Mutex<RecentEvents>>,
    changed: Arc<watch::Sender<Presence>>,
}

/// Whether this member can reach the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Presence {
    #[default]
    Reachable,
    /// There is no Raft leader.
    Lost,
    /// The member has ended.
    Ended,
}

impl EventLog {
    pub fn new() -> Self {
        Self { events: Arc::default(), changed: Arc::new(watch::Sender::new(Presence::Lost)) }
    }

    fn events(&self) -> MutexGuard<'_, RecentEvents> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts with empty events at this revision, for example after a snapshot.
    pub fn restart(&self, revision: i64) {
        *self.events() = RecentEvents { queue: VecDeque::new(), compacted: revision, revision };
        self.changed.send_modify(|_| {});
    }

    /// The revision that this member has applied.
    pub fn revision(&self) -> i64 {
        self.events().revision
    }

    /// Adds the events of a command that was applied at this revision.
    pub fn push(&self, revision: i64, new: Vec<WatchEvent>) {
        if new.is_empty() {
            return;
        }
        let mut events = self.events();
        events.revision = revision;
        events.queue.extend(new.into_iter().map(|event| (revision, event)));
        while events.queue.len() > MAX_EVENTS {
            if let Some((gone, _)) = events.queue.pop_front() {
                events.compacted = events.compacted.max(gone);
            }
        }
        drop(events);
        self.changed.send_modify(|_| {});
    }

    /// Sets whether the store is reachable, and notifies the watchers.
    pub fn set_reachable(&self, presence: Presence) {
        self.changed
            .send_if_modified(|old| *old != Presence::Ended && std::mem::replace(old, presence) != presence);
    }

    /// Deletes all events.
    pub fn forget(&self) {
        let mut events = self.events();
        events.queue.clear();
        events.compacted = events.revision;
    }

    /// Watches all keys below `prefix`, starting with revision `from`. Fails if the store is not
    /// reachable.
    pub fn watch(&self, prefix: &str, from: i64) -> Result<PrefixWatch, StoreError> {
        self.changed.borrow().check()?;
        Ok(PrefixWatch {
            event_log: self.clone(),
            prefix: prefix.to_owned(),
            from,
            changed: self.changed.subscribe(),
        })
    }
}

impl Presence {
    fn check(self) -> Result<(), StoreError> {
        match self {
            Self::Reachable => Ok(()),
            Self::Lost => Err(StoreError::Unreachable("the embedded store has no leader".to_owned())),
            Self::Ended => Err(StoreError::Unreachable("this member has stopped".to_owned())),
        }
    }
}

/// A watch on all keys below a prefix.
pub(crate) struct PrefixWatch {
    event_log: EventLog,
    prefix: String,
    /// The next revision to deliver.
    from: i64,
    changed: watch::Receiver<Presence>,
}

impl PrefixWatch {
    /// Waits for the next events. If this future is cancelled, no events are lost.
    pub async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        loop {
            let presence = *self.changed.borrow_and_update();
            if let Some(batch) = self.ready()? {
                return Ok(batch);
            }
            presence.check()?;
            if self.changed.changed().await.is_err() {
                return Err(StoreError::Unreachable("this member has stopped".to_owned()));
            }
        }
    }

    fn ready(&mut self) -> Result<Option<WatchBatch>, StoreError> {
        let events = self.event_log.events();
        if self.from <= events.compacted && self.from <= events.revision {
            return Err(StoreError::Gap(format!("revision {} has been compacted", self.from)));
        }
        let ours = |event: &WatchEvent| match event {
            WatchEvent::Put(record) => record.key.starts_with(&self.prefix),
            WatchEvent::Delete { key, .. } => key.starts_with(&self.prefix),
        };
        let new = events.queue.iter().filter(|(at, event)| *at >= self.from && ours(event));
        let new: Vec<WatchEvent> = new.map(|(_, event)| event.clone()).collect();
        if new.is_empty() {
            return Ok(None);
        }
        self.from = events.revision + 1;
        Ok(Some(WatchBatch { events: new }))
    }
}
