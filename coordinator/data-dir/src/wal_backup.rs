//! Copies WAL that the leader does not have into the quarantine, because `pg_rewind` or crash
//! recovery may delete it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use matriarch_dcs::{Lsn, Timeline};
use matriarch_postgres::controldata::ControlFile;
use matriarch_postgres::files::{sync_file_systems, write};
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::waldump::segment_number;
use matriarch_postgres::{Paths, Stopped};

use crate::quarantine::UnfinishedEntry;
use crate::snapshot::RECOVERED;
use crate::{DataDirError, files, purge};

/// Proof that the WAL from a position on, the control file and the history files were copied
/// without a gap.
#[derive(Debug, Clone)]
pub struct WalBackup {
    directory: PathBuf,
}

impl WalBackup {
    /// The folder with the control file and the WAL.
    pub fn part(&self) -> PathBuf {
        self.directory.join(PART)
    }

    fn wal_directory(&self) -> PathBuf {
        self.part().join("pg_wal")
    }

    /// Adds these files of `pg_wal`. If they do not all fit, it adds none. Blocking.
    ///
    /// # Errors
    /// If there is no room, or a file cannot be copied.
    pub fn add(&self, paths: &Paths, names: &[String]) -> io::Result<()> {
        let target = self.wal_directory();
        let mut needed = 0;
        let missing: Vec<&String> = names.iter().filter(|name| !target.join(name).exists()).collect();
        for name in &missing {
            needed += fs::metadata(paths.wal().join(name))?.len();
        }
        if needed > super::free_space(&target)? {
            return Err(io::Error::other(format!(
                "the quarantine has no room for their {} MB",
                needed >> 20
            )));
        }
        missing.iter().try_for_each(|name| copy(&paths.wal().join(name), &target.join(name)))?;
        sync_file_systems(&[target])
    }

    /// The entry in the quarantine.
    pub fn directory(&self) -> &Path {
        &self.directory
    }
}

/// File in the entry with the timeline and the start position of the WAL.
pub const SUMMARY: &str = "summary";
/// Folder in the entry for the control file and the WAL, with the same layout as a data directory.
pub const PART: &str = "fork-wal";

/// Checks that the quarantine is not in the data directory, where `pg_rewind` would change it.
///
/// # Errors
/// Fails if the quarantine is in the data directory.
pub fn out_of_reach(paths: &Paths, quarantine: &Path) -> Result<(), DataDirError> {
    match quarantine.starts_with(&paths.data_dir) {
        true => Err(DataDirError::WithinReach { quarantine: quarantine.to_owned() }),
        false => Ok(()),
    }
}

/// Path of the control file in a data directory and in the copy.
const CONTROL: &str = "global/pg_control";

/// Copies `pg_control`, all history files, and the WAL segments from `fork` on into the quarantine. If the WAL at
/// `fork` was already removed, it copies all that is left. An earlier copy of the same WAL is used again, also
/// one from before the crash recovery. Blocking: it may copy all of `pg_wal`.
pub fn save(
    paths: &Paths,
    stopped: &Stopped,
    quarantine: &Path,
    control: &ControlFile,
    fork: Lsn,
) -> Result<WalBackup, DataDirError> {
    if stopped.data_dir() != paths.data_dir {
        return Err(DataDirError::NotOurs { path: stopped.data_dir().to_owned() });
    }
    let (wal, size) = (paths.data_dir.join("pg_wal"), control.wal_segment_size.max(1));
    // Look for a gap first. Otherwise each new attempt would leave another copy, until the disk is full.
    let names = needed_files(&wal, size, control.timeline, fork);
    let names = names.map_err(files("reading the WAL that a repair may discard in", &wal))?;
    // Operators give these two values to pg_waldump, so the position is in a segment of this timeline.
    let own = names.iter().filter(|name| name.starts_with(&format!("{:08X}", control.timeline.0)));
    let first = own.filter_map(|name| segment_number(name, size)).min().map(|number| Lsn(number * size));
    let text =
        format!("timeline {}\nfrom {}\n", control.timeline, first.map_or(fork, |first| first.max(fork)));
    if let Some(directory) = existing_copy(paths, quarantine, &text) {
        return Ok(WalBackup { directory });
    }
    if let Some(directory) = copy_before_recovery(paths, quarantine) {
        let backup = WalBackup { directory };
        let added = add_recovery(&wal, &backup.wal_directory(), &names, control)
            .and_then(|()| write(&backup.directory.join(SUMMARY), text.as_bytes(), 0o600));
        added.map_err(files("copying the WAL that a repair may discard into", quarantine))?;
        return Ok(backup);
    }
    let unfinished = UnfinishedEntry::new(quarantine, "fork", PART, "a repair could lose it")?;
    let target = unfinished.path().join("pg_wal");
    let copy_all = || {
        make_private(&target)?;
        make_private(&unfinished.path().join("global"))?;
        names.iter().try_for_each(|name| copy(&wal.join(name), &target.join(name)))?;
        if paths.data_dir.join(CONTROL).try_exists()? {
            copy(&paths.data_dir.join(CONTROL), &unfinished.path().join(CONTROL))?;
        }
        write(&unfinished.entry().join(SUMMARY), text.as_bytes(), 0o600)
    };
    if let Err(error) = copy_all() {
        // Delete the incomplete copy at once, because it may have taken the last free space.
        let entry = unfinished.entry().to_owned();
        drop(unfinished);
        // If this fails too, the quarantine worker tries again.
        let _ = purge::resume_entry(&entry);
        let segments = names.iter().filter(|name| segment_number(name, size).is_some()).count();
        let megabytes = (segments as u64 * size).div_ceil(1 << 20);
        let error = io::Error::new(error.kind(), format!("{error}; the copy needs {megabytes} MB"));
        return Err(files("copying the WAL that a repair may discard into", quarantine)(error));
    }
    Ok(WalBackup { directory: unfinished.mark_complete(paths, None)? })
}

