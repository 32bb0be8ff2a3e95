//! The documents about one node: `/patroni` and `/api/role`.

use std::collections::BTreeMap;

use matriarch_config::private_text;
use matriarch_config::public_settings::is_harmless_parameter;
use matriarch_dcs::{Moment, PostgresRole, PostgresState, ReplicationState};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::is_false;
use crate::lenient::Lenient;
use crate::status::{NodeStatus, ReplicationRow, Retrying, ServerInfo, WalPosition};
use crate::{MATRIARCH_VERSION, PATRONI_VERSION, health};

/// The state of one node. Fields that say yes or no are missing if the answer is no.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Node")]
pub struct NodeDocument {
    /// The state of PostgreSQL, such as running.
    pub state: &'static str,
    /// When PostgreSQL was started.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub postmaster_start_time: String,
    /// The role of PostgreSQL, such as primary or replica.
    pub role: &'static str,
    /// Missing while PostgreSQL does not answer.
    #[serde(flatten)]
    pub server: Option<RunningServerFields>,
    /// The cluster is paused: there is no automatic failover.
    #[serde(skip_serializing_if = "is_false")]
    pub pause: bool,
    /// There is no leader, as far as this node knows.
    #[serde(skip_serializing_if = "is_false")]
    pub cluster_unlocked: bool,
    /// The leader goes on without the store.
    #[serde(skip_serializing_if = "is_false")]
    pub failsafe_mode_is_active: bool,
    /// When the store last answered, in seconds since 1970.
    pub dcs_last_seen: u64,
    /// The tags of the node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, Value>,
    /// The site of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The system identifier of its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_system_identifier: Option<String>,
    /// Whether a restart is needed.
    #[serde(flatten)]
    pub restart: PendingRestartFields,
    /// The daemon of the node.
    pub patroni: DaemonDocument,
    /// The next planned restart.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub scheduled_restart: Lenient<ScheduledRestartDocument>,
    /// The watchdog does not work, so the node may not lead.
    #[serde(skip_serializing_if = "is_false")]
    pub watchdog_failed: bool,
    /// The last time that PostgreSQL was killed at the end of the lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fenced: Option<FencedDocument>,
}

/// The fields of a node whose PostgreSQL answers.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct RunningServerFields {
    /// The version of PostgreSQL, such as 180001.
    pub server_version: u32,
    /// The positions in the WAL.
    pub xlog: XlogDocument,
    /// It is a synchronous standby.
    #[serde(skip_serializing_if = "is_false")]
    pub sync_standby: bool,
    /// It is a quorum standby.
    #[serde(skip_serializing_if = "is_false")]
    pub quorum_standby: bool,
    /// The timeline.
    pub timeline: Option<u32>,
    /// How a replica gets its WAL, such as streaming.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_state: Option<&'static str>,
    /// The servers and programs that replicate from it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replication: Vec<ReplicationRow>,
}

/// Positions in the WAL, in bytes. A primary has only location.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Positions")]
pub struct XlogDocument {
    /// The end of the WAL of a primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<u64>,
    /// Missing on a primary.
    #[serde(flatten)]
    pub standby: Option<StandbyXlogFields>,
}

/// The positions of a standby.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct StandbyXlogFields {
    /// The end of the WAL that a replica has received.
    pub received_location: u64,
    /// The end of the WAL that a replica has replayed.
    pub replayed_location: u64,
    /// The time of the last replayed commit.
    pub replayed_timestamp: Option<String>,
    /// The replay is paused.
    pub paused: bool,
}

/// The fields of a node that needs a restart.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct PendingRestartFields {
    /// PostgreSQL must be restarted to use its settings.
    #[serde(skip_serializing_if = "is_false")]
    pub pending_restart: bool,
    /// The settings that need the restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending_restart_reason: Option<BTreeMap<String, PendingValue>>,
}

/// A setting that was changed.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Change")]
pub struct PendingValue {
    /// The value in use.
    pub old_value: String,
    /// The value after a restart.
    pub new_value: String,
}

/// A planned restart of PostgreSQL.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "ScheduledRestart")]
pub struct ScheduledRestartDocument {
    /// The time, in ISO 8601.
    pub schedule: String,
    /// It is only restarted if it still runs since this time.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub postmaster_start_time: Lenient<Option<String>>,
    /// It is only restarted if it is older than this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postgres_version: Option<String>,
    /// It is only restarted if it has this role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// It is only restarted if a restart is pending.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_pending: Option<Value>,
    /// The timeout for the start, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Value>,
}

