//! Describes the data directory for decisions: its files, `pg_control` and the free space. A
//! separate thread reads them, so that a disk that hangs does not keep a leader from stepping
//! down (F108).

use std::path::Path;
use std::time::Duration;

use matriarch_core::{ControlData, ControlState, DataDirState, ProcessState, Unfinished, WalSpace};
use matriarch_data_dir as data_dir;
use matriarch_dcs::{Moment, Timeline};
use matriarch_member::settings::Settings;
use matriarch_postgres::controldata::{ControlFile, ControlFileHead, DbState};
use matriarch_postgres::process::PidFile;
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{Paths, controldata, paths, progress};
use tokio::task::JoinSet;

use crate::instance::Instance;

/// Timeout for one read. After it, the previous result is used.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum age of a result while the server answers.
const MAX_AGE: Duration = Duration::from_secs(3);
/// The maximum age if there is little free space, or if the directory could not be read.
const SHORT_MAX_AGE: Duration = Duration::from_millis(500);

/// With less WAL than this, in bytes, a rewind is quick.
const MUCH_WAL: u64 = 384 << 20;
/// Comparing so many bytes of pages takes as long as recovering and copying one byte of WAL.
const PAGES_PER_WAL: u64 = 8;

const NO_CONTROL: &str = "it holds files, but no global/pg_control";

/// The result of one read of the data directory.
#[derive(Debug, Clone)]
pub struct DataDirReading {
    /// Whether the directory has files.
    pub contents: DataDirContents,
    /// Device and inode. `None` if the directory does not exist.
    pub identity: Option<(u64, u64)>,
    /// The first fields of `pg_control`.
    pub head: Option<ControlFileHead>,
    /// `pg_control` exists.
    pub control: bool,
    /// It is missing or has a wrong checksum, and no other program is known to have caused that.
    pub is_control_damaged: bool,
    /// If a server is running, it accepts connections.
    pub is_ready: bool,
    /// If a server is running, it is shutting down and waits only for standbys.
    pub waits_for_standbys: bool,
    /// If a server is running, it is starting.
    pub starting: bool,
    /// The PID of a postmaster that has begun a shutdown. It is read before the control file.
    pub stopping: Option<u32>,
    /// `standby.signal` exists.
    pub standby_signal: bool,
    /// `recovery.signal` exists without `standby.signal`.
    pub recovery_signal: bool,
    /// `backup_label` exists.
    pub backup_label: bool,
    /// The timeline that restored data replace.
    pub replaces: Option<Timeline>,
    /// The marker file of a rewind.
    pub rewind: Option<UnfinishedMark>,
    /// The marker file of a bootstrap.
    pub bootstrap: Option<UnfinishedMark>,
    /// The marker file of a deletion under a running primary.
    pub deletion_mark: Option<UnfinishedMark>,
    /// The major version in `PG_VERSION`.
    pub version: Option<u32>,
    /// A socket or named pipe in the directory.
    pub special_file: Option<String>,
    /// Free space for Postgres.
    free_space: FreeSpace,
    /// Free bytes on the volume of `pg_wal`.
    free_for_wal: Option<u64>,
    /// The number of files in `pg_wal`.
    pub wal_files: u64,
}

/// Whether the data directory has files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataDirContents {
    /// It is empty or does not exist.
    Nothing,
    /// It has files.
    Something,
    /// It cannot be read.
    Unreadable(String),
}

/// The last result, and the read in progress.
#[derive(Debug, Default)]
pub struct DataDirReader {
    found: Option<(Moment, DataDirReading)>,
    reading: JoinSet<DataDirReading>,
    since: Moment,
    /// The data changed after the current read had started.
    stale: bool,
    /// The last known free space. It is kept when the other results are discarded.
    free_space: FreeSpace,
}

impl DataDirReader {
    /// Reads the directory again if the last result is old, or if `force` is true.
    pub async fn refresh(&mut self, paths: &Paths, force: bool) {
        let at = Moment::now();
        let before = self.free_space;
        let readable =
            self.last_result().is_none_or(|found| !matches!(found.contents, DataDirContents::Unreadable(_)));
        let max_age = if before == FreeSpace::Enough && readable { MAX_AGE } else { SHORT_MAX_AGE };
        if !force && self.found.as_ref().is_some_and(|(read_at, _)| at.since(*read_at) < max_age) {
            return;
        }
        loop {
            // Only one read at a time, because reads that hang would use up all threads.
            if self.reading.is_empty() {
                let paths = paths.clone();
                self.reading.spawn_blocking(move || read(&paths, before));
                (self.since, self.stale) = (Moment::now(), false);
            }
            // If a read hangs, later cycles check it without waiting.
            let time_limit = if at.since(self.since) > TIMEOUT { Duration::ZERO } else { TIMEOUT };
            match tokio::time::timeout(time_limit, self.reading.join_next()).await {
                Ok(Some(Ok(_))) if self.stale => {}
                Ok(Some(Ok(found))) => {
                    found.free_space.log_change(self.free_space, paths);
                    self.free_space = found.free_space;
                    self.found = Some((self.since, found));
                    return;
                }
                _ => return,
            }
        }
    }