/// Returns the names of the history files, and of the segments from `fork` on: at least the last one. Fails if a
/// segment is missing between them. If the WAL at `fork` is gone, timelines before `own` may have gaps: Postgres
/// leaves single old segments of them behind.
fn needed_files(wal: &Path, size: u64, own: Timeline, fork: Lsn) -> io::Result<Vec<String>> {
    let (mut names, mut segments) = (Vec::new(), Vec::new());
    for entry in fs::read_dir(wal)? {
        let Ok(name) = entry?.file_name().into_string() else { continue };
        match segment_number(&name, size) {
            Some(number) if is_in_use(&wal.join(&name), number * size)? => segments.push((number, name)),
            None if name.ends_with(".history") => names.push(name),
            _ => {}
        }
    }
    let first = segments.iter().map(|(number, _)| *number).max().unwrap_or_default().min(fork.0 / size);
    segments.retain(|(number, _)| *number >= first);
    let has_fork = segments.iter().any(|(number, _)| *number == first);
    // Names begin with the timeline in 8 digits, so they are sorted by it.
    let counted = segments.iter().filter(|(_, name)| has_fork || *name >= format!("{:08X}", own.0));
    check_no_gap(counted.map(|(number, _)| *number).collect(), has_fork.then_some(first))?;
    Ok(names.into_iter().chain(segments.into_iter().map(|(_, name)| name)).collect())
}

/// Returns the entry with the copy that was made before the crash recovery, if no server has run since.
fn copy_before_recovery(paths: &Paths, quarantine: &Path) -> Option<PathBuf> {
    let control = fs::read(paths.data_dir.join(CONTROL)).ok()?;
    let is_same = |entry: &PathBuf| {
        fs::read(entry.join(RECOVERED)).is_ok_and(|then| then == control)
            && entry.join(PART).is_dir()
            && purge::read(entry).is_some_and(|ticket| ticket.done && ticket.to_delete.is_empty())
    };
    fs::read_dir(quarantine).ok()?.flatten().map(|entry| entry.path()).find(is_same)
}

/// Adds what crash recovery has written to a copy: its checkpoints, which `pg_rewind` reads.
fn add_recovery(wal: &Path, target: &Path, names: &[String], control: &ControlFile) -> io::Result<()> {
    let size = control.wal_segment_size.max(1);
    // The checkpoint at the end of recovery comes just before the last one.
    let changed = Some(control.checkpoint.0.saturating_sub(control.wal_block_size) / size);
    for name in
        names.iter().filter(|name| segment_number(name, size) >= changed || !target.join(name).exists())
    {
        copy(&wal.join(name), &target.join(name))?;
    }
    sync_file_systems(&[target.to_owned()])
}

/// Returns an existing entry with the same copy. An equal control file shows that no server has run
/// since then.
fn existing_copy(paths: &Paths, quarantine: &Path, summary: &str) -> Option<PathBuf> {
    let control = fs::read(paths.data_dir.join(CONTROL)).ok()?;
    let is_same = |entry: &PathBuf| {
        let has_content = |name: PathBuf, wanted: &[u8]| fs::read(name).is_ok_and(|found| found == wanted);
        has_content(entry.join(SUMMARY), summary.as_bytes())
            && has_content(entry.join(PART).join(CONTROL), &control)
            && purge::read(entry).is_some_and(|ticket| ticket.done && ticket.to_delete.is_empty())
    };
    fs::read_dir(quarantine).ok()?.flatten().map(|entry| entry.path()).find(is_same)
}

