//! Reads the status of a running server with one SQL statement. Because it runs every second, it
//! uses functions instead of views, and leaves out values that rarely change.

use matriarch_config::VersionFeature;
use matriarch_dcs::{Lsn, SystemId, Timeline};
use serde::Deserialize;

use crate::preload::LibraryState;
use crate::query::{PostgresSession, QueryError};

/// The status of a running server.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerStatus {
    /// True in recovery: the server is a read-only standby.
    pub in_recovery: bool,
    /// The timeline. Primary: of new WAL. Standby: of received WAL, otherwise of replayed WAL.
    pub timeline: Timeline,
    /// Primary: the position of the next WAL record. Standby: zero.
    pub write: Lsn,
    /// Primary: the position up to which WAL is on disk. Standby: zero.
    pub flush: Lsn,
    /// The values that only a standby has.
    pub standby: StandbyStatus,
    /// The timeline of the last checkpoint or restart point.
    pub checkpoint_timeline: Timeline,
    /// The value of `synchronous_standby_names` in this session.
    pub standby_names: String,
    /// When this session last loaded the configuration files. Only a change of this text matters.
    pub conf_load_time: String,
    /// What its processes wait for.
    pub activity: ServerActivity,
    /// The standbys and backups that stream from this server.
    pub senders: Vec<WalSenderRow>,
    /// The replication slots of this server.
    pub slots: Vec<SlotRow>,
    /// The system identifier.
    pub system_id: SystemId,
    /// `server_version_num`.
    pub version: u32,
    /// True if the server was started so that clients are kept out.
    pub closed: bool,
    /// Start time of the postmaster, in seconds since 1970.
    pub postmaster_start: f64,
    /// Whether the server has our library.
    pub library: LibraryState,
}

/// What the processes of a server wait for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
pub struct ServerActivity {
    /// Standby: true if it has replayed all local WAL and waits for more.
    pub waits_for_wal: bool,
    /// Standby: true if replay waits for sessions, in a recovery conflict.
    pub has_conflict: bool,
    /// Standby: PID of the process that replays WAL.
    pub startup: Option<u32>,
    /// Standby: PID of the WAL receiver. `pg_stat_wal_receiver` does not show one that is still connecting.
    pub receiver: Option<u32>,
    /// PID of the checkpointer, if it is idle or pauses.
    pub idle_checkpointer: Option<u32>,
    /// True if a commit waits for a synchronous standby.
    pub commits_wait: bool,
    /// PIDs of some processes that write WAL or wait for that.
    pub writing_wal: Vec<u32>,
    /// PIDs of some backends that read or write a data file. Other files may be on a volume that commits do not need.
    pub working: Vec<u32>,
    /// PIDs of some backends that run, or are in a system call that has no wait event.
    pub without_wait_event: Vec<u32>,
}

/// The values that only a standby has.
#[derive(Debug, Clone, PartialEq)]
pub struct StandbyStatus {
    /// Standby: the position up to which WAL was received and is on disk.
    pub received: Lsn,
    /// Standby: the position up to which WAL was replayed.
    pub replayed: Lsn,
    /// Standby: the newest timeline in its control file. Replay may be on a later one already.
    pub control_timeline: Timeline,
    /// Standby: commit time of the last replayed transaction, in seconds since 1970.
    pub replayed_at: Option<f64>,
    /// Standby: true if replay is paused.
    pub replay_paused: bool,
    /// True if `recovery_min_apply_delay` is set.
    pub replay_delayed: bool,
    /// Standby: the WAL receiver, if it runs.
    pub receiver: Option<WalReceiverRow>,
    /// True if `restore_command` is set.
    pub restores: bool,
    /// PostgreSQL 17: true if a standby synchronises failover slots from its primary.
    pub syncs_slots: bool,
}

impl StandbyStatus {
    /// Returns true if the WAL receiver streams.
    pub fn is_streaming(&self) -> bool {
        self.receiver.as_ref().is_some_and(|receiver| receiver.status == "streaming")
    }
}

impl ServerStatus {
    /// Returns the WAL position of this server. Primary: written. Standby: received or replayed,
    /// whichever is higher.
    pub fn position(&self) -> Lsn {
        if self.in_recovery { self.standby.received.max(self.standby.replayed) } else { self.write }
    }
}

