//! Gives the local data directory the directories, the files and the file sizes of the source. Settings, certificates
//! and logs stay as they are.

use std::fs::{
    DirBuilder, File, OpenOptions, {self},
};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::ensure;
use matriarch_page::{Fork, PAGE_SIZE, RelationFile};
use matriarch_postgres::data_files::{
    DataFile, Piece, list_local, {self},
};
use matriarch_postgres::page_scan::PageId;
use matriarch_postgres::{PostgresSession, files, paths, tablespaces};

use super::{Target, batch};
use crate::{free_space, list, same_file_system};

/// The directories that become those of the source, besides the tablespaces.
const MIRRORED: [&str; 7] =
    ["base", "global", "pg_commit_ts", "pg_logical", "pg_multixact", "pg_twophase", "pg_xact"];
/// The directories that are empty in a base backup.
const EMPTIED: [&str; 10] = [
    "pg_dynshmem",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_wal/archive_status",
    "pg_wal/summaries",
];
/// The files that would change the next recovery.
const REMOVED: [&str; 4] = ["backup_manifest", "postmaster.pid", "recovery.signal", "tablespace_map"];
/// The control file, which a catch-up replaces only after all data files.
const CONTROL: &str = "global/pg_control";
/// The room for WAL that must be left, in bytes.
const WAL_ROOM: u64 = 64 << 20;

/// The tablespaces of the source.
#[derive(Debug)]
pub(super) struct Layout {
    /// The name of this server's directory in each tablespace.
    version: String,
    /// Each link, with the place that it must lead to here. `None` if it exists, or is a directory.
    tablespaces: Vec<(String, Option<PathBuf>)>,
}

impl Layout {
    /// Fails if a new tablespace has no free place here.
    pub(super) async fn read(source: &PostgresSession, target: &Arc<Target>) -> anyhow::Result<Self> {
        let mut found = Vec::new();
        // The catalog lacks a tablespace whose creation has not committed yet.
        for link in data_files::list(source, "pg_tblspc").await? {
            let Ok(oid) = link.name().parse::<u32>() else { continue };
            let location = source.query("SELECT pg_tablespace_location($1)", &[&oid]).await?;
            found.push((link.path, location.first().map(|row| PathBuf::from(row.get::<_, &str>(0)))));
        }
        // The local control file may be damaged.
        let catalog = source.query("SELECT catalog_version_no FROM pg_control_system()", &[]).await?;
        let catalog = catalog.first().map_or(0, |row| row.get::<_, i32>(0));
        let version = tablespaces::directory_name(source.version() / 10_000, catalog.cast_unsigned());
        let planned = target.run(move |target| {
            for (link, place) in &mut found {
                if target.paths.data_dir.join(&link).is_symlink() {
                    *place = None;
                }
                let location = place.take().filter(|location| location.is_absolute());
                *place = location.map(|location| new_place(target, location, &version)).transpose()?;
            }
            Ok(Self { version, tablespaces: found })
        });
        Ok(planned.await?)
    }

    /// Returns the directories to mirror.
    pub(super) fn roots(&self) -> Vec<String> {
        let tablespaces = self.tablespaces.iter().map(|(link, _)| format!("{link}/{}", self.version));
        MIRRORED.map(str::to_owned).into_iter().chain(tablespaces).collect()
    }

    /// Fails unless each volume has room for what its files grow. Returns the size of the source's files, in bytes.
    pub(super) async fn check_space(
        &self,
        source: &PostgresSession,
        target: &Arc<Target>,
    ) -> anyhow::Result<u64> {
        let (data_dir, mut total) = (&target.paths.data_dir, 0);
        let mut volumes = vec![(data_dir.clone(), MIRRORED.map(str::to_owned).to_vec())];
        for (link, place) in &self.tablespaces {
            let place = place.clone().unwrap_or_else(|| data_dir.join(link));
            volumes.push((place, vec![format!("{link}/{}", self.version)]));
        }
        for (place, roots) in volumes {
            let (mut pending, mut wanted) = (roots.clone(), 0);
            while let Some(directory) = pending.pop() {
                for file in wanted_files(source, &directory).await? {
                    match file.size {
                        Some(size) => wanted += size,
                        None => pending.push(file.path),
                    }
                }
            }
            let volume = place.clone();
            let room = target.run(move |target| room_for(target, &volume, &roots)).await?;
            ensure!(
                wanted + WAL_ROOM <= room,
                "the catch-up needs {} MB more in {}, so nothing was changed: free up space there",
                (wanted + WAL_ROOM - room).div_ceil(1 << 20),
                place.display()
            );
            total += wanted;
        }
        Ok(total)
    }

    /// Links the new tablespaces, and removes this server's files in those that were dropped.
    pub(super) fn link_tablespaces(&self, target: &Target) -> io::Result<()> {
        let data_dir = &target.paths.data_dir;
        for own in list_local(data_dir, "pg_tblspc")? {
            if own.name().parse::<u32>().is_ok()
                && !self.tablespaces.iter().any(|(link, _)| *link == own.path)
            {
                remove(&data_dir.join(&own.path).join(&self.version))?;
                remove(&data_dir.join(&own.path))?;
            }
        }
        for (link, place) in &self.tablespaces {
            if let Some(place) = place {
                make_directory(target, place)?;
                symlink(place, data_dir.join(link))?;
            }
        }
        paths::note_places(&target.paths);
        Ok(())
    }
}

