//! The directory `<data_dir>.upgrade`, in which a major upgrade builds the new data directory. The old and the new one
//! share the files of all tables, so neither is a copy, and neither enters the quarantine. The one that is not in use
//! at the end is deleted. All functions block.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use matriarch_api::audit::AuditEvent;
use matriarch_dcs::{Lsn, MajorUpgrade, Timeline};
use matriarch_postgres::parameters::major_of_data;
use matriarch_postgres::upgrade::reenable;
use matriarch_postgres::{Paths, Stopped, controldata, files, operator_files, paths};
use serde::{Deserialize, Serialize};

use crate::quarantine::make_private;
use crate::rename::{is_file_system_root, is_mount_point, persistent_identity, remove_tree, rename};
use crate::{audit, outside_parts, reached};

/// The new data directory, until it is installed.
pub const NEW: &str = "new";
/// The old data directory, from then until it is deleted.
const OLD: &str = "old";
/// The data directories of the check.
pub const SCRATCH: [&str; 3] = ["settings", "schema", "rehearsal"];
/// What the standbys fetch from the leader.
pub const BUNDLE: &str = "bundle";
const JOURNAL: &str = "journal.json";

/// What is known about the new data directory after a crash.
#[derive(Debug, Serialize, Deserialize)]
struct Journal {
    upgrade: MajorUpgrade,
    /// The tablespaces. None had a directory of the new version before.
    tablespaces: Vec<PathBuf>,
    /// The name of the old version's directory in them.
    old_directory: String,
    /// Set when the new directory is complete and on disk: the last checkpoint of the old one.
    checkpoint: Option<Lsn>,
}

/// Returns the path of a part of the directory.
pub fn path(paths: &Paths, part: &str) -> PathBuf {
    root(paths).join(part)
}

fn root(paths: &Paths) -> PathBuf {
    paths.beside(".upgrade")
}

/// Waits for other work in the directory. A task that was cancelled may still run in its thread.
pub fn lock() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read_journal(paths: &Paths) -> io::Result<Option<Journal>> {
    match fs::read(path(paths, JOURNAL)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    }
}

fn write_journal(paths: &Paths, journal: &Journal) -> io::Result<()> {
    files::write(&path(paths, JOURNAL), &serde_json::to_vec(journal)?, 0o600)
}

fn entries(folder: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let all = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        all => all?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(all
        .iter()
        .filter(|entry| is_wanted(&entry.file_name().to_string_lossy()))
        .map(fs::DirEntry::path)
        .collect())
}

/// Creates the empty directory, and notes where the upgrade will write.
///
/// # Errors
/// With the cure, if no hard links can be made there, or a tablespace has files of the new version.
pub fn begin(paths: &Paths, upgrade: &MajorUpgrade) -> io::Result<()> {
    discard(paths, None)?;
    let (_lock, data_dir) = (lock(), &paths.data_dir);
    if data_dir.is_symlink() || is_mount_point(data_dir) || is_file_system_root(data_dir) {
        return Err(io::Error::other(format!(
            "{} is a link or the top of a file system, so no hard links to its files can be made beside it: move the data into a directory below it",
            data_dir.display()
        )));
    }
    outside_parts::why_not_beside(data_dir).map_or(Ok(()), |why| Err(io::Error::other(why)))?;
    let links = paths::links(data_dir)?.into_iter().filter(|(link, _)| !link.ends_with("pg_wal"));
    let tablespaces: Vec<PathBuf> = links.map(|(_, target)| target).collect();
    for tablespace in &tablespaces {
        if let Some(other) =
            entries(tablespace, |name| name.starts_with(&format!("PG_{}_", upgrade.to)))?.pop()
        {
            return Err(io::Error::other(format!(
                "{} is in the way of the new version: move it away",
                other.display()
            )));
        }
    }
    if !entries(&root(paths), |name| !name.starts_with(JOURNAL))?.is_empty() {
        return Err(io::Error::other(format!(
            "{} was not made by matriarch: move it away",
            root(paths).display()
        )));
    }
    make_private(&root(paths)).map_err(io::Error::other)?;
    let old_directory = matriarch_postgres::tablespaces::version_directory(data_dir)?;
    write_journal(paths, &Journal { upgrade: upgrade.clone(), tablespaces, old_directory, checkpoint: None })
}

