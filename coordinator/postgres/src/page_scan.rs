//! Reads the pages of the tables and indexes from the disk, past the kernel's cache. So it finds what the disk has, and
//! displaces nothing.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::{fmt, io};

use matriarch_page::{Fork, PAGE_SIZE, PAGES_PER_FILE, PageState, RelationFile, check, heap};
use rustix::fs::OFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::contradictions::{Contradiction, CrossCheck};
use crate::controldata::{self, DbState};
use crate::data_files::{DataFile, Piece, list_local, without_temporary};
use crate::tablespaces;

/// How many pages one read has.
const PAGES_PER_READ: usize = 128;
/// The alignment that `O_DIRECT` needs, in bytes.
const ALIGNMENT: usize = 4096;
/// A crash can lose writes that are this much older than the last write of the control file, in seconds. Those since
/// the last checkpoint are in the WAL, so this is the time that a disk may keep a write in a volatile cache.
const LOST_WRITE_AGE: u64 = 3600;

/// A page of a table or an index.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PageId {
    /// The path of its file, relative to the data directory.
    pub file: String,
    /// Its number in that file.
    pub block: u32,
}

impl fmt::Display for PageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "block {} of {}", self.block, self.file)
    }
}

impl PageId {
    /// Returns the page with this number in the relation that begins with this file.
    pub fn of_relation(file: &str, number: u32) -> Self {
        let file = match number / PAGES_PER_FILE {
            0 => file.to_owned(),
            segment => format!("{file}.{segment}"),
        };
        Self { file, block: number % PAGES_PER_FILE }
    }

    /// Returns the page of the visibility map that describes the page with this number in the same table.
    pub fn visibility_map(&self, number: u32) -> Self {
        let name = self.file.rfind('/').map_or(0, |slash| slash + 1);
        let table = match self.file.rsplit_once('.') {
            Some((table, _)) if table.len() > name => table,
            _ => &self.file,
        };
        Self { file: format!("{table}_vm"), block: heap::map_page(number) }
    }

    /// Its start in the file, in bytes.
    pub fn offset(&self) -> u64 {
        u64::from(self.block) * PAGE_SIZE as u64
    }

    /// Its place, for reading it from another server.
    pub fn piece(&self) -> Piece {
        Piece { path: self.file.clone(), offset: self.offset(), length: PAGE_SIZE as u64 }
    }

    /// Returns true for a page of the free space map or of the visibility map. An empty one is always right.
    pub fn is_of_map(&self) -> bool {
        RelationFile::parse(&self.file).is_some_and(|file| file.fork == Fork::Map)
    }

    /// Checks this content for it.
    pub fn check(&self, content: &[u8], has_checksums: bool) -> PageState {
        let first = RelationFile::parse(&self.file).map_or(0, |file| file.first_page);
        check(content, first + self.block, has_checksums)
    }

    /// Reads it. `None` if its file is gone, or ends before. Blocking.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read(&self, data_dir: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut buffer = Vec::new();
        let page = self.read_from(data_dir, 1, &mut buffer)?;
        Ok((!page.is_empty()).then(|| page.to_vec()))
    }

    /// Reads and checks it. A page that the disk cannot read is invalid. Blocking.
    ///
    /// # Errors
    /// If the file cannot be read for another reason.
    pub fn state(&self, data_dir: &Path, has_checksums: bool) -> io::Result<Option<PageState>> {
        match self.read(data_dir) {
            Err(error) if is_bad_sector(&error) => Ok(Some(PageState::Invalid)),
            read => Ok(read?.map(|content| self.check(&content, has_checksums))),
        }
    }

    /// Reads up to `count` whole pages from this one on.
    fn read_from<'a>(&self, data_dir: &Path, count: usize, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        let path = data_dir.join(&self.file);
        let direct =
            OpenOptions::new().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(&path);
        let file = match direct {
            // Some file systems have no direct I/O.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => File::open(&path),
            opened => opened,
        };
        let file = match file {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(&[]),
            file => file?,
        };
        buffer.resize(count * PAGE_SIZE + ALIGNMENT, 0);
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        let aligned = buffer.get_mut(start..start + count * PAGE_SIZE).unwrap_or_default();
        let length = file.read_at(aligned, self.offset())?;
        Ok(aligned.get(..length - length % PAGE_SIZE).unwrap_or_default())
    }
}

