//! Archives the WAL that this server wrote as a primary.

use matriarch_api::problem::Kind;
use matriarch_data_dir::wal_space;
use matriarch_dcs::Lsn;
use matriarch_member::archive_commands::{RESTORE, archive_files, command, setting, unarchived};
use matriarch_member::context::Context;
use matriarch_member::dropped_wal::DroppedWal;
use matriarch_postgres::{Paths, run_blocking};

/// WAL files that a demoted server still had to archive at the last check.
pub type ArchiveBacklog = Vec<String>;

/// Archives WAL that this server wrote as primary, now that it is a standby. Postgres does not do
/// that, and the archive would have a gap that no restore can pass. Returns the remaining files, and
/// true if the archive has just taken the last one.
pub async fn archive_backlog(context: &Context, mut before: ArchiveBacklog) -> (ArchiveBacklog, bool) {
    let problems = &context.problems;
    let paths = context.settings.paths.clone();
    let (list_paths, signal_paths) = (paths.clone(), paths.clone());
    let is_standby = move || signal_paths.standby_signal().exists();
    let mut waiting = match run_blocking(move || unarchived(&list_paths)).await {
        Ok(waiting) => waiting,
        Err(error) => {
            problems.note(
                Kind::ArchiveBacklog,
                Some(&error),
                "fix this error in pg_wal; it is tried again automatically",
            );
            return (before, false);
        }
    };
    // With `always`, Postgres archives on a standby itself.
    let idle = !is_standby() || (waiting.is_empty() && before.is_empty());
    if idle || setting(context, "archive_mode").await.as_deref() != Some("on") {
        problems.clear(Kind::ArchiveBacklog);
        return (ArchiveBacklog::new(), false);
    }
    let dropped = DroppedWal::read(context).await;
    for names in [&mut waiting, &mut before] {
        names.retain(|name| !dropped.contains(name));
    }
    let Some(command) = command(context).await else {
        let cause = waiting.first().map(|first| {
            format!(
                "the archive lacks {} files, from {first} on, and only Postgres can use archive_library",
                waiting.len()
            )
        });
        let way_out = "switch over to this member, which then archives them; or copy them from pg_wal into the archive, \
                       and rename their files in pg_wal/archive_status from .ready to .done";
        problems.note(Kind::ArchiveBacklog, cause, way_out);
        let is_done = waiting.is_empty();
        return (waiting, is_done);
    };
    let lost = removed_unarchived(&paths, &before).await;
    if !lost.is_empty() {
        let what = format!("{} was never archived, and Postgres has removed it", lost.join(", "));
        tracing::error!(
            "the archive has a gap that no restore can get past: {what}. Take a new base backup now"
        );
        problems.note(
            Kind::ArchiveGap,
            Some(what),
            "take a new base backup; restarting the daemon clears this message",
        );
    }
    let restore = setting(context, RESTORE).await;
    match archive_files(&paths, waiting.clone(), &command, restore.as_deref(), is_standby).await {
        Ok(left) if left.is_empty() => {
            if !waiting.is_empty() {
                tracing::info!("archived what this server wrote as the leader: {}", waiting.join(", "));
            }
            wal_space::remove_archived(&paths, Lsn(u64::MAX)).await;
            problems.clear(Kind::ArchiveBacklog);
            (left, true)
        }
        Ok(left) => {
            let first = left.first().map_or("", String::as_str);
            let what = format!("archive_command fails for {} files, from {first} on", left.len());
            if before.is_empty() {
                tracing::warn!(
                    "{what}, which this server wrote as the leader: until it succeeds the archive has a gap"
                );
            }
            problems.note(
                Kind::ArchiveBacklog,
                Some(&what),
                "correct archive_command or its target; it is tried again automatically",
            );
            (left, false)
        }
        Err(error) => {
            problems.note(
                Kind::ArchiveBacklog,
                Some(&error),
                "fix this error in pg_wal; it is tried again automatically",
            );
            (waiting, false)
        }
    }
}

/// Returns the files that Postgres removed before they were archived.
async fn removed_unarchived(paths: &Paths, names: &[String]) -> Vec<String> {
    let (wal, names) = (paths.wal(), names.to_vec());
    let is_gone = move |name: &String| {
        !wal.join(name).exists() && !wal.join("archive_status").join(format!("{name}.done")).exists()
    };
    run_blocking(move || Ok(names.into_iter().filter(is_gone).collect())).await.unwrap_or_default()
}
