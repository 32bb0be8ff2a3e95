//! Restores the cluster to another time. On the leader, a copy that was restored from a backup takes
//! the place of the data directory, or the data from before the last restore come back. The server
//! then starts as a standby, and the main loop promotes it to a new timeline. The other members follow
//! it. What was in use stays in the quarantine.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::audit::AuditEvent;
use matriarch_api::wall_clock::unix_time;
use matriarch_core::RemovalReason;
use matriarch_core::data_dir::LeaderEvidence;
use matriarch_data_dir as data_dir;
use matriarch_data_dir::{LockAttempt, RestoreMark, restore};
use matriarch_dcs::{Lsn, RecordKey, RestoreSource, Timeline, TimelineClaim};
use matriarch_member::evidence;
use matriarch_member::removal::{folder, verify_leader, wait_for_cluster_lock, with_cluster_lock};
use matriarch_member::restores::{Ancestry, MAX_RESTORES, PastRestore, own_roles, past_restores};
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{
    Paths, controldata, files, operator_files, process, replication, run_blocking, subscriptions,
};

use crate::jobs::initdb_clone::{KILL_TIMEOUT, LOCK_TIMEOUT, permit_request};
use crate::jobs::{JobContext, JobEffect, start_stop};

/// Time to wait for the server of the copy to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Adds the restore to the record, unless it already exists. From then on, a member with the replaced
/// data does not lead by itself.
///
/// # Errors
/// If the data directory has no mark of a restore, the store does not answer, or another node leads.
pub async fn record(context: &JobContext) -> anyhow::Result<JobEffect> {
    let mark = read_mark(context).await?;
    let restore: PastRestore = serde_json::from_str(&mark.record).context("reading standby.signal")?;
    let mut restores = past_restores(&context.dcs).await?;
    if restores.last().is_some_and(|last| last.before == restore.before) {
        return Ok(JobEffect::Unchanged);
    }
    let entry = newest_replaced_data(&context.settings).await?.unwrap_or_default();
    let claimed = context.dcs.load().await.context("reading the reserved timeline")?.claim.timeline.0;
    restores.push(PastRestore { claimed, resumed: unix_time() + 1, entry, ..restore });
    let last = restores.get(restores.len().saturating_sub(MAX_RESTORES)..).unwrap_or_default();
    let written = context.write_backup_record(&RecordKey::Restores, serde_json::to_string(last)?).await;
    written.context("noting the restore in the store").map(|()| JobEffect::Unchanged)
}

/// Returns a digest that changes with the passwords of matriarch's roles.
async fn digest_of_logins(settings: &Settings, session: &PostgresSession) -> anyhow::Result<String> {
    let sql = format!(
        "SELECT sha256(convert_to(string_agg(concat(rolname, rolpassword), ',' ORDER BY rolname), 'UTF8')) \
         FROM pg_authid WHERE rolname IN ({})",
        own_roles(settings)
    );
    Ok(session.simple(&sql).await?.into_iter().flatten().flatten().collect())
}

/// Returns the newest quarantine entry with data from before a restore. The names begin with their time.
async fn newest_replaced_data(settings: &Settings) -> std::io::Result<Option<String>> {
    let quarantine = settings.node.matriarch.quarantine_dir.clone();
    run_blocking(move || {
        let entries = data_dir::list::list(&quarantine).map_err(std::io::Error::other)?;
        let names = entries.into_iter().map(|entry| entry.name);
        Ok(names.filter(|name| name.ends_with(restore::BEFORE_RESTORE)).max())
    })
    .await
}

/// Returns the quarantine entry with the data that the restored data directory has replaced. `None` if it was purged.
///
/// # Errors
/// If the data directory has no mark of a restore, or the quarantine cannot be read.
pub async fn entry_before_restore(context: &JobContext) -> anyhow::Result<Option<String>> {
    let replaced = read_mark(context).await?.replaces;
    let Some(entry) = newest_replaced_data(&context.settings).await? else { return Ok(None) };
    let data = data_dir::purge::data_directory(&folder(context, &entry)?);
    let control = controldata::read_from(&context.settings.paths, &data).await?;
    Ok((control.timeline == replaced).then_some(entry))
}

