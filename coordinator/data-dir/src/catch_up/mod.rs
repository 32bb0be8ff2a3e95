//! Turns the data directory of a stopped server into a base backup of another one, in place. Only what differs is
//! fetched (docs/src/design.md#damage).

mod batch;
mod layout;
mod second_source;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, mem};

use anyhow::{Context as _, ensure};
use matriarch_dcs::{Lsn, Moment};
use matriarch_postgres::base_backup::{
    BackupEnd, BaseBackup, {self},
};
use matriarch_postgres::data_files::{DataFile, FileFormat};
use matriarch_postgres::page_scan::PageId;
use matriarch_postgres::progress::{ClonePhase, CloneProgress};
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{
    Paths, PostgresSession, Stopped, controldata, files, parameters, paths, run_blocking,
};
use tokio::sync::watch;

use self::batch::Batch;
use self::layout::Layout;
use self::second_source::{SecondOpinion, SecondSource};
use crate::permit::{DirectoryLock, lock};

/// The content of `backup_label` during a catch-up. It is not a valid label, so even `pg_ctl` cannot start the server.
const UNFINISHED_LABEL: &str =
    "matriarch has not finished its catch-up: these files are not a usable database\n";
/// How many pages one question to the second member has.
const PAGES_PER_QUESTION: usize = 512;
/// Time between two fetches of the WAL.
const WAL_INTERVAL: Duration = Duration::from_secs(5);

/// How to catch up.
#[derive(Debug, Clone)]
pub struct CatchUpOptions {
    /// A local page with an earlier LSN stays if the source has the same version. Other pages are compared by content.
    /// The local files must have each change before this position, and it must be in the history of the source.
    pub trusted_before: Lsn,
    /// The position that this server must pass again before it votes or leads.
    pub minimum_lsn: Lsn,
    /// The limit for the transfer, in bytes per second.
    pub max_rate: Option<u64>,
    /// For new tablespaces: a location on the source, with the one to use here.
    pub tablespace_mapping: Vec<(PathBuf, PathBuf)>,
    /// Receives the good local pages that are replaced by empty or damaged ones.
    pub quarantine: PathBuf,
    /// Receives the progress.
    pub progress: watch::Sender<CloneProgress>,
}

/// What a catch-up has done.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CatchUpResult {
    /// The size of the source's data files, in bytes.
    pub compared: u64,
    /// The part of them that was fetched, in bytes.
    pub fetched: u64,
    /// The pages that are damaged on the source.
    pub damaged: Vec<PageId>,
}

/// The local side. Each blocking step holds it, so that a step of a cancelled job cannot write beside the next job.
#[derive(Debug)]
struct Target {
    paths: Paths,
    has_checksums: bool,
    options: CatchUpOptions,
    _lock: DirectoryLock,
}

impl Target {
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        step: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let target = Arc::clone(self);
        run_blocking(move || step(&target)).await
    }
}

/// A catch-up that is possible, and has changed nothing yet.
#[derive(Debug)]
pub struct CatchUp<'a> {
    source: &'a PostgresSession,
    target: Arc<Target>,
    wal_segment_size: u64,
    /// The size of the source's data files, in bytes.
    total: u64,
}

/// Returns true if a catch-up has begun in this directory, and has not ended. Blocking.
pub fn is_half_done(data_dir: &std::path::Path) -> bool {
    fs::read(data_dir.join("backup_label")).is_ok_and(|label| label == UNFINISHED_LABEL.as_bytes())
}

