//! Finds the owner of a replication slot: a member, the settings, Postgres itself, or else a user.

use matriarch_dcs::ClusterView;

use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::{ReplicationSlot, RunningPostgres};
use crate::slot_name;
use crate::slots::budget::is_of_partner;

/// True if clients use the slots of this server. On other servers they are copies of the leader's
/// slots.
pub fn has_slot_consumers(seen: &Observation, running: &RunningPostgres) -> bool {
    running.standby.is_none() || seen.holds_lease()
}

/// True if Postgres 17 synchronizes this slot. Then no command can change it on a standby.
pub fn is_synced_copy(slot: &ReplicationSlot, running: &RunningPostgres) -> bool {
    slot.synced && running.standby.is_some()
}

/// True if an earlier leader had this logical slot, also if the slot had lost changes, and this
/// server never had it. Do not create it: its consumer would skip changes without an error.
pub fn was_lost_in_failover(
    memory: &Memory,
    view: &ClusterView,
    running: &RunningPostgres,
    name: &str,
) -> bool {
    let status = &view.status;
    let known = status.slots.contains_key(name) || status.lost_slots.contains(name);
    running.standby.is_none() && known && !memory.slots.existed.contains(name)
}

/// True if Postgres or one of its tools created this slot for itself and drops it later: table
/// synchronization of a subscription, `pg_createsubscriber` or `pg_basebackup`.
pub fn is_postgres_own(name: &str) -> bool {
    let numbers = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit() || b == b'_');
    let table = name.strip_prefix("pg_").and_then(|rest| rest.split_once("_sync_"));
    table.is_some_and(|(subscription, rest)| numbers(subscription) && numbers(rest))
        || ["pg_createsubscriber_", "pg_basebackup_", "pg_conflict_detection"]
            .iter()
            .any(|own| name.starts_with(own))
}

/// True if the slot belongs to a member. That member streams from another server now, and gets a
/// slot wherever it should stream from. Or it was removed.
pub fn is_member_slot(view: &ClusterView, slot: &ReplicationSlot) -> bool {
    slot.physical
        && view
            .members
            .keys()
            .chain(view.removed.keys())
            .any(|member| slot_name(member.as_str()) == slot.name)
}

/// Notes the local slots that are no user's, while that is still known, and when each was last used.
pub fn note_own(seen: &Observation, memory: &mut Memory, view: &ClusterView, running: &RunningPostgres) {
    let own = &mut memory.slots.own;
    own.retain(|name, _| running.slots.iter().any(|slot| slot.name == *name));
    for slot in &running.slots {
        let name = &slot.name;
        let is_declared = seen.settings.slots.permanent.contains_key(name);
        let is_of_member = is_member_slot(view, slot) || view.status.retain_slots.contains(name);
        if is_postgres_own(name) || slot.physical && (is_of_member || is_of_partner(seen, name)) {
            own.entry(name.clone()).or_default();
        } else if is_declared {
            own.remove(name);
        }
        if let Some(used) = own.get_mut(name).filter(|used| slot.active || used.is_none()) {
            *used = Some(seen.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_postgres_own;

    #[test]
    fn slots_that_postgres_makes_for_itself_are_known_by_their_names() {
        for own in ["pg_16394_sync_16385_7391061943710", "pg_createsubscriber_5_1a2b3c", "pg_basebackup_417"]
        {
            assert!(is_postgres_own(own), "{own}");
        }
        for other in ["pg_1", "pg_2_sync", "pg_a_sync_1", "pg_sync_1", "changes", "pg_1_sync_b"] {
            assert!(!is_postgres_own(other), "{other}: a member may be called so");
        }
    }
}
