//! Handles a switchover request: checks if a member can take over and if the leader is ready.
//! `handover.rs` then carries it out.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Failover, Moment, PeerAnswer, PostgresState, Revision, Versioned};

use crate::decision::Decision;
use crate::election::candidates::{obstacle_of_peer, switchover_obstacle, timeline_obstacle};
use crate::leader::planned;
use crate::memory::{Memory, StopIntent, SwitchoverCheckpoints};
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::peers::{ask, without_recent_answer};
use crate::reason::Reason;
use crate::slots;
use crate::step::Step;
use crate::task::{StopMode, Task};

/// How long to wait for a candidate that is changing to the leader's timeline, lags, or was too busy to
/// answer.
const CANDIDATE_READY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a candidate that does not stream. A standby reconnects within 5 s
/// (`wal_retrieve_retry_interval`), and a shutdown sends the last WAL only to connected standbys.
const STREAMING_TIMEOUT: Duration = Duration::from_secs(8);
/// How long to wait for a candidate that lacks logical slots. Postgres 17 synchronizes them within
/// seconds if their consumers have read recently.
const SLOT_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before such a candidate is asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum delay before a scheduled switchover is dropped as too late: cycles may be some seconds
/// apart.
const MIN_SCHEDULE_TOLERANCE: Duration = Duration::from_secs(5);
/// If a checkpoint takes longer, many new dirty pages exist when it ends, so another checkpoint
/// follows.
const SHORT_CHECKPOINT: Duration = Duration::from_secs(20);
/// Maximum number of checkpoints before the switchover.
const MAX_CHECKPOINTS: u8 = 3;

/// Checks the `failover` key on the leader (as in Patroni). Returns `None` if there is nothing to
/// do now.
pub fn handle_request(
    seen: &Observation,
    memory: &Memory,
    failover: &Versioned<Failover>,
) -> Option<Decision> {
    let request = &failover.value;
    let clear = |because: Reason| {
        let steps = [Step::ClearFailover { revision: failover.revision }];
        Some(Decision::act(seen, memory.clone(), because, steps))
    };
    let me = seen.me.name.as_str();
    if request.leader.is_none() && request.candidate.is_none() {
        return None;
    }
    if let Some(leader) = request.leader.as_deref().filter(|leader| *leader != me) {
        let why = alloc::format!("{leader} has given up, and I lead now");
        return clear(Reason::StaleFailover(why));
    }
    if request.candidate.as_deref() == Some(me) {
        return clear(Reason::StaleFailover(String::from("I am the candidate, and I am already the leader")));
    }
    if request.candidate.is_none() && seen.settings.pause {
        let why = String::from("in a paused cluster a candidate must be named");
        return clear(Reason::StaleFailover(why));
    }
    let is_recent = |since: Moment| seen.now.since(since) < STREAMING_TIMEOUT * 2;
    let waiting = memory
        .leader
        .waiting_switchover
        .filter(|(asked, since)| *asked == failover.revision && is_recent(*since));
    let checkpoints = memory
        .leader
        .switchover_checkpoints
        .filter(|done| done.request == failover.revision && is_recent(done.ended));
    match is_due(seen, failover, waiting.is_some() || checkpoints.is_some()) {
        Ok(true) => {}
        Ok(false) => return None,
        Err(why) => return clear(Reason::StaleFailover(String::from(why))),
    }
    if memory.leader.failed_switchover == Some(failover.revision) {
        return clear(Reason::HandOverImpossible(String::from("it was attempted and abandoned")));
    }
    if checkpoints.is_some() && is_checkpoint_running(seen) {
        return None;
    }
    let view = seen.view();
    // Ignore answers from before this request: a member that was stopped or behind then may be
    // ready now.
    let since = waiting.map_or(seen.now, |(_, since)| since);
    let mut memory = memory.clone();
    memory.leader.waiting_switchover = Some((failover.revision, since));
    if waiting.is_none() {
        memory.leader.first_replayed.clear();
    }
    let to_ask = without_recent_answer(seen, &view, since);
    if !to_ask.is_empty() {
        return Some(Decision::act(seen, memory, Reason::AskCandidates, ask(seen, to_ask)));
    }
    planned::note_answers(&mut memory.leader, seen);
    let waited = seen.now.since(checkpoints.map_or(since, |done| done.ended.max(since)));
    let obstacles = why_impossible(seen, &memory, request);
    let ready_soon = match &obstacles {
        Some(_) => waited < CANDIDATE_READY_TIMEOUT && candidate_is_ready_soon(seen, &memory, request),
        None => {
            waited < STREAMING_TIMEOUT
                && !has_candidate(seen, request, |it| it.streaming && !it.limits.is_measuring)
        }
    };
    let lacking = slots_left_behind(seen, request);
    match obstacles {
        None if lacking.is_some() && waited < SLOT_SYNC_TIMEOUT => {
            let to_ask = without_recent_answer(seen, &view, seen.now - POLL_INTERVAL);
            let decision = Decision::act(seen, memory, Reason::AskCandidates, ask(seen, to_ask));
            Some(decision.wake_by(seen.now + POLL_INTERVAL))
        }
        None if lacking.is_some() => clear(Reason::HandOverImpossible(lacking.unwrap_or_default())),
        None if !ready_soon && !has_candidate(seen, request, |it| it.streaming) => {
            clear(Reason::HandOverImpossible(String::from(
                "no member that could take over streams from here, so none would get the last WAL",
            )))
        }
        _ if ready_soon => {
            let to_ask = without_recent_answer(seen, &view, seen.now - POLL_INTERVAL);
            let decision = Decision::act(seen, memory, Reason::AskCandidates, ask(seen, to_ask));
            Some(decision.wake_by(seen.now + POLL_INTERVAL))
        }
        // Continue with the normal cycle: it updates the sync record, which the checkpoint may have
        // delayed.
        Some(_)
            if checkpoints.is_some()
                && waited < CANDIDATE_READY_TIMEOUT
                && candidate_is_not_synchronous(seen, request) =>
        {
            None
        }
        Some(why) => clear(Reason::HandOverImpossible(why)),
        None => run_checkpoint(seen, &memory, failover, checkpoints)
            .or_else(|| Some(begin_handover(seen, &memory, failover.revision, request.candidate.clone()))),
    }
}