impl<'a> CatchUp<'a> {
    /// Checks the source and the free space. `source` is a session of a superuser.
    ///
    /// # Errors
    /// With one sentence, if the source has other data, or the files would not fit.
    pub async fn prepare(
        paths: &Paths,
        stopped: &Stopped,
        source: &'a PostgresSession,
        options: CatchUpOptions,
    ) -> anyhow::Result<Self> {
        ensure!(
            stopped.data_dir() == paths.data_dir,
            "the check that Postgres has stopped was for another directory"
        );
        source.simple("SET search_path = pg_catalog, pg_temp; SET jit = off").await?;
        let (control, format) = (controldata::read_or_infer(paths).await?, FileFormat::read(source).await?);
        ensure!(source.system_id() == control.system_id, "the source belongs to another cluster");
        let data_dir = paths.data_dir.clone();
        let (major, lacks_control, held) = run_blocking(move || {
            Ok((parameters::major_of_data(&data_dir), controldata::is_damaged(&data_dir), lock(&data_dir)))
        })
        .await?;
        ensure!(major == Some(source.version() / 10_000), "the source has a different major version");
        ensure!(
            format.is_known,
            "the pages are encrypted or have an unusual size, so only a full copy is possible"
        );
        ensure!(
            format.has_checksums == control.checksums || lacks_control,
            "only one of the two servers has data checksums, so only a full copy is possible"
        );
        let held = held.context("another task is still using the data directory")?;
        let target =
            Target { paths: paths.clone(), has_checksums: format.has_checksums, options, _lock: held };
        let target = Arc::new(target);
        let total = Layout::read(source, &target).await?.check_space(source, &target).await?;
        Ok(Self { source, target, wal_segment_size: format.wal_segment_size, total })
    }

    /// Removes the WAL of a directory that is half-done already. A rewind may have filled the disk with it.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub async fn remove_wal(&self) -> anyhow::Result<()> {
        // Only the WAL says whose data these are, until there is a control file again.
        if self.target.run(|target| Ok(controldata::is_damaged(&target.paths.data_dir))).await? {
            let control = base_backup::read_control_file(self.source).await?;
            self.target.run(move |target| write_file(&target.paths, "global/pg_control", &control)).await?;
        }
        self.target.run(layout::remove_old_state).await.context("removing the old WAL")
    }

    /// Marks the directory, so that it neither starts nor counts as a copy until [`Self::finish`] has succeeded.
    ///
    /// # Errors
    /// If the mark cannot be written.
    pub async fn begin(&self) -> anyhow::Result<()> {
        let earlier = self.target.run(|target| UnfinishedWork::Rewind.read(&target.paths)).await?;
        if earlier.is_some_and(|mark| !mark.done && mark.trusted_before.is_none()) {
            layout::refill_empty_files(self.source, &self.target).await?;
        }
        let marked = self.target.run(|target| {
            UnfinishedWork::Rewind.mark(&target.paths, &mark(&target.options, false))?;
            write_file(&target.paths, "backup_label", UNFINISHED_LABEL.as_bytes())
        });
        marked.await.context("marking the data directory")
    }

    /// Fetches what differs, and makes the directory a standby. After an error, another catch-up goes on from there.
    ///
    /// `second` is a session on another member. It is asked only about what the source may have lost.
    ///
    /// # Errors
    /// If the source fails or has lost the end of a file, or a file cannot be written.
    pub async fn finish(self, second: Option<&PostgresSession>) -> anyhow::Result<CatchUpResult> {
        let Self { source, target, .. } = &self;
        self.remove_wal().await?;
        target.options.progress.send_replace(CloneProgress::begin(ClonePhase::Checkpoint));
        let backup = BaseBackup::start(source, self.wal_segment_size).await?;
        let now = Moment::now();
        let second = SecondSource {
            session: second,
            source,
            start: backup.start_position(),
            has_checksums: target.has_checksums,
        };
        let mut transfer = Transfer {
            catch_up: &self,
            backup,
            second,
            result: CatchUpResult::default(),
            began: now,
            wal_at: now,
        };
        // Only a list from after the start has all files that the WAL of the backup does not create.
        let layout = Layout::read(source, target).await?;
        let mut directories = layout.roots();
        target.run(move |target| layout.link_tablespaces(target)).await.context("linking the tablespaces")?;
        // All that goes is removed first, because the disk may have room only for the old or for the new files.
        let mut files = Vec::new();
        while let Some(directory) = directories.pop() {
            for DataFile { path, size } in transfer.mirror(directory).await? {
                match size {
                    Some(size) => files.push((path, size)),
                    None => directories.push(path),
                }
            }
        }
        let mut batch = Batch::default();
        for (path, size) in files {
            for span in batch::spans(&path, size) {
                if batch.add(span) {
                    transfer.send(mem::take(&mut batch)).await?;
                }
            }
        }
        transfer.send(batch).await?;
        let end = transfer.backup.stop(&target.paths).await?;
        target.options.progress.send_modify(|progress| progress.doing = ClonePhase::Syncing);
        target.run(move |target| complete(target, &end)).await.context("syncing the data directory")?;
        Ok(transfer.result)
    }
}

