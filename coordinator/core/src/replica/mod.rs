//! Decisions while another member is the leader: replicate from it, or repair the local data first.

pub(crate) mod catch_up;
pub(crate) mod history;
pub(crate) mod rejoin;
pub(crate) mod stall;
pub(crate) mod upstream;

use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Moment, PostgresRole};

use crate::decision::Decision;
use crate::memory::{Memory, StopIntent};
use crate::observation::{LeaderHistory, Observation, PeerReply};
use crate::postgres::{DataDirState, ProcessState, RunningPostgres, Standby, Unfinished};
use crate::reason::Reason;
use crate::replica::history::HistoryComparison;
use crate::replica::upstream::{address_of, source};
use crate::step::Step;
use crate::step_down::{step_down, stop};
use crate::sync::leave;
use crate::task::{RemovalReason, StopMode, Task};
use crate::{bootstrap, slots, store_rollback, system_id};

/// Entry point while `name` holds the leader lease.
pub fn decide(seen: &Observation, memory: Memory, name: &NodeName) -> Decision {
    let view = seen.view();
    // A standby runs on while a new leader is promoted, because that may need its vote.
    let is_promoting = view.leader_member().is_some_and(|leader| leader.role == PostgresRole::Replica);
    if matches!(memory.intent, Some(StopIntent::Reinitialize { .. }))
        && !(is_promoting && seen.standby().is_some())
    {
        return reinitialize(seen, memory, name);
    }
    if let DataDirState::Present(control) = &seen.storage.data
        && let Some(because) = system_id::mismatch(&view, control)
    {
        return Decision::act(seen, memory, because, [Step::Exit { code: 1 }]);
    }
    // A server that can take writes without the lease must stop.
    if seen.may_write() {
        return step_down(seen, memory, Reason::StepDown(name.clone()));
    }
    if matches!(seen.storage.data, DataDirState::Present(_) | DataDirState::Damaged(_))
        && let Some(decision) = stall::repair(seen, &memory, name)
    {
        return decision;
    }
    match &seen.storage.data {
        DataDirState::Empty => return bootstrap::clone(seen, memory, name),
        DataDirState::Unreadable(why) | DataDirState::Damaged(why) => {
            return Decision::wait(seen, memory, Reason::UnreadableData(why.clone()));
        }
        DataDirState::Unfinished(Unfinished::Bootstrap) => return bootstrap::clean_up(seen, memory),
        DataDirState::Unfinished(Unfinished::Rewind) => return rejoin::resume_rewind(seen, memory, name),
        DataDirState::Unfinished(Unfinished::CatchUp) => {
            return catch_up::next_step(seen, memory, name, Reason::UnfinishedDataDir(Unfinished::CatchUp));
        }
        DataDirState::NotRead | DataDirState::Present(_) => {}
    }
    if seen.postgres.process == ProcessState::Gone {
        return rejoin::start(seen, memory, name);
    }
    match seen.standby() {
        None => wait_for_server(seen, memory, name),
        Some((running, standby)) => follow(seen, memory, name, running, standby),
    }
}

/// The store was restored from a backup, and its old leader key names `name`. Waits until the key
/// expires or is released. Replicates from `name` only if this node needs a new copy, or if `name`
/// really leads and neither a synchronous mode nor `failsafe_mode` is on.
pub fn wait_after_store_rollback(seen: &Observation, memory: Memory, name: NodeName) -> Decision {
    if seen.may_write() {
        return step_down(seen, memory, Reason::StepDown(name));
    }
    // Ignore answers from before the restore was detected.
    let since = memory.store.possible_leaders.restore_seen_at.unwrap_or_default();
    let peer = seen.peers.get(&name);
    let leads = peer.is_some_and(
        |peer| matches!(&peer.answer, PeerReply::Answered(at, answer) if answer.primary && *at >= since),
    );
    let is_requested = matches!(memory.intent, Some(StopIntent::Reinitialize { .. }))
        || seen.storage.data == DataDirState::Empty;
    if is_requested || (leads && !store_rollback::needs_protection(seen)) {
        return decide(seen, memory, &name);
    }
    let is_recent = |asked: Moment| asked >= since && seen.now.since(asked) < seen.settings.loop_wait;
    if !peer.is_some_and(|peer| is_recent(peer.asked)) {
        let ask_step = Step::Ask([name.clone()].into_iter().collect());
        return Decision::act(seen, memory, Reason::OldKey(name), [ask_step]);
    }
    let in_backoff =
        memory.failure_in_backoff(seen.now, |task| matches!(task, Task::StartStandby { .. })).is_some();
    let ask_finished = peer.is_none_or(|peer| peer.answer != PeerReply::Waiting);
    if seen.postgres.process == ProcessState::Gone
        && matches!(seen.storage.data, DataDirState::Present(_))
        && !in_backoff
        && ask_finished
    {
        let start = Step::Begin(Task::StartStandby { upstream: None });
        return Decision::act(seen, memory, Reason::OldKey(name), [start]);
    }
    Decision::wait(seen, memory, Reason::OldKey(name)).wake_by(seen.now + seen.settings.loop_wait)
}

