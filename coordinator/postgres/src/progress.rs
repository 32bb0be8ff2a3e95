//! Progress of a clone, of crash recovery and of a shutdown, to estimate the remaining time.

use std::fmt;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use matriarch_dcs::{Lsn, Moment};
use tokio::sync::watch;

use crate::controldata::DbState;
use crate::process::PidFile;
use crate::start_stop::{ARCHIVE_WAIT_TIMEOUT, STANDBY_WAIT_TIMEOUT};
use crate::{Paths, controldata, run_blocking};

/// Progress of a clone or a rewind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CloneProgress {
    /// The current step.
    pub doing: ClonePhase,
    /// Received bytes, in steps of 1 KiB.
    pub done: u64,
    /// Bytes to receive, as estimated at the start. 0 if unknown.
    pub total: u64,
    /// Time at which the first bytes arrived.
    pub since: Option<Moment>,
    /// Time of the last message.
    pub at: Moment,
}

/// The step of a clone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClonePhase {
    /// No clone runs.
    #[default]
    Nothing,
    /// It connects to the source.
    Source,
    /// Crash recovery runs before a rewind.
    Recovering,
    /// `pg_rewind` looks for the blocks that differ.
    Comparing,
    /// It waits for a checkpoint of the source.
    Checkpoint,
    /// It receives data.
    Copying,
    /// It compares its pages with those of the source, and fetches those that differ.
    CatchingUp,
    /// It compares the data with the backup manifest.
    Verifying,
    /// It syncs the data to disk.
    Syncing,
    /// A restored backup is paused at its recovery target, until the operator resumes it.
    Paused,
}

impl CloneProgress {
    /// Starts a step.
    pub fn begin(doing: ClonePhase) -> Self {
        Self { doing, at: Moment::now(), ..Self::default() }
    }

    /// Returns a function that takes the output of `pg_basebackup` or `pg_rewind` in pieces, and publishes
    /// the progress.
    pub fn follow(progress: &watch::Sender<Self>) -> impl FnMut(&[u8]) {
        let mut line = Vec::new();
        move |piece| {
            for byte in piece {
                if !matches!(byte, b'\r' | b'\n') {
                    line.push(*byte);
                    continue;
                }
                let known = *progress.borrow();
                if let Some(parsed) = known.parse_line(&String::from_utf8_lossy(&line)) {
                    progress.send_replace(parsed);
                }
                line.clear();
            }
        }
    }

    /// Parses the next line of `pg_basebackup` or `pg_rewind`. Returns `None` for other lines.
    pub fn parse_line(self, line: &str) -> Option<Self> {
        let at = Moment::now();
        if line.contains("waiting for checkpoint") {
            return Some(Self { doing: ClonePhase::Checkpoint, at, ..self });
        }
        let (done, total) = read(line)?;
        let since = self.since.or((done > 0).then_some(at));
        Some(Self { doing: ClonePhase::Copying, done, total, since, at })
    }

    /// Returns the speed in bytes per second. `None` in the first second.
    fn rate(&self) -> Option<u64> {
        let milliseconds = u64::try_from(self.at.since(self.since?).as_millis()).ok()?;
        (milliseconds >= 1_000).then(|| self.done.saturating_mul(1_000) / milliseconds)
    }
}

impl fmt::Display for CloneProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: u64| bytes >> 20;
        match self.doing {
            ClonePhase::Nothing => Ok(()),
            ClonePhase::Source => f.write_str("waiting for the source"),
            ClonePhase::Recovering => f.write_str("crash recovery, before the rewind"),
            ClonePhase::Comparing => f.write_str("finding the blocks to rewind"),
            ClonePhase::Checkpoint => f.write_str("waiting for a checkpoint of the source"),
            ClonePhase::Verifying => write!(f, "verifying {} MB", megabytes(self.done)),
            ClonePhase::Paused => {
                f.write_str("paused at its recovery target, continue with pg_wal_replay_resume()")
            }
            ClonePhase::Syncing => write!(f, "writing {} MB to disk", megabytes(self.done)),
            ClonePhase::Copying | ClonePhase::CatchingUp => {
                if self.doing == ClonePhase::CatchingUp {
                    f.write_str("compared ")?;
                }
                write!(f, "{} of {} MB", megabytes(self.done), megabytes(self.total))?;
                let Some(rate) = self.rate().filter(|rate| *rate > 0) else { return Ok(()) };
                let left = self.total.saturating_sub(self.done) / rate;
                write!(f, ", {} MB/s, {left} s left", megabytes(rate))
            }
        }
    }
}

