//! The bundle: what a standby needs to build the upgraded data directory from its own files. It names the relations
//! that `pg_upgrade` has linked, and contains all other files. All functions block.
//!
//! Format: the [`Manifest`] as one line of JSON, then the contents of its files (`twins.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use matriarch_dcs::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

use super::twins::Twins;
use crate::controldata::ControlFile;
use crate::{files, slots, tablespaces};

/// How much of a file is read or written at once, in bytes.
const BUFFER_SIZE: usize = 128 << 10;

/// What must be equal on the leader and a standby. With any difference the standby would start and stream, and have
/// wrong rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCheckpoint {
    /// The position of the leader's shutdown checkpoint.
    pub at: Lsn,
    /// Its timeline.
    pub timeline: Timeline,
    /// True with data checksums.
    pub checksums: bool,
}

impl From<&ControlFile> for LastCheckpoint {
    fn from(control: &ControlFile) -> Self {
        Self { at: control.checkpoint, timeline: control.timeline, checksums: control.checksums }
    }
}

/// The table of contents. Paths are relative to the data directory.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// The state of the old data.
    pub checkpoint: LastCheckpoint,
    directories: Vec<PathBuf>,
    /// Each file with its size, and the number of its bytes in the bundle. The rest are zeros.
    files: Vec<(PathBuf, u64, u64)>,
    /// The old and the new path of each linked relation, without fork and segment.
    relations: BTreeMap<PathBuf, PathBuf>,
}

/// The relation files of the old data directory before `pg_upgrade`, by device and inode.
#[derive(Debug)]
pub struct RelationFiles(BTreeMap<(u64, u64), (PathBuf, Metadata)>);

impl RelationFiles {
    /// Lists them.
    ///
    /// # Errors
    /// If a directory cannot be read.
    pub fn list(data_dir: &Path) -> io::Result<Self> {
        let all = entries(data_dir, |name| matches!(name, "base" | "pg_tblspc"))?.into_iter();
        Ok(Self(
            all.filter(|(_, found)| found.is_file())
                .map(|file| ((file.1.dev(), file.1.ino()), file))
                .collect(),
        ))
    }
}

/// Lists all that is in or below the wanted names of a data directory, parents first. In a tablespace, only the
/// directory of this version counts.
fn entries(data_dir: &Path, is_wanted: fn(&str) -> bool) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let (own, mut found, mut open) =
        (tablespaces::version_directory(data_dir)?, Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(data_dir.join(&folder))? {
            let name = entry?.file_name();
            let text = name.to_string_lossy();
            // Sessions of a standby create and remove these at any time.
            let is_temporary = text.starts_with("pgsql_tmp") || text.starts_with("pg_internal.init");
            if is_temporary || (folder.as_os_str().is_empty() && !is_wanted(&text)) {
                continue;
            }
            let path = if folder == Path::new("pg_tblspc") {
                folder.join(name).join(&own)
            } else {
                folder.join(name)
            };
            let metadata = fs::metadata(data_dir.join(&path))?;
            open.extend(metadata.is_dir().then(|| path.clone()));
            found.push((path, metadata));
        }
    }
    Ok(found)
}

/// Splits `base/5/16384_vm.1` into `base/5/16384` and `_vm.1`.
fn relation_of(file: &Path) -> (PathBuf, &str) {
    let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let (number, rest) = name.split_at(name.find(['_', '.']).unwrap_or(name.len()));
    (file.with_file_name(number), rest)
}

