//! Takes a snapshot of the data directory before `pg_rewind` or crash recovery changes it. The
//! first driver that works here is used: the operator's command, a btrfs subvolume, or a copy with
//! reflinks, which shares disk space with the original.
//!
//! Snapshots are stored in the quarantine. Those of the operator's command have a reference there.

use std::fs::{
    File, {self},
};
use std::io::{
    Write as _, {self},
};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_os::operator_command;
use matriarch_os::program::Program;
use matriarch_postgres::files::write;
use matriarch_postgres::paths::outside_links;
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{Paths, Stopped, run_blocking};
use rustix::fs::{CWD, IFlags, Mode, OFlags, ioctl_ficlone, ioctl_getflags, ioctl_setflags, openat, statfs};
use serde::{Deserialize, Serialize};

use crate::quarantine::{UnfinishedEntry, write_ticket};
use crate::rename::{
    existing_ancestor, identity, {self},
};
use crate::wal_backup::WalBackup;
use crate::{DataDirError, files, purge};

/// Time limit for checking a driver.
const SHORT_COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for taking or deleting a snapshot. The operator's command may copy all data.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Copy of the control file after crash recovery. It shows that the snapshot still belongs to the
/// directory.
pub(super) const RECOVERED: &str = "after-recovery";
const CONTROL: &str = "global/pg_control";

/// A method to take a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotDriver {
    /// The operator's command `matriarch.snapshot_command`.
    Command,
    /// A snapshot of the btrfs subvolume of the data directory.
    Subvolume,
    /// A copy with reflinks, which shares disk space with the original: XFS, btrfs.
    Reflink,
}

/// All drivers, in the order in which they are tried.
const DRIVERS: [SnapshotDriver; 3] =
    [SnapshotDriver::Command, SnapshotDriver::Subvolume, SnapshotDriver::Reflink];

/// The directory of which a snapshot is taken, and the settings for it.
#[derive(Debug, Clone)]
pub struct SnapshotSource {
    /// Paths of the Postgres instance.
    pub paths: Paths,
    /// Path of the quarantine.
    pub quarantine: PathBuf,
    /// The setting `matriarch.snapshot_command`.
    pub command: Option<String>,
}

/// A snapshot, as recorded in the ticket of its entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataDirSnapshot {
    driver: SnapshotDriver,
    /// Name of the snapshot for its driver. `None` if the snapshot is in the entry itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    /// The operator's command that deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// True if the snapshot is complete. If false, a part of it may exist.
    taken: bool,
}

/// Why no snapshot was taken.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// No driver works on this machine.
    #[error("no snapshot driver works here ({0})")]
    NoDriver(String),
    /// The driver failed.
    #[error("{driver} failed: {cause:#}")]
    Failed {
        /// The driver.
        driver: SnapshotDriver,
        /// The cause.
        cause: anyhow::Error,
    },
}

/// Checks all drivers and returns why each does not work here.
pub async fn probe(subject: &SnapshotSource) -> Vec<(SnapshotDriver, anyhow::Result<()>)> {
    let mut found = Vec::new();
    for driver in DRIVERS {
        found.push((driver, driver.is_usable(subject).await));
    }
    found
}

/// Takes a snapshot with the first driver that works. Returns its entry in the quarantine. Returns
/// `None` if a rewind has already begun, because the snapshot was taken before it.
///
/// # Errors
/// Fails if no driver works or the driver fails.
pub async fn take(
    subject: &SnapshotSource,
    stopped: &Stopped,
    saved_wal: &WalBackup,
) -> Result<Option<PathBuf>, SnapshotError> {
    let failed = |driver| move |cause| SnapshotError::Failed { driver, cause };
    let mut reasons = Vec::new();
    for driver in DRIVERS {
        if let Err(error) = driver.is_usable(subject).await {
            reasons.push(format!("{driver}: {error:#}"));
            continue;
        }
        if stopped.data_dir() != subject.paths.data_dir {
            return Err(failed(driver)(anyhow::anyhow!(
                "the check that Postgres has stopped was for another data directory"
            )));
        }
        let owned = subject.clone();
        let state =
            run_blocking(move || read_state(&owned)).await.map_err(|error| failed(driver)(error.into()))?;
        return match state {
            StateBeforeSnapshot::RewindBegun => Ok(None),
            StateBeforeSnapshot::Taken(entry) => Ok(Some(entry)),
            StateBeforeSnapshot::New => {
                driver.take(subject, saved_wal).await.map(Some).map_err(failed(driver))
            }
        };
    }
    Err(SnapshotError::NoDriver(reasons.join("; ")))
}

