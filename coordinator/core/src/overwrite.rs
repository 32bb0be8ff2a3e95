//! Lets one member at a time overwrite or replace its data, and protects the last copy beside the leader's
//! (docs/src/design.md#damage). Every decision passes [`check`], so no rule can begin such a task on its own.
//!
//! The lock has no lease, so it outlasts a restart of its holder. It ends when the holder is whole again, is gone, or
//! cannot be repaired. In the last two cases the holder is no copy, so the next one may be the last.

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Defect, Member, Moment};

use crate::decision::Decision;
use crate::memory::{Memory, OverwriteMemory};
use crate::observation::Observation;
use crate::postgres::{DataDirState, Unfinished};
use crate::reason::Reason;
use crate::replica::stall;
use crate::step::Step;
use crate::task::{RemovalReason, Task};
use crate::{bootstrap, failure};

/// How long a holder without a member record keeps the lock. Its daemon may be restarting.
const ABSENCE: Duration = Duration::from_secs(30);
/// After this many failed tries the holder lets others go first: three catch-ups and a full copy.
const TRIES: u32 = 4;
/// The same if its new data have not become consistent in this time.
const RECOVERY_TIME: Duration = Duration::from_secs(3600);
/// After this many failed copies, a member that can never follow with its data is rewound after all.
const COPIES: u32 = 3;

/// What a task does to the local copy of the cluster's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// The old data are gone, and Postgres cannot start until the task has ended.
    Overwrites,
    /// The quarantine keeps what is replaced.
    Replaces,
}

/// Returns `None` if the task leaves the copy alone. Each task is listed, so that a new one must be judged.
fn effect(task: &Task) -> Option<Effect> {
    match task {
        Task::Rewind { .. } | Task::CatchUp { .. } => Some(Effect::Overwrites),
        // These directories are no copy of the cluster.
        Task::Retire {
            removal_reason: RemovalReason::UnfinishedBootstrap | RemovalReason::OtherVersion,
            ..
        } => None,
        Task::Reclone { .. } | Task::Retire { .. } | Task::RepairPages { .. } => Some(Effect::Replaces),
        // These fill an empty directory, or belong to an operation that replaces the data of the whole cluster.
        Task::Initdb
        | Task::CloneRemote
        | Task::CloneFromBackup
        | Task::Clone { .. }
        | Task::ReplaceData { .. }
        | Task::RecordRestore
        | Task::UpgradePrimary
        | Task::AbortUpgrade
        | Task::InstallUpgrade
        // These leave the data usable.
        | Task::FirstStart { .. }
        | Task::StartStandby { .. }
        | Task::RestartInPlace { .. }
        | Task::Promote { .. }
        | Task::Stop(_)
        | Task::KillRemnants
        | Task::SendWal { .. }
        | Task::Checkpoint
        | Task::CopySlots { .. }
        | Task::RecoverCrash
        | Task::Restart { .. }
        | Task::RemoveMember(_) => None,
    }
}

/// True if the task is a try to make the data whole.
fn is_repair(task: &Task) -> bool {
    effect(task).is_some() || failure::is_rejoin(task) || *task == Task::CloneFromBackup
}

/// True if the files show no unfinished repair or copy, and have what they had before one, or all that the leader has.
fn is_intact(seen: &Observation) -> bool {
    let has_all = || {
        let leader = seen.view().leader_member().and_then(|leader| leader.wal.xlog_location);
        seen.standby()
            .zip(leader)
            .is_some_and(|((own, it), end)| it.streaming && own.wal_end.at_least() >= end)
    };
    let has_label = |control: &crate::ControlData| control.backup_label && seen.postgres.running.is_none();
    matches!(&seen.storage.data, DataDirState::Present(control) if !has_label(control))
        && (seen.postgres.catch_up_to.is_none() || has_all())
}

/// Updates the memory from a new observation.
pub fn update(memory: &mut OverwriteMemory, seen: &Observation) {
    let (view, ended) = (seen.view(), seen.jobs.ended.as_ref().filter(|ended| is_repair(&ended.task)));
    let is_repairing = seen.jobs.running.as_ref().is_some_and(|job| is_repair(&job.task));
    if let Some(ended) = ended {
        memory.is_whole &= ended.failure.is_some();
        memory.failures = memory.failures.saturating_add(u32::from(ended.failure.is_some()));
    }
    // The files of a standby do not show if it is consistent. It is once it has answered a query.
    memory.is_whole = match &seen.storage.data {
        DataDirState::NotRead => memory.is_whole,
        DataDirState::Present(control) if is_intact(seen) => {
            memory.is_whole || seen.postgres.running.is_some() || !control.ran_as_standby()
        }
        _ => false,
    };
    if memory.is_whole {
        memory.failures = 0;
    }
    memory.is_usable = memory.is_whole && !is_repairing && !stall::is_broken(seen);
    let holder = view.overwrite_lock.holder.as_ref();
    let is_idle = holder == Some(&seen.me.name) && !is_repairing;
    memory.idle_since = memory.idle_since.or(Some(seen.now)).filter(|_| is_idle);
    let is_absent = seen.store.reachable && holder.is_some_and(|name| !view.members.contains_key(name));
    memory.holder_absent_since = memory.holder_absent_since.or(Some(seen.now)).filter(|_| is_absent);
}

/// Returns the other member that holds the lock, unless it is gone.
pub fn other_holder(seen: &Observation, memory: &Memory) -> Option<NodeName> {
    let view = seen.view();
    let is_gone = |name: &NodeName| {
        view.removed.contains_key(name) || holder_deadline(memory).is_some_and(|at| seen.now >= at)
    };
    view.overwrite_lock.holder.as_ref().filter(|name| **name != seen.me.name && !is_gone(name)).cloned()
}

