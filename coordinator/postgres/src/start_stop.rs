//! Starts, stops and reloads the local server. To wait for the postmaster's end it uses a pidfd;
//! other states are checked every few milliseconds.

use std::collections::BTreeMap;
use std::fs;
use std::fs::OpenOptions;
use std::io;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_config::VersionFeature;
use matriarch_fencing::cgroup;
use matriarch_fencing::process_table::STARTED;
use matriarch_os::program::{CommandError, Program};
use rustix::process::Signal;

use crate::paths::{note_places, remove_stale_locks};
use crate::process::{PidFile, ProcessError};
use crate::progress::{ShutdownTimeout, wait_for_archive_timeout, wait_for_standby_timeout};
use crate::tablespaces::{self, UnusableDirectory};
use crate::{Paths, Postmaster, Stopped, files, preload, process, promote, run_blocking, socket_lock};

/// Pause between two checks of a starting or stopping server.
const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// Time limit for moving a new server into its control group.
const CGROUP_TIMEOUT: Duration = Duration::from_millis(20);
/// Time limit for killing remaining processes.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server that will be restarted waits for standbys that do not answer.
pub const STANDBY_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a primary that will be restarted waits for its archiver.
pub const ARCHIVE_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// With these words Postgres names the folder of its logging collector.
const COLLECTOR: &str = "Future log output will appear in directory \"";

/// Why the server could not be started, stopped or promoted.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A file could not be prepared.
    #[error("{what} could not be prepared: {cause}")]
    Prepare {
        /// The file.
        what: String,
        /// The cause.
        cause: io::Error,
    },
    /// The file for the server's output could not be opened.
    #[error("{} cannot be opened ({cause}): Postgres writes its log there, so this user must be able to write it", file.display())]
    Log {
        /// The file.
        file: PathBuf,
        /// The cause.
        cause: io::Error,
    },
    /// A tablespace or the WAL directory is missing or old.
    #[error(transparent)]
    Directory(#[from] UnusableDirectory),
    /// The program could not be started.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// Other processes of the instance exist or could not be checked.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The server ended during the start.
    #[error("Postgres exited during startup. Its log says:\n{log}")]
    Ended {
        /// End of the server's log.
        log: String,
    },
    /// The server does not accept connections yet. It is still starting.
    #[error("Postgres does not accept connections after {after:?}; it is still starting")]
    NotReady {
        /// The time limit.
        after: Duration,
    },
    /// A signal could not be sent.
    #[error("the postmaster could not be signalled: {0}")]
    Signal(io::Error),
    /// The leader lease has expired.
    #[error("the leader lease ran out before Postgres could be made writable")]
    TooLate,
    /// The server is still in recovery after a promotion request.
    #[error("Postgres is still in recovery {after:?} after it was told to promote")]
    NotPromoted {
        /// The time limit.
        after: Duration,
    },
}

/// The role in which a server is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartRole {
    /// A standby, with `standby.signal`. It is read-only until it is promoted.
    Standby,
    /// A primary, which accepts writes after recovery. Only for a leader that is started again.
    Primary,
    /// A restored backup. It recovers with its own settings and then accepts writes.
    Restored,
}

/// Takes write access from the group, and checks the tablespaces. Every server needs both before it starts, also a
/// single-user one.
///
/// # Errors
/// If a tablespace or the WAL directory is missing or old.
pub async fn prepare_directories(paths: &Paths) -> Result<(), UnusableDirectory> {
    let own = paths.clone();
    // Postgres reports permissions that stay wrong.
    let _ = run_blocking(move || files::remove_group_access(&own)).await;
    tablespaces::check(paths).await
}

/// Starts the server as a separate process, and returns as soon as the process exists. Users cannot
/// override the parameters in `command_line`, as in Patroni. `still_leader` is called just before the start,
/// because the lease may have expired (F50).
pub async fn start(
    paths: &Paths,
    stopped: Stopped,
    start: StartRole,
    command_line: &BTreeMap<String, String>,
    still_leader: impl FnOnce() -> bool,
) -> Result<Postmaster, RunError> {
    prepare_directories(paths).await?;
    let (prepare_paths, port) = (paths.clone(), command_line.get("port").cloned().unwrap_or_default());
    let log = run_blocking(move || prepare(&prepare_paths, start, &port).map(|()| open_log(&prepare_paths)))
        .await
        .map_err(|cause| prepare_error(&paths.data_dir, cause))??;
    let command_line = preload::add_to(paths, command_line).await;
    let mut program = Program::new(paths.program("postgres"))
        .args(paths.server_arguments(&paths.conf()))
        .args(command_line.iter().map(|(name, value)| format!("--{name}={value}")))
        .arg(STARTED)
        // The server changes to this directory anyway. Setting it now makes the process
        // recognisable at once.
        .in_dir(&paths.data_dir);
    let sync_paths = paths.clone();
    if run_blocking(move || Ok(syncs_at_once(&sync_paths))).await.unwrap_or_default() {
        program = program.arg(format!("--{SYNC_AT_ONCE}"));
    }
    let program = past_stale_pid_file(paths, program);
    if !still_leader() {
        return Err(RunError::TooLate);
    }
    drop(stopped);
    let from = log.metadata().map_or(0, |log| log.len());
    let pid = program.start_detached(log)?;
    let postmaster = Postmaster::open(pid).map_err(|_| RunError::Ended { log: log_tail(paths, from) })?;
    // If this is not permitted, the processes are killed one by one later.
    let _ =
        tokio::time::timeout(CGROUP_TIMEOUT, run_blocking(move || cgroup::move_into_own_cgroup(pid))).await;
    Ok(postmaster.logging_from(from))
}

