//! Replication slots of the local server: decides which to create, advance, copy and drop (as in
//! Patroni). Drops no slot of a user, and none in pause or while the data from the store is incomplete.

mod budget;
mod consumer_slots;
mod ownership;
mod problems;
mod standby_slots;
mod wanted;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::PermanentSlot;
use matriarch_dcs::{ClusterView, Lsn, StatusRecord};

use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::postgres::{ReplicationSlot, RunningPostgres};
use crate::slots::ownership::{
    has_slot_consumers, is_member_slot, is_postgres_own, is_synced_copy, was_lost_in_failover,
};
use crate::slots::wanted::{SlotConsumer, SlotKind, WantedSlot};
use crate::step::{SlotChange, SlotDropReason, Step};
pub use consumer_slots::consumer_slots;
pub use problems::{SlotProblem, problems, shared_slot};
pub use standby_slots::{STANDBY_SLOTS, standby_slots};

/// Returns the changes that the local slots need, according to the members and the cluster's
/// settings.
#[must_use]
pub fn changes(seen: &Observation, memory: &Memory) -> Vec<SlotChange> {
    let (Some(view), Some(running)) = (&seen.store.view, &seen.postgres.running) else { return Vec::new() };
    let mut changes = budget::end_slow_copies(seen, running);
    if !seen.settings.slots.enabled {
        return changes;
    }
    let wanted = wanted::wanted(seen, memory, view);
    for (name, wanted) in &wanted {
        match running.slots.iter().find(|slot| slot.name == **name) {
            None if matches!(wanted.kind, SlotKind::Logical { .. })
                && was_lost_in_failover(memory, view, running, name) => {}
            None => changes.extend(create(name, wanted, running)),
            Some(slot) if is_synced_copy(slot, running) => {}
            Some(slot) if budget::is_exceeded(seen, wanted, slot) && may_change(seen, view, slot) => {
                changes.push(SlotChange::GiveUp(slot.name.clone()));
            }
            Some(slot) => {
                let Some(drop) = drop_if_unusable(seen, view, running, wanted, slot) else {
                    changes.extend(advance(slot, wanted, running));
                    continue;
                };
                if may_drop(seen, view, running, name) {
                    changes.push(drop);
                    // Create a member's slot again at once, because the member may need it now.
                    let new = create(name, wanted, running);
                    changes.extend(new.filter(|new| matches!(new, SlotChange::Create(_))));
                }
            }
        }
    }
    let unknown = running.slots.iter().filter(|slot| !wanted.contains_key(slot.name.as_str()));
    changes.extend(unknown.filter_map(|slot| {
        let why = reason_to_drop(seen, memory, view, running, slot)?;
        may_drop(seen, view, running, &slot.name).then(|| SlotChange::Drop(slot.name.clone(), why))
    }));
    changes
}

/// Advances the leader's slots while the store is unreachable, using positions that the members
/// report. Does not create or drop slots.
pub fn advance_without_store(seen: &Observation, memory: &mut Memory) -> Option<Step> {
    let due = memory.slots.updated_at.is_none_or(|at| seen.now.since(at) >= seen.settings.loop_wait);
    let mut changes = if due { changes(seen, memory) } else { Vec::new() };
    changes.retain(|change| matches!(change, SlotChange::Advance(..)));
    if changes.is_empty() {
        return None;
    }
    memory.slots.updated_at = Some(seen.now);
    Some(Step::Slots(changes))
}

/// Returns due slot changes: once per `loop_wait`, and at once if a slot must be created or given up.
pub fn due_changes(seen: &Observation, memory: &mut Memory) -> Option<Step> {
    update_memory(seen, memory);
    let changes = changes(seen, memory);
    let due = memory.slots.updated_at.is_none_or(|at| seen.now.since(at) >= seen.settings.loop_wait);
    let is_recent = memory.slots.updated_at.is_some_and(|at| seen.now.since(at) < Duration::from_secs(1));
    let new = |change: &SlotChange| {
        matches!(change, SlotChange::Create(_) | SlotChange::CreateLogical { .. } | SlotChange::GiveUp(_))
    };
    let urgent = !is_recent && changes.iter().any(new);
    if changes.is_empty() || !(due || urgent) {
        return None;
    }
    memory.slots.updated_at = Some(seen.now);
    Some(Step::Slots(changes))
}

/// True if a slot may be dropped, and is not in use.
fn may_drop(seen: &Observation, view: &ClusterView, running: &RunningPostgres, name: &str) -> bool {
    running.slots.iter().any(|slot| slot.name == name && !slot.active && may_change(seen, view, slot))
}