/// A running WAL receiver.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct WalReceiverRow {
    /// Its PID.
    pub pid: u32,
    /// The state: `streaming`, `waiting` …
    pub status: String,
    /// Host of the upstream.
    pub sender_host: Option<String>,
    /// Port of the upstream.
    pub sender_port: Option<i32>,
    /// The replication slot that it uses.
    pub slot: Option<String>,
    /// The timeline that it receives.
    pub timeline: Option<u32>,
    /// The end of WAL that the upstream last reported, in bytes.
    pub latest_end: Option<u64>,
    /// The current `primary_conninfo`. Postgres hides the passwords.
    pub conninfo: Option<String>,
}

/// A standby or a backup that streams from this server.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct WalSenderRow {
    /// PID of its WAL sender on this server.
    pub pid: i32,
    /// The role of the login.
    pub usename: Option<String>,
    /// The `application_name`.
    pub application_name: String,
    /// The IP address. `None` for a Unix socket.
    pub client_addr: Option<String>,
    /// The state: `streaming`, `catchup`, `backup` …
    pub state: Option<String>,
    /// Position of sent WAL, in bytes.
    pub sent: Option<u64>,
    /// Position of WAL written by the standby, in bytes.
    pub write: Option<u64>,
    /// Position of WAL on the standby's disk, in bytes.
    pub flush: Option<u64>,
    /// Position of WAL replayed by the standby, in bytes.
    pub replay: Option<u64>,
    /// The synchronous state: `async`, `sync`, `potential` or `quorum`.
    pub sync_state: Option<String>,
    /// The priority as a synchronous standby.
    pub sync_priority: Option<i32>,
    /// Time of the connection, in milliseconds since 1970.
    pub since: Option<i64>,
}

/// A replication slot.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SlotRow {
    /// The name.
    pub name: String,
    /// `physical` or `logical`.
    pub kind: String,
    /// The output plugin of a logical slot.
    pub plugin: Option<String>,
    /// The database of a logical slot.
    pub database: Option<String>,
    /// True if the slot is dropped at the end of its session.
    #[serde(default)]
    pub temporary: bool,
    /// True if the slot is in use.
    pub active: bool,
    /// PID of the process that uses it.
    pub active_pid: Option<i32>,
    /// The oldest transaction that the slot needs.
    pub xmin: Option<i64>,
    /// The oldest transaction of the system catalogs that the slot needs.
    pub catalog_xmin: Option<i64>,
    /// The oldest WAL that the slot keeps, in bytes. `None` if it has never kept any.
    pub restart: Option<u64>,
    /// Logical slot: the confirmed position, in bytes.
    pub confirmed: Option<u64>,
    /// The WAL status: `reserved`, `extended`, `unreserved` or `lost`.
    pub wal_status: Option<String>,
    /// PostgreSQL 17: true if the slot is synchronised to standbys.
    #[serde(default)]
    pub failover: bool,
    /// PostgreSQL 17: true if the slot was synchronised from the primary.
    #[serde(default)]
    pub synced: bool,
}

/// `pg_stat_activity` as `b`, without the sessions that wait for their client, a lock or a timer. Most sessions do, and
/// with 500 of them their rows would take half of the statement's time.
const WORKING_PROCESSES: &str = "pg_stat_get_backend_idset() AS id, \
     pg_stat_get_activity(coalesce(pg_stat_get_backend_pid(id), 0)) AS b WHERE pg_stat_get_backend_dbid(id) = 0 \
     OR coalesce(pg_stat_get_backend_wait_event_type(id), '') NOT IN ('Client', 'Lock', 'Timeout')";

