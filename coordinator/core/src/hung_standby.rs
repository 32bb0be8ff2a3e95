//! Kills a standby whose disk hangs during a failover. It can neither be promoted nor change its upstream, and
//! other members would wait for both. A killed server confirms no more commits, so it votes with its final
//! position (docs/src/design.md#progress).

use core::time::Duration;

use crate::decision::Decision;
use crate::election::candidates;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::postgres::ProcessState;
use crate::reason::Reason;
use crate::step::Step;
use crate::task::Task;

/// Pause before the disk is looked at again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Kills the standby, and starts nothing until the disk answers: the new server could follow the old leader.
pub fn decide(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let job = seen.jobs.running.as_ref();
    let is_promoting = job.is_some_and(|job| matches!(job.task, Task::Promote { .. }));
    if !seen.storage.disk.hangs || (job.is_some() && !is_promoting) {
        return None;
    }
    let (because, mut memory) = (Reason::StandbyDiskHangs, memory.clone());
    match seen.postgres.process {
        ProcessState::Postmaster => {
            let is_needed = seen.holds_lease() && !candidates::has_candidate(seen);
            if seen.settings.pause || is_needed || (seen.may_write() && !is_promoting) {
                return None;
            }
            if seen.holds_lease() {
                memory.intent = Some(StopIntent::GiveUp(because.clone()));
            }
            let steps = [Step::NoteFinalPosition, Step::Cancel, Step::Begin(Task::KillRemnants)];
            Some(Decision::act(seen, memory, because, steps))
        }
        ProcessState::Leftovers if !seen.settings.pause => None,
        _ if seen.holds_lease() || seen.requests.shutdown.is_some() => None,
        _ => Some(Decision::wait(seen, memory, because).wake_by(seen.now + POLL_INTERVAL)),
    }
}