/// Syncs the new data directory, and notes that it is complete.
///
/// # Errors
/// If the disk fails.
pub fn complete(paths: &Paths) -> io::Result<()> {
    let journal = read_journal(paths)?.ok_or_else(|| io::Error::other("the upgrade was discarded"))?;
    files::sync_file_systems(&[journal.tablespaces.as_slice(), &[root(paths)]].concat())?;
    write_journal(
        paths,
        &Journal { checkpoint: controldata::head(&paths.data_dir).map(|head| head.checkpoint), ..journal },
    )
}

/// Leaves a data directory that can start, after `pg_upgrade` or [`install`] was interrupted.
///
/// # Errors
/// If a file cannot be renamed.
pub fn repair(paths: &Paths) -> io::Result<()> {
    let (_lock, new) = (lock(), path(paths, NEW));
    match (new.try_exists()?, path(paths, OLD).try_exists()?) {
        (true, true) => rename(&new, &paths.data_dir),
        (true, false) => reenable(&paths.data_dir),
        (false, _) => Ok(()),
    }
}

/// Puts the new data directory of the upgrade `id` in the place of the old one, with the operator's files and the WAL
/// directory of that one. It can be repeated after a crash.
///
/// # Errors
/// If the new directory is not complete, or the old one has changed since.
pub fn install(
    paths: &Paths,
    _stopped: &Stopped,
    (id, me): (u64, &str),
    parameters: &std::collections::BTreeMap<String, String>,
) -> io::Result<()> {
    let (_lock, new, old, data_dir) = (lock(), path(paths, NEW), path(paths, OLD), &paths.data_dir);
    let journal =
        read_journal(paths)?.filter(|journal| journal.upgrade.id == id && journal.checkpoint.is_some());
    let journal = journal
        .filter(|_| new.is_dir())
        .ok_or_else(|| io::Error::other(format!("{} is gone", new.display())))?;
    if controldata::head(data_dir).map(|head| head.checkpoint) != journal.checkpoint {
        return Err(io::Error::other("the old data have changed since their files were linked"));
    }
    let why = format!("from PostgreSQL {} to {}", journal.upgrade.from, journal.upgrade.to);
    let event = AuditEvent { why, ..audit::new_event(me, "upgrade", paths) };
    operator_files::copy(data_dir, &new, parameters)?;
    // Logs and other files of the operator would be deleted with the old directory.
    for file in entries(data_dir, |name| {
        !operator_files::is_state(name) && fs::symlink_metadata(new.join(name)).is_err()
    })? {
        rename(&file, &new.join(file.file_name().unwrap_or_default()))?;
    }
    if let Ok(target) = fs::read_link(paths.wal()) {
        share_wal_directory(paths, &target, journal.upgrade.timeline)?;
    }
    rename(data_dir, &old)?;
    reached("upgrade-moved");
    rename(&new, data_dir)?;
    files::remove(&old.join("global/pg_control"))?;
    if let Err(error) = audit::append(paths, &AuditEvent { outcome: audit::DONE.to_owned(), ..event }) {
        tracing::error!("the audit log lacks the upgrade: {error}");
    }
    Ok(())
}

/// Returns the files in this folder that are named after a segment from before the timeline `first`.
fn old_wal_files(folder: &Path, first: Timeline) -> io::Result<Vec<PathBuf>> {
    let first = format!("{:08X}", first.0);
    let is_segment = |name: &str| name.bytes().take_while(u8::is_ascii_hexdigit).count() == 24;
    entries(folder, |name| is_segment(name) && *name < *first)
}

