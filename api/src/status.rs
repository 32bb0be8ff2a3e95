//! The status of a node. Health checks, `/patroni`, `/metrics` and `/why` use this data without a
//! new query.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::{Address, NodeName, SynchronousMode, Tags};
use matriarch_dcs::{Epoch, Lsn, Moment, PostgresRole, PostgresState, ReplicationState, SystemId, Timeline};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::activity::{PoolWaits, SessionSummary};
use crate::backups::BackupCatalog;
use crate::problem::Kind;
use crate::statistics::Statistics;

/// The status of a node.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The cluster's name.
    pub scope: String,
    /// The node's name.
    pub name: NodeName,
    /// The local PostgreSQL server.
    pub postgres: PostgresStatus,
    /// The leader lease, if this node holds it.
    pub lease: Option<LeaseStatus>,
    /// The settings in force that answers need.
    pub settings: PublishedSettings,
    /// Restarts that are needed or scheduled.
    pub restart: RestartStatus,
    /// This node's part in replication.
    pub replication: ReplicationStatus,
    /// What this node knows of the store and its records.
    pub store: StoreStatus,
    /// Whether this node may stay or become the leader.
    pub failover: FailoverStatus,
    /// When the last run of the main loop ended.
    pub last_cycle: Moment,
    /// The last decision, and why each member cannot become leader.
    pub why: LastDecision,
    /// Actions that have failed for more than a minute, oldest first.
    pub retrying: Vec<Retrying>,
    /// The backups. Only the leader knows them.
    pub backups: Arc<BackupCatalog>,
}

/// The local PostgreSQL server.
#[derive(Debug, Clone)]
pub struct PostgresStatus {
    /// When PostgreSQL was last checked.
    pub checked_at: Moment,
    /// The state of Postgres.
    pub state: PostgresState,
    /// The role of PostgreSQL.
    pub role: PostgresRole,
    /// The results of the last queries; `None` while PostgreSQL does not answer.
    pub server: Option<ServerInfo>,
    /// True if PostgreSQL accepted writes at the last check.
    pub writable: bool,
    /// The system identifier, if it is known.
    pub system_id: Option<SystemId>,
    /// True if the disk of PostgreSQL is full.
    pub disk_full: bool,
    /// True if that disk did not answer during a failover, and still does not.
    pub disk_hangs: bool,
    /// Whether the host can use the data.
    pub fitness: matriarch_dcs::Fitness,
    /// True if it is unfit and the leader is not, or not in the same way. As a standby, it then serves no reads.
    pub is_handicapped: bool,
    /// Why clients must not use this primary yet. Empty if they may.
    pub untested: String,
    /// The promise that it cannot keep without the preloaded library, as a sentence with advice.
    pub library_warning: Option<String>,
    /// Unknown clients that used a member's name for replication.
    pub foreign_senders: ForeignWalSenders,
    /// Values for alerts, at most a minute old.
    pub statistics: Arc<Statistics>,
    /// What its clients wait for, a few seconds old.
    pub sessions: SessionSummary,
    /// The clients that wait in the pool of this member, a second ago.
    pub pool_waits: PoolWaits,
    /// Since when this standby has been behind its upstream server without a break.
    pub behind_since: Option<Moment>,
    /// How much of the leader's working set is in the cache. `None` unless it is a standby that keeps it.
    pub warmth: Option<Warmth>,
    /// A text that is the same on members with the same access rules. `None` if they are not known.
    pub access_rules: Option<String>,
}

/// How much of the leader's working set a standby has in its cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Warmth {
    /// The data that the leader has in memory, in bytes.
    pub working_set: u64,
    /// The part of it for which this standby has room.
    pub fitting: u64,
    /// The part of it that this standby has in memory.
    pub cached: u64,
}

impl Warmth {
    /// Returns the cached part, from 0 to 1.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        if self.working_set == 0 { 1.0 } else { (self.cached as f64 / self.working_set as f64).min(1.0) }
    }

    /// Returns the cached part for people, such as "97%".
    #[must_use]
    pub fn percent(&self) -> String {
        format!("{:.0}%", self.ratio() * 100.0)
    }
}