/// Records that crash recovery changed the control file, so that the snapshot still counts for this
/// directory.
///
/// # Errors
/// Fails if a file cannot be read or written.
pub fn note_crash_recovery(entry: &Path, paths: &Paths) -> io::Result<()> {
    write(&entry.join(RECOVERED), &fs::read(paths.data_dir.join(CONTROL))?, 0o600)
}

/// State of the directory before a snapshot is taken.
enum StateBeforeSnapshot {
    /// A rewind has begun to change the directory.
    RewindBegun,
    /// This entry has a snapshot, and no server has run since then.
    Taken(PathBuf),
    /// There is no current snapshot.
    New,
}

/// Finds out if a new snapshot is needed. An old one is current if it has the same control file.
fn read_state(subject: &SnapshotSource) -> io::Result<StateBeforeSnapshot> {
    if UnfinishedWork::Rewind.read(&subject.paths)?.is_some_and(|mark| !mark.done) {
        return Ok(StateBeforeSnapshot::RewindBegun);
    }
    let control = fs::read(subject.paths.data_dir.join(CONTROL))?;
    let is_same_control = |file: PathBuf| fs::read(file).is_ok_and(|then| then == control);
    for entry in fs::read_dir(&subject.quarantine)? {
        let entry = entry?.path();
        let has_snapshot = purge::read(&entry)
            .is_some_and(|ticket| ticket.done && ticket.snapshot.is_some_and(|snapshot| snapshot.taken));
        if has_snapshot
            && (is_same_control(purge::content(&entry).join(CONTROL))
                || is_same_control(entry.join(RECOVERED)))
        {
            return Ok(StateBeforeSnapshot::Taken(entry));
        }
    }
    Ok(StateBeforeSnapshot::New)
}

impl SnapshotDriver {
    /// Checks if this driver can take a snapshot here.
    async fn is_usable(self, subject: &SnapshotSource) -> anyhow::Result<()> {
        let data = &subject.paths.data_dir;
        if self != Self::Command && !outside_links(data)?.is_empty() {
            anyhow::bail!("tablespaces or the WAL are outside the data directory");
        }
        if matches!(self, Self::Subvolume | Self::Reflink) && subject.quarantine.starts_with(data) {
            anyhow::bail!("the quarantine lies within the data directory");
        }
        match self {
            Self::Command => command_probe(subject.command.as_deref(), data).await,
            Self::Subvolume => probe_subvolume(data, &subject.quarantine).await,
            Self::Reflink => probe_reflink(data, &subject.quarantine).await,
        }
    }

    /// Takes a snapshot. Returns its entry in the quarantine.
    async fn take(self, subject: &SnapshotSource, saved_wal: &WalBackup) -> anyhow::Result<PathBuf> {
        match self {
            Self::Subvolume => take_subvolume(subject).await,
            Self::Reflink => take_reflink(subject).await,
            Self::Command => take_by_command(subject, saved_wal).await,
        }
    }
}

/// Takes a snapshot with the operator's command. Writes its name to the ticket first, so that it can
/// be deleted after a crash.
async fn take_by_command(subject: &SnapshotSource, saved_wal: &WalBackup) -> anyhow::Result<PathBuf> {
    let entry = saved_wal.directory().to_owned();
    // Delete what an interrupted attempt left.
    let folder = entry.clone();
    run_blocking(move || clear(&folder).map_err(io::Error::other)).await?;
    let name = format!("matriarch-{}", entry.file_name().unwrap_or_default().to_string_lossy());
    let command = subject.command.clone();
    let begun =
        DataDirSnapshot { driver: SnapshotDriver::Command, name: Some(name.clone()), command, taken: false };
    let (folder, noted) = (entry.clone(), begun.clone());
    run_blocking(move || note(&folder, Some(noted)).map_err(io::Error::other)).await?;
    let taken = command_take(subject.command.as_deref(), &subject.paths.data_dir, &name).await;
    let folder = entry.clone();
    if let Err(error) = taken {
        // If this fails, the next attempt or the deletion of the entry removes it.
        let _ = run_blocking(move || clear(&folder).map_err(io::Error::other)).await;
        return Err(error);
    }
    let complete = DataDirSnapshot { taken: true, ..begun };
    run_blocking(move || note(&folder, Some(complete)).map_err(io::Error::other)).await?;
    Ok(entry)
}

