//! The primary has no free disk space, or is unfit. Hands leadership to a better member, like a switchover. If all
//! members are alike, leadership does not move back and forth (F107).

use core::time::Duration;

use matriarch_dcs::Moment;

use crate::decision::Decision;
use crate::election::candidates;
use crate::leader::handover;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::reason::Reason;
use crate::step::Step;
use crate::{fitness, peers};

/// Pause before the other members are asked again.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After this node released the lease for any reason, it does not hand over for this time.
const MIN_HANDOVER_INTERVAL: Duration = Duration::from_secs(60);

fn is_impaired(seen: &Observation, memory: &Memory) -> bool {
    seen.storage.disk.full || fitness::must_hand_over(seen, memory).is_some()
}

/// Hands leadership to a better member, if there is one. With a full disk, an unfit one is better too.
pub fn hand_over(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let is_recent = memory.lease.released_at.is_some_and(|at| seen.now.since(at) < MIN_HANDOVER_INTERVAL);
    if !is_impaired(seen, memory) || (is_recent && !seen.storage.disk.has_damaged_files) {
        return None;
    }
    let ready = candidates::ready_candidates(seen);
    ready.iter().find(|answer| seen.storage.disk.full || fitness::is_fit_successor(seen, answer))?;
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

/// Asks if another member is better.
pub fn ask_members(seen: &Observation, memory: &Memory) -> Option<Step> {
    if is_impaired(seen, memory) { peers::ask_again(seen, POLL_INTERVAL) } else { None }
}

/// Returns when to decide again.
pub fn next_question_time(seen: &Observation) -> Option<Moment> {
    (seen.storage.disk.full || seen.me.fitness.unfit().is_some()).then(|| seen.now + POLL_INTERVAL)
}
