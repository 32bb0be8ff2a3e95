//! The state of the local Postgres server and its data directory, as part of an observation.

use alloc::string::String;
use alloc::vec::Vec;

use matriarch_config::NodeName;
use matriarch_dcs::{Lsn, Moment, SystemId, Timeline, WalEnd};
use serde::{Deserialize, Serialize};

/// The local Postgres server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Postgres {
    /// Its processes.
    pub process: ProcessState,
    /// The result of the status query, if the server answers.
    pub running: Option<RunningPostgres>,
    /// The upstream in the standby's settings. It is read from the files, so it is known even if
    /// the server does not answer.
    pub upstream: Option<Upstream>,
    /// Since when the server has not answered queries although the postmaster runs.
    pub silent_since: Option<Moment>,
    /// The server's error message, if it rejects the login of this daemon.
    #[serde(default)]
    pub locked_out: Option<String>,
    /// The postmaster is stopped by a signal (state T). It accepts no connections and must be
    /// killed to end.
    pub frozen: bool,
    /// The server does not answer, but its processes use much CPU time.
    #[serde(default)]
    pub is_overloaded: bool,
    /// The server has written its shutdown checkpoint, but still waits for a standby that does not
    /// answer.
    #[serde(default)]
    pub waits_for_standbys: bool,
    /// The end of the WAL of the stopped server is being read. Otherwise an unknown end stays unknown.
    #[serde(default)]
    pub is_reading_wal: bool,
    /// The settings have just changed, so the member record may not show yet which of them wait for a restart.
    #[serde(default)]
    pub is_reloading: bool,
    /// What may keep the server from serving or streaming.
    #[serde(default)]
    pub blockers: Blockers,
    /// Set if the server is being stopped or has crashed, and can write no more although processes are left.
    #[serde(default)]
    pub writes_ended: Option<WritesEnded>,
    /// When the postmaster last ended without a request of this daemon.
    pub crashed: Option<Moment>,
    /// When the last postmaster ended, for any reason. Cleared when a server answers again.
    pub down: Option<Moment>,
    /// After a rewind or repair: the server may not lead or vote before it passes this position.
    pub catch_up_to: Option<Lsn>,
}

/// What may keep a server from serving or streaming, although its postmaster runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Blockers {
    /// It has begun a shutdown.
    pub is_stopping: bool,
    /// It has not answered a query since its start.
    pub is_starting: bool,
    /// It has a `restore_command`, or that is not known yet.
    pub may_read_archive: bool,
    /// Replay waits for sessions, in a recovery conflict.
    pub has_blocking_readers: bool,
    /// Logins or the status query fail at a damaged page of the catalogs.
    #[serde(default)]
    pub has_damaged_catalog: bool,
    /// How many recoveries in a row have failed, for a cause that may be in the files.
    #[serde(default)]
    pub failed_recoveries: u32,
    /// It stands before a record that it has received, and that is invalid.
    #[serde(default)]
    pub has_invalid_wal: bool,
    /// Since when the WAL receiver has stayed with a former upstream.
    pub former_receiver_since: Option<Moment>,
}

/// Why a server whose processes still exist can write no more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WritesEnded {
    /// The primary has written its shutdown checkpoint. Only its archiver and its WAL senders still work.
    ShutDown,
    /// Each process has got `SIGKILL` or is exiting. One that waits for a disk ends only when the disk answers.
    Killed,
}

/// The processes of the instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ProcessState {
    /// No process is left.
    #[default]
    Gone,
    /// The postmaster runs.
    Postmaster,
    /// The postmaster has ended, but other processes of the instance still run.
    Leftovers,
}

