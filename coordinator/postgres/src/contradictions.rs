//! Finds rows that are lost according to the other files of the same server. That needs no other member, so it shows
//! damage that all of them share.
//!
//! A buffer that is not written yet can look the same. A contradiction counts only if it is unchanged after a
//! checkpoint.

use std::collections::btree_map::{BTreeMap, Entry};
use std::path::Path;
use std::{fmt, fs, io};

use matriarch_page::transaction_log::{COMMITTED, Entries, Log};
use matriarch_page::{PageState, RelationFile, Version, heap};
use serde::{Deserialize, Serialize};

use crate::controldata::ControlFile;
use crate::page_scan::PageId;

/// How many files of the commit log are kept in memory.
const CACHED_FILES: usize = 64;

/// A page of a table that does not fit another file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contradiction {
    /// The page.
    pub page: PageId,
    loss: Loss,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Loss {
    /// The page is missing or empty, and this version of the visibility map has it.
    Page { map_lsn: u64 },
    /// A row says that this transaction has committed, and the commit log does not.
    Commit { xid: u32 },
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.loss {
            Loss::Page { .. } => write!(f, "{} is missing or empty", self.page),
            Loss::Commit { xid } => write!(f, "{} lacks the commit of {xid}", Log::Commits.locate(xid).0),
        }
    }
}

/// Checks pages against the commit log and the visibility maps. All its methods block.
#[derive(Debug)]
pub struct CrossCheck {
    /// The transactions whose end is in the files.
    ended: Entries,
    has_checksums: bool,
    commit_log: BTreeMap<String, Vec<u8>>,
    /// Neighbouring rows often have the same transaction.
    last_committed: Option<u32>,
}

impl CrossCheck {
    /// Begins with the state of the latest checkpoint.
    pub fn new(control: &ControlFile) -> Self {
        let next = control.ended_before().unwrap_or(control.oldest_xid);
        Self {
            ended: Entries { oldest: control.oldest_xid, next },
            has_checksums: control.checksums,
            commit_log: BTreeMap::new(),
            last_committed: None,
        }
    }

    /// Reads a page of a table, and checks it.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn examine(&mut self, data_dir: &Path, page: PageId) -> io::Result<Option<Contradiction>> {
        let content = page.read(data_dir)?;
        let loss = match content.as_ref().map(|it| (it, page.check(it, self.has_checksums))) {
            None | Some((_, PageState::Empty)) => self.lost_page(data_dir, &page)?,
            Some((content, PageState::Valid(_))) => self.lost_commit(data_dir, content)?,
            Some((_, PageState::Invalid)) => None,
        };
        Ok(loss.map(|loss| Contradiction { page, loss }))
    }

    /// Checks a page that a scan has read. For a page of a visibility map, that is the last page which it names.
    pub(crate) fn inspect(
        &mut self,
        data_dir: &Path,
        (file, block): (&str, u32),
        content: &[u8],
        state: PageState,
    ) -> io::Result<Option<Contradiction>> {
        let page = || PageId { file: file.to_owned(), block };
        let loss = match (file.strip_suffix("_vm"), state) {
            (Some(table), PageState::Valid(_)) => {
                let Some(last) = heap::last_visible(content, block) else { return Ok(None) };
                return self.examine(data_dir, PageId::of_relation(table, last));
            }
            (None, _) if file.ends_with("_fsm") => None,
            (None, PageState::Valid(_)) => self.lost_commit(data_dir, content)?,
            (None, PageState::Empty) => self.lost_page(data_dir, &page())?,
            _ => None,
        };
        Ok(loss.map(|loss| Contradiction { page: page(), loss }))
    }

    fn lost_page(&self, data_dir: &Path, page: &PageId) -> io::Result<Option<Loss>> {
        let Some(file) = RelationFile::parse(&page.file) else { return Ok(None) };
        let number = file.first_page + page.block;
        let map = page.visibility_map(number);
        let has_page = |content: &Vec<u8>| {
            matches!(map.check(content, self.has_checksums), PageState::Valid(_))
                && heap::is_visible_in_map(content, number)
        };
        Ok(map
            .read(data_dir)?
            .filter(has_page)
            .map(|content| Loss::Page { map_lsn: Version::of(&content).lsn }))
    }

    fn lost_commit(&mut self, data_dir: &Path, content: &[u8]) -> io::Result<Option<Loss>> {
        for xid in heap::hinted_commits(content) {
            if self.last_committed == Some(xid) || !self.ended.contains(xid) {
                continue;
            }
            let (file, index) = Log::Commits.locate(xid);
            if Log::Commits.value(self.file_of_log(data_dir, file)?, index) != Some(COMMITTED) {
                return Ok(Some(Loss::Commit { xid }));
            }
            self.last_committed = Some(xid);
        }
        Ok(None)
    }

    fn file_of_log(&mut self, data_dir: &Path, file: String) -> io::Result<&[u8]> {
        if self.commit_log.len() >= CACHED_FILES && !self.commit_log.contains_key(&file) {
            self.commit_log.clear();
        }
        Ok(match self.commit_log.entry(file) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => match fs::read(data_dir.join(place.key())) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => place.insert(Vec::new()),
                content => place.insert(content?),
            },
        })
    }
}
