//! Updates the memory from a new observation, before the next decision.

use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Initialize, Lsn, Moment};

use crate::election::silent_leader;
use crate::failure::Failure;
use crate::leader::switchover;
use crate::memory::{
    ElectionMemory, KnownStore, LeavingStandby, Memory, Placeholder, ReplacedSyncRecord, SentWal, SlotMemory,
    StopIntent, StoreMemory, SyncMemory,
};
use crate::observation::{JobOutcome, LeaderKeyState, Observation, PeerReply};
use crate::postgres::{DataDirState, ProcessState};
use crate::sync::primary;
use crate::task::Task;
use crate::timeline;
use crate::{failsafe, slot_name};

/// How long a standby keeps announcing its stop after the last decision that wanted it.
const LEAVE_ANNOUNCEMENT: Duration = Duration::from_secs(5);

/// How many former members are remembered.
const MAX_FORMER_MEMBERS: usize = 16;

/// Updates the memory from a new observation.
#[must_use]
pub fn update(mut memory: Memory, seen: &Observation) -> Memory {
    memory.lease.key_revision =
        seen.lease.map_or(memory.lease.key_revision, |held| memory.lease.key_revision.max(held.revision));
    update_store(&mut memory, seen);
    memory.leader.switchover_checkpoints =
        switchover::checkpoints_so_far(seen, memory.leader.switchover_checkpoints);
    let unreadable = matches!(seen.storage.data, DataDirState::Unreadable(_));
    memory.leader.unreadable_since = memory.leader.unreadable_since.or(Some(seen.now)).filter(|_| unreadable);
    memory.leader.sent_wal = memory.leader.sent_wal.filter(|_| seen.postgres.running.is_none());
    update_election(&mut memory, seen);
    update_lease(&mut memory, seen);
    if let Some(view) = &seen.store.view {
        update_members(&mut memory, seen, view);
        memory.bootstrap.cluster_exists |= matches!(view.initialize, Initialize::Done(_));
        update_slots(&mut memory.slots, seen, view);
    }
    if let Some(ended) = &seen.jobs.ended {
        job_ended(&mut memory, ended, seen);
    } else if seen.jobs.running.is_none() && seen.storage.data == DataDirState::Empty {
        // Another node claimed `initialize`, or the unfinished data directory was removed.
        memory.bootstrap.running = false;
    }
    update_sync(&mut memory.sync, seen);
    crate::replica::stall::update(&mut memory.replica.stall, seen);
    crate::partner::update(&mut memory.partner, seen);
    crate::cluster_promotion::update(&mut memory.partner, seen);
    crate::fitness::update(&mut memory.fitness, seen);
    crate::overwrite::update(&mut memory.overwrite, seen);
    if !seen.holds_lease() {
        memory.intent = forget_leader_state(memory.intent);
    }
    memory
}

/// Notices a store that was restored from an old backup, and who may have led since.
fn update_store(memory: &mut Memory, seen: &Observation) {
    let store = &mut memory.store;
    store.known.update(seen, memory.lease.key_revision);
    store.possible_leaders.update(seen, store.known.old.is_some(), store.known.timeline);
}

/// Notes since when the lease has been free, and when this standby last received WAL.
fn update_election(memory: &mut Memory, seen: &Observation) {
    let election = &mut memory.election;
    election.lease_free_since = match seen.state_of_key() {
        LeaderKeyState::Free => election.lease_free_since.or(Some(seen.now)),
        _ => None,
    };
    let is_named = election.lease_free_since.is_some() && failsafe::is_named_with_mode_off(seen);
    election.named_since = election.named_since.or(Some(seen.now)).filter(|_| is_named);
    if election.lease_free_since.is_none() {
        (election.why_not_taken, election.free_in_pause) = (None, None);
    } else if seen.settings.pause {
        election.free_in_pause = Some(seen.now);
    }
    election.last_wal = last_wal(seen, election.last_wal);
    election.last_primary = last_primary(seen, election.last_primary.take(), election.lease_free_since);
}

/// Returns the member that last answered as a primary while the lease was free, and when. Forgets it
/// when it answers that it is not a primary.
fn last_primary(
    seen: &Observation,
    before: Option<(NodeName, Moment)>,
    lease_free_since: Option<Moment>,
) -> Option<(NodeName, Moment)> {
    let free = lease_free_since?;
    let answers = seen.peers.iter().filter_map(|(name, peer)| match &peer.answer {
        PeerReply::Answered(at, answer) if *at >= free => Some((name, *at, answer.primary)),
        _ => None,
    });
    let before =
        before.filter(|(last, _)| !answers.clone().any(|(name, _, primary)| name == last && !primary));
    let primaries = answers.filter(|(.., primary)| *primary).map(|(name, at, _)| (name.clone(), at));
    primaries.chain(before).max_by_key(|(_, at)| *at)
}

