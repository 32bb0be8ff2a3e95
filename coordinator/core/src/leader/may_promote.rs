//! Decides if a standby whose node holds the lease may be promoted. It must have all acknowledged
//! commits.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, SyncState, Timeline, Work};

use crate::election::candidates;
use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::peers::MAX_DECISIVE_ANSWER_AGE;
use crate::step::Step;
use crate::store_rollback;
use crate::sync::candidate::{
    answer, is_in_record, is_leader_in_record, is_old_copy, is_only_candidate, loss_accepted,
    membership_obstacle, quorum_obstacle, sync_record, too_few_votes, voters, votes_needed,
};
use crate::sync::primary;

/// Returns the needed voters that may still acknowledge commits of the old leader. If its key was
/// deleted or its clock is wrong, it may still take writes. Empty if enough other voters have switched
/// to this node.
fn voters_on_old_leader(seen: &Observation, view: &ClusterView) -> BTreeSet<NodeName> {
    let Some(held) = seen.lease else { return BTreeSet::new() };
    // Patroni members do not report which leader they replicate from. Count them as already
    // switched.
    let replicates_from_epoch = |name: &&NodeName| {
        answer(seen, name)
            .and_then(|answer| answer.epochs.replicates_from)
            .is_none_or(|epoch| epoch == held.epoch)
    };
    let (switched, on_old_leader): (BTreeSet<&NodeName>, BTreeSet<&NodeName>) =
        voters(seen, view).partition(replicates_from_epoch);
    let enough = u32::try_from(switched.len()).unwrap_or(u32::MAX) >= votes_needed(seen, view);
    if enough { BTreeSet::new() } else { on_old_leader.into_iter().cloned().collect() }
}

/// What a standby whose node holds the lease must do before its promotion.
#[derive(Debug)]
pub enum PromotionCheck {
    /// It can be promoted now.
    Allowed,
    /// First change the sync record with this step, so that it names this node as the leader.
    AllowedAfter(Step),
    /// First ask the other members again.
    AskMembers,
    /// Wait until these standbys no longer replicate from the old leader.
    WaitForVoters(BTreeSet<NodeName>),
    /// Wait: the watched view does not show our last write yet.
    Wait,
    /// It must not be promoted, because it may lack commits.
    Refused(Obstacle),
}

/// Decides if a standby whose node holds the lease may be promoted.
#[must_use]
pub fn check(seen: &Observation, memory: &Memory, view: &ClusterView) -> PromotionCheck {
    let guard = view.sync.as_ref().map(|sync| sync.revision);
    if let Some(obstacle) = store_rollback::obstacle(seen, view, seen.lease.map(|held| held.epoch)) {
        return PromotionCheck::Refused(obstacle);
    }
    // An older view lacks the last writes of the replaced leader, such as the record of a restore.
    if has_replaced_live_leader(seen, memory) && is_view_older_than_lease(view, seen) {
        return PromotionCheck::Wait;
    }
    if let Some(obstacle) = candidates::own_restore_obstacle(seen, view) {
        return PromotionCheck::Refused(obstacle);
    }
    let Some(record) = sync_record(seen, view) else {
        return match primary::mode(seen) {
            // The replaced leader may still wait for standbys, because it does not know the new mode.
            SynchronousMode::Off if has_replaced_live_leader(seen, memory) => PromotionCheck::Wait,
            // Delete an old record first. It would count again if the mode is switched on.
            SynchronousMode::Off => match view.sync.as_ref().filter(|sync| !sync.value.standbys.is_empty()) {
                Some(sync) => PromotionCheck::AllowedAfter(Step::DeleteSync { guard: sync.revision }),
                None => PromotionCheck::Allowed,
            },
            _ if primary::is_view_stale(seen, view) || is_view_older_than_lease(view, seen) => {
                PromotionCheck::Wait
            }
            _ => PromotionCheck::AllowedAfter(primary::record_without_standbys(seen, guard, None)),
        };
    };
    if primary::is_view_stale(seen, view) {
        return PromotionCheck::Wait;
    }
    if let Some(obstacle) = membership_obstacle(seen, view, &seen.me.name) {
        return PromotionCheck::Refused(obstacle);
    }
    if is_only_candidate(record, seen.me.name.as_str()) && !primary::is_write_pending(seen, view) {
        return primary::cancel_unknown_write(seen, view)
            .map_or(PromotionCheck::Allowed, PromotionCheck::AllowedAfter);
    }
    match quorum_obstacle(seen, view) {
        Some(_) if lacks_answers(seen, view, record) => return PromotionCheck::AskMembers,
        Some(obstacle) => return PromotionCheck::Refused(obstacle),
        None if votes_needed(seen, view) > 0 && lacks_answers(seen, view, record) => {
            return PromotionCheck::AskMembers;
        }
        None => {}
    }
    let on_old_leader = voters_on_old_leader(seen, view);
    if !on_old_leader.is_empty() {
        if memory.lease.held_since.is_none_or(|since| seen.now.since(since) < seen.settings.ttl) {
            return PromotionCheck::WaitForVoters(on_old_leader);
        }
        // Time does not prove that the old leader has stopped. In pause the operator decides.
        if !seen.settings.pause {
            let switched = voters(seen, view).filter(|name| !on_old_leader.contains(*name));
            return PromotionCheck::Refused(too_few_votes(seen, view, switched));
        }
    }
    let whole = first_lossless_timeline(seen, view, record);
    PromotionCheck::AllowedAfter(
        match carried_standbys(seen, memory, view, record).filter(|_| whole.is_some()) {
            Some(standbys) => {
                let leader = Some(seen.me.name.to_string());
                Step::WriteSync { sync: SyncState { leader, quorum: record.quorum, standbys, whole }, guard }
            }
            None => primary::record_without_standbys(seen, guard, whole),
        },
    )
}

