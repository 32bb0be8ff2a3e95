//! Hands leadership to another member: for a switchover (see `switchover.rs`) or a clean shutdown.
//!
//! The order matters: Postgres writes its shutdown checkpoint, a member confirms that it has it, then
//! the lease is released.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Moment, Revision};

use crate::decision::Decision;
use crate::election::candidates::members_with_wal;
use crate::election::other_primary::immediate_request;
use crate::leader::{last_wal, stall};
use crate::memory::{Memory, StopIntent};
use crate::observation::{Job, Observation};
use crate::peers::{ask, ask_again, no_member_to_ask, stopped_at, without_recent_answer};
use crate::postgres::{ControlData, ControlState, DataDirState, ProcessState, WritesEnded};
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::client_gate;
use crate::task::{StopMode, Task};
use crate::{site, step_down};

/// How long a stopped leader waits for a candidate to confirm the last checkpoint.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the archiver of the old primary may go on after the handover. As a standby, the member archives
/// what is left.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before members are asked again if they have the last checkpoint.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the reason for a handover that no request in the store asked for.
fn reason_without_request(seen: &Observation) -> Reason {
    match seen.me.leader_obstacles.first() {
        _ if seen.requests.shutdown.is_some() => Reason::Stopping,
        Some(why) => Reason::UnsafeToLead(why.clone()),
        None if seen.storage.disk.full => Reason::DiskFullHandOver,
        None => match seen.me.fitness.unfit() {
            Some(unfit) => Reason::UnfitHandOver(unfit.cause.clone()),
            None => {
                Reason::UnsafeToLead(String::from("the reason no longer applies, but the handover had begun"))
            }
        },
    }
}

/// Continues a handover in each cycle, until the lease is released or the attempt is abandoned.
pub fn next_step(
    seen: &Observation,
    mut memory: Memory,
    revision: Option<Revision>,
    candidate: Option<&str>,
    since: Moment,
) -> Decision {
    let because = match revision {
        Some(_) => Reason::HandOver { to: candidate.map(ToString::to_string) },
        None => reason_without_request(seen),
    };
    if seen.postgres.process != ProcessState::Gone {
        let stop_refused = seen.jobs.ended.as_ref().and_then(|ended| ended.stop_refused.clone());
        if let (Some(revision), Some(why)) = (revision, stop_refused) {
            // The clients go on with their transactions, so the switchover does not take place.
            memory.intent = None;
            memory.leader.failed_switchover = Some(revision);
            let steps = [Step::ClearFailover { revision }];
            return Decision::act(seen, memory, Reason::HandOverImpossible(why), steps);
        }
        if let Some(failure) = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Stop(_))) {
            let again = failure.again;
            return Decision::wait(seen, memory, because).wake_by(again);
        }
        let failed = memory.last_failure(|task| matches!(task, Task::Stop(_))).is_some();
        // A node that must not lead stops at once, without the checkpoint before it: clients could
        // write meanwhile.
        let must_not_lead = revision.is_none()
            && (!seen.me.leader_obstacles.is_empty() || seen.storage.disk.has_damaged_files);
        let mode = if failed || must_not_lead { StopMode::Fast } else { StopMode::Handover };
        return Decision::act(seen, memory, because, [Step::Begin(Task::Stop(mode))]);
    }
    let control = match &seen.storage.data {
        DataDirState::Present(control) => control,
        DataDirState::NotRead => return Decision::wait(seen, memory, because),
        _ => return step_down::release(seen, memory, because, None),
    };
    if control.state != ControlState::ShutDown {
        return after_unclean_stop(seen, memory, control, revision, because);
    }
    if let Some(to) = successor(seen, control, candidate) {
        return step_down::release(seen, memory, Reason::HandOverLease { to }, Some(control.checkpoint));
    }
    let stopped = seen.jobs.ended.as_ref().map_or(since, |ended| ended.at).max(since);
    if seen.now.since(stopped) >= CONFIRM_TIMEOUT || no_member_to_ask(seen) {
        return without_confirmation(seen, memory, revision, control);
    }
    if let Some(StopIntent::HandOver { since, .. }) = &mut memory.intent
        && seen.jobs.ended.is_some()
    {
        // Count the time to confirm from the stop, not from the request.
        *since = stopped;
    }
    let view = seen.view();
    let to_ask = without_recent_answer(seen, &view, seen.now - POLL_INTERVAL);
    Decision::act(seen, memory, Reason::WaitForCandidate, ask(seen, to_ask)).wake_by(seen.now + POLL_INTERVAL)
}

/// Returns a member that can lead and has this server's last checkpoint: the named candidate, or
/// the preferred member of the requested site.
fn successor(seen: &Observation, control: &ControlData, candidate: Option<&str>) -> Option<NodeName> {
    let end = control.required_position()?;
    let mut holders = members_with_wal(seen, control.timeline, end).into_iter();
    let view = seen.view();
    let requested = immediate_request(seen, &view).and_then(|request| request.site.as_deref());
    holders.find(|holder| match candidate {
        Some(name) => holder.as_str() == name,
        None => requested.is_none() || site::of(seen, &view, holder.as_str()) == requested,
    })
}