/// The settings in force that answers need.
#[derive(Debug, Clone)]
pub struct PublishedSettings {
    /// This node's site.
    pub site: Option<String>,
    /// This node's tags.
    pub tags: Tags,
    /// True if the cluster is paused.
    pub pause: bool,
    /// True for a standby cluster.
    pub standby_cluster: bool,
    /// The ttl of the leader lease.
    pub ttl: Duration,
    /// The maximum time between two runs of the main loop.
    pub loop_wait: Duration,
    /// The maximum lag of a ready replica, in bytes (`maximum_lag_on_failover`).
    pub maximum_lag: u64,
    /// `synchronous_mode`.
    pub synchronous_mode: SynchronousMode,
    /// The kind of the store, for people.
    pub store: &'static str,
    /// The consoles of the outside PgBouncers that this node controls.
    pub pgbouncers: Vec<Address>,
    /// True if the settings have backups, or an archive of the operator.
    pub has_archive: bool,
}

/// Restarts that are needed or scheduled.
#[derive(Debug, Clone)]
pub struct RestartStatus {
    /// Parameters that need a restart: name → (old, new).
    pub parameters: BTreeMap<String, (String, String)>,
    /// True if a restart is pending, even if the reason is not known.
    pub pending: bool,
    /// A scheduled restart.
    pub scheduled: Option<Value>,
}

/// This node's part in replication.
#[derive(Debug, Clone)]
pub struct ReplicationStatus {
    /// True if this node is a synchronous standby.
    pub sync_standby: bool,
    /// True if this node is a quorum standby.
    pub quorum_standby: bool,
    /// The epoch of the only leader that this standby replicates from; 0 if there may be an older
    /// one. See [`matriarch_dcs::PeerEpochs::replicates_from`].
    pub replicates_from_epoch: Epoch,
    /// True if this primary confirms commits without a standby, although a synchronous mode is on.
    pub commits_alone: bool,
    /// How this standby replays WAL.
    pub replay: matriarch_dcs::PeerReplay,
    /// True if this standby has just started, and may have more WAL than it reports.
    pub has_more_wal: bool,
    /// The progress while the data directory is copied or rewound from another server; otherwise empty.
    pub copying: String,
    /// Why the last copy failed; empty if it succeeded.
    pub copy_failed: String,
    /// True if the daemon has completed a copy since its start, and begun no other.
    pub has_copied: Option<bool>,
    /// The role of the partner cluster, `primary` or `standby`, if this node has lately logged in there.
    pub partner: Option<&'static str>,
    /// Logical slots whose clients could continue if this node became leader. `None` on a standby
    /// that does not get slots.
    pub logical_slots: Option<Vec<String>>,
}

/// What this node knows of the store and its records.
#[derive(Debug, Clone)]
pub struct StoreStatus {
    /// When the store last answered, also as Unix time in seconds.
    pub last_answer: Option<(Moment, u64)>,
    /// True if its last request to the store has failed.
    pub is_unreachable: bool,
    /// True if the cluster has a leader according to the store.
    pub leader_known: bool,
    /// The leader's last published WAL position.
    pub optime: Option<Lsn>,
    /// The highest timeline according to the store.
    pub known_timeline: Timeline,
    /// True if the store is full. Leases can be renewed, but failover is impossible.
    pub full: bool,
    /// Voters of the embedded store that have been silent for a minute, if this node leads the store.
    pub silent_voters: usize,
    /// The members of the embedded store. Empty with etcd, or if no member has a site.
    pub voters: Vec<matriarch_dcs::StoreMember>,
    /// True if the daemon has started and the store has not answered yet. The node then knows too
    /// little for elections.
    pub never_answered: bool,
}

/// Whether this node may stay or become the leader.
#[derive(Debug, Clone)]
pub struct FailoverStatus {
    /// Until when a leader may continue in failsafe mode.
    pub failsafe_until: Option<Moment>,
    /// True if a watchdog or the lease firewall is required but does not work.
    pub watchdog_failed: bool,
    /// True if this leader reaches neither the store nor a majority of the members, so that another
    /// member may have replaced it (`failure_timeout`).
    pub cut_off: bool,
    /// The epoch of the leader whose host does not answer to this node; 0 if it hears the leader.
    pub silent_leader_epoch: Epoch,
    /// The state of the fencer process.
    pub fencer: FencerStatus,
    /// True if this standby's settings are lower than the primary's. PostgreSQL would stop when
    /// promoted.
    pub low_settings: bool,
    /// True if a backup tool restored the data directory and recovery is not finished.
    pub restored_backup: bool,
    /// Why this node cannot become leader; empty if there is no reason on this node.
    pub withheld: String,
    /// For how many seconds it gives no vote in failsafe mode.
    pub abstains_for: Option<u64>,
}

