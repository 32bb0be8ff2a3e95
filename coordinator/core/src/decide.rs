//! Entry point: `decide` takes one observation and returns one decision. It does no I/O and never
//! fails.

use core::time::Duration;

use crate::bootstrap::takeover;
use crate::decision::Decision;
use crate::election::{remote_fencing, silent_leader};
use crate::leader::{data_dir_missing, last_wal, promote, stale_key};
use crate::memory::Memory;
use crate::observation::{LeaderKeyState, Observation};
use crate::operator::{paused, requests, running_job};
use crate::postgres::{DataDirState, ProcessState, WritesEnded};
use crate::reason::Reason;
use crate::request::RequestedAction;
use crate::step::Step;
use crate::sync::detach;
use crate::task::Task;
use crate::{
    cluster_promotion, election, failsafe, followers, hung_standby, leader, obsolete_data, operation,
    overwrite, partner, replica, store_rollback, unblock, update_memory, without_store,
};

/// Decides what this node does next.
#[must_use]
pub fn decide(observation: &Observation, memory: Memory) -> Decision {
    let observation = &*silent_leader::with_silent_leader_unreachable(observation);
    let memory = update_memory::update(memory, observation);
    let observation = &*store_rollback::with_rollback_state(observation, &memory);
    let before = observation.takeover.is_some().then(|| memory.clone());
    let before_followers = (!observation.settings.followers.is_empty()).then(|| memory.clone());
    let decision = match observation.settings.partner_cluster {
        _ if cluster_promotion::is_unrecorded(observation, &memory) => {
            cluster_promotion::record_first(observation, memory.clone(), choose_rule(observation, memory))
        }
        Some(_) => partner::check(observation, memory.clone(), choose_rule(observation, memory)),
        None => choose_rule(observation, memory),
    };
    let decision = match before_followers {
        Some(before) => followers::check(observation, before, decision),
        None => decision,
    };
    // A promise to a leader in failsafe mode overrides every decision.
    let decision = failsafe::keep_promise(observation, decision);
    let mut decision = takeover::protect_running_server(observation, before, decision);
    decision.steps.extend(store_rollback::clear_old_request(observation));
    let decision = overwrite::check(observation, operation::decide(observation, decision));
    let mut decision = unblock::add_steps(observation, decision);
    // A synchronous standby may become leader after this node, so remember its name.
    decision.memory.store.possible_leaders.include(observation, &decision.steps);
    decision.memory.store.known.include(&decision.steps);
    match requests::next_due(observation) {
        Some(due) => decision.wake_by(due),
        None => decision,
    }
}

/// Returns a decision if its special case applies.
type SpecialCase = fn(&Observation, &Memory) -> Option<Decision>;

/// The special cases. They are checked in this order, and the first that applies decides. If none
/// does, the leader key decides.
const SPECIAL_CASES: [SpecialCase; 14] = [
    // The data volume was mounted after the start of the daemon.
    crate::bootstrap::restart_with_volume,
    // A running server that was not started by this cluster serves until it can be taken over.
    takeover::decide,
    // The killed processes of a crashed leader are still ending.
    fail_over_early,
    // The disk of a standby hangs during a failover.
    hung_standby::decide,
    // A job runs: a start, a promotion, a copy.
    running_job::decide,
    // The lease ended during a promotion.
    promote::stop_failed_promotion,
    // Processes of a crashed server are left.
    leftover_processes,
    // The data are of another major version than the cluster.
    obsolete_data::decide,
    // An operator asked for something.
    operator_request,
    // The data directory was not read yet, or was deleted while the server ran.
    data_dir_unknown,
    data_dir_deleted,
    // The new leader asks this standby to leave the old leader.
    detach::handle_request,
    // An operator has changed the list of standbys, and this primary could be replaced.
    silent_leader::stop_if_commits_do_not_wait,
    // The partner cluster has taken over without the last WAL of this one.
    partner::repair,
];

/// Returns the decision of the first rule that applies. If it restarts the primary in place, the comparison of the
/// WAL comes first.
fn choose_rule(observation: &Observation, memory: Memory) -> Decision {
    let before = (observation.postgres.process == ProcessState::Gone).then(|| memory.clone());
    let decision = first_rule(observation, memory);
    let restarts = decision.steps.iter().any(|step| matches!(step, Step::Begin(Task::RestartInPlace { .. })));
    before
        .filter(|_| restarts)
        .and_then(|memory| last_wal::compare_before_restart(observation, &memory))
        .unwrap_or(decision)
}

