//! Repairs the first WAL segment of a new timeline on a standby.
//!
//! A promotion begins that segment with a copy of the old timeline's segment, up to the switch. A standby
//! does not. This module makes the same copy in two cases, both seen with Postgres 15.18:
//!
//! - The segment is missing ([`find`]). The standby has replayed everything up to the switch, but logs
//!   `requested starting point ... is ahead of the WAL flush position` again and again. A restart alone
//!   does not help.
//! - The segment lacks pages before the switch ([`complete_first_segments`]). Postgres prefers it to the
//!   segment of the old timeline, so it would not find commits that this standby has confirmed.

use std::fs::{self, File};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;

use matriarch_dcs::{Lsn, Timeline};

use crate::status_query::StandbyStatus;
use crate::{files, replication, waldump};

/// The smallest size of a WAL segment, in bytes.
const MIN_SEGMENT_SIZE: u64 = 1 << 20;
/// The sizes of a WAL page that Postgres can be built with, in bytes.
const PAGE_SIZES: RangeInclusive<usize> = 1024..=65536;
/// Where each WAL page has its own position, in bytes from its start (`xlp_pageaddr` in `xlog_internal.h`).
const PAGE_ADDRESS_AT: u64 = 8;
/// Where the first page of a segment has the size of a page, in bytes from its start (`xlp_xlog_blcksz`).
const PAGE_SIZE_AT: u64 = 36;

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
        let parents = origin(wal, timeline)?.filter(|(begin, _)| *begin == replayed);
        newest = newest.max(parents.map(|(_, parents)| (timeline, parents)));
    }
    let Some((timeline, parents)) = newest else { return Ok(None) };
    // Only the files tell the size of a segment.
    let found = parents.into_iter().find_map(|parent| {
        names.iter().find_map(|name| {
            let size = fs::metadata(wal.join(name)).ok()?.len().max(1);
            let missing = MissingSegment { timeline, parent, begin: replayed, size };
            (size >= MIN_SEGMENT_SIZE && *name == missing.name_on(parent)).then_some(missing)
        })
    });
    Ok(found.filter(|missing| !names.contains(&missing.name_on(timeline))))
}