    /// Discards the result, because the data has changed.
    pub fn forget(&mut self) {
        self.found = None;
        self.stale = true;
    }

    /// Returns true if the volume is full.
    pub fn is_full(&self) -> bool {
        self.free_space.is_exhausted()
    }

    /// Describes the volume of `pg_wal`.
    pub fn wal_space(&self) -> Option<WalSpace> {
        let found = self.last_result()?;
        Some(WalSpace { free: found.free_for_wal?, redo: found.head?.redo })
    }

    /// The last result.
    pub fn last_result(&self) -> Option<&DataDirReading> {
        self.found.as_ref().map(|(_, found)| found)
    }

    /// How long the current read has been running.
    pub fn read_duration(&self) -> Duration {
        if self.reading.is_empty() { Duration::ZERO } else { Moment::now().since(self.since) }
    }
}

fn read(paths: &Paths, before: FreeSpace) -> DataDirReading {
    // A marker that cannot be read may forbid a start, so then nothing is known of the directory.
    let marks = UnfinishedWork::Rewind
        .read(paths)
        .and_then(|rewind| Ok((rewind, UnfinishedWork::Bootstrap.read(paths)?)));
    let (contents, (rewind, bootstrap)) = match marks {
        Ok(marks) => (contents(paths), marks),
        Err(error) => {
            (DataDirContents::Unreadable(format!("a marker beside it cannot be read: {error}")), (None, None))
        }
    };
    // Without this mark, restored data would count as the cluster's own.
    let (contents, replaces) = match (data_dir::RestoreMark::read(paths), contents) {
        (Err(error), DataDirContents::Something) => {
            (DataDirContents::Unreadable(format!("standby.signal cannot be read: {error}")), None)
        }
        (mark, contents) => (contents, mark.ok().flatten().map(|mark| mark.replaces)),
    };
    let pid_file = PidFile::read(&paths.pid_file());
    DataDirReading {
        contents,
        replaces,
        identity: data_dir::identity(&paths.data_dir).ok(),
        head: controldata::head(&paths.data_dir),
        control: paths.data_dir.join("global/pg_control").exists(),
        is_control_damaged: is_control_damaged(&paths.data_dir),
        is_ready: pid_file.as_ref().is_some_and(|file| file.status == "ready"),
        waits_for_standbys: progress::waits_for_standbys(paths),
        starting: pid_file.as_ref().is_some_and(|file| file.status == "starting"),
        stopping: pid_file.filter(|file| file.status == "stopping").map(|file| file.pid),
        standby_signal: paths.standby_signal().exists(),
        recovery_signal: paths.recovery_signal().exists() && !paths.standby_signal().exists(),
        backup_label: paths.data_dir.join("backup_label").exists(),
        rewind,
        bootstrap,
        // An unreadable marker is ignored here, because it is no reason to stop a healthy primary.
        deletion_mark: UnfinishedWork::Vanished.read(paths).ok().flatten(),
        version: matriarch_postgres::parameters::major_of_data(&paths.data_dir),
        special_file: paths::special_file(&paths.data_dir),
        free_space: FreeSpace::refresh(paths, before),
        free_for_wal: free_bytes(&paths.wal()),
        wal_files: std::fs::read_dir(paths.wal()).map_or(0, |files| files.count() as u64),
    }
}

/// `pg_upgrade` renames the control file, and pgBackRest restores it last.
fn is_control_damaged(data_dir: &Path) -> bool {
    let has = |name: &str| data_dir.join(name).exists();
    controldata::is_damaged(data_dir)
        && has("PG_VERSION")
        && !has("global/pg_control.old")
        && !has("backup.manifest")
}

fn contents(paths: &Paths) -> DataDirContents {
    match data_dir::is_empty(paths) {
        Ok(true) => DataDirContents::Nothing,
        Ok(false) => DataDirContents::Something,
        Err(error) => DataDirContents::Unreadable(error.to_string()),
    }
}