/// Copies the new WAL into the WAL directory on another volume, and links to that. The names are of a new timeline.
fn share_wal_directory(paths: &Paths, target: &Path, first: Timeline) -> io::Result<()> {
    let own = path(paths, NEW).join("pg_wal");
    if own.is_symlink() {
        return Ok(());
    }
    if own.try_exists()? {
        // The new version cannot archive old segments. A checkpoint would ask for that with each one that is not done.
        let status = paths.wal().join("archive_status");
        for segment in old_wal_files(&paths.wal(), first)? {
            let marker = status.join(segment.file_name().unwrap_or_default());
            fs::write(paths::beside(&marker, ".done"), b"")?;
            files::remove(&paths::beside(&marker, ".ready"))?;
        }
        entries(&paths.wal().join("summaries"), |_| true)?.iter().try_for_each(fs::remove_file)?;
        for folder in ["", "archive_status"] {
            for file in entries(&own.join(folder), |_| true)?.iter().filter(|file| file.is_file()) {
                let copy = paths.wal().join(folder).join(file.file_name().unwrap_or_default());
                files::write(&copy, &fs::read(file)?, files::mode_for(&paths.data_dir))?;
            }
        }
        rename(&own, &path(paths, "wal"))?;
    }
    std::os::unix::fs::symlink(target, &own)?;
    files::sync_parent(&own)
}

/// Deletes the directory, and what the version that is not in use has in the tablespaces and the WAL directory. A new
/// data directory of the upgrade `pending` stays until it is installed.
///
/// # Errors
/// If a file cannot be deleted.
pub fn discard(paths: &Paths, pending: Option<u64>) -> io::Result<()> {
    repair(paths)?;
    let _lock = lock();
    let Some(Journal { upgrade, tablespaces, old_directory, .. }) = read_journal(paths)? else {
        return Ok(());
    };
    let (in_use, is_installed) = (major_of_data(&paths.data_dir), path(paths, OLD).try_exists()?);
    if pending == Some(upgrade.id) && !is_installed && in_use != Some(upgrade.to) {
        return files::remove(&path(paths, BUNDLE)).map(drop);
    }
    // If the data directory has the other version, or none, a new copy may own the files in the tablespaces.
    let unused = match in_use {
        Some(major) if is_installed && major == upgrade.to => Some(old_directory),
        Some(major) if !is_installed && major != upgrade.to && path(paths, NEW).exists() => {
            Some(format!("PG_{}_", upgrade.to))
        }
        _ => None,
    };
    let mut doomed = Vec::new();
    for tablespace in &tablespaces {
        doomed.extend(entries(tablespace, |name| {
            unused.as_ref().is_some_and(|unused| name.starts_with(unused))
        })?);
    }
    if is_installed && unused.is_some() {
        for folder in ["", "archive_status"] {
            doomed.extend(old_wal_files(&paths.wal().join(folder), upgrade.timeline)?);
        }
    }
    doomed.extend(entries(&root(paths), |name| name != JOURNAL)?);
    for path in doomed.into_iter().chain([root(paths)]) {
        match path.is_dir() {
            true => remove_tree(&path, persistent_identity(&path)?).map(drop)?,
            false => files::remove(&path).map(drop)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_segments_in_a_shared_wal_directory_are_never_archived() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        let status = paths.wal().join("archive_status");
        fs::create_dir_all(&status).unwrap();
        fs::create_dir_all(path(&paths, "new/pg_wal")).unwrap();
        let (old, new) = ("000000010000000000000007", "000000020000000000000009");
        for file in
            [paths.wal().join(old), status.join(format!("{old}.ready")), path(&paths, "new/pg_wal").join(new)]
        {
            fs::write(file, b"").unwrap();
        }
        share_wal_directory(&paths, &paths.wal(), Timeline(2)).unwrap();
        assert_eq!(entries(&status, |_| true).unwrap(), [status.join(format!("{old}.done"))]);
        assert!(paths.wal().join(new).exists());
    }
}
