//! A restore drill: restores the newest backup with all WAL up to now, checks the copy, and removes
//! it. The result says how long that took, and how long a write needed to reach the archive.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use api::backups::DrillResult;
use config::BackupConfig;
use dcs::Moment;

use super::archiver::{self, query_value};
use super::drill_checks::{self, CHECK_TIMEOUTS, TableSample};
use super::now;
use super::scratch::{self, ScratchServer, SourceCluster};
use super::target::{RecoveryTarget, RestorePlan};
use super::tool::{BackupTool, CpuPriority, LONG_TIMEOUT};
use crate::data_dir::{free_space, list};
use crate::postgres::query::PostgresSession;
use crate::postgres::{ConnectTarget, files, run_blocking};
use crate::settings::Settings;

/// Port in the name of the socket.
const PORT: u16 = 5433;
/// Time between two checks of the size of the copy.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The file that names the directory of a drill. It exists as long as that directory.
fn note_file(settings: &Settings) -> PathBuf {
    config::backup_folder(&settings.paths.data_dir).join("drill")
}

/// Removes the copy of the last drill, also if that drill was interrupted.
///
/// # Errors
/// If its server does not end, or a file cannot be removed.
pub(super) async fn clean_up(settings: &Settings) -> anyhow::Result<()> {
    let file = note_file(settings);
    let directory = match run_blocking(move || std::fs::read(&file)).await {
        Ok(directory) => PathBuf::from(OsString::from_vec(directory)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).context("reading where the last drill ran"),
    };
    let server = ScratchServer::new(settings, directory, PORT, CpuPriority::NORMAL);
    ensure!(
        server.paths.data_dir.ends_with(name(settings)),
        "{} is damaged: remove it",
        note_file(settings).display()
    );
    server.remove().await?;
    let file = note_file(settings);
    run_blocking(move || files::remove(&file).map(drop)).await.context("removing the note about the drill")
}

fn name(settings: &Settings) -> String {
    format!("matriarch-drill-{}", settings.node.name)
}

/// One drill.
pub(super) struct RestoreDrill<'a> {
    pub settings: &'a Settings,
    pub backup: &'a BackupConfig,
    pub tool: &'a BackupTool,
    pub source: SourceCluster,
}

