//! What can be wrong with a file although no checksum says so, and how another member votes on it.
//!
//! Each claim is one that no delay can explain: the other member has something final that the local files must have had
//! since their last checkpoint.

use std::path::Path;
use std::{fs, io};

use matriarch_dcs::Lsn;
use matriarch_page::transaction_log::{Log, SEGMENT_SIZE};
use matriarch_page::{PAGE_SIZE, PageState, Version, heap};
use matriarch_postgres::data_files::Piece;
use matriarch_postgres::page_scan::PageId;
use matriarch_postgres::small_files;
use serde::{Deserialize, Serialize};

/// A file that may be damaged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Suspect {
    /// Its path, relative to the data directory.
    pub file: String,
    pub flaw: Flaw,
}

/// What may be wrong with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Flaw {
    /// A table, an index or a prepared transaction has no file.
    Missing,
    /// Another member has this many pages.
    Short { pages: u32 },
    /// A write to this page was lost.
    OldPage { block: u32 },
    /// The visibility map says that all rows of this page of the table are visible, and they are not.
    WrongMap { table_page: u32 },
    /// An entry of the commit log or of the multixacts, by its index in the file.
    WrongEntry { index: usize },
    /// `PG_VERSION` or `pg_filenode.map` cannot be right.
    Unsound,
}

/// How the local files are judged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Yardstick {
    pub major: u32,
    pub has_checksums: bool,
    /// The files have each change before this position.
    pub redo: Lsn,
    /// The files have room for each page that was written before this position, even if it is only in a buffer.
    pub position: Lsn,
}

/// The vote of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vote {
    /// It has what is lost here.
    Damaged,
    /// It has the same entry. One that only lacks something too proves nothing.
    Right,
    Unknown,
}

/// A suspicion that the local file bears out.
#[derive(Debug)]
pub(super) struct Claim {
    pub suspect: Suspect,
    /// What to read from the other members.
    pub pieces: Vec<Piece>,
    /// The local page or file.
    own: Vec<u8>,
}

/// Reads a small file. One that is missing or cannot be read has nothing. Blocking.
pub(super) fn read_whole(data_dir: &Path, file: &str) -> io::Result<Vec<u8>> {
    match fs::read(data_dir.join(file)) {
        Err(error)
            if error.kind() == io::ErrorKind::NotFound
                || matriarch_postgres::page_scan::is_bad_sector(&error) =>
        {
            Ok(Vec::new())
        }
        read => read,
    }
}

impl Yardstick {
    /// Returns the version of a valid page that was last written before `limit`.
    fn version_before(self, page: &PageId, content: &[u8], limit: Lsn) -> Option<Version> {
        match page.check(content, self.has_checksums) {
            // A GiST index has the LSN 1 while it is built.
            PageState::Valid(version) if (2..limit.0).contains(&version.lsn) => Some(version),
            _ => None,
        }
    }
}

impl Suspect {
    fn page(&self, block: u32) -> PageId {
        PageId { file: self.file.clone(), block }
    }

    fn log(&self, major: u32) -> Option<Log> {
        Log::all(major).into_iter().find(|log| self.file.starts_with(log.directory()))
    }