/// True if a slot is not in `ignore_slots`, the cluster is not paused, and the data from the store is complete.
fn may_change(seen: &Observation, view: &ClusterView, slot: &ReplicationSlot) -> bool {
    let complete = seen.store.reachable
        && view.leader.is_some()
        && view.config.as_ref().is_some_and(|config| config.value.is_object())
        && view.members.contains_key(&seen.me.name);
    complete && !seen.settings.pause && !wanted::is_ignored(slot, &seen.settings.slots.ignored)
}

/// Creates a missing slot if possible. A new logical slot starts at the present position, so a
/// standby copies it from the leader instead.
fn create(name: &str, wanted: &WantedSlot, running: &RunningPostgres) -> Option<SlotChange> {
    let name = String::from(name);
    match &wanted.kind {
        SlotKind::Physical => Some(SlotChange::Create(name)),
        SlotKind::Logical { database, plugin } if running.standby.is_none() => {
            Some(SlotChange::CreateLogical { name, database: database.clone(), plugin: plugin.clone() })
        }
        SlotKind::Logical { .. } => None,
    }
}

/// True if a slot on a standby prevents Postgres 17 from synchronizing the leader's slot of the
/// same name. One such slot stops the synchronization of all slots.
fn blocks_slot_sync(
    seen: &Observation,
    view: &ClusterView,
    running: &RunningPostgres,
    slot: &ReplicationSlot,
) -> bool {
    running.syncs_slots
        && !slot.physical
        && !slot.synced
        && !has_slot_consumers(seen, running)
        && view.status.failover_slots.contains(&slot.name)
}

/// Adds the logical slots that earlier leaders had and this one never had. The leader keeps
/// publishing them, so that the next leader knows them too.
pub fn inherit_logical_slots(
    status: &mut StatusRecord,
    settings: &matriarch_config::ClusterConfig,
    memory: &Memory,
    before: &StatusRecord,
    here: impl Fn(&str) -> bool,
) {
    let logical =
        settings.slots.permanent.iter().filter(|(_, slot)| matches!(slot, PermanentSlot::Logical { .. }));
    for (name, _) in logical.filter(|(name, _)| !here(name) && !memory.slots.existed.contains(*name)) {
        if let Some(at) = before.slots.get(name) {
            status.slots.insert(name.clone(), *at);
        }
        if before.lost_slots.contains(name) {
            status.lost_slots.insert(name.clone());
        }
    }
}

/// Returns the logical slots that a new leader should have, as published by the last leader.
fn published_logical_slots<'a>(
    settings: &'a matriarch_config::ClusterConfig,
    view: &'a ClusterView,
) -> impl Iterator<Item = &'a String> {
    view.status.slots.keys().filter(|name| {
        let named = matches!(settings.slots.permanent.get(*name), Some(PermanentSlot::Logical { .. }));
        (named && settings.slots.enabled)
            || view.status.failover_slots.contains(*name)
            || view.status.consumer_slots.contains_key(*name)
    })
}

/// True if this standby lacks slots that Postgres 17 synchronizes.
#[must_use]
pub fn lacks_failover_slots(seen: &Observation) -> bool {
    let (Some(view), Some(running)) = (&seen.store.view, &seen.postgres.running) else { return false };
    let here = |name: &String| running.slots.iter().any(|slot| slot.name == *name);
    running.syncs_slots
        && !has_slot_consumers(seen, running)
        && view.status.failover_slots.iter().any(|name| !here(name))
}

/// Returns the logical slots that the leader has and a member lacks, so their consumers could not
/// continue there. Empty if the member does not report its slots, as with Patroni.
#[must_use]
pub fn missing_on_member(
    settings: &matriarch_config::ClusterConfig,
    view: &ClusterView,
    leader: Option<&BTreeSet<String>>,
    member: Option<&BTreeSet<String>>,
) -> Vec<String> {
    let Some(on_member) = member else { return Vec::new() };
    let on_leader = |name: &String| leader.is_none_or(|leader| leader.contains(name));
    published_logical_slots(settings, view)
        .filter(|name| on_leader(name) && !on_member.contains(*name))
        .cloned()
        .collect()
}

/// Returns the logical slots that this leader has, or had before it stopped, and that the member
/// lacks.
pub fn left_behind(seen: &Observation, view: &ClusterView, name: &matriarch_config::NodeName) -> Vec<String> {
    let Some(PeerReply::Answered(_, answer)) = seen.peers.get(name).map(|peer| &peer.answer) else {
        return Vec::new();
    };
    let own = seen.postgres.running.as_ref().map(|running| {
        running.slots.iter().filter(|slot| !slot.lost).map(|slot| slot.name.clone()).collect()
    });
    let mut missing = missing_on_member(&seen.settings, view, own.as_ref(), answer.logical_slots.as_ref());
    // A new slot may not be published yet.
    let slots = seen.postgres.running.iter().flat_map(|running| &running.slots);
    missing.extend(consumer_slots(&seen.settings, slots).into_keys().filter(|name| {
        !view.status.consumer_slots.contains_key(name)
            && answer.logical_slots.as_ref().is_some_and(|on_member| !on_member.contains(name))
    }));
    missing
}

