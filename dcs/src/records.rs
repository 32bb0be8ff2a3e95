//! Types for the cluster's records, as read from the store at one revision. Their JSON format is in
//! `json`.

use std::collections::{BTreeMap, BTreeSet};

use matriarch_config::{ClusterModes, NodeName, Secret};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Lsn, MajorUpgrade, Member, Operation, RemovalPhase, SystemId, Timeline, Upgrade, Work};

/// A revision of the store. Each write has a higher revision than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Revision(pub i64);

/// The time of one leader, numbered by the create revision of the leader key. Each new leader has a
/// higher epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Epoch(pub i64);

impl Epoch {
    /// True if the leader key of this epoch was created after that revision.
    #[must_use]
    pub fn began_after(self, revision: Revision) -> bool {
        revision.0 < self.0
    }
}

/// The cluster's records at one revision.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ClusterView {
    /// The store's revision at which the records were read.
    pub revision: Revision,
    /// State of the cluster's initialisation, with the system identifier.
    pub initialize: Initialize,
    /// The node that runs the bootstrap, while `initialize` is empty. Patroni does not write this.
    #[serde(default)]
    pub founder: Option<NodeName>,
    /// The dynamic configuration with its mod revision, which guarded writes need. It can contain
    /// passwords, so an empty object is serialized instead.
    #[serde(serialize_with = "serialize_presence")]
    pub config: Option<Versioned<Value>>,
    /// The holder of the leader key.
    pub leader: Option<Leader>,
    /// The last epoch that a matriarch node began, even if Patroni leads now.
    pub epoch: Option<Epoch>,
    /// The last timeline that a leader claimed.
    #[serde(flatten)]
    pub claim: ClaimRecord,
    /// The records that protect data and calls.
    #[serde(flatten)]
    pub protection: ProtectionRecords,
    /// All members that have published a record.
    pub members: BTreeMap<NodeName, Member>,
    /// Members that were removed on purpose, with their address in the embedded store, or an empty text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed: BTreeMap<NodeName, String>,
    /// The leader's last published position and slots.
    pub status: StatusRecord,
    /// A requested switchover or failover.
    pub failover: Option<Versioned<Failover>>,
    /// The synchronous standbys.
    pub sync: Option<Versioned<SyncState>>,
    /// The timeline history, oldest first.
    pub history: Option<Vec<HistoryRow>>,
    /// The records of failsafe mode.
    #[serde(flatten)]
    pub failsafe: FailsafeRecords,
    /// The last restore that has replaced the data of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_restore: Option<LastRestore>,
    /// The open operation, or the last one with its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<Versioned<Operation>>,
    /// The last major upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<MajorUpgrade>,
    /// The lock for overwriting a member's data.
    #[serde(default)]
    pub overwrite_lock: OverwriteLock,
}

/// The record `matriarch/overwriting`. It is emptied, never deleted, so a guard notices each holder in between.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OverwriteLock {
    /// The member that may overwrite its data, or is not whole again yet.
    pub holder: Option<NodeName>,
    /// True if the holder overwrites nothing: its old data stay intact, in place or in its quarantine.
    pub keeps_data: bool,
    /// The mod revision; 0 if there is no record.
    pub revision: Revision,
}

impl OverwriteLock {
    /// Follows the name in the record if the holder keeps its data. No name has a slash.
    pub(crate) const KEEPS_DATA: &str = "/keeps-data";
}

/// A restore of the cluster to another time, or its undo.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRestore {
    /// The leader at that time. Its quarantine has the data that were replaced.
    pub member: String,
    /// When those data were last in use, in seconds since 1970.
    pub at: u64,
    /// Their timeline.
    pub replaced: Timeline,
    /// The last timeline that was reserved when the restore was recorded. The restored data take no lower one.
    #[serde(default)]
    pub claimed: Timeline,
}

impl LastRestore {
    /// True if this timeline has the replaced data. A member may have been promoted with them between the exchange
    /// and its record.
    #[must_use]
    pub fn has_replaced(&self, timeline: Timeline) -> bool {
        timeline <= self.replaced || timeline < self.claimed
    }
}

