//! Keeps a failover from waiting for the archive (docs/src/design.md#backups). Postgres asks it for several
//! files that do not exist, one after the other. While the archive is skipped, `restore_command` fails at once.
//!
//! For the archive of the section `backup`, a promotion asks for all these files at the same time. An operator's
//! command may work only as Postgres calls it, so it is skipped only when it hangs.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::restore_command::WRAPPER;
use matriarch_dcs::{Lsn, Moment, Timeline};
use matriarch_member::archive_commands;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::{Paths, files, process, run_blocking, waldump};
use tokio::task::JoinSet;

use crate::jobs::{JobContext, archive};

/// Time to wait for the archive, if this standby has streamed all WAL that the leader has published.
const TIMEOUT_IF_CURRENT: Duration = Duration::from_secs(3);
/// Time to wait for the archive otherwise. It probably has WAL that this standby lacks.
const TIMEOUT_IF_LAGGING: Duration = Duration::from_secs(60);
/// A standby that does not stream from a new leader after this time may need the archive to catch up.
const FIRST_SKIP_TIME: Duration = Duration::from_secs(5);
/// Time between two checks for a `restore_command` that still runs.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two checks whether one hangs. Most promotions have ended before the first.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The file that makes `restore_command` fail at once. Dropping this value removes it.
pub struct SkippedArchive {
    file: PathBuf,
}

impl SkippedArchive {
    /// The file of this server. It may not exist.
    pub fn of(paths: &Paths) -> Self {
        Self { file: paths.skip_archive() }
    }

    async fn begin(paths: &Paths) -> std::io::Result<Self> {
        // No sync: the next daemon removes the file anyway.
        let file = paths.skip_archive();
        run_blocking(move || std::fs::write(file, "")).await.map(|()| Self::of(paths))
    }