/// The daemon of a node. Fields that say yes or no are missing if the answer is no.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Daemon")]
pub struct DaemonDocument {
    /// The version of Patroni whose interface this is.
    pub version: &'static str,
    /// The cluster.
    pub scope: String,
    /// The member.
    pub name: String,
    /// The version of matriarch.
    pub matriarch: &'static str,
    /// The highest timeline in the store.
    pub known_timeline: u32,
    /// The epoch of the only leader that it replicates from.
    pub replicates_from_epoch: i64,
    /// The epoch of the leader whose host does not answer; 0 if it does.
    pub silent_leader_epoch: i64,
    /// The store has not answered since the start.
    #[serde(skip_serializing_if = "is_false")]
    pub waits_for_store: bool,
    /// What may keep the node from becoming leader.
    #[serde(flatten)]
    pub limits: LeadershipLimitFields,
    /// How a standby replays WAL.
    #[serde(flatten)]
    pub replay: ReplayFields,
    /// Why clients must not use this new primary yet.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub untested: String,
    /// The progress while it copies or rewinds its data from another server.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub copying: String,
    /// How much of the leader's working set this standby has in its cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warmth: Option<crate::status::Warmth>,
    /// Why the last copy failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub copy_failed: String,
    /// The daemon has completed a copy since its start, and begun no other.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_copied: Option<bool>,
    /// The role of the partner cluster, primary or standby, if this node has lately logged in there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partner: Option<&'static str>,
    /// Logical slots whose readers could go on if it led.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logical_slots: Option<Vec<String>>,
    /// What it has tried for more than a minute without success.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retrying: Vec<Retrying>,
}

/// How a standby replays WAL.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct ReplayFields {
    /// The replay is paused, or delayed by `recovery_min_apply_delay`.
    #[serde(skip_serializing_if = "is_false")]
    pub delayed: bool,
    /// It has just started, and may have more WAL than it reports.
    #[serde(skip_serializing_if = "is_false")]
    pub has_more_wal: bool,
    /// It has confirmed WAL that it cannot replay.
    #[serde(skip_serializing_if = "is_false")]
    pub wal_damaged: bool,
}

/// What may keep a node from becoming leader.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct LeadershipLimitFields {
    /// The disk of PostgreSQL is full.
    #[serde(skip_serializing_if = "is_false")]
    pub no_room: bool,
    /// That disk does not answer.
    #[serde(skip_serializing_if = "is_false")]
    pub disk_hangs: bool,
    /// Its settings are lower than those of the primary.
    #[serde(skip_serializing_if = "is_false")]
    pub low_settings: bool,
    /// Its data were restored, and have not recovered yet.
    #[serde(skip_serializing_if = "is_false")]
    pub restored_backup: bool,
    /// Why this node may not lead.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub withheld: String,
    /// Why it is unfit. `defect` is `collation`, `lost_data`, `sessions`, `library`, `damaged_page` or `unverified`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<std::collections::BTreeMap<String, String>>")]
    pub unfit: Option<matriarch_dcs::Unfit>,
    /// Its server has just started, and its fitness is not known yet.
    #[serde(skip_serializing_if = "is_false")]
    pub is_measuring: bool,
    /// For how many seconds it gives no vote in failsafe mode, because it may have forgotten a promise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub abstains_for: Option<u64>,
}

/// How PostgreSQL was killed at the end of a lease.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Fenced")]
pub struct FencedDocument {
    /// The time, in seconds since 1970.
    pub at: u64,
    /// The number of processes.
    pub processes: u64,
    /// The time until all had ended, in milliseconds.
    pub gone_ms: u64,
}

/// The role of PostgreSQL on this node.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Role")]
pub struct RoleDocument {
    /// primary, replica or unknown.
    pub role: &'static str,
    /// The name of the host.
    pub hostname: String,
    /// The time of the answer, in seconds since 1970.
    pub timestamp: f64,
    /// The member.
    pub name: String,
    /// The cluster.
    pub scope: String,
    /// The state of PostgreSQL.
    pub state: &'static str,
    /// It holds the leader lease.
    pub leader: bool,
}

/// `GET /patroni`, also the body of all health checks (as in Patroni).
#[must_use]
pub fn patroni(status: &NodeStatus, now: Moment) -> NodeDocument {
    let server = status.postgres.server.as_ref();
    let silent = server.is_none() && status.postgres.state == PostgresState::Running;
    let pending_restart = status.restart.pending || !status.restart.parameters.is_empty();
    let scheduled =
        status.restart.scheduled.as_ref().and_then(Value::as_object).cloned().map(|mut restart| {
            restart.remove("postmaster_start_time");
            Value::Object(restart)
        });
    NodeDocument {
        state: if silent { "unknown" } else { status.postgres.state.text() },
        postmaster_start_time: server.map(|server| server.started.clone()).unwrap_or_default(),
        role: status.postgres.role.text(),
        server: server.map(|server| running(status, server)),
        pause: status.settings.pause,
        cluster_unlocked: !status.store.leader_known || !health::store_is_fresh(status, now),
        failsafe_mode_is_active: health::failsafe_is_active(status, now),
        dcs_last_seen: status.store.last_answer.map_or(0, |(_, epoch)| epoch),
        tags: status.settings.tags.published.clone(),
        site: status.settings.site.clone(),
        database_system_identifier: status.postgres.system_id.map(|id| id.to_string()),
        restart: PendingRestartFields {
            pending_restart,
            pending_restart_reason: pending_restart.then(|| pending(&status.restart.parameters)),
        },
        patroni: daemon(status),
        scheduled_restart: Lenient::unchecked(scheduled),
        watchdog_failed: status.failover.watchdog_failed,
        fenced: status.failover.fencer.last.map(|kill| FencedDocument {
            at: kill.at,
            processes: kill.processes,
            gone_ms: u64::try_from(kill.gone.as_millis()).unwrap_or(u64::MAX),
        }),
    }
}