/// Less free space than this counts as full, in bytes. A table can grow by half of it at once.
const FULL_BYTES: u64 = 1 << 20;
/// A full volume counts as full until this much is free, in bytes. Space from one removed WAL file
/// is soon used again.
const RECOVERED_BYTES: u64 = 64 << 20;
/// With less free space than this, in bytes, the space is checked more often.
const LOW_BYTES: u64 = 4 << 30;

/// The free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum FreeSpace {
    /// The volume is full: clients get errors for writes that need space.
    Nothing,
    /// The volume may soon be full.
    Little,
    /// Enough space, or the file system does not say.
    #[default]
    Enough,
}

impl FreeSpace {
    /// Returns the current free space. `before` is the previous result.
    pub fn refresh(paths: &Paths, before: Self) -> Self {
        let places = [paths.data_dir.clone(), paths.data_dir.join("pg_wal")];
        places
            .iter()
            .filter_map(|place| free_bytes(place))
            .map(|free| Self::of(free, before))
            .min()
            .unwrap_or_default()
    }

    fn of(free: u64, before: Self) -> Self {
        match free {
            0..FULL_BYTES => Self::Nothing,
            FULL_BYTES..RECOVERED_BYTES if before == Self::Nothing => Self::Nothing,
            FULL_BYTES..LOW_BYTES => Self::Little,
            _ => Self::Enough,
        }
    }

    /// Returns true if the volume is full.
    pub fn is_exhausted(self) -> bool {
        self == Self::Nothing
    }

    /// Logs when the volume becomes full, and when it has space again.
    pub fn log_change(self, before: Self, paths: &Paths) {
        let place = paths.data_dir.display();
        if self.is_exhausted() && !before.is_exhausted() {
            tracing::error!(
                "Postgres is out of disk space or inodes ({place}, or its pg_wal): free up space beside the data \
                 directory or enlarge its volume; matriarchctl quarantine list shows the size of old copies. Remove nothing \
                 inside the data directory by hand"
            );
        } else if before.is_exhausted() && !self.is_exhausted() {
            tracing::info!("Postgres has free disk space again ({place})");
        }
    }
}

/// A free inode counts as this many bytes. So a volume is full below 16, and has room again with 1024.
const BYTES_PER_INODE: u64 = 64 << 10;

/// Free bytes for an ordinary user. `None` if the file system does not say. Btrfs reports no inodes.
fn free_bytes(place: &Path) -> Option<u64> {
    let found = rustix::fs::statvfs(place).ok()?;
    let by_inodes = if found.f_files > 0 { found.f_favail.saturating_mul(BYTES_PER_INODE) } else { u64::MAX };
    (found.f_blocks > 0).then(|| found.f_bavail.saturating_mul(found.f_frsize).min(by_inodes))
}

/// A disk counts as failed after at least this time without an answer (F108).
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

impl Instance {
    /// The last read of the data directory.
    pub fn disk(&self) -> &DataDirReader {
        &self.disk
    }

    /// Returns the major version of the data, or `of_cluster` if there are none yet.
    pub async fn major(&mut self, settings: &Settings, of_cluster: u32) -> Option<u32> {
        self.disk.refresh(&settings.paths, self.postmaster.is_none()).await;
        let found = self.disk.last_result()?;
        found.version.or((found.contents == DataDirContents::Nothing).then_some(of_cluster))
    }

    /// Discards the last read, because files have changed.
    pub fn invalidate(&mut self) {
        self.disk.forget();
    }