/// The result of the status query.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunningPostgres {
    /// When.
    pub at: Moment,
    /// Its system identifier.
    pub system_id: SystemId,
    /// `server_version_num`.
    pub version: u32,
    /// Its current timeline: written by a primary, received or replayed by a standby. Elections
    /// compare it, so the timeline of the last restart point is not exact enough.
    pub timeline: Timeline,
    /// A standby's state; absent on a primary.
    pub standby: Option<Standby>,
    /// The end of its WAL.
    pub wal_end: WalEnd,
    /// Its replication slots, without temporary ones.
    pub slots: Vec<ReplicationSlot>,
    /// Postgres 17 copies the primary's failover slots to this standby (`sync_replication_slots`).
    #[serde(default)]
    pub syncs_slots: bool,
    /// The slots of which Postgres has made only a temporary copy, which a promotion drops.
    #[serde(default)]
    pub temporary_copies: Vec<String>,
    /// The temporary slots of the members that copy this server or catch up from it, with their `restart_lsn`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clone_slots: Vec<(String, Lsn)>,
    /// The standbys and other clients that stream from it.
    pub senders: Vec<WalSender>,
    /// `synchronous_standby_names`, as the server has read it.
    pub standby_names: String,
    /// It was started in a mode that rejects clients.
    #[serde(default)]
    pub rejects_clients: bool,
    /// Replay is paused, because the primary has larger settings than this standby.
    #[serde(default)]
    pub settings_too_low: bool,
    /// This standby cannot go on to this timeline without a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck_before: Option<Timeline>,
    /// The checkpointer was idle, so it has read the latest settings.
    pub is_checkpointer_idle: bool,
    /// Whether a primary gets on with its commits.
    #[serde(default)]
    pub progress: CommitProgress,
}

/// Whether a primary gets on with its commits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitProgress {
    /// The position up to which its WAL is on disk.
    pub flushed: Lsn,
    /// True if a commit waits for a synchronous standby.
    pub waits_for_standby: bool,
    /// Since when a process has waited for the disk without running, while no WAL was flushed.
    pub blocked_since: Option<Moment>,
    /// Since when no client has reached it. Measured only while a standby cannot reach its port.
    pub no_client_since: Option<Moment>,
}

/// A walsender process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalSender {
    /// Its process ID.
    pub pid: i32,
    /// The `application_name` of the receiver.
    pub name: String,
    /// True if the receiver has caught up (state `streaming`).
    pub streaming: bool,
    /// The position that the receiver has flushed to disk.
    pub flushed: Option<Lsn>,
    /// The position that counts for a waiting commit: written, flushed or replayed, as
    /// `synchronous_commit` says.
    #[serde(default)]
    pub awaited: Option<Lsn>,
    /// The slot that it uses.
    pub slot: Option<String>,
}

impl WalSender {
    /// Returns true if the receiver has this name. Like Postgres, it ignores case.
    #[must_use]
    pub fn is_for(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }
}

/// A standby's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The last position that was received and flushed.
    pub received: Option<Lsn>,
    /// The last position that was replayed.
    pub replayed: Lsn,
    /// True while it streams from an upstream.
    pub streaming: bool,
    /// Replay is paused.
    pub paused: bool,
    /// Replay is delayed by `recovery_min_apply_delay`.
    #[serde(default)]
    pub delayed: bool,
    /// A promotion has found damage between `replayed` and `received`.
    #[serde(default)]
    pub wal_damaged: bool,
}

/// The server that a standby streams from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Upstream {
    /// The member; `None` for a server of the remote cluster that this standby cluster follows.
    pub member: Option<NodeName>,
    /// Its host. A remote cluster may have several, separated by commas, or none if only its WAL
    /// archive is read.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The slot to stream from; absent without slots.
    pub slot: Option<String>,
}

/// A replication slot of the local server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationSlot {
    /// Its name.
    pub name: String,
    /// True for a physical slot, false for a logical one.
    pub physical: bool,
    /// True while a client streams from it.
    pub active: bool,
    /// Its `restart_lsn`.
    pub restart: Option<Lsn>,
    /// The database of a logical slot.
    #[serde(default)]
    pub database: Option<String>,
    /// The plugin of a logical slot.
    #[serde(default)]
    pub plugin: Option<String>,
    /// Its `confirmed_flush_lsn`, for a logical slot.
    #[serde(default)]
    pub confirmed: Option<Lsn>,
    /// The slot has an `xmin`, because its standby sends feedback.
    #[serde(default)]
    pub holds_xmin: bool,
    /// The WAL that it needs was removed.
    #[serde(default)]
    pub lost: bool,
    /// Postgres 17 copies this slot to standbys.
    #[serde(default)]
    pub failover: bool,
    /// Postgres 17 copied this slot from the primary, and advances it while this server is a
    /// standby.
    #[serde(default)]
    pub synced: bool,
}

