//! Observes the local Postgres: its postmaster, the monitoring session, and the last status.

mod blocked;
pub(crate) mod damaged_wal;
pub(crate) mod data_dir;
pub(crate) mod disk_probe;
mod final_status;
mod load;
mod monitoring;
mod standby_timeline;

use std::sync::Arc;
use std::time::Duration;

use matriarch_core::{ProcessState, Upstream};
use matriarch_dcs::{Lsn, Moment, Timeline};
use matriarch_member::log::RateLimit;
use matriarch_member::settings::Settings;
use matriarch_postgres::controldata::ControlFile;
use matriarch_postgres::process::{FoundProcesses, PidFile, Postmaster};
use matriarch_postgres::progress::ReplayRate;
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::timeline_switch::MissingSegment;
use matriarch_postgres::{connection_test, controldata, process, start_stop};

use crate::instance::blocked::BlockedProcesses;
use crate::instance::damaged_wal::DamagedWal;
use crate::instance::data_dir::DataDirReader;
use crate::instance::load::Load;
use crate::instance::standby_timeline::StandbyTimeline;
use crate::lease::error_chain;

/// How often the server is checked without an event. REST requests trigger a new check if the last
/// one is old.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// The same, if its WAL position has not changed.
const IDLE_QUERY_INTERVAL: Duration = Duration::from_secs(2);
/// The same, if it has just refused a connection or not answered.
const QUERY_INTERVAL_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// How long the last status of a primary is valid without an event: almost two checks.
const MAX_STATUS_AGE: Duration = Duration::from_millis(1900);
/// The same if nothing is written: almost two checks at `IDLE_QUERY_INTERVAL`.
const MAX_IDLE_STATUS_AGE: Duration = Duration::from_millis(3900);

/// The local Postgres.
#[derive(Debug, Default)]
pub struct Instance {
    postmaster: Option<Arc<Postmaster>>,
    session: Option<Arc<PostgresSession>>,
    status: Option<(Moment, ServerStatus)>,
    process: Option<ProcessState>,
    /// Whether the server answers queries and accepts connections.
    health: ServerHealth,
    /// The last status of this postmaster.
    known: Option<ServerStatus>,
    /// Process ID of the last known postmaster.
    known_pid: Option<u32>,
    /// When the server stopped or began to stop.
    ending: ServerEnding,
    /// How far the server has written or replayed its WAL.
    wal: WalProgress,
    /// WAL that this standby has confirmed, but cannot replay. It is kept over restarts of Postgres.
    pub damaged_wal: Option<DamagedWal>,
    control: Option<ControlFile>,
    /// The upstream server in the configuration files.
    upstream: Option<Option<Upstream>>,
    disk: DataDirReader,
    log_limit: RateLimit,
}

/// Whether the server answers queries and accepts connections.
#[derive(Debug, Default)]
struct ServerHealth {
    /// Consecutive status queries without an answer.
    misses: u32,
    silent_since: Option<Moment>,
    /// Why the server refuses our login.
    locked_out: Option<String>,
    /// True if the last login or status query has met a damaged page of the catalogs.
    has_damaged_catalog: bool,
    /// The postmaster was stopped by a signal (SIGSTOP).
    frozen: bool,
    /// The CPU time of the server while it is silent.
    load: Load,
    try_again: Moment,
    /// When a new connection last succeeded.
    last_connected: Moment,
    /// Since when new connections fail.
    refusing_since: Option<Moment>,
    /// When the last complete status was requested.
    last_asked: Moment,
    /// The server's socket that the daemon does not use for its sessions.
    other_host: Option<String>,
}

/// When the server stopped or began to stop.
#[derive(Debug, Default)]
struct ServerEnding {
    /// Since when a shutdown waits only for standbys.
    lingering: Option<Moment>,
    crashed: Option<Moment>,
    /// When the last postmaster ended, until a new one answers.
    down: Option<Moment>,
}

/// How far the server has written or replayed its WAL.
#[derive(Debug, Default)]
struct WalProgress {
    last_flush: Lsn,
    /// The standby has replayed the WAL that it had at its start. Before, it may have more than it reports.
    drained: bool,
    /// When the standby last replayed more, and its position.
    replayed: (Moment, Lsn),
    /// Speed of the last recovery.
    rate: ReplayRate,
    /// Corrects what a standby reports.
    timeline: StandbyTimeline,
    /// The processes that wait for the disk.
    blocked: BlockedProcesses,
    /// The last two statuses had the same position.
    unchanged: bool,
}