/// Returns the message about logical slots that a candidate lacks.
#[must_use]
pub fn left_behind_text(candidate: &str, slots: &[String]) -> String {
    format!(
        "{candidate} lacks the logical slots {}, and their consumers could not continue there: try again when \
         their consumers have read again, or accept the loss (matriarchctl failover --candidate {candidate})",
        slots.join(", ")
    )
}

/// Records which slots exist, whose they are, and since when a standby lacks one.
fn update_memory(seen: &Observation, memory: &mut Memory) {
    let Some(running) = &seen.postgres.running else { return };
    let here = |name: &str| running.slots.iter().any(|slot| slot.name == name);
    let view = seen.view();
    ownership::note_own(seen, memory, &view, running);
    consumer_slots::note_copies(seen, memory, &view, running);
    let is_wanted = |name: &String| {
        seen.settings.slots.permanent.contains_key(name) || view.status.consumer_slots.contains_key(name)
    };
    memory.slots.missing_since.retain(|name, _| !here(name) && is_wanted(name));
    for name in view.status.consumer_slots.keys().filter(|name| !here(name)) {
        memory.slots.missing_since.entry(name.clone()).or_insert(seen.now);
    }
    memory.slots.existed.retain(|name| seen.settings.slots.permanent.contains_key(name));
    for name in seen.settings.slots.permanent.keys() {
        match (here(name), running.standby.is_some()) {
            (true, false) => drop(memory.slots.existed.insert(name.clone())),
            (_, true) => drop(memory.slots.existed.remove(name)),
            _ => {}
        }
        if !here(name) {
            memory.slots.missing_since.entry(name.clone()).or_insert(seen.now);
        }
    }
}

/// Returns why a slot can be dropped that neither a member nor the settings name. That of a user stays, however long
/// its consumer is away.
fn reason_to_drop(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    running: &RunningPostgres,
    slot: &ReplicationSlot,
) -> Option<SlotDropReason> {
    if blocks_slot_sync(seen, view, running, slot) {
        return Some(SlotDropReason::Blocks);
    }
    let has_consumers = has_slot_consumers(seen, running);
    if is_synced_copy(slot, running) || (has_consumers && is_postgres_own(&slot.name)) {
        return None;
    }
    if !has_consumers && consumer_slots::is_spare_copy(seen, memory, view, slot) {
        let has_original = slot.physical || view.status.slots.contains_key(&slot.name);
        return Some(if has_original { SlotDropReason::Unknown } else { SlotDropReason::OriginalGone });
    }
    // The settings name it for a standby cluster and this is none, or the other way round.
    let other_kind = matches!(
        seen.settings.slots.permanent.get(&slot.name),
        Some(PermanentSlot::Physical { only: Some(_) })
    );
    if other_kind || is_member_slot(view, slot) {
        return Some(SlotDropReason::Unknown);
    }
    let used = (*memory.slots.own.get(&slot.name)?)?;
    (seen.now.since(used) >= seen.settings.slots.member_ttl).then_some(SlotDropReason::Unknown)
}

/// Returns a drop if the slot has the right name but cannot be used; it is then created again. A
/// lost or different slot from the settings stays if clients use this server's slots, or if the leader
/// does not have it: a new slot would hide missing changes.
fn drop_if_unusable(
    seen: &Observation,
    view: &ClusterView,
    running: &RunningPostgres,
    wanted: &WantedSlot,
    slot: &ReplicationSlot,
) -> Option<SlotChange> {
    // Before its promotion, this node does not know yet what the other members need.
    let settled = !seen.holds_lease() || seen.is_primary();
    let why = if blocks_slot_sync(seen, view, running, slot) {
        SlotDropReason::Blocks
    } else if !wanted.has_type(slot) {
        SlotDropReason::Different
    } else if slot.lost {
        SlotDropReason::Lost
    } else if slot.physical && wanted.user == SlotConsumer::Elsewhere && slot.holds_xmin && settled {
        SlotDropReason::Stale
    } else if slot.physical && wanted.user != SlotConsumer::Here && slot.restart.is_none() {
        SlotDropReason::Empty
    } else if budget::is_copy_behind(seen, wanted, slot) {
        SlotDropReason::Behind
    } else {
        return None;
    };
    let must_keep = wanted.permanent
        && matches!(why, SlotDropReason::Different | SlotDropReason::Lost)
        && (has_slot_consumers(seen, running) || !view.status.slots.contains_key(&slot.name));
    (!slot.active && !must_keep).then(|| SlotChange::Drop(slot.name.clone(), why))
}

