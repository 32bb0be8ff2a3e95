//! Restores the cluster to another time. On the leader, a copy that was restored from a backup takes
//! the place of the data directory, or the data from before the last restore come back. The server
//! then starts as a standby, and the main loop promotes it to a new timeline. The other members follow
//! it. What was in use stays in the quarantine.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::audit::AuditEvent;
use coordinator::{RemovalReason, StopMode};
use dcs::Lsn;
use tokio::sync::watch;

use crate::data_dir;
use crate::data_dir::{LockAttempt, restore};
use crate::jobs::initdb_clone::{KILL, PATIENCE, leadership, request, turn, with_cluster_lock};
use crate::jobs::purge::folder;
use crate::jobs::{JobContext, JobEffect, evidence, start_stop};
use crate::postgres::{Paths, controldata, files, off_loop, paths, process};
use crate::settings::Settings;

/// Time to wait for the server of the copy to stop.
const STOP: Duration = Duration::from_secs(60);

/// What takes the place of the data directory.
#[derive(Debug)]
pub enum Replacement {
    /// The copy that was restored from a backup. The channel says when its server has stopped.
    Copy(watch::Receiver<bool>),
    /// The data from before the last restore.
    Former,
}

/// The directory of the copy that was restored from a backup.
pub fn copy(settings: &Settings) -> Paths {
    let folder = config::pgbackrest_file(&settings.paths.data_dir).with_file_name("copy");
    Paths { data_dir: folder, config_dir: None, ..settings.paths.clone() }
}

/// The file that says what the copy is. It exists as long as the copy.
pub fn note(copy: &Paths) -> PathBuf {
    copy.data_dir.with_extension("json")
}

/// The file with the name of the quarantine entry that has the data from before the last restore.
fn former(settings: &Settings) -> PathBuf {
    config::pgbackrest_file(&settings.paths.data_dir).with_file_name("former")
}

/// Replaces the data directory, and starts the server as a standby.
///
/// # Errors
/// Fails if a check refuses. If Postgres was stopped for that, the main loop starts it again with the
/// old data.
pub async fn replace(
    context: &JobContext,
    with: &Replacement,
    timeout: Option<Duration>,
) -> anyhow::Result<JobEffect> {
    let turn = turn(context, "restoring the cluster to another time", PATIENCE).await?;
    let aside = with_cluster_lock(context, Some(&turn), exchange(context, with, &turn)).await?;
    tracing::warn!(
        "the cluster goes on from other data; what was in use until now is whole in {}",
        aside.display()
    );
    let stopped = process::kill_all(&context.settings.paths, KILL).await?;
    start_stop::start_standby_from(context, stopped, None, timeout, false).await
}

async fn exchange(context: &JobContext, with: &Replacement, turn: &LockAttempt) -> anyhow::Result<PathBuf> {
    let settings = &context.settings;
    let me = &settings.node.name;
    let asked = async || {
        let mut asked = request(context, RemovalReason::PointInTime, Some(leadership(context, me).await?))?;
        (asked.turn, asked.space) = (Some(turn.clone()), Some(evidence::no_copy(context)));
        anyhow::Ok(asked)
    };
    let (paths, first) = (settings.paths.clone(), asked().await?);
    let cluster = first.leadership.as_ref().and_then(|found| found.cluster);
    off_loop(move || data_dir::check_without_stopping(&paths, &first).map_err(std::io::Error::other)).await?;
    let entry = match with {
        Replacement::Copy(stopped) => admit(context, stopped.clone()).await?,
        Replacement::Former => {
            let file = former(settings);
            let name = off_loop(move || std::fs::read_to_string(&file)).await;
            let name = name.context("this member has no data from before a restore")?;
            folder(context, name.trim())?
        }
    };
    let (paths, there) = (settings.paths.clone(), entry.clone());
    off_loop(move || {
        restore::check(&paths, &there, cluster).map_err(std::io::Error::other)?;
        // Whatever happens now, this directory never starts as a second primary.
        let signal = data_dir::purge::data(&there).join("standby.signal");
        files::write(&signal, b"", files::mode_for(&paths.data_dir))
    })
    .await?;
    data_dir::reached("restore-checked");
    archive_last(context).await;
    start_stop::checkpoint(context).await?;
    // The evidence must be fresh when the server has stopped.
    let asked = asked().await?;
    let stopped = start_stop::halt(context, StopMode::Handover).await?;
    data_dir::reached("restore-stopped");
    let act = evidence::planned(context, data_dir::audit::RESTORE, RemovalReason::PointInTime);
    let act = AuditEvent { why: format!("{} takes its place", entry.display()), ..act };
    let paths = settings.paths.clone();
    let restored = off_loop(move || {
        data_dir::audit::restore(&paths, stopped, asked, (&entry, Lsn(0)), &act)
            .map_err(std::io::Error::other)
    });
    let restored = restored.await;
    evidence::remember(context).await;
    let aside = restored?;
    let (file, name) = (former(settings), aside.file_name().unwrap_or_default().to_owned());
    off_loop(move || files::write(&file, name.as_encoded_bytes(), 0o600)).await?;
    Ok(aside)
}

/// Archives the end of the present timeline, so that one can restore to each time before this.
async fn archive_last(context: &JobContext) {
    let Some(session) = &context.session else { return };
    if let Err(error) = session.simple("SELECT pg_catalog.pg_switch_wal()").await {
        tracing::warn!("the last WAL before the restore may be missing in the archive: {error}");
    }
}

/// Waits for the end of the copy's server, and moves the copy into the quarantine.
async fn admit(context: &JobContext, mut stopped: watch::Receiver<bool>) -> anyhow::Result<PathBuf> {
    let settings = &context.settings;
    let there = copy(settings);
    let waited = tokio::time::timeout(STOP, stopped.wait_for(|stopped| *stopped)).await;
    waited.context("the server of the copy did not stop")?.context("the copy is gone")?;
    let control = controldata::read(&there).await?;
    let used = context.view.timeline().max(context.view.claim);
    ensure!(
        control.timeline > used,
        "the cluster has had a new leader since this copy was made: discard it, and restore again"
    );
    let (data, quarantine) = (there.data_dir.clone(), settings.node.matriarch.quarantine_dir.clone());
    off_loop(move || {
        if !paths::outside_links(&data)?.is_empty() {
            let why = "a cluster with tablespaces cannot be restored this way: see the runbook";
            return Err(std::io::Error::other(why));
        }
        let entry = data_dir::admit(&quarantine, &data, "it replaces the data of the cluster");
        let entry = entry.map_err(std::io::Error::other)?;
        files::remove(&note(&there))?;
        Ok(entry)
    })
    .await
    .context("moving the copy into the quarantine")
}