/// Deletes the remains of an incomplete snapshot.
fn clear(entry: &Path) -> Result<(), DataDirError> {
    match purge::read(entry).and_then(|ticket| ticket.snapshot) {
        Some(snapshot) if !snapshot.taken => {
            snapshot.release()?;
            note(entry, None)
        }
        _ => Ok(()),
    }
}

fn note(entry: &Path, snapshot: Option<DataDirSnapshot>) -> Result<(), DataDirError> {
    let ticket = purge::read(entry).ok_or(DataDirError::NotOurs { path: entry.to_owned() })?;
    write_ticket(entry, &super::quarantine::Ticket { snapshot, ..ticket })
}

impl DataDirSnapshot {
    /// Describes a snapshot that is in its entry.
    fn within(driver: SnapshotDriver) -> Self {
        Self { driver, name: None, command: None, taken: true }
    }

    /// Deletes a snapshot outside of its entry. This blocks, so call it outside of the async
    /// threads.
    pub(super) fn release(&self) -> Result<(), DataDirError> {
        let Some(name) = &self.name else { return Ok(()) };
        let freed = tokio::runtime::Handle::try_current().map_err(io::Error::other).and_then(|runtime| {
            let freed = runtime.block_on(command_free(self.command.as_deref(), name));
            freed.map_err(|error| io::Error::other(format!("{error:#}")))
        });
        freed.map_err(files("freeing the snapshot", name))
    }
}

impl std::fmt::Display for SnapshotDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Command => "matriarch.snapshot_command",
            Self::Subvolume => "btrfs subvolume",
            Self::Reflink => "reflinks",
        })
    }
}

/// Returns the file system type at this path (`statfs(2)`).
fn file_system_type(path: &Path) -> io::Result<i64> {
    Ok(statfs(existing_ancestor(path)?.0)?.f_type)
}

/// Returns a system program. It may be in a directory that is only in the `PATH` of root.
fn system_program(name: &str) -> Program {
    let usual = ["/usr/sbin", "/sbin"].map(|folder| Path::new(folder).join(name));
    let path = usual.into_iter().find(|path| path.is_file()).unwrap_or_else(|| name.into());
    Program::new(path).in_c_locale()
}

/// The magic number of btrfs (`BTRFS_SUPER_MAGIC`).
const BTRFS: i64 = 0x9123_683E;
/// The inode of the top of each subvolume (`BTRFS_FIRST_FREE_OBJECTID`).
const SUBVOLUME_INODE: u64 = 256;

async fn probe_subvolume(data_dir: &Path, quarantine: &Path) -> anyhow::Result<()> {
    let is_subvolume = file_system_type(data_dir)? == BTRFS
        && identity(data_dir).is_ok_and(|(_, inode)| inode == SUBVOLUME_INODE);
    ensure!(is_subvolume, "the data directory is not a subvolume of btrfs");
    probe_reflink(data_dir, quarantine).await?;
    system_program("btrfs").arg("--version").succeed(SHORT_COMMAND_TIMEOUT).await?;
    Ok(())
}

async fn take_subvolume(subject: &SnapshotSource) -> anyhow::Result<PathBuf> {
    let quarantine = subject.quarantine.clone();
    let entry = run_blocking(move || {
        let entry = UnfinishedEntry::new(&quarantine, "snapshot", "data", "before a repair overwrote it");
        let entry = entry.map_err(io::Error::other)?;
        // The snapshot creates this directory itself.
        rename::remove_empty(entry.path()).map(|()| entry)
    });
    let entry = entry.await?;
    let snapshot = system_program("btrfs").args(["subvolume", "snapshot"]);
    snapshot.arg(&subject.paths.data_dir).arg(entry.path()).succeed(SNAPSHOT_TIMEOUT).await?;
    let paths = subject.paths.clone();
    let completed = run_blocking(move || {
        entry
            .mark_complete(&paths, Some(DataDirSnapshot::within(SnapshotDriver::Subvolume)))
            .map_err(io::Error::other)
    });
    Ok(completed.await?)
}

async fn probe_reflink(data_dir: &Path, quarantine: &Path) -> anyhow::Result<()> {
    let (from, to) = (data_dir.to_owned(), quarantine.to_owned());
    let shared = run_blocking(move || shares_space(&from, &to)).await;
    shared.context("files cannot share space between the data directory and the quarantine")
}

