//! Keeps this host from archiving until it is known to belong to the owner of the repository. The gate is a stop file
//! of pgBackRest that only `archive-push` sees, so the WAL waits in `pg_wal`. All functions block.

use std::io;
use std::path::PathBuf;

use matriarch_postgres::{FoundProcesses, Paths, files, process};

use super::scratch::private_directory;

/// Returns the `lock-path` of `archive-push`.
pub(super) fn lock_path(paths: &Paths) -> PathBuf {
    matriarch_config::backup_folder(&paths.data_dir).join("archive-lock")
}

fn stop_file(paths: &Paths) -> PathBuf {
    lock_path(paths).join("all.stop")
}

pub(super) fn is_closed(paths: &Paths) -> bool {
    stop_file(paths).exists()
}

pub(super) fn open(paths: &Paths) -> io::Result<()> {
    files::remove(&stop_file(paths)).map(drop)
}

pub(super) fn close(paths: &Paths) -> io::Result<()> {
    private_directory(&lock_path(paths))?;
    files::write_if_changed(&stop_file(paths), b"", 0o600).map(drop)
}

/// Closes it if Postgres does not run. This may be the first boot of a cloned host, or of one that was replaced.
pub fn close_before_start(paths: &Paths) {
    let has_archived = matriarch_config::pgbackrest_file(&paths.data_dir).exists();
    if has_archived
        && !matches!(process::find(paths), Ok(FoundProcesses::Running(_)))
        && let Err(error) = close(paths)
    {
        tracing::warn!("this host may archive before it has checked who owns the repository: {error}");
    }
}