/// Parses `  1234/5678 kB (21%), 0/1 tablespace`: received bytes and total bytes.
fn read(line: &str) -> Option<(u64, u64)> {
    let (numbers, _) = line.split_once(" kB (")?;
    let (done, total) = numbers.trim().split_once('/')?;
    Some((done.parse::<u64>().ok()? * 1024, total.parse::<u64>().ok()? * 1024))
}

/// Estimate until a recovery was measured, in bytes per second.
const DEFAULT_REPLAY_RATE: u64 = 64 << 20;
/// Minimum amount of WAL for a measurement, in bytes. With less, the start of the server takes most
/// of the time.
const MIN_MEASURED_WAL: u64 = 32 << 20;

/// A recovery that is being measured.
#[derive(Debug)]
pub struct RecoveryProgress {
    begun: Moment,
    redo: Option<Lsn>,
}

impl RecoveryProgress {
    /// Starts the measurement, just before the server starts.
    pub fn begin(data_dir: &Path) -> Self {
        let redo = controldata::head(data_dir).map(|head| head.redo);
        Self { begun: Moment::now(), redo }
    }

    /// Ends the measurement when the server accepts writes, because recovery ends with a
    /// checkpoint. Returns `None` if too little WAL was replayed.
    pub fn end(self, data_dir: &Path) -> Option<ReplayRate> {
        let bytes = controldata::head(data_dir)?.redo.ahead_of(self.redo?);
        ReplayRate::of(bytes, Moment::now().since(self.begun))
    }
}

/// Replayed WAL in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplayRate(pub u64);

impl Default for ReplayRate {
    fn default() -> Self {
        Self(DEFAULT_REPLAY_RATE)
    }
}

impl ReplayRate {
    fn of(bytes: u64, span: Duration) -> Option<Self> {
        let millis = u64::try_from(span.as_millis()).ok()?.max(1);
        (bytes >= MIN_MEASURED_WAL).then(|| Self(bytes.saturating_mul(1000) / millis))
    }
}

/// Minimum CPU time that counts as progress, in clock ticks of usually 10 ms.
const MIN_CPU_TICKS: u64 = 5;
/// A client process that exists longer than this is a real session. A new client only gets an error
/// and ends.
const MIN_SESSION_AGE: Duration = Duration::from_millis(200);
/// In a handover, the sessions are stuck if none of them ends for this time.
const SESSION_END_TIMEOUT: Duration = Duration::from_secs(5);
/// Titles of processes that remain after the clients are gone.
const LAST_PROCESSES: [&str; 6] =
    ["checkpointer", "archiver", "walsender", "logger", "stats collector", "io worker"];

/// Time limit for a shutdown.
#[derive(Debug, Clone, Copy)]
pub enum ShutdownTimeout {
    /// A fixed time limit.
    Limit(Duration),
    /// A time limit for clients, and again for the last steps. The checkpoint may take longer if it
    /// makes progress.
    Checkpoint(Duration),
    /// Like `Checkpoint`, while another member waits to take over. It also ends when no session has ended for 5 s,
    /// because Postgres writes its last checkpoint only after all of them.
    Handover(Duration),
}

impl From<Duration> for ShutdownTimeout {
    fn from(limit: Duration) -> Self {
        Self::Limit(limit)
    }
}

/// Stage of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownPhase {
    /// Clients are still connected.
    Clients,
    /// The server writes its last checkpoint. Contains the CPU time of the checkpointer, in clock
    /// ticks.
    Checkpoint(u64),
    /// The server archives WAL or waits for standbys.
    Rest,
}

impl ShutdownTimeout {
    /// Returns when the time limit has ended.
    pub async fn end(self, paths: &Paths) {
        let span = match self {
            Self::Limit(limit) => return tokio::time::sleep(limit).await,
            Self::Checkpoint(span) | Self::Handover(span) => span,
        };
        tokio::select! {
            () = wait_until_stalled(paths, span) => {}
            () = wait_for_stuck_session(paths), if matches!(self, Self::Handover(_)) => {}
        }
    }
}

/// Returns when the shutdown has made no progress for this time.
async fn wait_until_stalled(paths: &Paths, span: Duration) {
    let mut before = ShutdownPhase::Clients;
    loop {
        tokio::time::sleep(span).await;
        let now = stage(paths).await;
        if !has_progressed(before, now) {
            return;
        }
        before = now;
    }
}

/// Returns when sessions are left, and none of them has ended for `SESSION_END_TIMEOUT`.
async fn wait_for_stuck_session(paths: &Paths) {
    let (mut before, mut since) = (Vec::new(), Moment::now());
    while Moment::now().since(since) < SESSION_END_TIMEOUT {
        tokio::time::sleep(MIN_SESSION_AGE).await;
        let left = lasting_sessions(paths).await;
        if left.is_empty() || left != before {
            (before, since) = (left, Moment::now());
        }
    }
}

