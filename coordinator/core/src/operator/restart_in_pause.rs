//! Starts a stopped server during a pause, if an operator asks for a restart. The server keeps its
//! role (as in Patroni). If there is a leader, it rejoins as a standby. If there is none, a former
//! primary first takes the lease, then takes writes.

use alloc::string::ToString;
use core::time::Duration;

use matriarch_dcs::Moment;

use crate::decision::Decision;
use crate::election::candidacy::Candidacy;
use crate::election::checks::try_to_lead;
use crate::leader::stale_key;
use crate::memory::{Memory, StopIntent};
use crate::observation::{LeaderKeyState, Observation};
use crate::obstacle::Obstacle;
use crate::postgres::{ControlData, DataDirState, ProcessState};
use crate::reason::Reason;
use crate::reply::RequestReply;
use crate::step::Step;
use crate::sync::client_gate;
use crate::task::Task;
use crate::{replica, system_id};

/// Minimum time before a start request in pause is answered with "still starting".
const MIN_START_TIME: Duration = Duration::from_secs(60);
/// How long a former primary waits for an obstacle that can pass. A start as a standby cannot be taken back.
const OBSTACLE_TIME: Duration = Duration::from_secs(10);

/// Handles a restart request for a server that was stopped in pause. Returns `None` in all other
/// cases.
pub fn decide(seen: &Observation, memory: &Memory, id: u64, timeout: Option<Duration>) -> Option<Decision> {
    let begun = match memory.intent {
        Some(StopIntent::RestartInPause { request, since }) if request == id => Some(since),
        _ => None,
    };
    let answer = |reply: RequestReply| {
        let mut memory = memory.clone();
        memory.intent = None;
        let because = match reply {
            RequestReply::Restarted => Reason::Restart,
            _ => Reason::Declined(reply.to_string()),
        };
        Some(Decision::act(seen, memory, because, [Step::Answer(id, reply)]))
    };
    if begun.is_some() && seen.postgres.running.is_some() {
        return answer(RequestReply::Restarted);
    }
    let DataDirState::Present(control) = &seen.storage.data else { return None };
    if !seen.settings.pause || seen.postgres.running.is_some() {
        return None;
    }
    let time_limit =
        timeout.unwrap_or_else(|| seen.settings.failover.primary_start_timeout.max(MIN_START_TIME));
    let starts = |task: &Task| {
        matches!(task, Task::StartStandby { .. } | Task::RestartInPlace { .. } | Task::KillRemnants)
    };
    let (since, failure) = match begun {
        Some(_) if memory.last_failure(starts).is_some() => return answer(RequestReply::RestartFailed),
        Some(since) if seen.now.since(since) >= time_limit => return answer(RequestReply::StillStarting),
        Some(since) => (since, memory.failure.clone()),
        None if seen.postgres.process == ProcessState::Postmaster => return None,
        None => (seen.now, None),
    };
    let mut memory = memory.clone();
    memory.failure = failure;
    let mut decision = match seen.state_of_key() {
        _ if seen.postgres.process == ProcessState::Leftovers => {
            Decision::act(seen, memory, Reason::LeftoverProcesses, [Step::Begin(Task::KillRemnants)])
        }
        _ if seen.holds_lease() => as_leader(seen, memory, control),
        LeaderKeyState::HeldBy(leader) => replica::decide(seen, memory, &leader),
        _ if seen.postgres.process == ProcessState::Postmaster => {
            Decision::wait(seen, memory, Reason::StartingHere)
        }
        LeaderKeyState::StaleOwnKey => stale_key::adopt(seen, memory),
        LeaderKeyState::Free => without_leader(seen, memory, control, since + OBSTACLE_TIME),
        _ => return None,
    };
    decision.memory.intent = Some(StopIntent::RestartInPause { request: id, since });
    Some(decision.wake_by(since + time_limit))
}

/// This node holds the lease: a former primary starts as primary again.
fn as_leader(seen: &Observation, memory: Memory, control: &ControlData) -> Decision {
    let Some(held) = seen.lease.filter(|_| seen.store.reachable) else {
        return Decision::wait(seen, memory, Reason::StoreAwayLeaseHolds);
    };
    if seen.postgres.process == ProcessState::Postmaster {
        return Decision::wait(seen, memory, Reason::StartingHere);
    }
    if !was_primary(control) || stale_key::key_obstacle(seen, &seen.view(), control).is_some() {
        return as_standby(seen, memory);
    }
    let task = Task::RestartInPlace { epoch: held.epoch, closed: client_gate::must_close(seen) };
    Decision::act(seen, memory, Reason::Restart, [Step::Begin(task)])
}

/// There is no leader. A former primary takes the lease. It waits while another member may take
/// writes, and until `patient_until` for a slow member or program. It starts as a standby if it must not lead.
fn without_leader(
    seen: &Observation,
    memory: Memory,
    control: &ControlData,
    patient_until: Moment,
) -> Decision {
    if system_id::mismatch(&seen.view(), control).is_some() || !was_primary(control) {
        return as_standby(seen, memory);
    }
    try_to_lead(seen, &memory, Candidacy::StoppedPrimary).unwrap_or_else(|objection| {
        match objection.because {
            Reason::NotEligible(Obstacle::PrimaryAlive(_) | Obstacle::OutsideFailsafe) => {
                objection.wait(seen, memory)
            }
            Reason::NotEligible(
                Obstacle::UnsafeToLead(_) | Obstacle::OldCopy { .. } | Obstacle::PrimarySilent(_),
            ) if seen.now < patient_until => objection.wait(seen, memory).wake_by(patient_until),
            Reason::NotEligible(_) => Decision { because: objection.because, ..as_standby(seen, memory) },
            _ => objection.wait(seen, memory),
        }
    })
}

fn as_standby(seen: &Observation, memory: Memory) -> Decision {
    Decision::act(seen, memory, Reason::Restart, [Step::Begin(Task::StartStandby { upstream: None })])
}

/// Returns true if the last server in this data directory was a primary.
fn was_primary(control: &ControlData) -> bool {
    !control.ran_as_standby() && !control.backup_label
}