/// Writes the bundle of a new data directory whose server is stopped.
///
/// # Errors
/// If a linked file has changed since `before`, because the standbys lack that change.
pub fn pack(new: &Path, before: &RelationFiles, checkpoint: LastCheckpoint, bundle: &Path) -> io::Result<()> {
    let mut manifest = Manifest { checkpoint, ..Manifest::default() };
    for (path, found) in entries(new, |name| !name.contains('.'))? {
        let local = ["pg_stat", "pg_wal/archive_status"];
        if path.parent().is_some_and(|parent| local.iter().any(|folder| parent.starts_with(folder))) {
            continue;
        }
        let is_catalog =
            || relation_of(&path).0.file_name().and_then(|it| it.to_str()?.parse::<u32>().ok()) < Some(16384);
        match before.0.get(&(found.dev(), found.ino())).filter(|_| found.nlink() > 1) {
            _ if found.is_dir() => manifest.directories.push(path),
            Some((old, then)) if (then.len(), then.modified()?) == (found.len(), found.modified()?) => {
                manifest.relations.insert(relation_of(old).0, relation_of(&path).0);
            }
            // `pg_dump` sets hint bits in the catalogs of large objects.
            Some(_) if !is_catalog() => {
                return Err(io::Error::other(format!("{} was changed while pg_upgrade ran", path.display())));
            }
            _ if path.starts_with("pg_wal") => {
                let bytes = fs::read(new.join(&path))?;
                let zeros: usize =
                    bytes.rchunks(8192).take_while(|page| **page == [0; 8192]).map(<[u8]>::len).sum();
                manifest.files.push((path, found.len(), found.len() - zeros as u64));
            }
            _ => manifest.files.push((path, found.len(), found.len())),
        }
    }
    let mut writer = BufWriter::new(File::create(bundle)?);
    writeln!(writer, "{}", serde_json::to_string(&manifest)?)?;
    let mut twins = Twins::default();
    for (path, _, stored) in manifest.files.iter().filter(|(.., stored)| *stored > 0) {
        let mut file = BufReader::with_capacity(BUFFER_SIZE, File::open(new.join(path))?);
        twins.pack((path, *stored), &mut file, &mut writer)?;
    }
    writer.flush()
}

/// A bundle whose manifest was read.
#[derive(Debug)]
pub struct OpenBundle {
    /// Its table of contents.
    pub manifest: Manifest,
    contents: BufReader<File>,
}

impl OpenBundle {
    /// Reads the manifest.
    ///
    /// # Errors
    /// If it is damaged, or a path leads out of the data directory.
    pub fn open(bundle: &Path) -> io::Result<Self> {
        let (mut contents, mut line) = (BufReader::new(File::open(bundle)?), String::new());
        contents.read_line(&mut line)?;
        let manifest: Manifest = serde_json::from_str(&line)?;
        let paths = manifest
            .files
            .iter()
            .map(|(path, ..)| path)
            .chain(&manifest.directories)
            .chain(manifest.relations.values());
        if !paths.flat_map(|path| path.components()).all(|part| matches!(part, Component::Normal(_))) {
            return Err(io::Error::other("a path in the bundle leads out of the data directory"));
        }
        Ok(Self { manifest, contents })
    }