/// True if the disk or the file system cannot deliver the content. With `O_DIRECT`, Linux reports a medium error as
/// `ENODATA`, and a failed integrity check as `EILSEQ`. ext4 and XFS have the last two for their own structures.
pub fn is_bad_sector(error: &io::Error) -> bool {
    let codes = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::BADMSG, Errno::UCLEAN];
    Errno::from_io_error(error).is_some_and(|code| codes.contains(&code))
}

/// Neighbouring pages of a main fork.
#[derive(Debug)]
pub struct PageRun {
    /// The first one.
    pub first: PageId,
    /// What each of them is.
    pub states: Vec<PageState>,
}

/// What one read has found.
#[derive(Debug, Default)]
pub struct Findings {
    /// The bytes that it has read.
    pub size: u64,
    /// The pages that Postgres would refuse.
    pub invalid: Vec<PageId>,
    /// The pages whose bytes are all zero.
    pub empty: Vec<PageId>,
    /// All pages, without those of the maps.
    pub runs: Vec<PageRun>,
    /// The first page of each read that does not fit the other files.
    pub contradictions: Vec<Contradiction>,
}

/// Goes through the files of all logged relations, in the order of their paths. No other member has an unlogged one.
#[derive(Debug)]
pub struct Scanner {
    /// The next page. `None` at the end.
    pub next: Option<PageId>,
    /// The rest of the directory of that page, last file first.
    files: Vec<DataFile>,
    /// It leaves out the files that have not changed since then, in seconds since 1970.
    changed_since: u64,
    buffer: Vec<u8>,
    cross_check: CrossCheck,
}

impl Scanner {
    /// Begins at this page. The default one is before the first.
    pub fn new(next: PageId, changed_since: u64, cross_check: CrossCheck) -> Self {
        Self { next: Some(next), files: Vec::new(), changed_since, buffer: Vec::new(), cross_check }
    }

    /// Reads about a megabyte. Blocking.
    pub fn advance(&mut self, data_dir: &Path, has_checksums: bool) -> io::Result<Findings> {
        let mut found = Findings::default();
        while let Some(first) = self.next.clone()
            && found.size < (PAGES_PER_READ * PAGE_SIZE) as u64
        {
            let page = |index: usize| PageId { file: first.file.clone(), block: first.block + index as u32 };
            let read = match first.file.is_empty() {
                true => Ok(&[][..]),
                false => first.read_from(data_dir, PAGES_PER_READ, &mut self.buffer),
            };
            let states: Vec<PageState> = match read {
                Err(error) if is_bad_sector(&error) => (0..PAGES_PER_READ)
                    .map_while(|index| page(index).state(data_dir, has_checksums).transpose())
                    .collect::<io::Result<_>>()?,
                read => {
                    let number =
                        RelationFile::parse(&first.file).map_or(0, |file| file.first_page) + first.block;
                    let pages = read?.chunks(PAGE_SIZE);
                    let states: Vec<PageState> =
                        (number..).zip(pages.clone()).map(|(at, it)| check(it, at, has_checksums)).collect();
                    // The scan reports another file that cannot be read when it gets there.
                    let inspect = |(block, (content, state)): (u32, (&[u8], &PageState))| {
                        self.cross_check.inspect(data_dir, (&first.file, block), content, *state).ok()?
                    };
                    found.contradictions.extend((first.block..).zip(pages.zip(&states)).find_map(inspect));
                    states
                }
            };
            for (index, state) in states.iter().enumerate() {
                match state {
                    PageState::Invalid => found.invalid.push(page(index)),
                    PageState::Empty if !first.is_of_map() => found.empty.push(page(index)),
                    PageState::Empty | PageState::Valid(_) => {}
                }
            }
            found.size += (states.len() * PAGE_SIZE) as u64;
            self.next = match states.len() {
                PAGES_PER_READ => Some(page(PAGES_PER_READ)),
                _ => self.file_after(data_dir, &first.file)?.map(|file| PageId { file, block: 0 }),
            };
            if !states.is_empty() && !first.is_of_map() {
                found.runs.push(PageRun { first, states });
            }
        }
        Ok(found)
    }

