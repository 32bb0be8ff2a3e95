//! Members that may have been leader after this node. If the store loses its data, this node asks
//! them first, because only they know about later timelines (F73). In a synchronous mode, the sync
//! record named each of them.

use alloc::string::String;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{SyncState, Timeline};

use crate::memory::PossibleLeaders;
use crate::observation::Observation;
use crate::step::Step;
use crate::sync::primary;
use crate::timeline::{LaterLeader, later_leader};

impl PossibleLeaders {
    /// Returns the part that is saved for the next start of the daemon.
    #[must_use]
    pub fn persistent(&self) -> Self {
        Self { names: self.names.clone(), ..Self::default() }
    }

    /// Updates the list. `old` is true if the store was restored; `known` is the last timeline that
    /// this node knows.
    pub fn update(&mut self, seen: &Observation, old: bool, known: Timeline) {
        // With synchronous standbys, another member can replace this leader before its lease ends.
        let replaceable =
            primary::mode(seen) != SynchronousMode::Off && !seen.settings.failover.failure_timeout.is_zero();
        self.alone_until = seen.lease.map(|held| held.hard).or(self.alone_until).filter(|_| !replaceable);
        if !old {
            self.restore_seen_at = None;
            self.read(seen);
            return;
        }
        if self.restore_seen_at.is_none() {
            self.restore_seen_at = Some(seen.now);
            // This node held the lease until the records were lost, so no other member has led.
            if self.alone_until.is_some_and(|until| seen.now < until) {
                self.names.clear();
            }
        }
        let since = self.restore_seen_at.unwrap_or(seen.now);
        self.names.retain(|name| later_leader(seen, name, known, since) != LaterLeader::None);
    }

    /// Reads the members from the sync record, unless this node may have written a newer one.
    fn read(&mut self, seen: &Observation) {
        let Some(view) = seen.store.view.as_ref().filter(|view| !primary::is_view_stale(seen, view)) else {
            return;
        };
        if primary::is_write_pending(seen, view) {
            return;
        }
        let record = view.sync.as_ref().filter(|_| primary::mode(seen) != SynchronousMode::Off);
        let named = || record.iter().flat_map(|record| other_members(&seen.me.name, &record.value));
        if named().count() != self.names.len() || !named().all(|name| self.names.contains(name)) {
            self.names = named().filter_map(|name| NodeName::new(name).ok()).collect();
        }
    }

    /// Adds the members that this node is about to write to the sync record. The write may succeed
    /// even if its result is lost.
    pub fn include(&mut self, seen: &Observation, steps: &[Step]) {
        for step in steps {
            if let Step::WriteSync { sync, .. } = step {
                self.names
                    .extend(other_members(&seen.me.name, sync).filter_map(|name| NodeName::new(name).ok()));
            }
        }
    }
}

/// Returns the members that a sync record names besides this node.
fn other_members<'a>(me: &'a NodeName, record: &'a SyncState) -> impl Iterator<Item = &'a str> {
    let named = record.standbys.iter().chain(&record.leader);
    named.map(String::as_str).filter(|name| *name != me.as_str())
}
