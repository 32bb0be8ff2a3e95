//! Keeps a view of the cluster's records current: reads all records once, then applies the events
//! of a watch. If events may be missing, it reads everything again.

use std::collections::BTreeMap;
use std::mem::Discriminant;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;

use crate::cluster::Dcs;
use crate::records::ClusterView;
use crate::store::retry::RetryDelays;
use crate::store::{Record, Store as _, StoreError, StoreSnapshot, Timeouts, WatchBatch, WatchEvent};
use crate::{Moment, Revision, json};

/// Timeout of one attempt to read all records or to open the watch.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// If a watch worked for this long before it broke, it is opened again at once.
const STABLE_WATCH_TIME: Duration = Duration::from_secs(1);

/// The latest state of the store that this node has seen.
#[derive(Debug, Clone, Default)]
pub struct WatchedView {
    /// The newest view; `None` until the store was read for the first time.
    pub view: Option<Arc<ClusterView>>,
    /// The store answered a request that was sent at this moment.
    pub reached: Moment,
    /// True while the store is reachable. Otherwise `view` may be old.
    pub reachable: bool,
    /// Why the store is unreachable.
    pub lost: Option<String>,
    /// The last valid dynamic configuration. It is used to restore the configuration if it was
    /// deleted.
    pub config: Option<Value>,
}

/// The cluster's records: the result of the first read plus all later events.
struct ViewBuilder {
    /// The revision of the first read. Events up to this revision are already included.
    first_revision: i64,
    /// The highest revision that was applied.
    revision: i64,
    records: BTreeMap<String, Record>,
    /// For keys deleted since the first read: the revision of their deletion.
    deleted: BTreeMap<String, i64>,
    /// True once a watch was opened for these records.
    was_watched: bool,
}

/// Result of applying an event.
#[derive(Debug, PartialEq, Eq)]
enum EventEffect {
    /// A record has changed.
    Changed,
    /// The event is already known, or older than the record.
    Old,
    /// The event is new, but later events were already applied: the order is wrong.
    OutOfOrder,
}

impl ViewBuilder {
    fn new(snapshot: StoreSnapshot) -> Self {
        let records = snapshot.records.into_iter().map(|record| (record.key.clone(), record)).collect();
        let at = snapshot.revision.0;
        Self { first_revision: at, revision: at, records, deleted: BTreeMap::new(), was_watched: false }
    }

    fn snapshot(&self) -> StoreSnapshot {
        StoreSnapshot { records: self.records.values().cloned().collect(), revision: Revision(self.revision) }
    }

    /// Applies one event. `before` is the revision before the event's batch, because all events of
    /// a transaction have the same revision and arrive in one batch.
    fn apply(&mut self, event: WatchEvent, before: i64) -> EventEffect {
        let (key, modified) = match &event {
            WatchEvent::Put(record) => (&record.key, record.modified),
            WatchEvent::Delete { key, modified } => (key, *modified),
        };
        let known = self.records.get(key).map(|record| record.modified).or(self.deleted.get(key).copied());
        if modified <= self.first_revision.max(known.unwrap_or(0)) {
            return EventEffect::Old;
        }
        match event {
            WatchEvent::Put(record) => {
                self.deleted.remove(&record.key);
                self.records.insert(record.key.clone(), record);
            }
            WatchEvent::Delete { key, .. } => {
                self.records.remove(&key);
                self.deleted.insert(key, modified);
            }
        }
        self.revision = self.revision.max(modified);
        if modified <= before { EventEffect::OutOfOrder } else { EventEffect::Changed }
    }

    /// Applies a batch of events. Returns an error if they are out of order.
    fn apply_batch(&mut self, batch: WatchBatch) -> Result<bool, StoreError> {
        let before = self.revision;
        let mut changed = false;
        for event in batch.events {
            match self.apply(event, before) {
                EventEffect::Changed => changed = true,
                EventEffect::Old => {}
                EventEffect::OutOfOrder => {
                    return Err(StoreError::Gap("events came out of order".to_owned()));
                }
            }
        }
        Ok(changed)
    }
}