/// Returns the statement for this Postgres version.
pub(super) fn statement(version: u32) -> String {
    let failover = match VersionFeature::SyncsSlots.of(version) {
        true => ", 'failover', s.failover, 'synced', s.synced",
        false => "",
    };
    // Call `pg_is_in_recovery` in each CASE, because a promotion can end recovery during the query.
    // Functions for a standby still work after that. Read `activity` before the positions.
    let [activity, receiver, senders, slots, names] =
        ["activity", "receiver", "senders", "slots", "standby_names"].map(as_bytes);
    format!(
        "SELECT in_recovery, replay_delayed, timeline, write, flush, received, replayed, replayed_at, replay_paused, \
         restores, conf_load_time, syncs_slots, checkpoint_timeline, replayed_timeline, \
         {activity}, {receiver}, {senders}, {slots}, {names} \
         FROM (SELECT pg_is_in_recovery() AS in_recovery, \
         (SELECT json_build_object( \
           'waits_for_wal', count(*) FILTER (WHERE b.backend_type = 'startup' \
             AND b.wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval')) > 0, \
           'has_conflict', count(*) FILTER (WHERE b.backend_type = 'startup' AND (b.wait_event_type = 'Lock' \
             OR b.wait_event LIKE 'RecoveryConflict%' OR b.wait_event IN ('BufferPin', 'BufferCleanup'))) > 0, \
           'startup', max(b.pid) FILTER (WHERE b.backend_type = 'startup'), \
           'receiver', max(b.pid) FILTER (WHERE b.backend_type = 'walreceiver'), \
           'idle_checkpointer', max(b.pid) FILTER (WHERE b.wait_event IN ('CheckpointerMain', 'CheckpointWriteDelay')), \
           'commits_wait', count(*) FILTER (WHERE b.wait_event = 'SyncRep') > 0, \
           'writing_wal', coalesce((array_agg(b.pid) FILTER (WHERE lower(b.wait_event) IN \
             ('walwrite', 'walsync', 'walinsert', 'walbufmapping', 'walinitwrite', 'walinitsync')))[1:8], '{{}}'), \
           'working', coalesce((array_agg(b.pid) FILTER (WHERE b.backend_type = 'client backend' AND b.state = 'active' \
             AND b.wait_event_type = 'IO' AND b.wait_event ~* '^(DataFile|SLRU)'))[1:16], '{{}}'), \
           'without_wait_event', coalesce((array_agg(b.pid) FILTER (WHERE b.backend_type = 'client backend' \
             AND b.wait_event IS NULL AND b.pid <> pg_backend_pid()))[1:16], '{{}}'))::text \
           FROM {WORKING_PROCESSES}) AS activity, \
         current_setting('recovery_min_apply_delay') <> '0' AS replay_delayed, \
         CASE WHEN pg_is_in_recovery() THEN 0 ELSE \
           ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int4 END AS timeline, \
         CASE WHEN pg_is_in_recovery() THEN 0 ELSE pg_wal_lsn_diff(pg_current_wal_lsn(), '0/0')::int8 END AS write, \
         CASE WHEN pg_is_in_recovery() THEN 0 ELSE pg_wal_lsn_diff(pg_current_wal_flush_lsn(), '0/0')::int8 END AS flush, \
         coalesce(pg_wal_lsn_diff(greatest(pg_last_wal_receive_lsn(), r.flushed_lsn), '0/0'), 0)::int8 AS received, \
         coalesce(pg_wal_lsn_diff(pg_last_wal_replay_lsn(), '0/0'), 0)::int8 AS replayed, \
         date_part('epoch', pg_last_xact_replay_timestamp()) AS replayed_at, \
         CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END AS replay_paused, \
         CASE WHEN r.pid IS NOT NULL THEN json_build_object('pid', r.pid, 'status', r.status, \
           'sender_host', r.sender_host, 'sender_port', r.sender_port, 'slot', r.slot_name, \
           'timeline', r.received_tli, 'latest_end', {latest_end}, 'conninfo', r.conninfo)::text END AS receiver, \
         current_setting('restore_command') <> '' AS restores, \
         current_setting('synchronous_standby_names') AS standby_names, \
         pg_conf_load_time()::text AS conf_load_time, \
         coalesce(current_setting('sync_replication_slots', true)::bool, false) AS syncs_slots, \
         c.timeline_id AS checkpoint_timeline, \
         greatest(c.timeline_id, (SELECT min_recovery_end_timeline FROM pg_control_recovery())) AS replayed_timeline, \
         (SELECT json_agg(json_build_object('pid', w.pid, 'usename', pg_get_userbyid(a.usesysid), \
           'application_name', coalesce(a.application_name, ''), 'client_addr', host(a.client_addr), 'state', w.state, \
           'sent', {sent}, 'write', {write}, 'flush', {flush}, 'replay', {replay}, \
           'sync_state', w.sync_state, 'sync_priority', w.sync_priority, \
           'since', (date_part('epoch', a.backend_start) * 1000)::int8))::text \
           FROM pg_stat_get_wal_senders() AS w LEFT JOIN LATERAL pg_stat_get_activity(w.pid) AS a ON true) AS senders, \
         (SELECT json_agg(json_build_object('name', s.slot_name, 'kind', s.slot_type, 'plugin', s.plugin, \
           'database', s.database, 'temporary', s.temporary, 'active', s.active, 'active_pid', s.active_pid, \
           'xmin', s.xmin::text::int8, 'catalog_xmin', s.catalog_xmin::text::int8, \
           'restart', {restart}, 'confirmed', {confirmed}, 'wal_status', s.wal_status{failover}))::text \
           FROM pg_replication_slots AS s) AS slots \
         FROM pg_control_checkpoint() AS c LEFT JOIN pg_stat_get_wal_receiver() AS r ON true) AS status",
        latest_end = bytes("r.latest_end_lsn"),
        sent = bytes("w.sent_lsn"),
        write = bytes("w.write_lsn"),
        flush = bytes("w.flush_lsn"),
        replay = bytes("w.replay_lsn"),
        restart = bytes("s.restart_lsn"),
        confirmed = bytes("s.confirmed_flush_lsn"),
    )
}

