//! Decides while the store is unreachable and this node holds no valid lease. A primary steps down;
//! a standby continues read-only.

use core::time::Duration;

use crate::decision::Decision;
use crate::failure::is_rejoin;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::postgres::{DataDirState, ProcessState};
use crate::reason::Reason;
use crate::step::Step;
use crate::task::{StopMode, Task};
use crate::{failsafe, slots, step_down};

/// Decides without the store.
pub fn decide(seen: &Observation, memory: Memory) -> Decision {
    if seen.settings.pause {
        return Decision::wait(seen, memory, Reason::Paused);
    }
    if seen.may_write() {
        return stop_primary(seen, memory);
    }
    if seen.store.view.is_none() {
        return Decision::wait(seen, memory, Reason::StoreNeverSeen);
    }
    // Do not start a cluster that is still being created, or a server whose history diverged from
    // the leader's.
    let diverged = memory.last_failure(is_rejoin).is_some() || memory.replica.diverged.is_some();
    let usable =
        matches!(seen.storage.data, DataDirState::Present(_)) && !memory.bootstrap.running && !diverged;
    let backoff = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::StartStandby { .. }));
    if seen.postgres.process == ProcessState::Gone && usable && backoff.is_none() {
        let steps = [Step::Begin(Task::StartStandby { upstream: None })];
        return Decision::act(seen, memory, Reason::StoreAwayReplica, steps);
    }
    if let Some(decision) = advance_slots(seen, &memory) {
        return decision;
    }
    let again = backoff.map_or(seen.now + seen.settings.loop_wait, |failure| failure.again);
    Decision::wait(seen, memory, Reason::StoreAwayReplica).wake_by(again)
}

/// Failsafe mode: moves the local slots to the positions that the leader sent, because the store
/// cannot be read.
fn advance_slots(seen: &Observation, memory: &Memory) -> Option<Decision> {
    failsafe::own_promise(seen)?;
    let changes = slots::advance_in_failsafe_mode(seen, &seen.failsafe.slots);
    let is_recent = memory.slots.updated_at.is_some_and(|at| seen.now.since(at) < Duration::from_secs(1));
    if changes.is_empty() || is_recent {
        return None;
    }
    let mut memory = memory.clone();
    memory.slots.updated_at = Some(seen.now);
    Some(Decision::act(seen, memory, Reason::StoreAwayReplica, [Step::Slots(changes)]))
}

/// How long a primary that was found running waits for the first answer of the store.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops a primary without a lease. If the daemon has just started and has not reached the store
/// yet, it waits up to 5 s first, because the old lease may still be valid.
fn stop_primary(seen: &Observation, mut memory: Memory) -> Decision {
    let until = seen.store.last_answer_at + FIRST_ANSWER_TIMEOUT.min(seen.settings.ttl);
    if seen.store.view.is_none() && seen.now < until {
        return Decision::wait(seen, memory, Reason::StoreNeverSeen).wake_by(until);
    }
    memory.intent = Some(StopIntent::Demote);
    step_down::stop(seen, memory, Reason::StoreAwayStepDown, StopMode::Fast)
}
