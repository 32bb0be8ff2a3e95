//! Decides while a job runs. Cancels the job if it needs a lease that is lost, or if it takes too
//! long. Otherwise waits for it.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::Moment;

use crate::decision::Decision;
use crate::election::candidates;
use crate::failure::is_rejoin;
use crate::leader::{crash, handover};
use crate::memory::{Memory, StopIntent};
use crate::observation::{Job, LeaderKeyState, Observation};
use crate::operator::requests::{ReinitVerdict, may_reinitialize};
use crate::peers;
use crate::postgres::{DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::reply::RequestReply;
use crate::request::{ReinitCheck, RequestedAction};
use crate::step::Step;
use crate::sync::candidate;
use crate::task::{RemovalReason, StopMode, Task};

/// Decides while a job runs. Returns `None` if there is no job that must finish first.
pub fn decide(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let job = seen.jobs.running.as_ref()?;
    if job.task == Task::Checkpoint {
        // A checkpoint only shortens later work, so any other task may replace it.
        return None;
    }
    if let Some(decision) = handover::while_stopping(seen, memory, job) {
        return Some(decision);
    }
    if job.task == Task::UpgradePrimary
        && (!seen.holds_lease() || seen.requests.shutdown.is_some() || seen.view().open_upgrade().is_none())
    {
        let abort = Task::AbortUpgrade;
        return Some(Decision::act(
            seen,
            memory.clone(),
            Reason::Busy(abort.to_string()),
            [Step::Cancel, Step::Begin(abort)],
        ));
    }
    let has_stopped = seen.postgres.writes_ended.is_some()
        || (matches!(job.task, Task::Stop(_)) && seen.postgres.process == ProcessState::Gone);
    if needs_lease(&job.task) && !seen.settings.pause && !seen.holds_lease() && !has_stopped {
        let mut steps = alloc::vec![Step::Cancel];
        if matches!(job.task, Task::Promote { .. }) && seen.postgres.process != ProcessState::Gone {
            // The server may still complete the promotion after another member has become leader.
            // Stop it.
            steps.push(Step::Begin(Task::Stop(StopMode::Immediate)));
        }
        return Some(Decision::act(seen, memory.clone(), Reason::CancelJob, steps));
    }
    if job.task == Task::Stop(StopMode::Fast) && seen.may_write() && !has_stopped && is_replaced(seen) {
        let steps = [Step::Cancel, Step::Begin(Task::Stop(StopMode::Immediate))];
        return Some(Decision::act(seen, memory.clone(), Reason::CancelJob, steps));
    }
    if let Some(because) = reason_to_give_up(seen, job) {
        // The server may continue to start without the job. Stop it before the lease is released.
        let mut memory = memory.clone();
        memory.intent = Some(StopIntent::GiveUp(because.clone()));
        let reply_step = request_id(&job.task).map(|id| Step::Answer(id, RequestReply::RestartFailed));
        return Some(Decision::act(seen, memory, because, [Step::Cancel].into_iter().chain(reply_step)));
    }
    let mut steps = Vec::new();
    for request in seen.requests.open.iter().filter(|request| !is_for_request(&job.task, memory, request.id))
    {
        match &request.action {
            // Cancel the running job only if the new copy is allowed.
            RequestedAction::Reinitialize { force, consent, .. }
                if *force || is_repeated_repair(seen, memory, job, consent) =>
            {
                match may_reinitialize(seen, request.id, consent) {
                    ReinitVerdict::Start => steps.push(Step::Cancel),
                    ReinitVerdict::Reply(step) => steps.push(step),
                    ReinitVerdict::Wait => {}
                }
            }
            // This restart was automatic and may have begun before the change that the operator
            // wants to apply. The requested restart runs next.
            RequestedAction::Restart { .. } if matches!(job.task, Task::Restart { request: None, .. }) => {}
            RequestedAction::Reinitialize { .. } | RequestedAction::Restart { .. } => {
                steps.push(Step::Answer(request.id, RequestReply::Busy));
            }
            RequestedAction::Stop | RequestedAction::LeaveRunning => {}
        }
    }
    if is_cancelled_by_shutdown(seen, job) || keeps_back_a_vote(seen, job) || has_lost_source(seen, job) {
        steps.push(Step::Cancel);
    }
    let because = match job.task {
        Task::Promote { .. } => Reason::Promoting,
        _ => Reason::Busy(job.task.to_string()),
    };
    let Some(since) = leader_starting_since(seen, job) else {
        return Some(Decision::act(seen, memory.clone(), because, steps));
    };
    steps.extend(peers::poll_members(seen));
    let deadline = since + start_timeout(seen, &job.task);
    let again = if seen.now < deadline { deadline } else { seen.now + Duration::from_secs(1) };
    Some(Decision::act(seen, memory.clone(), because, steps).wake_by(again))
}

/// True if an election may need the data that this job would replace. They are complete until the new copy is.
fn keeps_back_a_vote(seen: &Observation, job: &Job) -> bool {
    matches!(job.task, Task::Reclone { removal_reason: RemovalReason::Reinitialize, .. })
        && seen.leader_key_state() == LeaderKeyState::Free
        && candidate::sync_record(seen, &seen.view())
            .is_some_and(|sync| candidate::is_in_record(sync, seen.me.name.as_str()))
}

/// True if the source of a catch-up has left the cluster, so that another one can go on at once. The same for a copy
/// beside the last usable data, which may have to lead now.
fn has_lost_source(seen: &Observation, job: &Job) -> bool {
    let view = seen.view();
    let is_gone = |name| seen.store.reachable && !view.members.contains_key(name);
    match &job.task {
        Task::CatchUp { from, .. } | Task::Reclone { removal_reason: RemovalReason::LastCopy, from, .. } => {
            is_gone(from)
        }
        _ => false,
    }
}

/// True if another member has the leader key. A primary must then stop at once, so it cannot wait for a slow stop.
fn is_replaced(seen: &Observation) -> bool {
    matches!(seen.leader_key_state(), LeaderKeyState::HeldBy(_))
}

/// A repeated repair that has run for less than this may still fail at once, as it did before.
const EARLY_FAILURE_TIME: Duration = Duration::from_secs(10);

/// Returns true if the job repeats a failed repair and has just begun. Then an operator's request
/// goes first.
fn is_repeated_repair(seen: &Observation, memory: &Memory, job: &Job, consent: &ReinitCheck) -> bool {
    let begun = *consent != ReinitCheck::Unasked || seen.now.since(job.since) < EARLY_FAILURE_TIME;
    is_rejoin(&job.task) && memory.last_failure(is_rejoin).is_some() && begun
}

/// Returns true if the task runs for this request. Its result answers the request.
fn is_for_request(task: &Task, memory: &Memory, id: u64) -> bool {
    request_id(task) == Some(id)
        || matches!(memory.intent, Some(StopIntent::RestartInPause { request, .. }) if request == id)
}

fn request_id(task: &Task) -> Option<u64> {
    match task {
        Task::Restart { request, .. } => *request,
        _ => None,
    }
}

/// Returns true if the task starts or keeps a writable server. Without the lease it is cancelled,
/// and the server is stopped at once.
fn needs_lease(task: &Task) -> bool {
    matches!(
        task,
        Task::Stop(StopMode::Handover)
            | Task::SendWal { .. }
            | Task::ReplaceData { .. }
            | Task::RecordRestore
            | Task::RemoveMember(_)
    ) || task.makes_writable()
}

/// Returns true if the job is cancelled when the daemon stops. A stop or restart of Postgres
/// finishes first. So does a promotion, if Postgres continues without the daemon.
fn is_cancelled_by_shutdown(seen: &Observation, job: &Job) -> bool {
    match job.task {
        // Cancel a rewind only before it has changed the data directory.
        Task::Rewind { .. } => {
            seen.requests.shutdown.is_some()
                && !matches!(seen.storage.data, DataDirState::Unfinished(Unfinished::Rewind))
        }
        Task::Promote { .. } => seen.requests.shutdown == Some(RequestedAction::Stop),
        // A restored backup may recover for hours, or pause until an operator has checked it. It
        // continues at the next start.
        Task::RestartInPlace { .. } | Task::FirstStart { .. } => {
            seen.requests.shutdown.is_some()
                && matches!(&seen.storage.data, DataDirState::Present(control) if control.recovery_signal)
        }
        Task::Initdb
        | Task::CloneRemote
        | Task::CloneFromBackup
        | Task::Clone { .. }
        | Task::Reclone { .. }
        | Task::CatchUp { .. }
        | Task::StartStandby { .. } => seen.requests.shutdown.is_some(),
        _ => false,
    }
}

/// Returns since when the leader's server has been starting, or promoting for a long time. For a
/// restart the time counts from the end of the old server, because its checkpoint may take long.
fn leader_starting_since(seen: &Observation, job: &Job) -> Option<Moment> {
    if !seen.holds_lease() || seen.settings.pause {
        return None;
    }
    match job.task {
        Task::RestartInPlace { .. } | Task::StartStandby { .. } => Some(job.since),
        // Most promotions finish before the other members could answer.
        Task::Promote { .. } if seen.now.since(job.since) >= crash::MAX_RESTART_TIME => Some(job.since),
        Task::Restart { standby: None, .. } => seen.postgres.down.filter(|down| *down >= job.since),
        _ => None,
    }
}

fn start_timeout(seen: &Observation, task: &Task) -> Duration {
    let minimum = match task {
        // A promotion first replays the received WAL and runs the operator's script
        // (`pre_promote`).
        Task::Promote { .. } => Duration::from_secs(60),
        _ => Duration::from_secs(1),
    };
    seen.settings.failover.primary_start_timeout.max(minimum)
}

/// Returns another member that can lead, if an operator has asked for a failover to it since this node got
/// the lease.
fn named_successor(seen: &Observation) -> Option<NodeName> {
    let (view, epoch) = (seen.view(), seen.lease?.epoch);
    let request = &view.failover.as_ref().filter(|request| !epoch.began_after(request.revision))?.value;
    let name = NodeName::new(request.candidate.as_deref()?).ok().filter(|name| *name != seen.me.name)?;
    let is_failover = request.leader.is_none() && request.scheduled_at.is_none();
    (is_failover && candidates::obstacle_of_peer(seen, &view, &name, true).is_none()).then_some(name)
}

/// Returns a reason to release the lease, if the leader's server starts for too long or another
/// member has its complete WAL.
fn reason_to_give_up(seen: &Observation, job: &Job) -> Option<Reason> {
    let since = leader_starting_since(seen, job)?;
    let elapsed = seen.now.since(since);
    // This applies only after a crash. A promotion or a requested restart should finish on this
    // node.
    let crashed = !matches!(job.task, Task::Restart { .. } | Task::Promote { .. });
    if crashed
        && let DataDirState::Present(control) = &seen.storage.data
        && elapsed.max(crash::estimated_recovery_time(control)) > crash::MAX_RESTART_TIME
        && let Some(name) = candidates::candidate_with_all_wal(seen)
    {
        return Some(Reason::CandidateReady(name));
    }
    if matches!(job.task, Task::Promote { .. })
        && let Some(name) = named_successor(seen)
    {
        return Some(Reason::CannotStart(alloc::format!(
            "the promotion is not finishing, and an operator has named {name}"
        )));
    }
    let overdue = elapsed >= start_timeout(seen, &job.task);
    (overdue && candidates::has_candidate(seen))
        .then(|| Reason::CannotStart(String::from("it did not take writes within primary_start_timeout")))
}
