//! The `standby.signal` that keeps other programs from starting a former primary as a primary.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The text by which the next daemon knows this file, and removes it.
pub const TEXT: &[u8] = b"matriarch stopped this primary. Another member may be the primary now.\n";

/// Writes the file for a server that has ended, unless it starts in recovery anyway.
///
/// # Errors
/// If the directory has no control file, or the file cannot be written.
pub fn mark(data_dir: &Path) -> io::Result<()> {
    let signal = data_dir.join("standby.signal");
    if signal.exists() || data_dir.join("recovery.signal").exists() {
        return Ok(());
    }
    let mode = data_dir.join("global/pg_control").metadata()?.mode() & 0o640;
    // An empty file protects too, so it stays if the disk is full.
    let mut file = File::options().write(true).create_new(true).mode(mode).open(signal)?;
    file.write_all(TEXT)?;
    file.sync_all().and_then(|()| File::open(data_dir)?.sync_all())
}
