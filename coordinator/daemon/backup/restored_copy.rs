//! Restores the cluster up to a point in time into a directory of its own, beside the data
//! directory, and starts a read-only server there. So people can copy a dropped table back, while
//! the cluster serves its clients. Only the server's own user can connect.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::backups::{BackupCatalog, RestoredCopy};
use config::BackupConfig;
use rustix::process::Signal;
use tokio::sync::{oneshot, watch};

use super::pgbackrest::PgBackRest;
use super::{change, now};
use crate::data_dir::free_space;
use crate::jobs::point_in_time::{copy as copy_of, note};
use crate::os::program::Program;
use crate::postgres::process::{self, FoundProcesses};
use crate::postgres::query::{PostgresSession, SessionTimeouts};
use crate::postgres::{ConnectTarget, Paths, controldata, files, off_loop};
use crate::settings::{Settings, login};

/// How long the server runs, at most. Then the copy is removed.
const LIMIT: Duration = Duration::from_secs(12 * 3600);
/// Time to wait for processes of the copy to end.
const STOP: Duration = Duration::from_secs(30);
/// Time limit for reading the size of all databases.
const SIZE: Duration = Duration::from_secs(60);
/// Time between two looks at the recovery.
const GLANCE: Duration = Duration::from_millis(250);
/// Port in the name of the socket.
const PORT: u16 = 5432;
const CONF: &str = "matriarch.copy.conf";
const HBA: &str = "matriarch.copy.hba.conf";

/// Restores up to `target`, serves the copy until `end` or the time limit, and removes it.
pub(super) async fn run(
    settings: Arc<Settings>,
    backup: BackupConfig,
    target: String,
    state: watch::Sender<Arc<BackupCatalog>>,
    end: oneshot::Receiver<CopyStopped>,
) {
    let there = copy_of(&settings);
    let copy = RestoredCopy { target: target.clone(), since: now(), ..RestoredCopy::default() };
    let served = async {
        set(&state, &there, copy.clone()).await?;
        restore(&settings, &backup, &target, &there, &state).await?;
        serve(&settings, &there, copy, &state).await
    };
    if let Some(ended) = until_end(&there, served, end, &state).await {
        end_copy(&there, &target, ended, &state).await;
    }
}

/// The channel that says when the server of the copy has stopped, so that another part of the daemon
/// can take the copy.
pub(super) type CopyStopped = watch::Sender<bool>;

/// Serves the copy until it ends. Returns `None` if another part takes it.
async fn until_end(
    there: &Paths,
    served: impl Future<Output = anyhow::Result<()>>,
    end: oneshot::Receiver<CopyStopped>,
    state: &watch::Sender<Arc<BackupCatalog>>,
) -> Option<anyhow::Result<()>> {
    tokio::pin!(served);
    tokio::select! {
        served = &mut served => Some(served),
        taker = end => {
            // `served` still holds the server, which is killed if this does not stop it.
            let stopped = stop(there).await;
            if let (Ok(taker), Ok(())) = (taker, &stopped) {
                change(state, |state| state.copy = None);
                taker.send_replace(true);
                return None;
            }
            Some(stopped)
        }
    }
}