/// Decides while a job stops a server that can write no more. Releases the lease without waiting for the last
/// process, because an archiver, a WAL sender or a disk may hang. Returns `None` if the job just goes on.
pub fn while_stopping(seen: &Observation, memory: &Memory, job: &Job) -> Option<Decision> {
    let ended = seen.postgres.writes_ended?;
    if !seen.holds_lease() {
        let released_at = memory.lease.released_at.filter(|at| *at >= job.since)?;
        // A daemon that stops cannot archive the rest later.
        let is_late = seen.requests.shutdown.is_none() && seen.now.since(released_at) >= ARCHIVE_TIMEOUT;
        let steps = [Step::Cancel, Step::Begin(Task::KillRemnants)];
        return (job.task != Task::KillRemnants && (is_late || seen.postgres.waits_for_standbys))
            .then(|| Decision::act(seen, memory.clone(), Reason::EndLastProcesses, steps));
    }
    let candidate = match (memory.intent.as_ref()?, ended) {
        // The old sync record is restored when the last process has ended. On a hung disk it does not end.
        (StopIntent::GiveUp(because), WritesEnded::Killed)
            if memory.sync.replaced_record.is_none() || seen.storage.disk.hangs =>
        {
            let sends_wal = last_wal::owed(seen, because).is_some()
                && seen.now < stopped_at(seen) + last_wal::LAST_WAL_TIMEOUT;
            return (!sends_wal).then(|| step_down::release(seen, memory.clone(), because.clone(), None));
        }
        (StopIntent::GiveUp(_), WritesEnded::ShutDown) => None,
        (StopIntent::HandOver { candidate, .. }, WritesEnded::ShutDown) => candidate.as_deref(),
        _ => return None,
    };
    let DataDirState::Present(control) = &seen.storage.data else { return None };
    Some(match successor(seen, control, candidate) {
        Some(to) => {
            step_down::release(seen, memory.clone(), Reason::HandOverLease { to }, Some(control.checkpoint))
        }
        None if is_stuck(seen, memory, job, control) => {
            let steps = [Step::Cancel, Step::Begin(Task::KillRemnants)];
            Decision::act(seen, memory.clone(), Reason::WaitForCandidate, steps)
        }
        None => {
            let pause = (seen.now.since(job.since) / 100).max(POLL_INTERVAL);
            Decision::act(seen, memory.clone(), Reason::WaitForCandidate, ask_again(seen, pause))
                .wake_by(seen.now + pause)
        }
    })
}

/// True if the shutdown waits for a standby that takes nothing, as Postgres does for `wal_sender_timeout`. When its
/// last process has ended, a switchover can be abandoned, and any other handover can send the WAL itself.
fn is_stuck(seen: &Observation, memory: &Memory, job: &Job, control: &ControlData) -> bool {
    matches!(memory.intent, Some(StopIntent::HandOver { revision, .. })
        if revision.is_some() || last_wal::last_resort(seen, control).is_some())
        && job.task != Task::KillRemnants
        && seen.postgres.waits_for_standbys
        && seen
            .postgres
            .silent_since
            .is_some_and(|since| seen.now.since(since) >= stall::disk_timeout(seen.settings.ttl))
}

/// Postgres did not stop cleanly: on a full disk, its checkpoint crashes it. Abandons a switchover. Any other
/// handover goes on as a failover with the last WAL.
fn after_unclean_stop(
    seen: &Observation,
    memory: Memory,
    control: &ControlData,
    revision: Option<Revision>,
    because: Reason,
) -> Decision {
    match revision {
        None => last_wal::before_release(seen, &memory, control)
            .unwrap_or_else(|| step_down::release_unpromoted(seen, memory, because)),
        Some(revision) => abandon(seen, memory, revision, "Postgres did not shut down cleanly"),
    }
}

/// No member confirmed the last checkpoint. Abandons a switchover. If a shutdown cannot send the WAL either, it
/// writes its position to the store and releases the lease, so that the election measures each lag from there.
fn without_confirmation(
    seen: &Observation,
    memory: Memory,
    revision: Option<Revision>,
    control: &ControlData,
) -> Decision {
    match revision {
        None => last_wal::last_attempt(seen, &memory, control).unwrap_or_else(|| {
            let failure = memory.leader.sent_wal.as_ref().and_then(|sent| sent.failure.clone());
            let because = failure.map_or_else(|| reason_without_request(seen), Reason::WithoutLastWal);
            step_down::release(seen, memory, because, Some(control.checkpoint))
        }),
        Some(revision) => abandon(seen, memory, revision, "no candidate has the last checkpoint"),
    }
}

/// Abandons a switchover and starts Postgres here again.
fn abandon(seen: &Observation, mut memory: Memory, revision: Revision, why: &str) -> Decision {
    memory.intent = None;
    memory.leader.failed_switchover = Some(revision);
    let because = Reason::HandOverImpossible(String::from(why));
    let steps: Vec<Step> = match seen.lease {
        Some(held) => {
            alloc::vec![
                Step::Begin(Task::RestartInPlace {
                    epoch: held.epoch,
                    closed: client_gate::must_close(seen)
                }),
                Step::ClearFailover { revision }
            ]
        }
        None => Vec::new(),
    };
    Decision::act(seen, memory, because, steps)
}
