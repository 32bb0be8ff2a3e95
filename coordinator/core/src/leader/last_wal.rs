//! Fails over after a crash of Postgres, without the loss of a byte: the leader sends the WAL that a standby
//! lacks, and releases the lease when that standby has replayed it. The old primary then follows without
//! `pg_rewind` (docs/src/design.md#last-wal).

use alloc::string::{String, ToString};
use core::time::Duration;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, Lsn, PeerAnswer, PostgresState, SyncState, Timeline};

use crate::decision::Decision;
use crate::election::candidates;
use crate::election::old_copy::{self, WalComparison};
use crate::leader::crash;
use crate::memory::Memory;
use crate::observation::Observation;
use crate::obstacle::Obstacle;
use crate::peers;
use crate::postgres::{ControlData, ControlState, DataDirState};
use crate::reason::Reason;
use crate::step::Step;
use crate::step_down::give_up;
use crate::sync::{candidate, client_gate, primary};
use crate::task::Task;

/// How long a failover takes without the replay of WAL: 0.4 s on an idle server, and 1 s on a busy one.
const FAILOVER_TIME: Duration = Duration::from_millis(750);
/// A server that keeps clients out after its recovery must also catch its standbys up, stop, and start again. It serves
/// this many times later.
const CLOSED_RESTART_FACTOR: u32 = 4;
/// How long to wait for the end of the local WAL. The daemon reads it when the last process has ended.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for that end, or for a standby, if a failover without the last WAL would lose commits.
pub const LAST_WAL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for other members when one can take over. Their host may be dead.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause before a member that is late is asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The most WAL that is sent, in bytes.
const MAX_SIZE: u64 = 256 << 20;
const END_UNKNOWN: &str = "its end was not found, so it may be damaged";

/// Takes the next step of the failover. Returns `None` if Postgres is restarted in place, or the ordinary rules
/// decide. With `must_leave`, a standby is preferred even to a short restart.
pub fn fail_over(
    seen: &Observation,
    memory: &Memory,
    control: &ControlData,
    must_leave: bool,
) -> Option<Decision> {
    let recovery_time = crash::estimated_recovery_time(control);
    let restart_time = match must_leave {
        true => Duration::MAX,
        false if client_gate::must_close(seen) => recovery_time.saturating_mul(CLOSED_RESTART_FACTOR),
        false => recovery_time,
    };
    if !control.has_crashed_as_primary()
        || restart_time <= FAILOVER_TIME
        || !seen.store.reachable
        || peers::no_member_to_ask(seen)
    {
        return None;
    }
    let sent = memory.leader.sent_wal.as_ref();
    let since = peers::stopped_at(seen).max(sent.map(|sent| sent.at).unwrap_or_default());
    let successor =
        control.end.and_then(|end| Some((end, successor(seen, control.wal_end_timeline(), end)?)));
    let unasked = peers::without_recent_answer(seen, &seen.view(), since);
    let is_reading = control.end.is_none() && sent.is_none() && seen.postgres.is_reading_wal;
    // Only a synchronous standby has every confirmed commit without the last WAL.
    let is_lossless = primary::mode(seen) != SynchronousMode::Off;
    let until = match &successor {
        _ if is_reading && !is_lossless => Some(since + LAST_WAL_TIMEOUT.min(restart_time)),
        _ if is_reading => Some(since + READ_TIMEOUT),
        _ if unasked.is_empty() => None,
        Some((end, (_, answer))) if sent.is_none() || answer.wal_at_least() >= *end => {
            Some(since + LATE_ANSWER_TIMEOUT)
        }
        _ => Some(since + READ_TIMEOUT),
    };
    if let Some(until) = until.filter(|until| seen.now < *until) {
        let decision =
            Decision::act(seen, memory.clone(), Reason::ChooseSuccessor, peers::ask(seen, unasked));
        return Some(decision.wake_by(until));
    }
    let why = match (successor, sent) {
        (Some((end, (_, answer))), None) if is_slower(control, end, answer, restart_time) => return None,
        (Some((end, (name, answer))), _) if answer.wal_at_least() >= end => {
            return Some(release_for(seen, memory, name));
        }
        (Some((end, successor)), None) => return Some(send(seen, memory, successor, end)),
        // It is not sent to a second standby, because it may be what crashes a server.
        (_, Some(sent)) => {
            sent.failure.clone().unwrap_or_else(|| String::from("the standby that got it is gone"))
        }
        (None, None) if control.end.is_none() => String::from(END_UNKNOWN),
        (None, None) => String::from("no standby can take it"),
    };
    let leaves = must_leave || (is_lossless && restart_time > crash::MAX_RESTART_TIME);
    (leaves && candidates::has_candidate(seen)).then(|| {
        last_attempt(seen, memory, control)
            .unwrap_or_else(|| give_up(seen, memory.clone(), Reason::WithoutLastWal(why)))
    })
}

