//! Logical slots that a consumer has created for itself, as Debezium does. The leader publishes them, and the standbys
//! keep copies as of a slot in the settings. Unlike that, such a slot is never created again, and it ends with the
//! leader's.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use matriarch_config::ClusterConfig;
use matriarch_dcs::{ClusterView, ConsumerSlot, Timeline};

use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::{ReplicationSlot, RunningPostgres};
use crate::slots::ownership::{has_slot_consumers, is_postgres_own};
use crate::slots::wanted::is_ignored;

/// The least time for which an unused logical slot stays. Its consumer must be able to reconnect after a failover, also
/// with `member_slots_ttl: 0`.
const MIN_UNUSED_TIME: Duration = Duration::from_secs(30 * 60);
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

/// Returns how long a slot stays that nothing uses, and that neither a member nor the settings name.
pub fn unused_time(seen: &Observation, slot: &ReplicationSlot) -> Duration {
    seen.settings.slots.member_ttl.max(if slot.physical { Duration::ZERO } else { MIN_UNUSED_TIME })
}

/// Returns how long this standby waits before it copies a new slot.
pub fn copy_delay(seen: &Observation, view: &ClusterView) -> Duration {
    let is_standby = |name: &&_| view.leader.as_ref().is_none_or(|leader| leader.name != **name);
    let place = view.members.keys().filter(is_standby).position(|name| *name == seen.me.name);
    if place.is_some_and(|place| place % 2 == 1) { SECOND_TURN } else { Duration::ZERO }
}

/// Notes which local slots are copies. They count as used, because they are needed right after a promotion.
pub fn note_copies(seen: &Observation, memory: &mut Memory, view: &ClusterView, running: &RunningPostgres) {
    let is_here = |name: &String| running.slots.iter().any(|slot| slot.name == *name);
    if has_slot_consumers(seen, running) {
        return memory.slots.copies.clear();
    }
    memory.slots.copies.retain(|name, _| is_here(name));
    for name in view.status.consumer_slots.keys().filter(|name| is_here(name)) {
        memory.slots.last_used.insert(name.clone(), seen.now);
        memory.slots.copies.extend(publisher(view).map(|timeline| (name.clone(), timeline)));
    }
}

/// True if the leader that had the original of this copy has it no longer. If a new leader never had the slot, the copy
/// may be the last one.
pub fn is_original_gone(memory: &Memory, view: &ClusterView, name: &str) -> bool {
    let is_same_leader = memory.slots.copies.get(name).is_some_and(|then| Some(*then) == publisher(view));
    is_same_leader && !view.status.slots.contains_key(name)
}

/// Returns the timeline of the primary that has written the status.
fn publisher(view: &ClusterView) -> Option<Timeline> {
    view.status.flushed.as_ref().map(|wal| wal.timeline)
}
