//! Reads the files of command line options; `-` is standard input.

use std::path::Path;

use anyhow::Context;

/// Returns the text of a file.
///
/// # Errors
/// If the file cannot be read or is not text.
pub fn read(file: &Path) -> anyhow::Result<String> {
    if file == Path::new("-") {
        return std::io::read_to_string(std::io::stdin().lock()).context("standard input cannot be read");
    }
    std::fs::read_to_string(file).with_context(|| format!("{} cannot be read", file.display()))
}
