//! Keeps a promotion from waiting for the archive of the section `backup`. Postgres would ask it for
//! several files that do not exist, one after the other. matriarch asks for all of them at the same
//! time, with a time limit. If the archive has none, `restore_command` fails at once until the end of
//! the promotion (docs/src/decisions/0131-backups.md).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_dcs::Timeline;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{Paths, files, process, run_blocking, waldump};
use tokio::task::JoinSet;

use crate::jobs::{JobContext, archive};

/// Time to wait for the archive, if this standby has streamed all WAL that the leader has published.
const TIMEOUT_IF_CURRENT: Duration = Duration::from_secs(3);
/// Time to wait for the archive otherwise. It probably has WAL that this standby lacks.
const TIMEOUT_IF_LAGGING: Duration = Duration::from_secs(60);
/// Time between two checks for a `restore_command` that still runs.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The file that makes `restore_command` fail at once. Dropping this value removes it.
pub struct SkippedArchive {
    file: PathBuf,
}

impl SkippedArchive {
    /// The file of this server. It may not exist.
    pub fn of(paths: &Paths) -> Self {
        Self { file: matriarch_config::promotion_file(&paths.data_dir) }
    }
}

impl Drop for SkippedArchive {
    fn drop(&mut self) {
        if let Err(error) = files::remove(&self.file) {
            tracing::error!("Postgres cannot read the archive: remove {} ({error})", self.file.display());
        }
    }
}

/// Asks the archive if it has something for this promotion. Returns `None` if Postgres must read it.
/// `above` is the highest timeline number that is used or reserved.
pub(super) async fn skip_if_unneeded(context: &JobContext, above: Timeline) -> Option<SkippedArchive> {
    let paths = &context.settings.paths;
    let fetch = context.settings.postgres.backup.as_ref()?.archive_commands(&paths.data_dir).1;
    let skipped = async {
        let Some((names, time_limit)) = wanted_files(context, above).await? else { return Ok(None) };
        match tokio::time::timeout(time_limit, has_any(paths, &fetch, names)).await {
            Ok(Ok(true)) => return Ok(None),
            Ok(Ok(false)) => {}
            Ok(Err(error)) => tracing::warn!("{error:#}; the promotion continues without it"),
            Err(_) => tracing::warn!(
                "the archive has not answered within {} s; the promotion continues without it, and WAL that \
                 only the archive has is not replayed",
                time_limit.as_secs()
            ),
        }
        let skipped = SkippedArchive::of(paths);
        // No sync: the next daemon removes the file anyway.
        let file = skipped.file.clone();
        run_blocking(move || std::fs::write(file, "")).await?;
        anyhow::Ok(Some(skipped))
    };
    skipped.await.unwrap_or_else(|error| {
        tracing::warn!("the promotion may have to wait for the archive: {error:#}");
        None
    })
}

/// Returns the files that would change the promotion, and how long to wait for them: the next WAL, and
/// the history of a timeline that this standby does not know. `None` if the operator has set another
/// `restore_command`.
async fn wanted_files(
    context: &JobContext,
    above: Timeline,
) -> anyhow::Result<Option<(BTreeSet<String>, Duration)>> {
    let session = PostgresSession::open(&context.settings.local(), SessionTimeouts::default()).await?;
    let sql = "SELECT current_setting('restore_command'), pg_size_bytes(current_setting('wal_segment_size'))";
    let rows = session.simple(sql).await?;
    let column = |at: usize| rows.first().and_then(|row| row.get(at)?.clone()).unwrap_or_default();
    if !column(0).contains(matriarch_config::UNLESS_PROMOTING) {
        return Ok(None);
    }
    let (size, server_status) = (column(1).parse::<u64>()?.max(1), session.status().await?);
    let history = |number: u32| format!("{number:08X}.history");
    // Postgres shows a new timeline only after it has written a page of it.
    let (own, wal) = (server_status.timeline, context.settings.paths.wal());
    let known = move || Ok((own.0..=above.0).rev().find(|number| wal.join(history(*number)).exists()));
    let newest = run_blocking(known).await?.map_or(own, Timeline);
    let segments =
        [own, newest].map(|tli| waldump::segment_name(tli, server_status.position().0 / size, size));
    let histories = [newest, newest.max(above)].map(|tli| history(tli.0.saturating_add(1)));
    let published = context.view.status.optime.unwrap_or_default();
    let has_streamed = server_status.standby.received >= published.max(server_status.standby.replayed);
    Ok(Some((
        segments.into_iter().chain(histories).collect(),
        if has_streamed { TIMEOUT_IF_CURRENT } else { TIMEOUT_IF_LAGGING },
    )))
}

/// Returns true as soon as the archive has delivered one of the files.
async fn has_any(paths: &Paths, fetch: &str, names: BTreeSet<String>) -> anyhow::Result<bool> {
    let mut lookups = JoinSet::new();
    for (index, name) in names.into_iter().enumerate() {
        let (paths, fetch) = (paths.clone(), fetch.to_owned());
        let to = matriarch_config::backup_folder(&paths.data_dir).join(format!("fetched{index}"));
        lookups.spawn(async move { archive::has(&paths, &fetch, &name, to).await });
    }
    let mut answer = Ok(false);
    while let Some(found) = lookups.join_next().await {
        match found.context("asking the archive")? {
            Ok(true) => return Ok(true),
            found => answer = answer.and(found),
        }
    }
    answer
}

/// Runs the promotion. If the archive is skipped, kills a `restore_command` that has begun before.
pub(super) async fn run_promotion<T>(
    skipped: Option<SkippedArchive>,
    paths: &Paths,
    promotion: impl Future<Output = T>,
) -> T {
    tokio::pin!(promotion);
    while skipped.is_some() {
        if let Ok(promoted) = tokio::time::timeout(POLL_INTERVAL, &mut promotion).await {
            return promoted;
        }
        if let Err(error) = process::kill_programs_of_shell(paths, matriarch_config::UNLESS_PROMOTING) {
            tracing::warn!("the promotion may have to wait for the archive: {error}");
            break;
        }
    }
    promotion.await
}