fn first_rule(observation: &Observation, memory: Memory) -> Decision {
    if let Some(decision) = SPECIAL_CASES.iter().find_map(|rule| rule(observation, &memory)) {
        return decision;
    }
    match observation.leader_key_state() {
        LeaderKeyState::Unknown => without_store::decide(observation, memory),
        LeaderKeyState::Paused => paused::decide(observation, memory),
        LeaderKeyState::HeldHere => leader::decide(observation, memory),
        LeaderKeyState::StaleOwnKey => stale_key::adopt(observation, memory),
        LeaderKeyState::HeldBy(name) if store_rollback::has_old_key(observation, &observation.view()) => {
            replica::wait_after_store_rollback(observation, memory, name)
        }
        LeaderKeyState::HeldBy(name) => match remote_fencing::fence_and_replace(observation, &memory, &name)
            .or_else(|| silent_leader::replace_leader(observation, &memory, &name))
        {
            Some(decision) => decision,
            None => silent_leader::wake_to_ask_again(
                observation,
                &name,
                replica::decide(observation, memory, &name),
            ),
        },
        LeaderKeyState::Free if stale_key::is_released_key_back(observation, &memory) => {
            stale_key::adopt(observation, memory)
        }
        LeaderKeyState::Free => election::decide(observation, memory),
    }
}

/// Decides as if the killed processes were gone, and keeps the decision if it is a step of the failover. They
/// can write no more, but need about 0.4 s per gigabyte of `shared_buffers` to end.
fn fail_over_early(observation: &Observation, memory: &Memory) -> Option<Decision> {
    let (postgres, job) = (&observation.postgres, observation.jobs.running.as_ref());
    let is_killed =
        postgres.process == ProcessState::Leftovers && postgres.writes_ended == Some(WritesEnded::Killed);
    if !is_killed || !observation.holds_lease() || job.is_some_and(|job| job.task != Task::KillRemnants) {
        return None;
    }
    let mut gone = observation.clone();
    (gone.postgres.process, gone.jobs.running) = (ProcessState::Gone, None);
    Some(choose_rule(&gone, memory.clone())).filter(|decision| last_wal::is_failover(&decision.because))
}

/// How long it takes to send `SIGKILL` to each process.
const KILL_TIME: Duration = Duration::from_millis(20);

fn leftover_processes(observation: &Observation, memory: &Memory) -> Option<Decision> {
    if observation.postgres.process != ProcessState::Leftovers || observation.settings.pause {
        return None;
    }
    if let Some(failure) =
        memory.failure_in_backoff(observation.now, |task| matches!(task, Task::KillRemnants))
    {
        let again = failure.again;
        return Some(Decision::wait(observation, memory.clone(), Reason::LeftoverProcesses).wake_by(again));
    }
    let kill = [Step::Begin(Task::KillRemnants)];
    let decision = Decision::act(observation, memory.clone(), Reason::LeftoverProcesses, kill);
    Some(decision.wake_by(observation.now + KILL_TIME))
}

/// Requests wait while a server takes writes without the lease, because it must stop first.
fn operator_request(observation: &Observation, memory: &Memory) -> Option<Decision> {
    let without_lease = observation.may_write() && !observation.holds_lease() && !observation.settings.pause;
    if without_lease && observation.requests.shutdown != Some(RequestedAction::Stop) {
        return None;
    }
    requests::decide(observation, memory)
}

fn data_dir_unknown(observation: &Observation, memory: &Memory) -> Option<Decision> {
    let unknown = observation.storage.data == DataDirState::NotRead
        && observation.postgres.process == ProcessState::Gone;
    unknown.then(|| Decision::wait(observation, memory.clone(), Reason::DataDirNotRead))
}

fn data_dir_deleted(observation: &Observation, memory: &Memory) -> Option<Decision> {
    let what = data_dir_missing::waits_for_operator(observation, memory)?;
    Some(Decision::wait(observation, memory.clone(), Reason::DataDeleted(what.clone())))
}