/// Returns the WAL position of this standby, and when it last advanced.
fn last_wal(seen: &Observation, before: Option<(Lsn, Moment)>) -> Option<(Lsn, Moment)> {
    let position = seen.standby()?.0.wal_end.at_least();
    Some(match before {
        Some((at, when)) if position <= at => (at, when),
        Some(_) => (position, seen.now),
        // First observation: it is unknown when this WAL arrived.
        None => (position, Moment::default()),
    })
}

/// Notes since when this node has held the lease.
fn update_lease(memory: &mut Memory, seen: &Observation) {
    let lease = &mut memory.lease;
    lease.held_since = lease.held_since.or(Some(seen.now)).filter(|_| seen.holds_lease());
    // This node created the key in this epoch, so it is not an old key.
    let created_key = seen.lease.is_some_and(|held| !held.is_adopted());
    let certain = created_key || seen.is_primary() && seen.holds_lease();
    lease.old_key_adopted_at = lease.old_key_adopted_at.filter(|_| !certain);
}

/// Notes which members there are, and if their list is complete.
fn update_members(memory: &mut Memory, seen: &Observation, view: &ClusterView) {
    let listed = view.members.contains_key(&seen.me.name);
    let known = is_still_known(&mut memory.store, seen, view);
    // A key with this node's name, but without its lease, does not show who led during its absence.
    let has_leader =
        view.leader.as_ref().is_some_and(|leader| leader.name != seen.me.name || seen.holds_lease());
    let election = &mut memory.election;
    election.registered_since =
        listed.then(|| election.registered_since.filter(|_| known).unwrap_or(seen.now));
    election.members_complete = listed && (known && election.members_complete || has_leader);
    let certain = memory.store.outage.is_none() && memory.lease.old_key_adopted_at.is_none();
    if election.members_complete && certain {
        list_members(election, view);
    }
    let highest = timeline::highest_in_view(view, seen.lease.map(|held| held.epoch));
    election.highest_timeline = election.highest_timeline.max(highest);
}

/// Updates the list of members. Those that have left it are remembered, because one of them may have led last, unless
/// an operator has removed them. If they are too many, all that left earlier are forgotten.
fn list_members(election: &mut ElectionMemory, view: &ClusterView) {
    let listed = |name: &NodeName| view.members.contains_key(name);
    election.former_members.retain(|name| !listed(name) && !view.removed.contains_key(name));
    if election.members.iter().eq(view.members.keys()) {
        return;
    }
    let before = core::mem::replace(&mut election.members, view.members.keys().cloned().collect());
    let gone: Vec<NodeName> = before.into_iter().filter(|name| !listed(name)).collect();
    if election.former_members.len() + gone.len() > MAX_FORMER_MEMBERS {
        election.former_members.clear();
    }
    election.former_members.extend(gone.into_iter().take(MAX_FORMER_MEMBERS));
}

/// Returns false if the store lost its data, shows old data, or was unavailable for longer than
/// `ttl`. Then the members must register again, and the list may be incomplete.
fn is_still_known(store: &mut StoreMemory, seen: &Observation, view: &ClusterView) -> bool {
    let is_intact = store.last_epoch <= view.epoch;
    store.last_epoch = view.epoch;
    let Some((since, revision)) = store.outage else {
        store.outage = (!seen.store.reachable).then_some((seen.store.last_answer_at, view.revision));
        return is_intact;
    };
    let short = seen.now.since(since) < seen.settings.ttl;
    if seen.store.reachable && (short || view.revision > revision) {
        store.outage = None;
        return is_intact && short;
    }
    is_intact
}

/// Notes when each member was last seen, because its slot is kept for `member_slots_ttl`.
fn update_slots(slots: &mut SlotMemory, seen: &Observation, view: &ClusterView) {
    // Restored data lack the slots, although no person has dropped them.
    if seen.replaces().is_some() {
        slots.existed.clear();
    }
    // For slots that an earlier leader retained, the retention time starts now.
    for slot in &view.status.retain_slots {
        if !slots.members_last_seen.contains_key(slot) {
            slots.members_last_seen.insert(slot.clone(), seen.now);
        }
    }
    for name in view.removed.keys() {
        slots.members_last_seen.remove(&*slot_name(name.as_str()));
    }
    let streams = |member: &matriarch_dcs::Member| member.tags.may_stream();
    let others = view.members.iter().filter(|(name, _)| **name != seen.me.name);
    for (name, _) in others.filter(|(_, member)| streams(member)) {
        let slot = slot_name(name.as_str());
        match slots.members_last_seen.get_mut(&*slot) {
            Some(at) => *at = seen.now,
            None => _ = slots.members_last_seen.insert(slot.into_owned(), seen.now),
        }
    }
}

