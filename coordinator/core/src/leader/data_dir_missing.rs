//! The data directory was deleted while the primary runs. Its open files may be the only copy of
//! recent commits, so Postgres is stopped only when another member can take over. A new copy is
//! created only when the operator asks for it.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::SynchronousMode;

use crate::decision::Decision;
use crate::election::candidates;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::postgres::ProcessState;
use crate::reason::Reason;
use crate::sync::primary;
use crate::task::StopMode;
use crate::{peers, step_down};

/// Pause before the other members are asked again if one can take over.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns what is missing while this node waits for the operator to ask for a new copy.
pub fn waits_for_operator<'a>(seen: &'a Observation, memory: &Memory) -> Option<&'a String> {
    let asked_for = matches!(memory.intent, Some(StopIntent::Reinitialize { .. }));
    let idle = seen.postgres.process == ProcessState::Gone && !seen.holds_lease();
    seen.storage.disk.deleted.as_ref().filter(|_| idle && !asked_for)
}

/// Decides while this node holds the lease and Postgres still runs.
pub fn decide_as_leader(seen: &Observation, mut memory: Memory, what: &str) -> Decision {
    let because = Reason::DataDeletedHandOver(what.into());
    if !candidates::has_candidate(seen) {
        let without_candidate = |obstacles| Reason::DataDeletedNoCandidate { what: what.into(), obstacles };
        return wait_for_candidate(seen, memory, because, without_candidate);
    }
    memory.intent = Some(StopIntent::GiveUp(because.clone()));
    // Only asynchronous standbys can lack a confirmed commit.
    let mode = match primary::mode(seen) {
        SynchronousMode::Off => StopMode::Drain,
        SynchronousMode::On | SynchronousMode::Quorum => StopMode::Immediate,
    };
    step_down::stop(seen, memory, because, mode)
}

/// Keeps a primary running although its data directory has a problem, because no other member can
/// lead yet. When all members were asked, the reason is `without_candidate` with the obstacle of each.
pub fn wait_for_candidate(
    seen: &Observation,
    memory: Memory,
    asking: Reason,
    without_candidate: impl FnOnce(String) -> Reason,
) -> Decision {
    let (mut memory, mut steps) = (memory, Vec::from_iter(peers::ask_again(seen, POLL_INTERVAL)));
    // Keep the sync record current, because it decides which members may lead.
    if let (Some(held), Some(running)) = (seen.lease, &seen.postgres.running)
        && seen.store.reachable
        && running.standby.is_none()
    {
        steps.extend(primary::next_steps(seen, &mut memory, &seen.view(), held.epoch, running).steps);
    }
    let because = match peers::all_asked(seen, POLL_INTERVAL * 3) {
        true => without_candidate(candidates::obstacles_text(seen)),
        false => asking,
    };
    Decision::act(seen, memory, because, steps).wake_by(seen.now + POLL_INTERVAL)
}
