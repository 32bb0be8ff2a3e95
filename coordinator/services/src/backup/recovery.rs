//! Runs the server of a copy up to its target, and follows its log: how far it is, why it stands, why it has ended.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_dcs::{Lsn, Moment};
use matriarch_member::settings::Settings;
use matriarch_member::settings::sandbox::scratch_reach;
use matriarch_os::confinement::{
    Reach, {self},
};
use matriarch_os::program::{CommandError, Output, Program};
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::{controldata, files, run_blocking, waldump};
use rustix::process::Signal;
use tokio::sync::watch;

use super::archiver::LONG_TIMEOUTS;
use super::scratch::{CONF, CopyTablespace, NEWER_BACKUP, ScratchServer};
use super::tool::SHORT_TIMEOUT;

/// A recovery has replayed all WAL, and has not reached its target.
#[derive(Debug, thiserror::Error)]
#[error("the WAL in the archive ends in the segment {last}, or the next segment is missing ({fatal})")]
pub(super) struct EndOfArchive {
    last: String,
    fatal: String,
}

/// Time limit for the server. Its callers have shorter ones.
const MAX_RUN_TIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// After this time without a new segment, the operator is told.
const STAND_TIME: Duration = Duration::from_secs(10);
/// After this time without a line in the log, the recovery has failed. One WAL record can copy a whole database.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often a recovery is started, at most. Each start has one more tablespace, or a higher limit.
const MAX_STARTS: usize = 20;

/// The server of a copy. Dropping it kills the server.
pub(super) type RunningCopy = Pin<Box<dyn Future<Output = Result<Output, CommandError>> + Send>>;

/// What the log of the server has said.
#[derive(Debug, Clone, Default)]
struct ServerLog {
    /// The last segment from the archive.
    segment: Option<String>,
    last_line: String,
    /// How many lines it has.
    lines: u64,
    is_ready: bool,
    /// The start of the next line.
    rest: Vec<u8>,
}

impl ServerLog {
    fn add(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.rest.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                self.last_line = String::from_utf8_lossy(&std::mem::take(&mut self.rest)).trim().to_owned();
                self.lines += 1;
                self.is_ready |= self.last_line.contains("database system is ready to accept connections");
                self.segment = restored_segment(&self.last_line).or(self.segment.take());
            }
        }
    }
}

fn restored_segment(line: &str) -> Option<String> {
    let name = line.split_once("restored log file \"")?.1.split_once('"')?.0;
    (!name.contains('.')).then(|| name.to_owned())
}

/// Recovers the copy up to its target, and starts its server for queries. Returns it, with the time of the last
/// replayed commit. `progress` receives the position, and why it stands.
///
/// Only the recovery needs the repository and its keys. Queries may call the functions of any user, so they get a new
/// server that reaches nothing.
///
/// # Errors
/// If the target is not reached. The text says why.
pub(super) async fn recover(
    settings: &Settings,
    server: &ScratchServer,
    progress: impl FnMut(Option<Lsn>, Option<String>),
) -> anyhow::Result<(RunningCopy, Option<String>)> {
    let promoted = start(server, Reach::Everything, progress).await?;
    let session = PostgresSession::open(&server.address, LONG_TIMEOUTS).await?;
    let reached = session.simple("SELECT pg_last_xact_replay_timestamp()").await?;
    drop(session);
    if let Some(postmaster) = server.postmaster().await? {
        postmaster.signal(Signal::INT)?;
    }
    // Its shutdown checkpoint writes what the recovery has changed.
    let ended = tokio::time::timeout(SILENCE_TIMEOUT, promoted).await.context("the copy did not stop")??;
    ensure!(ended.code == Some(0), "the copy did not stop cleanly: {}", ended.tail());
    let settings = settings.clone();
    let reach = run_blocking(move || scratch_reach(&settings, false)).await?;
    let running = start(server, reach, |_, _| ()).await?;
    Ok((running, reached.into_iter().flatten().flatten().next()))
}

/// Starts the server, and waits until it takes connections.
pub(super) async fn start(
    server: &ScratchServer,
    reach: Reach,
    mut progress: impl FnMut(Option<Lsn>, Option<String>),
) -> anyhow::Result<RunningCopy> {
    let segment_size = controldata::read(&server.paths).await?.wal_segment_size.max(1);
    for _ in 0..MAX_STARTS {
        let (late, unmounted) = late_tablespaces(server).await?;
        let (log, lines) = watch::channel(ServerLog::default());
        let program = server.server(&late, reach.clone());
        let mut running: RunningCopy =
            Box::pin(program.watch(MAX_RUN_TIME, move |bytes| log.send_modify(|log| log.add(bytes))));
        let log = tokio::select! {
            ended = &mut running => ended?.errors(),
            ready = wait_until_ready(lines, segment_size, &mut progress) => return ready.map(|()| running),
        };
        if let Some(why) = unmounted.filter(|_| log.contains("pg_tblspc")) {
            bail!(why);
        }
        ensure!(repair(server, &log).await?, cause_in_log(&log));
    }
    bail!("the recovery has not finished after {MAX_STARTS} starts: {NEWER_BACKUP}")
}