impl Dcs {
    /// Returns a future that keeps the view current while it runs, and a receiver for it. The
    /// receiver is notified when a record changes and when the store is lost or back. One such
    /// future is enough for all clones of a `Dcs`.
    #[must_use = "nothing is followed unless the future is run"]
    pub fn follow(&self) -> (impl Future<Output = ()> + Send + 'static, watch::Receiver<WatchedView>) {
        let receiver = self.seen().subscribe();
        let dcs = self.clone();
        (async move { dcs.follow_on().await }, receiver)
    }

    /// Returns the newest view of [`Dcs::follow`], without a request to the store.
    #[must_use]
    pub fn newest_view(&self) -> Option<Arc<ClusterView>> {
        self.seen().borrow().view.clone()
    }

    async fn follow_on(&self) {
        let mut pauses = RetryDelays::new(Duration::from_millis(50), Duration::from_secs(1));
        let mut builder: Option<ViewBuilder> = None;
        let mut logged = None;
        loop {
            let sent = Moment::now();
            let failure = match builder.take() {
                None => {
                    match self.backend().load(&self.keys().prefix(), Timeouts::within(OPEN_TIMEOUT)).await {
                        Ok(snapshot) => {
                            let loaded = ViewBuilder::new(snapshot);
                            self.publish(&loaded, sent);
                            builder = Some(loaded);
                            continue;
                        }
                        Err(error) => error,
                    }
                }
                Some(mut current) => match self.watch_on(&mut current, &mut pauses).await {
                    gap @ StoreError::Gap(_) => {
                        tracing::debug!("reading the store again: {gap}");
                        continue;
                    }
                    error => {
                        builder = Some(current);
                        error
                    }
                },
            };
            self.log_loss(&failure, &mut logged);
            tokio::time::sleep(pauses.next()).await;
        }
    }

    /// Opens the watch and applies its events until an error occurs. If the watch breaks, it is
    /// opened again. The store counts as lost only if that fails.
    async fn watch_on(&self, builder: &mut ViewBuilder, pauses: &mut RetryDelays) -> StoreError {
        loop {
            let sent = Moment::now();
            if let Some(etcd) = self.backend().etcd().filter(|_| builder.was_watched) {
                let (prefix, known) = (self.keys().prefix(), builder.snapshot());
                match Box::pin(etcd.load_again(&prefix, &known, Timeouts::within(OPEN_TIMEOUT))).await {
                    Ok(snapshot) => *builder = ViewBuilder::new(snapshot),
                    Err(error) => return error,
                }
            }
            builder.was_watched = true;
            let from = Revision(builder.revision + 1);
            let opened =
                self.backend().watch(&self.keys().prefix(), from, Timeouts::within(OPEN_TIMEOUT)).await;
            let mut watch = match opened {
                Ok(watch) => watch,
                Err(error) => return error,
            };
            self.publish(builder, sent);
            let error = loop {
                match watch.next().await {
                    Ok(batch) if batch.events.is_empty() => self.note_answer(Moment::now()),
                    Ok(batch) => {
                        let applied = builder.apply_batch(batch);
                        self.publish(builder, Moment::now());
                        match applied {
                            Ok(_) => pauses.reset(),
                            Err(gap) => return gap,
                        }
                    }
                    Err(error) => break error,
                }
            };
            if matches!(error, StoreError::Gap(_)) {
                return error;
            }
            tracing::debug!("opening the watch again: {error}");
            if Moment::now().since(sent) > STABLE_WATCH_TIME {
                pauses.reset();
            } else {
                tokio::time::sleep(pauses.next()).await;
            }
        }
    }

