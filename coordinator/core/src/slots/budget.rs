//! Each slot that matriarch makes may keep only so much WAL (docs/src/concepts/slots.md#member-slots).

use alloc::vec::Vec;

use matriarch_dcs::Lsn;

use crate::observation::Observation;
use crate::postgres::{ReplicationSlot, RunningPostgres};
use crate::slots::wanted::{SlotKind, WantedSlot};
use crate::step::SlotChange;

/// A slot may always retain this much WAL, in bytes. It is the default of `wal_keep_size`, so less would free nothing.
const MIN_BUDGET: u64 = 128 << 20;
/// The slot that `pair-cluster` makes, unless the standby cluster has named another one.
const PARTNER_SLOT: &str = "partner_cluster";

/// True if the WAL between these positions takes more than two thirds of the space that is left for WAL. The last third
/// lets the server reach the checkpoint that frees it.
fn is_too_much(seen: &Observation, from: Lsn, until: Option<Lsn>) -> bool {
    seen.storage.disk.wal.is_some_and(|wal| {
        let retained = until.map_or(wal.redo, |until| until.min(wal.redo)).ahead_of(from);
        retained > wal.free.saturating_mul(2).max(MIN_BUDGET)
    })
}

/// True for the slot from which the partner cluster streams.
pub fn is_of_partner(seen: &Observation, name: &str) -> bool {
    (seen.settings.partner_cluster.as_ref())
        .is_some_and(|partner| name == PARTNER_SLOT || partner.primary_slot_name.as_deref() == Some(name))
}

/// A slot that the operator has named has no budget, because only its consumer knows what a gap would cost.
fn is_ours(seen: &Observation, name: &str) -> bool {
    is_of_partner(seen, name) || !seen.settings.slots.permanent.contains_key(name)
}

/// True if the slot of a member or of the partner cluster must go, even while it is in use.
pub fn is_exceeded(seen: &Observation, wanted: &WantedSlot, slot: &ReplicationSlot) -> bool {
    slot.physical
        && wanted.kind == SlotKind::Physical
        && is_ours(seen, &slot.name)
        && slot.restart.is_some_and(|restart| is_too_much(seen, restart, None))
}

/// The same for the copy of a consumer's slot. Only the WAL counts that the original has passed.
pub fn is_copy_behind(seen: &Observation, wanted: &WantedSlot, slot: &ReplicationSlot) -> bool {
    let original = wanted.to.unwrap_or_default();
    is_ours(seen, &slot.name) && slot.confirmed.is_some_and(|at| is_too_much(seen, at, Some(original)))
}

/// Ends the catch-ups and the copies whose temporary slots keep too much.
pub fn end_slow_copies(seen: &Observation, running: &RunningPostgres) -> Vec<SlotChange> {
    let slow = running.clone_slots.iter().filter(|(_, restart)| is_too_much(seen, *restart, None));
    slow.map(|(name, _)| SlotChange::GiveUp(name.clone())).collect()
}
