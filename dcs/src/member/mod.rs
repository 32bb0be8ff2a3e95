//! A member of the cluster: its record in the store, its answer to other members, and the questions about them.

pub(crate) mod answer;
pub(crate) mod fitness;
pub(crate) mod reported;
pub(crate) mod state;
pub mod url;

use std::borrow::Cow;
use std::collections::BTreeMap;

use matriarch_config::{Address, MemberMemory, Tags};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Epoch, Lsn, MemberKeyring, PostgresRole, PostgresState, ReplicationState, Reported, Revision, Timeline,
    Unfit, Work,
};

/// A `members/<name>` record (as in Patroni). If its value is invalid, all fields have their
/// defaults.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Member {
    /// `postgres://host:port/database`.
    pub conn_url: Option<String>,
    /// `http[s]://host:port/patroni`.
    pub api_url: Option<String>,
    /// Its data center.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// `proxy_url`, if published.
    pub proxy_url: Option<String>,
    /// The state of its server.
    pub state: Reported<PostgresState>,
    /// The role of its server.
    pub role: Reported<PostgresRole>,
    /// The Patroni version that the member reports.
    pub version: Option<String>,
    /// The matriarch version, if the member runs matriarch.
    pub matriarch: Option<String>,
    /// The kinds of operations that its daemon knows. Patroni does not write this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub operations: Vec<Cow<'static, str>>,
    /// The cluster does not exist yet, and this member would create it with `bootstrap.method`, not with initdb.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub custom_bootstrap: bool,
    /// Its daemon was told to stop, as for a reboot. Patroni does not write this.
    #[serde(skip)]
    pub shutdown: bool,
    /// The member has not yet finished a checkpoint on its new timeline.
    pub checkpoint_pending: bool,
    /// The member's tags.
    pub tags: Tags,
    /// The member's WAL positions and replication state.
    #[serde(flatten)]
    pub wal: MemberWal,
    /// Restarts that are needed or scheduled.
    #[serde(flatten)]
    pub restart: MemberRestart,
    /// The member has seen that the cluster is paused.
    pub pause: bool,
    /// Facts about the member's data directories.
    #[serde(flatten)]
    pub data_dir: MemberDataDir,
    /// Which certificate authority and passwords it has.
    #[serde(default, skip_serializing_if = "MemberKeyring::is_absent")]
    pub keyring: MemberKeyring,
    /// Its worst defect. Patroni does not write this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfit: Option<Unfit>,
    /// The address of the PgBouncer that its daemon runs. Patroni does not write this.
    #[serde(skip)]
    pub pool: Option<Address>,
    /// The version of that PgBouncer, also while its port is closed. Patroni does not write this.
    #[serde(skip)]
    pub pgbouncer: Option<matriarch_config::PgBouncerVersion>,
    /// Its memory. Patroni does not write this.
    #[serde(skip)]
    pub memory: Option<MemberMemory>,
    /// Which settings of the cluster it uses. Patroni does not write this.
    #[serde(skip)]
    pub settings: Option<AppliedSettings>,
    /// The lease of the record.
    pub lease: i64,
}

/// Which settings of the cluster a member uses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AppliedSettings {
    /// Their mod revision. The record shows the restarts that they need.
    pub revision: Revision,
    /// Why its server does not get them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Why this leader has not created all declared roles and databases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undeclared: Option<String>,
}

/// The member's WAL positions and replication state.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct MemberWal {
    /// The epoch of the leader whose Postgres port accepts no connection from this standby. Patroni does
    /// not write this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_port_closed: Option<Epoch>,
    /// Primary: current write position. Standby: the higher of received and replayed position.
    pub xlog_location: Option<Lsn>,
    /// Standby: received position.
    pub receive_lsn: Option<Lsn>,
    /// Standby: replayed position.
    pub replay_lsn: Option<Lsn>,
    /// How a standby gets its WAL, if it does.
    pub replication_state: Option<Reported<ReplicationState>>,
    /// The member's current timeline.
    pub timeline: Option<Timeline>,
}

