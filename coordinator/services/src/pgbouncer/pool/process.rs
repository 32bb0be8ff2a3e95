//! Finds, starts and stops the process of the pool. It outlives the daemon, and is known by its working directory.

use std::fs::{
    OpenOptions, {self},
};
use std::io::{
    ErrorKind, {self},
};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::PgBouncerVersion;
use matriarch_member::settings::Settings;
use matriarch_os::pidfd::Pidfd;
use matriarch_os::program::Program;
use matriarch_postgres::run_blocking;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};

/// The log of PgBouncer, in its directory.
pub const LOG: &str = "pgbouncer.log";
/// How long PgBouncer may finish its transactions before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The files that PgBouncer needs besides those of its sessions: for consoles, cancel requests and refused clients.
const SPARE_FILES: u64 = 128;

/// A running PgBouncer.
#[derive(Debug)]
pub struct PoolProcess {
    handle: Pidfd,
    pid: u32,
}

/// What `/proc` says about a PgBouncer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Condition {
    /// It can open no more files, so it accepts no connection.
    pub is_out_of_files: bool,
    /// An update has replaced its program.
    pub is_outdated: bool,
}

impl PoolProcess {
    /// Opens the process, and lets it have all files that this user may have. PgBouncer keeps the soft limit.
    fn open(pid: u32) -> io::Result<Self> {
        let (handle, maximum) = (Pidfd::open(pid)?, getrlimit(Resource::Nofile).maximum);
        if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
            // One that an earlier daemon has started may have a lower hard limit. It is replaced if it reaches that.
            let _ = prlimit(Some(pid), Resource::Nofile, Rlimit { current: maximum, maximum });
        }
        Ok(Self { handle, pid })
    }

    /// Returns when it has ended.
    pub async fn exited(&self) {
        self.handle.exited().await;
    }

    /// Lets it finish its transactions and exit, and kills it if that takes too long.
    pub async fn end(&self) {
        if !self.ends_by(Signal::INT).await {
            self.kill().await;
        }
    }

    /// Ends it at once. PgBouncer has no other way to close its port.
    pub async fn kill(&self) {
        self.ends_by(Signal::KILL).await;
    }

    async fn ends_by(&self, signal: Signal) -> bool {
        self.handle.signal(signal).is_err() || tokio::time::timeout(STOP_TIMEOUT, self.exited()).await.is_ok()
    }

    /// Reads its condition. What cannot be read counts as good.
    pub async fn condition(&self) -> Condition {
        let dir = PathBuf::from(format!("/proc/{}", self.pid));
        let read = run_blocking(move || {
            let limits = fs::read_to_string(dir.join("limits"))?;
            let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
            let limit = line.and_then(|line| line.split_whitespace().next()?.parse::<usize>().ok());
            let is_deleted = fs::read_link(dir.join("exe"))?.to_string_lossy().ends_with(" (deleted)");
            Ok(Condition {
                is_out_of_files: fs::read_dir(dir.join("fd"))?.count() >= limit.unwrap_or(usize::MAX),
                is_outdated: is_deleted && program().is_some(),
            })
        });
        read.await.unwrap_or_default()
    }
}

/// Returns for how many clients PgBouncer has files. Each session needs two.
pub fn most_clients() -> i64 {
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    i64::try_from(files.saturating_sub(SPARE_FILES) / 2).unwrap_or(i64::MAX).max(1)
}

/// Why the pool does not run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct Obstacle {
    /// One sentence.
    pub cause: String,
    /// What the operator can do.
    pub way_out: &'static str,
}

/// Returns the directory of the pool's files.
pub fn directory(settings: &Settings) -> PathBuf {
    settings.paths.beside(".pgbouncer")
}

/// Returns the path of PgBouncer, if it is installed. Debian has it outside the `PATH` of ordinary users.
pub fn program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut all = std::env::split_paths(&path).chain(["/usr/sbin".into()]).map(|dir| dir.join("pgbouncer"));
    all.find(|file| file.is_absolute() && file.is_file())
}

/// Returns what keeps a pool from starting on this port, if none runs. Blocking.
pub fn obstacle(settings: &Settings, port: u16) -> Option<Obstacle> {
    if program().is_none() {
        let way_out = matriarch_config::advice(
            "install the package pgbouncer, or set pgbouncer.port to 0",
            "use an image with PgBouncer, or set pool.enabled to false",
        );
        let cause = format!("PgBouncer is not installed, so port {port} does not lead to the primary");
        return Some(Obstacle { cause, way_out });
    }
    let own = &settings.node.postgresql.connect_address.host;
    let is_taken =
        TcpListener::bind((own.as_str(), port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    (is_taken && find(&directory(settings)).is_none()).then(|| Obstacle {
        cause: format!("another program uses {}", matriarch_member::settings::shown(own, port)),
        way_out: "stop it, or choose another pgbouncer.port",
    })
}

/// Returns the process ID of the PgBouncer that works in this directory. Blocking.
pub fn find(dir: &Path) -> Option<u32> {
    let dir = dir.canonicalize().ok()?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let is_pool = fs::read_link(process.path().join("cwd")).ok()? == dir
            && fs::read_to_string(process.path().join("comm")).ok()?.trim_end() == "pgbouncer";
        is_pool.then_some(pid)
    })
}

/// Returns the running pool of this member, if there is one.
pub async fn adopt(settings: &Settings) -> Option<PoolProcess> {
    let dir = directory(settings);
    PoolProcess::open(run_blocking(move || Ok(find(&dir))).await.ok()??).ok()
}

/// Returns the version of the installed PgBouncer.
pub async fn installed_version() -> Option<PgBouncerVersion> {
    let printed = Program::new(program()?).arg("--version").succeed(STOP_TIMEOUT).await.ok()?;
    PgBouncerVersion::parse(&printed.text())
}

/// Starts PgBouncer with this file of its directory.
pub async fn start(dir: &Path, file: &str) -> anyhow::Result<PoolProcess> {
    let log = dir.join(LOG);
    let log =
        run_blocking(move || OpenOptions::new().create(true).append(true).mode(0o600).open(log)).await?;
    let program = Program::new(program().context("PgBouncer is not installed")?);
    Ok(PoolProcess::open(program.arg(dir.join(file)).in_dir(dir).start_detached(log)?)?)
}

/// Returns the last line of the log, without its time. If that is fatal, the line before it may have the cause.
pub async fn last_words(dir: &Path) -> String {
    let log = dir.join(LOG);
    let text = run_blocking(move || fs::read(log)).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let mut lines = text.lines().rev().map(|line| line.split_once("] ").map_or(line, |(_, words)| words));
    match (lines.next().unwrap_or_default(), lines.next()) {
        (last, Some(cause)) if last.starts_with("FATAL") && !cause.starts_with("LOG") => {
            format!("{cause}; {last}")
        }
        (last, _) => last.to_owned(),
    }
}