/// The last timeline that a leader claimed.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ClaimRecord {
    /// The last timeline that a leader claimed; 0 if there is none.
    #[serde(rename = "claim", default)]
    pub timeline: Timeline,
    /// The mod revision of `claim`; 0 if there is none.
    #[serde(rename = "claimed", default)]
    pub revision: Revision,
}

/// The records that protect data and calls.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ProtectionRecords {
    /// For each node, number and hash of the last line in its audit log.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub audits: BTreeMap<NodeName, String>,
    /// Set while two operators have disabled the protection of the records: their names and the
    /// reason. It expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unprotected: Option<String>,
    /// The secret that matriarch members use to authenticate to each other. It is never serialized.
    #[serde(skip)]
    pub secret: Option<Secret>,
    /// The public keys of the members, including those that are away or removed. No decision depends on them, so they
    /// are not serialized.
    #[serde(skip)]
    pub keys: BTreeMap<NodeName, PublishedKey>,
}

/// The record `matriarch/keys/<name>`. It has no lease, so a member that was away is still known by it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedKey {
    /// The public X25519 key, in Base64.
    pub key: String,
    /// The last `api_url` of the member.
    pub api_url: String,
}

/// The records of failsafe mode.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct FailsafeRecords {
    /// Name → `api_url` of the members that the leader must reach to continue while the store is
    /// down.
    #[serde(rename = "failsafe")]
    pub members: Option<BTreeMap<NodeName, String>>,
    /// The mod revision of `failsafe`, even if its value is invalid; 0 if it does not exist.
    #[serde(rename = "failsafe_at")]
    pub revision: Revision,
    /// Members of which a majority is enough for a leader without the store. Empty if all members in
    /// `failsafe` must agree, as in Patroni.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub voters: BTreeSet<NodeName>,
}

/// Serializes an empty object instead of the configuration, or null if it is invalid.
fn serialize_presence<S: serde::Serializer>(
    config: &Option<Versioned<Value>>,
    to: S,
) -> Result<S::Ok, S::Error> {
    let empty =
        |value: &Value| if value.is_object() { Value::Object(serde_json::Map::new()) } else { Value::Null };
    let hidden =
        config.as_ref().map(|config| Versioned { value: empty(&config.value), revision: config.revision });
    hidden.serialize(to)
}

impl ClusterView {
    /// True if this view was read before that epoch began. It then shows neither its leader key nor
    /// what was written with it.
    #[must_use]
    pub fn is_older_than(&self, epoch: Epoch) -> bool {
        epoch.began_after(self.revision)
    }

