//! Manages directories outside of the data directory that it uses: WAL (`waldir`) and tablespaces.
//! They survive if the data directory is lost, and a new one needs their paths. A note beside each
//! lists the data directories that use it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use matriarch_postgres::paths::{beside, data_dirs_using, outside_links};
use matriarch_postgres::process::ProcessError;
use matriarch_postgres::{FoundProcesses, Paths, process};
use rustix::fs::{Access, access};

use crate::quarantine::{Ticket, make_private, plan_move, write_ticket};
use crate::rename::{is_mount_point, rename};
use crate::{DataDirError, files};

/// Returns true if another data directory links to this place.
pub(super) fn is_used_by_others(paths: &Paths, place: &Path) -> bool {
    let links_to_place = |user: &PathBuf| {
        outside_links(user).map_or(user.exists(), |places| places.iter().any(|used| used == place))
    };
    data_dirs_using(place).iter().filter(|user| **user != paths.data_dir).any(links_to_place)
}

/// Returns the places that must be moved aside with this data directory.
///
/// # Errors
/// If one of them cannot be renamed, or has files of another server.
pub fn movable_places(data_dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let places = outside_links(data_dir).map_err(files("reading the links of", data_dir))?;
    for place in &places {
        let why = if is_mount_point(place) {
            "it is a mount point: use a directory below it".to_owned()
        } else if let Some(why) = why_not_beside(place) {
            why
        } else if is_used_by_others(&Paths::new(data_dir), place) {
            "another data directory links to it: give each server a directory of its own".to_owned()
        } else if let Some(name) = other_major_version(data_dir, place).map_err(files("reading", place))? {
            format!("{name} in it belongs to another version of Postgres: move that to another place")
        } else {
            continue;
        };
        return Err(DataDirError::NotMovable { path: place.clone(), why });
    }
    Ok(places)
}

/// Says why no directory can be created beside this one.
pub(super) fn why_not_beside(place: &Path) -> Option<String> {
    let parent = place.parent().unwrap_or(place);
    access(parent, Access::WRITE_OK | Access::EXEC_OK).err()?;
    Some(format!("this user cannot write to {}: make it the owner of that directory", parent.display()))
}

/// Returns a folder of another server in this tablespace. Each major version has its own, such as `PG_15_202209061`.
/// If `PG_VERSION` is missing or damaged, a single such folder is that of this data directory.
fn other_major_version(data_dir: &Path, place: &Path) -> io::Result<Option<String>> {
    let names = fs::read_dir(place)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut folders =
        names.collect::<io::Result<Vec<_>>>()?.into_iter().filter(|name| name.starts_with("PG_"));
    let version = fs::read_to_string(data_dir.join("PG_VERSION")).unwrap_or_default();
    Ok(match version.trim().parse::<u32>() {
        Ok(own) => folders.find(|name| !name.starts_with(&format!("PG_{own}_"))),
        Err(_) => folders.nth(1),
    })
}

/// Empties these places for a new data directory: moves aside what the lost one left. Returns the
/// new paths.
///
/// # Errors
/// Fails if another server may use the files.
pub fn free_places(
    paths: &Paths,
    quarantine: &Path,
    places: &[PathBuf],
) -> Result<Vec<PathBuf>, DataDirError> {
    let is_taken = |place: &&PathBuf| fs::read_dir(place).is_ok_and(|mut all| all.next().is_some());
    let mut moved = Vec::new();
    for place in places.iter().filter(is_taken) {
        let was_ours = data_dirs_using(place).contains(&paths.data_dir) && !is_used_by_others(paths, place);
        if !was_ours || is_mount_point(place) {
            return Err(DataDirError::InTheWay { path: place.clone() });
        }
        if !matches!(process::find(paths)?, FoundProcesses::Nothing(_)) {
            return Err(ProcessError::Alive { pids: Vec::new() }.into());
        }
        moved.push(move_aside(quarantine, place)?);
    }
    Ok(moved)
}

fn move_aside(quarantine: &Path, place: &Path) -> Result<PathBuf, DataDirError> {
    let now = jiff::Timestamp::now();
    let label = format!("{}-outside", now.strftime("%Y%m%dT%H%M%S%.3fZ")).to_lowercase();
    let (entry, aside) = (quarantine.join(&label), beside(place, &format!(".retired-{label}")));
    let step = plan_move(place, &aside)?;
    rename(place, &aside).map_err(files("moving aside", place))?;
    make_private(quarantine)?;
    make_private(&entry)?;
    let ticket = Ticket {
        at: now.to_string(),
        why: "its data directory is gone".to_owned(),
        moves: vec![step],
        done: true,
        ..Ticket::default()
    };
    write_ticket(&entry, &ticket)?;
    Ok(aside)
}