impl Instance {
    /// Checks the processes, and queries the server if a postmaster runs.
    pub async fn refresh(&mut self, settings: &Settings) {
        if self.postmaster.is_none() {
            self.find_processes(settings);
        }
        self.health.frozen = self.postmaster.as_ref().is_some_and(|postmaster| postmaster.is_frozen());
        if self.is_stopping() {
            // A smart shutdown would wait for this session, which still answers.
            self.session = None;
        }
        let has_session = self.session.as_ref().is_some_and(|session| session.is_usable());
        if !has_session {
            self.disk.refresh(&settings.paths, true).await;
        }
        // Open sessions of a frozen server may still answer, but no client can connect (F38). A server that
        // stops may let a new connection wait until it has ended.
        if self.health.frozen || self.is_stopping() {
            self.note_no_answer(Moment::now());
        } else if self.postmaster.is_some() {
            self.query_status(settings).await;
        }
        // If the server answers, the data directory is read less often.
        self.disk.refresh(&settings.paths, has_session && self.status.is_none()).await;
        let silent = self.postmaster.is_some() && self.status.is_none();
        match self.postmaster.as_ref().filter(|_| silent && !self.is_stopping()) {
            Some(postmaster) => self.health.load.measure(postmaster),
            None => self.health.load = Load::default(),
        }
        let waits_for_standbys =
            silent && self.disk.last_result().is_some_and(|found| found.waits_for_standbys);
        self.ending.lingering = waits_for_standbys.then(|| self.ending.lingering.unwrap_or(Moment::now()));
        if self.postmaster.is_none() && self.control.is_none() {
            self.read_control(settings).await;
        }
    }

    fn find_processes(&mut self, settings: &Settings) {
        match process::find(&settings.paths) {
            Ok(FoundProcesses::Running(postmaster)) => self.note_start(Arc::new(postmaster), None),
            Ok(FoundProcesses::Leftovers) => self.process = Some(ProcessState::Leftovers),
            Ok(FoundProcesses::Nothing(_)) => {
                self.process = Some(ProcessState::Gone);
                // The server ended before the daemon started, at the latest now.
                self.ending.down.get_or_insert_with(Moment::now);
            }
            Err(error) => {
                // If the processes cannot be listed, keep the last result. An unknown state must
                // not count as ended.
                let error = error_chain(&error);
                if self.log_limit.allows("processes", &error, Moment::now()) {
                    tracing::warn!(error, "the processes of the instance cannot be listed");
                }
                self.process.get_or_insert(ProcessState::Leftovers);
            }
        }
    }

    /// Returns true if a healthy primary needs no new status query.
    pub fn quick_check(&self, settings: &Settings) -> bool {
        let now = Moment::now();
        let max_age = if self.wal.unchanged {
            MAX_IDLE_STATUS_AGE
        } else {
            MAX_STATUS_AGE.min(settings.cluster.loop_wait)
        };
        let is_recent = now.since(self.health.last_asked) < max_age;
        let primary = self.status.as_ref().is_some_and(|(_, server_status)| !server_status.in_recovery);
        let usable = self.session.as_ref().is_some_and(|session| session.is_usable());
        let runs = self.postmaster.as_ref().is_some_and(|postmaster| !postmaster.is_frozen());
        is_recent && primary && usable && runs && self.health.refusing_since.is_none()
    }

    /// Interval until the next check without an event. `waits` means that commits wait for a
    /// standby, which may have failed.
    pub fn check_interval(&self, waits: bool) -> Duration {
        let accepts = self.health.refusing_since.is_none() && self.health.locked_out.is_none();
        match &self.status {
            Some((_, server_status))
                if self.wal.unchanged && (server_status.in_recovery || (accepts && !waits)) =>
            {
                IDLE_QUERY_INTERVAL
            }
            Some(_) if accepts => QUERY_INTERVAL,
            _ => QUERY_INTERVAL_AFTER_FAILURE,
        }
    }

    async fn read_control(&mut self, settings: &Settings) {
        if self.disk.last_result().is_none_or(|found| found.head.is_none())
            || Moment::now() < self.health.try_again
        {
            return;
        }
        match controldata::read(&settings.paths).await {
            Ok(control) => self.control = Some(control),
            Err(error) => {
                let error = error_chain(&error);
                let now = Moment::now();
                self.health.try_again = now + Duration::from_secs(1);
                if self.log_limit.allows("pg_control", &error, now) {
                    tracing::warn!(error, "pg_control cannot be read");
                }
            }
        }
    }

