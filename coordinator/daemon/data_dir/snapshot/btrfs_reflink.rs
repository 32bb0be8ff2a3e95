//! Snapshots that lie in the quarantine: of a btrfs subvolume, or a copy with reflinks, which
//! shares disk space with the original.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use rustix::fs::{CWD, IFlags, Mode, OFlags, ioctl_ficlone, ioctl_getflags, ioctl_setflags, openat};

use crate::data_dir::quarantine::UnfinishedEntry;
use crate::data_dir::rename::{self, existing_ancestor, identity};
use crate::data_dir::snapshot::{
    DataDirSnapshot, SHORT_COMMAND_TIMEOUT, SNAPSHOT_TIMEOUT, SnapshotDriver, SnapshotSource,
    file_system_type, system_program,
};
use crate::postgres::run_blocking;

/// The magic number of btrfs (`BTRFS_SUPER_MAGIC`).
const BTRFS: i64 = 0x9123_683E;
/// The inode of the top of each subvolume (`BTRFS_FIRST_FREE_OBJECTID`).
const SUBVOLUME_INODE: u64 = 256;

pub(super) async fn probe(data_dir: &Path, quarantine: &Path) -> anyhow::Result<()> {
    let is_subvolume = file_system_type(data_dir)? == BTRFS
        && identity(data_dir).is_ok_and(|(_, inode)| inode == SUBVOLUME_INODE);
    ensure!(is_subvolume, "the data directory is no subvolume of btrfs");
    probe_reflink(data_dir, quarantine).await?;
    system_program("btrfs").arg("--version").succeed(SHORT_COMMAND_TIMEOUT).await?;
    Ok(())
}

pub(super) async fn take(subject: &SnapshotSource) -> anyhow::Result<PathBuf> {
    let quarantine = subject.quarantine.clone();
    let entry = run_blocking(move || {
        let entry = UnfinishedEntry::new(&quarantine, "snapshot", "data", "before a repair wrote over it");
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

pub(super) async fn probe_reflink(data_dir: &Path, quarantine: &Path) -> anyhow::Result<()> {
    let (from, to) = (data_dir.to_owned(), quarantine.to_owned());
    let shared = run_blocking(move || shares_space(&from, &to)).await;
    shared.context("files cannot share space between the data directory and the quarantine")
}

pub(super) async fn take_reflink(subject: &SnapshotSource) -> anyhow::Result<PathBuf> {
    // If the caller stops waiting, it may start the server. The copy is then discarded, because its
    // files may differ in time.
    let cancel_guard = CancelOnDrop(Arc::new(AtomicBool::new(false)));
    let (subject, cancelled) = (subject.clone(), Arc::clone(&cancel_guard.0));
    let copied = run_blocking(move || copy(&subject, &cancelled)).await;
    drop(cancel_guard);
    Ok(copied?)
}

fn copy(subject: &SnapshotSource, cancelled: &AtomicBool) -> io::Result<PathBuf> {
    let data_dir = &subject.paths.data_dir;
    let entry =
        UnfinishedEntry::new(&subject.quarantine, "snapshot", "data", "before a repair wrote over it");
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
    clone(&source, &temp_file(to)?)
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
            clone(&source, &copy)?;
            copy.set_permissions(source.metadata()?.permissions())?;
        }
    }
    Ok(())
}

fn clone(source: &File, to: &File) -> io::Result<()> {
    match ioctl_ficlone(to, source) {
        // On btrfs, reflinks need the same copy-on-write setting on both files.
        Err(rustix::io::Errno::INVAL) if ioctl_getflags(source)?.contains(IFlags::NOCOW) => {
            ioctl_setflags(to, ioctl_getflags(to)? | IFlags::NOCOW)?;
            Ok(ioctl_ficlone(to, source)?)
        }
        done => Ok(done?),
    }
}
