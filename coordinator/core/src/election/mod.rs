//! Leader election: decides if this node may take the free leader lease.

pub(crate) mod candidates;
pub(crate) mod other_primary;
pub(crate) mod remote_fencing;
pub(crate) mod restored_backup;
pub(crate) mod silent_leader;

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Failover, Moment};

use crate::bootstrap::initialize;
use crate::decision::Decision;
use crate::election::candidates::{obstacle_of_peer, own_obstacle, replay_time};
use crate::election::other_primary::{
    immediate_request, later_leader_in_store, later_timeline_of_member, members_to_ask, primary_alive,
    primary_silent, runs_on_after_pause, wait_after_registration,
};
use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::peers::{MAX_ANSWER_AGE, ask, has_recent_answer, without_recent_answer};
use crate::postgres::{DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::candidate;
use crate::tags::{forbids_leading, priority};
use crate::task::Task;
use crate::{bootstrap, failsafe, replica, step_down, store_rollback, timeline};

/// Decides while the leader lease is free.
pub fn decide(seen: &Observation, memory: Memory) -> Decision {
    let view = seen.view();
    let control = match &seen.storage.data {
        DataDirState::Empty => return bootstrap::without_leader(seen, memory, &view),
        DataDirState::Unfinished(Unfinished::Bootstrap) => return bootstrap::clean_up(seen, memory),
        DataDirState::Unfinished(Unfinished::Rewind) => {
            return Decision::wait(seen, memory, Reason::UnfinishedDataDir(Unfinished::Rewind));
        }
        DataDirState::NotRead => return Decision::wait(seen, memory, Reason::DataDirNotRead),
        DataDirState::Unreadable(why) | DataDirState::Damaged(why) => {
            return Decision::wait(seen, memory, Reason::UnreadableData(why.clone()));
        }
        DataDirState::Present(control) => *control,
    };
    if let Some(decision) = initialize::decide(seen, &memory, &view, control) {
        return decision;
    }
    match seen.postgres.process {
        ProcessState::Gone if control.recovery_signal => {
            restored_backup::without_leader(seen, memory, &view, &control)
        }
        ProcessState::Gone => start_as_standby(seen, memory),
        _ if seen.is_primary() => reacquire_as_primary(seen, memory, &view),
        // This server was a primary and does not answer, so its state is unknown. Stop it. One that
        // rejects only the login of this daemon still serves clients, and is handled above.
        _ if seen.may_write() => step_down::step_down(seen, memory, Reason::LeaseLost),
        _ if seen.postgres.running.is_none() => Decision::wait(seen, memory, Reason::StartingHere),
        _ => compete_for_lease(seen, memory, &view),
    }
}

/// Starts the server as a standby, because only a node with the lease may take writes.
fn start_as_standby(seen: &Observation, memory: Memory) -> Decision {
    if let Some(failure) =
        memory.failure_in_backoff(seen.now, |task| matches!(task, Task::StartStandby { .. }))
    {
        let again = failure.again;
        let because = Reason::RejoinFailed(failure.what.clone());
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    // Restore the `sync` record that this node replaced before a promotion that failed.
    let restore_sync = candidate::restore_record(seen, &memory);
    let steps = restore_sync.into_iter().chain([Step::Begin(Task::StartStandby { upstream: None })]);
    Decision::act(seen, memory, Reason::StartFirst, steps)
}

/// Takes the free lease again for a running primary, unless the cluster continued without it.
fn reacquire_as_primary(seen: &Observation, memory: Memory, view: &ClusterView) -> Decision {
    // The store lost its data, and another member may have led after this node. Then step down.
    let outdated = seen.store.restored.as_ref().is_some_and(|restored| {
        !restored.led_last && (restored.old.epoch.is_some() || !restored.possible_leaders.is_empty())
    });
    if later_leader_in_store(seen, view).is_some() || !seen.me.leader_obstacles.is_empty() || outdated {
        return step_down::step_down(seen, memory, Reason::LeaseLost);
    }
    // Another member may have led in the meantime without a trace in the store. Ask the others
    // (F51).
    let to_ask = members_to_ask(seen, &memory, view);
    if !to_ask.is_empty() {
        return Decision::act(seen, memory, Reason::AskOthers, ask(seen, to_ask));
    }
    if later_timeline_of_member(seen).is_some() {
        return step_down::step_down(seen, memory, Reason::LeaseLost);
    }
    let steps = timeline::acquire_steps(seen, &memory);
    Decision::act(seen, memory, Reason::StillPrimary, steps)
}

/// Decides if this standby takes the free lease. It must be eligible, and no other member may be a
/// better candidate.
fn compete_for_lease(seen: &Observation, mut memory: Memory, view: &ClusterView) -> Decision {
    let failover = immediate_request(seen, view);
    let named = failover.and_then(|failover| failover.candidate.as_deref());
    let for_me = named == Some(seen.me.name.as_str());
    if let Some(obstacle) = store_rollback::obstacle(seen, view, None) {
        return wait_after_store_rollback(seen, memory, view, obstacle);
    }
    if let Some(obstacle) = own_obstacle(seen, view, for_me) {
        let failed =
            memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Restart { .. })).is_some();
        if obstacle == Obstacle::LowSettings && !failed {
            return replica::restart_standby(seen, &memory, Reason::SettingsTooLow);
        }
        return Decision::wait(seen, memory, Reason::NotEligible(obstacle));
    }
    if let Some(failure) = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Promote { .. })) {
        let (again, obstacle) = (failure.again, Obstacle::PromotionFailed(failure.what.clone()));
        return Decision::wait(seen, memory, Reason::NotEligible(obstacle)).wake_by(again);
    }
    if let Some(until) = wait_after_registration(seen, &memory) {
        return Decision::wait(seen, memory, Reason::WaitForMembers).wake_by(until);
    }
    if let Some(promise) = failsafe::own_promise(seen) {
        let (leader, until) = (promise.leader.clone(), promise.until);
        return Decision::wait(seen, memory, Reason::Promised(leader)).wake_by(until);
    }
    if let Some((until, because)) = failsafe::outsider_wait(seen, &memory, view, for_me) {
        return Decision::wait(seen, memory, because).wake_by(until);
    }
    if for_me {
        return acquire_as_named_candidate(seen, memory, view);
    }
    if let Some(until) = race_backoff_end(seen, &memory).filter(|_| failover.is_none()) {
        return Decision::wait(seen, memory, Reason::PrimaryStillWrites).wake_by(until);
    }
    let to_ask = members_to_ask(seen, &memory, view);
    if !to_ask.is_empty() {
        // While the members are asked again, show the result of their last answers as the reason.
        let because = memory.election.why_not_taken.clone().unwrap_or(Reason::AskOthers);
        return Decision::act(seen, memory, because, ask(seen, to_ask));
    }
    // If the requested candidate does not take the lease within one `ttl`, ignore the request.
    let within_first_ttl =
        memory.election.lease_free_since.is_some_and(|since| seen.now.since(since) < seen.settings.ttl);
    let verdict = wait_for_named_candidate(seen, view, failover)
        .filter(|_| within_first_ttl)
        .or_else(|| {
            store_rollback::outdated_timeline(seen, &memory, view, within_first_ttl).map(Reason::NotEligible)
        })
        .or_else(|| better_candidate(seen, view).map(Reason::NotEligible))
        // A member that the store does not list may still be a primary: one that uses another store.
        .or_else(|| primary_alive(seen).or_else(|| primary_silent(seen, &memory)).map(Reason::NotEligible))
        .or_else(|| runs_on_after_pause(seen, &memory).then_some(Reason::PrimaryStillWrites))
        .or_else(|| candidate::quorum_obstacle(seen, view).map(Reason::NotEligible));
    memory.election.why_not_taken = verdict.clone();
    if let (None, Some((name, until))) = (&verdict, member_to_wait_for(seen, &memory, view)) {
        return Decision::wait(seen, memory, Reason::LeaveToOther(name)).wake_by(until);
    }
    match verdict {
        Some(because) => Decision::wait(seen, memory, because).wake_by(seen.now + MAX_ANSWER_AGE),
        None => {
            let steps = timeline::acquire_steps(seen, &memory);
            Decision::act(seen, memory, Reason::BestCandidate, steps)
        }
    }
}