async fn take_reflink(subject: &SnapshotSource) -> anyhow::Result<PathBuf> {
    // If the caller stops waiting, it may start the server. The copy is then discarded, because its
    // files may differ in time.
    let cancel_guard = CancelOnDrop(Arc::new(AtomicBool::new(false)));
    let (subject, cancelled) = (subject.clone(), Arc::clone(&cancel_guard.0));
    let copied = run_blocking(move || copy_with_reflinks(&subject, &cancelled)).await;
    drop(cancel_guard);
    Ok(copied?)
}

fn copy_with_reflinks(subject: &SnapshotSource, cancelled: &AtomicBool) -> io::Result<PathBuf> {
    let data_dir = &subject.paths.data_dir;
    let entry = UnfinishedEntry::new(&subject.quarantine, "snapshot", "data", "before a repair overwrote it");
    let entry = entry.map_err(io::Error::other)?;
    copy_tree(data_dir, entry.path(), cancelled)?;
    fs::set_permissions(entry.path(), fs::metadata(data_dir)?.permissions())?;
    if cancelled.load(Ordering::SeqCst) {
        return Err(io::ErrorKind::Interrupted.into());
    }
    entry
        .mark_complete(&subject.paths, Some(DataDirSnapshot::within(SnapshotDriver::Reflink)))
        .map_err(io::Error::other)
}

/// Stops the copy when this is dropped, because the caller no longer waits for it.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Checks with temporary files if `to` can hold reflinks to files of `from`.
fn shares_space(from: &Path, to: &Path) -> io::Result<()> {
    let temp_file = |near: &Path| -> io::Result<File> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        Ok(openat(CWD, existing_ancestor(near)?.0, flags, Mode::RUSR | Mode::WUSR)?.into())
    };
    let source = match File::open(from.join("PG_VERSION")) {
        Ok(file) => file,
        Err(_) => {
            let mut file = temp_file(from)?;
            file.write_all(b"17\n")?;
            file
        }
    };
    reflink(&source, &temp_file(to)?)
}

/// Copies the content of a directory into an existing one, with permissions, but not the PID file.
/// Fails with `Interrupted` after `cancelled` becomes true.
fn copy_tree(from: &Path, to: &Path, cancelled: &AtomicBool) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        if cancelled.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let entry = entry?;
        let (name, kind) = (entry.file_name(), entry.file_type()?);
        let (source, target) = (entry.path(), to.join(&name));
        if name == "postmaster.pid" {
            continue;
        }
        if kind.is_dir() {
            fs::DirBuilder::new().mode(0o700).create(&target)?;
            copy_tree(&source, &target, cancelled)?;
            fs::set_permissions(&target, fs::metadata(&source)?.permissions())?;
        } else if kind.is_symlink() {
            symlink(fs::read_link(&source)?, &target)?;
        } else if kind.is_file() {
            let (source, copy) = (File::open(&source)?, File::create(&target)?);
            reflink(&source, &copy)?;
            copy.set_permissions(source.metadata()?.permissions())?;
        }
    }
    Ok(())
}

fn reflink(source: &File, to: &File) -> io::Result<()> {
    match ioctl_ficlone(to, source) {
        // On btrfs, reflinks need the same copy-on-write setting on both files.
        Err(rustix::io::Errno::INVAL) if ioctl_getflags(source)?.contains(IFlags::NOCOW) => {
            ioctl_setflags(to, ioctl_getflags(to)? | IFlags::NOCOW)?;
            Ok(ioctl_ficlone(to, source)?)
        }
        done => Ok(done?),
    }
}

/// Prepares the operator's command. It runs without a shell, as `COMMAND probe|take NAME DATA_DIR` or
/// `COMMAND free NAME`. It must return 0 if the step is possible, done, or was done before.
fn snapshot_command(line: Option<&str>, verb: &str, name: &str) -> anyhow::Result<Program> {
    let line = line.context("not set")?;
    Ok(operator_command::program("matriarch.snapshot_command", line)?.args([verb, name]))
}

async fn command_probe(line: Option<&str>, data_dir: &Path) -> anyhow::Result<()> {
    snapshot_command(line, "probe", "matriarch-probe")?.arg(data_dir).succeed(SHORT_COMMAND_TIMEOUT).await?;
    Ok(())
}

async fn command_take(line: Option<&str>, data_dir: &Path, name: &str) -> anyhow::Result<()> {
    snapshot_command(line, "take", name)?.arg(data_dir).succeed(SNAPSHOT_TIMEOUT).await?;
    Ok(())
}

