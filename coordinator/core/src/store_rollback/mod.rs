//! Detects that the store was restored from an old backup, so its leader key and sync record are
//! outdated (F74). Then only the last leader certainly has every acknowledged commit. This ends
//! when a new leader has written a new sync record
//! (docs/src/protocol.md#after-a-rollback-of-the-store).

pub mod possible_leaders;

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;

use matriarch_config::SynchronousMode;
use matriarch_dcs::{ClusterView, Epoch, Revision, Timeline};

use crate::memory::{KnownStore, Memory, PossibleLeaders};
use crate::observation::{Observation, OldRecords, RestoredStore};
use crate::obstacle::Obstacle;
use crate::step::Step;
pub use crate::sync::replaced_leader::needs_protection;
use crate::sync::{candidate, primary};
use crate::timeline;

impl KnownStore {
    /// Updates the memory from the present observation. Ignores views older than `wrote`, this
    /// node's last write.
    pub fn update(&mut self, seen: &Observation, wrote: Revision) {
        self.update_from_store(seen, wrote);
        if let Some(held) = seen.lease.filter(|_| seen.is_primary() && seen.holds_lease()) {
            self.led = Some(held.epoch);
            if self.old.is_none() {
                self.epoch = Some(held.epoch);
                // Infer the claim only until the view shows it. Postgres takes a higher number if it finds the claimed
                // one in use, and the members would take that number for a leader that the store has lost.
                let view = seen.view();
                if view.epoch != Some(held.epoch) || view.revision < wrote {
                    self.timeline = self.timeline.max(seen.timeline());
                    // A recovered key may be from Patroni, which claims none.
                    if !held.is_adopted() {
                        self.claim = self.claim.max(seen.timeline());
                    }
                }
            }
        }
    }

    /// Updates the memory from the store. The store was restored if it knows a lower timeline than
    /// before, because each timeline is claimed there before a promotion. Revisions do not show a
    /// restore.
    fn update_from_store(&mut self, seen: &Observation, wrote: Revision) {
        let Some(view) = seen.store.view.as_ref().filter(|view| view.revision >= wrote) else { return };
        let sync = view.sync.as_ref().map(|sync| sync.revision);
        let highest = timeline::highest_in_view(view, None);
        // The sync record is deleted only when synchronous mode is switched off.
        let is_sync = primary::mode(seen) != SynchronousMode::Off;
        // A store that was emptied once more counts its revisions again, so a later claim can have the same epoch.
        let rewritten = view.epoch == self.epoch
            && view.claim.timeline <= self.claim
            && sync.map_or(is_sync && self.sync > Revision(0), |sync| sync < self.sync);
        // Timeline 1 has no history, and a Patroni leader claims no timeline.
        let older = highest.max(Timeline(1)) < self.timeline || view.claim.timeline < self.claim || rewritten;
        let rollback_ended = self.old.is_none_or(|old| {
            // The view may show that synchronous mode was switched off before the settings do.
            let ended = sync.is_none() && old.epoch == self.epoch;
            if is_sync { sync != old.sync } else { view.epoch != old.epoch || sync != old.sync || ended }
        });
        if !older && rollback_ended {
            let sync = sync.unwrap_or_default();
            let (claim, epoch) = (view.claim.timeline, view.epoch);
            *self = Self { timeline: highest, claim, epoch, sync, led: self.led, old: None };
        } else if older
            && self.old.is_none_or(|old| view.epoch < old.epoch || self.shows_ended_epoch(old, view.epoch))
        {
            let asked = view.failover.as_ref().map(|failover| failover.revision).unwrap_or_default();
            let operation = view.operation.as_ref().map(|record| record.value.id);
            self.old = Some(OldRecords { epoch: view.epoch, sync, asked, operation });
        }
    }

    /// Forgets a sync record that this node is about to delete. The mode may be on again before the view shows the
    /// deletion, and the store would then seem to have lost the record.
    pub fn include(&mut self, steps: &[Step]) {
        if steps.iter().any(|step| matches!(step, Step::DeleteSync { .. })) {
            self.sync = Revision::default();
        }
    }

    /// True if a store that had lost its records now shows an epoch that is known to be over.
    fn shows_ended_epoch(&self, old: OldRecords, epoch: Option<Epoch>) -> bool {
        old.epoch.is_none() && epoch.is_some() && epoch <= self.epoch
    }

    /// True if this node led in the last epoch that it knows.
    #[must_use]
    pub fn led_last(&self) -> bool {
        self.led.is_some() && self.led == self.epoch
    }

    /// Returns what the restored store means now. `None` if the store was not restored.
    #[must_use]
    pub fn rollback_state(&self, possible: &PossibleLeaders) -> Option<RestoredStore> {
        let old = self.old?;
        let led = self.led_last();
        let possible_leaders = if led { possible.names.clone() } else { BTreeSet::new() };
        Some(RestoredStore {
            old,
            earlier: old.epoch != self.epoch,
            led_last: led && possible_leaders.is_empty(),
            possible_leaders,
        })
    }
}

