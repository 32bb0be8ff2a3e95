//! The file `<data_dir>.bin_dir`, with which a major upgrade overrides `postgresql.bin_dir`. It lists the directories
//! that were used, oldest first. An empty line stands for `PATH`.

use std::path::{Path, PathBuf};

use crate::tree::YamlNode;

/// Returns the path of the file.
#[must_use]
pub fn file(data_dir: &Path) -> PathBuf {
    crate::keyring::beside(data_dir, ".bin_dir")
}

/// Returns the directories in the file. None if it cannot be read.
#[must_use]
pub fn read(data_dir: &Path) -> Vec<PathBuf> {
    std::fs::read_to_string(file(data_dir)).unwrap_or_default().lines().map(PathBuf::from).collect()
}

/// Returns the last directory in the file, unless the operator has configured one that the file does not know.
pub(crate) fn in_force(tree: &YamlNode) -> Option<PathBuf> {
    let configured = crate::read::path(tree, "postgresql.bin_dir");
    let mut used = crate::read::path(tree, "postgresql.data_dir").map(|dir| read(&dir)).unwrap_or_default();
    if used.contains(&configured.clone().unwrap_or_default()) { used.pop() } else { configured }
}