/// The state of the copy.
struct Transfer<'a> {
    catch_up: &'a CatchUp<'a>,
    backup: BaseBackup<'a>,
    second: SecondSource<'a>,
    result: CatchUpResult,
    began: Moment,
    wal_at: Moment,
}

impl Transfer<'_> {
    /// Gives a local directory the files of the source, and returns them. Fails if the source has lost a part of one.
    async fn mirror(&mut self, directory: String) -> anyhow::Result<Vec<DataFile>> {
        let CatchUp { source, target, .. } = self.catch_up;
        let files = layout::wanted_files(source, &directory).await?;
        let compared =
            target.run(move |target| Ok((layout::cut_pages(target, &directory, &files)?, directory, files)));
        let (cut, directory, files) = compared.await?;
        for pages in cut.chunks(PAGES_PER_QUESTION) {
            for (page, opinion) in pages.iter().zip(self.second.ask(pages).await) {
                ensure!(
                    !matches!(opinion, SecondOpinion::Rows(_)),
                    "the source lacks {page}, which two members have: check its disk, and give it a new copy"
                );
            }
        }
        Ok(target.run(move |target| layout::mirror(target, &directory, &files).map(|()| files)).await?)
    }

    async fn send(&mut self, batch: Batch) -> anyhow::Result<()> {
        let CatchUp { target, total, .. } = self.catch_up;
        self.result.compared += batch.size();
        self.result.fetched += batch.fetch(&mut self.second, target, &mut self.result.damaged).await?;
        target.options.progress.send_replace(CloneProgress {
            doing: ClonePhase::CatchingUp,
            done: self.result.compared,
            total: self.result.compared.max(*total),
            since: Some(self.began),
            at: Moment::now(),
        });
        if let Some(rate) = target.options.max_rate {
            let due = self.began + Duration::from_millis(self.result.fetched * 1000 / rate.max(1));
            tokio::time::sleep(Moment::now().until(due)).await;
        }
        if Moment::now().since(self.wal_at) >= WAL_INTERVAL {
            self.backup.fetch_wal(&target.paths).await?;
            self.wal_at = Moment::now();
        }
        Ok(())
    }
}

fn mark(options: &CatchUpOptions, done: bool) -> UnfinishedMark {
    UnfinishedMark {
        what: "a catch-up by pages".to_owned(),
        minimum_lsn: Some(options.minimum_lsn.0),
        trusted_before: Some(options.trusted_before.0),
        done,
        ..UnfinishedMark::default()
    }
}

fn write_file(paths: &Paths, name: &str, content: &[u8]) -> io::Result<()> {
    files::write(&paths.data_dir.join(name), content, files::mode_for(&paths.data_dir))
}

/// Syncs the data first, because the label allows a start.
fn complete(Target { paths, options, .. }: &Target, end: &BackupEnd) -> io::Result<()> {
    let mut places = paths::outside_links(&paths.data_dir)?;
    places.push(paths.data_dir.clone());
    files::sync_file_systems(&places)?;
    write_file(paths, "global/pg_control", &end.control)?;
    write_file(paths, "standby.signal", b"")?;
    write_file(paths, "backup_label", end.label.as_bytes())?;
    UnfinishedWork::Rewind.mark(paths, &mark(options, true))
}