/// Runs a checkpoint, so that the shutdown has little to write. A manual failover skips it, because
/// the disk may be the problem.
fn run_checkpoint(
    seen: &Observation,
    memory: &Memory,
    failover: &Versioned<Failover>,
    before: Option<SwitchoverCheckpoints>,
) -> Option<Decision> {
    // A standby cluster writes nothing here.
    if failover.value.leader.is_none() || !seen.is_primary() {
        return None;
    }
    if before.is_some_and(|done| done.took < SHORT_CHECKPOINT || done.count >= MAX_CHECKPOINTS) {
        return None;
    }
    let count = before.map_or(0, |done| done.count) + 1;
    let done =
        SwitchoverCheckpoints { request: failover.revision, ended: seen.now, took: Duration::ZERO, count };
    let mut memory = memory.clone();
    memory.leader.switchover_checkpoints = Some(done);
    // Wait for a checkpoint that already runs. If it has run for long, another one follows.
    let checkpoint = (!is_checkpoint_running(seen)).then_some(Step::Begin(Task::Checkpoint));
    Some(Decision::act(seen, memory, Reason::HandOverCheckpoint, checkpoint))
}

/// True if the switchover is due now. Returns an error if the request must be dropped.
fn is_due(seen: &Observation, failover: &Versioned<Failover>, begun: bool) -> Result<bool, &'static str> {
    if failover.value.scheduled_at.is_none() {
        // If the operator paused the cluster after the request, drop the request.
        let changed = seen.view().config.as_ref().map(|config| config.revision);
        let late = seen.settings.pause && changed > Some(failover.revision);
        return if late { Err("the cluster was paused after it was asked for") } else { Ok(true) };
    }
    let due = seen.store.failover_due.ok_or("its time cannot be read")?;
    if seen.settings.pause || due > 0 {
        return Ok(false);
    }
    let late = Duration::from_secs(due.unsigned_abs());
    let passed = !begun && late > (seen.settings.loop_wait * 3 / 2).max(MIN_SCHEDULE_TOLERANCE);
    if passed { Err("its time has passed") } else { Ok(true) }
}

/// Returns the reason to report while a switchover waits for a checkpoint. This can take minutes,
/// and the leader serves clients meanwhile.
pub fn checkpoint_reason(seen: &Observation, memory: &Memory) -> Option<Reason> {
    let request = seen.view().failover.as_ref().map(|failover| failover.revision);
    let ours = request.is_some() && request == memory.leader.switchover_checkpoints.map(|done| done.request);
    (ours && is_checkpoint_running(seen)).then_some(Reason::HandOverCheckpoint)
}

/// Returns the checkpoints so far, including the time of a running one.
pub fn checkpoints_so_far(
    seen: &Observation,
    before: Option<SwitchoverCheckpoints>,
) -> Option<SwitchoverCheckpoints> {
    let running = seen.jobs.running.as_ref().filter(|_| is_checkpoint_running(seen));
    let Some(job) = running else { return before };
    before.map(|done| SwitchoverCheckpoints { ended: seen.now, took: seen.now.since(job.since), ..done })
}

