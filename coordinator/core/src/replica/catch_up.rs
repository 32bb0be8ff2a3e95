//! The steps after streaming and `pg_rewind`, with `matriarch.catch_up`: the WAL of another member, a catch-up by
//! pages, and a full copy (docs/src/design.md#damage). Also the repair of damaged pages.

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::Moment;

use crate::decision::Decision;
use crate::failure::{Failure, is_rejoin};
use crate::memory::Memory;
use crate::observation::{Observation, RemovedWal};
use crate::postgres::{DataDirState, ProcessState};
use crate::reason::Reason;
use crate::replica::history::{leader_history, leader_serves};
use crate::step::Step;
use crate::task::{RemovalReason, StopMode, Task};
use crate::{bootstrap, overwrite, step_down};

/// How long replay may stand still before the WAL counts as lost.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(1);
/// The same if the archive or another member may deliver it.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between two questions to the leader about the WAL of a standby that is not consistent.
const READ_PAUSE: Duration = Duration::from_secs(10);
/// A rewind is cheaper, so it is tried this often first.
const REWINDS: u32 = 2;
/// A full copy follows after this many failed catch-ups. They take turns among the sources.
pub(super) const CATCH_UPS: u32 = 3;

/// Returns the WAL that this running standby needs, if the leader has removed it.
pub fn removed_wal<'a>(seen: &'a Observation, leader: &NodeName) -> Option<&'a RemovedWal> {
    let (running, _) = seen.standby()?;
    let removed = leader_history(seen, &seen.view(), leader)?.removed_wal.as_ref()?;
    (seen.me.repair.by_pages && running.wal_end.at_least() < removed.until).then_some(removed)
}

/// Returns when this standby stops waiting for WAL that the leader has removed. One whose replay is paused or delayed
/// keeps its old data on purpose, and waits for ever.
pub fn wait_for_wal(seen: &Observation, memory: &mut Memory, leader: &NodeName) -> Option<Moment> {
    let before = memory.replica.waits_for_wal.take();
    let ((running, standby), view) = (seen.standby()?, seen.view());
    removed_wal(seen, leader)?;
    // The history of a standby leader is never compared.
    let key = view.leader.as_ref().map(|key| (leader.clone(), key.epoch));
    let agrees = memory.replica.same_history == key || seen.settings.standby_cluster.is_some();
    let stays = standby.paused || standby.delayed || !seen.me.tags.may_stream();
    if stays || !agrees || !leader_serves(&view, leader) {
        return None;
    }
    let position = running.wal_end.at_least();
    let since = before.filter(|(_, at)| *at == position).map_or(seen.now, |(since, _)| since);
    memory.replica.waits_for_wal = Some((since, position));
    let follows_leader = seen.postgres.upstream.as_ref().is_some_and(|it| it.member.as_ref() == Some(leader));
    let blockers = seen.postgres.blockers;
    let has_other_way = blockers.may_read_archive || blockers.has_blocking_readers || !follows_leader;
    Some(since + if has_other_way { DELIVERY_TIMEOUT } else { REPLAY_TIMEOUT })
}