fn daemon(status: &NodeStatus) -> DaemonDocument {
    DaemonDocument {
        version: PATRONI_VERSION,
        scope: status.scope.clone(),
        name: status.name.to_string(),
        matriarch: MATRIARCH_VERSION,
        known_timeline: status.store.known_timeline.0,
        replicates_from_epoch: status.replication.replicates_from_epoch.0,
        silent_leader_epoch: status.failover.silent_leader_epoch.0,
        waits_for_store: status.store.never_answered,
        limits: LeadershipLimitFields {
            no_room: status.postgres.disk_full,
            disk_hangs: status.postgres.disk_hangs,
            low_settings: status.failover.low_settings,
            restored_backup: status.failover.restored_backup,
            withheld: status.failover.withheld.clone(),
            unfit: status.postgres.fitness.unfit().cloned(),
            is_measuring: status.postgres.server.is_some()
                && status.postgres.fitness == matriarch_dcs::Fitness::Measuring,
            abstains_for: status.failover.abstains_for,
        },
        replay: ReplayFields {
            delayed: status.replication.replay.delayed,
            has_more_wal: status.replication.has_more_wal,
            wal_damaged: status.replication.replay.wal_damaged,
        },
        untested: status.postgres.untested.clone(),
        copying: status.replication.copying.clone(),
        warmth: status.postgres.warmth,
        copy_failed: status.replication.copy_failed.clone(),
        has_copied: status.replication.has_copied,
        partner: status.replication.partner,
        logical_slots: status.replication.logical_slots.clone(),
        retrying: status.retrying.clone(),
    }
}

fn running(status: &NodeStatus, server: &ServerInfo) -> RunningServerFields {
    let xlog = match &server.position {
        WalPosition::Primary(lsn) => XlogDocument { location: Some(lsn.0), standby: None },
        WalPosition::Standby { received, replayed, replayed_at, paused, .. } => XlogDocument {
            location: None,
            standby: Some(StandbyXlogFields {
                received_location: received.or(*replayed).unwrap_or_default().0,
                replayed_location: replayed.unwrap_or_default().0,
                replayed_timestamp: replayed_at.as_ref().map(|(text, _)| text.clone()),
                paused: *paused,
            }),
        },
    };
    let is_replica = status.postgres.role == PostgresRole::Replica;
    RunningServerFields {
        server_version: server.version,
        xlog,
        sync_standby: is_replica && status.replication.sync_standby,
        quorum_standby: is_replica && status.replication.quorum_standby,
        timeline: server.timeline.map(|timeline| timeline.0),
        replication_state: server.replication_state.map(ReplicationState::text),
        replication: server.senders.clone(),
    }
}

/// Converts the parameters that need a restart: name → (old, new). A value that may be secret needs a login.
pub(super) fn pending(parameters: &BTreeMap<String, (String, String)>) -> BTreeMap<String, PendingValue> {
    let change = |(name, (old, new)): (&String, &(String, String))| {
        let shown = if is_harmless_parameter(name) { str::to_owned } else { private_text::mark };
        (name.clone(), PendingValue { old_value: shown(old), new_value: shown(new) })
    };
    parameters.iter().map(change).collect()
}

/// `GET /api/role`: `primary`, `replica`, or `unknown` if PostgreSQL does not answer. For scripts
/// that used `pg_controldata` before.
#[must_use]
pub fn role_document(status: &NodeStatus, hostname: &str, timestamp: f64, now: Moment) -> RoleDocument {
    let answers = status.postgres.server.is_some();
    let fresh = now.since(status.postgres.checked_at) <= health::PRIMARY_STALE;
    let role = match status.postgres.role {
        PostgresRole::Primary if answers && status.postgres.writable && fresh => "primary",
        PostgresRole::Replica | PostgresRole::StandbyLeader | PostgresRole::Promoted if answers => "replica",
        _ => "unknown",
    };
    RoleDocument {
        role,
        hostname: hostname.to_owned(),
        timestamp,
        name: status.name.to_string(),
        scope: status.scope.clone(),
        state: status.postgres.state.text(),
        leader: status.lease.is_some_and(|lease| now < lease.until),
    }
}
