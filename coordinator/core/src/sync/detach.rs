//! A standby may still replicate from the old leader because it cannot reach the store. The new
//! leader then asks it directly to stop. This file decides if the standby does so
//! (docs/src/decisions/0087-quorum-votes.md).

use crate::decision::Decision;
use crate::memory::Memory;
use crate::observation::Observation;
use crate::reason::Reason;
use crate::step::Step;

/// Stops streaming if the request's epoch is newer than all epochs from the store. The old leader
/// then gets no acknowledgement from this standby, even if its clock is wrong.
pub fn handle_request(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let request = seen.requests.detach.as_ref()?;
    let is_pending = request.is_pending(seen.view().epoch(), seen.now, seen.settings.ttl);
    if !is_pending || seen.settings.pause || seen.holds_lease() || seen.standby().is_none() {
        return None;
    }
    let because = Reason::AskedToDetach(request.leader.clone());
    // After a restart of the daemon, the Postgres settings may still name an upstream.
    let receives = request.detached_at.is_none() || seen.postgres.upstream.is_some();
    let follow = receives.then_some(Step::Follow(None));
    Some(Decision::act(seen, memory.clone(), because, follow))
}