/// Makes the server ignore a PID file that names a process of another program. Deleting such a file is
/// not safe, because a real server may replace it at the same time. No server replaces a damaged one.
pub fn past_stale_pid_file(paths: &Paths, program: Program) -> Program {
    process::remove_damaged_pid_file(paths);
    match process::stranger_in_pid_file(paths) {
        Some(other_process) => program.env("PG_GRANDPARENT_PID", other_process.to_string()),
        None => program,
    }
}

/// Makes Postgres sync the whole file system with one call before crash recovery. Syncing each file
/// takes seconds on a busy disk.
pub const SYNC_AT_ONCE: &str = "recovery_init_sync_method=syncfs";

/// Returns true if `SYNC_AT_ONCE` can be used: Postgres supports it, the kernel is 5.8 or later
/// (older ones do not report errors), and the operator has not set it.
pub fn syncs_at_once(paths: &Paths) -> bool {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let version = read(&paths.data_dir.join("PG_VERSION")).trim().parse::<u32>().unwrap_or_default();
    let kernel = read(Path::new("/proc/sys/kernel/osrelease"));
    let mut numbers = kernel.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse::<u32>().ok());
    let kernel = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    let is_set =
        [paths.conf(), paths.base_conf(), paths.data_dir.join("postgresql.auto.conf")].iter().any(|file| {
            read(file).lines().any(|line| line.trim_start().starts_with("recovery_init_sync_method"))
        });
    VersionFeature::SyncsAtOnce.of_major(version) && kernel >= (5, 8) && !is_set
}

fn prepare(paths: &Paths, start: StartRole, port: &str) -> io::Result<()> {
    let mode = files::mode_for(&paths.data_dir);
    match start {
        // A restore of the cluster keeps a note in this file.
        StartRole::Standby if paths.standby_signal().exists() => {}
        StartRole::Standby => files::write(&paths.standby_signal(), b"", mode)?,
        StartRole::Primary | StartRole::Restored => drop(files::remove(&paths.standby_signal())?),
    }
    if start != StartRole::Restored {
        files::remove(&paths.recovery_signal())?;
    }
    // Remove an old promotion request, so that it does not promote this server.
    files::remove(&paths.data_dir.join("promote"))?;
    promote::release_timelines(paths)?;
    note_places(paths);
    socket_lock::remove_own(paths, port);
    remove_stale_locks(&paths.data_dir)
}

fn open_log(paths: &Paths) -> Result<fs::File, RunError> {
    let opened = OpenOptions::new().create(true).append(true).mode(0o600).open(&paths.log);
    opened.map_err(|cause| RunError::Log { file: paths.log.clone(), cause })
}

/// Waits until the server accepts connections. Fails at once if it ends.
pub async fn wait_ready(paths: &Paths, postmaster: &Postmaster, deadline: Duration) -> Result<(), RunError> {
    let ready = async {
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        loop {
            ticker.tick().await;
            let status = PidFile::read(&paths.pid_file()).filter(|file| file.pid == postmaster.pid());
            if status.is_some_and(|file| file.status == "ready") {
                return;
            }
        }
    };
    tokio::select! {
        done = tokio::time::timeout(deadline, ready) => {
            done.map_err(|_| RunError::NotReady { after: deadline })
        }
        () = postmaster.exited() => Err(RunError::Ended { log: log_tail(paths, postmaster.log_from()) }),
    }
}

/// The shutdown mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Fast: ends sessions, writes a checkpoint, and sends all WAL to connected standbys.
    Fast,
    /// Like `Fast`, but does not wait for standbys that do not answer, or long for the archive. Both get
    /// the missing WAL after the restart.
    ForRestart,
    /// Like `Fast`, but does not wait for standbys that do not answer. The data are about to be replaced.
    ForRestore,
    /// Immediate: no checkpoint, so crash recovery is needed.
    Immediate,
}

/// The result of a shutdown.
#[derive(Debug)]
pub struct ShutdownResult {
    /// Proof that no process of the instance is left.
    pub proof: Stopped,
    /// Why the server was killed. `None` if it stopped cleanly. After a kill it needs crash
    /// recovery.
    pub killed: Option<&'static str>,
}