    /// The current timeline according to the history: the last row plus one. 1 for an empty
    /// history, 0 if there is none (as in Patroni).
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        match &self.history {
            None => Timeline(0),
            Some(rows) => Timeline(rows.last().map_or(1, |row| row.timeline.0.saturating_add(1))),
        }
    }

    /// Returns the last restore, if a member on this timeline still has the data that it has replaced.
    #[must_use]
    pub fn restore_lacking_on(&self, name: &str, timeline: Timeline) -> Option<&LastRestore> {
        self.last_restore.as_ref().filter(|last| last.has_replaced(timeline) && !self.has_restored_data(name))
    }

    /// True if this member has made the last restore, and the history shows no promotion since. After an
    /// undo, its timeline is older than the replaced one.
    #[must_use]
    pub fn has_restored_data(&self, name: &str) -> bool {
        self.last_restore.as_ref().is_some_and(|last| last.member == name && self.timeline() <= last.replaced)
    }

    /// True if this earlier member has no record, and was not removed on purpose.
    #[must_use]
    pub fn is_missing(&self, name: &NodeName) -> bool {
        !self.members.contains_key(name) && !self.removed.contains_key(name)
    }

    /// The keys that are valid: the removal of a member revokes its key.
    #[must_use]
    pub fn member_keys(&self) -> BTreeMap<NodeName, PublishedKey> {
        let mut keys = self.protection.keys.clone();
        keys.retain(|name, _| !self.removed.contains_key(name));
        keys
    }

    /// The REST host of each removed member, unless a present member has that host too.
    #[must_use]
    pub fn removed_hosts(&self) -> BTreeMap<NodeName, String> {
        let host = |key: &PublishedKey| Some(crate::url::rest_address(&key.api_url)?.0);
        let present: Vec<String> = self.member_keys().values().filter_map(host).collect();
        let all = self.protection.keys.iter().filter_map(|(name, key)| Some((name.clone(), host(key)?)));
        all.filter(|(_, host)| !present.contains(host)).collect()
    }

    /// The operation that has no result yet.
    #[must_use]
    pub fn open_operation(&self) -> Option<&Operation> {
        self.operation.as_ref().map(|record| &record.value).filter(|operation| operation.result.is_none())
    }

    /// The open operation, if it is part of a major upgrade.
    #[must_use]
    pub fn open_upgrade(&self) -> Option<&Upgrade> {
        match &self.open_operation()?.work {
            Work::Upgrade(work) => Some(work),
            _ => None,
        }
    }

    /// True from the undo of a major upgrade until a member takes the lease.
    #[must_use]
    pub fn is_undo_pending(&self) -> bool {
        self.upgrade.as_ref().is_some_and(|upgrade| upgrade.undone == Some(self.claim.timeline))
    }

    /// False if the store has no records of this cluster.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.leader.is_some()
            || self.initialize != Initialize::Absent
            || self.config.is_some()
            || !self.members.is_empty()
    }

    /// True if the cluster has moved to another store (`store dump --close`). Nothing can lead here.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.lease == 0 && leader.name.as_str() == MOVED)
    }

    /// The highest epoch recorded in this store.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        let leader = self.leader.as_ref().map(|leader| leader.epoch);
        leader.max(self.epoch).unwrap_or_default()
    }

    /// The members that run Patroni, which does not know the members' secret.
    pub fn patroni_members(&self) -> impl Iterator<Item = &NodeName> {
        self.members.iter().filter(|(_, member)| member.runs_patroni()).map(|(name, _)| name)
    }

    /// The modes in the dynamic configuration.
    #[must_use]
    pub fn modes(&self) -> ClusterModes {
        ClusterModes::read(self.config.as_ref().map(|config| &config.value))
    }

    /// True if another member than this one leads, and its server runs.
    #[must_use]
    pub fn has_running_leader_besides(&self, name: &NodeName) -> bool {
        self.leader.as_ref().is_some_and(|key| key.name != *name)
            && self.leader_member().is_some_and(Member::is_running)
    }

    /// Returns how far the removal of this member has come. `None` if it stays.
    #[must_use]
    pub fn removal_of(&self, name: &NodeName) -> Option<RemovalPhase> {
        match self.open_operation().map(|open| &open.work) {
            _ if self.removed.contains_key(name) => Some(RemovalPhase::LeaveStore),
            Some(Work::MemberRemoval(work)) if work.member == *name => Some(work.phase),
            _ => None,
        }
    }

    /// True if this member is being removed, and has left the sync record. It then neither leads, confirms nor votes.
    #[must_use]
    pub fn is_withdrawn(&self, name: &NodeName) -> bool {
        self.removal_of(name) > Some(RemovalPhase::LeaveSync)
    }

    /// The member record of the leader, if both exist.
    #[must_use]
    pub fn leader_member(&self) -> Option<&Member> {
        self.leader.as_ref().and_then(|leader| self.members.get(&leader.name))
    }
}

/// Value of the leader key, without a lease, in a store that the cluster has left. For every node it
/// is the name of another leader.
pub(crate) const MOVED: &str = "(moved to another store)";

/// A value with its mod revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Versioned<T> {
    /// The value.
    pub value: T,
    /// The mod revision, which a guarded write compares.
    pub revision: Revision,
}

/// The `initialize` key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Initialize {
    /// The key does not exist: the cluster was never bootstrapped.
    #[default]
    Absent,
    /// The key is empty: a node is running the bootstrap.
    Running,
    /// The cluster exists and has this system identifier.
    Done(SystemId),
    /// The value is not a system identifier.
    Invalid,
}