/// Restarts that are needed or scheduled.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct MemberRestart {
    /// Parameters that need a restart: name → (old, new). Only the limits are serialized, because other
    /// values may be secret.
    #[serde(rename = "pending_limits", default, serialize_with = "serialize_limits")]
    pub parameters: BTreeMap<String, (String, String)>,
    /// True if the record contains `pending_restart`.
    #[serde(rename = "pending_restart_flag")]
    pub pending: bool,
    /// A scheduled restart.
    #[serde(rename = "scheduled_restart")]
    pub scheduled: Option<Value>,
}

/// Parameters that a replica must not have below the primary's value.
const LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

impl MemberRestart {
    /// True if a restart lowers a parameter that a replica must not have below the primary's value.
    #[must_use]
    pub fn lowers_a_limit(&self) -> bool {
        self.changes_a_limit(|old, new| new < old)
    }

    /// True if a restart raises such a parameter.
    #[must_use]
    pub fn raises_a_limit(&self) -> bool {
        self.changes_a_limit(|old, new| new > old)
    }

    fn changes_a_limit(&self, is_change: fn(u64, u64) -> bool) -> bool {
        let number = |text: &str| text.parse::<u64>().ok();
        let mut changes = LIMITS.iter().filter_map(|name| self.parameters.get(*name));
        changes.any(|(old, new)| number(new).zip(number(old)).is_some_and(|(new, old)| is_change(old, new)))
    }
}

fn serialize_limits<S: serde::Serializer>(
    parameters: &BTreeMap<String, (String, String)>,
    to: S,
) -> Result<S::Ok, S::Error> {
    to.collect_map(parameters.iter().filter(|(name, _)| LIMITS.contains(&name.as_str())))
}

/// Facts about the member's data directories.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct MemberDataDir {
    /// Disk space that old data directories use, in bytes. For information only.
    #[serde(skip)]
    pub old_data: u64,
    /// A socket or named pipe in the data directory, which `pg_rewind` cannot read.
    #[serde(skip)]
    pub special_file: Option<String>,
    /// True if its data are a usable copy, even if its server is stopped. Patroni does not write this.
    #[serde(rename = "usable_data", default, skip_serializing_if = "Option::is_none")]
    pub is_usable: Option<bool>,
}

impl Member {
    /// True if its server answers queries.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == PostgresState::Running
    }

    /// True if its standby streams from an upstream.
    #[must_use]
    pub fn is_streaming(&self) -> bool {
        self.wal.replication_state == Some(ReplicationState::Streaming.into())
    }

    /// Host and port of its Postgres, if `conn_url` can be read.
    #[must_use]
    pub fn postgres_address(&self) -> Option<(String, u16)> {
        url::postgres_address(self.conn_url.as_deref()?)
    }

    /// True if the member reports that it is the primary.
    #[must_use]
    pub fn takes_writes(&self) -> bool {
        self.role == PostgresRole::Primary
    }

    /// True if Patroni has written this record.
    #[must_use]
    pub fn runs_patroni(&self) -> bool {
        self.version.is_some() && self.matriarch.is_none()
    }

    /// True if the member's daemon knows this kind of operation.
    #[must_use]
    pub fn knows(&self, work: &Work) -> bool {
        self.operations.iter().any(|kind| kind == work.kind())
    }

    /// True if the member reports a timeline or position, so it has a data directory.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.wal.timeline.is_some() || self.wal.xlog_location.is_some()
    }

    /// True if both records are equal in the fields that other members use for decisions. WAL
    /// positions are ignored.
    #[must_use]
    pub fn equal_for_other_members(&self, other: &Self) -> bool {
        (&self.state, &self.role, self.wal.timeline, self.checkpoint_pending)
            == (&other.state, &other.role, other.wal.timeline, other.checkpoint_pending)
            && (&self.keyring, &self.site, &self.unfit) == (&other.keyring, &other.site, &other.unfit)
            && self.wal.leader_port_closed == other.wal.leader_port_closed
            && self.data_dir.is_usable == other.data_dir.is_usable
            && (&self.conn_url, &self.api_url, &self.tags) == (&other.conn_url, &other.api_url, &other.tags)
    }
}
