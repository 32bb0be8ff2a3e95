//! Finds the programs of another major version of Postgres.

use std::path::{Path, PathBuf};

use anyhow::bail;
use matriarch_postgres::{Paths, parameters};

/// Returns the directories in which packages install this major version.
pub fn usual_directories(major: &str) -> [PathBuf; 2] {
    [format!("/usr/lib/postgresql/{major}/bin"), format!("/usr/pgsql-{major}/bin")].map(PathBuf::from)
}

/// Returns the directory of the programs of `major`. It tries the `named` one, those that were used before, the present
/// one with the new number in its name, and the usual ones. With `only_named`, no other is tried if one is named.
///
/// # Errors
/// If there is none.
pub async fn find(
    settings: &super::Settings,
    major: u32,
    named: Option<&str>,
    only_named: bool,
) -> anyhow::Result<PathBuf> {
    let (paths, number) = (&settings.paths, major.to_string());
    let mut candidates = Vec::from_iter(named.map(PathBuf::from));
    if candidates.is_empty() || !only_named {
        let present = paths.program_dir().unwrap_or_default().display().to_string();
        let renumbered = present.rsplit_once(&(settings.version / 10_000).to_string());
        candidates.extend(matriarch_config::bin_dirs::read(&paths.data_dir).into_iter().rev());
        candidates
            .extend(renumbered.map(|(before, after)| PathBuf::from(format!("{before}{number}{after}"))));
        candidates.extend(usual_directories(&number));
        candidates.dedup();
    }
    candidates.retain(|dir| dir.is_absolute());
    for dir in &candidates {
        if named.is_some_and(|named| dir == Path::new(named)) && dir.exists() && !is_protected(dir) {
            bail!("another user can change the programs in {}: let root own them", dir.display());
        }
        let there = Paths { bin_dir: Some(dir.clone()), ..paths.clone() };
        if parameters::installed_version(&there).await.is_ok_and(|version| version / 10_000 == major) {
            return Ok(dir.clone());
        }
    }
    let tried: Vec<_> = candidates.iter().map(|dir| dir.display().to_string()).collect();
    bail!(
        "PostgreSQL {major} is not in {}: install it, or name its directory with --bin-dir",
        tried.join(" or ")
    )
}

/// True if only root and this user can replace the files in this directory. Its name comes through the store.
fn is_protected(dir: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    // In a user namespace, root has another number.
    let owners =
        [Path::new("/").metadata().map_or(0, |root| root.uid()), rustix::process::geteuid().as_raw()];
    dir.ancestors().all(|above| {
        above.metadata().is_ok_and(|found| {
            let is_sticky = found.mode() & 0o1000 != 0 && above != dir;
            owners.contains(&found.uid()) && (found.mode() & 0o002 == 0 || is_sticky)
        })
    })
}
