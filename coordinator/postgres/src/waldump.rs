//! Reads the local WAL with `pg_waldump`, to find where it ends.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use matriarch_dcs::{Lsn, Timeline};
use matriarch_os::program::{CommandError, Program};

use crate::controldata::ControlFile;
use crate::{Paths, replication, run_blocking};

/// Time limit for reading a few records with `pg_waldump`.
pub const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a position in the WAL is not known.
#[derive(Debug, thiserror::Error)]
pub enum WaldumpError {
    /// `pg_waldump` could not be run.
    #[error(transparent)]
    Run(#[from] CommandError),
    /// The end of the shutdown checkpoint could not be determined.
    #[error("pg_waldump does not show a last, shutdown checkpoint at {at}; it said:\n{said}")]
    End {
        /// Start of the checkpoint.
        at: Lsn,
        /// Output of `pg_waldump`.
        said: String,
    },
}

/// Returns the end of the shutdown checkpoint of a cleanly stopped primary. The record's size
/// depends on the version, so ask `pg_waldump` for two records: its error shows where the second
/// would begin.
pub async fn end_of_checkpoint(paths: &Paths, control: &ControlFile) -> Result<Lsn, WaldumpError> {
    let output =
        waldump(paths, "--limit=2", control.timeline, control.wal_segment_size, (control.checkpoint, None))
            .run(READ_TIMEOUT)
            .await?;
    let (records, errors) = (output.text(), output.errors());
    read_end(&records, &errors, control.checkpoint)
        .ok_or_else(|| WaldumpError::End { at: control.checkpoint, said: format!("{records}{errors}") })
}

/// Returns the end of the valid WAL of a crashed primary. `None` if it is unknown, for example
/// after a change of the timeline. WAL long before `written` is not read again.
pub async fn end_of_wal(
    paths: &Paths,
    control: &ControlFile,
    written: Lsn,
) -> Result<Option<Lsn>, WaldumpError> {
    if newer_history(&paths.wal(), control.timeline) {
        return Ok(None);
    }
    end_on_timeline(paths, control, written).await
}

/// Returns up to where a standby that starts now replays its own timeline from `pg_wal`. That can be far
/// past the position in its control file. Returns that position if no more is known.
pub async fn replay_end(paths: &Paths, control: &ControlFile) -> Lsn {
    let (timeline, minimum) = control.minimum_replay_end();
    let is_later =
        |name: &str| name.len() == 24 && name.get(..8) > Some(format!("{:08X}", timeline.0).as_str());
    // Postgres prefers the segments of a later timeline.
    let has_later = fs::read_dir(paths.wal()).map_or(true, |entries| {
        entries.flatten().any(|entry| is_later(&entry.file_name().to_string_lossy()))
    });
    if has_later {
        return minimum;
    }
    let end = end_on_timeline(paths, &ControlFile { timeline, ..control.clone() }, minimum).await;
    end.ok().flatten().map_or(minimum, |end| end.max(minimum))
}

async fn end_on_timeline(
    paths: &Paths,
    control: &ControlFile,
    written: Lsn,
) -> Result<Option<Lsn>, WaldumpError> {
    // Set an end, because otherwise `pg_waldump` waits 5 s for the next segment.
    let Some(last) = end_of_segments(paths, control) else { return Ok(None) };
    // A write that ends with a page may end within a record.
    let written = complete_until(paths, control, written).await.unwrap_or(written);
    let from = start_of_tail(control, written);
    let output = waldump(paths, "--quiet", control.timeline, control.wal_segment_size, (from, Some(last)))
        .run(READ_TIMEOUT)
        .await?;
    if output.code == Some(0) {
        // All segments are valid, but their last record may go on in one that was never created.
        return Ok(complete_until(paths, control, last).await);
    }
    let errors = output.errors();
    let end = match last_before_unwritten_page(&errors) {
        Some(record) => end_of_record(paths, control, record).await?,
        None => read_unwritten(&errors),
    };
    Ok(end.filter(|end| *end >= written))
}

/// Returns from where [`end_of_wal`] reads. That is the beginning of a segment, where `pg_waldump` finds the first
/// record itself. It is one segment before `written`, because the last one may be empty.
fn start_of_tail(control: &ControlFile, written: Lsn) -> Lsn {
    let size = control.wal_segment_size.max(1);
    control.redo.max(Lsn((written.0 / size).saturating_sub(1) * size))
}

/// Checks the WAL that crash recovery needs and [`end_of_wal`] does not read. Returns the error of `pg_waldump` if
/// it is damaged, and `None` if it is intact or cannot be checked.
pub async fn damage_before_tail(paths: &Paths, control: &ControlFile, written: Lsn) -> Option<String> {
    let last = control.on_last_timeline();
    if newer_history(&paths.wal(), last.timeline) {
        return None;
    }
    let size = control.wal_segment_size.max(1);
    let segment_start = |at: Lsn| Lsn(at.0 - at.0 % size);
    let mut ranges = Vec::new();
    if last.timeline > control.timeline {
        // Recovery reads the segment with a switch from the later timeline.
        let mut start = segment_start(control.redo);
        for switch in replication::local_history(&paths.wal(), last.timeline).ok()?? {
            let end = segment_start(switch.at).max(start);
            ranges.push((switch.timeline, std::mem::replace(&mut start, end), end));
        }
    }
    let tail = start_of_tail(&last, written);
    if tail > last.redo {
        // Read into the tail, so that a record across its start is checked too.
        ranges.push((last.timeline, last.redo, Lsn(tail.0 + size)));
    }
    for (timeline, start, end) in ranges.into_iter().filter(|(_, start, end)| start < end) {
        let output =
            waldump(paths, "--quiet", timeline, size, (start, Some(end))).run(READ_TIMEOUT).await.ok()?;
        if output.code.is_some_and(|code| code != 0) {
            return Some(output.errors().trim().to_owned());
        }
    }
    None
}

/// Returns the end of the last record that is complete at the end of this page. `None` if no page ends at
/// `last`, or the WAL cannot be read.
pub async fn complete_until(paths: &Paths, control: &ControlFile, last: Lsn) -> Option<Lsn> {
    if !last.0.is_multiple_of(control.wal_block_size) {
        return None;
    }
    let (paths, control) = (paths.clone(), control.clone());
    run_blocking(move || end_of_last_record(&paths, &control, last)).await.ok()
}

/// Reads `XLogPageHeaderData` and `XLogRecord.xl_tot_len`, because `pg_waldump` shows nothing of a record that
/// is cut off. Does not check the WAL.
fn end_of_last_record(paths: &Paths, control: &ControlFile, last: Lsn) -> io::Result<Lsn> {
    let (page_size, segment_size) = (control.wal_block_size.max(PAGE), control.wal_segment_size.max(1));
    let number_at = |at: u64| {
        let file =
            File::open(paths.wal().join(segment_name(control.timeline, at / segment_size, segment_size)))?;
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, at % segment_size).map(|()| u64::from(u32::from_ne_bytes(bytes)))
    };
    // Go back to the last page on which a record begins.
    for page in (0..last.0 / page_size).rev().map(|number| number * page_size) {
        let (header, rest) = (header_size(page, segment_size), number_at(page + 16)?);
        let mut start = (page + header + rest).next_multiple_of(8);
        let mut end = if rest == 0 { page } else { start };
        while start < page + page_size {
            // After a switch of the segment, the rest of it is empty.
            let length = number_at(start)?;
            let next =
                if length == 0 { last } else { add_length(Lsn(start), length, page_size, segment_size) };
            if next >= last {
                return Ok(if next == last { last } else { Lsn(end) });
            }
            (start, end) = (next.0, next.0);
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Returns the size of the header of this page: `SizeOfXLogLongPHD` or `SizeOfXLogShortPHD`.
fn header_size(page: u64, segment_size: u64) -> u64 {
    if page.is_multiple_of(segment_size) { 40 } else { 24 }
}

/// Returns the start of the last complete record, if the WAL after it runs into a page that was never written.
/// A busy server writes whole pages, so its WAL often ends within a record.
fn last_before_unwritten_page(errors: &str) -> Option<Lsn> {
    let (at, text) = errors.split_once("error in WAL record at ")?.1.split_once(": ")?;
    let is_unwritten =
        text.starts_with("invalid magic number 0000 ") || text.starts_with("unexpected pageaddr ");
    at.parse().ok().filter(|_| is_unwritten)
}

/// Returns the end of the record that begins at this position.
async fn end_of_record(
    paths: &Paths,
    control: &ControlFile,
    start: Lsn,
) -> Result<Option<Lsn>, WaldumpError> {
    let program = waldump(paths, "--limit=1", control.timeline, control.wal_segment_size, (start, None));
    let record = program.run(READ_TIMEOUT).await?.text();
    let end = record_length(&record)
        .map(|length| add_length(start, length, control.wal_block_size, control.wal_segment_size));
    let is_switch = record.contains("rmgr: XLOG ") && record.contains("desc: SWITCH");
    Ok(end.map(
        |end| if is_switch { Lsn(end.0.next_multiple_of(control.wal_segment_size.max(1))) } else { end },
    ))
}

/// Parses the total length of a record from `len (rec/tot):    114/   114,`.
fn record_length(record: &str) -> Option<u64> {
    let (_, length) = record.split_once("len (rec/tot):")?.1.split_once('/')?;
    length.split(',').next()?.trim().parse().ok()
}

/// Returns the end of a record of this length. Each page has a header, and records are aligned to 8 bytes.
fn add_length(start: Lsn, mut length: u64, page_size: u64, segment_size: u64) -> Lsn {
    let (mut at, page_size) = (start.0, page_size.max(PAGE));
    while length > page_size - at % page_size {
        length -= page_size - at % page_size;
        at = (at + 1).next_multiple_of(page_size);
        at += header_size(at, segment_size);
    }
    Lsn((at + length).next_multiple_of(8))
}

/// Returns the end of the last segment that follows the redo point without a gap.
pub fn end_of_segments(paths: &Paths, control: &ControlFile) -> Option<Lsn> {
    end_of_files(paths, control.timeline, control.wal_segment_size, control.redo)
}

fn end_of_files(paths: &Paths, timeline: Timeline, size: u64, start: Lsn) -> Option<Lsn> {
    let exists = |number: &u64| paths.wal().join(segment_name(timeline, *number, size)).exists();
    let last = (start.0 / size.max(1)..).take_while(exists).last()?;
    Some(Lsn((last + 1) * size))
}

/// Returns true if `pg_wal` has the history file of a later timeline, or cannot be read.
pub fn newer_history(wal: &Path, timeline: Timeline) -> bool {
    let number = |name: &str| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok();
    let Ok(entries) = fs::read_dir(wal) else { return true };
    entries.flatten().filter_map(|entry| number(entry.file_name().to_str()?)).any(|found| found > timeline.0)
}

/// Parses `error in WAL record at 0/4000060: invalid record length at 0/40000D8: wanted 24, got 0`
/// (since 16 `expected at least 24`). A recycled segment ends in old records with a wrong back
/// link.
pub fn read_unwritten(errors: &str) -> Option<Lsn> {
    let line = errors.lines().find(|line| line.contains("error in WAL record at "))?;
    let (_, text) = line.split_once("error in WAL record at ")?;
    let (_, text) = text.split_once(": ")?;
    let unwritten = text.starts_with("invalid record length at ")
        || (text.starts_with("record with incorrect prev-link ") && text.contains(" at "));
    let (_, position) = text.split_once(" at ").filter(|_| unwritten)?;
    position.split([':', '\n']).next()?.trim().parse().ok()
}

/// Prepares `pg_waldump` for one timeline of the local WAL, from `start` to `end` or to the last segment. `size` is
/// that of a segment, in bytes.
///
/// The first segment is named, because otherwise `pg_waldump` takes that size from any file, and fails on one that
/// Postgres has preallocated (chaos/findings/pg_waldump-preallocated-segment.sh).
pub(crate) fn waldump(
    paths: &Paths,
    option: &str,
    timeline: Timeline,
    size: u64,
    (start, end): (Lsn, Option<Lsn>),
) -> Program {
    let name = |at: u64| segment_name(timeline, at / size.max(1), size);
    let end = end.or_else(|| end_of_files(paths, timeline, size, start)).unwrap_or(start);
    Program::new(paths.program("pg_waldump"))
        .args([option, "-p"])
        .arg(paths.wal())
        .args([format!("--start={start}"), format!("--end={end}")])
        .args([name(start.0), name(end.0.saturating_sub(1))])
        .in_c_locale()
}

/// Returns the end of the printed record, from the error of `pg_waldump` about the next position.
/// There is no record there, or the page is empty or contains old data.
pub fn read_end(records: &str, errors: &str, checkpoint: Lsn) -> Option<Lsn> {
    let (at, text) = errors.split_once("error in WAL record at ")?.1.split_once(": ")?;
    // Compare numbers, because Postgres 19 prints an LSN with leading zeros.
    if at.parse().ok() != Some(checkpoint)
        || records.lines().count() != 1
        || !records.contains("CHECKPOINT_SHUTDOWN")
    {
        return None;
    }
    if !text.starts_with("invalid magic number ") && !text.starts_with("unexpected pageaddr ") {
        return read_unwritten(errors);
    }
    // Records are aligned to 8 bytes, and this one ends with its page.
    let end = (checkpoint.0 + record_length(records)?).next_multiple_of(8);
    let (_, offset) = text.split_once("offset ")?;
    let offset: u64 = offset.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()?;
    (end.is_multiple_of(PAGE) && offset.is_multiple_of(PAGE)).then_some(Lsn(end))
}

/// Minimum size of a WAL page.
pub const PAGE: u64 = 1024;

/// Returns the segment number from the file name, or `None` for other files.
pub fn segment_number(name: &str, size: u64) -> Option<u64> {
    let hex = |range| u64::from_str_radix(name.get(range)?, 16).ok();
    if name.len() != 24 {
        return None;
    }
    hex(0..8)?;
    Some(hex(8..16)? * (0x1_0000_0000 / size).max(1) + hex(16..24)?)
}

/// Returns the file name of a WAL segment.
pub fn segment_name(timeline: Timeline, segment: u64, segment_size: u64) -> String {
    let per_id = (0x1_0000_0000 / segment_size.max(1)).max(1);
    format!("{:08X}{:08X}{:08X}", timeline.0, segment / per_id, segment % per_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_ends_after_the_headers_of_its_pages() {
        let end = |start, length| add_length(Lsn(start), length, 8192, 16 << 20).0;
        assert_eq!(end(40, 114), 160);
        assert_eq!(end(8192 - 120, 120), 8192);
        assert_eq!(end(8192 - 120, 121), 8192 + 24 + 8);
        assert_eq!(end(8192 - 8, 8 + 8168 + 8), 2 * 8192 + 24 + 8);
        assert_eq!(end((16 << 20) - 8, 16), (16 << 20) + 40 + 8);
    }

    #[test]
    fn a_page_that_was_never_written_ends_the_wal_and_a_damaged_one_does_not() {
        let last = |text: &str| {
            last_before_unwritten_page(&format!("pg_waldump: error: error in WAL record at 0/30: {text}"))
        };
        assert_eq!(last("invalid magic number 0000 in log segment 01, offset 8192"), Some(Lsn(0x30)));
        assert_eq!(last("unexpected pageaddr 0/2000 in log segment 01, offset 8192"), Some(Lsn(0x30)));
        assert_eq!(last("invalid magic number 5A5A in log segment 01, offset 8192"), None);
        assert_eq!(last("incorrect resource manager data checksum in record at 0/80"), None);
    }

    #[test]
    fn the_end_of_a_crashed_log_is_read() {
        let read = |text: &str| {
            read_unwritten(&format!("pg_waldump: error: error in WAL record at 0/4000060: {text}\n"))
        };
        for wanted in ["wanted 24, got 0", "expected at least 24, got 0"] {
            let text = format!("invalid record length at 0/40000D8: {wanted}");
            assert_eq!(read(&text), Some(Lsn(0x0400_00D8)), "{text}");
        }
        assert_eq!(read("record with incorrect prev-link 0/1000028 at 0/40000D8"), Some(Lsn(0x0400_00D8)));
        assert_eq!(read("incorrect resource manager data checksum in record at 0/40000D8"), None);
        assert_eq!(read_unwritten("pg_waldump: error: could not find file"), None);
    }

    #[test]
    fn the_end_of_a_shutdown_checkpoint_is_read_from_pg_waldump() {
        let record = "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/0182E220, prev 0/0182E1E8, desc: CHECKPOINT_SHUTDOWN redo 0/182E220; tli 1; prev tli 1\n";
        let at = Lsn(0x182_E220);
        for wanted in ["wanted 24, got 0", "expected at least 24, got 0"] {
            let error = format!(
                "pg_waldump: fatal: error in WAL record at 0/182E220: invalid record length at 0/182E298: {wanted}\n"
            );
            assert_eq!(read_end(record, &error, at), Some(Lsn(0x182_E298)));
        }
        assert_eq!(read_end(&format!("{record}{record}"), "", at), None);
        let older = "pg_waldump: error: error in WAL record at 0/182E220: record with incorrect prev-link 0/1000028 at 0/182E298\n";
        assert_eq!(read_end(record, older, at), Some(Lsn(0x182_E298)));
        let since_19 = older.replace("0/1", "0/01");
        assert_eq!(read_end(record, &since_19, at), Some(Lsn(0x182_E298)));
    }

    /// Seen once in a thousand switchovers: the old leader was rewound although that was not
    /// needed.
    #[test]
    fn a_shutdown_checkpoint_that_fills_its_page_has_an_end() {
        let (at, end) = (Lsn(0x502_3F88), Some(Lsn(0x502_4000)));
        let record = "rmgr: XLOG        len (rec/tot):    114/   114, tx:          0, lsn: 0/05023F88, prev 0/05023F60, desc: CHECKPOINT_SHUTDOWN redo 0/5023F88; tli 1\n";
        for said in [
            "invalid magic number 0000 in log segment 000000010000000000000005, offset 147456",
            "unexpected pageaddr 0/2024000 in log segment 000000010000000000000005, offset 147456",
            "invalid magic number 0000 in WAL segment 000000010000000000000005, LSN 0/5024000, offset 147456",
        ] {
            let errors = format!("pg_waldump: error: error in WAL record at 0/5023F88: {said}\n");
            assert_eq!(read_end(record, &errors, at), end, "{said}");
            assert_eq!(read_end(record, &errors.replace("5023F88", "5023F80"), Lsn(0x502_3F80)), None);
        }
    }

    #[test]
    fn segments_have_postgress_names() {
        let size = 16 << 20;
        assert_eq!(segment_name(Timeline(1), 3, size), "000000010000000000000003");
        assert_eq!(segment_name(Timeline(10), 0x6AA1 * 256 + 0x68, size), "0000000A00006AA100000068");
    }
}
