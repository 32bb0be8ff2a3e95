//! Keeps a server from starting without one of its tablespaces, as with a volume that is not mounted. Recovery would
//! create the files again, with only the pages that the WAL has. The next vacuum and inserts would then overwrite the
//! rows on the standbys (findings/postgres-empty-tablespace.sh).

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::{Paths, controldata, paths, run_blocking};

/// What an operator can do about a missing tablespace.
pub const WAY_OUT: &str = "mount its volume, or run matriarchctl reinit; create that directory only if it held nothing but temporary files";

/// The directory of a tablespace that does not exist, such as `/srv/fast/PG_15_202209061`.
#[derive(Debug, thiserror::Error)]
#[error("the tablespace directory {} is missing: {WAY_OUT}", .0.display())]
pub struct MissingTablespace(pub PathBuf);

/// Checks that each linked tablespace has the directory of this server's version.
///
/// # Errors
/// The first one that is known to be missing. Postgres itself reports files that cannot be read.
pub async fn check(paths: &Paths) -> Result<(), MissingTablespace> {
    let data_dir = paths.data_dir.clone();
    let missing = run_blocking(move || find_missing(&data_dir)).await.unwrap_or_default();
    missing.map(MissingTablespace).map_or(Ok(()), Err)
}

/// Returns the name of this server's directory in each tablespace (`TABLESPACE_VERSION_DIRECTORY`).
///
/// # Errors
/// If `PG_VERSION` or the control file cannot be read.
pub fn version_directory(data_dir: &Path) -> io::Result<String> {
    let head =
        controldata::head(data_dir).ok_or_else(|| io::Error::other("the control file cannot be read"))?;
    Ok(format!("PG_{}_{}", fs::read_to_string(data_dir.join("PG_VERSION"))?.trim(), head.catalog_version))
}

fn find_missing(data_dir: &Path) -> io::Result<Option<PathBuf>> {
    let name = version_directory(data_dir)?;
    let tablespaces = paths::links(data_dir)?.into_iter().filter(|(link, _)| !link.ends_with("pg_wal"));
    Ok(tablespaces
        .map(|(_, target)| target.join(&name))
        .find(|dir| dir.try_exists().is_ok_and(|exists| !exists)))
}
