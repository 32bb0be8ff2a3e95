//! Creates new data directories beside their final path, and moves them there only if that path is
//! empty. An unfinished one is never started. It may be deleted, because it holds no committed
//! data.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use matriarch_postgres::process::ProcessError;
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{CompleteDataDir, FoundProcesses, Paths, paths, process};

use crate::rename::{identity, is_file_system_root, is_mount_point, is_noted, rename, rename_contents};
use crate::{DataDirError, files, outside_parts};

/// Folder for a new directory inside of the data directory, used if that is a mount point or a
/// link.
const INSIDE: &str = ".matriarch-incoming";

/// Postgres tools do not copy this folder, so the quarantine of a mount point lies in it.
const TEMPORARY: &str = "pgsql_tmp";

/// An empty directory for initdb or a clone, on the same file system as the data directory.
#[derive(Debug)]
pub struct NewDataDir {
    path: PathBuf,
}

impl NewDataDir {
    /// The directory to fill.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Notes empty directories outside of it that will be filled. They are emptied again if the
    /// work is interrupted.
    pub fn reserve(&self, places: &[PathBuf]) -> Result<(), DataDirError> {
        let lines: String = places.iter().map(|place| format!("{}\n", place.display())).collect();
        write_note(&self.path, &lines).map_err(files("noting the places of", &self.path))
    }
}

/// Notes the inode of the directory that we created, after the outside directories that it uses.
fn write_note(path: &Path, places: &str) -> io::Result<()> {
    let (_, inode) = identity(path)?;
    matriarch_postgres::files::write(&note_file(path), format!("{places}{inode}\n").as_bytes(), 0o600)
}

/// Returns true if this name in a data directory is our new directory or the note beside it.
pub(super) fn is_ours(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(INSIDE.as_bytes())
}

/// Returns true if the data directory is missing, or contains nothing that could be data.
pub fn is_empty(paths: &Paths) -> io::Result<bool> {
    let entries = match fs::read_dir(&paths.data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let is_ignored = name == "lost+found" || name == ".gitkeep" || name == TEMPORARY;
        if !is_ignored && !is_ours(&name) && !paths::is_runtime_file(&entry) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The two paths where a new directory may have been started: beside the data directory or in it.
fn possible_paths(paths: &Paths) -> [PathBuf; 2] {
    [paths.beside(".incoming"), paths.data_dir.join(INSIDE)]
}

fn place(paths: &Paths) -> PathBuf {
    let [beside, inside] = possible_paths(paths);
    let holds_something = || fs::read_dir(&paths.data_dir).is_ok_and(|mut all| all.next().is_some());
    // Keep the existing directory if it is a mount point, a subvolume or a link, or if a killed server left
    // files in it.
    let stays = is_mount_point(&paths.data_dir)
        || is_file_system_root(&paths.data_dir)
        || paths.data_dir.is_symlink()
        || holds_something();
    if stays { inside } else { beside }
}

/// Path of the note that says which directory we created.
fn note_file(place: &Path) -> PathBuf {
    let mut name = place.as_os_str().to_owned();
    name.push(".made-by-matriarch");
    PathBuf::from(name)
}

/// Creates an empty directory to work in. First removes what our own interrupted work left. Fails
/// if the data directory is not empty.
pub fn create_empty(paths: &Paths) -> Result<NewDataDir, DataDirError> {
    if !is_empty(paths).map_err(files("reading", &paths.data_dir))? {
        return Err(DataDirError::Occupied { path: paths.data_dir.clone() });
    }
    discard_leftovers(paths)?;
    let path = place(paths);
    let make = || {
        use std::os::unix::fs::DirBuilderExt;
        if let Some(parent) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
        }
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        write_note(&path, "")
    };
    make().map_err(files("making", &path))?;
    Ok(NewDataDir { path })
}

/// Removes what our own interrupted initdb or clone left. Fails if another directory is at that
/// path.
pub fn discard_leftovers(paths: &Paths) -> Result<(), DataDirError> {
    possible_paths(paths).iter().try_for_each(|path| discard(paths, path))
}

fn discard(paths: &Paths, path: &Path) -> Result<(), DataDirError> {
    let found = match identity(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(files("examining", path)(error)),
    };
    if !is_noted(&note_file(path), found) {
        // An empty one is left if the note could not be written.
        return remove_empty(path).map_err(|_| DataDirError::NotOurs { path: path.to_owned() });
    }
    let mut copy_paths = paths.clone();
    path.clone_into(&mut copy_paths.data_dir);
    if !matches!(process::find(&copy_paths)?, FoundProcesses::Nothing(_)) {
        return Err(ProcessError::Alive { pids: Vec::new() }.into());
    }
    // If a data directory exists by now, these places may belong to it.
    if is_empty(paths).is_ok_and(|empty| empty) {
        for place in
            places_outside(path).iter().filter(|place| !outside_parts::is_used_by_others(paths, place))
        {
            outside_parts::empty(place).map_err(files("removing parts of the unfinished", path))?;
        }
    }
    remove_unfinished(path).map_err(files("removing the unfinished", path))
}

#[allow(
    clippy::disallowed_methods,
    reason = "the data directory module itself: an unfinished directory of our own, by inode, that never served"
)]
fn remove_unfinished(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path)?;
    matriarch_postgres::files::remove(&note_file(path)).map(drop)
}