    /// Notes a postmaster that was started or found.
    pub fn note_start(&mut self, postmaster: Arc<Postmaster>, following: Option<Option<Upstream>>) {
        self.wal.rate = postmaster.recovery_rate().unwrap_or(self.wal.rate);
        self.postmaster = Some(postmaster);
        self.process = Some(ProcessState::Postmaster);
        (self.session, self.status, self.control) = (None, None, None);
        self.wal.timeline = StandbyTimeline::default();
        (self.health.silent_since, self.health.misses) = (None, 0);
        self.known = None;
        self.wal.drained = false;
        (self.health.locked_out, self.health.has_damaged_catalog) = (None, false);
        self.health.refusing_since = None;
        self.ending.crashed = None;
        self.health.try_again = Moment(0);
        self.upstream = following;
        self.disk.forget();
    }

    /// Notes that the postmaster ended. Other processes are found by the next check.
    pub fn note_end(&mut self, expected: bool) {
        self.forget();
        let now = Moment::now();
        self.ending.down = Some(now);
        if !expected {
            self.ending.crashed = Some(now);
        }
    }

    /// Notes that a job has stopped the server. If a cycle has already seen that no process is left, it
    /// keeps what that cycle has read: clients wait for the handover meanwhile.
    pub fn note_stop(&mut self) {
        if self.process != Some(ProcessState::Gone) {
            self.note_end(true);
        }
    }

    /// Notes a failed job. It may have started a server that took writes and ended.
    pub fn note_failed_job(&mut self) {
        self.forget();
        self.ending.down = self.ending.down.map(|_| Moment::now());
    }

    /// Discards all results, because the data directory was moved, replaced or rewound.
    pub fn forget(&mut self) {
        let (crashed, down, last_flush) = (self.ending.crashed, self.ending.down, self.wal.last_flush);
        let (mut disk, log_limit) = (std::mem::take(&mut self.disk), std::mem::take(&mut self.log_limit));
        disk.forget();
        *self = Self {
            ending: ServerEnding { crashed, down, ..ServerEnding::default() },
            wal: WalProgress { last_flush, rate: self.wal.rate, ..WalProgress::default() },
            damaged_wal: self.damaged_wal.take(),
            disk,
            log_limit,
            ..Self::default()
        };
    }

    /// Returns true once for each new postmaster, when its `postmaster.pid` is complete.
    pub fn is_new(&mut self, settings: &Settings) -> bool {
        let Some(pid) = self.postmaster.as_ref().map(|postmaster| postmaster.pid()) else { return false };
        if self.known_pid == Some(pid) {
            return false;
        }
        let file = PidFile::read(&settings.paths.pid_file()).filter(|file| !file.status.is_empty());
        let Some(file) = file else { return false };
        self.known_pid = Some(pid);
        self.health.other_host =
            connection_test::other_host(&settings.server.host, &file, &settings.paths.data_dir);
        true
    }

    /// Returns when the postmaster has ended. Pends forever if none runs.
    pub async fn exited(&self) {
        match &self.postmaster {
            Some(postmaster) => postmaster.exited().await,
            None => std::future::pending().await,
        }
    }

    /// The running postmaster.
    pub fn postmaster(&self) -> Option<Arc<Postmaster>> {
        self.postmaster.clone()
    }

    /// The monitoring session.
    pub fn session(&self) -> Option<Arc<PostgresSession>> {
        self.session.clone()
    }

    /// The last status, with its time.
    pub fn last_status(&self) -> Option<&(Moment, ServerStatus)> {
        self.status.as_ref()
    }

    /// The last status of this postmaster, even if it does not answer now.
    pub fn known_status(&self) -> Option<&ServerStatus> {
        self.status.as_ref().map(|(_, status)| status).or(self.known.as_ref())
    }

    /// The state of the processes.
    pub fn process(&self) -> ProcessState {
        self.process.unwrap_or(ProcessState::Leftovers)
    }

    /// Since when the server has not answered queries.
    pub fn silent_since(&self) -> Option<Moment> {
        self.health.silent_since
    }

