//! A standby cluster replicates from another cluster (as in Patroni). Its leader holds the lease,
//! but its Postgres stays a standby and streams to the other members. After the configuration
//! section is removed, `promote.rs` promotes it.

use alloc::string::String;
use alloc::vec::Vec;

use matriarch_config::StandbyCluster;
use matriarch_dcs::{Epoch, Failover, Lsn, Versioned};

use crate::decision::Decision;
use crate::election::candidates;
use crate::leader::{crash, maintenance, switchover};
use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::{ProcessState, RunningPostgres, Upstream};
use crate::reason::Reason;
use crate::step::Step;
use crate::task::{StopMode, Task};
use crate::{peers, replica, step_down};

/// Returns where the leader of a standby cluster gets its WAL. `None` if this is not a standby
/// cluster.
#[must_use]
pub fn wal_source(seen: &Observation) -> Option<Upstream> {
    let remote = seen.settings.standby_cluster.as_ref()?;
    let StandbyCluster { host, port, primary_slot_name, .. } = remote.clone();
    let (host, slot) = match host {
        Some(host) if seen.me.tags.may_stream() => (host, primary_slot_name),
        // Only the archive of the other cluster is available.
        _ => (String::new(), None),
    };
    Some(Upstream { member: None, host, port, slot })
}

/// True if this node is the leader of a standby cluster.
#[must_use]
pub fn is_standby_leader(seen: &Observation) -> bool {
    seen.settings.standby_cluster.is_some() && seen.holds_lease()
}

/// Entry point for the leader of a standby cluster that has data.
pub fn decide_as_leader(seen: &Observation, memory: Memory, epoch: Epoch) -> Decision {
    match (seen.postgres.process, &seen.postgres.running) {
        (ProcessState::Gone, _) => start(seen, memory),
        (_, Some(running)) if running.standby.is_none() => demote(seen, memory),
        (_, Some(running)) => run_as_standby_leader(seen, memory, epoch, running),
        // The server may be a primary: another process started it, or it does not answer. Stop it.
        (_, None) if seen.may_write() => demote(seen, memory),
        (_, None) => crash::handle_silent_server(seen, memory),
    }
}

/// This cluster was a primary a moment ago and must now replicate from another. The shutdown sends
/// all WAL first, so that the other cluster can continue from there.
fn demote(seen: &Observation, memory: Memory) -> Decision {
    step_down::stop(seen, memory, Reason::DemoteCluster, StopMode::Handover)
}

fn start(seen: &Observation, memory: Memory) -> Decision {
    if let Some(failure) = memory.last_failure(|task| matches!(task, Task::StartStandby { .. })).cloned() {
        let because = Reason::CannotStart(failure.what);
        if failure.times >= 2 && candidates::has_candidate(seen) {
            return step_down::give_up(seen, memory, because);
        }
        if seen.now < failure.again {
            let ask_step = peers::poll_members(seen);
            return Decision::act(seen, memory, because, ask_step).wake_by(failure.again);
        }
    }
    let task = Task::StartStandby { upstream: wal_source(seen) };
    Decision::act(seen, memory, Reason::FollowRemote, [Step::Begin(task)])
}

/// Normal cycle of the leader of a standby cluster.
fn run_as_standby_leader(
    seen: &Observation,
    mut memory: Memory,
    epoch: Epoch,
    running: &RunningPostgres,
) -> Decision {
    (memory.intent, memory.election.lease_free_since, memory.lease.old_key_adopted_at) = (None, None, None);
    memory.bootstrap.running = false;
    let wanted = wal_source(seen);
    if seen.postgres.upstream != wanted {
        return Decision::act(seen, memory, Reason::FollowRemote, [Step::Follow(wanted)]);
    }
    if let Some(timeline) = running.stuck_before
        && !seen.settings.pause
        && memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Restart { .. })).is_none()
    {
        return replica::restart_standby(seen, &memory, Reason::StuckBeforeTimeline(timeline));
    }
    if !seen.store.reachable {
        return Decision::wait(seen, memory, Reason::StoreAwayLeaseHolds);
    }
    let view = seen.view();
    if !seen.settings.pause
        && let Some(failover) = &view.failover
        && let Some(decision) = switch_over(seen, &memory, failover, running.wal_end.at_least())
    {
        return decision;
    }
    let mut steps = Vec::new();
    // Delete the sync record: it holds promises of an old primary, which do not apply to a later
    // promotion.
    if let Some(sync) = &view.sync {
        steps.push(Step::DeleteSync { guard: sync.revision });
    }
    // `pg_rewind` does not use a standby as source, so no member waits for a checkpoint here.
    memory.leader.checkpoint_epoch = Some(epoch);
    steps.extend(maintenance::maintain(seen, &mut memory, epoch, &view, running));
    let because = if seen.settings.pause { Reason::Paused } else { Reason::StandbyLeading };
    Decision::act(seen, memory, because, steps)
}

/// Switchover within the standby cluster. Nothing is written here, so the lease is released at once
/// to a member with the same position.
fn switch_over(
    seen: &Observation,
    memory: &Memory,
    failover: &Versioned<Failover>,
    position: Lsn,
) -> Option<Decision> {
    let decision = switchover::handle_request(seen, memory, failover)?;
    let stops = decision.steps.iter().any(|step| matches!(step, Step::Begin(Task::Stop(_))));
    if !stops {
        return Some(decision);
    }
    // If the lease comes back, the request has failed.
    let mut memory = memory.clone();
    memory.leader.failed_switchover = Some(failover.revision);
    Some(step_down::release(seen, memory, decision.because, Some(position)))
}
