//! Reads the text files that people write: configurations, settings and passwords.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The size of the largest file, in bytes.
const LIMIT: u64 = 1 << 20;

/// Returns the text of a file, without a byte order mark.
///
/// # Errors
/// If it cannot be read, is too large, or is not UTF-8.
pub fn read(file: &Path) -> io::Result<String> {
    read_from(File::open(file)?)
}

/// Like [`read`], for a stream.
///
/// # Errors
/// As there.
pub fn read_from(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.take(LIMIT + 1).read_to_end(&mut bytes)? as u64 > LIMIT {
        return Err(io::Error::new(ErrorKind::FileTooLarge, "it is larger than the limit of 1 MB"));
    }
    let text = String::from_utf8(bytes)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not saved as UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Returns what to do about an error of [`read`].
pub(crate) fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::FileTooLarge => "check that this is the right file",
        ErrorKind::InvalidData => "save it as UTF-8 text",
        _ => "check its path, its owner and its permissions",
    }
}
