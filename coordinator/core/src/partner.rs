//! The partner cluster takes over if this one is lost. They share no lease, so this cluster asks the partner before it
//! takes writes, and follows it if it leads (docs/src/design.md#partner-cluster).

use alloc::string::String;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Lsn, Moment};

use crate::decision::Decision;
use crate::failure::is_rejoin;
use crate::memory::{Memory, PartnerMemory, StopIntent};
use crate::observation::{LeaderHistory, Observation, PartnerAnswer, PartnerPrimary, PartnerState};
use crate::postgres::{ControlData, ControlState, DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::replica::history::{HistoryComparison, compare_histories};
use crate::step::Step;
use crate::step_down;
use crate::task::{RemovalReason, StopMode, Task};

/// Stands for the primary of the partner cluster where a task names a member.
pub const PARTNER: &str = "the partner cluster";
/// What an operator does if both clusters lead.
pub const CHOOSE_CLUSTER: &str =
    "choose the cluster that gives up its last commits, and run matriarchctl demote-cluster there";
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
    if takes_writes || seen.settings.standby_cluster.is_some() || seen.settings.pause {
        memory.in_service_at = Some(seen.now);
    }
    if !seen.holds_lease() || seen.jobs.running.is_some() || seen.is_primary() {
        memory.waits_since = None;
    }
    let is_repaired = seen.jobs.ended.as_ref().is_some_and(|it| is_rejoin(&it.task) && it.failure.is_none());
    memory.fork = memory.fork.filter(|_| !is_repaired && seen.settings.standby_cluster.is_some());
}

/// Returns the answer of the partner, if it was asked at `since` or later.
fn answer(seen: &Observation, since: Moment) -> Option<&PartnerAnswer> {
    seen.partner.as_ref().filter(|answer| answer.asked >= since.max(seen.now - MAX_ANSWER_AGE))
}

/// Returns the primary of the partner, if this is its standby cluster and not paused.
pub fn followed_primary(seen: &Observation) -> Option<&PartnerPrimary> {
    let settings = &seen.settings;
    if settings.partner_cluster.is_none() || settings.standby_cluster.is_none() || settings.pause {
        return None;
    }
    match &answer(seen, Moment::default())?.state {
        PartnerState::Primary(primary) => Some(primary),
        PartnerState::Standby | PartnerState::Unknown(_) => None,
    }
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
    let last = answer(seen, Moment::default());
    if seen.holds_lease() && seen.store.reachable && last.is_some_and(|last| has_news(seen, last)) {
        decision.steps.push(Step::UpdatePartner);
    }
    if seen.settings.standby_cluster.is_some() {
        let streams = seen.standby().is_some_and(|(_, standby)| standby.streaming);
        if last.is_some_and(|last| last.state == PartnerState::Standby)
            && decision.because == Reason::StandbyLeading
        {
            decision.because = Reason::PartnerIsStandby;
        }
        return match streams {
            true if !seen.holds_lease() => decision,
            true if last.is_none_or(|last| last.state != PartnerState::Standby) => {
                ask(seen, decision, IDLE_INTERVAL)
            }
            _ => ask(seen, decision, POLL_INTERVAL),
        };
    }
    if starts_primary(&decision) {
        return before_writes(seen, before).unwrap_or(decision);
    }
    if !seen.is_primary() || !seen.holds_lease() {
        return decision;
    }
    if !seen.settings.pause && last.is_some_and(|last| last.generations.is_after(&seen.settings.generations))
    {
        if seen.jobs.running.is_some() {
            return follow(seen, before);
        }
        // Stop first, because the write may fail: in failsafe mode, a primary outlives the store.
        let mut decision = step_down::stop(seen, before, Reason::PartnerLeads, StopMode::Fast);
        decision.steps.push(Step::FollowPartner);
        return decision;
    }
    ask(seen, decision, IDLE_INTERVAL)
}

/// True if the server takes writes after this decision, and did not before.
pub fn starts_primary(decision: &Decision) -> bool {
    let starts =
        |step: &Step| matches!(step, Step::Begin(Task::Promote { .. } | Task::RestartInPlace { .. }));
    decision.steps.iter().any(starts)
}

/// True if this node has lately seen its cluster at work.
pub fn is_failover(seen: &Observation, memory: &Memory) -> bool {
    memory.partner.in_service_at.is_some_and(|at| seen.now.since(at) < IN_SERVICE_TIME)
}

/// True if the settings lack a change of the partner's members, or a promotion of the primary that this cluster
/// follows.
fn has_news(seen: &Observation, answer: &PartnerAnswer) -> bool {
    let known = || seen.settings.partner_cluster.iter().flat_map(|partner| partner.hosts());
    answer.hosts.iter().any(|host| known().all(|known| known != host))
        || known().any(|known| answer.removed.iter().any(|host| host == known))
        || (followed_primary(seen).is_some() && answer.generations != seen.settings.generations)
}