    /// Looks at the local file. `None` if it does not have the flaw now. Blocking.
    pub(super) fn examine(self, data_dir: &Path, rule: Yardstick) -> io::Result<Option<Claim>> {
        let whole = vec![Piece { path: self.file.clone(), offset: 0, length: SEGMENT_SIZE as u64 }];
        let size = match fs::metadata(data_dir.join(&self.file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            found => Some(found?.len()),
        };
        let old_page = |page: &PageId| {
            let content = page.read(data_dir)?.unwrap_or_default();
            io::Result::Ok(rule.version_before(page, &content, rule.redo).map(|version| (version, content)))
        };
        let found = match self.flaw {
            Flaw::Missing => size.is_none().then(|| (vec![self.page(0).piece()], Vec::new())),
            Flaw::Short { pages } => {
                let own = (size.unwrap_or_default() / PAGE_SIZE as u64) as u32;
                let samples = || [own, own.midpoint(pages), pages - 1].map(|block| self.page(block).piece());
                (own < pages).then(|| (samples().to_vec(), Vec::new()))
            }
            Flaw::OldPage { block } => {
                old_page(&self.page(block))?.map(|(_, content)| (vec![self.page(block).piece()], content))
            }
            Flaw::WrongMap { table_page } => {
                let map = self.page(heap::map_page(table_page));
                let table = PageId::of_relation(self.file.trim_end_matches("_vm"), table_page);
                let is_set =
                    old_page(&map)?.is_some_and(|(_, map)| heap::is_visible_in_map(&map, table_page));
                let is_wrong =
                    is_set && old_page(&table)?.is_some_and(|(version, _)| !version.is_all_visible);
                is_wrong.then(|| (vec![map.piece()], Vec::new()))
            }
            Flaw::WrongEntry { .. } => Some((whole, read_whole(data_dir, &self.file)?)),
            Flaw::Unsound => {
                let own = read_whole(data_dir, &self.file)?;
                (!small_files::is_sound(data_dir, &self.file, &own, rule.major)).then_some((whole, own))
            }
        };
        Ok(found.map(|(pieces, own)| Claim { suspect: self, pieces, own }))
    }

    /// Returns the transaction, for an entry of the commit log.
    pub(super) fn transaction(&self) -> Option<u32> {
        let Flaw::WrongEntry { index } = self.flaw else { return None };
        let file = u32::from_str_radix(self.file.strip_prefix("pg_xact/")?, 16).ok()?;
        Some(file.wrapping_mul(4 * SEGMENT_SIZE as u32).wrapping_add(index as u32))
    }

    /// True for the state of a prepared transaction.
    pub(super) fn is_prepared_transaction(&self) -> bool {
        self.file.starts_with("pg_twophase/")
    }

    /// Completes "the file …".
    pub(super) fn describe(&self) -> String {
        let flaw = match self.flaw {
            Flaw::Missing => "is missing",
            Flaw::Short { .. } => "is too short",
            Flaw::OldPage { .. } | Flaw::WrongMap { .. } => "has an outdated page",
            Flaw::WrongEntry { .. } => "has lost or wrong entries",
            Flaw::Unsound => "is unusable",
        };
        format!("{} {flaw}", self.file)
    }
}

impl Claim {
    /// Judges the pieces of a member that has replayed all that the local server has. `redo` is that member's.
    pub(super) fn vote(&self, contents: &[Option<Vec<u8>>], redo: Lsn, rule: Yardstick) -> Vote {
        let Some(Some(first)) = contents.first() else { return Vote::Unknown };
        let suspect = &self.suspect;
        let is_damaged = match suspect.flaw {
            // Only a checkpoint writes the file of a prepared transaction.
            Flaw::Missing => !suspect.is_prepared_transaction() || redo <= rule.redo,
            Flaw::Short { .. } => self.pieces.iter().zip(contents).any(|(piece, content)| {
                let page = suspect.page((piece.offset / PAGE_SIZE as u64) as u32);
                content.as_ref().is_some_and(|it| rule.version_before(&page, it, rule.position).is_some())
            }),
            Flaw::OldPage { block } => {
                let theirs = rule.version_before(&suspect.page(block), first, rule.redo);
                theirs.is_some_and(|theirs| theirs.lsn > Version::of(&self.own).lsn)
                    && heap::has_other_content(&self.own, first)
            }
            Flaw::WrongMap { table_page } => !heap::is_visible_in_map(first, table_page),
            Flaw::WrongEntry { index } => {
                let value = |file: &[u8]| suspect.log(rule.major)?.value(file, index);
                return match value(first) {
                    None => Vote::Unknown,
                    theirs if theirs == value(&self.own) => Vote::Right,
                    Some(_) => Vote::Damaged,
                };
            }
            Flaw::Unsound => *first != self.own,
        };
        if is_damaged { Vote::Damaged } else { Vote::Unknown }
    }
}
