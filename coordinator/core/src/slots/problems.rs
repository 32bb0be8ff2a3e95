//! Finds replication slots that need the operator: their consumers cannot continue, now or after a failover.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use matriarch_config::{NodeName, PermanentSlot};
use matriarch_dcs::ClusterView;

use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::{ReplicationSlot, RunningPostgres};
use crate::slot_name;
use crate::slots::consumer_slots::is_spare_copy;
use crate::slots::ownership::{has_slot_consumers, is_synced_copy, was_lost_in_failover};
use crate::slots::wanted::{SlotKind, WantedSlot, is_ignored, wanted};

/// A slot that needs the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotProblem {
    /// Slot name.
    pub slot: String,
    /// What is wrong.
    pub cause: String,
    /// What the operator can do.
    pub way_out: String,
    /// True if the problem cannot end by itself, so that it is shown at once.
    pub is_alarm: bool,
}

fn problem(slot: &str, cause: String, way_out: String) -> SlotProblem {
    SlotProblem { slot: String::from(slot), cause, way_out, is_alarm: false }
}

/// Returns the slots that need the operator.
#[must_use]
pub fn problems(seen: &Observation, memory: &Memory) -> Vec<SlotProblem> {
    let (Some(view), Some(running)) = (&seen.store.view, &seen.postgres.running) else { return Vec::new() };
    if !seen.settings.slots.enabled {
        return Vec::new();
    }
    let mut found = Vec::from_iter(shared_slot(view, &seen.me.name));
    if seen.settings.standby_cluster.is_some() {
        return found;
    }
    let in_use_here = has_slot_consumers(seen, running);
    let wanted = wanted(seen, memory, view);
    for (name, wanted) in wanted.iter().filter(|(_, wanted)| wanted.permanent && in_use_here) {
        match running.slots.iter().find(|slot| slot.name == **name) {
            None => found.extend(missing_slot(seen, memory, view, running, name)),
            Some(slot) => found.extend(unusable_slot(wanted, slot)),
        }
    }
    let unknown = running.slots.iter().filter(|slot| !wanted.contains_key(slot.name.as_str()));
    let last = unknown.filter(|slot| !in_use_here && is_last_copy(seen, memory, view, running, slot));
    found.extend(last.map(|ReplicationSlot { name, .. }| {
        let way_out = format!(
            "switch over to this member, or drop the slot here if nothing reads it any more (SELECT \
             pg_drop_replication_slot('{name}'))"
        );
        problem(name, String::from("the leader lacks the slot, and only this member has it"), way_out)
    }));
    found
}

/// Reports another member whose name gives the same slot name as `me`, such as `db-1` and `DB_1`.
/// A slot has only one reader, and a leader has no slot of its own name.
#[must_use]
pub fn shared_slot(view: &ClusterView, me: &NodeName) -> Option<SlotProblem> {
    let slot = slot_name(me.as_str());
    let other = view.members.keys().find(|name| *name != me && slot_name(name.as_str()) == slot)?;
    let cause = format!("the names {me} and {other} give the same slot name, so only one of them can stream");
    let way_out = "give one of them another name; in a slot name, upper and lower case are the same, and so are '-', '.' and '_'";
    Some(problem(&slot, cause, String::from(way_out)))
}

/// Reports a slot that the last leader had and this server never had.
fn missing_slot(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    running: &RunningPostgres,
    name: &str,
) -> Option<SlotProblem> {
    let Some(PermanentSlot::Logical { plugin, .. }) = seen.settings.slots.permanent.get(name) else {
        return None;
    };
    was_lost_in_failover(memory, view, running, name).then(|| {
        let cause = match view.status.lost_slots.contains(name) {
            true => {
                "an earlier leader had removed WAL that its consumer needs, or this was a standby cluster, and a new \
                 slot would skip changes"
            }
            false => {
                "the slot of the last leader was not copied to this server, or the data were restored, and a new slot \
                 would skip changes"
            }
        };
        let way_out = format!(
            "switch back to that member if it is there; or stop the consumer, create the slot (SELECT \
             pg_create_logical_replication_slot('{name}', '{plugin}')), and copy the data again"
        );
        SlotProblem { is_alarm: true, ..problem(name, String::from(cause), way_out) }
    })
}

/// Reports a slot that has lost WAL or differs from the settings.
fn unusable_slot(wanted: &WantedSlot, slot: &ReplicationSlot) -> Option<SlotProblem> {
    let name = &slot.name;
    if !wanted.has_type(slot) {
        let actual = match (&slot.database, &slot.plugin) {
            (Some(database), Some(plugin)) => format!("of database {database} and plugin {plugin}"),
            _ => String::from("physical"),
        };
        let configured = match &wanted.kind {
            SlotKind::Physical => String::from("physical"),
            SlotKind::Logical { database, plugin } => format!("of database {database} and plugin {plugin}"),
        };
        let way_out = format!(
            "correct the settings; or drop the slot if nothing reads it (SELECT pg_drop_replication_slot('{name}')), and it is created again"
        );
        return Some(problem(
            name,
            format!("it is {actual}, and the cluster's settings (slots) say {configured}"),
            way_out,
        ));
    }
    let repeat = if slot.physical { "take a new base backup or copy" } else { "copy the data again" };
    slot.lost.then(|| {
        let way_out = format!(
            "stop the consumer, drop the slot (SELECT pg_drop_replication_slot('{name}')), which is then created \
             again, and {repeat}"
        );
        problem(
            name,
            String::from("Postgres has invalidated the slot, and removed what its consumer still needs"),
            way_out,
        )
    })
}

/// True if this standby has a slot from an earlier leader, and the present one lacks it.
fn is_last_copy(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    running: &RunningPostgres,
    slot: &ReplicationSlot,
) -> bool {
    (slot.failover || memory.slots.copies.contains_key(&slot.name))
        && !slot.active
        && !view.status.slots.contains_key(&slot.name)
        && !is_spare_copy(seen, memory, view, slot)
        && !is_ignored(slot, &seen.settings.slots.ignored)
        && !is_synced_copy(slot, running)
}
