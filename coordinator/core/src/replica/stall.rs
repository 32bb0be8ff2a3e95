//! A standby that makes no progress beside a healthy leader gets the leader's files, whatever the cause
//! (docs/src/design.md#damage).
//!
//! A standby that gets no WAL at all only has an alarm. New files mend no password and no network.

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::Moment;

use crate::decision::Decision;
use crate::memory::{Memory, StallMemory};
use crate::observation::{JobOutcome, Observation};
use crate::postgres::{DataDirState, ProcessState};
use crate::reason::Reason;
use crate::replica::catch_up::CATCH_UPS;
use crate::replica::history::leader_serves;
use crate::replica::rejoin::may_have_commits_that_leader_lacks;
use crate::step::Step;
use crate::task::{RemovalReason, StopMode, Task};
use crate::{bootstrap, overwrite, step_down};

/// How long replay may stand still. The time doubles with each repair that has failed.
const PATIENCE: Duration = Duration::from_secs(15);
/// A single failed recovery may have a cause that passes.
const FAILED_RECOVERIES: u32 = 2;
/// With fewer free bytes, a standby that stands still has no room for its WAL.
const MIN_WAL_ROOM: u64 = 64 << 20;

/// Updates the memory from a new observation.
pub fn update(memory: &mut StallMemory, seen: &Observation) {
    let is_repair = |ended: &&JobOutcome| matches!(ended.task, Task::CatchUp { .. } | Task::Reclone { .. });
    if let Some(ended) = seen.jobs.ended.as_ref().filter(is_repair) {
        let has_failed = ended.failure.is_some();
        let failures = if has_failed { memory.failures.saturating_add(1) } else { 0 };
        *memory = StallMemory {
            failures,
            failed_at: has_failed.then_some(ended.at),
            is_repaired: !has_failed,
            ..StallMemory::default()
        };
    }
    memory.is_due &= !seen.holds_lease();
    let Some((_, standby)) = seen.standby() else { return };
    let view = seen.view();
    let is_behind = view.leader_member().and_then(|leader| leader.wal.xlog_location) > Some(standby.replayed);
    let has_moved = memory.stands_at.is_none_or(|(_, at)| at < standby.replayed);
    if standby.streaming && (!is_behind || (has_moved && memory.stands_at.is_some())) {
        memory.is_repaired = false;
        // A damaged standby can stream, and its repair is still due.
        if !seen.storage.disk.has_damaged_files && seen.jobs.running.is_none() {
            *memory = StallMemory::default();
        }
    }
    if has_moved || !is_behind {
        // After a crash it replays the same WAL again, which is no progress.
        memory.stands_at = is_behind.then_some((seen.now, standby.replayed));
    }
}

/// Stops a server that needs the files of the leader. One whose replay is paused or delayed keeps its old data on
/// purpose.
pub fn stop_for_repair(seen: &Observation, memory: &Memory, leader: &NodeName) -> Option<Decision> {
    let standby = seen.standby().map(|(_, standby)| standby);
    if standby.is_some_and(|standby| standby.paused || standby.delayed) || !may_repair(seen, memory, leader) {
        return None;
    }
    // It can confirm commits until its turn comes.
    if standby.is_some_and(|standby| standby.streaming) && overwrite::other_holder(seen, memory).is_some() {
        return None;
    }
    let (disk, stall) = (&seen.storage.disk, &memory.replica.stall);
    // Without a session, pages cannot be replaced one by one.
    let has_bad_page = seen.postgres.blockers.has_damaged_catalog || disk.has_repairable_pages;
    let is_damaged =
        (disk.has_damaged_files && !is_leader_damaged(seen)) || (standby.is_none() && has_bad_page);
    let because = match is_damaged {
        true if stall.failed_at.is_none() || has_waited(seen, stall, stall.failed_at) => Reason::CatchUp,
        _ if is_stuck(seen, stall) => Reason::Stalled,
        _ => return None,
    };
    let mut memory = memory.clone();
    memory.replica.stall.is_due = true;
    Some(step_down::stop(seen, memory, because, StopMode::Fast))
}

/// Begins the next repair of a stopped server: three catch-ups, and then a full copy. The server is started again
/// between them, because the operator may have mended the cause.
pub fn repair(seen: &Observation, memory: &Memory, leader: &NodeName) -> Option<Decision> {
    let stall = &memory.replica.stall;
    let cannot_start = seen.postgres.blockers.failed_recoveries >= FAILED_RECOVERIES && !stall.is_repaired;
    let lacks_control = matches!(seen.storage.data, DataDirState::Damaged(_));
    let is_wanted = stall.is_due || cannot_start || lacks_control;
    if !is_wanted || seen.postgres.process != ProcessState::Gone || !may_repair(seen, memory, leader) {
        return None;
    }
    let memory = memory.clone();
    if let Some(failure) = memory.failure_in_backoff(seen.now, crate::failure::is_rejoin) {
        let (again, because) = (failure.again, Reason::RejoinFailed(failure.what.clone()));
        return Some(Decision::wait(seen, memory, because).wake_by(again));
    }
    if stall.failures % (CATCH_UPS + 1) == CATCH_UPS {
        return Some(bootstrap::reclone(seen, memory, leader, RemovalReason::FailedCatchUp, Reason::Stalled));
    }
    let (from, _) = bootstrap::clone_source(seen, &memory, &seen.view(), leader);
    let because = if seen.storage.disk.has_damaged_files { Reason::CatchUp } else { Reason::Stalled };
    Some(Decision::act(seen, memory, because, [Step::Begin(Task::CatchUp { leader: leader.clone(), from })]))
}