/// Waits because the store has old data. Asks the members that may have led after this node, until
/// each has answered.
fn wait_after_store_rollback(
    seen: &Observation,
    memory: Memory,
    view: &ClusterView,
    obstacle: Obstacle,
) -> Decision {
    let mut to_ask = memory.store.possible_leaders.names.clone();
    to_ask.retain(|name| {
        matches!(obstacle, Obstacle::PossibleLeader(_))
            && !has_recent_answer(seen, name, seen.now - MAX_ANSWER_AGE)
    });
    let because = Reason::NotEligible(
        store_rollback::member_with_later_timeline(seen, &memory, view).unwrap_or(obstacle),
    );
    let ask_step = ask(seen, to_ask);
    Decision::act(seen, memory, because, ask_step).wake_by(seen.now + MAX_ANSWER_AGE)
}

/// How long a member that released the lease leaves it to the others, as in Patroni.
const WAIT_AFTER_RELEASE: Duration = Duration::from_secs(2);

/// Returns the member that should take the lease that this node just released, and until when.
fn member_to_wait_for(seen: &Observation, memory: &Memory, view: &ClusterView) -> Option<(NodeName, Moment)> {
    let until = memory.lease.released_at? + WAIT_AFTER_RELEASE;
    let can_lead =
        |name: &&NodeName| **name != seen.me.name && obstacle_of_peer(seen, view, name, false).is_none();
    (seen.now < until).then(|| view.members.keys().find(can_lead)).flatten().map(|name| (name.clone(), until))
}

