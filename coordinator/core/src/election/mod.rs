//! Leader election: decides if this node may take the free leader lease.

pub(crate) mod candidacy;
pub(crate) mod candidates;
pub(crate) mod checks;
pub(crate) mod old_copy;
pub(crate) mod other_primary;
pub(crate) mod remote_fencing;
pub(crate) mod restored_backup;
mod rules;
pub(crate) mod silent_leader;

use alloc::collections::BTreeMap;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Initialize};

use crate::bootstrap::initialize;
use crate::decision::Decision;
use crate::election::candidacy::Candidacy;
use crate::election::checks::{Objection, try_to_lead};
use crate::election::rules::{Candidate, Verdict};
use crate::memory::Memory;
use crate::observation::{LeaderKeyState, Observation};
use crate::obstacle::Obstacle;
use crate::postgres::{ControlData, DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::candidate;
use crate::task::{StopMode, Task};
use crate::{bootstrap, replica, step_down, store_rollback};

/// Decides while the leader lease is free.
pub fn decide(seen: &Observation, memory: Memory) -> Decision {
    let view = seen.view();
    let control = match &seen.storage.data {
        DataDirState::Empty => return bootstrap::without_leader(seen, memory, &view),
        DataDirState::Unfinished(Unfinished::Bootstrap) => return bootstrap::clean_up(seen, memory),
        DataDirState::Unfinished(work @ (Unfinished::Rewind | Unfinished::CatchUp)) => {
            return Decision::wait(seen, memory, Reason::UnfinishedDataDir(*work));
        }
        DataDirState::NotRead => return Decision::wait(seen, memory, Reason::DataDirNotRead),
        DataDirState::Unreadable(why) | DataDirState::Damaged(why) => {
            return Decision::wait(seen, memory, Reason::UnreadableData(why.clone()));
        }
        DataDirState::Present(control) => *control,
    };
    if let Some(decision) = initialize::decide(seen, &memory, &view, control) {
        return decision;
    }
    match seen.postgres.process {
        _ if memory.bootstrap.running && !matches!(view.initialize, Initialize::Done(_)) => {
            take_first_lease(seen, memory, &view)
        }
        ProcessState::Gone if control.recovery_signal => restored_backup::without_leader(seen, memory, &view),
        ProcessState::Gone if may_have_damaged_wal(&memory, &control) => {
            start_after_successor(seen, memory, &view)
        }
        ProcessState::Gone => start_as_standby(seen, memory),
        _ if seen.is_primary() => reacquire_as_primary(seen, memory),
        // This server was a primary and does not answer, so its state is unknown. Stop it. One that
        // rejects only the login of this daemon still serves clients, and is handled above.
        _ if seen.may_write() => step_down::step_down(seen, memory, Reason::LeaseLost),
        // Its vote may be needed, and it gives none until it has started again.
        _ if step_down::is_frozen_too_long(seen) => {
            step_down::stop(seen, memory, Reason::PostmasterFrozen, StopMode::Immediate)
        }
        _ if seen.postgres.running.is_none() => Decision::wait(seen, memory, Reason::StartingHere),
        _ => compete_for_lease(seen, memory, &view),
    }
}

/// True if this primary has crashed, and its last WAL could not be read or sent.
fn may_have_damaged_wal(memory: &Memory, control: &ControlData) -> bool {
    let is_unsent = memory.leader.sent_wal.as_ref().is_some_and(|sent| sent.failure.is_some());
    control.has_crashed_as_primary() && (control.end.is_none() || is_unsent)
}

/// Gives another member time to take the lease that this node has released, and then starts the server. The standbys
/// follow this server until then, and must not stream damaged WAL from it.
fn start_after_successor(seen: &Observation, memory: Memory, view: &ClusterView) -> Decision {
    let candidate = Candidate { seen, memory: &memory, view, candidacy: Candidacy::Standby };
    match rules::has_not_just_released(&candidate) {
        Verdict::WaitUntil(until, because) => Decision::wait(seen, memory, because).wake_by(until),
        _ => start_as_standby(seen, memory),
    }
}

/// Starts the server as a standby, because only a node with the lease may take writes.
fn start_as_standby(seen: &Observation, memory: Memory) -> Decision {
    if let Some(failure) =
        memory.failure_in_backoff(seen.now, |task| matches!(task, Task::StartStandby { .. }))
    {
        let again = failure.again;
        let because = Reason::RejoinFailed(failure.what.clone());
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    // Restore the `sync` record that this node replaced before a promotion that failed.
    let restore_sync = candidate::restore_record(seen, &memory);
    let steps = restore_sync.into_iter().chain([Step::Begin(Task::StartStandby { upstream: None })]);
    Decision::act(seen, memory, Reason::StartFirst, steps)
}

/// Finishes the bootstrap: takes the lease with the new data, which no client has used yet. If
/// another member already has data of a cluster, discards the new data instead.
fn take_first_lease(seen: &Observation, mut memory: Memory, view: &ClusterView) -> Decision {
    if view.revision <= memory.bootstrap.claim_revision {
        // This view is too old to show members that registered at the same time.
        return Decision::wait(seen, memory, Reason::CreatedCluster);
    }
    match try_to_lead(seen, &memory, Candidacy::NewCluster) {
        Ok(decision) => decision,
        Err(Objection { because: Reason::DataElsewhere(member), .. }) => {
            (memory.bootstrap.member_with_data, memory.bootstrap.running) = (Some(member), false);
            bootstrap::clean_up(seen, memory)
        }
        Err(objection) => objection.wait(seen, memory),
    }
}

/// Takes the free lease again for a running primary. At any objection it stops, because it must not
/// take writes while it waits.
fn reacquire_as_primary(seen: &Observation, memory: Memory) -> Decision {
    try_to_lead(seen, &memory, Candidacy::RunningPrimary)
        .unwrap_or_else(|_| step_down::step_down(seen, memory, Reason::LeaseLost))
}

/// Decides if this standby takes the free lease. If its settings are too low, restarts it first.
pub fn compete_for_lease(seen: &Observation, memory: Memory, view: &ClusterView) -> Decision {
    try_to_lead(seen, &memory, Candidacy::of_standby(seen, view)).unwrap_or_else(|objection| {
        let failed =
            memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Restart { .. })).is_some();
        match objection.because {
            Reason::NotEligible(Obstacle::LowSettings) if !failed => {
                replica::restart_standby(seen, &memory, Reason::SettingsTooLow)
            }
            _ => objection.wait(seen, memory),
        }
    })
}