/// Postgres does not answer yet. Sets the upstream, because a standby may have to stream before it
/// is consistent.
fn wait_for_server(seen: &Observation, mut memory: Memory, name: &NodeName) -> Decision {
    let view = seen.view();
    let wanted = upstream::upstream(seen, &view, name);
    let standby = matches!(&seen.storage.data, DataDirState::Present(control) if control.standby_signal);
    if standby && wanted.is_some() && seen.postgres.upstream != wanted {
        return Decision::act(seen, memory, Reason::Follow(name.clone()), [Step::Follow(wanted)]);
    }
    if let Some(decision) = stall::stop_for_repair(seen, &memory, name).filter(|_| standby) {
        return decision;
    }
    if let Some(why) = seen.postgres.locked_out.clone() {
        // Postgres runs and may accept other clients; only this daemon cannot log in.
        return Decision::wait(seen, memory, Reason::LoginRefusedOnStandby(why));
    }
    let epoch = view.leader.as_ref().map(|key| (name.clone(), key.epoch));
    let deadline = seen.postgres.silent_since.map(|since| since + CONSISTENCY_TIMEOUT);
    let deadline = deadline.filter(|_| {
        standby && memory.replica.inconsistent != epoch && history::leader_takes_writes(&view, name)
    });
    if deadline.is_some_and(|at| seen.now >= at) {
        memory.replica.inconsistent = epoch;
        return stop(seen, memory, Reason::StandbyInconsistent, StopMode::Fast);
    }
    let decision = match seen.postgres.silent_since.filter(|_| standby) {
        Some(since) => catch_up::wait_for_consistency(seen, memory, name, since),
        None => Decision::wait(seen, memory, Reason::StartingHere),
    };
    deadline.into_iter().fold(decision, Decision::wake_by)
}

/// How long a standby may take to become consistent. After that it is stopped and its history is
/// compared, because the leader may not have the WAL that it needs.
const CONSISTENCY_TIMEOUT: Duration = Duration::from_secs(60);

/// Keeps a running standby in order: its upstream, its history and its slots.
fn follow(
    seen: &Observation,
    mut memory: Memory,
    name: &NodeName,
    running: &RunningPostgres,
    standby: &Standby,
) -> Decision {
    let view = seen.view();
    memory.intent = None;
    if let Some(decision) = change_upstream(seen, &memory, name, &view, running) {
        return decision;
    }
    if let Some(decision) = stall::stop_for_repair(seen, &memory, name) {
        return decision;
    }
    if let Some(decision) = compare_with_leader(seen, &mut memory, name, &view, running) {
        return decision;
    }
    // Once more, because a standby may stream from the leader only after their histories were compared.
    if let Some(decision) = change_upstream(seen, &memory, name, &view, running) {
        return decision;
    }
    let restart = restart_if_stuck(seen, &memory, name, &view, running);
    let restart = restart.or_else(|| copy_slots(seen, &memory, name, &view));
    if let Some(decision) = restart.or_else(|| catch_up::repair_pages(seen, &memory, name)) {
        return decision;
    }
    let gives_up_at = catch_up::wait_for_wal(seen, &mut memory, name);
    if gives_up_at.is_some_and(|at| seen.now >= at) {
        memory.replica.must_catch_up = view.leader.as_ref().map(|key| (name.clone(), key.epoch));
        return stop(seen, memory, Reason::CatchUp, StopMode::Fast);
    }
    let mut steps: Vec<Step> =
        reread_leader_history(seen, &mut memory, name, &view, standby).into_iter().collect();
    steps.extend(slots::due_changes(seen, &mut memory));
    let decision = Decision::act(seen, memory, Reason::Following(name.clone()), steps);
    gives_up_at.into_iter().fold(decision, Decision::wake_by)
}

/// Restarts a standby whose replay cannot go on otherwise. Either the primary has larger settings, and the
/// restart applies those of the cluster (P241). Or the standby lacks the first segment of one of the
/// leader's timelines, and the restart creates it. Or its recovery target is a timeline that was abandoned.
fn restart_if_stuck(
    seen: &Observation,
    memory: &Memory,
    name: &NodeName,
    view: &ClusterView,
    running: &RunningPostgres,
) -> Option<Decision> {
    let because = if running.settings_too_low {
        Reason::SettingsTooLow
    } else {
        let (timeline, leader) = (running.stuck_before?, history::leader_history(seen, view, name)?);
        let mut timelines = leader.switches.iter().map(|(past, _)| *past).chain([leader.timeline]);
        timelines.any(|of_leader| of_leader == timeline).then_some(Reason::StuckBeforeTimeline(timeline))?
    };
    if memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Restart { .. })).is_some() {
        return None;
    }
    leave::before_stopping(seen, memory).or_else(|| Some(restart_standby(seen, memory, because)))
}