    fn file_after(&mut self, data_dir: &Path, last: &str) -> io::Result<Option<String>> {
        if self.files.is_empty() {
            let own = last.rsplit_once('/').map_or("", |(directory, _)| directory);
            for directory in directories(data_dir)?.iter().filter(|directory| directory.as_str() >= own) {
                self.files = changed_files(data_dir, directory, self.changed_since)?;
                self.files.retain(|file| directory != own || file.path.as_str() > last);
                self.files.reverse();
                if !self.files.is_empty() {
                    break;
                }
            }
        }
        Ok(self.files.pop().map(|file| file.path))
    }
}

/// Returns the directories that have relations, sorted.
pub(crate) fn directories(data_dir: &Path) -> io::Result<Vec<String>> {
    let version = tablespaces::version_directory(data_dir)?;
    let tablespaces = list_local(data_dir, "pg_tblspc")?.into_iter().filter(|link| link.size.is_none());
    let mut all = vec!["global".to_owned()];
    for root in tablespaces.map(|link| format!("{}/{version}", link.path)).chain(["base".to_owned()]) {
        all.extend(list_local(data_dir, &root)?.into_iter().filter(|it| it.size.is_none()).map(|it| it.path));
    }
    all.sort();
    Ok(all)
}

pub(crate) fn relation_files(data_dir: &Path, directory: &str) -> io::Result<Vec<DataFile>> {
    let mut files = without_temporary(list_local(data_dir, directory)?);
    files.retain(|file| {
        file.size > Some(0) && RelationFile::parse(&file.path).is_some_and(|it| it.fork != Fork::Init)
    });
    Ok(files)
}

/// A file that cannot be examined counts as changed.
fn changed_files(data_dir: &Path, directory: &str, since: u64) -> io::Result<Vec<DataFile>> {
    let mut files = relation_files(data_dir, directory)?;
    if since > 0 {
        files.retain(|file| changed_at(&data_dir.join(&file.path)).is_none_or(|at| at >= since));
    }
    Ok(files)
}

fn changed_at(file: &Path) -> Option<u64> {
    file.metadata().ok()?.ctime().try_into().ok()
}

/// Returns the time from which a write may be lost, or another program may have changed a file, in seconds since 1970.
/// `None` if the files are as a clean shutdown has left them. Blocking.
pub fn disturbed_since(data_dir: &Path) -> Option<u64> {
    let last_write = changed_at(&data_dir.join("global/pg_control")).unwrap_or_default();
    (!is_as_shut_down(data_dir).unwrap_or(false)).then(|| last_write.saturating_sub(LOST_WRITE_AGE))
}

/// True if the server was shut down cleanly, and no file that a scan reads has changed since.
fn is_as_shut_down(data_dir: &Path) -> io::Result<bool> {
    let changed = |file: &str| data_dir.join(file).metadata().map(|it| (it.ctime(), it.ctime_nsec()));
    let state = controldata::head(data_dir).map(|head| head.state);
    if !matches!(state, Some(DbState::ShutDown | DbState::ShutDownInRecovery)) {
        return Ok(false);
    }
    let shutdown = changed("global/pg_control")?;
    for directory in directories(data_dir)? {
        for file in relation_files(data_dir, &directory)? {
            if changed(&file.path)? > shutdown {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns the bytes that a scan reads. Blocking.
pub fn total_size(data_dir: &Path, changed_since: u64) -> io::Result<u64> {
    let mut total = 0;
    for directory in directories(data_dir)? {
        total += changed_files(data_dir, &directory, changed_since)?
            .iter()
            .filter_map(|file| file.size)
            .sum::<u64>();
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_medium_error_is_a_bad_sector_with_direct_reads_too() {
        let is_bad = |code: Errno| is_bad_sector(&code.into());
        assert_eq!(
            [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::ACCESS].map(is_bad),
            [true, true, true, false]
        );
    }
}