    /// Returns true if this postmaster has answered before.
    pub fn has_answered(&self) -> bool {
        self.wal.timeline.highest > Timeline::default()
    }

    /// Why the server refuses our login.
    pub fn locked_out(&self) -> Option<String> {
        self.health.locked_out.clone()
    }

    /// When the server last accepted a connection, if it refuses our login and has not answered a
    /// query since this daemon started.
    pub fn serves_others(&self) -> Option<Moment> {
        self.health.locked_out.as_ref().filter(|_| self.status.is_none()).map(|_| self.health.last_connected)
    }

    /// Returns true if the server is silent, and its processes use much CPU time.
    pub fn is_overloaded(&self) -> bool {
        self.health.load.is_high
    }

    /// Returns true if the postmaster was stopped by a signal.
    pub fn frozen(&self) -> bool {
        self.health.frozen
    }

    /// Returns true if the postmaster has begun a shutdown. It then accepts no client any more.
    pub fn is_stopping(&self) -> bool {
        let stopping = self.disk.last_result().and_then(|found| found.stopping);
        self.postmaster.as_ref().is_some_and(|postmaster| Some(postmaster.pid()) == stopping)
    }

    /// The processes of the primary that wait for the disk. `None` without a login, because the last status is old.
    pub fn blocked(&self) -> Option<&BlockedProcesses> {
        self.health.locked_out.is_none().then_some(&self.wal.blocked)
    }

    /// Returns true if a shutdown waits too long for a standby that does not answer.
    pub fn waits_for_standbys(&self) -> bool {
        self.ending
            .lingering
            .is_some_and(|since| Moment::now().since(since) >= start_stop::STANDBY_WAIT_TIMEOUT)
    }

    /// When the postmaster ended unexpectedly.
    pub fn crashed_at(&self) -> Option<Moment> {
        self.ending.crashed
    }

    /// The last known position that was written or received.
    pub fn last_position(&self) -> Lsn {
        self.wal.last_flush
    }

    /// Stores the end of WAL. It can be much later than the last status, and the time for recovery
    /// is estimated from it.
    pub fn note_wal_end(&mut self, end: Option<Lsn>) {
        self.wal.last_flush = self.wal.last_flush.max(end.unwrap_or_default());
    }

    /// Returns true if a standby may have more WAL than it reports.
    pub fn may_have_more_wal(&self) -> bool {
        (!self.wal.drained || self.wal.timeline.is_unknown)
            && self.status.as_ref().is_some_and(|(_, server_status)| server_status.in_recovery)
    }

    /// Returns the segment without which this standby cannot go on to the next timeline.
    pub fn missing_segment(&self) -> Option<MissingSegment> {
        self.wal.timeline.missing_segment
    }

    /// When the standby last replayed more WAL.
    pub fn replayed(&self) -> Moment {
        self.wal.replayed.0
    }

    /// When the last postmaster ended, until a new one answers.
    pub fn down_since(&self) -> Option<Moment> {
        self.ending.down
    }

    /// The upstream of the server. It is read from the configuration files if the server was found
    /// running. The outer `None` means that it is not known. The next call then reads it again.
    pub fn upstream(&mut self, read: impl FnOnce() -> Option<Option<Upstream>>) -> Option<Option<Upstream>> {
        self.upstream = self.upstream.take().or_else(read);
        self.upstream.clone()
    }

    /// Returns true if logins or the status query fail at a damaged page.
    pub fn has_damaged_catalog(&self) -> bool {
        self.health.has_damaged_catalog
    }

    /// Notes a new upstream in the configuration files.
    pub fn set_upstream(&mut self, upstream: Option<Upstream>) {
        self.upstream = Some(upstream);
        self.disk.forget();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_after_the_last_answer_counts() {
        let mut instance = Instance {
            wal: WalProgress { last_flush: Lsn(100), ..WalProgress::default() },
            ..Instance::default()
        };
        for (end, written) in [(None, 100), (Some(Lsn(700)), 700), (Some(Lsn(300)), 700)] {
            instance.note_wal_end(end);
            assert_eq!(instance.last_position(), Lsn(written));
        }
    }

    #[test]
    fn an_upstream_that_is_not_known_is_read_again() {
        let mut instance = Instance::default();
        assert_eq!(instance.upstream(|| None), None);
        assert_eq!(instance.upstream(|| Some(None)), Some(None));
        assert_eq!(instance.upstream(|| None), Some(None));
    }
}