/// An action that fails repeatedly. Shown as: "n1 has tried since 10:03 to `what`: `cause`;
/// `way_out`".
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Retrying {
    /// A name that stays when the texts change.
    #[serde(default)]
    #[schemars(with = "String")]
    pub kind: Kind,
    /// What it is about, such as a slot; may be empty.
    #[serde(default)]
    pub subject: String,
    /// The action.
    pub what: String,
    /// Since when it fails, as Unix time in seconds.
    pub since: u64,
    /// Number of failures; 0 for a lasting state.
    pub tries: u32,
    /// The last cause.
    pub cause: String,
    /// What the operator can do.
    pub way_out: String,
}

impl NodeStatus {
    /// Adds what the services have written into the last status.
    #[must_use]
    pub fn with_reports_of(mut self, last: &Self) -> Self {
        self.backups = Arc::clone(&last.backups);
        let (own, last) = (&mut self.postgres, &last.postgres);
        (own.statistics, own.sessions) = (Arc::clone(&last.statistics), last.sessions.clone());
        (own.pool_waits, own.warmth) = (last.pool_waits, last.warmth);
        own.access_rules.clone_from(&last.access_rules);
        self
    }

    /// The status of a node before its first check.
    #[must_use]
    pub fn unknown(scope: String, name: NodeName) -> Self {
        Self {
            scope,
            name,
            postgres: PostgresStatus {
                checked_at: Moment::default(),
                state: PostgresState::Unknown,
                role: PostgresRole::Uninitialized,
                server: None,
                writable: false,
                system_id: None,
                disk_full: false,
                disk_hangs: false,
                fitness: matriarch_dcs::Fitness::Fit,
                is_handicapped: false,
                untested: String::new(),
                library_warning: None,
                foreign_senders: ForeignWalSenders::default(),
                statistics: Arc::default(),
                sessions: SessionSummary::default(),
                pool_waits: PoolWaits::default(),
                behind_since: None,
                warmth: None,
                access_rules: None,
            },
            lease: None,
            settings: PublishedSettings {
                site: None,
                tags: Tags::default(),
                pause: false,
                standby_cluster: false,
                ttl: Duration::from_secs(30),
                loop_wait: Duration::from_secs(10),
                maximum_lag: 1_048_576,
                synchronous_mode: SynchronousMode::Off,
                store: "",
                pgbouncers: Vec::new(),
                has_archive: false,
            },
            restart: RestartStatus { parameters: BTreeMap::new(), pending: false, scheduled: None },
            replication: ReplicationStatus {
                sync_standby: false,
                quorum_standby: false,
                replicates_from_epoch: Epoch(0),
                commits_alone: false,
                replay: matriarch_dcs::PeerReplay::default(),
                has_more_wal: false,
                copying: String::new(),
                copy_failed: String::new(),
                has_copied: None,
                partner: None,
                logical_slots: None,
            },
            store: StoreStatus {
                last_answer: None,
                leader_known: false,
                optime: None,
                known_timeline: Timeline(0),
                full: false,
                silent_voters: 0,
                voters: Vec::new(),
                never_answered: false,
                is_unreachable: false,
            },
            failover: FailoverStatus {
                failsafe_until: None,
                watchdog_failed: false,
                cut_off: false,
                silent_leader_epoch: Epoch(0),
                fencer: FencerStatus::default(),
                low_settings: false,
                restored_backup: false,
                withheld: String::new(),
                abstains_for: None,
            },
            last_cycle: Moment::default(),
            why: LastDecision::default(),
            retrying: Vec::new(),
            backups: Arc::default(),
        }
    }
}

/// Replication connections that used a member's name but not its slot. They were closed. Before
/// that, PostgreSQL may have counted their acknowledgements as those of the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ForeignWalSenders {
    /// Number of these connections since the daemon started.
    pub ended: u64,
    /// Duration of the last one.
    pub last: Duration,
    /// Duration of the longest one.
    pub longest: Duration,
}