/// Restarts a standby with the same upstream, and with settings as large as the primary's.
pub fn restart_standby(seen: &Observation, memory: &Memory, because: Reason) -> Decision {
    let standby = Some(seen.postgres.upstream.clone());
    let task = Task::Restart { request: None, standby, timeout: None, closed: false };
    Decision::act(seen, memory.clone(), because, [Step::Begin(task)])
}

/// Copies logical slots that the leader has and this standby lacks, because their consumers need
/// them after a failover. Requires equal histories, because the slot positions refer to the
/// leader's history.
fn copy_slots(seen: &Observation, memory: &Memory, name: &NodeName, view: &ClusterView) -> Option<Decision> {
    let agrees = view
        .leader
        .as_ref()
        .is_some_and(|key| memory.replica.same_history == Some((name.clone(), key.epoch)));
    let in_backoff =
        memory.failure_in_backoff(seen.now, |task| matches!(task, Task::CopySlots { .. })).is_some();
    let slots = slots::to_copy(seen, memory);
    if !agrees
        || in_backoff
        || slots.is_empty()
        || !history::leader_takes_writes(view, name)
        || !seen.store.reachable
    {
        return None;
    }
    // It stays in the sync record, and commits wait for the restart. All standbys copy a new slot at the same time, so
    // the leader would otherwise confirm commits alone.
    let upstream = seen.postgres.upstream.clone();
    let task = Task::CopySlots { from: name.clone(), slots, upstream };
    Some(Decision::act(seen, memory.clone(), Reason::CopySlots(name.clone()), [Step::Begin(task)]))
}

/// Changes the upstream if this standby should stream from another server. Keeps it while the
/// address of the leader is not known.
fn change_upstream(
    seen: &Observation,
    memory: &Memory,
    name: &NodeName,
    view: &ClusterView,
    running: &RunningPostgres,
) -> Option<Decision> {
    let wanted = source(seen, memory, view, name, running.timeline);
    let is_unknown = wanted.is_none() && seen.me.tags.may_stream() && address_of(view, name).is_none();
    if seen.postgres.upstream == wanted || is_unknown {
        return None;
    }
    Some(Decision::act(seen, memory.clone(), Reason::Follow(name.clone()), [Step::Follow(wanted)]))
}

/// How long a standby may be without a stream before its history is compared again. The leader's
/// history may have been read before its promotion, or this standby has replayed more since.
const NO_STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the leader's history again if this standby does not stream although the leader takes
/// writes.
fn reread_leader_history(
    seen: &Observation,
    memory: &mut Memory,
    name: &NodeName,
    view: &ClusterView,
    standby: &Standby,
) -> Option<Step> {
    // A standby with WAL beyond the fork streams the end of its old timeline again and again.
    let leads_on = view.members.get(name).and_then(|leader| leader.wal.timeline);
    let is_current = seen.postgres.running.as_ref().map(|running| running.timeline) >= leads_on;
    // The answer of a standby leader only shows if it has removed WAL.
    let can_tell = history::leader_takes_writes(view, name)
        || (seen.me.repair.by_pages && history::leader_serves(view, name));
    if (standby.streaming && is_current) || !seen.me.tags.may_stream() || !can_tell {
        memory.replica.not_streaming_since = None;
        return None;
    }
    let since = *memory.replica.not_streaming_since.get_or_insert(seen.now);
    if seen.now.since(since) < NO_STREAM_TIMEOUT {
        return None;
    }
    memory.replica.not_streaming_since = Some(seen.now);
    memory.replica.same_history = None;
    Some(Step::ReadLeaderHistory(name.clone()))
}