/// Returns the observation with `store.restored` set, if the memory shows that the store was restored.
pub fn with_rollback_state<'a>(seen: &'a Observation, memory: &Memory) -> Cow<'a, Observation> {
    let mut seen = Cow::Borrowed(seen);
    if let Some(restored) = memory.store.known.rollback_state(&memory.store.possible_leaders) {
        seen.to_mut().store.restored = Some(restored);
    }
    seen
}

/// True if the leader key is from an epoch before the restore.
#[must_use]
pub fn has_old_key(seen: &Observation, view: &ClusterView) -> bool {
    is_old_key(seen, view, view.leader.as_ref().map(|leader| leader.epoch))
}

/// True if the key with this epoch came back with the backup. Patroni or a person writes a leader key
/// without an epoch. A key newer than the view did not come from the backup.
fn is_old_key(seen: &Observation, view: &ClusterView, key: Option<Epoch>) -> bool {
    let key = key.filter(|epoch| !view.is_older_than(*epoch));
    let unchanged = |restored: &RestoredStore| restored.earlier && view.epoch == restored.old.epoch;
    key.is_some()
        && (key == view.epoch || view.epoch.is_none())
        && seen.store.restored.as_ref().is_some_and(unchanged)
}

/// Returns why this node must not lead while the store has old records, or with a leader key of
/// this epoch.
#[must_use]
pub fn obstacle(seen: &Observation, view: &ClusterView, key: Option<Epoch>) -> Option<Obstacle> {
    let restored = seen.store.restored.as_ref()?;
    let is_new = view.failover.as_ref().is_some_and(|failover| failover.revision > restored.old.asked);
    let named = is_new && candidate::loss_accepted(view, seen.me.name.as_str());
    let entitled = restored.led_last || named;
    if is_old_key(seen, view, key) {
        return Some(Obstacle::OldRecords);
    }
    let next_leader = restored.possible_leaders.first().cloned();
    (needs_protection(seen) && !entitled)
        .then(|| next_leader.map_or(Obstacle::OldRecords, Obstacle::PossibleLeader))
}

/// Deletes a failover request that came back with the backup. A member that was down does not know of the
/// restore. It would take the request for the operator's permission to lose commits.
#[must_use]
pub fn clear_old_request(seen: &Observation) -> Option<Step> {
    let (restored, view) = (seen.store.restored.as_ref()?, seen.store.view.as_ref()?);
    let revision = view.failover.as_ref()?.revision;
    let is_old = restored.earlier && revision <= restored.old.asked;
    (is_old && seen.store.is_available() && needs_protection(seen))
        .then_some(Step::ClearFailover { revision })
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::time::Duration;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{StatusRecord, SyncState, Versioned};

    use super::*;
    use crate::observation::HeldLease;
    use crate::sample;

    #[test]
    fn a_promotion_to_a_higher_timeline_than_the_claim_is_no_loss_of_the_claim() {
        let (epoch, mut view) = (Epoch(4), sample::view(StatusRecord::default()));
        view.leader.iter_mut().for_each(|leader| (leader.name, leader.epoch) = (sample::name("n2"), epoch));
        (view.epoch, view.claim.timeline) = (Some(epoch), Timeline(3));
        let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
        let until = seen.now + Duration::from_secs(5);
        seen.lease = Some(HeldLease { epoch, revision: Revision(4), soft: until, hard: until });
        let running = seen.postgres.running.as_mut().unwrap();
        (running.standby, running.timeline) = (None, Timeline(5));
        let mut known = KnownStore::default();
        known.update(&seen, Revision(4));
        assert_eq!((known.led, known.timeline, known.claim), (Some(epoch), Timeline(3), Timeline(3)));
    }

    #[test]
    fn an_emptied_store_that_repeats_an_epoch_is_current_with_its_first_sync_record() {
        let mut settings = ClusterConfig::default();
        settings.synchronous.mode = SynchronousMode::Quorum;
        let mut known = KnownStore::default();
        let mut see = |epoch: Option<Epoch>, claim, sync: Option<Revision>| {
            let mut view = sample::view(StatusRecord::default());
            (view.epoch, view.claim.timeline) = (epoch, Timeline(claim));
            view.sync = sync.map(|revision| Versioned { value: SyncState::default(), revision });
            known.update(&sample::standby(settings.clone(), view, Vec::new()), Revision(0));
            known.old.is_some()
        };
        assert!(!see(Some(Epoch(20)), 37, Some(Revision(40))));
        assert!(see(None, 0, None));
        assert!(see(Some(Epoch(20)), 71, None));
        assert!(!see(Some(Epoch(20)), 71, Some(Revision(25))));
    }
}
