//! `patronictl` promotes a standby cluster in the store, without a generation. Its leader adds one before it takes
//! writes, or its source could not notice a takeover (docs/src/design.md#followers).

use core::time::Duration;

use matriarch_dcs::PostgresRole;

use crate::decision::Decision;
use crate::memory::{Memory, PartnerMemory};
use crate::observation::Observation;
use crate::partner;
use crate::reason::Reason;
use crate::step::Step;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the memory from a new observation.
pub fn update(memory: &mut PartnerMemory, seen: &Observation) {
    let (settings, view) = (&seen.settings, seen.view());
    let leader = view.leader_member();
    if settings.standby_cluster.is_some() && leader.is_some_and(|it| it.role == PostgresRole::StandbyLeader) {
        memory.as_standby = Some(settings.generations.clone());
    }
    let takes_writes = seen.is_primary() || leader.is_some_and(|it| it.takes_writes());
    memory.as_standby.take_if(|before| takes_writes || *before != settings.generations);
}

/// True if the cluster was promoted without a generation.
pub fn is_unrecorded(seen: &Observation, memory: &Memory) -> bool {
    memory.partner.as_standby.is_some() && seen.settings.standby_cluster.is_none()
}

/// Returns the decision, or the record that must come first. `before` is the memory that it was made with.
pub fn record_first(seen: &Observation, before: Memory, decision: Decision) -> Decision {
    if !partner::starts_primary(&decision) {
        return decision;
    }
    Decision::act(seen, before, Reason::RecordPromotion, [Step::RecordPromotion])
        .wake_by(seen.now + RETRY_INTERVAL)
}