impl Initialize {
    /// The system identifier, if there is one.
    #[must_use]
    pub fn system_id(&self) -> Option<SystemId> {
        match self {
            Self::Done(id) => Some(*id),
            Self::Absent | Self::Running | Self::Invalid => None,
        }
    }
}

/// The `leader` key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    /// The leader's name as written. There may be no member with this name.
    pub name: NodeName,
    /// The create revision of the key.
    pub epoch: Epoch,
    /// The mod revision of the key.
    pub revision: Revision,
    /// The lease of the key; 0 if it was written without a lease.
    pub lease: i64,
}

/// The `status` key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StatusRecord {
    /// The leader's last published WAL position.
    pub optime: Option<Lsn>,
    /// The position up to which its synchronous standbys have confirmed WAL. `None` if commits do not wait
    /// for standbys. Patroni does not write this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed: Option<Lsn>,
    /// WAL that the primary has on its disk. Patroni does not write this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flushed: Option<FlushedWal>,
    /// The site of the leader. A failover stays there if it can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_site: Option<String>,
    /// Slot name → position.
    pub slots: BTreeMap<String, Lsn>,
    /// Slots to keep for members that were active recently.
    pub retain_slots: BTreeSet<String>,
    /// Logical slots that Postgres 17 synchronises to standbys itself (`failover`). Patroni does
    /// not write this.
    #[serde(default)]
    pub failover_slots: BTreeSet<String>,
    /// Logical slots of the settings whose readers have lost changes. No leader creates them again.
    /// Patroni does not write this.
    #[serde(default)]
    pub lost_slots: BTreeSet<String>,
    /// Logical slots that their consumers have created on the leader. Patroni does not write this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub consumer_slots: BTreeMap<String, ConsumerSlot>,
    /// True if a leader has last found a usable backup in a repository. Patroni does not write this.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub has_backup: bool,
}

/// A logical slot that the settings do not name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerSlot {
    /// Its database.
    pub database: String,
    /// Its output plugin.
    pub plugin: String,
}

/// WAL that a primary has flushed. A disk of that member with less WAL is an old copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushedWal {
    /// The name of the primary.
    pub member: String,
    /// Its timeline.
    pub timeline: Timeline,
    /// The end of a record.
    pub lsn: Lsn,
}

/// The `failover` key, if it contains a request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Failover {
    /// The leader that must step down. If present, this is a switchover, otherwise a failover.
    pub leader: Option<String>,
    /// The member that becomes leader.
    pub candidate: Option<String>,
    /// The site that gets the leader, if no member is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The scheduled time, as ISO 8601 with offset.
    pub scheduled_at: Option<String>,
    /// Why a member asks for it itself. `None` for the request of an operator. Patroni does not
    /// write this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Failover {
    /// True if the request allows this member to become the leader.
    #[must_use]
    pub fn allows(&self, name: &NodeName, member: &Member) -> bool {
        match &self.candidate {
            Some(candidate) => candidate == name.as_str(),
            None => self.site.is_none() || self.site == member.site,
        }
    }

    /// The member or the site that gets the leader, for people (as in Patroni).
    #[must_use]
    pub fn target(&self) -> Option<String> {
        self.candidate.clone().or_else(|| Some(format!("site {}", self.site.as_ref()?)))
    }
}

/// The `sync` key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SyncState {
    /// The leader that wrote this record.
    pub leader: Option<String>,
    /// How many of the synchronous standbys a candidate must compare its WAL with.
    pub quorum: u32,
    /// The synchronous standbys.
    pub standbys: BTreeSet<String>,
    /// Since this timeline, each new leader had all acknowledged commits. If absent, this is not
    /// known. Patroni does not write this.
    #[serde(default)]
    pub whole: Option<Timeline>,
}

/// A row of `history`: the end of a timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRow {
    /// The timeline that ended.
    pub timeline: Timeline,
    /// The WAL position at its end.
    pub lsn: Lsn,
    /// The reason that Postgres recorded.
    pub reason: String,
    /// The time of the promotion, as ISO 8601 with offset.
    pub timestamp: Option<String>,
    /// The member that was promoted.
    pub leader: Option<String>,
}
