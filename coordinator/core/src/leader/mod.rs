//! Decisions of the node that holds the leader lease: make its Postgres the primary, and keep it
//! running.

pub(crate) mod after_store_outage;
pub(crate) mod crash;
pub(crate) mod data_dir_missing;
pub(crate) mod handover;
pub(crate) mod impaired;
pub(crate) mod last_wal;
pub(crate) mod maintenance;
mod may_promote;
pub(crate) mod planned;
pub(crate) mod promote;
pub(crate) mod stale_key;
pub(crate) mod stall;
pub(crate) mod standby_cluster;
pub(crate) mod switchover;

use alloc::string::String;
use core::time::Duration;

use matriarch_dcs::{Epoch, Moment};

use crate::decision::Decision;
use crate::election::candidates;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::postgres::{DataDirState, ProcessState, RunningPostgres};
use crate::reason::Reason;
use crate::step::Step;
use crate::step_down::give_up;
use crate::sync::client_gate::GateVerdict;
use crate::sync::{client_gate, primary};
use crate::task::{StopMode, Task};
use crate::{failsafe, peers, step_down, system_id};

/// Entry point while this node holds the lease.
pub fn decide(seen: &Observation, mut memory: Memory) -> Decision {
    let Some(epoch) = seen.lease.map(|held| held.epoch) else {
        return Decision::wait(seen, memory, Reason::LeaseLost);
    };
    if let Some(StopIntent::HandOver { revision, candidate, since }) = memory.intent.clone() {
        return handover::next_step(seen, memory, revision, candidate.as_deref(), since);
    }
    if let Some(StopIntent::GiveUp(because)) = memory.intent.clone() {
        return give_up(seen, memory, because);
    }
    if let Some(why) = seen.me.leader_obstacles.first().filter(|_| seen.store.reachable) {
        if let Some(until) = fencer_start_deadline(seen, &memory) {
            return Decision::wait(seen, memory, Reason::UnsafeToLead(why.clone())).wake_by(until);
        }
        // A safety setting cannot be applied on this node, so hand leadership to a member that can
        // apply it.
        let intent = StopIntent::HandOver { revision: None, candidate: None, since: seen.now };
        memory.intent = Some(intent);
        return handover::next_step(seen, memory, None, None, seen.now);
    }
    if let Some(what) =
        seen.storage.disk.deleted.as_ref().filter(|_| seen.postgres.process == ProcessState::Postmaster)
    {
        return data_dir_missing::decide_as_leader(seen, memory, what);
    }
    if let (DataDirState::Present(control), ProcessState::Gone) = (&seen.storage.data, seen.postgres.process)
        && let Some(because) = system_id::mismatch(&seen.view(), control)
    {
        // The data directory belongs to another cluster. Do not serve clients from it under this
        // lease.
        return give_up(seen, memory, because);
    }
    let read_again = unreadable_deadline(seen, &memory);
    match &seen.storage.data {
        _ if read_again.is_some() => {}
        DataDirState::Empty => {
            return crash::release_without_data(seen, memory, "the data directory is gone");
        }
        DataDirState::Damaged(why) if seen.postgres.process == ProcessState::Postmaster => {
            return repair_control_file(seen, memory, why);
        }
        DataDirState::Unreadable(why) | DataDirState::Damaged(why) => {
            return handle_unreadable_data(seen, memory, why);
        }
        DataDirState::Unfinished(_) => {
            let failed = memory.last_failure(|task| matches!(task, Task::Initdb | Task::FirstStart { .. }));
            return match failed.map(|failure| failure.what.clone()) {
                Some(why) => crash::release_without_data(seen, memory, &why),
                None => handle_unreadable_data(seen, memory, "the data directory is not usable"),
            };
        }
        DataDirState::Present(_) if seen.settings.standby_cluster.is_some() => {
            return standby_cluster::decide_as_leader(seen, memory, epoch);
        }
        DataDirState::Present(_)
            if memory.bootstrap.running && seen.postgres.process == ProcessState::Gone =>
        {
            let steps = [Step::Begin(Task::FirstStart { epoch })];
            return Decision::act(seen, memory, Reason::CreatedCluster, steps);
        }
        DataDirState::NotRead | DataDirState::Present(_) => {}
    }
    read_again.into_iter().fold(run(seen, memory, epoch), Decision::wake_by)
}