fn send(seen: &Observation, memory: &Memory, (to, answer): (NodeName, &PeerAnswer), end: Lsn) -> Decision {
    let task = Task::SendWal { to: to.clone(), start: answer.wal_at_least(), end };
    Decision::act(seen, memory.clone(), Reason::SendLastWal(to), [Step::Begin(task)])
}

/// True if confirmed commits may be only in the WAL of this primary.
fn is_only_copy(seen: &Observation) -> bool {
    primary::mode(seen) == SynchronousMode::Off || leads_alone(seen, &seen.view())
}

/// Returns the control data if a leader that gives up for this reason must hand over its WAL first: its server has
/// failed, but neither its disk, nor its data, nor its right to lead.
pub fn owed<'a>(seen: &'a Observation, because: &Reason) -> Option<&'a ControlData> {
    let DataDirState::Present(control) = &seen.storage.data else { return None };
    let has_failed = matches!(because, Reason::PrimarySilent | Reason::CannotStart(_));
    let is_own_wal = !control.ran_as_standby() && !control.backup_label && !control.recovery_signal;
    (has_failed && is_own_wal && !seen.storage.disk.hangs && is_only_copy(seen)).then_some(control)
}

/// Takes the next step of a stopped primary that does not start again. `None` if it can only release the lease.
pub fn before_release(seen: &Observation, memory: &Memory, control: &ControlData) -> Option<Decision> {
    fail_over(seen, memory, control, true).or_else(|| last_attempt(seen, memory, control))
}

/// Returns what a stopped primary does before it releases the lease although no standby has all of its WAL. Without a
/// synchronous standby only this WAL has the last commits, so it sends the WAL, or waits for a standby that is late.
pub fn last_attempt(seen: &Observation, memory: &Memory, control: &ControlData) -> Option<Decision> {
    let view = seen.view();
    let is_possible = !control.ran_as_standby() && seen.store.reachable;
    let end = control.required_position().filter(|_| is_possible && is_only_copy(seen))?;
    match last_resort(seen, control) {
        Some((name, answer)) if answer.wal_at_least() >= end => return Some(release_for(seen, memory, name)),
        _ if memory.leader.sent_wal.is_some() => return None,
        Some(successor) => return Some(send(seen, memory, successor, end)),
        None => {}
    }
    // A server that has missed one status query has the state `unknown`.
    let is_late = |name: &NodeName| match candidates::obstacle_of_peer(seen, &view, name, true) {
        Some(Obstacle::NotRunning(state)) => state == PostgresState::Unknown,
        Some(obstacle) => matches!(obstacle, Obstacle::NotAsked | Obstacle::Unreachable),
        None => !peers::answered_recently(seen, name),
    };
    let mut others = view.members.iter().filter(|(name, member)| **name != seen.me.name && !member.shutdown);
    let waits = seen.now < peers::stopped_at(seen) + LAST_WAL_TIMEOUT
        && others.any(|(name, member)| member.api_url.is_some() && is_late(name));
    waits.then(|| {
        Decision::act(seen, memory.clone(), Reason::WaitForCandidate, peers::ask_again(seen, POLL_INTERVAL))
            .wake_by(seen.now + POLL_INTERVAL)
    })
}

/// Returns what comes before a restart in place, if anything. Crash recovery ends in silence where the WAL is
/// damaged or cut off, so the server starts only if no member has more of its WAL.
pub fn compare_before_restart(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let DataDirState::Present(control) = &seen.storage.data else { return None };
    let (view, since) = (seen.view(), peers::stopped_at(seen));
    let unasked = peers::without_recent_answer(seen, &view, since);
    let is_reading = seen.postgres.is_reading_wal;
    let until = since + if is_reading { LAST_WAL_TIMEOUT } else { READ_TIMEOUT };
    let member = match old_copy::compare(seen, &view, since) {
        WalComparison::Incomplete(Obstacle::OldCopy { member, .. }) if is_reading && seen.now < until => {
            member
        }
        WalComparison::Incomplete(obstacle) => {
            let because = match control.end.is_some() || control.state == ControlState::ShutDown {
                true => Reason::LeaseWithoutRight(obstacle),
                false => Reason::WithoutLastWal(String::from(END_UNKNOWN)),
            };
            return Some(give_up(seen, memory.clone(), because));
        }
        WalComparison::Waiting(member) => member,
        WalComparison::Complete => match awaited_witness(seen, &view, control) {
            Some(member) if seen.now < since + LAST_WAL_TIMEOUT => {
                let step = peers::ask_again(seen, POLL_INTERVAL);
                let decision = Decision::act(seen, memory.clone(), Reason::CompareWal(member), step);
                return Some(decision.wake_by(seen.now + POLL_INTERVAL));
            }
            _ => unasked.first()?.clone(),
        },
    };
    (seen.now < until).then(|| {
        Decision::act(seen, memory.clone(), Reason::CompareWal(member), peers::ask(seen, unasked))
            .wake_by(until)
    })
}