async fn command_free(line: Option<&str>, name: &str) -> anyhow::Result<()> {
    snapshot_command(line, "free", name)?.succeed(SNAPSHOT_TIMEOUT).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use matriarch_postgres::unfinished::UnfinishedMark;

    use super::*;
    use crate::list;
    use crate::quarantine::UnfinishedEntry;
    use crate::tests::directory;

    fn subject(paths: &Paths) -> SnapshotSource {
        SnapshotSource { paths: paths.clone(), quarantine: paths.beside(".quarantine"), command: None }
    }

    /// Creates an entry with a complete copy of the control file.
    fn kept(paths: &Paths) -> PathBuf {
        let begun = UnfinishedEntry::new(&paths.beside(".quarantine"), "snapshot", "data", "a test").unwrap();
        fs::create_dir(begun.path().join("global")).unwrap();
        fs::copy(paths.data_dir.join(CONTROL), begun.path().join(CONTROL)).unwrap();
        begun.mark_complete(paths, Some(DataDirSnapshot::within(SnapshotDriver::Reflink))).unwrap()
    }

    #[test]
    fn an_unchanged_directory_needs_no_second_snapshot() {
        let (_dir, paths) = directory();
        let of = subject(&paths);
        fs::create_dir(&of.quarantine).unwrap();
        assert!(matches!(read_state(&of).unwrap(), StateBeforeSnapshot::New));
        let entry = kept(&paths);
        assert_eq!(list::list(&of.quarantine).unwrap()[0].kind, "snapshot");
        assert!(matches!(read_state(&of).unwrap(), StateBeforeSnapshot::Taken(found) if found == entry));
        let control = paths.data_dir.join(CONTROL);
        let changed = [fs::read(&control).unwrap(), vec![1]].concat();
        fs::write(&control, changed).unwrap();
        assert!(matches!(read_state(&of).unwrap(), StateBeforeSnapshot::New), "a server ran");
        note_crash_recovery(&entry, &paths).unwrap();
        assert!(matches!(read_state(&of).unwrap(), StateBeforeSnapshot::Taken(_)), "only crash recovery did");
        let mark = UnfinishedMark { what: "a rewind".into(), ..UnfinishedMark::default() };
        UnfinishedWork::Rewind.mark(&paths, &mark).unwrap();
        assert!(matches!(read_state(&of).unwrap(), StateBeforeSnapshot::RewindBegun));
    }

    #[test]
    fn an_interrupted_snapshot_is_removed() {
        let (_dir, paths) = directory();
        let quarantine = paths.beside(".quarantine");
        let begun = UnfinishedEntry::new(&quarantine, "snapshot", "data", "a test").unwrap();
        fs::write(begun.path().join("PG_VERSION"), "17").unwrap();
        let kind = || list::list(&quarantine).unwrap().first().map(|found| found.kind);
        assert_eq!(kind(), Some("copying"));
        assert!(purge::resume(&quarantine).0.is_empty(), "another task holds the lock");
        let entry = begun.entry().to_owned();
        drop(begun);
        assert_eq!(purge::resume(&quarantine).0, [entry]);
        assert_eq!(kind(), None);
    }

    #[tokio::test]
    async fn the_operators_command_is_asked_and_frees_what_it_made() {
        let (dir, paths) = directory();
        let (script, said) = (dir.path().join("snap"), dir.path().join("said"));
        let text = format!(
            "#!/bin/sh\necho \"$@\" >> {}\ntest \"$2\" != probe -o \"$3\" = matriarch-probe\n",
            said.display()
        );
        fs::write(&script, text).unwrap();
        // Run the script with `sh`: a process that another test forked may still have it open for
        // writing.
        let line = format!("sh {} -v", script.display());
        let of = SnapshotSource { command: Some(line.clone()), ..subject(&paths) };
        let serves = |found: Vec<(SnapshotDriver, anyhow::Result<()>)>| {
            found.iter().any(|(by, it)| *by == SnapshotDriver::Command && it.is_ok())
        };
        assert!(serves(probe(&of).await) && !serves(probe(&subject(&paths)).await));
        let snapshot = DataDirSnapshot {
            driver: SnapshotDriver::Command,
            name: Some("matriarch-x".into()),
            command: Some(line),
            taken: true,
        };
        run_blocking(move || snapshot.release().map_err(io::Error::other)).await.unwrap();
        let data = paths.data_dir.display();
        assert_eq!(
            fs::read_to_string(&said).unwrap(),
            format!("-v probe matriarch-probe {data}\n-v free matriarch-x\n")
        );
    }
}
