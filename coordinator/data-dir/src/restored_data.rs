//! Makes an entry of the quarantine from a copy that was restored from a backup, so that it can replace the data in
//! use. Its tablespaces and its WAL move to the volumes that they have in the running server.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, bail, ensure};
use matriarch_os::program::Program;
use matriarch_postgres::{Paths, files, paths, run_blocking};

use crate::outside_parts::{movable_places, why_not_beside};
use crate::quarantine::UnfinishedEntry;
use crate::rename::{device_of, free_space, remove_empty};
use crate::{list, restore, test_hooks};

/// Time limit for moving one part to another disk.
const MOVE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// A copy whose server has stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredData {
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Its tablespaces.
    pub tablespaces: Vec<OutsidePart>,
}

/// A tablespace or the WAL of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutsidePart {
    /// The link to it, relative to the data directory.
    pub link: PathBuf,
    /// Where the copy has it.
    pub directory: PathBuf,
    /// Where it belongs.
    pub place: PathBuf,
}

impl RestoredData {
    /// Returns the parts that lie outside of the data directory in the end. The places of the running server count,
    /// because the backup may be of another member.
    fn outside_parts(&self, live: &Path) -> io::Result<Vec<OutsidePart>> {
        let mut places: BTreeMap<PathBuf, PathBuf> = paths::links(live)?.into_iter().collect();
        let mut parts = self.tablespaces.clone();
        for part in &mut parts {
            part.place = places.remove(&live.join(&part.link)).unwrap_or_else(|| part.place.clone());
        }
        let (link, directory) = (PathBuf::from("pg_wal"), self.data_dir.join("pg_wal"));
        parts.extend(places.remove(&live.join(&link)).map(|place| OutsidePart { link, directory, place }));
        Ok(parts)
    }

    /// Checks that each part can take its place, and that `reserve` bytes stay free on its disk. Blocking.
    ///
    /// # Errors
    /// If not. Nothing has changed then.
    pub fn check(&self, live: &Paths, quarantine: &Path, reserve: u64) -> anyhow::Result<()> {
        let (leaving, parts) = (movable_places(&live.data_dir)?, self.outside_parts(&live.data_dir)?);
        for OutsidePart { place, .. } in parts.iter().filter(|part| !leaving.contains(&part.place)) {
            let is_taken = || (!restore::is_free(place)).then(|| "it is in use: move it away".to_owned());
            if let Some(why) = why_not_beside(place).or_else(is_taken) {
                bail!("a tablespace of the copy cannot go back to {}, because {why}", place.display());
            }
        }
        let moves = parts.iter().map(|part| (part.directory.as_path(), part.place.as_path()));
        let mut needed = BTreeMap::new();
        for (directory, place) in moves.chain([(self.data_dir.as_path(), quarantine)]) {
            let device = device_of(place)?;
            if device == device_of(directory)? {
                continue;
            }
            let bytes = needed.entry(device).or_insert(reserve);
            *bytes = bytes.saturating_add(list::size(directory)?.0);
            let free = free_space(place)?;
            ensure!(
                free >= *bytes,
                "the copy needs {} MB with matriarch.min_free_space beside {}, and {} MB are free: free up space",
                *bytes >> 20,
                place.display(),
                free >> 20
            );
        }
        Ok(())
    }

    /// Moves the copy into a new entry of the quarantine, and returns that. A copy without `PG_VERSION` is used up.
    ///
    /// # Errors
    /// If a file cannot be moved. The unfinished entry is then deleted later.
    pub async fn into_entry(self, live: &Paths, quarantine: &Path) -> anyhow::Result<PathBuf> {
        let (copy, live, quarantine) = (self.clone(), live.clone(), quarantine.to_owned());
        let live_dir = live.data_dir.clone();
        let begun = run_blocking(move || {
            let why = "restored from a backup: it replaces the data of the cluster";
            let mut entry =
                UnfinishedEntry::new(&quarantine, "pointintime", "data", why).map_err(io::Error::other)?;
            fs::set_permissions(entry.path(), fs::metadata(&live_dir)?.permissions())?;
            let mut parts = Vec::new();
            for part in copy.outside_parts(&live_dir)? {
                parts.push((entry.add_outside(&part.place).map_err(io::Error::other)?, part));
            }
            Ok((entry, parts))
        });
        let (entry, parts) = begun.await?;
        move_files(vec![self.data_dir.join("PG_VERSION")], entry.path()).await?;
        test_hooks::reached("admitted");
        for (to, OutsidePart { link, directory, place }) in parts {
            move_contents(directory, &to).await?;
            let link = self.data_dir.join(link);
            let linked = run_blocking(move || {
                if link.is_symlink() { files::remove(&link).map(drop) } else { remove_empty(&link) }?;
                symlink(place, link)
            });
            linked.await.context("linking a tablespace or the WAL")?;
        }
        move_contents(self.data_dir, entry.path()).await?;
        Ok(run_blocking(move || entry.mark_complete(&live, None).map_err(io::Error::other)).await?)
    }
}

async fn move_contents(from: PathBuf, to: &Path) -> anyhow::Result<()> {
    let listed = run_blocking(move || fs::read_dir(from)?.map(|entry| Ok(entry?.path())).collect());
    move_files(listed.await?, to).await
}

/// Renames the files, or copies them if `to` is on another file system.
async fn move_files(files: Vec<PathBuf>, to: &Path) -> anyhow::Result<()> {
    for files in files.chunks(1000) {
        Program::new("mv").arg("--").args(files).arg(to).in_c_locale().succeed(MOVE_TIMEOUT).await?;
    }
    Ok(())
}