fn follow(seen: &Observation, memory: Memory) -> Decision {
    ask(seen, Decision::act(seen, memory, Reason::PartnerLeads, [Step::FollowPartner]), POLL_INTERVAL)
}

/// Returns what comes before the server takes writes. `None` if it may. A partner that leads in an earlier generation
/// is the one that must follow. But a cluster that was away does not know why it leads, and leaves that to a person.
fn before_writes(seen: &Observation, mut memory: Memory) -> Option<Decision> {
    if memory.partner.waits_since.is_none() {
        (memory.partner.waits_since, memory.partner.asked_at) = (Some(seen.now), None);
    }
    let (since, own) = (memory.partner.waits_since.unwrap_or(seen.now), &seen.settings.generations);
    let is_failover = is_failover(seen, &memory);
    let why = match answer(seen, since).map(|answer| (&answer.state, &answer.generations)) {
        Some((_, theirs)) if theirs.is_after(own) => return Some(follow(seen, memory)),
        Some((PartnerState::Primary(_), theirs)) if is_failover && own.is_after(theirs) => return None,
        Some((PartnerState::Primary(_), _)) => alloc::format!("it takes writes, so {CHOOSE_CLUSTER}"),
        Some(_) if is_failover => return None,
        Some((_, theirs)) if theirs.is_news_to(own) => {
            alloc::format!("both clusters were promoted, so {CHOOSE_CLUSTER}")
        }
        Some((PartnerState::Standby, _)) => return None,
        Some((PartnerState::Unknown(why), _)) => alloc::format!(
            "it may have taken over ({why}); if you are sure that it has not, run matriarchctl edit-config -s \
             partner_cluster="
        ),
        None if is_failover && seen.now >= since + ANSWER_TIMEOUT => return None,
        None => String::from("it has not answered yet"),
    };
    let decision = ask(seen, Decision::wait(seen, memory, Reason::WaitForPartner(why)), POLL_INTERVAL);
    Some(if seen.now < since + ANSWER_TIMEOUT { decision.wake_by(since + ANSWER_TIMEOUT) } else { decision })
}

/// Repairs a member of a standby cluster that has WAL which the partner lacks. Each member uses the primary of the
/// partner as its source, because the leader here is a standby.
pub fn repair(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let (primary, partner) = (followed_primary(seen)?, NodeName::new(PARTNER).ok()?);
    let (is_gone, mut memory) = (seen.postgres.process == ProcessState::Gone, memory.clone());
    let is_requested = seen.holds_lease() && matches!(memory.intent, Some(StopIntent::Reinitialize { .. }));
    let copy = |removal_reason| Task::Reclone {
        removal_reason,
        leader: partner.clone(),
        from: partner.clone(),
        plain: true,
        entry: None,
    };
    let rewind = Task::Rewind { from: partner.clone() };
    let (because, task) = match &seen.storage.data {
        _ if is_requested => (Reason::Reinitialize, copy(RemovalReason::Reinitialize)),
        DataDirState::Unfinished(Unfinished::Rewind) if is_gone => {
            (Reason::UnfinishedDataDir(Unfinished::Rewind), rewind)
        }
        DataDirState::Present(control) => {
            let fork = find_fork(seen, &memory, control, primary, &partner)?;
            memory.partner.fork = Some(fork);
            // `pg_rewind` does nothing if both timelines have the same number.
            let can_rewind = seen.me.repair.rewind
                && control.rewindable
                && control.wal_end_timeline() != primary.timeline
                && fork >= primary.oldest_wal;
            let because = Reason::Diverged { fork, timeline: seen.timeline() };
            match control.state {
                _ if !can_rewind => (because, copy(RemovalReason::PartnerLeads)),
                ControlState::ShutDown | ControlState::ShutDownInRecovery => (because, rewind),
                _ if !is_gone => (because, rewind),
                _ => (Reason::RecoverFirst, Task::RecoverCrash),
            }
        }
        _ => return None,
    };
    let failure =
        memory.failure_in_backoff(seen.now, |task| is_rejoin(task) || *task == Task::RecoverCrash).cloned();
    let obstacle = obstacle_to_repair(seen, primary, is_requested);
    if is_requested && (failure.is_some() || obstacle.is_some()) {
        // The old data directory is still complete, so it starts again.
        memory.intent = None;
    }
    Some(match (obstacle, failure) {
        (Some(obstacle), _) => Decision::wait(seen, memory, obstacle),
        _ if !is_gone => step_down::stop(seen, memory, because, StopMode::Fast),
        (None, Some(failure)) => {
            Decision::wait(seen, memory, Reason::RejoinFailed(failure.what)).wake_by(failure.again)
        }
        (None, None) => Decision::act(seen, memory, because, [Step::Begin(task)]),
    })
}