/// Returns the obstacle of this node for `matriarchctl why`. While another member leads, that is the
/// obstacle that it would have as a standby.
fn own_obstacle(seen: &Observation, memory: &Memory, view: &ClusterView) -> Option<Obstacle> {
    let is_backup = matches!(&seen.storage.data, DataDirState::Present(control) if control.recovery_signal);
    let candidacy = match seen.postgres.process {
        _ if seen.state_of_key() != LeaderKeyState::Free => Candidacy::Standby,
        ProcessState::Gone if is_backup => Candidacy::of_backup(seen, view),
        _ if seen.is_primary() => Candidacy::of_primary(seen, view),
        _ => Candidacy::of_standby(seen, view),
    };
    checks::own_obstacle(seen, memory, candidacy)
}

/// Returns the current obstacle of every member. The leader has none. `memory` is that of the decision for
/// this observation.
#[must_use]
pub fn obstacles(seen: &Observation, memory: &Memory) -> BTreeMap<NodeName, Option<Obstacle>> {
    let seen = &*store_rollback::with_rollback_state(seen, memory);
    let view = seen.view();
    let mut all = candidates::obstacles_of_others(seen, &view);
    let own = if seen.holds_lease() { None } else { own_obstacle(seen, memory, &view) };
    all.insert(seen.me.name.clone(), own);
    for (name, obstacle) in all.iter_mut().filter(|(_, obstacle)| obstacle.is_none()) {
        let unfit = view.members.get(name).and_then(|member| view.handicap(member.unfit.as_ref()));
        *obstacle =
            if seen.store.reachable { unfit.cloned().map(Obstacle::Unfit) } else { Some(Obstacle::NoStore) };
    }
    if let Some(old) = view.upgrade.as_ref().and_then(|upgrade| all.get_mut(upgrade.old_standby()?)) {
        *old =
            Some(Obstacle::NotRunning("stopped on the old version, for matriarchctl upgrade --undo".into()));
    }
    if let Some(leader) = &view.leader {
        all.insert(leader.name.clone(), None);
    }
    all
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{Epoch, Revision, StatusRecord};

    use super::*;
    use crate::observation::OldRecords;
    use crate::sample;

    #[test]
    fn why_shows_that_the_store_has_old_records() {
        let settings = ClusterConfig { failsafe_mode: true, ..ClusterConfig::default() };
        let seen = sample::standby(settings, sample::view(StatusRecord::default()), Vec::new());
        let own = |memory: &Memory| obstacles(&seen, memory).remove(&seen.me.name).unwrap();
        let mut memory = Memory::default();
        assert_eq!(own(&memory), Some(Obstacle::NoData));
        memory.store.known.old =
            Some(OldRecords { epoch: Some(Epoch(5)), sync: None, asked: Revision(0), operation: None });
        assert_eq!(own(&memory), Some(Obstacle::OldRecords));
    }
}
