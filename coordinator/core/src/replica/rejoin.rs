//! Makes a stopped server a standby of the leader: starts it, rewinds it, or clones it again (as in
//! Patroni).

use alloc::string::String;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch, Lsn, Timeline};

use crate::decision::Decision;
use crate::failure::{Failure, is_rejoin};
use crate::memory::Memory;
use crate::observation::{LeaderHistory, Observation};
use crate::postgres::{ControlData, ControlState, DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::replica::history::{
    HistoryComparison, compare_histories, leader_history, leader_serves, leader_takes_writes,
};
use crate::replica::{catch_up, upstream};
use crate::step::Step;
use crate::sync::candidate;
use crate::task::{RemovalReason, Task};
use crate::{bootstrap, step_down};

/// Minimum pause between two reads of the leader's history.
const READ_PAUSE: Duration = Duration::from_millis(200);
/// Pause before the leader's history is read again if nothing changed in the store.
const IDLE_READ_PAUSE: Duration = Duration::from_secs(2);

/// Reads the leader's history. Repeats it after a pause, because a read can fail or the leader may
/// not have a checkpoint yet.
pub fn read_leader_history(
    seen: &Observation,
    mut memory: Memory,
    leader: &NodeName,
    because: Reason,
) -> Decision {
    let revision = seen.view().revision;
    let pause = match memory.replica.history_read {
        Some((_, read)) if read == revision => IDLE_READ_PAUSE,
        _ => READ_PAUSE,
    };
    let again = memory.replica.history_read.map_or(seen.now, |(at, _)| at + pause);
    if seen.now < again {
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    memory.replica.history_read = Some((seen.now, revision));
    Decision::act(seen, memory, because, [Step::ReadLeaderHistory(leader.clone())])
        .wake_by(seen.now + IDLE_READ_PAUSE)
}

/// Compares the history of a stopped server, repairs it if needed, and starts it as a standby.
pub fn start(seen: &Observation, mut memory: Memory, leader: &NodeName) -> Decision {
    let DataDirState::Present(control) = &seen.storage.data else {
        return Decision::wait(seen, memory, Reason::LeaderNotReady(leader.clone()));
    };
    let backoff = memory.failure_in_backoff(seen.now, |task| {
        matches!(
            task,
            Task::StartStandby { .. } | Task::RecoverCrash | Task::Reclone { .. } | Task::CatchUp { .. }
        )
    });
    if let Some(failure) = backoff {
        let (again, because) = (failure.again, Reason::RejoinFailed(failure.what.clone()));
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    let view = seen.view();
    let epoch = view.leader.as_ref().map(|leader| leader.epoch);
    let diverged =
        memory.replica.diverged.clone().filter(|(of, when, _)| of == leader && Some(*when) == epoch);
    if let Some(decision) = catch_up::after_lost_wal(seen, &memory, leader) {
        return decision;
    }
    if control.backup_label && diverged.is_none() {
        // Crash recovery would start at the wrong position (P231). As a standby it recovers from
        // the start of the backup.
        let because = Reason::RestoredCopy(leader.clone());
        return Decision { because, ..start_standby(seen, memory, &view, leader) };
    }
    let has_failed_to_follow = failed_to_follow(&memory, epoch.map(|epoch| (leader.clone(), epoch)).as_ref());
    // Restored data lose their mark when they follow a leader, so their history is compared first.
    let is_restored = control.replaces.is_some();
    if control.ran_as_standby() && diverged.is_none() && !has_failed_to_follow && !is_restored {
        return start_standby(seen, memory, &view, leader);
    }
    if !leader_serves(&view, leader) {
        return Decision::wait(seen, memory, Reason::LeaderNotReady(leader.clone()));
    }
    let known = leader_history(seen, &view, leader);
    // A standby leader never reports a settled history. It is good enough to follow, but not to
    // rewind from.
    let enough = |history: &&LeaderHistory| {
        history.settled || !has_leader_checkpoint(&view, leader) || !leader_takes_writes(&view, leader)
    };
    let Some(history) = known.filter(enough) else {
        return read_leader_history(seen, memory, leader, Reason::ReadLeaderHistory(leader.clone()));
    };
    if let Some((.., fork)) = diverged {
        return handle_divergence(seen, memory, leader, control, history, fork);
    }
    if control.ran_as_standby() {
        return compare_standby(seen, memory, leader, control, history);
    }
    let clean = control.state == ControlState::ShutDown;
    // Only standbys of the leader can be on its timeline, and this server was a primary (F103).
    let reached = control.wal_end_timeline();
    let same_timeline_number = reached == history.timeline;
    // This server was promoted without a checkpoint since, and the leader was never on that
    // timeline. All of its WAL there is its own.
    let passed = |timeline| history.switches.iter().any(|(passed, _)| *passed == timeline);
    let leader_never_on_timeline = reached != control.timeline && !passed(reached);
    let comparison = match control.end {
        // After a clean stop, the shutdown checkpoint must be where the leader left this timeline.
        // After a crash, the WAL only must not go past that position.
        Some(end) => Some(compare_histories(
            reached,
            end,
            clean || same_timeline_number,
            &seen.storage.timelines.own,
            history,
        )),
        None if clean || same_timeline_number || leader_never_on_timeline => {
            Some(compare_histories(reached, control.checkpoint, true, &seen.storage.timelines.own, history))
        }
        None => None,
    };
    match comparison {
        Some(HistoryComparison::Agrees) => {
            memory.replica.same_history = epoch.map(|epoch| (leader.clone(), epoch));
            start_standby(seen, memory, &view, leader)
        }
        Some(HistoryComparison::Diverged { fork })
            if clean || same_timeline_number || !can_rewind(seen, control) =>
        {
            handle_divergence(seen, memory, leader, control, history, fork)
        }
        Some(HistoryComparison::Diverged { fork })
            if control.checkpoint < fork
                && catch_up::is_faster(seen, &memory)
                && !may_have_commits_that_leader_lacks(seen, leader) =>
        {
            catch_up::next_step(seen, memory, leader, Reason::CatchUp)
        }
        _ if can_rewind(seen, control) => {
            Decision::act(seen, memory, Reason::RecoverFirst, [Step::Begin(Task::RecoverCrash)])
        }
        _ => start_standby(seen, memory, &view, leader),
    }
}

/// True if the standby failed to start, or did not become consistent in this epoch. Postgres
/// refuses to start if the leader's history left this timeline before the local WAL ends.
fn failed_to_follow(memory: &Memory, epoch: Option<&(NodeName, Epoch)>) -> bool {
    let hung = epoch.is_some() && memory.replica.inconsistent.as_ref() == epoch;
    hung || memory.last_failure(|task| matches!(task, Task::StartStandby { .. })).is_some()
}

/// A standby has restored data, or failed to start or to become consistent. Checks if the WAL that it must replay
/// goes past the position where the leader left its timeline.
fn compare_standby(
    seen: &Observation,
    memory: Memory,
    leader: &NodeName,
    control: &ControlData,
    history: &LeaderHistory,
) -> Decision {
    let (timeline, min_lsn) = control.minimum_recovery.unwrap_or((control.timeline, control.checkpoint));
    let own = if timeline == control.timeline { seen.storage.timelines.own.as_slice() } else { &[] };
    match compare_histories(timeline, min_lsn, false, own, history) {
        // `pg_rewind` needs a server that was stopped cleanly.
        HistoryComparison::Diverged { .. }
            if control.state == ControlState::InArchiveRecovery
                && can_rewind(seen, control)
                && control.replaces.is_none() =>
        {
            Decision::act(seen, memory, Reason::RecoverFirst, [Step::Begin(Task::RecoverCrash)])
        }
        HistoryComparison::Diverged { fork } => {
            handle_divergence(seen, memory, leader, control, history, fork)
        }
        HistoryComparison::Agrees => start_standby(seen, memory, &seen.view(), leader),
    }
}

fn start_standby(seen: &Observation, mut memory: Memory, view: &ClusterView, leader: &NodeName) -> Decision {
    let timeline = match &seen.storage.data {
        DataDirState::Present(control) => control.timeline,
        _ => Timeline::default(),
    };
    let upstream = upstream::source(seen, &memory, view, leader, timeline);
    // The standby may replay more WAL than was compared, so compare again later.
    memory.intent = None;
    memory.replica.same_history = None;
    let steps = [Step::Begin(Task::StartStandby { upstream })];
    Decision::act(seen, memory, Reason::Follow(leader.clone()), steps)
}

/// True if the leader has completed a checkpoint on its timeline.
fn has_leader_checkpoint(view: &ClusterView, leader: &NodeName) -> bool {
    view.members.get(leader).is_some_and(|member| !member.checkpoint_pending)
}

fn can_rewind(seen: &Observation, control: &ControlData) -> bool {
    seen.me.repair.rewind && control.rewindable
}

/// True if the sync record names this node, and another leader than `leader`. Each leader writes its own
/// record first. So the key may have been written by hand, and a repair could remove acknowledged commits.
pub(super) fn may_have_commits_that_leader_lacks(seen: &Observation, leader: &NodeName) -> bool {
    candidate::sync_record(seen, &seen.view()).is_some_and(|record| {
        candidate::is_in_record(record, seen.me.name.as_str())
            && !candidate::is_leader_in_record(record, leader.as_str())
    })
}

/// The local WAL is not part of the leader's history. Rewinds, or clones again if that is allowed.
fn handle_divergence(
    seen: &Observation,
    mut memory: Memory,
    leader: &NodeName,
    control: &ControlData,
    history: &LeaderHistory,
    fork: Lsn,
) -> Decision {
    if may_have_commits_that_leader_lacks(seen, leader) {
        return Decision::wait(seen, memory, Reason::LeaderMayLackCommits(leader.clone()));
    }
    let because = Reason::Diverged { fork, timeline: control.wal_end_timeline() };
    if !history.settled {
        // A standby leader never writes a checkpoint, so the partner's primary must be the source.
        if crate::partner::followed_primary(seen).is_some_and(|primary| primary.timeline == history.timeline)
        {
            memory.partner.fork = Some(fork);
        }
        return read_leader_history(seen, memory, leader, Reason::WaitForLeaderCheckpoint(leader.clone()));
    }
    // A rewind would destroy the restored data. After an undo, no other copy of them exists.
    if control.replaces.is_some() {
        let because = Reason::RestoreTakenBack(leader.clone());
        return bootstrap::reclone(seen, memory, leader, RemovalReason::FailedRestore, because);
    }
    // `pg_rewind` compares timeline numbers. If they are equal, it changes nothing and reports
    // success.
    let same_number = control.wal_end_timeline() == history.timeline;
    if can_rewind(seen, control) && !same_number {
        return rewind(seen, memory, leader, because, 1);
    }
    if seen.me.repair.when_diverged {
        return bootstrap::reclone(seen, memory, leader, RemovalReason::Diverged, because);
    }
    let why = if same_number {
        "this node and the leader have each created a timeline with the same ID, which pg_rewind cannot tell apart; reinitialize this node by name (matriarchctl reinit) to clone it again"
    } else if seen.me.repair.rewind {
        "histories diverged, and pg_rewind needs wal_log_hints or data checksums; reinitialize this node by name (matriarchctl reinit) to clone it again"
    } else {
        "histories diverged, and use_pg_rewind is off; switch it on, or reinitialize this node by name (matriarchctl reinit)"
    };
    // Remember the result: after a run as a standby, the files would no longer show it.
    memory.replica.diverged = Some((leader.clone(), history.epoch, fork));
    Decision::wait(seen, memory, Reason::CannotRejoin(String::from(why)))
}

/// A rewind was interrupted. Repeats it from the current leader, or clones again if that is
/// allowed.
pub fn resume_rewind(seen: &Observation, memory: Memory, leader: &NodeName) -> Decision {
    let view = seen.view();
    if !leader_takes_writes(&view, leader) || !has_leader_checkpoint(&view, leader) {
        return Decision::wait(seen, memory, Reason::WaitForLeaderCheckpoint(leader.clone()));
    }
    if seen.postgres.process != ProcessState::Gone {
        // Another process started this server. It must not run on half-rewound data.
        return step_down::step_down(seen, memory, Reason::UnfinishedDataDir(Unfinished::Rewind));
    }
    rewind(seen, memory, leader, Reason::UnfinishedDataDir(Unfinished::Rewind), 2)
}

/// Runs `pg_rewind`. After two failed rewinds it catches up by pages, or after `max_failures` it clones, if that is
/// allowed. The first clone does not wait. If a rewind or clone from this leader failed recently, it waits first.
fn rewind(
    seen: &Observation,
    memory: Memory,
    leader: &NodeName,
    because: Reason,
    max_failures: u32,
) -> Decision {
    let failed = memory.last_failure(is_rejoin).cloned();
    let is_intact = matches!(seen.storage.data, DataDirState::Present(_));
    if seen.me.repair.by_pages && failed.as_ref().is_some_and(|failure| catch_up::follows(failure, is_intact))
    {
        return catch_up::next_step(seen, memory, leader, because);
    }
    let clones = |failed: &&Failure| {
        let last = matches!(failed.task, Task::Rewind { .. });
        let allowed = seen.me.repair.after_failed_rewind || seen.me.repair.when_diverged;
        last && failed.rewinds >= max_failures && allowed && !seen.me.repair.by_pages
    };
    let clone = failed.as_ref().filter(clones);
    let at_once = clone.is_some_and(Failure::is_of_rewinds_only);
    let waits = |failed: &&Failure| seen.now < failed.again && failed.is_of_joining(leader) && !at_once;
    if let Some(failure) = failed.as_ref().filter(waits) {
        let because = Reason::RejoinFailed(failure.what.clone());
        return Decision::wait(seen, memory, because).wake_by(failure.again);
    }
    if clone.is_some() {
        return bootstrap::reclone(seen, memory, leader, RemovalReason::FailedRewind, because);
    }
    Decision::act(seen, memory, because, [Step::Begin(Task::Rewind { from: leader.clone() })])
}
