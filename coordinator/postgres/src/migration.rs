//! Opens files beside the data directory that have former names or keys.
//! `coordinator/daemon/src/formats.rs` has samples.

use std::path::Path;

use serde::de::DeserializeOwned;

use crate::Paths;

/// Each former key in tickets, approvals and marks of unfinished work, with the present one.
const KEYS: [(&str, &str); 4] =
    [("deed", "action"), ("doomed", "to_delete"), ("floor", "minimum_lsn"), ("renewal", "new_copy")];

/// Reads such a file.
///
/// # Errors
/// If it is not JSON of this type.
pub fn from_json<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    let text = std::str::from_utf8(text).map_err(serde::de::Error::custom)?;
    // A `Value` would round numbers of 128 bits. Quotes inside a string are escaped, so only keys match.
    let rename = |text: String, (old, new): &(&str, &str)| {
        text.replace(&format!("\"{old}\":"), &format!("\"{new}\":"))
    };
    serde_json::from_str(&KEYS.iter().fold(text.to_owned(), rename))
}

/// Takes over the folder of old data directories under its former name, `<data_dir>.vault`. A link
/// stays there, because the tickets in the folder name full paths.
///
/// # Errors
/// If it cannot be renamed.
#[allow(clippy::disallowed_methods, reason = "the whole folder of old data gets its new name")]
pub fn rename_former_quarantine(paths: &Paths, quarantine: &Path) -> std::io::Result<()> {
    let former = paths.beside(".vault");
    let is_folder = former.symlink_metadata().is_ok_and(|found| found.is_dir());
    if quarantine != paths.beside(".quarantine") || !is_folder || quarantine.symlink_metadata().is_ok() {
        return Ok(());
    }
    std::fs::rename(&former, quarantine)?;
    std::os::unix::fs::symlink(quarantine, &former)
}
