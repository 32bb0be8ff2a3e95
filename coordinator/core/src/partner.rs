//! The partner cluster takes over if this one is lost. They share no lease, so this cluster asks the partner before it
//! takes writes, and follows it if it leads (docs/src/decisions/0160-partner-cluster.md).

use alloc::string::String;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Moment, Timeline};

use crate::decision::Decision;
use crate::failure::is_rejoin;
use crate::memory::{Memory, PartnerMemory};
use crate::observation::{LeaderHistory, Observation, PartnerState};
use crate::postgres::{ControlState, DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::replica::history::{HistoryComparison, compare_histories};
use crate::step::Step;
use crate::step_down;
use crate::task::{StopMode, Task};

/// Stands for the primary of the partner cluster where a task names a member.
pub const PARTNER: &str = "the partner cluster";
/// For this time after a node has seen its cluster at work, a new primary is an ordinary failover. It must not depend
/// on the other site.
const IN_SERVICE_TIME: Duration = Duration::from_secs(60);
/// How long such a failover waits for the answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between two questions while a decision waits for the partner.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two questions of a leader.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long an answer counts. It is longer than a pause and a timeout together.
const MAX_ANSWER_AGE: Duration = Duration::from_secs(10);

/// Updates the memory from a new observation. The records of the store do not show that the cluster is at work,
/// because they outlast a power failure.
pub fn update(memory: &mut PartnerMemory, seen: &Observation) {
    let streams = seen.standby().is_some_and(|(_, standby)| standby.streaming);
    let follows_primary = streams && seen.view().leader_member().is_some_and(|leader| leader.takes_writes());
    let takes_writes = follows_primary || (seen.is_primary() && seen.holds_lease());
    if takes_writes {
        memory.written_on = Some(seen.timeline());
    }
    if takes_writes || seen.settings.standby_cluster.is_some() || seen.settings.pause {
        memory.in_service_at = Some(seen.now);
    }
    if !seen.holds_lease() || seen.jobs.running.is_some() || seen.is_primary() {
        memory.waits_since = None;
    }
    let is_repaired = seen.jobs.ended.as_ref().is_some_and(|it| is_rejoin(&it.task) && it.failure.is_none());
    memory.fork = memory.fork.filter(|_| !is_repaired && seen.settings.standby_cluster.is_some());
}

/// Returns the state of the partner, if it was asked at `since` or later.
fn state(seen: &Observation, since: Moment) -> Option<&PartnerState> {
    let answer = seen.partner.as_ref()?;
    (answer.asked >= since.max(seen.now - MAX_ANSWER_AGE)).then_some(&answer.state)
}

/// Adds a question to the decision, if the last one is older than `interval`.
fn ask(seen: &Observation, mut decision: Decision, interval: Duration) -> Decision {
    let asked_at = &mut decision.memory.partner.asked_at;
    if asked_at.is_none_or(|at| seen.now >= at + interval) {
        *asked_at = Some(seen.now);
        decision.steps.insert(0, Step::AskPartner);
    }
    let again = decision.memory.partner.asked_at.unwrap_or(seen.now) + interval;
    decision.wake_by(again)
}

/// Returns the decision, or what replaces it because of the partner. `before` is the memory that it was made with.
pub fn check(seen: &Observation, before: Memory, mut decision: Decision) -> Decision {
    if seen.settings.standby_cluster.is_some() {
        let streams = seen.standby().is_some_and(|(_, standby)| standby.streaming);
        let is_standby = matches!(state(seen, Moment::default()), Some(PartnerState::Standby(_)));
        if is_standby && decision.because == Reason::StandbyLeading {
            decision.because = Reason::PartnerIsStandby;
        }
        return match streams {
            true if !seen.holds_lease() => decision,
            true => ask(seen, decision, IDLE_INTERVAL),
            false => ask(seen, decision, POLL_INTERVAL),
        };
    }
    let starts_primary = decision
        .steps
        .iter()
        .any(|step| matches!(step, Step::Begin(Task::Promote { .. } | Task::RestartInPlace { .. })));
    if starts_primary {
        return before_writes(seen, before).unwrap_or(decision);
    }
    if !seen.is_primary() || !seen.holds_lease() {
        return decision;
    }
    match state(seen, Moment::default()) {
        Some(PartnerState::Primary { timeline, .. })
            if *timeline > own_timeline(seen) && !seen.settings.pause =>
        {
            follow(seen, before, *timeline)
        }
        _ => ask(seen, decision, IDLE_INTERVAL),
    }
}

fn own_timeline(seen: &Observation) -> Timeline {
    seen.timeline().max(seen.view().timeline())
}

fn follow(seen: &Observation, memory: Memory, timeline: Timeline) -> Decision {
    let decision = Decision::act(seen, memory, Reason::PartnerLeads(timeline), [Step::FollowPartner]);
    ask(seen, decision, POLL_INTERVAL)
}

/// Returns what comes before the server takes writes. `None` if it may. A partner that leads on an earlier timeline is
/// the one that must follow. But a cluster that was away does not know why it leads, and leaves that to a person.
fn before_writes(seen: &Observation, mut memory: Memory) -> Option<Decision> {
    if memory.partner.waits_since.is_none() {
        (memory.partner.waits_since, memory.partner.asked_at) = (Some(seen.now), None);
    }
    let (since, own) = (memory.partner.waits_since.unwrap_or(seen.now), own_timeline(seen));
    let is_failover = memory.partner.in_service_at.is_some_and(|at| seen.now.since(at) < IN_SERVICE_TIME);
    let why = match state(seen, since) {
        Some(PartnerState::Primary { timeline, .. }) if *timeline > own => {
            return Some(follow(seen, memory, *timeline));
        }
        Some(PartnerState::Primary { timeline, .. }) if *timeline == own || !is_failover => String::from(
            "it takes writes, so choose the cluster that gives up its last commits, and run matriarchctl demote-cluster there",
        ),
        Some(PartnerState::Standby(timeline)) if *timeline > own => {
            String::from("it has taken over, and has no primary at the moment")
        }
        Some(PartnerState::Primary { .. } | PartnerState::Standby(_)) => return None,
        Some(PartnerState::Unknown(_)) if is_failover => return None,
        Some(PartnerState::Unknown(why)) => alloc::format!(
            "it may have taken over ({why}); if it certainly has not, run matriarchctl edit-config -s partner_cluster="
        ),
        None if is_failover && seen.now >= since + ANSWER_TIMEOUT => return None,
        None => String::from("it has not answered yet"),
    };
    let decision = ask(seen, Decision::wait(seen, memory, Reason::WaitForPartner(why)), POLL_INTERVAL);
    Some(if seen.now < since + ANSWER_TIMEOUT { decision.wake_by(since + ANSWER_TIMEOUT) } else { decision })
}

/// Rewinds a member of a standby cluster that has WAL which the partner lacks. Each member uses the primary of the
/// partner as its source, because the leader here is a standby.
pub fn rewind(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let settings = &seen.settings;
    if settings.partner_cluster.is_none() || settings.standby_cluster.is_none() || settings.pause {
        return None;
    }
    let PartnerState::Primary { timeline, switches, settled: true } = state(seen, Moment::default())? else {
        return None;
    };
    let member = NodeName::new(PARTNER).ok()?;
    let (is_gone, mut memory) = (seen.postgres.process == ProcessState::Gone, memory.clone());
    let rewind = Task::Rewind { from: member.clone() };
    let (because, task) = match &seen.storage.data {
        DataDirState::Unfinished(Unfinished::Rewind) if is_gone => {
            (Reason::UnfinishedDataDir(Unfinished::Rewind), rewind)
        }
        DataDirState::Present(control) => {
            let has_failed = memory.last_failure(|task| matches!(task, Task::StartStandby { .. })).is_some();
            let position = match seen.standby() {
                Some((_, standby)) if standby.streaming => None,
                Some((running, standby)) => {
                    Some((running.timeline.max(control.wal_end_timeline()), standby.replayed))
                }
                None => Some(control.minimum_recovery.unwrap_or((control.timeline, control.checkpoint)))
                    .filter(|_| is_gone && has_failed && !control.backup_label),
            };
            let history = LeaderHistory {
                member,
                epoch: Epoch::default(),
                timeline: *timeline,
                switches: switches.clone(),
                settled: true,
            };
            let comparison = position
                .map(|(own, end)| compare_histories(own, end, false, &seen.storage.timelines.own, &history));
            let fork = match comparison {
                Some(HistoryComparison::Diverged { fork }) => fork,
                _ => memory.partner.fork.filter(|_| is_gone)?,
            };
            // Such a primary may be one that the partner has just replaced.
            let obstacle = match position.is_some_and(|(own, _)| own >= *timeline) {
                true => Some("the partner is on no later timeline"),
                false => (!seen.me.repair.rewind || !control.rewindable)
                    .then_some("pg_rewind is off or needs data checksums"),
            };
            if let Some(obstacle) = obstacle {
                let why = alloc::format!(
                    "it has WAL that the partner cluster lacks, and {obstacle}: create this cluster again"
                );
                return Some(Decision::wait(seen, memory, Reason::CannotRejoin(why)));
            }
            memory.partner.fork = Some(fork);
            let because = Reason::Diverged { fork, timeline: seen.timeline() };
            match control.state {
                _ if !is_gone => return Some(step_down::stop(seen, memory, because, StopMode::Fast)),
                ControlState::ShutDown | ControlState::ShutDownInRecovery => (because, rewind),
                _ => (Reason::RecoverFirst, Task::RecoverCrash),
            }
        }
        _ => return None,
    };
    let is_repair = |task: &Task| matches!(task, Task::Rewind { .. } | Task::RecoverCrash);
    Some(match memory.failure_in_backoff(seen.now, is_repair).cloned() {
        Some(failure) => {
            Decision::wait(seen, memory, Reason::RejoinFailed(failure.what)).wake_by(failure.again)
        }
        None => Decision::act(seen, memory, because, [Step::Begin(task)]),
    })
}
