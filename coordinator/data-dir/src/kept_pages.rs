//! Replaces single pages of a stopped server, and keeps the old ones in the quarantine.

use std::fs::{
    OpenOptions, {self},
};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use matriarch_postgres::page_scan::PageId;
use matriarch_postgres::{Paths, Stopped};

use crate::quarantine::{UnfinishedEntry, make_private};
use crate::{DataDirError, files};

/// The folder in the entry. It has the layout of a data directory, with one file for each page.
pub const PART: &str = "pages";
/// It names the cluster of the entry.
const CONTROL: &str = "global/pg_control";

/// How the name of an entry ends if it may have the last good copy of its pages.
const LAST_COPY: &str = "last-pages";

/// Which pages an entry has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeptPages {
    /// Damaged ones.
    Damaged,
    /// Good ones that the source of a catch-up may have lost.
    LastCopy,
}

/// Returns true for an entry of single pages that are of no use to the cluster.
pub(super) fn may_expire(entry: &Path) -> bool {
    entry.join(PART).is_dir() && !entry.as_os_str().as_encoded_bytes().ends_with(LAST_COPY.as_bytes())
}

/// Returns the name of an entry that may have the last good copy of its pages. Blocking.
pub fn last_copy(quarantine: &Path) -> Option<String> {
    let entries = fs::read_dir(quarantine).ok()?.flatten().filter(|entry| entry.path().join(PART).is_dir());
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name.ends_with(LAST_COPY))
        .min()
}

/// Copies these pages into a new entry of the quarantine, and returns that. Blocking.
pub(super) fn keep(
    paths: &Paths,
    quarantine: &Path,
    pages: &[PageId],
    kind: KeptPages,
) -> Result<PathBuf, DataDirError> {
    let (name, why) = match kind {
        KeptPages::Damaged => ("pages", "they were damaged"),
        KeptPages::LastCopy => (LAST_COPY, "the source of a catch-up may have lost them"),
    };
    let entry = UnfinishedEntry::new(quarantine, name, PART, why)?;
    let save = |name: String, content: std::io::Result<Vec<u8>>| {
        let file = entry.path().join(name);
        make_private(file.parent().unwrap_or(&file))?;
        content.and_then(|content| fs::write(&file, content)).map_err(files("writing", &file))
    };
    save(CONTROL.to_owned(), fs::read(paths.data_dir.join(CONTROL)))?;
    for page in pages {
        // A sector that cannot be read must not prevent its repair.
        let content = page.read(&paths.data_dir).unwrap_or_default().unwrap_or_default();
        save(format!("{}.block-{}", page.file, page.block), Ok(content))?;
    }
    entry.mark_complete(paths, None)
}

/// Keeps these pages, and writes their new content. Returns the entry. Blocking.
///
/// # Errors
/// If a file cannot be written. No page is changed unless all were kept.
pub fn replace(
    paths: &Paths,
    stopped: &Stopped,
    quarantine: &Path,
    pages: &[(PageId, Vec<u8>)],
) -> Result<PathBuf, DataDirError> {
    if stopped.data_dir() != paths.data_dir {
        return Err(DataDirError::NotOurs { path: stopped.data_dir().to_owned() });
    }
    let old: Vec<PageId> = pages.iter().map(|(page, _)| page.clone()).collect();
    let entry = keep(paths, quarantine, &old, KeptPages::Damaged)?;
    for (page, content) in pages {
        let path = paths.data_dir.join(&page.file);
        let written = OpenOptions::new().write(true).open(&path).and_then(|file| {
            file.write_all_at(content, page.offset())?;
            file.sync_all()
        });
        written.map_err(files("writing", &path))?;
    }
    Ok(entry)
}
