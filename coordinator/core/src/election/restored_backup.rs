//! Handles a data directory that a backup tool has restored (`recovery.signal`). The server first
//! recovers from the archive to its target. It may lead only if no member has newer data. If there
//! is a leader, it becomes a standby.

use alloc::string::String;
use core::time::Duration;

use matriarch_dcs::{ClusterView, Epoch, Lsn};

use crate::decision::Decision;
use crate::election::{candidates, other_primary};
use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::peers::{MAX_ANSWER_AGE, ask};
use crate::postgres::ControlData;
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::candidate;
use crate::task::Task;
use crate::{failsafe, peers, step_down, store_rollback, timeline};

/// Message for a data directory that was restored from a backup while this node holds the lease.
pub const RESTORED: &str = "there is a backup_label, so this is a copy that has not recovered yet";

/// There is no leader: takes the lease, then recovers and takes writes. A start as a standby would
/// drop the recovery target.
pub fn without_leader(
    seen: &Observation,
    mut memory: Memory,
    view: &ClusterView,
    control: &ControlData,
) -> Decision {
    if let Some(failure) =
        memory.failure_in_backoff(seen.now, |task| matches!(task, Task::RestartInPlace { .. }))
    {
        let (again, because) = (failure.again, Reason::RecoveryFailed(failure.what.clone()));
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    let excluded = if seen.me.tags.may_lead() { None } else { Some(Obstacle::Nofailover) };
    let unsafe_to_lead = || seen.me.leader_obstacles.first().cloned().map(Obstacle::UnsafeToLead);
    let obstacle = excluded
        .or_else(unsafe_to_lead)
        .or_else(|| store_rollback::obstacle(seen, view, None))
        .or_else(|| failsafe::obstacle(seen, view, &seen.me.name))
        .or_else(|| candidate::membership_obstacle(seen, view, &seen.me.name));
    if let Some(obstacle) = obstacle {
        return Decision::wait(seen, memory, Reason::NotEligible(obstacle));
    }
    if let Some(until) = other_primary::wait_after_registration(seen, &memory) {
        return Decision::wait(seen, memory, Reason::WaitForMembers).wake_by(until);
    }
    let to_ask = other_primary::members_to_ask(seen, &memory, view);
    if !to_ask.is_empty() {
        // While the members are asked again, show the result of their last answers as the reason.
        let because = memory.election.why_not_taken.clone().unwrap_or(Reason::AskOthers);
        return Decision::act(seen, memory, because, ask(seen, to_ask));
    }
    // If an operator names this node, the cluster continues from the backup.
    let named =
        other_primary::immediate_request(seen, view).and_then(|failover| failover.candidate.as_deref());
    let obstacle = match named == Some(seen.me.name.as_str()) {
        true => other_primary::primary_alive(seen).map(|obstacle| alloc::format!("{obstacle}")),
        false => newer_data_elsewhere(seen, view, control),
    };
    match obstacle {
        Some(what) => {
            let because = Reason::RestoredBackupWaits(what);
            memory.election.why_not_taken = Some(because.clone());
            Decision::wait(seen, memory, because).wake_by(seen.now + MAX_ANSWER_AGE)
        }
        None => {
            let steps = timeline::acquire_steps(seen, &memory);
            Decision::act(seen, memory, Reason::RecoverBackup, steps)
        }
    }
}

/// This node holds the lease: starts the recovery, unless another member could lead with the data
/// that it has.
pub fn recover_as_leader(seen: &Observation, memory: Memory, epoch: Epoch) -> Decision {
    let failed =
        memory.last_failure(|task| matches!(task, Task::RestartInPlace { .. } | Task::FirstStart { .. }));
    let (because, again) = match failed {
        Some(failure) => (Reason::RecoveryFailed(failure.what.clone()), failure.again),
        None => (Reason::RecoverBackup, seen.now),
    };
    if peers::has_unasked_member(seen) {
        let ask_step = peers::poll_members(seen);
        return Decision::act(seen, memory, because, ask_step).wake_by(seen.now + Duration::from_secs(1));
    }
    if candidates::has_candidate(seen) {
        return step_down::give_up(seen, memory, Reason::CannotStart(String::from(RESTORED)));
    }
    if seen.now < again || !seen.store.reachable {
        let ask_step = peers::ask_again(seen, MAX_ANSWER_AGE);
        return Decision::act(seen, memory, because, ask_step).wake_by(again.max(seen.now + MAX_ANSWER_AGE));
    }
    let task = Task::RestartInPlace { epoch, closed: false };
    Decision::act(seen, memory, Reason::RecoverBackup, [Step::Begin(task)])
}

/// Returns a message if the cluster has newer data than this backup: in a member whose server runs,
/// or according to the store.
fn newer_data_elsewhere(seen: &Observation, view: &ClusterView, control: &ControlData) -> Option<String> {
    let runs = seen.peers.iter().find(|(_, peer)| {
        matches!(&peer.answer, PeerReply::Answered(_, answer) if answer.position.is_some() || answer.primary)
    });
    if let Some((name, _)) = runs {
        return Some(alloc::format!("{name} has the cluster's data"));
    }
    let recorded = view.status.optime.unwrap_or(Lsn(0));
    (recorded > control.checkpoint).then(|| {
        alloc::format!(
            "the store says that the cluster reached {recorded}, and this backup begins at {}",
            control.checkpoint
        )
    })
}