/// Compares this standby's history with the leader's, once per epoch, when the leader takes writes.
fn compare_with_leader(
    seen: &Observation,
    memory: &mut Memory,
    name: &NodeName,
    view: &ClusterView,
    running: &RunningPostgres,
) -> Option<Decision> {
    let epoch = view.leader.as_ref()?.epoch;
    let key = Some((name.clone(), epoch));
    // After a restore of the cluster, the leader has a new timeline in the same epoch.
    let streams = running.standby.as_ref().is_some_and(|standby| standby.streaming);
    if view.last_restore.is_some() && !streams && history::leader_history(seen, view, name).is_none() {
        memory.replica.same_history = None;
    }
    if memory.replica.same_history == key || !history::leader_takes_writes(view, name) {
        return None;
    }
    let Some(history) = history::leader_history(seen, view, name) else {
        let mut decision =
            rejoin::read_leader_history(seen, memory.clone(), name, Reason::Following(name.clone()));
        if decision.steps.is_empty() {
            // The leader's history is not available yet. Keep the slots that other members need.
            decision.steps = slots::due_changes(seen, &mut decision.memory).into_iter().collect();
        }
        return Some(decision);
    };
    let replayed = running.standby.as_ref().map_or(running.wal_end.at_least(), |standby| standby.replayed);
    match history::compare_histories(running.timeline, replayed, false, &seen.storage.timelines.own, history)
    {
        HistoryComparison::Agrees => {
            (memory.replica.same_history, memory.replica.uncertain_since) = (key, None);
            None
        }
        HistoryComparison::Diverged { .. } if is_timeline_uncertain(seen, memory, running, history) => Some(
            Decision::wait(seen, memory.clone(), Reason::Following(name.clone()))
                .wake_by(seen.now + NO_STREAM_TIMEOUT),
        ),
        HistoryComparison::Diverged { fork } => {
            // Remember the result, because the files of a stopped standby show less than a running
            // server.
            memory.replica.diverged = Some((name.clone(), epoch, fork));
            memory.replica.uncertain_since = None;
            let because = Reason::Diverged { fork, timeline: running.timeline };
            Some(stop(seen, memory.clone(), because, StopMode::Fast))
        }
    }
}

/// True while a standby may report an old timeline. Without a stream, it reports that of its last
/// restart point. With one, it may switch between the reads of its timeline and of its position. So
/// its history is judged only after it had time to stream on the leader's timeline.
fn is_timeline_uncertain(
    seen: &Observation,
    memory: &mut Memory,
    running: &RunningPostgres,
    leader: &LeaderHistory,
) -> bool {
    if running.timeline >= leader.timeline {
        return false;
    }
    let begun = memory.replica.uncertain_since.filter(|(epoch, _)| *epoch == leader.epoch);
    let (_, since) = *memory.replica.uncertain_since.insert(begun.unwrap_or((leader.epoch, seen.now)));
    seen.now.since(since) < NO_STREAM_TIMEOUT
}

/// The operator asked for a new copy: stops Postgres, moves the old data directory aside, and
/// clones.
fn reinitialize(seen: &Observation, mut memory: Memory, name: &NodeName) -> Decision {
    let because = Reason::Reinitialize;
    match (&seen.storage.data, seen.postgres.process) {
        // When the clone has begun, the request is done. With `Demote`, the new copy is started as a
        // standby, also in pause.
        (DataDirState::Empty, ProcessState::Gone) => {
            let mut decision = bootstrap::clone(seen, memory, name);
            if decision.steps.iter().any(|step| matches!(step, Step::Begin(_))) {
                decision.memory.intent = Some(StopIntent::Demote);
            }
            decision
        }
        (_, ProcessState::Postmaster | ProcessState::Leftovers) => leave::before_stopping(seen, &memory)
            .unwrap_or_else(|| stop(seen, memory, because, StopMode::Immediate)),
        (_, ProcessState::Gone) => {
            if let Some(failure) = memory.last_failure(|task| matches!(task, Task::Reclone { .. })) {
                let because = Reason::CannotRejoin(failure.what.clone());
                // The old data directory is still complete, so start it again, also in pause.
                (memory.intent, memory.failure) = (Some(StopIntent::Demote), None);
                return Decision::wait(seen, memory, because);
            }
            bootstrap::reclone(seen, memory, name, RemovalReason::Reinitialize, because)
        }
    }
}

#[cfg(test)]
mod tests {

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{Epoch, Lsn, StatusRecord, Timeline};

    use super::*;
    use crate::sample::{self, NOW, name};

    /// The status has the old timeline, and a position that was read after the switch to the new one.
    #[test]
    fn a_standby_that_changes_its_timeline_is_not_stopped_at_once() {
        let mut view = sample::view(StatusRecord::default());
        view.members.entry(name("n1")).or_default().role = "primary".into();
        let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
        seen.storage.timelines.leader = Some(LeaderHistory {
            member: name("n1"),
            epoch: Epoch(5),
            timeline: Timeline(2),
            switches: alloc::vec![(Timeline(1), Lsn(90))],
            settled: true,
            removed_wal: None,
        });
        let mut memory = Memory::default();
        // It has had no stream since the old leader was lost.
        memory.replica.not_streaming_since = Some(NOW - NO_STREAM_TIMEOUT);
        let first = decide(&seen, memory, &name("n1"));
        assert_eq!(first.steps, []);
        seen.now = NOW + NO_STREAM_TIMEOUT;
        let later = decide(&seen, first.memory, &name("n1"));
        assert_eq!(later.steps, [Step::Begin(Task::Stop(StopMode::Fast))], "it has really diverged");
    }
}