/// Returns where the local WAL has left the history of the partner, if it has.
fn find_fork(
    seen: &Observation,
    memory: &Memory,
    control: &ControlData,
    primary: &PartnerPrimary,
    partner: &NodeName,
) -> Option<Lsn> {
    let is_gone = seen.postgres.process == ProcessState::Gone;
    let has_failed = memory.last_failure(|task| matches!(task, Task::StartStandby { .. })).is_some();
    // Compare a stopped server before its start: the WAL receiver of a former primary could overwrite its last WAL.
    let is_clean = matches!(control.state, ControlState::ShutDown | ControlState::ShutDownInRecovery);
    let is_due = is_gone && (has_failed || is_clean) && !control.backup_label;
    let position = match seen.standby() {
        Some((_, standby)) if standby.streaming => None,
        Some((running, standby)) => {
            Some((running.timeline.max(control.wal_end_timeline()), standby.replayed))
        }
        None if is_due => Some(control.minimum_recovery.unwrap_or((control.timeline, control.checkpoint))),
        None => None,
    };
    let history = LeaderHistory {
        member: partner.clone(),
        epoch: Epoch::default(),
        timeline: primary.timeline,
        switches: primary.switches.clone(),
        settled: primary.settled,
        removed_wal: None,
    };
    match position.map(|(own, end)| compare_histories(own, end, false, &seen.storage.timelines.own, &history))
    {
        Some(HistoryComparison::Diverged { fork }) => Some(fork),
        _ if is_gone => memory.partner.fork,
        _ => None,
    }
}

/// Returns why the local data must not be replaced by those of this primary, at least for now.
fn obstacle_to_repair(seen: &Observation, primary: &PartnerPrimary, is_requested: bool) -> Option<Reason> {
    let own = &seen.storage.timelines.own;
    let is_ancestor = own.starts_with(&primary.switches)
        && own.get(primary.switches.len()).is_some_and(|(past, _)| *past == primary.timeline);
    let why = match primary.other_version {
        Some(version) => alloc::format!(
            "the partner cluster runs PostgreSQL {version}: create this cluster again with that version, or give up \
             the partner with matriarchctl edit-config -s partner_cluster= -s standby_cluster="
        ),
        None if is_requested => return None,
        // Such a primary may be one that the partner has just replaced.
        None if is_ancestor => String::from(
            "the partner cluster is on a timeline that this one has left: if this persists, run matriarchctl reinit",
        ),
        None if primary.settled => return None,
        None => return NodeName::new(PARTNER).ok().map(Reason::WaitForLeaderCheckpoint),
    };
    Some(Reason::CannotRejoin(why))
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use matriarch_config::{ClusterConfig, Generations};
    use matriarch_dcs::{StatusRecord, Timeline};
    use serde_json::{Value, json};

    use super::*;
    use crate::sample;

    fn with_answer(settings: &Value, state: PartnerState, generations: Generations) -> Observation {
        let settings = ClusterConfig::from_document(settings).0;
        let mut seen = sample::standby(settings, sample::view(StatusRecord::default()), Vec::new());
        let (hosts, removed) = (Vec::new(), Vec::new());
        seen.partner = Some(PartnerAnswer { asked: seen.now, state, generations, hosts, removed });
        seen
    }

    #[test]
    fn no_data_are_rewound_from_another_major_version() {
        let settings = json!({"partner_cluster": {"host": "far"}, "standby_cluster": {"host": "far"}});
        for other_version in [None, Some(17)] {
            let switches = Vec::from([(Timeline(1), Lsn(50))]);
            let primary = PartnerPrimary {
                timeline: Timeline(2),
                switches,
                settled: true,
                other_version,
                oldest_wal: Lsn(0),
            };
            let mut seen = with_answer(&settings, PartnerState::Primary(primary), Generations::default());
            (seen.postgres.process, seen.postgres.running) = (ProcessState::Gone, None);
            // A first rewind passes the same obstacle.
            seen.storage.data = DataDirState::Unfinished(Unfinished::Rewind);
            let steps = repair(&seen, &Memory::default()).unwrap().steps;
            let rewinds = steps.iter().any(|step| matches!(step, Step::Begin(Task::Rewind { .. })));
            assert_eq!(rewinds, other_version.is_none());
        }
    }

    #[test]
    fn a_standby_of_the_promoted_partner_stops_the_primary() {
        let later = Generations::read(&json!({"generations": [{"since": "west", "timeline": 5}]}));
        let mut seen =
            with_answer(&json!({"partner_cluster": {"host": "far"}}), PartnerState::Standby, later);
        let (end, revision) = (seen.now + Duration::from_secs(9), matriarch_dcs::Revision(10));
        seen.lease = Some(crate::observation::HeldLease { epoch: Epoch(6), revision, soft: end, hard: end });
        seen.postgres.running.as_mut().unwrap().standby = None;
        let goes_on = Decision::wait(&seen, Memory::default(), Reason::AskOthers);
        assert!(check(&seen, Memory::default(), goes_on).steps.contains(&Step::FollowPartner));
    }
}
