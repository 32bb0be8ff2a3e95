//! Checks if an operation on one path affects another path, through names, links, or bind mounts.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

/// The possible meanings of a path: as written, and with all links resolved except the last.
pub fn interpretations(given: &Path) -> Vec<PathBuf> {
    let Ok(absolute) = std::path::absolute(given) else { return Vec::new() };
    let mut found = vec![lexical(&absolute)];
    let bytes = given.as_os_str().as_bytes();
    let follows_last_link = bytes.ends_with(b"/") || bytes.ends_with(b"/.") || absolute.file_name().is_none();
    let real = if follows_last_link {
        absolute.canonicalize().ok()
    } else {
        let parent = absolute.parent().and_then(|parent| parent.canonicalize().ok());
        parent.zip(absolute.file_name()).map(|(parent, name)| parent.join(name))
    };
    found.extend(real);
    found.dedup();
    found
}

fn lexical(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => {
                normalized.pop();
            }
            other => normalized.push(other),
        }
    }
    normalized
}

/// Returns true if `path` is `protected`, contains it, or is inside it.
pub fn overlaps(path: &Path, protected: &Path) -> bool {
    is_in(path, protected) || protected.starts_with(path) || is_alias_of_ancestor(path, protected)
}

/// Returns true if `path` is `protected` or inside it, by name or by device and inode.
pub fn is_in(path: &Path, protected: &Path) -> bool {
    if path.starts_with(protected) {
        return true;
    }
    let Some(wanted) = identity(protected) else { return false };
    // Do not follow the last link, because removing a link does not remove its target.
    let last = fs::symlink_metadata(path).ok().map(|found| (found.dev(), found.ino()));
    last == Some(wanted) || path.ancestors().skip(1).any(|above| identity(above) == Some(wanted))
}

/// Returns true if `path` is another name (bind mount) of a directory above `protected`.
fn is_alias_of_ancestor(path: &Path, protected: &Path) -> bool {
    let Ok(found) = fs::symlink_metadata(path) else { return false };
    let own = (found.dev(), found.ino());
    found.is_dir() && protected.ancestors().skip(1).any(|above| identity(above) == Some(own))
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}