async fn read_mark(context: &JobContext) -> anyhow::Result<RestoreMark> {
    let paths = context.settings.paths.clone();
    let mark = run_blocking(move || RestoreMark::read(&paths)).await?;
    mark.context("the data directory is not from a restore")
}

/// Returns the name of the quarantine entry with the data from before the last restore.
///
/// # Errors
/// If the last restore was on another member: an entry here is then from an earlier one. If the old data would lock
/// matriarch out, or their subscriptions would skip rows.
async fn entry_to_undo(context: &JobContext) -> anyhow::Result<String> {
    let Some(last) = past_restores(&context.dcs).await?.pop() else {
        // The store may have lost its records.
        let newest = newest_replaced_data(&context.settings).await?;
        return newest.context("there is no restore to undo: this member has no data from before one");
    };
    let time = jiff::Timestamp::from_second(last.stopped.cast_signed())?.strftime("%Y-%m-%d %H:%M:%S+00");
    let instead = format!("run matriarchctl restore --to '{time}'");
    ensure!(
        last.member == context.settings.node.name.as_str(),
        "the last restore was on {0}, so the data from before it are there: switch over to {0}, or {instead}",
        last.member
    );
    let session = open_session(context).await?;
    ensure!(
        last.logins.is_empty() || last.logins == digest_of_logins(&context.settings, &session).await?,
        "the passwords of matriarch's roles have changed since the last restore: {instead}"
    );
    if let Some(name) = subscriptions::enabled(&session).await?.first() {
        bail!(
            "the subscription {name} has advanced since the last restore, and would skip these rows: {instead}"
        );
    }
    Ok(last.entry)
}

/// Returns true if a restore has put these data in place, and they have not led or followed since.
/// `follows` is true if they are about to follow.
pub(super) async fn awaits_promotion(paths: &Paths, follows: bool) -> std::io::Result<bool> {
    let paths = paths.clone();
    run_blocking(move || match RestoreMark::read(&paths)? {
        Some(_) if follows => {
            files::write(&paths.standby_signal(), b"", files::mode_for(&paths.data_dir)).map(|()| false)
        }
        mark => Ok(mark.is_some()),
    })
    .await
}

/// Replaces the data directory, records the restore, and starts the server as a standby.
///
/// # Errors
/// Fails if a check refuses. If Postgres was stopped for that, the main loop starts it again with the
/// old data. After the exchange, the main loop does the rest.
pub async fn replace(context: &JobContext, source: RestoreSource) -> anyhow::Result<JobEffect> {
    let lock = wait_for_cluster_lock(context, "restoring the cluster to another time", LOCK_TIMEOUT).await?;
    with_cluster_lock(context, Some(&lock), exchange(context, source, &lock)).await?;
    record(context).await?;
    let stopped = process::kill_all(&context.settings.paths, KILL_TIMEOUT).await?;
    start_stop::start_standby_from(context, stopped, None, None, false).await
}

/// Stops the primary, and exchanges its data directory.
async fn exchange(
    context: &JobContext,
    source: RestoreSource,
    cluster_lock: &LockAttempt,
) -> anyhow::Result<()> {
    let settings = &context.settings;
    let me = &settings.node.name;
    data_dir::reached("restore-begun");
    let new_request = |leadership| {
        let mut request = permit_request(context, RemovalReason::PointInTime, Some(leadership))?;
        (request.cluster_lock, request.space) =
            (Some(cluster_lock.clone()), Some(evidence::space_without_copy(context)));
        anyhow::Ok(request)
    };
    let before = verify_leader(context, me).await?;
    let (paths, first, cluster) = (settings.paths.clone(), new_request(before.clone())?, before.cluster);
    run_blocking(move || data_dir::check_without_stopping(&paths, &first).map_err(std::io::Error::other))
        .await?;
    // After the exchange it would be too late to find that the record is damaged.
    past_restores(&context.dcs).await?;
    let entry = match source {
        RestoreSource::Copy => quarantine_copy(context).await?,
        RestoreSource::Undo => folder(context, &entry_to_undo(context).await?)?,
    };
    let (paths, there) = (settings.paths.clone(), entry.clone());
    run_blocking(move || restore::check(&paths, &there, cluster).map_err(std::io::Error::other)).await?;
    let past = archive_last(context).await?;
    let mark = RestoreMark {
        replaces: Timeline(past.before.timeline),
        record: serde_json::to_string(&past)?,
        entry: entry.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    };
    let (present, data) = (settings.clone(), data_dir::purge::data_directory(&entry));
    let prepared = run_blocking(move || {
        operator_files::copy(&present.paths.data_dir, &data, &present.postgres.parameters)?;
        mark.write(&present.paths, &data)
    });
    prepared.await.context("copying the configuration files")?;
    data_dir::reached("restore-checked");
    start_stop::checkpoint(context).await?;
    let stopped = start_stop::shut_down_for_restore(context).await?;
    data_dir::reached("restore-stopped");
    // Read the leader key again: a shutdown can take longer than evidence is valid.
    let after = verify_leader(context, me).await?;
    let request = new_request(LeaderEvidence { first: before.first, answer: before.answer, ..after })?;
    let event = evidence::audit_event(context, data_dir::audit::RESTORE, RemovalReason::PointInTime);
    let event = AuditEvent { why: format!("{} takes its place", entry.display()), ..event };
    let paths = settings.paths.clone();
    let restored = run_blocking(move || {
        Ok(data_dir::audit::restore(&paths, stopped, request, (&entry, Lsn(0)), &event))
    });
    let restored = restored.await;
    evidence::save_audit_position(context).await;
    let aside = restored??;
    tracing::warn!(
        "the cluster now uses the restored data; the previous data directory is in {}",
        aside.display()
    );
    Ok(())
}