fn is_checkpoint_running(seen: &Observation) -> bool {
    seen.jobs.running.as_ref().is_some_and(|job| job.task == Task::Checkpoint)
}

fn begin_handover(
    seen: &Observation,
    memory: &Memory,
    revision: Revision,
    candidate: Option<String>,
) -> Decision {
    let because = Reason::HandOver { to: candidate.clone() };
    let intent = StopIntent::HandOver { revision: Some(revision), candidate, since: seen.now };
    let mut memory = memory.clone();
    memory.intent = Some(intent);
    Decision::act(seen, memory, because, [Step::Begin(Task::Stop(StopMode::Handover))])
}

/// Returns the named candidate, the other members of the named site, or all other members.
fn candidates<'a>(
    seen: &'a Observation,
    view: &'a ClusterView,
    request: &'a Failover,
) -> impl Iterator<Item = &'a NodeName> {
    let others = view.members.iter().filter(|(name, _)| **name != seen.me.name);
    others.filter(|(name, member)| request.allows(name, member)).map(|(name, _)| name)
}

/// Returns why no candidate can take over, or `None` if one can.
fn why_impossible(seen: &Observation, memory: &Memory, request: &Failover) -> Option<String> {
    let view = seen.view();
    let mut obstacles = Vec::new();
    for name in candidates(seen, &view, request) {
        let obstacle = obstacle_of_peer(seen, &view, name, false).or_else(|| switchover_obstacle(seen, name));
        let obstacle = obstacle.or_else(|| {
            request.leader.as_ref().and_then(|_| planned::obstacle(seen, &memory.leader, name))
        })?;
        obstacles.push(alloc::format!("{name}: {obstacle}"));
    }
    if obstacles.is_empty() {
        return Some(match (&request.candidate, &request.site) {
            (Some(candidate), _) => alloc::format!("there is no member {candidate}"),
            (None, Some(site)) => alloc::format!("there is no other member in the site {site}"),
            (None, None) => String::from("there is no other member"),
        });
    }
    Some(obstacles.join("; "))
}

/// True if the first obstacle of a candidate is that the sync record does not name it.
fn candidate_is_not_synchronous(seen: &Observation, request: &Failover) -> bool {
    let view = seen.view();
    let is_async =
        |name| matches!(obstacle_of_peer(seen, &view, name, false), Some(Obstacle::NotSynchronous { .. }));
    candidates(seen, &view, request).any(is_async)
}

/// True if a candidate may be ready soon. It is not yet on the leader's timeline, as after a leader
/// change, it replays, or it did not answer once. Or it lags, which may only mean that its answer is older than the
/// position in the store.
fn candidate_is_ready_soon(seen: &Observation, memory: &Memory, request: &Failover) -> bool {
    let view = seen.view();
    candidates(seen, &view, request).any(|name| match obstacle_of_peer(seen, &view, name, false) {
        None => {
            timeline_obstacle(seen, name).is_some()
                || matches!(planned::obstacle(seen, &memory.leader, name), Some(Obstacle::Replaying { .. }))
        }
        Some(Obstacle::NotRunning(state)) => state == PostgresState::Unknown,
        Some(obstacle) => matches!(obstacle, Obstacle::Unreachable | Obstacle::Lag { .. }),
    })
}

/// Returns the logical slots that a candidate lacks. Any of them may win the election. A manual failover accepts this
/// loss.
fn slots_left_behind(seen: &Observation, request: &Failover) -> Option<String> {
    if request.leader.is_none() || seen.settings.standby_cluster.is_some() || !seen.is_primary() {
        return None;
    }
    let view = seen.view();
    let (mut texts, mut complete) = (Vec::new(), None);
    for name in candidates(seen, &view, request) {
        match (obstacle_of_peer(seen, &view, name, false), slots::left_behind(seen, &view, name)) {
            (Some(_), _) => {}
            (None, lacking) if lacking.is_empty() => complete = Some(name),
            (None, lacking) => texts.push(slots::left_behind_text(name.as_str(), &lacking)),
        }
    }
    let advice = complete.filter(|_| !texts.is_empty());
    texts.extend(
        advice.map(|name| alloc::format!("{name} has all slots, so you can name it as the candidate")),
    );
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// True if a candidate that can take over has given such an answer.
fn has_candidate(seen: &Observation, request: &Failover, is_good: fn(&PeerAnswer) -> bool) -> bool {
    let view = seen.view();
    let answers = |name: &NodeName| {
        let answer = seen.peers.get(name).map(|peer| &peer.answer);
        matches!(answer, Some(PeerReply::Answered(_, answer)) if is_good(answer))
    };
    candidates(seen, &view, request)
        .any(|name| answers(name) && obstacle_of_peer(seen, &view, name, false).is_none())
}