/// Returns the directories outside of an unfinished one that it filled: the noted ones and the
/// target of `pg_wal` (`waldir`). `initdb` and `pg_basebackup` link only to an empty directory.
fn places_outside(path: &Path) -> Vec<PathBuf> {
    let noted = fs::read_to_string(note_file(path)).unwrap_or_default();
    let places = noted.lines().map(PathBuf::from).filter(|place| place.is_absolute());
    places.chain(fs::read_link(path.join("pg_wal"))).collect()
}

/// Moves a complete directory to the path of the data directory. Fails without any change if that
/// path is not empty.
pub fn install(paths: &Paths, incoming: NewDataDir, complete: CompleteDataDir) -> Result<(), DataDirError> {
    let NewDataDir { path } = incoming;
    if complete.directory() != path {
        return Err(DataDirError::NotOurs { path: complete.directory().to_owned() });
    }
    drop(complete);
    if !is_empty(paths).map_err(files("reading", &paths.data_dir))? {
        return Err(DataDirError::Occupied { path: paths.data_dir.clone() });
    }
    let move_in = || {
        if path.starts_with(&paths.data_dir) {
            remove_duplicates(&path, &paths.data_dir)?;
            // A mount point is often readable by all users, which Postgres refuses.
            fs::set_permissions(&paths.data_dir, fs::metadata(&path)?.permissions())?;
            // Mark it as unfinished meanwhile: after a crash, only a part of the files is there.
            let is_marked = UnfinishedWork::Bootstrap.read(paths)?.is_some();
            if !is_marked {
                UnfinishedWork::Bootstrap.mark(
                    paths,
                    &UnfinishedMark { what: "a new copy".into(), ..UnfinishedMark::default() },
                )?;
            }
            // Move PG_VERSION last: without it, the directory is not recognised as a data
            // directory.
            rename_contents(&path, &paths.data_dir, &[], "PG_VERSION")?;
            if !is_marked {
                UnfinishedWork::Bootstrap.clear(paths)?;
            }
            remove_empty(&path)?;
            matriarch_postgres::files::remove(&note_file(&path)).map(drop)
        } else {
            remove_empty(&paths.data_dir)?;
            rename(&path, &paths.data_dir)?;
            matriarch_postgres::files::remove(&note_file(&path)).map(drop)
        }
    };
    move_in().map_err(files("putting the new directory in place of", &paths.data_dir))
}

/// Removes from a new copy what the empty data directory has too, such as `lost+found`. A move would fail.
#[allow(
    clippy::disallowed_methods,
    reason = "the data directory module itself: only in our own new copy, and only names that are no data"
)]
fn remove_duplicates(copy: &Path, data_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(data_dir)? {
        let duplicate = copy.join(entry?.file_name());
        match fs::symlink_metadata(&duplicate) {
            Ok(found) if found.is_dir() => fs::remove_dir_all(&duplicate)?,
            Ok(_) => fs::remove_file(&duplicate)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[allow(
    clippy::disallowed_methods,
    reason = "the data directory module itself: fails unless the directory is empty"
)]
fn remove_empty(path: &Path) -> io::Result<()> {
    match fs::remove_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