    /// Kills each `restore_command` that has begun before. Returns only after an error.
    async fn enforce(self, paths: &Paths) -> anyhow::Result<()> {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            process::kill_programs_of_shell(paths, WRAPPER)?;
        }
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
        let Some((names, time_limit)) = wanted_files(context, &fetch, above).await? else { return Ok(None) };
        match tokio::time::timeout(time_limit, has_any(paths, &fetch, names)).await {
            Ok(Ok(true)) => return Ok(None),
            Ok(Ok(false)) => {}
            Ok(Err(error)) => tracing::warn!("{error:#}; the promotion continues without it"),
            Err(_) => warn_about_timeout(time_limit),
        }
        anyhow::Ok(Some(SkippedArchive::begin(paths).await?))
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
    fetch: &str,
    above: Timeline,
) -> anyhow::Result<Option<(BTreeSet<String>, Duration)>> {
    let session = PostgresSession::open(&context.settings.local(), SessionTimeouts::default()).await?;
    let sql = "SELECT current_setting('restore_command'), pg_size_bytes(current_setting('wal_segment_size'))";
    let rows = session.simple(sql).await?;
    let column = |at: usize| rows.first().and_then(|row| row.get(at)?.clone()).unwrap_or_default();
    if !(column(0).contains(WRAPPER) && column(0).contains(fetch)) {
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
    Ok(Some((segments.into_iter().chain(histories).collect(), archive_timeout(context, &server_status))))
}

/// Returns how long a promotion waits for an answer of the archive.
fn archive_timeout(context: &JobContext, status: &ServerStatus) -> Duration {
    let published = context.view.status.optime.unwrap_or_default();
    let has_streamed = status.standby.received >= published.max(status.standby.replayed);
    if has_streamed { TIMEOUT_IF_CURRENT } else { TIMEOUT_IF_LAGGING }
}

/// Returns true as soon as the archive has delivered one of the files.
async fn has_any(paths: &Paths, fetch: &str, names: BTreeSet<String>) -> anyhow::Result<bool> {
    let mut lookups = JoinSet::new();
    for (index, name) in names.into_iter().enumerate() {
        let (paths, fetch) = (paths.clone(), fetch.to_owned());
        let to = matriarch_config::backup_folder(&paths.data_dir).join(format!("fetched{index}"));
        lookups.spawn(async move { archive_commands::has(&paths, &fetch, &name, to).await });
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

/// Runs the promotion. Unless the archive is `skipped` already, it is skipped as soon as it hangs.
pub(super) async fn run_promotion<T>(
    skipped: Option<SkippedArchive>,
    context: &JobContext,
    promotion: impl Future<Output = T>,
) -> T {
    let paths = &context.settings.paths;
    let skip = async {
        let skipped = match skipped {
            Some(skipped) => skipped,
            None => {
                wait_until_hung(context).await?;
                SkippedArchive::begin(paths).await?
            }
        };
        skipped.enforce(paths).await
    };
    tokio::pin!(promotion);
    tokio::select! {
        promoted = &mut promotion => return promoted,
        Err(error) = skip => tracing::warn!("the promotion may have to wait for the archive: {error:#}"),
    }
    promotion.await
}

/// Returns when `restore_command` runs, and no WAL was replayed for the time that the archive gets.
async fn wait_until_hung(context: &JobContext) -> anyhow::Result<()> {
    let session = context.session.as_ref().context("Postgres does not answer")?;
    let (mut replayed, mut since) = (Lsn(0), Moment::now());
    loop {
        tokio::time::sleep(HANG_POLL_INTERVAL).await;
        let Ok(status) = session.status().await else { continue };
        if std::mem::replace(&mut replayed, status.standby.replayed) != replayed {
            since = Moment::now();
        }
        let time_limit = archive_timeout(context, &status);
        if Moment::now().since(since) >= time_limit
            && process::find_shell(&context.settings.paths, WRAPPER)?.is_some()
        {
            warn_about_timeout(time_limit);
            return Ok(());
        }
    }
}

fn warn_about_timeout(time_limit: Duration) {
    tracing::warn!(
        "the archive has not answered within {} s; the promotion continues without it, and WAL that only the archive \
         has is not replayed",
        time_limit.as_secs()
    );
}

/// Skips the archive whenever it hangs, until the future is dropped. Postgres then replays its own WAL, and tries to
/// stream. With `at_once`, it also skips one that merely runs in the first seconds, because commits may wait.
pub async fn skip_until_streaming(paths: &Paths, at_once: bool) {
    let skip = async || SkippedArchive::begin(paths).await?.enforce(paths).await;
    let watch = async {
        if at_once {
            let first = async {
                wait_for_long_command(paths, Duration::ZERO).await?;
                skip().await
            };
            tokio::time::timeout(FIRST_SKIP_TIME, first).await.unwrap_or(Ok(()))?;
        }
        // The limit grows, because a standby may need an archive that is only slow.
        let mut limit = archive::HANG_TIMEOUT;
        loop {
            wait_for_long_command(paths, limit).await?;
            tracing::warn!("restore_command has not returned for {limit:?}: trying to stream without it");
            tokio::time::timeout(limit * 3, skip()).await.unwrap_or(Ok(()))?;
            limit = (limit * 2).min(archive_commands::COMMAND_TIMEOUT);
        }
    };
    let Err(error): anyhow::Result<!> = watch.await;
    tracing::warn!("streaming may have to wait for the archive: {error:#}");
}

/// Returns when one call of `restore_command` has run for this time.
async fn wait_for_long_command(paths: &Paths, limit: Duration) -> anyhow::Result<()> {
    let (mut shell, mut since) = (None, Moment::now());
    loop {
        if std::mem::replace(&mut shell, process::find_shell(paths, WRAPPER)?) != shell {
            since = Moment::now();
        }
        if shell.is_some() && Moment::now().since(since) >= limit {
            return Ok(());
        }
        tokio::time::sleep(HANG_POLL_INTERVAL.max(limit / 5)).await;
    }
}