/// Forgets what no longer applies to synchronous replication.
fn update_sync(sync: &mut SyncMemory, seen: &Observation) {
    // End the announcement when the server has restarted, or when no stop is wanted any more.
    let restarted = seen.jobs.ended.as_ref().is_some_and(|ended| {
        matches!(
            ended.task,
            Task::Restart { .. }
                | Task::CopySlots { .. }
                | Task::RepairPages { .. }
                | Task::StartStandby { .. }
                | Task::ReplaceData { .. }
        )
    });
    let wanted = |leaving: &LeavingStandby| {
        seen.jobs.running.is_some() || seen.now.since(leaving.wanted) < LEAVE_ANNOUNCEMENT
    };
    sync.leaving = sync.leaving.filter(|leaving| !restarted && wanted(leaving));
    if seen.postgres.process != ProcessState::Postmaster {
        // The WAL of the next server process may end at another position.
        sync.closed_server = None;
    }
    let in_place = |ended: &JobOutcome| matches!(ended.task, Task::RestartInPlace { .. });
    let started = seen.jobs.ended.as_ref().is_some_and(|ended| {
        (restarted || in_place(ended)) && ended.failure.is_none() && ended.stop_refused.is_none()
    });
    if restarted || started || seen.postgres.process != ProcessState::Postmaster || seen.standby().is_some() {
        // After a restart or a promotion, clients can read commits that were still waiting. Standbys must
        // have these too.
        (sync.active_names, sync.no_standby_since) = (None, None);
        sync.unconfirmed.clear();
    }
    sync.placeholder =
        Placeholder::track(seen, if started { Some(Placeholder::default()) } else { sync.placeholder });
    let is_unseen = |_: &matriarch_dcs::SyncState| {
        let view = seen.view();
        seen.lease.is_some()
            && (primary::is_view_stale(seen, &view) || primary::is_write_pending(seen, &view))
    };
    sync.unseen_record = sync.unseen_record.take().filter(is_unseen);
    // Check this until the hard deadline, because a primary runs on while it tries to take its key back.
    let is_uncovered = silent_leader::is_switched_on(seen)
        && seen.lease.is_some()
        && primary::is_uncovered(seen, sync.unseen_record.as_ref());
    sync.uncovered_since = sync.uncovered_since.or(Some(seen.now)).filter(|_| is_uncovered);
    let is_needed = |before: &ReplacedSyncRecord| !seen.is_primary() && before.may_need_restore(seen);
    sync.replaced_record = sync.replaced_record.take().filter(is_needed);
}

/// Cancels what this node began as leader, because it does not hold the lease.
fn forget_leader_state(intent: Option<StopIntent>) -> Option<StopIntent> {
    match intent {
        // A server that was stopped for a handover starts again as a standby, also in pause.
        Some(StopIntent::HandOver { .. } | StopIntent::Resume(_)) => Some(StopIntent::Demote),
        Some(StopIntent::GiveUp(_) | StopIntent::FailOver) => None,
        other => other,
    }
}

/// Notes the result of a job.
fn job_ended(memory: &mut Memory, ended: &JobOutcome, seen: &Observation) {
    let epoch = seen.lease.map(|held| held.epoch);
    if matches!(ended.task, Task::SendWal { .. }) {
        memory.leader.sent_wal = Some(SentWal { at: ended.at, failure: ended.failure.clone() });
        return;
    }
    if let Some(what) = &ended.failure {
        match ended.task {
            Task::Initdb | Task::CloneRemote | Task::FirstStart { .. } => memory.bootstrap.running = false,
            Task::Restart { standby: None, closed: false, .. } => {
                memory.sync.opening_failed_at = Some(ended.at);
            }
            _ => {}
        }
        memory.failure = Some(Failure::new(ended, what, memory.failure.as_ref()));
        return;
    }
    if memory.failure.as_ref().is_some_and(|failure| failure.is_settled_by(&ended.task)) {
        memory.failure = None;
    }
    match &ended.task {
        Task::Checkpoint => memory.leader.checkpoint_epoch = epoch,
        Task::Promote { .. } => memory.sync.replaced_record = None,
        Task::FirstStart { .. } => {
            memory.bootstrap.running = false;
            memory.leader.checkpoint_epoch = epoch;
        }
        Task::Rewind { .. }
        | Task::CatchUp { .. }
        | Task::CloneFromBackup
        | Task::Clone { .. }
        | Task::Reclone { .. } => {
            if matches!(
                (&ended.task, &memory.intent),
                (Task::Reclone { .. }, Some(StopIntent::Reinitialize { .. }))
            ) {
                // Keep an intent, so that the new copy is started even in pause.
                memory.intent = Some(StopIntent::Demote);
            }
            memory.failure = None;
            (memory.replica.diverged, memory.replica.same_history, memory.replica.must_catch_up) =
                (None, None, None);
            // The new data belong to the history in the current store. Forget what the old data knew.
            // But a backup may have brought back the key of this node during the job. That key stays old.
            let known = KnownStore { led: None, ..memory.store.known };
            let has_old_key = known.old.is_some() && seen.state_of_key() == LeaderKeyState::StaleOwnKey;
            memory.store.known = if has_old_key { known } else { KnownStore::default() };
        }
        _ => {}
    }
}
