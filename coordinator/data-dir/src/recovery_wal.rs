//! Keeps the WAL that a rewound server replays first: from the redo point of the last common checkpoint to the fork.
//!
//! `pg_rewind` removes each segment that its source lacks. Newer releases spare those from the checkpoint's record on,
//! but a busy server begins a checkpoint many segments before its record.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, io};

use matriarch_dcs::Lsn;
use matriarch_postgres::controldata::ControlFile;
use matriarch_postgres::waldump::{segment_name, segment_number};
use matriarch_postgres::{Paths, files, replication};

use crate::permit::backup_position;
use crate::wal_backup::is_in_use;
use crate::{WalBackup, free_space};

/// Segments that are kept in the quarantine while `pg_rewind` runs.
#[derive(Debug, Clone)]
pub struct RecoveryWal {
    directory: PathBuf,
    wal: PathBuf,
    segment_size: u64,
}

impl RecoveryWal {
    /// The segments in the entry of `backup`. `segment_size` is in bytes.
    pub fn of(paths: &Paths, backup: &WalBackup, segment_size: u64) -> Self {
        let directory = backup.part().join("recovery-wal");
        Self { directory, wal: paths.wal(), segment_size: segment_size.max(1) }
    }

    /// Keeps the segments of this WAL, except the one in which it ends. A hard link costs nothing. But `pg_rewind`
    /// empties the files in `on_source` before it fetches them, and the source may recycle them meanwhile. So these are
    /// copied, into at most half of the free space. Blocking.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn keep(&self, wal: Range<Lsn>, on_source: &BTreeSet<String>) -> io::Result<()> {
        let size = self.segment_size;
        fs::create_dir_all(&self.directory)?;
        let mut copies_left = free_space(&self.directory)? / 2 / size;
        for (number, name) in segments(&self.wal, size)?.into_iter().rev() {
            let (own, kept) = (self.wal.join(&name), self.directory.join(&name));
            if !(wal.start.0 / size..wal.end.0 / size).contains(&number) || kept.try_exists()? {
                continue;
            }
            let is_linked =
                (copies_left == 0 || !on_source.contains(&name)) && fs::hard_link(&own, &kept).is_ok();
            if !is_linked && copies_left > 0 {
                copy(&own, &kept)?;
                copies_left -= 1;
            }
        }
        files::sync_file_systems(std::slice::from_ref(&self.directory))
    }

    /// Moves the kept segments from `start` on back into `pg_wal`, removes the others, and returns the names of the
    /// first. Blocking.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    #[allow(clippy::disallowed_methods, reason = "the folder has only links and copies of this module")]
    pub fn put_back(&self, start: Lsn) -> io::Result<Vec<String>> {
        if !self.directory.try_exists()? {
            return Ok(Vec::new());
        }
        let mut names = Vec::new();
        for (number, name) in segments(&self.directory, self.segment_size)? {
            if number >= start.0 / self.segment_size {
                let (own, kept) = (self.wal.join(&name), self.directory.join(&name));
                match files::rename(&kept, &own) {
                    Err(error) if error.kind() == io::ErrorKind::CrossesDevices => copy(&kept, &own)?,
                    moved => moved?,
                }
                names.push(name);
            }
        }
        fs::remove_dir_all(&self.directory)?;
        Ok(names)
    }

    /// After the rewind, puts back what its recovery needs. These segments are marked as archived, because that was
    /// done before the rewind, which has removed the marks. Blocking.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn finish(&self, paths: &Paths) -> io::Result<()> {
        // Without a label, `pg_rewind` has found nothing to do.
        let Some(start) = label_position(paths)? else { return self.put_back(Lsn(0)).map(drop) };
        for name in self.put_back(start)? {
            let mark = self.wal.join("archive_status").join(name);
            if !mark.with_extension("ready").try_exists()? {
                files::write(&mark.with_extension("done"), b"", files::mode_for(&paths.data_dir))?;
            }
        }
        Ok(())
    }
}

/// Returns from where a server that recovers needs the WAL of others: the start of the last local segment before the
/// first gap, because that one may be incomplete. Blocking.
///
/// # Errors
/// If a file cannot be read.
pub fn needed_from(paths: &Paths, control: &ControlFile) -> io::Result<Lsn> {
    let size = control.wal_segment_size.max(1);
    // After a rewind, the control file is that of the source until the redo point of the label was read.
    let start = label_position(paths)?.unwrap_or(control.redo);
    let switches =
        replication::local_history(&paths.wal(), control.minimum_replay_end().0)?.unwrap_or_default();
    // From the segment with a switch on, only the files of the next timeline count.
    let is_abandoned = |number: u64, name: &str| {
        switches
            .iter()
            .any(|switch| number >= switch.at.0 / size && name == segment_name(switch.timeline, number, size))
    };
    let local =
        segments(&paths.wal(), size)?.into_iter().filter(|(number, name)| !is_abandoned(*number, name));
    let local: BTreeSet<u64> = local.map(|(number, _)| number).collect();
    let last = (start.0 / size..).take_while(|number| local.contains(number)).last();
    Ok(last.map_or(start, |last| Lsn(last * size)))
}

fn label_position(paths: &Paths) -> io::Result<Option<Lsn>> {
    match fs::read(paths.data_dir.join("backup_label")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        label => Ok(backup_position(&String::from_utf8_lossy(&label?))),
    }
}

/// Returns the numbers and names of the segments in this directory that have their full size and their own WAL.
fn segments(directory: &Path, size: u64) -> io::Result<BTreeSet<(u64, String)>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if let Some(number) = segment_number(&name, size)
            && entry.metadata()?.len() == size
            && is_in_use(&entry.path(), number * size)?
        {
            found.insert((number, name));
        }
    }
    Ok(found)
}

/// Copies a segment. It gets its name only when it is complete.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let unfinished = to.with_file_name("segment.tmp");
    fs::copy(from, &unfinished)?;
    fs::File::open(&unfinished)?.sync_all()?;
    files::rename(&unfinished, to)
}

#[cfg(test)]
mod tests {
    use matriarch_dcs::Timeline;

    use super::*;

    const SIZE: u64 = 1 << 20;

    /// `pg_rewind` removes what its source lacks, and empties the rest before it fetches that.
    #[test]
    fn segments_outlast_an_interrupted_rewind() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("pg_wal");
        fs::create_dir(&wal).unwrap();
        let name = |number| segment_name(Timeline(1), number, SIZE);
        for number in 1..=5 {
            let mut content = [[0; 8], (number * SIZE).to_ne_bytes()].concat();
            content.resize(1 << 20, 7);
            fs::write(wal.join(name(number)), content).unwrap();
        }
        let kept = RecoveryWal { directory: dir.path().join("kept"), wal: wal.clone(), segment_size: SIZE };
        kept.keep(Lsn(2 * SIZE + 40)..Lsn(5 * SIZE + 40), &[name(4), name(5)].into()).unwrap();
        for number in 1..=3 {
            fs::remove_file(wal.join(name(number))).unwrap();
        }
        for number in 4..=5 {
            fs::write(wal.join(name(number)), "").unwrap();
        }
        assert_eq!(kept.put_back(Lsn(0)).unwrap(), [2, 3, 4].map(name));
        assert_eq!(segments(&wal, SIZE).unwrap(), [2, 3, 4].map(|number| (number, name(number))).into());
        assert!(!kept.directory.exists());
    }
}