/// Returns true if a standby on the timeline `own` has the history of `leader`, and of a timeline between them that is
/// not part of it. If Postgres has chosen that one as its target, it accepts only its children until a restart
/// (chaos/findings/postgres-standby-abandoned-timeline.sh).
///
/// # Errors
/// If a history file cannot be read.
pub fn knows_abandoned_timeline(wal: &Path, own: Timeline, leader: Timeline) -> io::Result<bool> {
    let Some(history) = replication::local_history(wal, leader)? else { return Ok(false) };
    for timeline in (own.0 + 1..leader.0).map(Timeline) {
        let is_abandoned = history.iter().all(|switch| switch.timeline != timeline);
        if is_abandoned && replication::local_history(wal, timeline)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns where a timeline begins, and the timelines that end there, the newest first. There are several
/// if a standby was promoted before it had replayed a record of its target timeline.
fn origin(wal: &Path, timeline: Timeline) -> io::Result<Option<(Lsn, Vec<Timeline>)>> {
    let history = replication::local_history(wal, timeline)?.unwrap_or_default();
    let Some(begin) = history.last().map(|switch| switch.at) else { return Ok(None) };
    let parents = history.iter().rev().take_while(|switch| switch.at == begin);
    Ok(Some((begin, parents.map(|switch| switch.timeline).collect())))
}

/// Copies missing pages before the switch into the first segment of each timeline after `replayed`, the
/// timeline in the control file. Returns the names of the changed segments.
///
/// The standby may run. Its WAL receiver writes the same bytes to the same place.
///
/// # Errors
/// If a file cannot be read or written.
pub fn complete_first_segments(wal: &Path, replayed: Timeline) -> io::Result<Vec<String>> {
    let mut completed = Vec::new();
    for segment in replication::segments_after(wal, replayed)? {
        let Some((begin, parents)) = origin(wal, segment.timeline)? else { continue };
        if segment.size < MIN_SEGMENT_SIZE || !segment.contains(begin) {
            continue;
        }
        let name_on = |timeline| waldump::segment_name(timeline, segment.number, segment.size);
        let (name, start) = (name_on(segment.timeline), Lsn(segment.number * segment.size));
        for parent in parents {
            if copy_missing_pages(&wal.join(name_on(parent)), &wal.join(&name), start, begin)? {
                completed.push(name);
                break;
            }
        }
    }
    Ok(completed)
}

/// Makes the segment `new` equal to `old` before `switch`. Both begin at `start`. Returns false if nothing
/// was missing, or if `old` lacks a page too. A copy that is interrupted is finished by the next call.
fn copy_missing_pages(old: &Path, new: &Path, start: Lsn, switch: Lsn) -> io::Result<bool> {
    let old = match File::open(old) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let new = File::options().read(true).write(true).open(new)?;
    if old.metadata()?.len() != new.metadata()?.len() {
        return Ok(false);
    }
    let (length, page_size) = (switch.0 - start.0, u32::from_ne_bytes(read_at(&old, PAGE_SIZE_AT)?));
    let page_size = usize::try_from(page_size).map_err(io::Error::other)?;
    if !PAGE_SIZES.contains(&page_size) {
        return Ok(false);
    }
    let offsets = (0..length).step_by(page_size);
    // A page that was never written has zeros, or the position of a recycled segment.
    let has_all_pages = |file: &File| {
        for offset in offsets.clone() {
            if u64::from_ne_bytes(read_at(file, offset + PAGE_ADDRESS_AT)?) != start.0 + offset {
                return Ok(false);
            }
        }
        io::Result::Ok(true)
    };
    // A complete segment may come from the archive. Then the old one is not proven by replay.
    let has_own_record = read_at::<8>(&new, length)? != [0; 8];
    if (has_own_record && has_all_pages(&new)?) || !has_all_pages(&old)? {
        return Ok(false);
    }
    let mut is_changed = false;
    for offset in offsets {
        let size = usize::try_from(length - offset).map_or(page_size, |rest| rest.min(page_size));
        let (mut wanted, mut found) = (vec![0; size], vec![0; size]);
        old.read_exact_at(&mut wanted, offset)?;
        new.read_exact_at(&mut found, offset)?;
        if found != wanted {
            new.write_all_at(&wanted, offset)?;
            is_changed = true;
        }
    }
    new.sync_data()?;
    Ok(is_changed)
}

fn read_at<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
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

    #[test]
    fn a_timeline_without_records_needs_no_segment() {
        let wal = wal();
        fs::write(wal.path().join("00000003.history"), "1\t0/400100\tfirst\n2\t0/400100\tsecond\n").unwrap();
        let missing = find(wal.path(), BEGIN).unwrap().unwrap();
        assert_eq!((missing.timeline, missing.parent), (Timeline(3), Timeline(1)));
    }

    const PAGE: usize = 8192;
    /// The offset of the switch in `paged_wal`: in the third page.
    const SWITCH: usize = 0x4100;

    /// Returns segment 4 with this number of pages that are filled with `byte`. The rest is `rest`.
    fn segment(pages: usize, byte: u8, rest: u8) -> Vec<u8> {
        let mut content = vec![rest; 1 << 20];
        for (number, page) in content.chunks_mut(PAGE).take(pages).enumerate() {
            page.fill(byte);
            page[8..16].copy_from_slice(&(0x40_0000 + (number * PAGE) as u64).to_ne_bytes());
            page[36..40].copy_from_slice(&8192_u32.to_ne_bytes());
        }
        content
    }

    fn paged_wal(old: &[u8], new: &[u8]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(OLD), old).unwrap();
        fs::write(dir.path().join(NEW), new).unwrap();
        fs::write(dir.path().join("00000002.history"), "1\t0/404100\tno recovery target specified\n")
            .unwrap();
        dir
    }

    #[test]
    fn missing_wal_is_copied_up_to_the_switch() {
        let old = segment(5, 7, 9);
        for missing in [0..SWITCH, PAGE..SWITCH, PAGE + 4096..SWITCH, SWITCH - 8..SWITCH, PAGE..2 * PAGE] {
            let mut complete = old.clone();
            complete[SWITCH..].fill(if missing.end == SWITCH { 0 } else { 8 });
            let mut new = complete.clone();
            new[missing.clone()].fill(0);
            let wal = paged_wal(&old, &new);
            assert_eq!(complete_first_segments(wal.path(), Timeline(1)).unwrap(), [NEW]);
            assert!(fs::read(wal.path().join(NEW)).unwrap() == complete, "{missing:?}");
            assert!(fs::read(wal.path().join(OLD)).unwrap() == old);
            assert!(complete_first_segments(wal.path(), Timeline(1)).unwrap().is_empty());
        }
    }

    #[test]
    fn an_old_segment_that_is_too_short_is_no_error() {
        let wal = paged_wal(&segment(5, 7, 9)[..20], &segment(0, 0, 0));
        assert!(complete_first_segments(wal.path(), Timeline(1)).unwrap().is_empty());
    }

    #[test]
    fn nothing_is_copied_into_a_complete_segment_or_from_an_incomplete_one() {
        for (old_pages, new_pages, replayed) in [(5, 3, 1), (1, 5, 1), (2, 1, 1), (0, 0, 1), (5, 1, 2)] {
            let new = segment(new_pages, 8, 0);
            let wal = paged_wal(&segment(old_pages, 7, 9), &new);
            assert!(complete_first_segments(wal.path(), Timeline(replayed)).unwrap().is_empty());
            assert!(fs::read(wal.path().join(NEW)).unwrap() == new, "{old_pages} and {new_pages} pages");
        }
    }

    #[test]
    fn pages_are_copied_across_a_timeline_without_records() {
        const THIRD: &str = "000000030000000000000004";
        let wal = paged_wal(&segment(3, 7, 0), &segment(0, 0, 0));
        fs::write(wal.path().join(THIRD), segment(0, 0, 0)).unwrap();
        fs::write(wal.path().join("00000003.history"), "1\t0/404100\tfirst\n2\t0/404100\tsecond\n").unwrap();
        assert_eq!(complete_first_segments(wal.path(), Timeline(2)).unwrap(), [THIRD]);
        assert!(fs::read(wal.path().join(THIRD)).unwrap()[..SWITCH] == segment(3, 7, 0)[..SWITCH]);
    }
}
