//! Watches the archive of a primary that has the operator's own `archive_command`. With the section
//! `backup`, the folder `backup` does the same.

use anyhow::ensure;
use matriarch_api::problem::Kind;
use matriarch_dcs::Timeline;
use matriarch_member::archive_commands;
use matriarch_member::context::Context;
use matriarch_postgres::{PostgresSession, controldata, files, replication, run_blocking, waldump};

/// The folder in `pg_wal` for the copy of a segment, while it is archived. A checkpoint could recycle the
/// segment itself. The copy has the name of the segment, because pgBackRest and WAL-G get only `%p`.
const COPIES: &str = "matriarch.segments";
/// How many segments before a promotion are archived, at most.
const MAX_SEGMENTS: usize = 256;

/// Reports a failing archiver, and closes the gap that a lost leader has left. `filled` is the timeline
/// for which that is done. Returns its new value.
pub async fn check(context: &Context, filled: Timeline) -> Timeline {
    let leads = context.leadership.borrow().leading().is_some() && context.settings.postgres.backup.is_none();
    let Some(session) = context.session.as_deref().filter(|_| leads) else {
        [Kind::ArchiveCommand, Kind::ArchiveOfLostLeader]
            .into_iter()
            .for_each(|what| context.problems.clear(what));
        return filled;
    };
    let way_out = "read its error in the Postgres log, and repair the storage before the disk is full";
    match failing_file(context, session).await {
        Ok(file) => {
            context.problems.note(
                Kind::ArchiveCommand,
                file.map(|file| format!("it fails for {file}")),
                way_out,
            );
        }
        Err(error) => tracing::debug!("the state of the archiver is not known: {error:#}"),
    }
    // An old leader that runs archives its WAL itself.
    let is_listed = |slot: &String| {
        context.view.members.keys().any(|name| matriarch_core::slot_name(name.as_str()) == **slot)
    };
    if context.view.status.retain_slots.iter().all(is_listed) {
        context.problems.clear(Kind::ArchiveOfLostLeader);
        return filled;
    }
    match close_gap(context, session, filled).await {
        Ok(filled) => {
            context.problems.clear(Kind::ArchiveOfLostLeader);
            filled
        }
        Err(error) => {
            context.problems.note(
                Kind::ArchiveOfLostLeader,
                Some(format!("{error:#}")),
                "repair the archive, or make a new base backup",
            );
            filled
        }
    }
}

/// Returns the file at which the archiver fails now.
async fn failing_file(context: &Context, session: &PostgresSession) -> anyhow::Result<Option<String>> {
    let paths = context.settings.paths.clone();
    if run_blocking(move || archive_commands::unarchived(&paths)).await?.is_empty() {
        return Ok(None);
    }
    let sql = "SELECT last_failed_wal FROM pg_stat_archiver \
               WHERE last_failed_time > COALESCE(last_archived_time, '-infinity')";
    Ok(session.simple(sql).await?.into_iter().flatten().flatten().next())
}

/// Archives the segments before the last promotion that the archive lacks.
/// Postgres has marked them as archived when this server streamed them. Returns the timeline for which
/// that is done.
async fn close_gap(
    context: &Context,
    session: &PostgresSession,
    filled: Timeline,
) -> anyhow::Result<Timeline> {
    let (paths, server_status) = (&context.settings.paths, session.status().await?);
    let (wal, timeline) = (paths.wal(), server_status.timeline);
    if server_status.in_recovery || timeline == filled {
        return Ok(filled);
    }
    let read = run_blocking(move || {
        let waits = wal.join(format!("archive_status/{:08X}.history.ready", timeline.0)).try_exists()?;
        Ok((waits, replication::local_history(&wal, timeline)?.unwrap_or_default()))
    });
    // Postgres archives the history file first. Until it has done that, the archive may be unavailable.
    let (false, history) = read.await? else { return Ok(filled) };
    let is_on = archive_commands::setting(context, "archive_mode").await.as_deref() == Some("on");
    let (Some(last), Some(push)) =
        (history.last().filter(|_| is_on), archive_commands::command(context).await)
    else {
        return Ok(timeline);
    };
    let fetch =
        archive_commands::setting(context, "restore_command").await.filter(|command| !command.is_empty());
    let size = controldata::read(paths).await?.wal_segment_size.max(1);
    // The segment with the end of a timeline is archived under the next timeline.
    let names = (0..last.at.0 / size).rev().take(MAX_SEGMENTS).map(|number| {
        let timeline = history.iter().find(|switch| switch.at.0 / size > number).unwrap_or(last).timeline;
        waldump::segment_name(timeline, number, size)
    });
    let folder = paths.wal().join(COPIES);
    let created = folder.clone();
    run_blocking(move || std::fs::create_dir_all(created)).await?;
    let names = match &fetch {
        Some(fetch) => archive_commands::missing_segments(paths, fetch, names, &folder).await?.0,
        None => names.collect(),
    };
    for name in names {
        let copy = folder.join(&name);
        if !archive_commands::copy_segment(paths, &name, copy.clone()).await? {
            continue;
        }
        let command = archive_commands::shell(paths, &push, &name, &format!("pg_wal/{COPIES}/{name}"));
        let sent = command.run(archive_commands::COMMAND_TIMEOUT).await;
        run_blocking(move || files::remove(&copy)).await?;
        let sent = sent?;
        if sent.code != Some(0) {
            // Without `restore_command`, only this refusal says that the archive has the segment.
            ensure!(fetch.is_none(), "the archive did not accept {name}: {}", sent.tail());
            break;
        }
        tracing::info!("archived {name}, which the lost leader may not have archived");
    }
    Ok(timeline)
}