/// Makes Postgres the primary, or keeps it running.
fn run(seen: &Observation, mut memory: Memory, epoch: Epoch) -> Decision {
    let known = seen.postgres.process == ProcessState::Gone || seen.postgres.running.is_some();
    if known
        && !seen.is_primary()
        && let Some(decision) = stale_key::ask_members_first(seen, &mut memory)
    {
        return decision;
    }
    if let Some(decision) = promote::record_restore(seen, &memory) {
        return decision;
    }
    match (seen.postgres.process, &seen.postgres.running) {
        (ProcessState::Gone, _) if memory.intent == Some(StopIntent::Resume(epoch)) => {
            after_store_outage::start_primary(seen, memory, epoch)
        }
        (ProcessState::Gone, _) => crash::handle_stopped_server(seen, memory, epoch),
        (_, Some(running)) if running.standby.is_none() => stall::fail_over(seen, &memory, epoch, running)
            .unwrap_or_else(|| {
                stall::watch(seen, epoch, running, run_as_primary(seen, memory, epoch, running))
            }),
        // The decision for a standby depends on its control file, which was not read yet.
        (_, Some(_)) if !matches!(seen.storage.data, DataDirState::Present(_)) => {
            Decision::wait(seen, memory, Reason::DataDirNotRead)
        }
        (_, Some(_)) => promote::promote(seen, memory, epoch),
        (_, None) => keep_slow_primary(seen, &memory, epoch)
            .unwrap_or_else(|| crash::handle_silent_server(seen, memory)),
    }
}

/// Continues failsafe mode for one `ttl` while the primary does not answer. A leader that steps down cannot come back
/// without the store. After that time, members that have the store must be able to replace it.
fn keep_slow_primary(seen: &Observation, memory: &Memory, epoch: Epoch) -> Option<Decision> {
    let silence = seen.now.since(seen.postgres.silent_since?);
    let is_slow = seen.may_write() && !seen.postgres.frozen && silence < seen.settings.ttl;
    is_slow.then(|| failsafe::keep_primary(seen, memory, epoch))?
}

/// Returns until when a primary keeps the lease although this node must not lead. After a restart of
/// the daemon on a loaded host, its fencer may need some time to start, and Postgres to answer.
fn fencer_start_deadline(seen: &Observation, memory: &Memory) -> Option<Moment> {
    let adopted = seen.lease.is_some_and(|held| held.is_adopted());
    let until = memory.lease.held_since? + seen.settings.ttl / 3;
    let may_serve = seen.postgres.process == ProcessState::Postmaster && seen.standby().is_none();
    (adopted && may_serve && seen.now < until).then_some(until)
}

/// How long a running server continues normally although its data directory cannot be read. The
/// cause may pass, for example if there were too many open files.
const UNREADABLE_GRACE: Duration = Duration::from_secs(5);

/// Returns until when an unreadable data directory of a running server is ignored.
fn unreadable_deadline(seen: &Observation, memory: &Memory) -> Option<Moment> {
    let until = memory.leader.unreadable_since? + UNREADABLE_GRACE;
    (seen.postgres.process == ProcessState::Postmaster && seen.now < until).then_some(until)
}

/// The data directory cannot be read, for example because the disk does not answer. A running
/// primary continues until another member can lead.
fn handle_unreadable_data(seen: &Observation, memory: Memory, why: &str) -> Decision {
    let runs = seen.postgres.process == ProcessState::Postmaster && seen.standby().is_none();
    if !runs || candidates::has_candidate(seen) {
        return crash::release_without_data(seen, memory, why);
    }
    let asking = Reason::UnreadableData(String::from(why));
    let without_candidate = |obstacles| Reason::UnreadableNoCandidate { why: String::from(why), obstacles };
    data_dir_missing::wait_for_candidate(seen, memory, asking, without_candidate)
}

/// Repairs the control file of a running primary: a checkpoint writes it again from the server's
/// memory. If that fails and a member can lead, stops Postgres with a fast shutdown, which sends
/// all WAL.
fn repair_control_file(seen: &Observation, mut memory: Memory, why: &str) -> Decision {
    let tried = seen.jobs.ended.as_ref().is_some_and(|ended| ended.task == Task::Checkpoint);
    if tried && candidates::has_candidate(seen) {
        let because = Reason::CannotStart(String::from(why));
        memory.intent = Some(StopIntent::GiveUp(because.clone()));
        return step_down::stop(seen, memory, because, StopMode::Fast);
    }
    let checkpoint = (seen.jobs.running.is_none() && !tried).then_some(Step::Begin(Task::Checkpoint));
    let steps = checkpoint.into_iter().chain(peers::poll_members(seen));
    Decision::act(seen, memory, Reason::RepairControlFile(String::from(why)), steps)
        .wake_by(seen.now + Duration::from_secs(1))
}

