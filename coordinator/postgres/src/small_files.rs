//! Checks and completes the two small files without which no session can begin in a database.

use std::path::Path;
use std::{fs, io};

use crate::{crc32c, files, page_scan};

const VERSION: &str = "PG_VERSION";
const MAP: &str = "pg_filenode.map";

/// True if this path is that of such a file.
pub fn is_known(path: &str) -> bool {
    path.rsplit_once('/').is_some_and(|(_, name)| name == VERSION || name == MAP)
}

/// True if Postgres can use this content of the file. An old `pg_filenode.map` has a right checksum, but names files
/// that are gone. Blocking.
pub fn is_sound(data_dir: &Path, path: &str, content: &[u8], major: u32) -> bool {
    let Some((directory, MAP)) = path.rsplit_once('/') else {
        return content.trim_ascii() == major.to_string().as_bytes();
    };
    // `RelMapFile`: a magic number, the number of catalogs, and the OID and the file of each.
    let words: Vec<u32> = content.as_chunks::<4>().0.iter().map(|word| u32::from_ne_bytes(*word)).collect();
    let [_, count, catalogs @ ..] = words.as_slice() else { return false };
    let mut nodes = catalogs.iter().skip(1).step_by(2).take(*count as usize);
    crc32c::checked_length(content).is_some()
        && nodes.all(|node| data_dir.join(directory).join(node.to_string()).exists())
}

/// Gives each database that lacks it the version file of the data directory. `pg_rewind` of Postgres 13 copies none for
/// a database that only the lost history has dropped. Blocking.
///
/// # Errors
/// If a directory cannot be read or written.
pub fn complete_databases(data_dir: &Path) -> io::Result<()> {
    let version = fs::read(data_dir.join(VERSION))?;
    for directory in page_scan::directories(data_dir)?.into_iter().filter(|it| it != "global") {
        let path = data_dir.join(directory);
        // Only the default tablespace of a database has these two files.
        if path.join(MAP).try_exists()? && !path.join(VERSION).try_exists()? {
            files::write(&path.join(VERSION), &version, files::mode_for(data_dir))?;
        }
    }
    Ok(())
}