/// Returns the tablespaces that were created after the backup. If they cannot be mounted, returns none, and the error
/// for a recovery that reaches their data. Landlock stops it there.
async fn late_tablespaces(server: &ScratchServer) -> anyhow::Result<(Vec<CopyTablespace>, Option<String>)> {
    let owned = server.clone();
    let mut late = run_blocking(move || owned.tablespace_list()).await?;
    late.retain(|tablespace| tablespace.is_late);
    for CopyTablespace { directory, place, .. } in &late {
        let mounted =
            Program::new("true").mounting(directory.clone(), place.clone()).succeed(SHORT_TIMEOUT).await;
        let why = match mounted {
            Ok(_) => continue,
            Err(CommandError::Start { cause, .. }) if cause.kind() == std::io::ErrorKind::NotFound => {
                "its directory is gone: create it again, empty".to_owned()
            }
            Err(_) => {
                format!("the copy needs a user namespace for it, which this host forbids: {NEWER_BACKUP}")
            }
        };
        let why = format!("the tablespace in {} was created after the backup, and {why}", place.display());
        ensure!(confinement::is_available() && place.is_dir(), why);
        return Ok((Vec::new(), Some(why)));
    }
    Ok((late, None))
}

/// Waits until the server takes connections. It does so only after its promotion.
async fn wait_until_ready(
    mut log: watch::Receiver<ServerLog>,
    segment_size: u64,
    progress: &mut impl FnMut(Option<Lsn>, Option<String>),
) -> anyhow::Result<()> {
    let (mut last, mut segment_at, mut line_at) = (ServerLog::default(), Moment::now(), Moment::now());
    loop {
        let ready = async { log.wait_for(|log| log.is_ready).await.is_ok() };
        match tokio::time::timeout(Duration::from_secs(1), ready).await {
            Ok(true) => return Ok(()),
            // The server has ended, and its result says why.
            Ok(false) => std::future::pending().await,
            Err(_) => {}
        }
        let (present, now) = (log.borrow().clone(), Moment::now());
        segment_at = if present.segment == last.segment { segment_at } else { now };
        line_at = if present.lines == last.lines { line_at } else { now };
        last = present;
        let message =
            last.last_line.split_once("LOG:").map_or(last.last_line.as_str(), |(_, text)| text.trim());
        let stands =
            format!("Postgres is waiting for the archive or the disk; its last message was: {message}");
        ensure!(
            now.since(line_at) < SILENCE_TIMEOUT,
            "the recovery has made no progress for an hour: {stands}"
        );
        let number = last.segment.as_ref().and_then(|name| waldump::segment_number(name, segment_size));
        progress(
            number.map(|number| Lsn(number * segment_size)),
            (now.since(segment_at) >= STAND_TIME).then_some(stands),
        );
    }
}

/// Gives the copy what its recovery has lacked: a tablespace or a limit that the cluster had only for a while. Returns
/// false if the recovery has ended for another reason.
async fn repair(server: &ScratchServer, log: &str) -> anyhow::Result<bool> {
    if log.contains("max_prepared_transactions") {
        let limits = controldata::read(&server.paths).await?.limits;
        let line = format!(
            "max_prepared_transactions = {}\n",
            limits.get("max_prepared_transactions").unwrap_or(&0)
        );
        let conf = server.paths.data_dir.join(CONF);
        let raised = run_blocking(move || {
            let text = std::fs::read_to_string(&conf)?;
            let is_new = !text.ends_with(&line);
            files::write(&conf, (text + &line).as_bytes(), 0o600).map(|()| is_new)
        });
        return raised.await.context("raising max_prepared_transactions");
    }
    let (server, named) = (server.clone(), tablespace_in_log(log));
    let added = run_blocking(move || match named.or(server.foreign_tablespace()?) {
        Some(place) => server.add_late_tablespace(&place),
        None => Ok(false),
    });
    added.await.context("adding a tablespace to the copy")
}

/// Returns the place in the record of `CREATE TABLESPACE`, if its replay has failed.
fn tablespace_in_log(log: &str) -> Option<PathBuf> {
    let record = log.lines().find_map(|line| line.split_once("Tablespace/CREATE: "))?.1;
    Some(Path::new(record.split_once('"')?.1.rsplit_once('"')?.0).to_owned())
}

/// Says why a recovery has ended, from the log of its server.
fn cause_in_log(log: &str) -> anyhow::Error {
    let after = |words: &str| log.lines().rev().find_map(|line| Some(line.split_once(words)?.1.trim()));
    let last = log.lines().filter_map(restored_segment).max();
    let is_refusal = |line: &&str| line.contains("the database system is");
    let fatal =
        |line: &str| Some(line.split_once("FATAL:").or(line.split_once("PANIC:"))?.1.trim().to_owned());
    let fatal = log.lines().filter(|line| !is_refusal(line)).find_map(fatal);
    let fatal = fatal.unwrap_or_else(|| matriarch_os::program::tail(log.as_bytes()));
    anyhow::Error::msg(match (after("ERROR:"), last) {
        (Some(tool), _) => format!("{fatal} ({})", matriarch_config::private_text::mark(tool)),
        (None, Some(last))
            if fatal.contains("recovery ended before") || fatal.contains("WAL ends before") =>
        {
            return EndOfArchive { last: last.to_owned(), fatal }.into();
        }
        (None, None) => format!(
            "the archive lacks the first WAL segment of the backup, or Postgres cannot start ({fatal})"
        ),
        (None, Some(last)) => format!("{fatal}, in the segment {last}"),
    })
}
