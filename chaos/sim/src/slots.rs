//! Simulated replication slots: changes by nodes and scripts, and the data that the leader
//! publishes.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use matriarch_config::{ClusterKind, NodeName, PermanentSlot, SlotMatcher};
use matriarch_core::slots::inherit_logical_slots;
use matriarch_core::{ReplicationSlot, Upstream};
use matriarch_core::{SlotChange, slot_name};
use matriarch_dcs::{Lsn, StatusRecord};

use super::World;
use super::node::SimNode;
use super::script_commands::CommandResult;

fn physical(name: &str, at: Lsn) -> ReplicationSlot {
    ReplicationSlot {
        name: name.to_owned(),
        physical: true,
        active: false,
        restart: Some(at),
        database: None,
        plugin: None,
        confirmed: None,
        holds_xmin: false,
        lost: false,
        failover: false,
        synced: false,
    }
}

fn logical(name: &str, database: &str, plugin: &str, at: Lsn) -> ReplicationSlot {
    ReplicationSlot {
        physical: false,
        database: Some(database.to_owned()),
        plugin: Some(plugin.to_owned()),
        confirmed: Some(at),
        ..physical(name, at)
    }
}

impl SimNode {
    /// Returns the logical slots whose consumers could continue here.
    pub(super) fn logical_slots(&self) -> BTreeSet<String> {
        let usable = self.server.slots.values().filter(|slot| !slot.physical && !slot.lost);
        usable.map(|slot| slot.name.clone()).collect()
    }
}

impl World {
    /// Executes a step that changes slots.
    pub(super) fn change_slots(&mut self, name: &NodeName, changes: &[SlotChange]) -> Result<(), String> {
        let node = &self.nodes[name];
        let end = Lsn(node.server.dir.as_ref().map_or(0, |dir| dir.wal.end));
        if changes.iter().any(|change| matches!(change, SlotChange::CreateLogical { .. }))
            && !node.server.primary
        {
            return Err("logical decoding cannot be used while in recovery".into());
        }
        let slots = &mut self.node(name).server.slots;
        for change in changes {
            match change {
                SlotChange::Create(slot) => drop(slots.insert(slot.clone(), physical(slot, end))),
                SlotChange::CreateLogical { name, database, plugin } => {
                    slots.insert(name.clone(), logical(name, database, plugin, end));
                }
                SlotChange::Advance(slot, to) | SlotChange::AdvanceLogical { name: slot, to, .. } => {
                    if let Some(slot) = slots.get_mut(slot) {
                        slot.restart = Some(*to);
                        slot.confirmed = slot.confirmed.map(|_| *to);
                    }
                }
                SlotChange::Drop(slot, _) | SlotChange::GiveUp(slot) => drop(slots.remove(slot)),
            }
        }
        self.soon(name);
        Ok(())
    }

    /// Executes the job that copies logical slots. The server starts again even if the job fails.
    pub(super) fn copy_slots(
        &mut self,
        name: &NodeName,
        from: &NodeName,
        wanted: &BTreeSet<String>,
        upstream: Option<Upstream>,
    ) -> Result<(), String> {
        self.start_standby(name, upstream)?;
        let reached = self.linked(name, from) && self.nodes[from].server.writable();
        if !reached {
            return Err(format!("{from} does not take writes"));
        }
        let there = self.nodes[from].server.slots.clone();
        if !wanted.iter().any(|slot| there.contains_key(slot)) {
            return Err(format!("{from} does not have these slots"));
        }
        let copies = wanted.iter().filter_map(|slot| there.get(slot).cloned()).filter(|slot| !slot.physical);
        self.node(name).server.slots.extend(copies.map(|slot| (slot.name.clone(), slot)));
        Ok(())
    }