/// Returns the place for a new tablespace. Files in it may be those of another server on this host.
fn new_place(target: &Target, location: PathBuf, version: &str) -> io::Result<PathBuf> {
    let mapped = target.options.tablespace_mapping.iter().find(|(from, _)| *from == location);
    let place = mapped.map_or(location, |(_, to)| to.clone());
    let is_own = paths::outside_links(&target.paths.data_dir)?.contains(&place);
    if !is_own && place.join(version).try_exists()? {
        return Err(io::Error::other(format!(
            "the new tablespace in {} already has files here: make sure that no server uses them, and move them away",
            place.display()
        )));
    }
    Ok(place)
}

/// Returns the bytes that these directories may take: what they have, what is free, and the old WAL.
fn room_for(target: &Target, volume: &Path, roots: &[String]) -> io::Result<u64> {
    let mut directories: Vec<_> = roots.iter().map(|root| target.paths.data_dir.join(root)).collect();
    directories.extend(Some(target.paths.wal()).filter(|wal| same_file_system(wal, volume)));
    let mut room = free_space(volume)?;
    for directory in directories.iter().filter_map(|directory| directory.canonicalize().ok()) {
        room += list::size(&directory)?.0;
    }
    Ok(room)
}

/// Lists what a directory of the source has for a base backup.
pub(super) async fn wanted_files(source: &PostgresSession, directory: &str) -> anyhow::Result<Vec<DataFile>> {
    let mut files = data_files::without_temporary(data_files::list(source, directory).await?);
    files.retain(|file| file.path != CONTROL);
    Ok(files)
}

/// Returns the first page that [`mirror`] would cut off from each main fork. `wanted` is sorted.
pub(super) fn cut_pages(target: &Target, directory: &str, wanted: &[DataFile]) -> io::Result<Vec<PageId>> {
    let mut pages = Vec::new();
    for own in data_files::without_temporary(list_local(&target.paths.data_dir, directory)?) {
        let size = find(wanted, &own.path).and_then(|file| file.size).unwrap_or_default();
        if own.size > Some(size) && RelationFile::parse(&own.path).is_some_and(|file| file.fork == Fork::Main)
        {
            pages.push(PageId { file: own.path, block: (size / PAGE_SIZE as u64) as u32 });
        }
    }
    Ok(pages)
}

fn find<'a>(sorted: &'a [DataFile], path: &str) -> Option<&'a DataFile> {
    sorted.get(sorted.binary_search_by(|file| file.path.as_str().cmp(path)).ok()?)
}

/// Removes from a local directory what the source lacks, and gives the files that are compared by pages their size.
/// `wanted` is sorted.
pub(super) fn mirror(target: &Target, directory: &str, wanted: &[DataFile]) -> io::Result<()> {
    let data_dir = &target.paths.data_dir;
    make_directory(target, &data_dir.join(directory))?;
    let present = list_local(data_dir, directory)?;
    for own in present.iter().filter(|own| own.path != CONTROL) {
        if find(wanted, &own.path).is_none_or(|file| file.size.is_some() != own.size.is_some()) {
            remove(&data_dir.join(&own.path))?;
        }
    }
    for file in wanted.iter().filter(|file| present.binary_search(file).is_err()) {
        if let Some(size) = file.size.filter(|size| batch::is_compared_by_pages(&file.path, *size)) {
            open_for_writing(target, &file.path)?.set_len(size)?;
        }
    }
    Ok(())
}

/// Removes the WAL, the slots and the other state of the last server.
pub(super) fn remove_old_state(target: &Target) -> io::Result<()> {
    let data_dir = &target.paths.data_dir;
    let mut old: Vec<String> = REMOVED.map(str::to_owned).to_vec();
    for directory in EMPTIED {
        old.extend(list_local(data_dir, directory)?.into_iter().map(|file| file.path));
    }
    old.extend(
        list_local(data_dir, "pg_wal")?.into_iter().filter(|file| file.size.is_some()).map(|file| file.path),
    );
    old.iter().try_for_each(|path| remove(&data_dir.join(path)))
}

/// Fetches the settings and certificates that a power cut has emptied. `pg_rewind` replaces them too.
pub(super) async fn refill_empty_files(source: &PostgresSession, target: &Arc<Target>) -> anyhow::Result<()> {
    let mut pending = vec![".".to_owned()];
    while let Some(directory) = pending.pop() {
        for own in target.run(move |target| list_local(&target.paths.data_dir, &directory)).await? {
            let is_of_postgres =
                own.name() == "base" || own.name() == "global" || own.name().starts_with("pg_");
            match own.size {
                None if !is_of_postgres
                    && !own.name().starts_with("pgsql_tmp")
                    && own.name() != "lost+found" =>
                {
                    pending.push(own.path);
                }
                Some(0) if !own.name().starts_with("postmaster.") => {
                    let piece = Piece { path: own.path, offset: 0, length: batch::MAX_WHOLE_FILE };
                    // A socket has no content either.
                    let Ok(mut read) = data_files::read(source, &[&piece]).await else { continue };
                    let Some(content) = read.pop().flatten().filter(|content| !content.is_empty()) else {
                        continue;
                    };
                    target.run(move |target| super::write_file(&target.paths, &piece.path, &content)).await?;
                }
                _ => {}
            }
        }
    }
    Ok(())
}

pub(super) fn open_for_writing(target: &Target, path: &str) -> io::Result<File> {
    let data_dir = &target.paths.data_dir;
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .mode(files::mode_for(data_dir))
        .open(data_dir.join(path))
}

fn make_directory(target: &Target, path: &Path) -> io::Result<()> {
    let has_group = files::mode_for(&target.paths.data_dir) & 0o040 != 0;
    DirBuilder::new().recursive(true).mode(if has_group { 0o750 } else { 0o700 }).create(path)
}

/// Removes a file, a link or a tree, if it exists.
#[allow(
    clippy::disallowed_methods,
    reason = "the data directory module itself: what the source no longer has"
)]
fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
