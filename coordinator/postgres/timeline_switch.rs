//! Helps a standby that cannot go on to the leader's new timeline.
//!
//! Such a standby has replayed everything up to the switch. But it asks the leader for a later position,
//! and logs `requested starting point ... is ahead of the WAL flush position` again and again.
//! Seen with Postgres 15.18; a restart alone does not help.
//!
//! It lacks the first segment of the new timeline. This module creates it in the same way as a promotion
//! does: the segment of the old timeline up to the switch, and zeros after it.

use std::fs;
use std::io;
use std::path::Path;

use dcs::{Lsn, Timeline};

use crate::status_query::StandbyStatus;
use crate::{files, replication, waldump};

/// The smallest size of a WAL segment, in bytes.
const MIN_SEGMENT_SIZE: u64 = 1 << 20;

/// The first segment of a timeline, which a standby lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingSegment {
    /// The new timeline.
    pub timeline: Timeline,
    /// The timeline before it.
    parent: Timeline,
    /// The position at which the new timeline begins.
    begin: Lsn,
    /// The size of a segment, in bytes.
    size: u64,
}

/// Returns true if the standby may lack a segment; then [`find`] checks the disk. A request for WAL always
/// begins at the start of a segment.
pub fn may_be_stuck(standby: &StandbyStatus) -> bool {
    standby.received > standby.replayed
        && standby.received.0.is_multiple_of(MIN_SEGMENT_SIZE)
        && !standby.replay_paused
}

/// Returns the first segment of the newest timeline that begins exactly at `replayed`, if this WAL directory
/// lacks it.
///
/// # Errors
/// If the directory or a history file cannot be read.
pub fn find(wal: &Path, replayed: Lsn) -> io::Result<Option<MissingSegment>> {
    let entries = fs::read_dir(wal)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names = entries.collect::<io::Result<Vec<String>>>()?;
    let timeline_of = |hex: &str| u32::from_str_radix(hex, 16).ok().map(Timeline);
    let mut newest = None;
    for timeline in names.iter().filter_map(|name| timeline_of(name.strip_suffix(".history")?)) {
        let switch = replication::local_history(wal, timeline)?.and_then(|mut history| history.pop());
        let switch = switch.filter(|switch| switch.at == replayed);
        newest = newest.max(switch.map(|switch| (timeline, switch.timeline)));
    }
    let Some((timeline, parent)) = newest else { return Ok(None) };
    // Only the files tell the size of a segment.
    let found = names.iter().find_map(|name| {
        let size = fs::metadata(wal.join(name)).ok()?.len().max(1);
        let missing = MissingSegment { timeline, parent, begin: replayed, size };
        (size >= MIN_SEGMENT_SIZE && *name == missing.name_on(parent)).then_some(missing)
    });
    Ok(found.filter(|missing| !names.contains(&missing.name_on(timeline))))
}

impl MissingSegment {
    fn name_on(&self, timeline: Timeline) -> String {
        waldump::segment_name(timeline, self.begin.0 / self.size, self.size)
    }

    /// Creates the segment for a stopped standby, whose replay has `reached` this position according to
    /// its control file. The segments of the old timeline stay as they are.
    ///
    /// # Errors
    /// If the segment cannot be read or written. No part of it stays then.
    pub fn create(&self, wal: &Path, mode: u32, reached: Lsn) -> io::Result<()> {
        let new = wal.join(self.name_on(self.timeline));
        // The standby may have gone on before it was stopped.
        if reached > self.begin || new.try_exists()? {
            return Ok(());
        }
        let mut content = fs::read(wal.join(self.name_on(self.parent)))?;
        let kept = usize::try_from(self.begin.0 % self.size).map_err(io::Error::other)?;
        content.iter_mut().skip(kept).for_each(|byte| *byte = 0);
        files::write(&new, &content, mode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: Lsn = Lsn(0x40_0100);
    const OLD: &str = "000000010000000000000004";
    const NEW: &str = "000000020000000000000004";

    /// A WAL directory with segments of 1 MB, which knows that timeline 2 begins at `BEGIN`.
    fn wal() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(OLD), vec![7; 1 << 20]).unwrap();
        fs::write(dir.path().join("00000002.history"), "1\t0/400100\tno recovery target specified\n")
            .unwrap();
        dir
    }

    #[test]
    fn the_first_segment_is_the_old_one_up_to_the_switch() {
        let wal = wal();
        let missing = find(wal.path(), BEGIN).unwrap().unwrap();
        assert_eq!(missing.timeline, Timeline(2));
        missing.create(wal.path(), 0o600, BEGIN).unwrap();
        let expected = [vec![7; 0x100], vec![0; (1 << 20) - 0x100]].concat();
        assert!(fs::read(wal.path().join(NEW)).unwrap() == expected);
        assert!(fs::read(wal.path().join(OLD)).unwrap() == vec![7; 1 << 20]);
        assert_eq!(find(wal.path(), BEGIN).unwrap(), None, "one restart is enough");
    }

    #[test]
    fn a_standby_before_or_after_the_switch_lacks_nothing() {
        let wal = wal();
        assert_eq!(find(wal.path(), Lsn(BEGIN.0 - 8)).unwrap(), None);
        assert_eq!(find(wal.path(), Lsn(BEGIN.0 + 8)).unwrap(), None);
    }

    #[test]
    fn a_standby_that_went_on_meanwhile_keeps_its_files() {
        let wal = wal();
        let missing = find(wal.path(), BEGIN).unwrap().unwrap();
        missing.create(wal.path(), 0o600, Lsn(BEGIN.0 + 8)).unwrap();
        assert!(!wal.path().join(NEW).exists());
        fs::write(wal.path().join(NEW), "streamed").unwrap();
        missing.create(wal.path(), 0o600, BEGIN).unwrap();
        assert_eq!(fs::read(wal.path().join(NEW)).unwrap(), b"streamed");
    }
}