/// Normal cycle of a leader whose Postgres is a running primary.
fn run_as_primary(
    seen: &Observation,
    mut memory: Memory,
    epoch: Epoch,
    running: &RunningPostgres,
) -> Decision {
    memory.intent = None;
    memory.election.lease_free_since = None;
    let view = seen.view();
    let waits = || Decision::wait(seen, memory.clone(), Reason::StoreAwayLeaseHolds);
    let without_store =
        failsafe::keep_primary(seen, &memory, epoch).or_else(|| (!seen.store.reachable).then(waits));
    if let Some(mut decision) = without_store {
        let terminate = primary::terminate_foreign_walsenders(seen, &mut decision.memory, &view, running);
        decision.steps.splice(0..0, terminate);
        return decision;
    }
    if memory.lease.adopted_before_status
        && let Some(decision) = stale_key::ask_members_as_primary(seen, &memory)
    {
        return decision;
    }
    memory.lease.adopted_before_status = false;
    if let Some(failover) = &view.failover {
        let decision = switchover::handle_request(seen, &memory, failover);
        if let Some(decision) = decision {
            return decision;
        }
    }
    if let Some(decision) = impaired::hand_over(seen, &memory) {
        return decision;
    }
    let why_closed = match client_gate::check_opening(seen, &mut memory, &view, epoch, running) {
        Some(GateVerdict::Admit) => return client_gate::open(seen, memory),
        Some(GateVerdict::Hold(because)) => Some(because),
        None => None,
    };
    let mut sync = primary::next_steps(seen, &mut memory, &view, epoch, running);
    let mut steps = core::mem::take(&mut sync.steps);
    steps.extend(maintenance::maintain(seen, &mut memory, epoch, &view, running));
    steps.extend(impaired::ask_members(seen, &memory));
    let decision =
        match (why_closed.or_else(|| impaired::reason_without_candidate(seen)), seen.store.failover_due) {
            (Some(because), _) => Decision::act(seen, memory, because, steps),
            (None, _) if seen.postgres.locked_out.is_some() => {
                let why = seen.postgres.locked_out.clone().unwrap_or_default();
                Decision::act(seen, memory, Reason::LoginRefusedOnPrimary(why), steps)
            }
            (None, Some(due)) if due > 0 => Decision::act(seen, memory, Reason::HandOverScheduled, steps)
                .wake_by(seen.now + Duration::from_secs(due.unsigned_abs())),
            _ => {
                let checkpoint = || switchover::checkpoint_reason(seen, &memory);
                let because = sync.blocked.or_else(checkpoint).unwrap_or(Reason::Leading);
                Decision::act(seen, memory, because, steps)
            }
        };
    let wakes = [sync.wake, impaired::next_question_time(seen)];
    wakes.into_iter().flatten().fold(decision, Decision::wake_by)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec::Vec;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{Revision, StatusRecord};

    use super::*;
    use crate::observation::HeldLease;
    use crate::sample;

    /// The daemon of `n2` has restarted. Its fencer is not there yet, and Postgres was not asked.
    #[test]
    fn a_running_server_is_not_stopped_before_the_new_daemon_knows_it() {
        let mut view = sample::view(StatusRecord::default());
        view.leader.iter_mut().for_each(|leader| leader.name = sample::name("n2"));
        let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
        let (soft, hard) = (seen.now + seen.settings.ttl, seen.now + seen.settings.ttl);
        seen.lease = Some(HeldLease { epoch: Epoch(5), revision: Revision(8), soft, hard });
        seen.me.leader_obstacles.push("matriarch-fencer has not been started yet".to_string());
        seen.postgres.running = None;
        let mut memory = Memory::default();
        memory.lease.held_since = Some(seen.now);
        let stops = |seen: &Observation| !decide(seen, memory.clone()).steps.is_empty();
        assert!(!stops(&seen));
        seen.now = seen.now + seen.settings.ttl / 3;
        assert!(stops(&seen), "the fencer does not come");
    }
}