/// Returns the processes that the last checkpoint waits for. It looks twice: a process that ends quickly is a new
/// client that was refused.
async fn lasting_sessions(paths: &Paths) -> Vec<u32> {
    let sessions = || {
        let paths = paths.clone();
        run_blocking(move || {
            let pids = if last_stage(&paths).0 { Vec::new() } else { children(&paths)? };
            Ok(pids.into_iter().filter(|pid| !is_last(*pid)).collect::<Vec<_>>())
        })
    };
    let mut first = sessions().await.unwrap_or_default();
    if !first.is_empty() {
        tokio::time::sleep(MIN_SESSION_AGE).await;
        let second = sessions().await.unwrap_or_default();
        first.retain(|pid| second.contains(pid));
    }
    first
}

/// Returns true if the shutdown made progress between two checks.
fn has_progressed(before: ShutdownPhase, now: ShutdownPhase) -> bool {
    match (before, now) {
        (_, ShutdownPhase::Clients) | (ShutdownPhase::Rest, _) => false,
        (ShutdownPhase::Checkpoint(before), ShutdownPhase::Checkpoint(now)) => now >= before + MIN_CPU_TICKS,
        _ => true,
    }
}

async fn stage(paths: &Paths) -> ShutdownPhase {
    if !lasting_sessions(paths).await.is_empty() {
        return ShutdownPhase::Clients;
    }
    let paths = paths.clone();
    run_blocking(move || Ok(last_stage(&paths).1)).await.unwrap_or(ShutdownPhase::Rest)
}

/// Returns the stage after the clients have gone, and whether the control file proves that they
/// have. On a standby it shows that only at the end.
fn last_stage(paths: &Paths) -> (bool, ShutdownPhase) {
    let state = controldata::head(&paths.data_dir).map(|head| head.state);
    let checkpoint = || {
        let checkpointer = children(paths).ok()?.into_iter().find(|pid| has_title(*pid, "checkpointer"));
        checkpointer.map(|pid| ShutdownPhase::Checkpoint(cpu_ticks(pid)))
    };
    match state {
        Some(DbState::ShutDown | DbState::ShutDownInRecovery) => (true, ShutdownPhase::Rest),
        state => (state == Some(DbState::ShuttingDown), checkpoint().unwrap_or(ShutdownPhase::Rest)),
    }
}

/// Returns the CPU time of a process: fields 14 and 15 in `man 5 proc`. They follow the name, which
/// may contain any character.
pub fn cpu_ticks(pid: u32) -> u64 {
    let line = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields = line.rsplit(')').next().unwrap_or_default().split_ascii_whitespace().skip(11).take(2);
    fields.filter_map(|field| field.parse::<u64>().ok()).sum()
}

/// Returns the child processes of the postmaster in the PID file.
fn children(paths: &Paths) -> io::Result<Vec<u32>> {
    crate::process::children_of(PidFile::read(&paths.pid_file()).ok_or(io::ErrorKind::NotFound)?.pid)
}

/// Returns the children of the postmaster that may serve a client, or are about to. One that is logging in is not in
/// `pg_stat_activity` yet. Blocking.
///
/// # Errors
/// If the server does not run.
pub fn possible_clients(paths: &Paths) -> io::Result<Vec<u32>> {
    Ok(children(paths)?.into_iter().filter(|pid| !is_last(*pid)).collect())
}

/// Returns true if this process of a server is a WAL sender.
#[must_use]
pub fn is_wal_sender(pid: u32) -> bool {
    has_title(pid, "walsender")
}

fn is_last(pid: u32) -> bool {
    LAST_PROCESSES.iter().any(|part| has_title(pid, part))
}

/// Returns true if the title of a process contains this part, such as `postgres: checkpointer`.
/// `cluster_name` may be before it.
fn has_title(pid: u32, part: &str) -> bool {
    let title = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&title).contains(&format!(": {part}"))
}

/// Returns true if a running server has written its last checkpoint and archived its WAL, so it
/// only waits for standbys.
pub fn waits_for_standbys(paths: &Paths) -> bool {
    let head = controldata::head(&paths.data_dir);
    let down = head.is_some_and(|head| matches!(head.state, DbState::ShutDown | DbState::ShutDownInRecovery));
    let unarchived = || -> io::Result<bool> {
        let status = fs::read_dir(paths.wal().join("archive_status"))?;
        Ok(status.flatten().any(|file| file.path().extension().is_some_and(|end| end == "ready")))
    };
    down && (!unarchived().unwrap_or(true) || !is_archiver_running(paths))
}

/// Returns when a primary has written its shutdown checkpoint.
pub async fn wait_for_shutdown_checkpoint(paths: &Paths) {
    let mut ticker = tokio::time::interval(Duration::from_millis(4));
    loop {
        ticker.tick().await;
        let data_dir = paths.data_dir.clone();
        let head = run_blocking(move || Ok(controldata::head(&data_dir))).await.ok().flatten();
        if head.is_some_and(|head| head.state == DbState::ShutDown) {
            return;
        }
    }
}