/// Restores WAL files that an interrupted rewind damaged, because the next rewind must read them.
/// Returns the backup, or `None` if no rewind was interrupted or the backup is missing. Blocking,
/// like [`save`].
///
/// # Errors
/// Fails if a file cannot be read or written.
pub fn resume(paths: &Paths, stopped: &Stopped) -> Result<Option<WalBackup>, DataDirError> {
    if stopped.data_dir() != paths.data_dir {
        return Err(DataDirError::NotOurs { path: stopped.data_dir().to_owned() });
    }
    let read = UnfinishedWork::Rewind.read(paths).map_err(files("reading the mark of", &paths.data_dir))?;
    let Some(directory) = read.filter(|mark| !mark.done).and_then(|mark| mark.log) else { return Ok(None) };
    let backup = WalBackup { directory };
    let saved_wal = backup.wal_directory();
    if !saved_wal.is_dir() {
        return Ok(None);
    }
    let wal = paths.data_dir.join("pg_wal");
    let put_back = || {
        for entry in fs::read_dir(&saved_wal)? {
            let entry = entry?;
            copy(&entry.path(), &wal.join(entry.file_name()))?;
        }
        sync_file_systems(std::slice::from_ref(&wal))
    };
    put_back().map_err(files("putting back the WAL of", &paths.data_dir))?;
    Ok(Some(backup))
}

/// Fails if a segment between the first and the last is missing. The timeline does not matter.
fn check_no_gap(mut numbers: Vec<u64>, first: Option<u64>) -> io::Result<()> {
    numbers.sort_unstable();
    numbers.dedup();
    let begins = first.is_none() || numbers.first().copied() == first;
    let has_gap = numbers.windows(2).any(|pair| matches!(pair, [a, b] if a + 1 != *b));
    if begins && !has_gap && !numbers.is_empty() {
        return Ok(());
    }
    let from = first.map(|first| format!(" from number {first:X} on")).unwrap_or_default();
    Err(io::Error::other(format!(
        "a segment is missing{from}, there are only {numbers:X?}: make a new copy with matriarchctl reinit"
    )))
}

/// Returns true if the segment contains its own WAL. A recycled segment still has its old address
/// in the first page (`XLogPageHeaderData.xlp_pageaddr`).
pub(super) fn is_in_use(path: &Path, start: u64) -> io::Result<bool> {
    use std::io::Read;
    if fs::metadata(path)?.len() == 0 {
        return Ok(false);
    }
    let mut header = [0_u8; 16];
    fs::File::open(path)?.read_exact(&mut header)?;
    let address = header.last_chunk::<8>().map(|bytes| u64::from_ne_bytes(*bytes));
    Ok(address == Some(start))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::copy(from, to).map(drop)
}

fn make_private(directory: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new().mode(0o700).create(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_found() {
        assert!(check_no_gap(vec![3, 5, 4], Some(3)).is_ok());
        assert!(check_no_gap(vec![3, 4, 4], None).is_ok());
        assert!(check_no_gap(vec![3, 5], Some(3)).is_err());
        assert!(check_no_gap(vec![4, 5], Some(3)).is_err());
        assert!(check_no_gap(vec![], None).is_err());
    }

    #[test]
    fn an_old_segment_of_an_earlier_timeline_is_no_gap() {
        let wal = tempfile::tempdir().unwrap();
        for (timeline, number) in [(1, 4_u64), (2, 6), (3, 7), (3, 8)] {
            let header = [[0; 8], (number << 24).to_ne_bytes()].concat();
            fs::write(wal.path().join(format!("{timeline:08X}{number:016X}")), header).unwrap();
        }
        let needed =
            |own: u32, segment: u64| needed_files(wal.path(), 1 << 24, Timeline(own), Lsn(segment << 24));
        assert_eq!(needed(3, 0).unwrap().len(), 4);
        assert!(needed(1, 0).is_err() && needed(3, 4).is_err());
        assert_eq!(needed(3, 8).unwrap(), [format!("{:08X}{:016X}", 3, 8)], "nothing before the fork");
    }

    #[test]
    fn segments_are_numbered_as_by_postgres() {
        assert_eq!(segment_number("0000000A00006AA100000068", 16 << 20), Some(0x6AA1 * 256 + 0x68));
        assert_eq!(segment_number("00000002.history", 16 << 20), None);
        assert_eq!(segment_number("00000001000000000000000X", 16 << 20), None);
    }
}
