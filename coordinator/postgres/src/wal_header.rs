//! Reads the header of a WAL segment (`XLogLongPageHeaderData`). It describes a cluster without its control file.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use matriarch_dcs::{Lsn, SystemId, Timeline};

use crate::Paths;
use crate::waldump::segment_number;

/// A segment that has been begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    /// The cluster that has written it.
    pub system_id: SystemId,
    /// The timeline in its name.
    pub timeline: Timeline,
    /// The position of its first byte.
    pub start: Lsn,
    /// Its size, in bytes.
    pub size: u64,
    /// The size of its pages, in bytes.
    pub block_size: u64,
}

/// Returns the last segment of the highest timeline. Blocking.
///
/// # Errors
/// If `pg_wal` cannot be listed.
pub fn newest_segment(paths: &Paths) -> io::Result<Option<Segment>> {
    let mut files =
        fs::read_dir(paths.wal())?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.sort();
    Ok(files.iter().rev().find_map(|file| read(file)))
}

/// Returns `None` for any other file, and for a recycled segment: its header has its former position.
fn read(file: &Path) -> Option<Segment> {
    let (name, mut header) = (file.file_name()?.to_str()?, [0_u8; 40]);
    let timeline = Timeline(u32::from_str_radix(name.get(..8)?, 16).ok()?);
    File::open(file).ok()?.read_exact(&mut header).ok()?;
    let long = |at: usize| Some(u64::from_ne_bytes(*header.get(at..)?.first_chunk()?));
    let word = |at: usize| Some(u64::from(u32::from_ne_bytes(*header.get(at..)?.first_chunk()?)));
    let (start, size) = (Lsn(long(8)?), word(32).filter(|size| size.is_power_of_two() && *size >= 1 << 20)?);
    let segment = Segment { system_id: SystemId(long(24)?), timeline, start, size, block_size: word(36)? };
    (segment_number(name, size)? == start.0 / size).then_some(segment)
}