fn holder_deadline(memory: &Memory) -> Option<Moment> {
    memory.overwrite.holder_absent_since.map(|since| since + ABSENCE)
}

/// Lets the decision begin a task that gives up data only under the lock, and releases the lock afterwards.
pub fn check(seen: &Observation, mut decision: Decision) -> Decision {
    let begun = decision.steps.iter().enumerate().find_map(|(place, step)| match step {
        Step::Begin(task) if effect(task).is_some() => Some((place, task.clone())),
        _ => None,
    });
    let Some((place, task)) = begun else { return unlock_if_done(seen, decision) };
    let view = seen.view();
    let holder = other_holder(seen, &decision.memory).filter(|_| !may_take_over(seen, &view));
    // An interrupted repair has nothing left to give up. The standbys need their leader to become whole.
    let is_interrupted =
        matches!(seen.storage.data, DataDirState::Unfinished(Unfinished::Rewind | Unfinished::CatchUp));
    if let Some(holder) = holder.clone().filter(|_| !is_interrupted && !seen.holds_lease()) {
        decision.steps.remove(place);
        let (because, deadline) = (Reason::WaitToOverwrite(holder), holder_deadline(&decision.memory));
        return deadline.into_iter().fold(Decision { because, ..decision }, Decision::wake_by);
    }
    if let Some(leader) = view.leader.as_ref().filter(|_| must_copy_beside(seen, &decision.memory, &task)) {
        let (reason, because) = (RemovalReason::LastCopy, Reason::LastCopy);
        let mut copy = bootstrap::reclone(seen, decision.memory, &leader.name, reason, because);
        // The operator's methods write into the data directory, which would have to be moved first.
        if let Some(Step::Begin(Task::Reclone { plain, .. })) = copy.steps.first_mut() {
            *plain = true;
        }
        return check(seen, copy);
    }
    let has_given_up = decision.memory.overwrite.failures >= TRIES && !is_intact(seen);
    // The holder writes it again too, because its view may not show its own release yet.
    if holder.is_none() && !has_given_up {
        let keeps_data = effect(&task) == Some(Effect::Replaces) && is_intact(seen);
        decision.steps.insert(place, Step::LockOverwrite { keeps_data, guard: view.overwrite_lock.revision });
    }
    decision
}

/// True if the leader has no standby, and the holder of the lock overwrites nothing. Its copy can take hours, and in
/// strict mode no commit would end meanwhile.
fn may_take_over(seen: &Observation, view: &ClusterView) -> bool {
    let streams = seen.standby().is_some_and(|(_, standby)| standby.streaming);
    let is_other =
        |name: &NodeName| *name != seen.me.name && view.overwrite_lock.holder.as_ref() != Some(name);
    view.overwrite_lock.keeps_data
        && !streams
        && !view.members.iter().any(|(name, member)| is_other(name) && member.is_streaming())
}

/// True if the task would overwrite the last copy, so that a new one must be made beside it.
///
/// A diverged member never follows with its data. If its settings allow no new copy, as Patroni's defaults do, or the
/// copy keeps failing, only a rewind gives the leader a standby again.
fn must_copy_beside(seen: &Observation, memory: &Memory, task: &Task) -> bool {
    let view = seen.view();
    // The source of a standby cluster has all its data.
    let has_backup = view.status.has_backup || seen.settings.standby_cluster.is_some();
    if effect(task) != Some(Effect::Overwrites)
        || !is_intact(seen)
        || has_backup
        || has_other_copy(seen, &view)
    {
        return false;
    }
    let failure = memory.last_failure(|task| matches!(task, Task::Reclone { .. }));
    let can_copy = seen.me.repair.by_pages && failure.is_none_or(|failure| failure.times < COPIES);
    can_copy || !matches!(task, Task::Rewind { .. })
}

/// True if a member besides this one and the leader has usable data.
fn has_other_copy(seen: &Observation, view: &ClusterView) -> bool {
    let is_usable = |member: &Member| {
        member.data_dir.is_usable.unwrap_or_else(|| member.is_running())
            && member.unfit.as_ref().is_none_or(|unfit| unfit.defect != Defect::LostData)
    };
    view.members.iter().any(|(name, member)| {
        let leads = view.leader.as_ref().is_some_and(|leader| leader.name == *name);
        *name != seen.me.name && !leads && view.removal_of(name).is_none() && is_usable(member)
    })
}

fn unlock_if_done(seen: &Observation, mut decision: Decision) -> Decision {
    let (view, memory) = (seen.view(), &decision.memory.overwrite);
    let is_busy = seen.jobs.running.is_some()
        || decision.steps.iter().any(|step| matches!(step, Step::Begin(_) | Step::Exit { .. }));
    if view.overwrite_lock.holder.as_ref() != Some(&seen.me.name) || is_busy || !seen.store.reachable {
        return decision;
    }
    // The next holder judges this copy by its record.
    let published = view.members.get(&seen.me.name).and_then(|own| own.data_dir.is_usable);
    let is_whole = memory.is_whole && is_intact(seen) && published == Some(memory.is_usable);
    let is_stuck =
        memory.failures >= TRIES || memory.idle_since.is_some_and(|at| seen.now.since(at) >= RECOVERY_TIME);
    if is_whole || is_stuck {
        decision.steps.push(Step::UnlockOverwrite { guard: view.overwrite_lock.revision });
    }
    decision
}