/// Waits for a standby that has not become consistent since `started`. If that takes long, the leader is asked whether
/// it has the WAL that is missing here. If it has not, and none arrives from elsewhere, the standby is stopped for a
/// repair, or the operator is told.
pub fn wait_for_consistency(
    seen: &Observation,
    mut memory: Memory,
    leader: &NodeName,
    started: Moment,
) -> Decision {
    let (view, first_read) = (seen.view(), started + DELIVERY_TIMEOUT);
    if !leader_serves(&view, leader) || !seen.me.tags.may_stream() {
        return Decision::wait(seen, memory, Reason::StartingHere);
    }
    if seen.now < first_read {
        memory.replica.waits_for_wal = None;
        return Decision::wait(seen, memory, Reason::StartingHere).wake_by(first_read);
    }
    let removed = leader_history(seen, &view, leader).and_then(|history| history.removed_wal.as_ref());
    let before = memory.replica.waits_for_wal;
    memory.replica.waits_for_wal =
        removed.map(|wal| before.filter(|(_, at)| *at == wal.from).unwrap_or((seen.now, wal.from)));
    let is_lost =
        memory.replica.waits_for_wal.is_some_and(|(since, _)| seen.now.since(since) >= DELIVERY_TIMEOUT);
    if is_lost && (seen.me.repair.by_pages || may_clone(seen)) {
        memory.replica.must_catch_up = view.leader.as_ref().map(|key| (leader.clone(), key.epoch));
        let because = if seen.me.repair.by_pages { Reason::CatchUp } else { wal_is_gone() };
        return step_down::stop(seen, memory, because, StopMode::Fast);
    }
    let because = if is_lost { wal_is_gone() } else { Reason::StartingHere };
    let again = memory.replica.history_read.map_or(seen.now, |(at, _)| at + READ_PAUSE);
    if seen.now < again {
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    memory.replica.history_read = Some((seen.now, view.revision));
    Decision::act(seen, memory, because, [Step::ReadLeaderHistory(leader.clone())])
        .wake_by(seen.now + READ_PAUSE)
}

fn wal_is_gone() -> Reason {
    Reason::CannotRejoin("this standby needs WAL to become consistent that the leader has removed".into())
}

/// True if the data are a rewound directory or another copy whose recovery has not begun, and Patroni's settings allow
/// a new copy after a failed rewind.
fn may_clone(seen: &Observation) -> bool {
    matches!(&seen.storage.data, DataDirState::Present(control) if control.backup_label)
        && (seen.me.repair.after_failed_rewind || seen.me.repair.when_diverged)
}

/// Decides for a standby that was stopped because its WAL is gone.
pub fn after_lost_wal(seen: &Observation, memory: &Memory, leader: &NodeName) -> Option<Decision> {
    if memory.replica.must_catch_up != Some((leader.clone(), seen.view().leader.as_ref()?.epoch)) {
        return None;
    }
    if seen.me.repair.by_pages {
        return Some(next_step(seen, memory.clone(), leader, Reason::CatchUp));
    }
    may_clone(seen)
        .then(|| bootstrap::reclone(seen, memory.clone(), leader, RemovalReason::FailedRewind, wal_is_gone()))
}

/// True if a crashed primary that has diverged tries a catch-up before a rewind.
pub fn is_faster(seen: &Observation, memory: &Memory) -> bool {
    seen.me.repair.by_pages && seen.storage.disk.has_much_wal && memory.last_failure(is_rejoin).is_none()
}

/// True if a catch-up or a full copy follows this failure of a diverged server. After a failed copy, it all begins
/// again. `is_intact` is true if no repair has changed the files.
pub fn follows(failure: &Failure, is_intact: bool) -> bool {
    match failure.task {
        Task::Rewind { .. } => failure.rewinds >= REWINDS,
        Task::CatchUp { .. } => failure.rewinds > 0 || !is_intact,
        _ => false,
    }
}

/// Catches up by pages, or makes a full copy if that keeps failing.
pub fn next_step(seen: &Observation, memory: Memory, leader: &NodeName, because: Reason) -> Decision {
    let view = seen.view();
    if seen.postgres.process != ProcessState::Gone {
        return step_down::step_down(seen, memory, because);
    }
    if !leader_serves(&view, leader) {
        return Decision::wait(seen, memory, Reason::LeaderNotReady(leader.clone()));
    }
    if let Some(failure) = memory.failure_in_backoff(seen.now, is_rejoin) {
        let (again, because) = (failure.again, Reason::RejoinFailed(failure.what.clone()));
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    let failure = memory.last_failure(|task| matches!(task, Task::CatchUp { .. }));
    if failure.is_some_and(|failure| (failure.times - failure.rewinds) % (CATCH_UPS + 1) == CATCH_UPS) {
        return bootstrap::reclone(seen, memory, leader, RemovalReason::FailedCatchUp, because);
    }
    let (from, _) = bootstrap::clone_source(seen, &memory, &view, leader);
    Decision::act(seen, memory, because, [Step::Begin(Task::CatchUp { leader: leader.clone(), from })])
}

/// Replaces the damaged pages of a standby that streams. It stays in the sync record, so commits wait for its restart
/// rather than go on without a standby. An operation may rely on it, so the repair waits for that.
pub fn repair_pages(seen: &Observation, memory: &Memory, leader: &NodeName) -> Option<Decision> {
    let ((_, standby), view) = (seen.standby()?, seen.view());
    let is_wanted = seen.me.repair.by_pages && seen.storage.disk.has_repairable_pages;
    let is_busy = view.open_operation().is_some_and(|open| open.waits_until().is_none())
        || view.failover.is_some()
        || overwrite::other_holder(seen, memory).is_some();
    let in_backoff =
        memory.failure_in_backoff(seen.now, |task| matches!(task, Task::RepairPages { .. })).is_some();
    let is_possible = standby.streaming && !standby.paused && seen.store.reachable;
    if !is_wanted || !is_possible || is_busy || in_backoff {
        return None;
    }
    let task = Task::RepairPages { leader: leader.clone(), upstream: seen.postgres.upstream.clone() };
    Some(Decision::act(seen, memory.clone(), Reason::RepairPages, [Step::Begin(task)]))
}