    /// The current state of the data directory.
    pub fn data(&self, settings: &Settings, unfinished: Option<Unfinished>) -> DataDirState {
        let dir = settings.paths.data_dir.display();
        let read_time = self.disk.read_duration();
        if read_time >= settings.cluster.ttl.max(DISK_TIMEOUT) {
            return DataDirState::Unreadable(format!(
                "{dir}: the disk has not answered for {} s",
                read_time.as_secs()
            ));
        }
        let Some(found) = self.disk.last_result() else { return DataDirState::NotRead };
        match &found.contents {
            DataDirContents::Nothing => return DataDirState::Empty,
            DataDirContents::Unreadable(why) => return DataDirState::Unreadable(format!("{dir}: {why}")),
            DataDirContents::Something => {}
        }
        if let Some(unfinished) = unfinished {
            return DataDirState::Unfinished(unfinished);
        }
        if found.is_control_damaged && self.process == Some(ProcessState::Gone) {
            let flaw = if found.control { "its global/pg_control cannot be read" } else { NO_CONTROL };
            return DataDirState::Damaged(format!("{dir}: {flaw}"));
        }
        let Some(head) = found.head else {
            return match found.control {
                true => DataDirState::Damaged(format!("{dir}: its global/pg_control cannot be read")),
                false => DataDirState::Unreadable(format!("{dir}: {NO_CONTROL}")),
            };
        };
        DataDirState::Present(ControlData {
            system_id: head.system_id,
            state: match state(head.state) {
                // During a start, `pg_control` shows recovery only for a part of the time.
                ControlState::InProduction | ControlState::Other
                    if found.starting && self.process == Some(ProcessState::Postmaster) =>
                {
                    ControlState::InCrashRecovery
                }
                state => state,
            },
            timeline: head.timeline,
            checkpoint: head.checkpoint,
            // Read separately, because it may take long.
            end: None,
            minimum_recovery: self
                .control
                .as_ref()
                .map(|control| (control.min_recovery_timeline, control.min_recovery))
                .filter(|(timeline, _)| timeline.0 > 0),
            standby_signal: found.standby_signal,
            recovery_signal: found.recovery_signal,
            backup_label: found.backup_label,
            replaces: found.replaces,
            rewindable: self.control.as_ref().is_none_or(ControlFile::allows_rewind),
            to_recover: self.wal.last_flush.ahead_of(head.redo),
            recovery_rate: self.wal.rate.0,
        })
    }
}

impl Instance {
    /// True if a catch-up by pages is faster than a rewind of data of this size, in bytes. `pg_rewind` copies all WAL
    /// of its source, which keeps about as much as this server. A catch-up reads all pages, and trusts them only with
    /// checksums.
    pub fn has_much_wal(&self, data_size: u64) -> bool {
        let (Some(control), Some(found)) = (&self.control, self.disk.last_result()) else { return false };
        let size = found.wal_files * control.wal_segment_size;
        control.checksums && size >= MUCH_WAL.max(data_size / PAGES_PER_WAL)
    }
}

fn state(state: DbState) -> ControlState {
    match state {
        DbState::ShutDown => ControlState::ShutDown,
        DbState::ShutDownInRecovery => ControlState::ShutDownInRecovery,
        DbState::InArchiveRecovery => ControlState::InArchiveRecovery,
        DbState::InProduction | DbState::ShuttingDown => ControlState::InProduction,
        DbState::InCrashRecovery => ControlState::InCrashRecovery,
        DbState::StartingUp => ControlState::Other,
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    /// F108.
    #[tokio::test]
    async fn a_hung_disk_does_not_block_the_main_loop() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        let mut disk = DataDirReader::default();
        while disk.last_result().is_none() {
            disk.refresh(&paths, true).await;
        }
        assert_eq!(disk.last_result().unwrap().contents, DataDirContents::Nothing);
        assert_eq!(disk.read_duration(), Duration::ZERO);
        // Reading a named pipe without a writer blocks forever.
        let pipe = paths.beside(".rewind");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::from_raw_mode(0o600)).unwrap();
        disk.refresh(&paths, true).await;
        let began = Moment::now();
        disk.refresh(&paths, true).await;
        assert!(Moment::now().since(began) < TIMEOUT, "it waits for the disk once");
        assert!(disk.read_duration() > Duration::ZERO && disk.last_result().is_some());
        drop(std::fs::OpenOptions::new().write(true).open(&pipe).unwrap());
        tokio::time::timeout(Duration::from_secs(10), async {
            while disk.read_duration() > Duration::ZERO {
                disk.refresh(&paths, true).await;
                tokio::task::yield_now().await;
            }
        })
        .await
        .unwrap();
        assert!(disk.last_result().unwrap().rewind.is_some());
    }
}

#[cfg(test)]
mod free_space_tests {
    use super::*;

    #[test]
    fn a_disk_stays_full_if_little_space_is_freed() {
        let seen = [5 << 30, 100 << 20, 4096, 16 << 20, 65 << 20, 16 << 20].into_iter();
        let told = seen.scan(FreeSpace::default(), |before, free| {
            *before = FreeSpace::of(free, *before);
            Some(*before)
        });
        use FreeSpace::{Enough, Little, Nothing};
        assert_eq!(told.collect::<Vec<_>>(), [Enough, Little, Nothing, Nothing, Little, Little]);
    }
}
