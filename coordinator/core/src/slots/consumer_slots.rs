//! Logical slots that a consumer has created for itself, as Debezium does. The leader publishes them, and the standbys
//! keep copies as of a slot in the settings. Unlike that, such a slot is never created again, and it ends with the
//! leader's.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::ClusterConfig;
use matriarch_dcs::{ClusterView, ConsumerSlot, Timeline};

use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::{ReplicationSlot, RunningPostgres};
use crate::slots::ownership::{has_slot_consumers, is_postgres_own};
use crate::slots::wanted::{is_ignored, wanted};

/// Every second standby waits this long before it restarts for a copy, so that the others confirm the commits
/// meanwhile.
const SECOND_TURN: Duration = Duration::from_secs(3);

/// Returns those of the leader's slots that their consumers have created, and that can be used.
#[must_use]
pub fn consumer_slots<'a>(
    settings: &ClusterConfig,
    slots: impl IntoIterator<Item = &'a ReplicationSlot>,
) -> BTreeMap<String, ConsumerSlot> {
    if !settings.slots.enabled || settings.standby_cluster.is_some() {
        return BTreeMap::new();
    }
    let has_other_owner = |slot: &ReplicationSlot| {
        settings.slots.permanent.contains_key(&slot.name)
            || is_ignored(slot, &settings.slots.ignored)
            || is_postgres_own(&slot.name)
    };
    // A slot has no confirmed position while it is being created.
    let usable =
        slots.into_iter().filter(|slot| !slot.lost && slot.confirmed.is_some() && !has_other_owner(slot));
    usable
        .filter_map(|slot| {
            Some((
                slot.name.clone(),
                ConsumerSlot { database: slot.database.clone()?, plugin: slot.plugin.clone()? },
            ))
        })
        .collect()
}

/// Returns how long this standby waits before it copies a new slot.
pub fn copy_delay(seen: &Observation, view: &ClusterView) -> Duration {
    let is_standby = |name: &&_| view.leader.as_ref().is_none_or(|leader| leader.name != **name);
    let place = view.members.keys().filter(is_standby).position(|name| *name == seen.me.name);
    if place.is_some_and(|place| place % 2 == 1) { SECOND_TURN } else { Duration::ZERO }
}

/// Notes which local slots are copies of the leader's.
pub fn note_copies(seen: &Observation, memory: &mut Memory, view: &ClusterView, running: &RunningPostgres) {
    let is_here = |name: &String| running.slots.iter().any(|slot| slot.name == *name);
    if has_slot_consumers(seen, running) {
        return memory.slots.copies.clear();
    }
    memory.slots.copies.retain(|name, _| is_here(name));
    let wanted = wanted(seen, memory, view).into_iter().filter(|(_, slot)| slot.permanent);
    let names: Vec<String> = wanted.map(|(name, _)| name.into_owned()).collect();
    for name in names.into_iter().filter(|name| is_here(name) && view.status.slots.contains_key(name)) {
        memory.slots.copies.insert(name, publisher(view).unwrap_or_default());
    }
}

/// True if a copy that is no longer wanted has nothing that a consumer needs: the leader has the original, or has
/// dropped it. If a new leader never had a logical slot, the copy may be the last one.
pub fn is_spare_copy(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    slot: &ReplicationSlot,
) -> bool {
    let Some(then) = memory.slots.copies.get(&slot.name) else { return false };
    if !slot.physical && !view.status.slots.contains_key(&slot.name) {
        return Some(*then) == publisher(view);
    }
    // A logical slot that has left the settings is wanted again as soon as the leader lists it as a consumer's.
    slot.physical
        || seen.settings.standby_cluster.is_some()
        || seen.settings.slots.permanent.contains_key(&slot.name)
        || view.status.consumer_slots.contains_key(&slot.name)
}

/// Returns the timeline of the primary that has written the status.
fn publisher(view: &ClusterView) -> Option<Timeline> {
    view.status.flushed.as_ref().map(|wal| wal.timeline)
}