/// Returns the standbys of the first record of this leader: those of the last record, and the old leader in the
/// place of this node. It has every commit, so the quorum stays. `None` if only this node may lead.
fn carried_standbys(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    record: &SyncState,
) -> Option<BTreeSet<String>> {
    // The first commits must wait for these standbys, and they must have the data that are promoted.
    let commits_wait = memory.sync.placeholder.is_some_and(|placeholder| placeholder.is_in_force);
    let is_restoring =
        view.open_operation().is_some_and(|operation| matches!(operation.work, Work::Restore(_)));
    let has_same_data = !is_restoring
        && seen.store.restored.is_none()
        && !candidates::has_restored_data(seen, view, &seen.me.name);
    if !commits_wait || !has_same_data || view.patroni_members().next().is_some() {
        return None;
    }
    let has_every_commit =
        |name: &&String| !NodeName::new(name).is_ok_and(|name| is_old_copy(seen, view, &name));
    let members = record.standbys.iter().chain(record.leader.iter().filter(has_every_commit));
    let standbys: BTreeSet<String> =
        members.filter(|name| !name.eq_ignore_ascii_case(seen.me.name.as_str())).cloned().collect();
    usize::try_from(record.quorum).is_ok_and(|quorum| quorum < standbys.len()).then_some(standbys)
}

/// True if this node replaced a leader whose lease may still be valid.
fn has_replaced_live_leader(seen: &Observation, memory: &Memory) -> bool {
    memory.lease.replaced_leader_at.is_some_and(|at| seen.now.since(at) < seen.settings.ttl)
}

/// True if the view is older than the lease. It does not show writes made with the lease.
fn is_view_older_than_lease(view: &ClusterView, seen: &Observation) -> bool {
    seen.lease.is_some_and(|held| view.is_older_than(held.epoch))
}

/// Returns the first timeline since which no failover has lost an acknowledged commit. `None` if
/// this promotion may lose some.
fn first_lossless_timeline(seen: &Observation, view: &ClusterView, record: &SyncState) -> Option<Timeline> {
    let me = seen.me.name.as_str();
    // Votes are not counted if the operator accepts data loss.
    let needs_no_votes = is_leader_in_record(record, me) || (is_in_record(record, me) && record.quorum == 0);
    let own = seen.postgres.running.as_ref().map(|running| running.timeline);
    record.whole.or(own).filter(|_| needs_no_votes || !loss_accepted(view, me))
}

/// True if a member of the sync record was not asked recently, or has not answered yet.
fn lacks_answers(seen: &Observation, view: &ClusterView, record: &SyncState) -> bool {
    let others = view.members.iter().filter(|(name, member)| {
        **name != seen.me.name && member.api_url.is_some() && is_in_record(record, name.as_str())
    });
    others.into_iter().any(|(name, _)| {
        seen.peers.get(name).is_none_or(|peer| {
            seen.now.since(peer.asked) > MAX_DECISIVE_ANSWER_AGE || peer.answer == PeerReply::Waiting
        })
    })
}