    fn publish(&self, builder: &ViewBuilder, reached: Moment) {
        let view = json::view(self.keys(), builder.records.values(), Revision(builder.revision));
        self.seen().send_if_modified(|seen| {
            let same = |old: &Arc<ClusterView>| {
                ClusterView { revision: view.revision, ..ClusterView::clone(old) } == view
            };
            if !seen.reachable && seen.view.is_some() {
                tracing::info!("the store is back");
            }
            let changed = !seen.reachable || !seen.view.as_ref().is_some_and(same);
            seen.reached = seen.reached.max(reached);
            (seen.reachable, seen.lost) = (true, None);
            let config = view.config.as_ref().map(|config| &config.value).filter(|value| value.is_object());
            if let Some(config) = config.filter(|config| seen.config.as_ref() != Some(config)) {
                seen.config = Some(config.clone());
            }
            seen.view = Some(Arc::new(view));
            changed
        });
    }

    /// Logs that the store is lost, and again when the reason changes.
    fn log_loss(&self, why: &StoreError, logged: &mut Option<Discriminant<StoreError>>) {
        let was_reachable = self.seen().send_if_modified(|seen| {
            seen.lost = Some(why.to_string());
            std::mem::replace(&mut seen.reachable, false)
        });
        let kind = std::mem::discriminant(why);
        if was_reachable || *logged != Some(kind) {
            tracing::warn!("the store is lost, retrying: {why}");
            *logged = Some(kind);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(key: &str, modified: i64) -> Record {
        Record { key: key.to_owned(), value: modified.to_string(), created: 1, modified, lease: 0 }
    }

    fn apply_batch() -> ViewBuilder {
        ViewBuilder::new(StoreSnapshot { records: vec![record("a", 5)], revision: Revision(10) })
    }

    fn put(key: &str, modified: i64) -> WatchEvent {
        WatchEvent::Put(record(key, modified))
    }

    fn deleted(key: &str, modified: i64) -> WatchEvent {
        WatchEvent::Delete { key: key.to_owned(), modified }
    }

    #[test]
    fn old_and_repeated_events_change_nothing() {
        // F76
        let mut fold = apply_batch();
        assert_eq!(
            fold.apply_batch(WatchBatch { events: vec![put("a", 5), put("b", 9), deleted("a", 10)] }),
            Ok(false)
        );
        assert_eq!(fold.apply_batch(WatchBatch { events: vec![put("a", 11), put("b", 11)] }), Ok(true));
        assert_eq!(fold.apply_batch(WatchBatch { events: vec![put("a", 11)] }), Ok(false));
        assert_eq!(fold.apply_batch(WatchBatch { events: vec![deleted("a", 12)] }), Ok(true));
        assert_eq!(fold.apply_batch(WatchBatch { events: vec![put("a", 11)] }), Ok(false));
        assert_eq!(fold.records.keys().collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn events_out_of_order_raise_a_doubt() {
        // F76
        let mut fold = apply_batch();
        assert_eq!(fold.apply_batch(WatchBatch { events: vec![put("a", 13)] }), Ok(true));
        assert!(matches!(
            fold.apply_batch(WatchBatch { events: vec![put("b", 12)] }),
            Err(StoreError::Gap(_))
        ));
    }

    proptest! {
        /// Even if events are repeated or delayed, each key has the value of its newest event.
        #[test]
        fn the_newest_event_of_a_key_wins(order in proptest::collection::vec((0usize..3, 11i64..40, any::<bool>()), 1..40)) {
            let mut fold = apply_batch();
            let mut newest = BTreeMap::new();
            for (which, modified, put_it) in order {
                // A key has only one event per revision.
                let modified = modified * 3 + i64::try_from(which).unwrap();
                let key = ["a", "b", "c"][which];
                let put_it = *newest.entry((key, modified)).or_insert(put_it);
                let event = if put_it { put(key, modified) } else { deleted(key, modified) };
                let before = fold.revision;
                fold.apply(event, before);
            }
            for key in ["a", "b", "c"] {
                let last = newest.iter().filter(|((of, _), _)| *of == key).max_by_key(|((_, at), _)| *at);
                match last {
                    Some(((_, at), true)) => prop_assert_eq!(fold.records.get(key).map(|r| r.modified), Some(*at)),
                    Some((_, false)) => prop_assert!(!fold.records.contains_key(key)),
                    None => {}
                }
            }
        }
    }
}