/// Serves the copy that an earlier daemon has left. If it was not complete, only lists it.
pub(super) async fn take_over(
    settings: Arc<Settings>,
    state: watch::Sender<Arc<BackupCatalog>>,
    end: oneshot::Receiver<CopyStopped>,
) {
    let there = copy_of(&settings);
    let file = note(&there);
    let copy = match off_loop(move || std::fs::read(&file)).await {
        Ok(text) => serde_json::from_slice(&text).unwrap_or_default(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => RestoredCopy { problem: error.to_string(), ..RestoredCopy::default() },
    };
    if copy.socket.is_none() {
        let problem = "the daemon ended before this copy was complete: run matriarchctl backup discard";
        let copy = RestoredCopy { problem: problem.to_owned(), is_left: true, ..copy };
        return change(&state, |state| state.copy = Some(copy));
    }
    let left = copy.clone();
    let served = async {
        // The server may have outlived its daemon.
        stop(&there).await?;
        serve(&settings, &there, copy, &state).await
    };
    match until_end(&there, served, end, &state).await {
        Some(Err(error)) => {
            let problem = format!("it cannot be served again: {error:#}");
            tracing::error!("the copy of {}: {problem}", left.target);
            let left = RestoredCopy { problem, is_left: true, socket: None, ..left };
            change(&state, |state| state.copy = Some(left));
        }
        Some(ended) => end_copy(&there, &left.target, ended, &state).await,
        None => {}
    }
}

/// Removes the copy of an earlier daemon.
pub(super) async fn discard(settings: Arc<Settings>, state: watch::Sender<Arc<BackupCatalog>>) {
    end_copy(&copy_of(&settings), "an earlier state", Ok(()), &state).await;
}

/// Removes the copy, and says why it could not be served.
async fn end_copy(
    there: &Paths,
    target: &str,
    served: anyhow::Result<()>,
    state: &watch::Sender<Arc<BackupCatalog>>,
) {
    let removed = remove(there).await;
    let is_left = removed.is_err();
    let problem = served.and(removed).err().map(|error| format!("{error:#}"));
    if let Some(why) = &problem {
        tracing::error!("the copy of {target} is not served: {why}");
    }
    change(state, |state| {
        let target = target.to_owned();
        state.copy = problem.map(|problem| RestoredCopy {
            target,
            since: now(),
            problem,
            is_left,
            ..RestoredCopy::default()
        });
    });
}

/// Publishes what the copy is, and writes it beside the copy for the next daemon.
async fn set(
    state: &watch::Sender<Arc<BackupCatalog>>,
    there: &Paths,
    copy: RestoredCopy,
) -> anyhow::Result<()> {
    let (file, text) = (note(there), serde_json::to_vec(&copy)?);
    change(state, |state| state.copy = Some(copy));
    off_loop(move || files::write(&file, &text, 0o600)).await.context("writing the note about the copy")
}

/// Restores the files, and writes the settings of the copy.
async fn restore(
    settings: &Settings,
    backup: &BackupConfig,
    target: &str,
    there: &Paths,
    state: &watch::Sender<Arc<BackupCatalog>>,
) -> anyhow::Result<()> {
    let tool = PgBackRest::prepare(settings, backup).await?;
    has_room(settings, there, state).await?;
    if let Err(error) = archive_now(settings, &tool).await {
        tracing::warn!("the newest WAL is not in the archive: {error:#}");
    }
    let options = recovery_target(target);
    tool.restore(&there.data_dir, options.kind, target).await?;
    let limits = controldata::read(there).await?.limits;
    let recovery = [(options.parameter, target.to_owned()), tool.restore_command()];
    let conf = conf(there, &socket(there), &limits, &recovery);
    let files = there.clone();
    off_loop(move || {
        files::write(&files.data_dir.join(CONF), conf.as_bytes(), 0o600)?;
        // The server reads this file last, so its settings would win.
        files::write(&files.data_dir.join("postgresql.auto.conf"), b"", 0o600)?;
        // Only this user can enter the directory of the socket.
        files::write(&files.data_dir.join(HBA), b"local all all trust\n", 0o600)
    })
    .await
    .context("writing the settings of the copy")
}

/// Archives the WAL up to now. The recovery must see a commit after its target to stop there.
async fn archive_now(settings: &Settings, tool: &PgBackRest) -> anyhow::Result<()> {
    let session = PostgresSession::open(&settings.local(), SessionTimeouts::default()).await?;
    session.simple("SELECT pg_catalog.txid_current()").await?;
    tool.check().await
}

/// The directory of the socket.
fn socket(there: &Paths) -> PathBuf {
    there.data_dir.parent().unwrap_or(&there.data_dir).to_owned()
}

/// Runs the server of the copy until the time limit.
async fn serve(
    settings: &Settings,
    there: &Paths,
    copy: RestoredCopy,
    state: &watch::Sender<Arc<BackupCatalog>>,
) -> anyhow::Result<()> {
    let left = LIMIT.saturating_sub(Duration::from_secs(now().saturating_sub(copy.since)));
    let server = Program::new(there.program("postgres"))
        .args(there.server_arguments(&there.data_dir.join(CONF)))
        .in_dir(&there.data_dir)
        // For restore_command: pgBackRest compares the working directory with this path.
        .env("PGBACKREST_PG1_PATH", there.data_dir.clone())
        .in_c_locale()
        .run(left);
    tokio::pin!(server);
    let postgresql = &settings.node.postgresql;
    let login = login(&postgresql.superuser);
    let user = login.user.clone();
    let host = socket(there).display().to_string();
    let address = ConnectTarget { host, port: PORT, database: postgresql.database.clone(), login };
    tokio::select! {
        ended = &mut server => {
            // Postgres ends if the archive has no WAL up to the target.
            anyhow::bail!("the copy did not reach {}. Its server said: {}", copy.target, ended?.tail())
        }
        reached = reached(&address) => {
            tracing::info!("a copy of {} can be read: psql -h {} -U {user}", copy.target, address.host);
            let reached = reached.or(copy.reached);
            set(state, there, RestoredCopy { socket: Some(address.host), user, reached, ..copy }).await?;
        }
    }
    match server.await {
        Ok(ended) => anyhow::bail!("the server of the copy has ended: {}", ended.tail()),
        // The time is over.
        Err(_) => Ok(()),
    }
}

/// Waits until the server was promoted at the target. Returns the time of the last replayed commit.
async fn reached(address: &ConnectTarget) -> Option<String> {
    let sql = "SELECT NOT pg_catalog.pg_is_in_recovery(), pg_catalog.pg_last_xact_replay_timestamp()";
    loop {
        if let Ok(session) = PostgresSession::open(address, SessionTimeouts::default()).await
            && let Ok(rows) = session.simple(sql).await
            && let Some([Some(stopped), at]) = rows.first().map(Vec::as_slice)
            && stopped == "t"
        {
            return at.clone();
        }
        tokio::time::sleep(GLANCE).await;
    }
}

/// Checks the free space before anything is copied.
async fn has_room(
    settings: &Settings,
    there: &Paths,
    state: &watch::Sender<Arc<BackupCatalog>>,
) -> anyhow::Result<()> {
    let size = state.borrow().backups.iter().map(|entry| entry.size).max();
    let size = size.context("there is no backup yet: run matriarchctl backup run")?;
    // The copy grows while it replays the WAL since the backup, at most to about the present size.
    let present = size_now(settings).await.unwrap_or_else(|error| {
        tracing::warn!("the size of the databases is not known, only that of the backup: {error:#}");
        size
    });
    let needed = size.max(present).saturating_add(settings.postgres.matriarch.min_free_space);
    let at = there.data_dir.clone();
    let free = off_loop(move || free_space(&at)).await?;
    ensure!(free >= needed, "the copy needs {needed} bytes, and {free} are free: nothing was touched");
    Ok(())
}

/// Returns the size of all databases, in bytes.
async fn size_now(settings: &Settings) -> anyhow::Result<u64> {
    // Postgres looks at each file.
    let terms = SessionTimeouts { deadline: SIZE, statement_timeout: SIZE };
    let session = PostgresSession::open(&settings.local(), terms).await?;
    let sql = "SELECT pg_catalog.sum(pg_catalog.pg_database_size(oid))::int8 FROM pg_catalog.pg_database";
    let rows = session.simple(sql).await?;
    let size = rows.first().and_then(|row| row.first()?.as_deref());
    size.context("Postgres gave no answer")?.parse().context("the answer is no number")
}

/// Stops the server of the copy.
async fn stop(there: &Paths) -> anyhow::Result<()> {
    if let FoundProcesses::Running(postmaster) = process::find(there)? {
        // A regular stop leaves no shared memory.
        postmaster.signal(Signal::INT)?;
        let _ = tokio::time::timeout(STOP, postmaster.exited()).await;
    }
    process::kill_all(there, STOP).await?;
    // A killed server leaves these files. The next one may take another process for it.
    for left in [there.pid_file(), socket(there).join(format!(".s.PGSQL.{PORT}.lock"))] {
        files::remove(&left)?;
    }
    Ok(())
}

/// Stops the server of the copy, and removes the copy.
async fn remove(there: &Paths) -> anyhow::Result<()> {
    stop(there).await?;
    let (path, note) = (there.data_dir.clone(), note(there));
    off_loop(move || {
        remove_directory(&path.with_extension("tablespaces"))?;
        remove_directory(&path)?;
        match std::fs::remove_file(&note) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    })
    .await
    .context("removing the copy")
}

#[allow(
    clippy::disallowed_methods,
    reason = "a copy from the backup, in a folder that only this module uses"
)]
fn remove_directory(path: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The kind of a target, for pgBackRest and for Postgres.
struct RecoveryTarget {
    kind: &'static str,
    parameter: &'static str,
}

/// A position such as `0/3000060` is an LSN, everything else a time.
fn recovery_target(target: &str) -> RecoveryTarget {
    let is_hex = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    match target.split_once('/') {
        Some((high, low)) if is_hex(high) && is_hex(low) => {
            RecoveryTarget { kind: "lsn", parameter: "recovery_target_lsn" }
        }
        _ => RecoveryTarget { kind: "time", parameter: "recovery_target_time" },
    }
}

/// The settings of the copy. Those of the real server are not used, except the limits that a standby
/// needs.
fn conf(
    there: &Paths,
    socket: &Path,
    limits: &BTreeMap<&'static str, i64>,
    recovery: &[(&'static str, String)],
) -> String {
    let path = |path: PathBuf| path.display().to_string();
    let texts = [
        ("listen_addresses", String::new()),
        ("unix_socket_directories", path(socket.to_owned())),
        ("hba_file", path(there.data_dir.join(HBA))),
        // In a pause, the table would stay locked by the DROP that has begun and not committed.
        ("recovery_target_action", "promote".to_owned()),
        ("default_transaction_read_only", "on".to_owned()),
        // Files that are not archived wait until the copy replaces the data of the cluster.
        ("archive_command", String::new()),
    ];
    let mut lines: Vec<String> = texts
        .iter()
        .chain(recovery)
        .map(|(name, value)| format!("{name} = '{}'", value.replace('\\', "\\\\").replace('\'', "''")))
        .collect();
    let plain = ["hot_standby = on", "archive_mode = on", "shared_buffers = 64MB", "logging_collector = off"];
    lines.extend(plain.map(str::to_owned));
    lines.push(format!("port = {PORT}"));
    lines.extend(limits.iter().map(|(name, value)| format!("{name} = {value}")));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_time_or_a_position() {
        assert_eq!(recovery_target("0/3000060").kind, "lsn");
        assert_eq!(recovery_target("2026-12-24 17:45:00+01").parameter, "recovery_target_time");
    }
}
