//! Reads the last WAL of a crashed primary, and writes it into the `pg_wal` of a running standby. The standby
//! gets the same bytes at the same places as from its WAL receiver, so a late or repeated piece changes nothing.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use matriarch_dcs::{Lsn, Timeline};

use crate::controldata::ControlFile;
use crate::waldump::{READ_TIMEOUT, WaldumpError, segment_name, waldump};
use crate::{Paths, files};

/// The segments of one timeline in `pg_wal`. Its methods block, unless they are `async`.
#[derive(Debug, Clone)]
pub struct WalFiles {
    paths: Paths,
    timeline: Timeline,
    segment_size: u64,
    page_size: u64,
}

impl WalFiles {
    /// Takes the sizes from the control file.
    pub fn new(paths: &Paths, control: &ControlFile, timeline: Timeline) -> Self {
        let (segment_size, page_size) = (control.wal_segment_size.max(1), control.wal_block_size.max(1));
        Self { paths: paths.clone(), timeline, segment_size, page_size }
    }

    fn segment(&self, at: Lsn) -> PathBuf {
        self.paths.wal().join(segment_name(self.timeline, at.0 / self.segment_size, self.segment_size))
    }

    /// Returns where a piece that begins at `start` ends: at `limit`, or with its segment.
    pub fn piece_end(&self, start: Lsn, limit: Lsn) -> Lsn {
        limit.min(Lsn((start.0 + 1).next_multiple_of(self.segment_size)))
    }

    /// Returns what `pg_waldump` finds wrong with the WAL from `start` to `end`. `None` if it is valid.
    pub async fn find_damage(&self, start: Lsn, end: Lsn) -> Result<Option<String>, WaldumpError> {
        // `pg_waldump` finds the first record of a segment itself. That at `start` may begin in the one before.
        let own = Lsn(start.0 - start.0 % self.segment_size);
        let before = Lsn(own.0.saturating_sub(self.segment_size));
        let is_early = start.0 - own.0 < self.segment_size / 16;
        let from = if is_early && self.segment(before).exists() { before } else { own };
        let program = waldump(&self.paths, "--quiet", self.timeline, self.segment_size, (from, Some(end)));
        let output = program.run(READ_TIMEOUT).await?;
        Ok((output.code != Some(0)).then(|| output.tail()))
    }

    /// Reads a piece of one segment. Syncs it first, so that no standby has more WAL than this disk.
    pub fn read(&self, start: Lsn, end: Lsn) -> io::Result<Vec<u8>> {
        let file = File::open(self.segment(start))?;
        file.sync_data()?;
        for page in start.0 / self.page_size..end.0.div_ceil(self.page_size) {
            // `XLogPageHeaderData.xlp_tli`. `pg_waldump` accepts a later timeline.
            let mut timeline = [0; 4];
            file.read_exact_at(&mut timeline, page * self.page_size % self.segment_size + 4)?;
            let timeline = u32::from_ne_bytes(timeline);
            if timeline > self.timeline.0 {
                return Err(io::Error::other(format!("it has a page of timeline {timeline}")));
            }
        }
        let mut bytes = vec![0; usize::try_from(end.ahead_of(start)).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, start.0 % self.segment_size)?;
        Ok(bytes)
    }

    /// Writes a piece of one segment, and syncs it. Creates the segment if it is missing.
    pub fn write(&self, start: Lsn, bytes: &[u8]) -> io::Result<()> {
        let (segment, offset) = (self.segment(start), start.0 % self.segment_size);
        if offset + bytes.len() as u64 > self.segment_size {
            return Err(io::Error::other("the piece goes past the end of its segment"));
        }
        if offset == 0 && !segment.try_exists()? {
            self.create(start)?;
        }
        let file = OpenOptions::new().write(true).open(segment)?;
        file.write_all_at(bytes, offset)?;
        file.sync_data()
    }

    /// Creates an empty segment under another name first, because Postgres takes a short one for damage.
    fn create(&self, start: Lsn) -> io::Result<()> {
        let (new, mode) = (self.paths.wal().join("matriarch.segment"), files::mode_for(&self.paths.data_dir));
        files::remove(&new)?;
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        let linked = file.set_len(self.segment_size).and_then(|()| file.sync_all()).and_then(|()| {
            // Unlike a rename, a link does not replace a segment that Postgres has just created.
            match fs::hard_link(&new, self.segment(start)) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                linked => linked,
            }
        });
        files::remove(&new).and(linked)
    }

    /// Gives the segment with this position and the following ones their full size. Postgres cannot read the last page
    /// of a short one, even after its WAL receiver has written there. The server must be stopped.
    pub fn fill_short_segments(&self, from: Lsn) -> io::Result<()> {
        for at in (from.0..).step_by(self.segment_size as usize) {
            let Ok(found) = fs::metadata(self.segment(Lsn(at))) else { break };
            if found.len() < self.segment_size {
                OpenOptions::new().write(true).open(self.segment(Lsn(at)))?.set_len(self.segment_size)?;
            }
        }
        Ok(())
    }

    /// True if a record begins at this position, or later in its segment.
    pub async fn continues_at(&self, at: Lsn) -> Result<bool, WaldumpError> {
        if !self.segment(at).exists() {
            return Ok(false);
        }
        let program = waldump(&self.paths, "--limit=1", self.timeline, self.segment_size, (at, None));
        Ok(program.run(READ_TIMEOUT).await?.code == Some(0))
    }

    /// Overwrites the WAL from `start` to `end` with zeros. The server must be stopped.
    pub fn erase(&self, mut start: Lsn, end: Lsn) -> io::Result<()> {
        while start < end && self.segment(start).try_exists()? {
            let until = self.piece_end(start, end.min(Lsn(start.0 + (1 << 20))));
            self.write(start, &vec![0; usize::try_from(until.ahead_of(start)).map_err(io::Error::other)?])?;
            start = until;
        }
        Ok(())
    }
}
