//! Stops a server, and releases the leader lease.

use core::time::Duration;

use matriarch_dcs::Lsn;

use crate::decision::Decision;
use crate::leader::last_wal;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::postgres::ProcessState;
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::candidate;
use crate::task::{StopMode, Task};

/// Stops a server at once that takes writes without the lease.
pub fn step_down(seen: &Observation, mut memory: Memory, because: Reason) -> Decision {
    memory.intent = Some(StopIntent::Demote);
    stop(seen, memory, because, StopMode::Immediate)
}

/// Stops Postgres. If a stop fails, tries again after a pause with an immediate shutdown.
pub fn stop(seen: &Observation, memory: Memory, because: Reason, mode: StopMode) -> Decision {
    if let Some(failure) = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Stop(_))) {
        let again = failure.again;
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    let failed = memory.last_failure(|task| matches!(task, Task::Stop(_))).is_some();
    let mode = if failed { StopMode::Immediate } else { mode };
    Decision::act(seen, memory, because, [Step::Begin(Task::Stop(mode))])
}

/// How long to wait for a postmaster that was stopped by a signal (`SIGSTOP`): it may be continued
/// soon.
pub const FROZEN_TIMEOUT: Duration = Duration::from_secs(1);

/// True if a signal has stopped the postmaster, and it was not continued in time.
pub fn is_frozen_too_long(seen: &Observation) -> bool {
    let since = seen.postgres.silent_since.filter(|_| seen.postgres.frozen);
    since.is_some_and(|since| seen.now.since(since) >= FROZEN_TIMEOUT)
}

/// Stops Postgres, hands over its last WAL if commits need that, then releases the lease. The order matters because
/// the next leader may promote at once.
pub fn give_up(seen: &Observation, mut memory: Memory, because: Reason) -> Decision {
    // Keep the intent until the lease is released, because a release can fail.
    memory.intent = Some(StopIntent::GiveUp(because.clone()));
    if seen.postgres.process == ProcessState::Gone {
        return last_wal::owed(seen, &because)
            .and_then(|control| last_wal::before_release(seen, &memory, control))
            .unwrap_or_else(|| release_unpromoted(seen, memory, because));
    }
    stop(seen, memory, because, StopMode::Immediate)
}

/// Releases the lease after an unclean stop. If this server was never promoted, first restores the
/// old sync record, so that the members named there can lead again.
pub fn release_unpromoted(seen: &Observation, memory: Memory, because: Reason) -> Decision {
    let restore_sync = candidate::restore_record(seen, &memory);
    let mut decision = release(seen, memory, because, None);
    if !decision.steps.is_empty() {
        decision.steps.splice(0..0, restore_sync);
    }
    decision
}

/// Pause before a failed release is tried again.
const RELEASE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Releases the lease. If the store does not answer, the lease expires by itself. The members still get their
/// promises back, so that they can vote.
pub fn release(seen: &Observation, mut memory: Memory, because: Reason, position: Option<Lsn>) -> Decision {
    let again = memory.lease.released_at.map_or(seen.now, |at| at + RELEASE_RETRY_DELAY);
    let has_promises =
        seen.lease.zip(memory.lease.promises).is_some_and(|(held, (epoch, _))| held.epoch == epoch);
    if !(seen.store.reachable || has_promises) || seen.now < again {
        return Decision::wait(seen, memory, because)
            .wake_by(again.max(seen.now + Duration::from_millis(100)));
    }
    memory.lease.released_at = Some(seen.now);
    Decision::act(seen, memory, because, [Step::Release { position }])
}
