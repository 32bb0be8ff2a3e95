//! Reserves a little disk space while the quarantine has entries, so that they can be deleted from a full disk. The
//! request, its approval, the audit log and the ticket must all be written before the first file is deleted.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use matriarch_postgres::Paths;
use matriarch_postgres::files::remove;
use rustix::fs::{FallocateFlags, OFlags, fallocate};

use crate::rename::free_space;

/// The size of the reserve, in bytes.
const SIZE: u64 = 4 << 20;
/// One write gets this much of it, in bytes. The rest stays reserved, because other programs take any free space.
const PORTION: u64 = 256 << 10;
/// The reserve is filled only if this much is free, in bytes.
const MIN_FREE: u64 = 16 * SIZE;

fn path(paths: &Paths) -> PathBuf {
    paths.beside(".reserve")
}

fn open(paths: &Paths, create: bool) -> io::Result<std::fs::File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    OpenOptions::new().write(true).create(create).mode(0o600).custom_flags(flags).open(path(paths))
}

/// Fills the reserve if the quarantine has entries, and removes it otherwise.
///
/// # Errors
/// If the file cannot be written, or its file system cannot reserve space.
pub fn update(paths: &Paths, has_entries: bool) -> io::Result<()> {
    let path = path(paths);
    let size = path.symlink_metadata().map(|found| found.len());
    match size {
        Ok(_) if !has_entries => remove(&path).map(drop),
        Ok(SIZE) => Ok(()),
        _ if !has_entries || free_space(&path)? < MIN_FREE => Ok(()),
        _ => Ok(fallocate(open(paths, true)?, FallocateFlags::empty(), 0, SIZE)?),
    }
}

/// Frees a portion of the reserve if the disk is full. Without a reserve, the next write reports the full disk.
pub(super) fn release_if_full(paths: &Paths) {
    if free_space(&path(paths)).is_ok_and(|free| free < PORTION / 2) {
        let _ = open(paths, false).and_then(|file| {
            file.set_len(file.metadata()?.len().saturating_sub(PORTION))?;
            // ext4 gives the blocks back when its journal is written.
            file.sync_all()
        });
    }
}