/// The state of the fencer. This process kills PostgreSQL when the leader lease ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FencerStatus {
    /// True if the fencer is running.
    pub running: bool,
    /// True if it will kill PostgreSQL at the end of the lease.
    pub armed: bool,
    /// The delay of its last wake-up.
    pub woke: Duration,
    /// The longest delay of a wake-up.
    pub woke_worst: Duration,
    /// How often it has killed PostgreSQL since it started.
    pub kills: u64,
    /// The last kill, also by an earlier fencer process.
    pub last: Option<FencerKill>,
    /// The timeout of the kernel's watchdog, while it is active. Without a ping in this time, the
    /// host restarts.
    pub watchdog: Option<Duration>,
    /// True if the kernel closes the port of PostgreSQL at the end of the lease.
    pub firewall: bool,
}

/// A record of PostgreSQL being killed at the end of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FencerKill {
    /// The Unix time in seconds.
    pub at: u64,
    /// The number of processes.
    pub processes: u64,
    /// Time from the deadline until all processes had received the signal. After that, no commit is
    /// acknowledged.
    pub signalled: Duration,
    /// Time from the deadline until all processes had ended.
    pub gone: Duration,
}

/// The leader lease of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The epoch.
    pub epoch: Epoch,
    /// After this time, the node must not report that it is the leader.
    pub until: Moment,
}

/// The results of queries on the running server.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerInfo {
    /// Start time of the server as `2026-11-20 07:00:39.805522+00:00`.
    pub started: String,
    /// Start time of the server as Unix time in seconds.
    pub started_epoch: f64,
    /// `server_version_num`.
    pub version: u32,
    /// The current timeline.
    pub timeline: Option<Timeline>,
    /// The WAL position.
    pub position: WalPosition,
    /// How a standby gets its WAL, if it does.
    pub replication_state: Option<ReplicationState>,
    /// Its WAL senders.
    pub senders: Vec<ReplicationRow>,
}

/// The WAL position of a server.
#[derive(Debug, Clone, PartialEq)]
pub enum WalPosition {
    /// A primary's current write position.
    Primary(Lsn),
    /// A standby's positions.
    Standby {
        /// Received and flushed position.
        received: Option<Lsn>,
        /// Replayed position.
        replayed: Option<Lsn>,
        /// Commit time of the last replayed transaction, as text and as Unix time in seconds.
        replayed_at: Option<(String, f64)>,
        /// True if replay is paused.
        paused: bool,
        /// The last position reported by the upstream server (`latest_end_lsn`).
        upstream: Option<Lsn>,
    },
}

/// A row of `pg_stat_replication`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Sender")]
pub struct ReplicationRow {
    /// The user.
    pub usename: String,
    /// `application_name`: the member's name.
    pub application_name: String,
    /// The address; null for a local socket.
    pub client_addr: Option<String>,
    /// The state, for example `streaming`.
    pub state: String,
    /// `async`, `sync`, `quorum`, `potential`.
    pub sync_state: String,
    /// The synchronous priority.
    pub sync_priority: i32,
}

/// The node's last decision and its reason.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct LastDecision {
    /// When the reason last changed, as Unix time in seconds.
    pub since: u64,
    /// The reason, as a sentence.
    pub because: String,
    /// The same without the idioms of Patroni, if it has any.
    pub plain: Option<String>,
    /// True if the node waits for something before it serves as the leader or as a replica.
    pub waits: bool,
    /// The last actions, one line each.
    pub steps: Vec<String>,
    /// For each member, why it cannot become leader; `None` if it can.
    pub obstacles: BTreeMap<NodeName, Option<String>>,
    /// Members that the store does not list any more, and whose slots are still kept.
    pub missing: Vec<NodeName>,
    /// Other members that the store listed earlier. They may have been removed on purpose.
    pub former: Vec<NodeName>,
    /// The last request for a switchover or failover that this node has refused.
    pub refusal: Option<Refusal>,
}

/// Why a request for a switchover or failover was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Refusal {
    /// The revision of the request in the store.
    pub revision: i64,
    /// The reason.
    pub cause: String,
}