/// Removes files that our unfinished copy wrote to a place that was empty before.
#[allow(
    clippy::disallowed_methods,
    reason = "the data directory module itself: parts of an unfinished directory of our own"
)]
pub(super) fn empty(place: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(place) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_part = name == "archive_status" || name == "summaries" || name.starts_with("PG_");
        match entry.file_type()?.is_dir() {
            true if is_part => fs::remove_dir_all(entry.path())?,
            false if is_wal_file(&name) => fs::remove_file(entry.path())?,
            _ => {}
        }
    }
    Ok(())
}

/// Returns true for WAL files: `000000010000000000000003` (or `.partial`), `00000002.history`,
/// `xlogtemp.4711`.
fn is_wal_file(name: &str) -> bool {
    let (number, kind) = name.split_once('.').unwrap_or((name, ""));
    let is_hex = number.bytes().all(|byte| byte.is_ascii_hexdigit());
    match kind {
        "" | "partial" => number.len() == 24 && is_hex,
        "history" => number.len() == 8 && is_hex,
        _ => number == "xlogtemp",
    }
}
#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use matriarch_postgres::paths::{NOTE, note_places};

    use super::*;
    use crate::tests::directory;
    use crate::{create_empty, list};

    /// Creates a data directory with WAL and a tablespace elsewhere, writes the notes, and then
    /// loses it.
    fn lost() -> (tempfile::TempDir, Paths, [PathBuf; 2]) {
        let (dir, paths) = directory();
        let places = ["wal", "space"].map(|name| dir.path().join(name));
        for (place, link) in places.iter().zip(["pg_wal", "pg_tblspc/16384"]) {
            fs::create_dir(place).unwrap();
            fs::write(place.join("000000010000000000000003"), "rows").unwrap();
            symlink(place, paths.data_dir.join(link)).unwrap();
        }
        note_places(&paths);
        note_places(&paths);
        rustix::fs::rename(&paths.data_dir, dir.path().join("lost")).unwrap();
        (dir, paths, places)
    }

    #[test]
    fn outside_parts_of_a_lost_data_directory_are_quarantined() {
        let (_dir, paths, places) = lost();
        let quarantine = paths.beside(".quarantine");
        let moved = free_places(&paths, &quarantine, &places).unwrap();
        assert_eq!(moved.len(), 2);
        for (place, aside) in places.iter().zip(&moved) {
            assert!(!place.exists());
            assert_eq!(fs::read(aside.join("000000010000000000000003")).unwrap(), b"rows");
        }
        let found = list::list(&quarantine).unwrap();
        assert!(found.iter().all(|found| found.kind == "outside" && found.problem.is_none()), "{found:?}");
        assert!(free_places(&paths, &quarantine, &places).unwrap().is_empty());
    }

    #[test]
    fn parts_that_another_server_may_use_stay() {
        let (dir, paths, places) = lost();
        let quarantine = paths.beside(".quarantine");
        let refused = |place: &PathBuf| {
            let error = free_places(&paths, &quarantine, std::slice::from_ref(place)).unwrap_err();
            assert!(matches!(&error, DataDirError::InTheWay { path } if path == place), "{error}");
            assert!(place.join("000000010000000000000003").exists());
        };
        // Another data directory on this host links there, or there is no note.
        let other = Paths::new(dir.path().join("other"));
        fs::create_dir(&other.data_dir).unwrap();
        symlink(&places[0], other.data_dir.join("pg_wal")).unwrap();
        note_places(&other);
        refused(&places[0]);
        fs::remove_file(beside(&places[1], NOTE)).unwrap();
        refused(&places[1]);
    }

    #[test]
    fn a_damaged_version_file_does_not_make_the_own_tablespace_foreign() {
        let (dir, paths) = directory();
        let space = dir.path().join("space");
        fs::create_dir_all(space.join("PG_15_202209061")).unwrap();
        symlink(&space, paths.data_dir.join("pg_tblspc/16384")).unwrap();
        for damaged in ["", "\0\0\0"] {
            fs::write(paths.data_dir.join("PG_VERSION"), damaged).unwrap();
            assert_eq!(movable_places(&paths.data_dir).unwrap(), std::slice::from_ref(&space));
        }
        fs::create_dir(space.join("PG_16_202307071")).unwrap();
        assert!(matches!(movable_places(&paths.data_dir), Err(DataDirError::NotMovable { .. })));
    }

    #[test]
    fn parts_of_an_unfinished_copy_go_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let (paths, space) = (Paths::new(dir.path().join("pg")), dir.path().join("space"));
        create_empty(&paths).unwrap().reserve(std::slice::from_ref(&space)).unwrap();
        fs::create_dir_all(space.join("PG_15_202209061/5")).unwrap();
        fs::write(space.join("letter"), "valuable").unwrap();
        crate::discard_leftovers(&paths).unwrap();
        let left: Vec<_> = fs::read_dir(&space).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["letter"]);
    }
}
