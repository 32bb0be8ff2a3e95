//! Lists the replication slots that a node should have, and their positions (as in Patroni).

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::string::String;

use matriarch_config::{ClusterKind, PermanentSlot, SlotMatcher};
use matriarch_dcs::{ClusterView, Lsn, Member};

use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::ReplicationSlot;
use crate::slot_name;

/// A slot that should exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedSlot {
    /// Physical or logical.
    pub kind: SlotKind,
    /// Which server its consumer streams from.
    pub user: SlotConsumer,
    /// Its position on the leader, or the position of its consumer on another server.
    pub to: Option<Lsn>,
    /// True if the cluster's settings name it (`slots`), or its consumer has created it. That is not a member, so only
    /// the slot knows what was read.
    pub permanent: bool,
}

/// Which server the consumer of a slot streams from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotConsumer {
    /// From this server; the consumer advances the slot.
    Here,
    /// From another server.
    Elsewhere,
    /// From none: the member is gone but may return, so the slot does not change.
    Away,
}

impl SlotConsumer {
    fn here_if(here: bool) -> Self {
        if here { Self::Here } else { Self::Elsewhere }
    }
}

/// Type of a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotKind {
    /// Physical: streams WAL.
    Physical,
    /// Logical: streams decoded changes.
    Logical {
        /// Database of the slot.
        database: String,
        /// Output plugin.
        plugin: String,
    },
}

impl WantedSlot {
    /// True if the slot has this type.
    #[must_use]
    pub fn has_type(&self, slot: &ReplicationSlot) -> bool {
        match &self.kind {
            SlotKind::Physical => slot.physical,
            SlotKind::Logical { database, plugin } => {
                !slot.physical
                    && slot.database.as_ref() == Some(database)
                    && slot.plugin.as_ref() == Some(plugin)
            }
        }
    }
}

/// True if other members stream from this server, because it holds the lease or is a primary.
fn is_upstream(seen: &Observation) -> bool {
    seen.holds_lease() || seen.is_primary()
}

fn upstream(member: &Member) -> Option<&str> {
    member.tags.replicates_from()
}

/// Returns all slots that this node should have.
#[must_use]
pub fn wanted<'a>(
    seen: &'a Observation,
    memory: &'a Memory,
    view: &'a ClusterView,
) -> BTreeMap<Cow<'a, str>, WantedSlot> {
    let mut wanted = member_slots(seen, view);
    let mine = slot_name(seen.me.name.as_str());
    if !seen.me.tags.may_lead() {
        return wanted;
    }
    for slot in former_member_slots(seen, memory, view) {
        if slot != mine {
            let away =
                WantedSlot { kind: SlotKind::Physical, user: SlotConsumer::Away, to: None, permanent: false };
            wanted.entry(Cow::Borrowed(slot)).or_insert(away);
        }
    }
    for (name, slot) in &seen.settings.slots.permanent {
        let Some(kind) = permanent_slot_type(seen, view, slot) else { continue };
        // Slots of members take precedence, and a member needs no slot on itself.
        if wanted.contains_key(name.as_str()) || (*name == mine && kind == SlotKind::Physical) {
            continue;
        }
        let follower = view.members.iter().find(|(member, _)| slot_name(member.as_str()) == *name);
        let cascades = follower.is_some_and(|(_, member)| upstream(member).is_some());
        let user = SlotConsumer::here_if(kind == SlotKind::Physical && is_upstream(seen) && !cascades);
        // On the leader, the slot of a cascading standby is not used. Advance it to the position
        // that the standby reports.
        let reported = follower.filter(|_| cascades).and_then(|(_, member)| member.wal.xlog_location);
        let to = view.status.slots.get(name).copied().max(reported);
        wanted.insert(Cow::Borrowed(name), WantedSlot { kind, user, to, permanent: true });
    }
    // The leader has the originals, which only their consumers create and drop.
    if !is_upstream(seen) && seen.settings.standby_cluster.is_none() && streams_from_leader(seen, view) {
        for (name, slot) in &view.status.consumer_slots {
            let kind = SlotKind::Logical { database: slot.database.clone(), plugin: slot.plugin.clone() };
            let to = view.status.slots.get(name).copied();
            let copy = WantedSlot { kind, user: SlotConsumer::Elsewhere, to, permanent: true };
            wanted.entry(Cow::Borrowed(name)).or_insert(copy);
        }
    }
    wanted
}

