//! Finds, starts and stops the process of the pool. It outlives the daemon, and is known by its working directory.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::PgBouncerVersion;
use matriarch_os::pidfd::Pidfd;
use matriarch_os::program::Program;
use matriarch_postgres::run_blocking;
use rustix::process::Signal;

use crate::settings::Settings;

/// The log of PgBouncer, in its directory.
pub const LOG: &str = "pgbouncer.log";
/// How long PgBouncer may finish its transactions before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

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
        return Some(Obstacle { cause: "PgBouncer is not installed".to_owned(), way_out });
    }
    let own = &settings.node.postgresql.connect_address.host;
    let is_taken =
        TcpListener::bind((own.as_str(), port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    (is_taken && find(&directory(settings)).is_none()).then(|| Obstacle {
        cause: format!("another program uses {}", crate::settings::shown(own, port)),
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
pub async fn adopt(settings: &Settings) -> Option<Pidfd> {
    let dir = directory(settings);
    Pidfd::open(run_blocking(move || Ok(find(&dir))).await.ok()??).ok()
}

/// Returns the version of the installed PgBouncer.
pub async fn installed_version() -> Option<PgBouncerVersion> {
    let printed = Program::new(program()?).arg("--version").succeed(STOP_TIMEOUT).await.ok()?;
    PgBouncerVersion::parse(&printed.text())
}

/// Starts PgBouncer with this file of its directory.
pub async fn start(dir: &Path, file: &str) -> anyhow::Result<Pidfd> {
    let log = dir.join(LOG);
    let log =
        run_blocking(move || OpenOptions::new().create(true).append(true).mode(0o600).open(log)).await?;
    let program = Program::new(program().context("PgBouncer is not installed")?);
    Ok(Pidfd::open(program.arg(dir.join(file)).in_dir(dir).start_detached(log)?)?)
}

/// Lets PgBouncer finish its transactions and exit, and kills it if that takes too long.
pub async fn end(process: &Pidfd) {
    for signal in [Signal::INT, Signal::KILL] {
        if process.signal(signal).is_err()
            || tokio::time::timeout(STOP_TIMEOUT, process.exited()).await.is_ok()
        {
            return;
        }
    }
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
