//! Keeps a server from starting without one of its tablespaces, as with a volume that is not mounted. Recovery would
//! create the files again, with only the pages that the WAL has. The next vacuum and inserts would then overwrite the
//! rows on the standbys (chaos/findings/postgres-empty-tablespace.sh).
//!
//! The same holds for a volume that was restored from a snapshot without the others. Postgres does not notice that, so
//! the tablespaces of a running server get marks (docs/src/design.md#damage).

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{XattrFlags, fsetxattr, getxattr};
use rustix::io::Errno;

use crate::process::PidFile;
use crate::{Paths, Postmaster, controldata, paths, run_blocking};

/// The extended attribute with a [`Mark`].
const ATTRIBUTE: &str = "user.matriarch.mark";
/// Pause between two marks. A snapshot that is younger may not be noticed.
const MARK_INTERVAL: Duration = Duration::from_secs(5);

/// A tablespace or WAL directory with which the server must not start.
#[derive(Debug, thiserror::Error)]
#[error("{cause}: {way_out}")]
pub struct UnusableDirectory {
    /// What is wrong, with the path.
    pub cause: String,
    /// What an operator can do.
    pub way_out: &'static str,
}

/// Checks that a linked `pg_wal` exists, and that each linked tablespace has the current directory of this server's
/// version.
///
/// # Errors
/// The first one that is known to be missing or old. Postgres itself reports files that cannot be read.
pub async fn check(paths: &Paths) -> Result<(), UnusableDirectory> {
    let data_dir = paths.data_dir.clone();
    run_blocking(move || find_unusable(&data_dir)).await.unwrap_or_default().map_or(Ok(()), Err)
}

/// Returns the name of this server's directory in each tablespace (`TABLESPACE_VERSION_DIRECTORY`).
///
/// # Errors
/// If `PG_VERSION` or the control file cannot be read.
pub fn version_directory(data_dir: &Path) -> io::Result<String> {
    let version = head(data_dir)?.catalog_version;
    Ok(directory_name(fs::read_to_string(data_dir.join("PG_VERSION"))?.trim(), version))
}

/// Returns that name for a major version and a version of the catalogs.
pub fn directory_name(major: impl std::fmt::Display, catalog_version: u32) -> String {
    format!("PG_{major}_{catalog_version}")
}

fn head(data_dir: &Path) -> io::Result<controldata::ControlFileHead> {
    controldata::head(data_dir).ok_or_else(|| io::Error::other("the control file cannot be read"))
}

/// Returns this server's directory in each linked tablespace, such as `/srv/fast/PG_15_202209061`.
///
/// # Errors
/// If the data directory cannot be read.
pub fn directories(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let name = version_directory(data_dir)?;
    let tablespaces = paths::links(data_dir)?.into_iter().filter(|(link, _)| !link.ends_with("pg_wal"));
    Ok(tablespaces.map(|(_, target)| target.join(&name)).collect())
}

fn find_unusable(data_dir: &Path) -> io::Result<Option<UnusableDirectory>> {
    let is_missing = |dir: &PathBuf| dir.try_exists().is_ok_and(|exists| !exists);
    let directories = directories(data_dir)?;
    if let Some(dir) = directories.iter().find(|dir| is_missing(dir)) {
        return Ok(Some(UnusableDirectory {
            cause: format!("the tablespace directory {} is missing", dir.display()),
            way_out: "mount its volume, or run matriarchctl reinit; create that directory only if it held nothing but \
                      temporary files",
        }));
    }
    let wal = data_dir.join("pg_wal");
    if let Some(dir) = fs::read_link(&wal).ok().filter(|_| is_missing(&wal)) {
        return Ok(Some(UnusableDirectory {
            cause: format!("the WAL directory {} is missing", dir.display()),
            way_out: "mount its volume, or run matriarchctl reinit",
        }));
    }
    // Recovery starts at the redo point of the control file, and so never repeats an earlier change. A base backup
    // starts at that of its label.
    let (last, redo) = (Mark::read(&data_dir.join("pg_tblspc")), head(data_dir)?.redo.0);
    let Some(last) = last.filter(|_| !data_dir.join("backup_label").exists()) else { return Ok(None) };
    let is_old =
        |dir: &&PathBuf| Mark::read(dir).is_some_and(|it| it.number < last.number && it.redo != redo);
    Ok(directories.iter().find(is_old).map(|dir| UnusableDirectory {
        cause: format!("the tablespace directory {} is older than the data directory", dir.display()),
        way_out: "mount its current volume, or run matriarchctl reinit; restore all volumes of a member from one \
                  snapshot, never one alone",
    }))
}