/// Advances an unused slot to the position of its consumer elsewhere, but not past the local WAL.
fn advance(slot: &ReplicationSlot, wanted: &WantedSlot, running: &RunningPostgres) -> Option<SlotChange> {
    let local_end = running.standby.as_ref().map_or(running.wal_end.at_least(), |standby| standby.replayed);
    let to = wanted.to?.min(local_end);
    if slot.active || slot.lost || wanted.user == SlotConsumer::Here {
        return None;
    }
    let name = slot.name.clone();
    match &wanted.kind {
        SlotKind::Physical => (!slot.holds_xmin && slot.restart.is_some_and(|at| at < to))
            .then_some(SlotChange::Advance(name, to)),
        // On the primary, the consumer advances its logical slot.
        SlotKind::Logical { database, .. } => (running.standby.is_some()
            && slot.confirmed.is_some_and(|at| at < to))
        .then(|| SlotChange::AdvanceLogical { name, database: database.clone(), to }),
    }
}

/// How long to wait for Postgres 17 to synchronize a slot to a standby.
const SLOT_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns logical slots to copy from the leader, which requires a stop of this standby. Waits
/// until this standby has replayed the position that the slot's consumer has confirmed.
#[must_use]
pub fn to_copy(seen: &Observation, memory: &Memory) -> BTreeSet<String> {
    let (Some(view), Some(running)) = (&seen.store.view, &seen.postgres.running) else {
        return BTreeSet::new();
    };
    let Some(standby) = running.standby.as_ref().filter(|standby| standby.streaming) else {
        return BTreeSet::new();
    };
    let logical = |slot: &PermanentSlot| matches!(slot, PermanentSlot::Logical { .. });
    if !seen.settings.slots.enabled
        || seen.settings.pause
        || (!seen.settings.slots.permanent.values().any(logical) && view.status.consumer_slots.is_empty())
    {
        return BTreeSet::new();
    }
    let missing = |name: &str| {
        // Postgres 17 synchronizes the slot without a restart. But if a transaction has committed since the slot's
        // position, the copy stays temporary until the consumer has read past a later snapshot.
        let will_sync = running.syncs_slots
            && view.status.failover_slots.contains(name)
            && running.temporary_copies.iter().all(|copy| copy != name);
        let since = memory.slots.missing_since.get(name);
        let late = since.is_some_and(|since| seen.now.since(*since) >= SLOT_SYNC_TIMEOUT);
        let is_turn = !view.status.consumer_slots.contains_key(name)
            || since.is_some_and(|since| seen.now.since(*since) >= consumer_slots::copy_delay(seen, view));
        running.slots.iter().all(|slot| slot.name != name) && (!will_sync || late) && is_turn
    };
    wanted::wanted(seen, memory, view)
        .into_iter()
        .filter(|(_, wanted)| matches!(wanted.kind, SlotKind::Logical { .. }))
        .filter(|(name, wanted)| missing(name) && wanted.to.is_some_and(|at| at <= standby.replayed))
        .map(|(name, _)| name.into_owned())
        .collect()
}

/// Advances this standby's slots to the positions that the leader reports in failsafe mode.
#[must_use]
pub fn advance_in_failsafe_mode(seen: &Observation, slots: &BTreeMap<String, Lsn>) -> Vec<SlotChange> {
    let Some(running) = seen.postgres.running.as_ref().filter(|running| running.standby.is_some()) else {
        return Vec::new();
    };
    if !seen.settings.slots.enabled {
        return Vec::new();
    }
    let moved = |slot: &ReplicationSlot| {
        let kind = match (&slot.database, &slot.plugin) {
            (Some(database), Some(plugin)) => {
                SlotKind::Logical { database: database.clone(), plugin: plugin.clone() }
            }
            _ => SlotKind::Physical,
        };
        let to = slots.get(&slot.name).copied();
        advance(slot, &WantedSlot { kind, user: SlotConsumer::Elsewhere, to, permanent: false }, running)
    };
    let ours = |slot: &&ReplicationSlot| {
        !wanted::is_ignored(slot, &seen.settings.slots.ignored) && !is_synced_copy(slot, running)
    };
    running.slots.iter().filter(ours).filter_map(moved).collect()
}

#[cfg(test)]
mod tests;