/// Returns slots for all members that stream from this server, or may do so after a failover.
fn member_slots<'a>(seen: &Observation, view: &'a ClusterView) -> BTreeMap<Cow<'a, str>, WantedSlot> {
    let me = seen.me.name.as_str();
    let mine = slot_name(me);
    let retains = !seen.settings.slots.member_ttl.is_zero();
    let mut wanted = BTreeMap::new();
    for (name, member) in view.members.iter().filter(|(name, _)| name.as_str() != me) {
        let from = upstream(member);
        let slot = slot_name(name.as_str());
        let used = match is_upstream(seen) {
            true => {
                from.is_none_or(|from| from == me || !view.members.keys().any(|other| other.as_str() == from))
            }
            false => from == Some(me) && view.leader.as_ref().is_none_or(|leader| leader.name != *name),
        };
        // Only members with `replicatefrom` stream from a member that can never lead.
        let needs_slot = match retains {
            true => seen.me.tags.may_lead() || from == Some(me),
            false => used,
        };
        if !needs_slot || !member.tags.may_stream() || slot == mine {
            continue;
        }
        // The leader's slot of a cascading standby is not used. Advance it to the position that the
        // standby reports.
        let answered_lsn = seen.failsafe.answers.get(name).and_then(|answer| answer.at);
        let reported = from.and(member.wal.xlog_location.max(answered_lsn));
        let to = view.status.slots.get(&*slot).copied().max(reported);
        let user = SlotConsumer::here_if(used);
        wanted.insert(slot, WantedSlot { kind: SlotKind::Physical, user, to, permanent: false });
    }
    wanted
}

/// Returns the slots of removed members for `member_slots_ttl`. The leader decides for all; each
/// node adds the members that it has seen itself.
fn former_member_slots<'a>(
    seen: &'a Observation,
    memory: &'a Memory,
    view: &'a ClusterView,
) -> impl Iterator<Item = &'a str> {
    let keep = seen.settings.slots.member_ttl;
    let is_recent = move |at: &matriarch_dcs::Moment| !keep.is_zero() && seen.now.since(*at) <= keep;
    let own =
        memory.slots.members_last_seen.iter().filter(move |(_, at)| is_recent(at)).map(|(slot, _)| slot);
    let counts = !keep.is_zero() && !is_upstream(seen);
    let retained = view.status.retain_slots.iter().filter(move |_| counts);
    own.chain(retained).map(String::as_str)
}

/// Returns the type of a permanent slot on this node, or `None` if it should not exist here.
fn permanent_slot_type(seen: &Observation, view: &ClusterView, slot: &PermanentSlot) -> Option<SlotKind> {
    let cluster = match seen.settings.standby_cluster {
        Some(_) => ClusterKind::Standby,
        None => ClusterKind::Primary,
    };
    match slot {
        PermanentSlot::Physical { only } => {
            only.is_none_or(|only| only == cluster).then_some(SlotKind::Physical)
        }
        // Logical decoding needs old catalog rows. The primary keeps them only for standbys that
        // report their needs through streaming.
        PermanentSlot::Logical { database, plugin } => {
            let is_connected = is_upstream(seen) || streams_from_leader(seen, view);
            (cluster == ClusterKind::Primary && is_connected)
                .then(|| SlotKind::Logical { database: database.clone(), plugin: plugin.clone() })
        }
    }
}

/// True if every server between this one and the leader streams, so that the leader knows what this
/// one needs.
fn streams_from_leader(seen: &Observation, view: &ClusterView) -> bool {
    if !seen.me.tags.may_stream() {
        return false;
    }
    let mut visited = alloc::collections::BTreeSet::from([seen.me.name.as_str()]);
    let mut next = seen.me.tags.replicates_from();
    while let Some((name, member)) =
        next.and_then(|next| view.members.iter().find(|(name, _)| name.as_str() == next))
    {
        if !member.tags.may_stream() || !visited.insert(name.as_str()) {
            return false;
        }
        next = upstream(member);
    }
    true
}

/// True if `ignore_slots` in the settings matches this slot.
#[must_use]
pub fn is_ignored(slot: &ReplicationSlot, matchers: &[SlotMatcher]) -> bool {
    let kind = if slot.physical { "physical" } else { "logical" };
    let same = |wanted: &Option<String>, actual: Option<&str>| {
        wanted.as_deref().is_none_or(|name| actual == Some(name))
    };
    matchers.iter().any(|matcher| {
        same(&matcher.name, Some(&slot.name))
            && same(&matcher.kind, Some(kind))
            && same(&matcher.database, slot.database.as_deref())
            && same(&matcher.plugin, slot.plugin.as_deref())
    })
}