/// Returns a column of text as the bytes that the server has. A name in a shared catalog has the encoding of the
/// database in which a user has given it, so a conversion could fail.
pub(crate) fn as_bytes(column: &str) -> String {
    format!(r"decode(replace({column}, '\', '\\'), 'escape') AS {column}")
}

fn bytes(lsn: &str) -> String {
    format!("pg_wal_lsn_diff({lsn}, '0/0')::int8")
}

impl PostgresSession {
    /// Reads the status of the server.
    pub async fn status(&self) -> Result<ServerStatus, QueryError> {
        let row = self.status_row().await?;
        let lsn = |name: &'static str| {
            let value: i64 = row.try_get(name).map_err(|_| QueryError::Answer(name))?;
            Ok::<_, QueryError>(Lsn(value.cast_unsigned()))
        };
        let timeline = |name: &'static str| {
            let value: i32 = row.try_get(name).map_err(|_| QueryError::Answer(name))?;
            Ok::<_, QueryError>(Timeline(value.cast_unsigned()))
        };
        let flag = |name: &'static str| row.try_get::<_, bool>(name).map_err(|_| QueryError::Answer(name));
        let text = |name: &'static str| {
            let bytes: Option<&[u8]> = row.try_get(name).map_err(|_| QueryError::Answer(name))?;
            Ok::<_, QueryError>(bytes.map(String::from_utf8_lossy))
        };
        let in_recovery = flag("in_recovery")?;
        let receiver: Option<WalReceiverRow> = read(text("receiver")?.as_deref(), "receiver")?;
        let checkpoint_timeline = timeline("checkpoint_timeline")?;
        let written = timeline("timeline")?;
        let replayed = timeline("replayed_timeline")?;
        let received = receiver.as_ref().and_then(|receiver| receiver.timeline).map(Timeline);
        Ok(ServerStatus {
            in_recovery,
            timeline: if in_recovery { received.unwrap_or_default().max(replayed) } else { written },
            write: lsn("write")?,
            flush: lsn("flush")?,
            standby: StandbyStatus {
                received: lsn("received")?,
                replayed: lsn("replayed")?,
                control_timeline: replayed,
                replayed_at: row.try_get("replayed_at").map_err(|_| QueryError::Answer("replayed_at"))?,
                replay_paused: flag("replay_paused")?,
                replay_delayed: flag("replay_delayed")?,
                receiver,
                restores: flag("restores")?,
                syncs_slots: flag("syncs_slots")?,
            },
            standby_names: text("standby_names")?.unwrap_or_default().into_owned(),
            conf_load_time: row
                .try_get("conf_load_time")
                .map_err(|_| QueryError::Answer("conf_load_time"))?,
            activity: read(text("activity")?.as_deref(), "activity")?.unwrap_or_default(),
            checkpoint_timeline,
            senders: read(text("senders")?.as_deref(), "senders")?.unwrap_or_default(),
            slots: read(text("slots")?.as_deref(), "slots")?.unwrap_or_default(),
            system_id: self.system_id(),
            version: self.version(),
            closed: self.hba_file().is_some_and(super::hba_lockout::is_lockout_file),
            postmaster_start: self.postmaster_start(),
            library: self.library().clone(),
        })
    }
}

fn read<T: for<'de> Deserialize<'de>>(
    json: Option<&str>,
    what: &'static str,
) -> Result<Option<T>, QueryError> {
    json.map(|json| serde_json::from_str(json).map_err(|_| QueryError::Answer(what))).transpose()
}
