//! Handles a data directory that a backup tool has restored (`recovery.signal`). The server first
//! recovers from the archive to its target. It may lead only if no member has newer data. If there
//! is a leader, it becomes a standby.

use alloc::string::String;
use core::time::Duration;

use matriarch_dcs::{ClusterView, Epoch};

use crate::decision::Decision;
use crate::election::candidacy::Candidacy;
use crate::election::candidates;
use crate::election::checks::try_to_lead;
use crate::memory::Memory;
use crate::observation::Observation;
use crate::peers::MAX_ANSWER_AGE;
use crate::reason::Reason;
use crate::step::Step;
use crate::task::Task;
use crate::{peers, step_down};

/// Message for a data directory that was restored from a backup while this node holds the lease.
pub const RESTORED: &str = "there is a backup_label, so this is a copy that has not recovered yet";

/// There is no leader: takes the lease, then recovers and takes writes. A start as a standby would
/// drop the recovery target.
pub fn without_leader(seen: &Observation, memory: Memory, view: &ClusterView) -> Decision {
    if let Some(failure) =
        memory.failure_in_backoff(seen.now, |task| matches!(task, Task::RestartInPlace { .. }))
    {
        let (again, because) = (failure.again, Reason::RecoveryFailed(failure.what.clone()));
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    try_to_lead(seen, &memory, Candidacy::of_backup(seen, view))
        .unwrap_or_else(|objection| objection.wait(seen, memory))
}

/// This node holds the lease: starts the recovery, unless another member could lead with the data
/// that it has.
pub fn recover_as_leader(seen: &Observation, memory: Memory, epoch: Epoch) -> Decision {
    let failed =
        memory.last_failure(|task| matches!(task, Task::RestartInPlace { .. } | Task::FirstStart { .. }));
    let (because, again) = match failed {
        Some(failure) => (Reason::RecoveryFailed(failure.what.clone()), failure.again),
        None => (Reason::RecoverBackup, seen.now),
    };
    if peers::has_unasked_member(seen) {
        let ask_step = peers::poll_members(seen);
        return Decision::act(seen, memory, because, ask_step).wake_by(seen.now + Duration::from_secs(1));
    }
    if candidates::has_candidate(seen) {
        return step_down::give_up(seen, memory, Reason::CannotStart(String::from(RESTORED)));
    }
    if seen.now < again || !seen.store.reachable {
        let ask_step = peers::ask_again(seen, MAX_ANSWER_AGE);
        return Decision::act(seen, memory, because, ask_step).wake_by(again.max(seen.now + MAX_ANSWER_AGE));
    }
    let task = Task::RestartInPlace { epoch, closed: false };
    Decision::act(seen, memory, Reason::RecoverBackup, [Step::Begin(task)])
}