/// Returns true if the archiver still runs. It ends after some failed attempts. If the processes
/// cannot be read, returns true.
fn is_archiver_running(paths: &Paths) -> bool {
    children(paths).map_or(true, |children| children.into_iter().any(|pid| has_title(pid, "archiver")))
}

/// Returns when a primary has waited for its archiver for `ARCHIVE_WAIT_TIMEOUT` after its shutdown checkpoint.
pub(super) async fn wait_for_archive_timeout(paths: &Paths) {
    wait_for_shutdown_checkpoint(paths).await;
    tokio::time::sleep(ARCHIVE_WAIT_TIMEOUT).await;
}

/// Returns when the server has only waited for its standbys for the time `STANDBY_WAIT_TIMEOUT`.
pub(super) async fn wait_for_standby_timeout(paths: &Paths) {
    let mut ticker = tokio::time::interval(STANDBY_WAIT_TIMEOUT / 4);
    let mut since = None;
    while since.is_none_or(|since| Moment::now().since(since) < STANDBY_WAIT_TIMEOUT) {
        ticker.tick().await;
        let paths = paths.clone();
        let down = run_blocking(move || Ok(waits_for_standbys(&paths))).await.unwrap_or(false);
        since = down.then(|| since.unwrap_or(Moment::now()));
    }
}
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn what_pg_basebackup_prints_is_told_in_words() {
        assert_eq!(read(" 1234/5678 kB (21%), 0/1 tablespace (/x/y)"), Some((1234 * 1024, 5678 * 1024)));
        let waits = CloneProgress::begin(ClonePhase::Source).parse_line("waiting for checkpoint").unwrap();
        assert_eq!(waits.to_string(), "waiting for a checkpoint of the source");
        let came = waits.parse_line("  51200/204800 kB (25%), 0/1 tablespace").unwrap();
        assert_eq!(came.to_string(), "50 of 200 MB", "nothing is said of a rate before there is one");
        let later = CloneProgress { since: Some(came.at), at: came.at + Duration::from_secs(5), ..came };
        assert_eq!(later.to_string(), "50 of 200 MB, 10 MB/s, 15 s left");
        assert_eq!(later.parse_line("pg_basebackup: something else"), None);
        assert_eq!(CloneProgress::default().to_string(), "");
    }
}

#[cfg(test)]
mod replay_rate_tests {
    use super::*;

    #[test]
    fn a_replay_rate_needs_enough_wal() {
        assert_eq!(ReplayRate::of(MIN_MEASURED_WAL - 1, Duration::from_millis(1)), None);
        assert_eq!(ReplayRate::of(200 << 20, Duration::from_secs(20)), Some(ReplayRate(10 << 20)));
    }
}

#[cfg(test)]
mod shutdown_progress_tests {
    use super::*;
    use crate::files;

    #[test]
    fn a_shutdown_makes_progress_while_its_checkpoint_does() {
        use ShutdownPhase::{Checkpoint, Clients, Rest};
        for (before, now) in [
            (Clients, Checkpoint(9)),
            (Checkpoint(9), Checkpoint(90)),
            (Checkpoint(9), Rest),
            (Clients, Rest),
        ] {
            assert!(has_progressed(before, now), "{before:?} {now:?}");
        }
        for (before, now) in [(Clients, Clients), (Checkpoint(9), Checkpoint(10)), (Rest, Rest)] {
            assert!(!has_progressed(before, now), "{before:?} {now:?}");
        }
    }

    /// No other server archives a segment that was created by the shutdown, so the archive would
    /// have a gap.
    #[test]
    fn a_server_that_still_archives_does_not_wait_for_standbys_alone() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path());
        let (control, status) =
            (dir.path().join("global/pg_control"), dir.path().join("pg_wal/archive_status"));
        for folder in [control.parent().unwrap(), &status] {
            fs::create_dir_all(folder).unwrap();
        }
        let written = |state: u32| {
            let mut bytes = [0_u8; 64];
            bytes[8..12].copy_from_slice(&1300_u32.to_ne_bytes());
            bytes[16..20].copy_from_slice(&state.to_ne_bytes());
            fs::write(&control, bytes).unwrap();
            waits_for_standbys(&paths)
        };
        let (shut_down, in_production) = (1, 6);
        assert!(written(shut_down) && !written(in_production));
        let segment = status.join("000000010000000000000003.ready");
        fs::write(&segment, "").unwrap();
        assert!(!written(shut_down));
        files::remove(&segment).unwrap();
        assert!(written(shut_down));
    }
}
