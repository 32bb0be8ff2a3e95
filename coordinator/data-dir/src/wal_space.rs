//! Makes room on the volume of `pg_wal` (docs/src/concepts/slots.md#member-slots). A file keeps a reserve there,
//! because a promotion and a recovery must write WAL before any can be removed.

use std::fs::{
    OpenOptions, {self},
};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use matriarch_dcs::Lsn;
use matriarch_postgres::waldump::segment_number;
use matriarch_postgres::{Paths, controldata, files, paths, run_blocking, slots};
use rustix::fs::{FallocateFlags, OFlags, fallocate};

use crate::free_space;

/// The size of the reserve, in bytes: four segments of the usual size.
pub const RESERVE: u64 = 64 << 20;
/// What a standby needs to start, in bytes. It leaves the rest of the reserve for its promotion.
pub const FOR_STANDBY: u64 = 1 << 20;

/// The file is not in `pg_wal`, because `pg_rewind` would copy it.
fn path(paths: &Paths) -> io::Result<PathBuf> {
    Ok(match paths.wal().is_symlink() {
        true => paths::beside(&paths.wal().canonicalize()?, ".wal-reserve"),
        false => paths.beside(".wal-reserve"),
    })
}

fn open(paths: &Paths, create: bool) -> io::Result<fs::File> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    OpenOptions::new().write(true).create(create).mode(0o600).custom_flags(flags).open(path(paths)?)
}

/// Fills the reserve if there is room to spare. Blocking.
///
/// # Errors
/// If there is no `pg_wal`, the file cannot be on its volume, or the file system cannot reserve space.
pub fn fill_reserve(paths: &Paths) -> io::Result<()> {
    let (wal, file) = (paths.wal().canonicalize()?, path(paths)?);
    if !super::same_file_system(&wal, &file) {
        return Err(io::Error::other("the volume is mounted at the data directory or at pg_wal"));
    }
    if file.symlink_metadata().is_ok_and(|found| found.len() == RESERVE) || free_space(&wal)? < 4 * RESERVE {
        return Ok(());
    }
    Ok(fallocate(open(paths, true)?, FallocateFlags::empty(), 0, RESERVE)?)
}

/// Gives up as much of the reserve as is needed for `wanted` free bytes. Without a reserve, Postgres reports the full
/// disk. Blocking.
pub fn release_reserve(paths: &Paths, wanted: u64) {
    let lacking = free_space(&paths.wal()).map_or(0, |free| wanted.saturating_sub(free));
    if lacking == 0 {
        return;
    }
    let _ = open(paths, false).and_then(|file| {
        file.set_len(file.metadata()?.len().saturating_sub(lacking))?;
        // ext4 gives the blocks back when its journal is written.
        file.sync_all()
    });
}

/// Returns true if little is free on the volume. Blocking.
pub fn is_short(paths: &Paths) -> bool {
    free_space(&paths.wal()).is_ok_and(|free| free < 2 * RESERVE)
}

/// If the disk is nearly full, removes the archived segments before `needed` and before the REDO location. Postgres
/// would do that at its next checkpoint, but may have no room to get there. A server with a logical slot keeps all.
pub async fn remove_archived(paths: &Paths, needed: Lsn) {
    let removed = async {
        let (control, paths) = (controldata::read(paths).await?, paths.clone());
        let remove = move || remove_before(&paths, needed.min(control.redo), control.wal_segment_size);
        anyhow::Ok(run_blocking(remove).await?)
    };
    match removed.await {
        Ok(0) => {}
        Ok(count) => tracing::info!("removed {count} archived WAL segments, because the disk is nearly full"),
        Err(error) => tracing::warn!("archived WAL was not removed: {error:#}"),
    }
}

fn remove_before(paths: &Paths, needed: Lsn, segment_size: u64) -> io::Result<usize> {
    if !is_short(paths) || !slots::logical_on_disk(paths)?.is_empty() {
        return Ok(0);
    }
    let mut removed = 0;
    for entry in fs::read_dir(paths.wal().join("archive_status"))? {
        let mark = entry?.path();
        let Some(name) = mark.file_name().and_then(|name| name.to_str()?.strip_suffix(".done")) else {
            continue;
        };
        if segment_number(name, segment_size).is_some_and(|number| number < needed.0 / segment_size) {
            removed += usize::from(files::remove(&paths.wal().join(name))?);
            files::remove(&mark)?;
        }
    }
    Ok(removed)
}