    /// Creates the data directory `new` of a standby. It links all forks and segments that `old` has of each relation,
    /// because the files of a standby differ from those of its primary. It gets the slots of which `old` has a copy, so
    /// that they survive a failover at once. `syncs_slots` is its `sync_replication_slots`. Nothing is synced to disk.
    ///
    /// # Errors
    /// If a file cannot be written, or `old` lacks a relation.
    pub fn unpack(mut self, old: &Path, new: &Path, syncs_slots: bool) -> io::Result<()> {
        let is_wanted = |path: &Path| !path.starts_with("pg_replslot") || old.join(path).exists();
        let (mode, mut builder) = (files::mode_for(old), fs::DirBuilder::new());
        builder.recursive(true).mode(mode | (mode & 0o444) >> 2).create(new.join("pg_tblspc"))?;
        for link in fs::read_dir(old.join("pg_tblspc"))? {
            let link = link?;
            symlink(fs::read_link(link.path())?, new.join("pg_tblspc").join(link.file_name()))?;
        }
        self.manifest
            .directories
            .iter()
            .filter(|path| is_wanted(path))
            .try_for_each(|path| builder.create(new.join(path)))?;
        self.manifest.files.push(("standby.signal".into(), 0, 0));
        let mut twins = Twins::default();
        for (path, size, stored) in &self.manifest.files {
            if path.starts_with("pg_replslot") {
                let mut state = Vec::new();
                twins.unpack((path, *stored), &mut self.contents, &mut state)?;
                if path.parent().is_some_and(is_wanted) {
                    // A copy without this flag would block the synchronization of its slot.
                    let state = slots::synced(&state).filter(|_| syncs_slots).unwrap_or(state);
                    files::replace_if_changed(&new.join(path), &state, mode)?;
                }
                continue;
            }
            let file = File::options().write(true).create_new(true).mode(mode).open(new.join(path))?;
            let mut file = BufWriter::with_capacity(BUFFER_SIZE, file);
            twins.unpack((path, *stored), &mut self.contents, &mut file)?;
            file.write_all(&vec![
                0;
                usize::try_from(size.saturating_sub(*stored)).map_err(io::Error::other)?
            ])?;
            file.flush()?;
        }
        let mut missing: BTreeSet<&PathBuf> = self.manifest.relations.keys().collect();
        for (file, _) in RelationFiles::list(old)?.0.values() {
            let (relation, rest) = relation_of(file);
            let Some(target) = self.manifest.relations.get(&relation) else { continue };
            // A standby has only the init fork of an unlogged relation.
            if matches!(rest, "" | "_init") {
                missing.remove(&relation);
            }
            match fs::hard_link(old.join(file), crate::paths::beside(&new.join(target), rest)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                linked => linked?,
            }
        }
        missing
            .first()
            .map_or(Ok(()), |path| Err(io::Error::other(format!("the file {} is missing", path.display()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data_dir(root: &Path, name: &str, files: &[&str]) -> PathBuf {
        let dir = root.join(name);
        for folder in ["global", "base/5", "pg_tblspc", "pg_replslot/app"] {
            fs::create_dir_all(dir.join(folder)).unwrap();
        }
        let mut control = [0; 56];
        control[8..12].copy_from_slice(&1300_u32.to_ne_bytes());
        fs::write(dir.join("global/pg_control"), control).unwrap();
        files.iter().chain(&["PG_VERSION"]).for_each(|file| fs::write(dir.join(file), name).unwrap());
        dir
    }

    #[test]
    fn a_standby_links_its_own_files_unless_one_is_missing_or_was_changed() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, table) = (temporary.path(), "base/5/16400");
        let old = data_dir(root, "old", &[table]);
        let new = data_dir(root, "new", &["base/5/1259", "pg_replslot/app/state"]);
        let (before, bundle) = (RelationFiles::list(&old).unwrap(), root.join("bundle"));
        fs::hard_link(old.join(table), new.join(table)).unwrap();
        pack(&new, &before, LastCheckpoint::default(), &bundle).unwrap();
        let unpack = |name: &str, files| {
            OpenBundle::open(&bundle)?.unpack(
                &data_dir(root, name, files),
                &root.join(format!("{name}.new")),
                true,
            )
        };

        unpack(
            "standby",
            &["base/5/16400", "base/5/16400.1", "base/5/16400_vm", "base/5/164001", "base/5/1259"],
        )
        .unwrap();
        let read =
            |file: &str| fs::read_to_string(root.join("standby.new/base/5").join(file)).unwrap_or_default();
        assert_eq!(
            ["16400", "16400.1", "16400_vm", "164001", "1259"].map(read),
            ["standby", "standby", "standby", "", "new"]
        );
        assert_eq!(read("../../pg_replslot/app/state"), "new");
        assert!(
            unpack("damaged", &["base/5/16400_vm"]).unwrap_err().to_string().contains("16400 is missing")
        );

        fs::write(old.join(table), "a row of a background worker").unwrap();
        assert!(
            pack(&new, &before, LastCheckpoint::default(), &bundle)
                .unwrap_err()
                .to_string()
                .contains("was changed")
        );
    }
}