/// Returns a synchronous standby if none has answered since the crash. Damage in the last WAL can look like its end,
/// and only they can tell.
fn awaited_witness(seen: &Observation, view: &ClusterView, control: &ControlData) -> Option<NodeName> {
    let record =
        candidate::sync_record(seen, view).filter(|_| control.state == ControlState::InProduction)?;
    let mut standbys = view.members.iter().filter(|(name, member)| {
        **name != seen.me.name && member.api_url.is_some() && candidate::is_in_record(record, name.as_str())
    });
    let has_witness = standbys.clone().any(|(name, _)| peers::answered_recently(seen, name));
    standbys.next().filter(|_| !has_witness).map(|(name, _)| name.clone())
}

/// True for the reasons that [`fail_over`] gives. None of its steps needs the data directory for itself.
pub const fn is_failover(because: &Reason) -> bool {
    matches!(
        because,
        Reason::ChooseSuccessor
            | Reason::SendLastWal(_)
            | Reason::CandidateReady(_)
            | Reason::WithoutLastWal(_)
    )
}

/// Returns the member that is to lead with the WAL up to `end`, and its answer. One that has it already comes
/// first, unless its disk is full, or it is unfit or delayed.
pub fn successor(seen: &Observation, timeline: Timeline, end: Lsn) -> Option<(NodeName, &PeerAnswer)> {
    best_member(seen, timeline, end, |answer| !answer.limits.disk_full && !answer.replay.delayed)
}

/// Returns the member for [`last_attempt`], even one that may be slow to replay the WAL.
pub fn last_resort<'a>(seen: &'a Observation, control: &ControlData) -> Option<(NodeName, &'a PeerAnswer)> {
    best_member(seen, control.wal_end_timeline(), control.required_position()?, |_| true)
}

fn best_member(
    seen: &Observation,
    timeline: Timeline,
    end: Lsn,
    may_receive: fn(&PeerAnswer) -> bool,
) -> Option<(NodeName, &PeerAnswer)> {
    let mut view = ClusterView::clone(&seen.view());
    if leads_alone(seen, &view) {
        view.sync = None;
    }
    let can_take_it = |(name, answer): &(NodeName, &PeerAnswer)| {
        let missing = end.ahead_of(answer.wal_at_least());
        let can_receive = answer.matriarch && may_receive(answer);
        peers::answered_recently(seen, name) && (missing == 0 || (can_receive && missing <= MAX_SIZE))
    };
    let successors = candidates::successors(seen, &view, timeline, end).into_iter().filter(can_take_it);
    successors.min_by_key(|(_, answer)| {
        (
            answer.limits.disk_full,
            crate::fitness::defect(answer),
            answer.replay.delayed,
            answer.wal_at_least() < end,
        )
    })
}

/// True if the sync record lets only this node lead.
fn leads_alone(seen: &Observation, view: &ClusterView) -> bool {
    let is_certain = seen.store.restored.is_none()
        && !primary::is_view_stale(seen, view)
        && !primary::is_write_pending(seen, view);
    let is_alone = primary::own_record(seen, view).is_some_and(|record| record.value.standbys.is_empty());
    primary::mode(seen) != SynchronousMode::Off && is_certain && is_alone
}

/// True if the standby needs longer to replay the WAL up to `end` than this server needs to restart.
fn is_slower(control: &ControlData, end: Lsn, answer: &PeerAnswer, restart_time: Duration) -> bool {
    let to_recover = end.ahead_of(answer.replayed.unwrap_or(answer.wal_at_least()));
    crash::estimated_recovery_time(&ControlData { to_recover, ..*control }) + FAILOVER_TIME >= restart_time
}

/// Releases the lease for a member that has all WAL. If this leader went on alone, it names that member in the
/// sync record first.
fn release_for(seen: &Observation, memory: &Memory, name: NodeName) -> Decision {
    let view = seen.view();
    let write_sync = primary::own_record(seen, &view).filter(|_| leads_alone(seen, &view)).map(|record| {
        let sync = SyncState { standbys: [name.to_string()].into(), quorum: 0, ..record.value.clone() };
        Step::WriteSync { sync, guard: Some(record.revision) }
    });
    let mut decision = give_up(seen, memory.clone(), Reason::CandidateReady(name));
    decision.steps.splice(0..0, write_sync);
    decision
}