/// Tells the server to stop, and returns at once.
fn begin_stop(postmaster: &Postmaster, stop: ShutdownMode) -> Result<(), RunError> {
    let signal = match stop {
        ShutdownMode::Fast | ShutdownMode::ForRestart | ShutdownMode::ForRestore => Signal::INT,
        ShutdownMode::Immediate => Signal::QUIT,
    };
    match postmaster.signal(signal) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(RunError::Signal(error)),
        _ => Ok(()),
    }
}

/// Stops the server. If it takes longer than `time_limit` or the postmaster does not react, kills all
/// processes. Returns the proof that no process is left.
pub async fn stop(
    paths: &Paths,
    postmaster: &Postmaster,
    stop: ShutdownMode,
    time_limit: impl Into<ShutdownTimeout>,
) -> Result<ShutdownResult, RunError> {
    begin_stop(postmaster, stop)?;
    let killed = tokio::select! {
        () = postmaster.exited() => None,
        () = time_limit.into().end(paths) => Some("it did not stop in time"),
        () = wait_until_frozen(postmaster) => Some("a signal has stopped its postmaster (state T)"),
        () = ignores_shutdown(paths, postmaster, stop) => Some("its postmaster does not respond"),
        // The last checkpoint is written, so crash recovery is not needed.
        () = wait_for_standby_timeout(paths), if matches!(stop, ShutdownMode::ForRestart | ShutdownMode::ForRestore) => None,
        () = wait_for_archive_timeout(paths), if stop == ShutdownMode::ForRestart => None,
    };
    let proof = process::kill_all(paths, KILL_TIMEOUT).await?;
    Ok(ShutdownResult { proof, killed })
}

/// Returns when the postmaster is suspended by a signal, because it then ignores the shutdown.
async fn wait_until_frozen(postmaster: &Postmaster) {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    while !postmaster.is_frozen() {
        ticker.tick().await;
    }
}

/// Returns only if the postmaster does not react to the shutdown. It should first write `stopping` to
/// its PID file.
async fn ignores_shutdown(paths: &Paths, postmaster: &Postmaster, stop: ShutdownMode) {
    let time_limit = match stop {
        // After a kill, recovery takes longer, so give a busy host more time.
        ShutdownMode::Fast | ShutdownMode::ForRestart | ShutdownMode::ForRestore => Duration::from_secs(3),
        ShutdownMode::Immediate => Duration::from_millis(500),
    };
    let stopping = async {
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        loop {
            ticker.tick().await;
            let file = paths.pid_file();
            // Read it in another thread, because the disk may hang.
            let read = run_blocking(move || Ok(PidFile::read(&file))).await.ok().flatten();
            if read.is_some_and(|file| file.pid == postmaster.pid() && file.status == "stopping") {
                return;
            }
        }
    };
    if tokio::time::timeout(time_limit, stopping).await.is_ok() {
        std::future::pending::<()>().await;
    }
}

pub(super) fn prepare_error(file: &Path, cause: io::Error) -> RunError {
    RunError::Prepare { what: file.display().to_string(), cause }
}

/// Makes the server reload its configuration files.
pub fn reload(postmaster: &Postmaster) -> Result<(), RunError> {
    postmaster.signal(Signal::HUP).map_err(RunError::Signal)
}

/// Wakes the postmaster, so that it starts a WAL receiver that is due. It changes nothing else.
///
/// On a busy host, Postgres 15.18 sometimes starts the WAL receiver 15 s late, unless a client connects.
pub fn wake(postmaster: &Postmaster) -> Result<(), RunError> {
    postmaster.signal(Signal::CHILD).map_err(RunError::Signal)
}

/// Returns the last lines of the server's log after its first `from` bytes, which belong to earlier
/// starts. With `logging_collector`, the last lines of the collector's newest file follow.
pub fn log_tail(paths: &Paths, from: u64) -> String {
    let own = file_tail(&paths.log, from);
    let folder = own.rsplit_once(COLLECTOR).and_then(|(_, rest)| rest.split('"').next());
    match folder.and_then(|folder| newest_text_log(&paths.data_dir.join(folder))) {
        Some(file) => format!("{own}\nin {}:\n{}", file.display(), file_tail(&file, 0)),
        None => own,
    }
}

/// Returns the log file in this folder that was written last. Files in CSV or JSON are left out.
fn newest_text_log(folder: &Path) -> Option<PathBuf> {
    let files = fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path());
    let texts = files.filter(|file| file.extension().is_none_or(|end| end != "csv" && end != "json"));
    texts
        .filter_map(|file| Some((file.metadata().ok().filter(fs::Metadata::is_file)?.modified().ok()?, file)))
        .max()
        .map(|(_, file)| file)
}

fn file_tail(log: &Path, from: u64) -> String {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = fs::File::open(log)?;
        let length = file.metadata()?.len();
        // The log may have been truncated since.
        let from = if from > length { 0 } else { from };
        file.seek(SeekFrom::Start(length.saturating_sub(8 << 10).max(from)))?;
        let mut end = Vec::new();
        file.read_to_end(&mut end)?;
        Ok(end)
    };
    match read() {
        Ok(end) => matriarch_os::program::tail(&end),
        Err(error) => format!("({} could not be read: {error})", log.display()),
    }
}