fn may_repair(seen: &Observation, memory: &Memory, leader: &NodeName) -> bool {
    seen.me.repair.by_pages
        && seen.store.reachable
        && leader_serves(&seen.view(), leader)
        && !may_have_commits_that_leader_lacks(seen, leader)
        && memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Stop(_))).is_none()
}

fn is_leader_damaged(seen: &Observation) -> bool {
    seen.view().leader_member().and_then(|it| it.unfit.as_ref()).is_some_and(|it| it.defect.is_damage())
}

/// True if the server has WAL that it cannot replay, or no room for more. If a repair has not helped, the cause is not
/// in the files.
fn is_stuck(seen: &Observation, stall: &StallMemory) -> bool {
    let streams = seen.standby().is_some_and(|(_, standby)| standby.streaming);
    let since = stall.stands_at.map(|(since, _)| since);
    (seen.postgres.blockers.has_invalid_wal || (has_no_room(seen) && !streams))
        && seen.me.tags.may_stream()
        && !stall.is_repaired
        && has_waited(seen, stall, since)
}

/// True if the files are wrong or cannot be recovered. On a full disk, only room may be missing.
pub fn is_broken(seen: &Observation) -> bool {
    seen.storage.disk.has_damaged_files
        || (seen.postgres.blockers.failed_recoveries >= FAILED_RECOVERIES && !has_no_room(seen))
}

fn has_no_room(seen: &Observation) -> bool {
    let disk = &seen.storage.disk;
    disk.full || disk.wal.is_some_and(|wal| wal.free < MIN_WAL_ROOM)
}

fn has_waited(seen: &Observation, stall: &StallMemory, since: Option<Moment>) -> bool {
    since.is_some_and(|since| seen.now.since(since) >= PATIENCE * (1 << stall.failures.min(6)))
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{Initialize, Lsn, PostgresState, StatusRecord, SystemId};

    use super::*;
    use crate::sample::{self, name};

    fn standby() -> Observation {
        let mut view = sample::view(StatusRecord::default());
        let leader = view.members.entry(name("n1")).or_default();
        (leader.role, leader.wal.xlog_location) = ("primary".into(), Some(Lsn(1 << 30)));
        (leader.state, leader.conn_url) =
            (PostgresState::Running.into(), Some("postgres://n1:5432/postgres".into()));
        view.initialize = Initialize::Done(SystemId(1));
        let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
        seen.me.repair.by_pages = true;
        seen.postgres.running.as_mut().unwrap().standby.as_mut().unwrap().streaming = false;
        seen
    }

    fn end(seen: &Observation, memory: &mut Memory, task: Task, failure: Option<&str>) {
        let mut seen = seen.clone();
        seen.jobs.ended =
            Some(JobOutcome { task, at: seen.now, failure: failure.map(Into::into), stop_refused: None });
        update(&mut memory.replica.stall, &seen);
    }

    #[test]
    fn a_standby_is_stopped_only_if_it_has_wal_that_it_cannot_replay() {
        let (mut seen, mut memory) = (standby(), Memory::default());
        update(&mut memory.replica.stall, &seen);
        let stops = |seen: &Observation| stop_for_repair(seen, &memory, &name("n1")).is_some();
        seen.postgres.blockers.has_invalid_wal = true;
        assert!(!stops(&seen));
        seen.now = seen.now + PATIENCE;
        assert!(stops(&seen));
        seen.postgres.blockers.has_invalid_wal = false;
        assert!(!stops(&seen), "a wrong password is left to the operator");
        seen.storage.disk.full = true;
        assert!(stops(&seen));
        seen.postgres.running.as_mut().unwrap().standby.as_mut().unwrap().delayed = true;
        assert!(!stops(&seen));
    }

    #[test]
    fn a_full_copy_follows_three_catch_ups_and_a_useless_repair_is_not_repeated() {
        let (mut seen, mut memory) = (standby(), Memory::default());
        (seen.postgres.process, seen.postgres.running) = (ProcessState::Gone, None);
        seen.postgres.blockers.failed_recoveries = FAILED_RECOVERIES;
        let mut copies = Vec::new();
        while let Some(Step::Begin(task)) =
            repair(&seen, &memory, &name("n1")).and_then(|mut it| it.steps.pop())
        {
            copies.push(matches!(task, Task::Reclone { .. }));
            end(&seen, &mut memory, task, (copies.len() < 5).then_some("refused"));
        }
        assert_eq!(copies, [false, false, false, true, false]);
    }
}