/// The data directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum DataDirState {
    /// There is no directory, or nothing in it.
    Empty,
    /// It changed and was not read again yet, for example because the disk is slow.
    NotRead,
    /// It cannot be read, or it is not a Postgres data directory. An operator must check it.
    Unreadable(String),
    /// Its control file is damaged. A running server writes it again, and a stopped one needs a catch-up.
    Damaged(String),
    /// An interrupted bootstrap or rewind left it incomplete. It must not be started.
    Unfinished(Unfinished),
    /// A data directory, with what `pg_control` says.
    Present(ControlData),
}

/// The interrupted operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unfinished {
    /// Creating a new cluster.
    Bootstrap,
    /// A rewind.
    Rewind,
    /// A catch-up by pages.
    CatchUp,
}

/// The content of `pg_control`. The field `end` comes from `pg_waldump`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlData {
    /// System identifier.
    pub system_id: SystemId,
    /// Cluster state.
    pub state: ControlState,
    /// Timeline of the latest checkpoint.
    pub timeline: Timeline,
    /// Position of the latest checkpoint record.
    pub checkpoint: Lsn,
    /// Where the WAL of a stopped primary ends: after the shutdown checkpoint, or after the last
    /// valid record if it crashed. Kept while a crashed leader starts again. `None` if it was not
    /// read.
    pub end: Option<Lsn>,
    /// A standby must replay at least to this position. Known only for a stopped server.
    pub minimum_recovery: Option<(Timeline, Lsn)>,
    /// `standby.signal` exists: the last server ran as a standby.
    pub standby_signal: bool,
    /// `backup_label` exists: this is a base backup that has not recovered yet. Its history starts
    /// at the start of the backup, not at the position in the control file.
    pub backup_label: bool,
    /// `recovery.signal` exists without `standby.signal`: a backup tool restored this directory.
    /// The server must recover to its target before it takes writes.
    #[serde(default)]
    pub recovery_signal: bool,
    /// Set if a restore of the cluster has put these data in place, and they were not promoted yet: the
    /// timeline of the data that they replace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Timeline>,
    /// `pg_rewind` is possible: `wal_log_hints` or checksums are on.
    pub rewindable: bool,
    /// WAL written since the last redo point, in bytes, as far as known.
    pub to_recover: u64,
    /// Bytes of WAL that this host replays per second, measured or assumed.
    pub recovery_rate: u64,
}

impl ControlData {
    /// True if a primary has ended without a shutdown checkpoint.
    #[must_use]
    pub fn has_crashed_as_primary(&self) -> bool {
        matches!(self.state, ControlState::InProduction | ControlState::InCrashRecovery)
            && !self.standby_signal
            && !self.backup_label
    }

    /// Returns true if the server last ran as a standby, so it has acknowledged no commits of its own. Whether
    /// its WAL goes too far is checked while it runs.
    #[must_use]
    pub const fn ran_as_standby(&self) -> bool {
        self.standby_signal
            || matches!(self.state, ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery)
    }

    /// Returns the position that shows that a standby has all WAL of this stopped primary. `None` if it is unknown.
    /// After a clean stop, any position after the start of the checkpoint does.
    #[must_use]
    pub fn required_position(&self) -> Option<Lsn> {
        let is_clean = self.state == ControlState::ShutDown;
        self.end.or(is_clean.then_some(Lsn(self.checkpoint.0.saturating_add(1))))
    }

    /// Returns true if these are the files of a running primary.
    #[must_use]
    pub fn runs_as_primary(&self) -> bool {
        self.state == ControlState::InProduction && !self.standby_signal && !self.recovery_signal
    }

    /// Returns the timeline on which the local WAL ends. If a promoted server ended before its
    /// first checkpoint, this is the timeline of `minimum_recovery`, not that of the last
    /// checkpoint.
    #[must_use]
    pub fn wal_end_timeline(&self) -> Timeline {
        match (self.state, self.minimum_recovery) {
            (ControlState::InProduction | ControlState::InCrashRecovery, Some((later, _))) => {
                self.timeline.max(later)
            }
            _ => self.timeline,
        }
    }
}

/// The cluster state in `pg_control`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlState {
    /// `in crash recovery`: the server is starting after a crash.
    InCrashRecovery,
    /// `shut down`: a primary that stopped cleanly.
    ShutDown,
    /// `shut down in recovery`: a standby that stopped cleanly.
    ShutDownInRecovery,
    /// `in archive recovery`: a standby that runs, or crashed.
    InArchiveRecovery,
    /// `in production` or `shutting down`: a primary that runs, or crashed.
    InProduction,
    /// `starting up`: `initdb` has not finished.
    Other,
}