/// Shows when a directory was last used by a running server.
#[derive(Debug, Clone, Copy)]
struct Mark {
    /// Grows with each mark.
    number: u64,
    /// The redo point of the control file at that time.
    redo: u64,
}

impl Mark {
    fn read(dir: &Path) -> Option<Self> {
        let mut bytes = [0; 64];
        let length = getxattr(dir, ATTRIBUTE, &mut bytes).ok()?;
        let (number, redo) = std::str::from_utf8(bytes.get(..length)?).ok()?.split_once(' ')?;
        Some(Self { number: number.parse().ok()?, redo: redo.parse().ok()? })
    }

    /// Does nothing on a file system without extended attributes.
    fn write(self, dir: &File) -> io::Result<()> {
        let text = format!("{} {}", self.number, self.redo);
        match fsetxattr(dir, ATTRIBUTE, text.as_bytes(), XattrFlags::empty()) {
            Err(Errno::NOTSUP) => Ok(()),
            written => written.map_err(io::Error::from).and_then(|()| dir.sync_all()),
        }
    }
}

/// Marks the tablespaces whenever the server runs. Never returns.
pub async fn keep_marking(paths: Paths) {
    loop {
        tokio::time::sleep(MARK_INTERVAL).await;
        let paths = paths.clone();
        let marked = run_blocking(move || {
            // The directories of a stopped server may be replaced one by one.
            let is_running = PidFile::read(&paths.pid_file())
                .is_some_and(|file| !file.status.is_empty() && Postmaster::open(file.pid).is_ok());
            if is_running { mark(&paths.data_dir) } else { Ok(()) }
        });
        if let Err(error) = marked.await {
            tracing::debug!("the tablespaces were not marked: {error}");
        }
    }
}

/// Gives the next mark to each tablespace, and then to `pg_tblspc`. So no crash leaves a tablespace with an older one.
fn mark(data_dir: &Path) -> io::Result<()> {
    let (directories, links) = (directories(data_dir)?, data_dir.join("pg_tblspc"));
    if directories.is_empty() {
        return Ok(());
    }
    let number = Mark::read(&links).map_or(0, |last| last.number.saturating_add(1));
    let mark = Mark { number, redo: head(data_dir)?.redo.0 };
    // Open all first: a write can hang until the directories have been replaced.
    let opened = directories.iter().chain([&links]).map(File::open).collect::<io::Result<Vec<_>>>()?;
    opened.iter().try_for_each(|dir| mark.write(dir))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Writes a control file with this redo point.
    fn checkpoint(data: &Path, redo: u8) {
        let mut control = [0; 56];
        control[8..12].copy_from_slice(&1300_u32.to_ne_bytes());
        control[40] = redo;
        fs::write(data.join("global/pg_control"), control).unwrap();
    }

    fn cause(data: &Path) -> String {
        find_unusable(data).unwrap().map(|found| found.cause).unwrap_or_default()
    }

    #[test]
    fn only_a_tablespace_that_has_missed_a_checkpoint_is_old() {
        let root = tempfile::tempdir().unwrap();
        let (data, space) = (root.path().join("data"), root.path().join("space/PG_15_0"));
        for dir in [&data.join("global"), &data.join("pg_tblspc"), &space] {
            fs::create_dir_all(dir).unwrap();
        }
        symlink(root.path().join("space"), data.join("pg_tblspc/16384")).unwrap();
        fs::write(data.join("PG_VERSION"), "15\n").unwrap();
        checkpoint(&data, 1);
        mark(&data).unwrap();
        let Some(snapshot) = Mark::read(&space) else { return eprintln!("no extended attributes here") };
        checkpoint(&data, 2);
        assert_eq!(cause(&data), "", "a crash before the next mark");

        let restore = || snapshot.write(&File::open(&space).unwrap()).unwrap();
        mark(&data).unwrap();
        restore();
        assert!(cause(&data).ends_with("PG_15_0 is older than the data directory"));
        checkpoint(&data, 1);
        assert_eq!(cause(&data), "", "recovery repeats all changes since the snapshot");
        checkpoint(&data, 2);
        rustix::fs::removexattr(&space, ATTRIBUTE).unwrap();
        assert_eq!(cause(&data), "", "a copy without the attribute");
        restore();
        fs::write(data.join("backup_label"), "").unwrap();
        assert_eq!(cause(&data), "", "a base backup");

        symlink(root.path().join("wal"), data.join("pg_wal")).unwrap();
        assert!(cause(&data).starts_with("the WAL directory"));
    }
}