/// Returns until when the election waits for an old primary that still sends WAL
/// (`primary_race_backoff`): perhaps only its daemon died, and restarts. Ends early if no WAL
/// arrives for one `loop_wait`.
fn race_backoff_end(seen: &Observation, memory: &Memory) -> Option<Moment> {
    let (since, (_, standby)) = (memory.election.lease_free_since?, seen.standby()?);
    let wal_at = memory.election.last_wal.map_or(since, |(_, when)| when.max(since));
    let until = (wal_at + seen.settings.loop_wait).min(since + seen.settings.failover.primary_race_backoff);
    (standby.streaming && seen.now < until).then_some(until)
}

/// Takes the lease because an operator named this node. Its WAL position is not compared, but
/// another member must not answer as a primary.
pub fn acquire_as_named_candidate(seen: &Observation, memory: Memory, view: &ClusterView) -> Decision {
    let mut to_ask = without_recent_answer(seen, view, memory.election.lease_free_since.unwrap_or(seen.now));
    let in_record = |name: &NodeName| {
        candidate::sync_record(seen, view)
            .is_some_and(|record| candidate::is_in_record(record, name.as_str()))
    };
    to_ask.retain(|name| {
        in_record(name) || view.members.get(name).is_some_and(matriarch_dcs::Member::takes_writes)
    });
    if !to_ask.is_empty() {
        return Decision::act(seen, memory, Reason::AskOthers, ask(seen, to_ask));
    }
    match primary_alive(seen).or_else(|| primary_silent(seen, &memory)) {
        Some(obstacle) => {
            Decision::wait(seen, memory, Reason::NotEligible(obstacle)).wake_by(seen.now + MAX_ANSWER_AGE)
        }
        None => match candidate::quorum_obstacle(seen, view) {
            Some(obstacle) => {
                Decision::wait(seen, memory, Reason::NotEligible(obstacle)).wake_by(seen.now + MAX_ANSWER_AGE)
            }
            None => {
                let own = seen.postgres.running.as_ref().map(|running| running.position).unwrap_or_default();
                let lacks = view.status.optime.unwrap_or_default().ahead_of(own);
                let steps = timeline::acquire_steps(seen, &memory);
                Decision::act(seen, memory, Reason::NamedCandidate { lacks }, steps)
            }
        },
    }
}

/// Returns a reason to wait if an operator asked for another leader (as in Patroni).
fn wait_for_named_candidate(
    seen: &Observation,
    view: &ClusterView,
    failover: Option<&Failover>,
) -> Option<Reason> {
    let failover = failover?;
    if let Some(candidate) = &failover.candidate {
        let name = NodeName::new(candidate).ok()?;
        return obstacle_of_peer(seen, view, &name, true)
            .is_none()
            .then(|| Reason::LeaveToCandidate(candidate.clone()));
    }
    let gives_up = failover.leader.as_deref() == Some(seen.me.name.as_str());
    let other = view
        .members
        .keys()
        .find(|name| **name != seen.me.name && obstacle_of_peer(seen, view, name, false).is_none())?;
    gives_up.then(|| Reason::LeaveToCandidate(other.as_str().into()))
}

/// Returns the member that should lead instead of this node, and why.
fn better_candidate(seen: &Observation, view: &ClusterView) -> Option<Obstacle> {
    let running = seen.postgres.running.as_ref();
    let own = running.map(|running| running.position).unwrap_or_default();
    let timeline = running.map(|running| running.timeline).unwrap_or_default();
    let replayed = running.and_then(|running| running.standby.as_ref()).map(|standby| standby.replayed);
    let own_time = replay_time(own, replayed);
    for (name, member) in view.members.iter().filter(|(name, _)| **name != seen.me.name) {
        let Some(PeerReply::Answered(_, answer)) = seen.peers.get(name).map(|peer| &peer.answer) else {
            continue;
        };
        if answer.primary {
            return Some(Obstacle::PrimaryAlive(name.clone()));
        }
        if !candidate::must_compare_with(seen, view, name) {
            continue;
        }
        if forbids_leading(&member.tags) || forbids_leading(&answer.tags) || answer.limits.watchdog_failed {
            continue;
        }
        let theirs = answer.position.unwrap_or_default();
        // Compare positions only on the same timeline: WAL that an old leader wrote after its
        // replacement is not part of the cluster's history (F102).
        let their_timeline = answer.timeline.unwrap_or(timeline);
        if their_timeline < timeline {
            continue;
        }
        if their_timeline > timeline {
            if obstacle_of_peer(seen, view, name, false).is_none() {
                return Some(Obstacle::LaterTimeline { member: name.clone(), timeline: their_timeline });
            }
            continue;
        }
        if theirs > own {
            return Some(Obstacle::Behind { member: name.clone(), bytes: theirs.ahead_of(own) });
        }
        let time = replay_time(theirs, answer.replayed);
        if theirs == own && time < own_time {
            let bytes = own.ahead_of(replayed.unwrap_or(own));
            return Some(Obstacle::SlowerReplay { member: name.clone(), bytes });
        }
        let (rank, mine) = (priority(&answer.tags), seen.me.tags.priority());
        if theirs == own && time == own_time && rank > mine {
            return Some(Obstacle::LowerPriority { member: name.clone(), theirs: rank, own: mine });
        }
    }
    None
}