impl RestoreDrill<'_> {
    /// Runs the drill. Each failure is a problem in the result. `progress` receives the finished part
    /// of the restore, in percent.
    pub(super) async fn run(&self, plan: RestorePlan, progress: impl FnMut(f64)) -> DrillResult {
        let mut result = DrillResult {
            member: self.settings.node.name.to_string(),
            backup: plan.backup.label.clone(),
            began: now(),
            ..DrillResult::default()
        };
        let done = self.restore_and_check(plan, progress, &mut result).await;
        let errors = [done, clean_up(self.settings).await].into_iter().filter_map(Result::err);
        result.problems.extend(errors.map(|error| format!("{error:#}")));
        DrillResult { ended: now(), ..result }
    }

    async fn restore_and_check(
        &self,
        plan: RestorePlan,
        progress: impl FnMut(f64),
        result: &mut DrillResult,
    ) -> anyhow::Result<()> {
        let (settings, drill) = (self.settings, &self.backup.drill);
        let server = self.create(&plan).await?;
        let point = format!("matriarch drill {}", jiff::Timestamp::now().as_millisecond());
        let samples = self.write_restore_point(&point, result).await?;
        let plan = RestorePlan { target: RecoveryTarget::Point(point), ..plan };
        let checked = async {
            let started_at = Moment::now();
            let command = scratch::restore_command(settings, self.backup);
            server.restore((self.tool, command), &plan, self.source, progress).await?;
            let running = server.run(LONG_TIMEOUT);
            tokio::pin!(running);
            tokio::select! {
                ended = &mut running => bail!(
                    "the backup {} cannot be recovered up to now: {}",
                    plan.backup.label,
                    scratch::why_ended(&ended?.errors())
                ),
                _ = server.wait_for_target() => {}
            }
            let took = Moment::now().since(started_at);
            result.restore_seconds = Some(took.as_secs_f64());
            if took > drill.max_duration {
                let (took, limit) = (took.as_secs_f64(), drill.max_duration.as_secs());
                result
                    .problems
                    .push(format!("the restore took {took:.1} s, and drill.max_duration is {limit} s"));
            }
            let (live, copy) = (self.in_database(settings.local()), self.in_database(server.address.clone()));
            tokio::select! {
                ended = &mut running => bail!("the server of the copy has ended: {}", ended?.tail()),
                checked = drill_checks::run(&server, drill, (&live, &copy), samples, result) => checked?,
            }
            server.stop().await
        };
        tokio::select! {
            checked = checked => checked,
            too_large = self.wait_until_too_large(&server) => Err(too_large),
        }
    }

    /// Creates the directory of the copy, if there is room for it.
    async fn create(&self, plan: &RestorePlan) -> anyhow::Result<ScratchServer> {
        let (settings, drill) = (self.settings, &self.backup.drill);
        let parent =
            drill.directory.clone().unwrap_or_else(|| config::backup_folder(&settings.paths.data_dir));
        let server =
            ScratchServer::new(settings, parent.join(name(settings)), PORT, CpuPriority(self.backup.nice));
        let size = scratch::expected_size(settings, plan).await;
        self.check_allowed(size)?;
        server.check_space(settings, size).await?;
        server.create(settings).await?;
        let (file, directory) =
            (note_file(settings), server.paths.data_dir.clone().into_os_string().into_vec());
        run_blocking(move || files::write(&file, &directory, 0o600))
            .await
            .context("noting where the drill runs")?;
        Ok(server)
    }

    fn in_database(&self, server: ConnectTarget) -> ConnectTarget {
        ConnectTarget {
            database: self.backup.drill.database.clone().unwrap_or(server.database.clone()),
            ..server
        }
    }

    /// Writes a restore point, and waits until it is archived. Returns the state of the compared
    /// tables at that point. The segment is not ended early, so the wait shows what a lost host would
    /// lose.
    async fn write_restore_point(
        &self,
        point: &str,
        result: &mut DrillResult,
    ) -> anyhow::Result<Vec<TableSample>> {
        let drill = &self.backup.drill;
        let reader = drill_checks::open(&self.in_database(self.settings.local())).await?;
        let watcher = PostgresSession::open(&self.settings.local(), CHECK_TIMEOUTS).await?;
        reader.simple("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
        let segment =
            query_value(&reader, &format!("SELECT pg_walfile_name(pg_create_restore_point('{point}'))"))
                .await?;
        let written_at = Moment::now();
        let sampled = async {
            let samples = drill_checks::sample(&reader, drill).await;
            // An open transaction would hold back VACUUM.
            drop(reader);
            samples
        };
        let archived = async {
            let waited = archiver::wait_for(&watcher, &segment, drill.max_loss).await;
            waited.context("more than drill.max_loss would be lost with this host")?;
            anyhow::Ok(Moment::now().since(written_at))
        };
        let (samples, waited) = tokio::try_join!(sampled, archived)?;
        result.missing_seconds = Some(waited.as_secs_f64());
        Ok(samples)
    }

    fn check_allowed(&self, size: u64) -> anyhow::Result<()> {
        match self.backup.drill.max_size {
            Some(limit) if size > limit => bail!(
                "the copy needs at least {} MB, and drill.max_size is {} MB: raise it",
                size >> 20,
                limit >> 20
            ),
            _ => Ok(()),
        }
    }

    /// Returns when the copy is too large, or takes the space that the cluster needs.
    async fn wait_until_too_large(&self, server: &ScratchServer) -> anyhow::Error {
        let reserve = self.settings.postgres.matriarch.min_free_space;
        let is_limited = self.backup.drill.max_size.is_some();
        loop {
            tokio::time::sleep(SIZE_CHECK_INTERVAL).await;
            let paths = server.paths.clone();
            let measured = run_blocking(move || {
                // Ignore errors, because the server removes files while they are counted.
                let size = |path: &PathBuf| list::size(path).map_or(0, |(bytes, _)| bytes);
                let parts = [paths.data_dir.clone(), paths.beside(".tablespaces")];
                Ok((if is_limited { parts.iter().map(size).sum() } else { 0 }, free_space(&paths.data_dir)?))
            });
            match measured.await {
                Ok((_, free)) if free < reserve => {
                    return anyhow!("the drill was ended, because its disk has only {} MB free", free >> 20);
                }
                Ok((size, _)) => {
                    if let Err(error) = self.check_allowed(size) {
                        return error;
                    }
                }
                Err(error) => return anyhow!("the free space for the drill cannot be read: {error}"),
            }
        }
    }
}
