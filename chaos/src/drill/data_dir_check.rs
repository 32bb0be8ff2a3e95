//! Checks that files of a data directory were not removed or replaced while its server runs. It
//! compares device and inode, so a file that was removed and created again is found.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The files and directories that a running server never replaces, with device and inode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StableFiles(BTreeMap<PathBuf, (u64, u64)>);

impl StableFiles {
    /// Reads a data directory.
    ///
    /// # Errors
    /// If it cannot be read or is not a data directory.
    pub fn of(data: &Path) -> io::Result<Self> {
        let mut found = BTreeMap::from([(PathBuf::new(), identity(data)?)]);
        for name in ["PG_VERSION", "global/pg_control"] {
            found.insert(name.into(), identity(&data.join(name))?);
        }
        for entry in fs::read_dir(data)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                found.insert(entry.file_name().into(), identity(&entry.path())?);
            }
        }
        for database in fs::read_dir(data.join("base"))? {
            let database = Path::new("base").join(database?.file_name());
            found.insert(database.clone(), identity(&data.join(&database))?);
            for table in fs::read_dir(data.join(&database))? {
                let name = table?.file_name();
                // Tables and indexes have numbers as names. Files with other names are caches,
                // which Postgres replaces.
                if name.to_str().is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_digit())) {
                    let table = database.join(name);
                    found.insert(table.clone(), identity(&data.join(&table))?);
                }
            }
        }
        Ok(Self(found))
    }

    /// Checks that all these files still exist unchanged in `data`.
    ///
    /// # Errors
    /// If a file is missing or was replaced.
    pub fn is_whole(&self, data: &Path) -> anyhow::Result<()> {
        let gone = self.0.iter().filter(|(name, was)| identity(&data.join(name)).ok() != Some(**was));
        let gone: Vec<_> = gone.map(|(name, _)| data.join(name).display().to_string()).collect();
        match gone.first() {
            None => Ok(()),
            Some(first) => {
                anyhow::bail!("{} of {} files are gone or exchanged, {first} first", gone.len(), self.0.len())
            }
        }
    }

    /// Number of files and directories.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Device and inode of the data directory itself.
    pub fn directory(&self) -> Option<(u64, u64)> {
        self.0.get(Path::new("")).copied()
    }
}

/// Device and inode of a path. Symbolic links are not followed.
pub fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_written_anew_is_not_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        for folder in ["global", "base/1"] {
            fs::create_dir_all(data.join(folder)).unwrap();
        }
        for file in ["PG_VERSION", "global/pg_control", "base/1/1259", "base/1/pg_internal.init"] {
            fs::write(data.join(file), "1").unwrap();
        }
        let kept = StableFiles::of(data).unwrap();
        assert_eq!(kept.count(), 7);
        fs::remove_file(data.join("base/1/pg_internal.init")).unwrap();
        kept.is_whole(data).unwrap();
        fs::write(data.join("other"), "1").unwrap();
        rustix::fs::rename(data.join("other"), data.join("base/1/1259")).unwrap();
        let told = kept.is_whole(data).unwrap_err().to_string();
        assert!(
            told.starts_with("1 of 7 files are gone or exchanged") && told.contains("base/1/1259"),
            "{told}"
        );
    }
}