async fn open_session(context: &JobContext) -> anyhow::Result<PostgresSession> {
    let timeouts = SessionTimeouts { deadline: STOP_TIMEOUT, statement_timeout: STOP_TIMEOUT };
    Ok(PostgresSession::open(&context.settings.local(), timeouts).await?)
}

/// Archives the end of the present timeline, so that one can restore to each time before this.
async fn archive_last(context: &JobContext) -> anyhow::Result<PastRestore> {
    let session = open_session(context).await?;
    let logins = digest_of_logins(&context.settings, &session).await?;
    let before = Ancestry::of_primary(&context.settings.paths, &session).await?;
    let stopped = unix_time();
    // A recovery must see a commit after its target to stop there.
    for sql in ["SET synchronous_commit = local", "SELECT txid_current()", "SELECT pg_switch_wal()"] {
        if let Err(error) = session.simple(sql).await {
            tracing::warn!("the last WAL before the restore may be missing in the archive: {error}");
        }
    }
    let member = context.settings.node.name.to_string();
    Ok(PastRestore { member, before, stopped, logins, ..PastRestore::default() })
}

/// Waits for the end of the copy's server, and moves the copy into the quarantine.
async fn quarantine_copy(context: &JobContext) -> anyhow::Result<PathBuf> {
    let mut released = context.released_copy.clone().context("the server of the copy is still running")?;
    let waited =
        tokio::time::timeout(STOP_TIMEOUT, async { released.wait_for(Option::is_some).await.ok()?.clone() });
    let waited = context.problems.unless_blocked(waited).await?;
    let copy = waited.context("the server of the copy did not stop")?;
    let gone = "the copy is gone, for example after a restart of the daemon: run restore --to again";
    let copy = copy.context(gone)?.map_err(anyhow::Error::msg)?;
    let settings = &context.settings;
    let control = controldata::read_from(&settings.paths, &copy.data_dir).await?;
    let outdated = "the cluster has had a new leader since this copy was made: discard it, and restore again";
    ensure!(control.timeline > context.view.timeline().max(context.view.claim.timeline), outdated);
    let (checked, present) = (copy.clone(), settings.clone());
    run_blocking(move || {
        let (wal, mode) = (checked.data_dir.join("pg_wal"), files::mode_for(&checked.data_dir));
        replication::repair_history(&wal, control.timeline, mode)?;
        let reserve = present.postgres.matriarch.min_free_space;
        Ok(checked.check(&present.paths, &present.node.matriarch.quarantine_dir, reserve))
    })
    .await??;
    // The copy has begun this timeline. If this daemon dies, the next leader must not use the number.
    let claim = TimelineClaim { after: context.view.claim.revision, timeline: control.timeline };
    ensure!(context.lease.claim(claim).await?, outdated);
    let entry = copy.into_entry(&settings.paths, &settings.node.matriarch.quarantine_dir).await;
    entry.context("moving the copy into the quarantine")
}