    /// Publishes the slots that the leader keeps, and the positions of permanent slots. Positions
    /// of member slots are left out, so that transcripts stay short.
    pub(super) fn publish_slots(&mut self, name: &NodeName) -> bool {
        let permanent = &self.store.settings.slots.permanent;
        let here = &self.nodes[name].server.slots;
        let meant = |slot: &&ReplicationSlot| match permanent.get(&slot.name) {
            Some(PermanentSlot::Physical { .. }) => slot.physical,
            Some(PermanentSlot::Logical { .. }) => !slot.physical,
            None => false,
        };
        let (lost, whole): (Vec<&ReplicationSlot>, Vec<&ReplicationSlot>) =
            here.values().filter(meant).partition(|slot| slot.lost);
        let whole =
            whole.iter().filter_map(|slot| Some((slot.name.clone(), slot.confirmed.or(slot.restart)?)));
        let lost = lost.iter().filter(|slot| !slot.physical).map(|slot| slot.name.clone());
        let retained = std::mem::take(&mut self.store.records.status.retain_slots);
        let mut status = StatusRecord {
            slots: whole.collect(),
            lost_slots: lost.collect(),
            ..self.store.records.status.clone()
        };
        if let Some(daemon) = &self.nodes[name].daemon
            && let Some(view) = &daemon.store.view
        {
            let here = |slot: &str| here.contains_key(slot);
            inherit_logical_slots(&mut status, &self.store.settings, &daemon.memory, &view.status, here);
        }
        let now = self.clock(name);
        let keep = self.store.settings.slots.member_ttl;
        let seen = self.nodes[name].daemon.iter().flat_map(|daemon| &daemon.memory.slots.members_last_seen);
        let kept =
            seen.filter(|(_, at)| now.since(**at) <= keep).map(|(slot, _)| Cow::Borrowed(slot.as_str()));
        let members = self.store.records.members.keys().map(|member| slot_name(member.as_str()));
        let retain = kept.chain(members).chain([slot_name(name.as_str())]);
        let mut retain: Vec<Cow<str>> = retain.collect();
        retain.sort_unstable();
        retain.dedup();
        let is_same = retained.iter().map(String::as_str).eq(retain.iter().map(AsRef::as_ref));
        let news = !is_same || self.store.records.status != status;
        status.retain_slots =
            if is_same { retained } else { retain.into_iter().map(Cow::into_owned).collect() };
        self.store.records.status = status;
        news
    }

    /// Handles `slots=NAME[:DATABASE:PLUGIN | :primary | :standby]`, separated by commas, and
    /// `ignore_slots=NAME`.
    pub(super) fn slots_setting(&mut self, key: &str, value: &str) -> CommandResult {
        let settings = Arc::make_mut(&mut self.store.settings);
        if key == "ignore_slots" {
            settings.slots.ignored =
                vec![SlotMatcher { name: Some(value.to_owned()), ..SlotMatcher::default() }];
            return Ok(());
        }
        settings.slots.permanent.clear();
        for slot in value.split(',').filter(|slot| !slot.is_empty()) {
            let words: Vec<&str> = slot.split(':').collect();
            let (name, slot) = match words.as_slice() {
                [name] => (name, PermanentSlot::Physical { only: None }),
                [name, "primary"] => (name, PermanentSlot::Physical { only: Some(ClusterKind::Primary) }),
                [name, "standby"] => (name, PermanentSlot::Physical { only: Some(ClusterKind::Standby) }),
                [name, database, plugin] => {
                    let (database, plugin) = ((*database).to_owned(), (*plugin).to_owned());
                    (name, PermanentSlot::Logical { database, plugin })
                }
                _ => return Err("NAME, NAME:DATABASE:PLUGIN, NAME:primary".into()),
            };
            settings.slots.permanent.insert((*name).to_owned(), slot);
        }
        Ok(())
    }

    /// Handles `slot NODE make|make-used|drop|leave|stale|lose|confirm NAME`: another program
    /// changes a slot.
    pub(super) fn slot_verb(&mut self, name: &NodeName, words: &[&str]) -> CommandResult {
        let end = Lsn(self.nodes[name].server.dir.as_ref().map_or(0, |dir| dir.wal.end));
        let slots = &mut self.node(name).server.slots;
        let [what, slot] = words else { return Err("slot NODE make|stale|lose|confirm NAME".into()) };
        if matches!(*what, "make" | "make-used") {
            let made = ReplicationSlot { active: *what == "make-used", ..physical(slot, end) };
            slots.insert((*slot).to_owned(), made);
        }
        if *what == "drop" {
            slots.remove(*slot);
            self.wake(name);
            return Ok(());
        }
        let Some(slot) = slots.get_mut(*slot) else { return Err("there is no such slot".into()) };
        match *what {
            "make" | "make-used" => {}
            "leave" => slot.active = false,
            "stale" => slot.holds_xmin = true,
            "lose" => slot.lost = true,
            "confirm" => (slot.confirmed, slot.restart) = (Some(end), Some(end)),
            _ => return Err("make, make-used, drop, leave, stale, lose or confirm".into()),
        }
        self.wake(name);
        Ok(())
    }
}
