//! The primary has no free disk space, so writes fail. Hands leadership to a member that has space,
//! like a switchover. If all members are full, leadership does not move back and forth (F107).

use core::time::Duration;

use matriarch_dcs::Moment;

use crate::decision::Decision;
use crate::election::candidates;
use crate::leader::handover;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::peers;
use crate::reason::Reason;
use crate::step::Step;

/// Pause before the other members are asked again for free disk space.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After this node released the lease for any reason, a full disk causes no handover for this time.
const MIN_HANDOVER_INTERVAL: Duration = Duration::from_secs(60);

/// Hands leadership to a member that has free disk space, if there is one.
pub fn hand_over(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let is_recent = memory.lease.released_at.is_some_and(|at| seen.now.since(at) < MIN_HANDOVER_INTERVAL);
    if !seen.storage.disk.full || is_recent || !candidates::candidate_has_space(seen) {
        return None;
    }
    let intent = StopIntent::HandOver { revision: None, candidate: None, since: seen.now };
    let mut memory = memory.clone();
    memory.intent = Some(intent);
    Some(handover::next_step(seen, memory, None, None, seen.now))
}

/// Returns the reason that a leader without free disk space reports.
pub fn reason_without_candidate(seen: &Observation) -> Option<Reason> {
    seen.storage.disk.full.then(|| match peers::all_asked(seen, POLL_INTERVAL * 2) {
        true => Reason::DiskFull { obstacles: candidates::obstacles_text(seen) },
        false => Reason::DiskFullHandOver,
    })
}

/// Asks if another member has free disk space.
pub fn ask_for_space(seen: &Observation) -> Option<Step> {
    if seen.storage.disk.full { peers::ask_again(seen, POLL_INTERVAL) } else { None }
}

/// Returns when to ask again.
pub fn next_question_time(seen: &Observation) -> Option<Moment> {
    seen.storage.disk.full.then(|| seen.now + POLL_INTERVAL)
}
