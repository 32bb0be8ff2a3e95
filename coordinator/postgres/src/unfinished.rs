//! Marks a data directory as unfinished, so that Postgres is not started on it. The marks lie
//! beside the directory, because a rewind or a restore would overwrite them (B61).

use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Paths, files};

/// The unfinished work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnfinishedWork {
    /// A bootstrap. It ends when the server runs and the store contains the new cluster.
    Bootstrap,
    /// A rewind. It ends when Postgres has passed its old WAL position.
    Rewind,
    /// Another program deleted the directory under a running primary. The mark stays until the
    /// operator asks for a new copy.
    Vanished,
}

/// Content of a mark.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedMark {
    /// Description of the work, for the operator.
    pub what: String,
    /// For a rewind: the WAL position of the server before it, in bytes. The server neither votes
    /// nor leads until it has passed this position (F19).
    #[serde(default)]
    pub minimum_lsn: Option<u64>,
    /// For a rewind: `pg_rewind` has finished and the WAL must be replayed. For a bootstrap: the
    /// backup is restored and must recover.
    #[serde(default)]
    pub done: bool,
    /// The directory was restored from the quarantine, and its unreplicated data was not checked
    /// yet.
    #[serde(default)]
    pub restored: bool,
    /// For a rewind: the backup of the WAL. An interrupted `pg_rewind` leaves damaged WAL files.
    #[serde(default)]
    pub log: Option<PathBuf>,
    /// Set for a catch-up by pages, which otherwise counts as a rewind: an equal LSN before this one proves an equal
    /// page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trusted_before: Option<u64>,
    /// For a rewind: the WAL files of this server that were not archived before it, with their sizes in bytes.
    #[serde(default)]
    pub unarchived: std::collections::BTreeMap<String, u64>,
}

impl UnfinishedWork {
    fn path(self, paths: &Paths) -> PathBuf {
        paths.beside(match self {
            Self::Bootstrap => ".bootstrap",
            Self::Rewind => ".rewind",
            Self::Vanished => ".vanished",
        })
    }

    /// Writes the mark and syncs it to disk.
    pub fn mark(self, paths: &Paths, mark: &UnfinishedMark) -> io::Result<()> {
        files::write(&self.path(paths), &serde_json::to_vec(mark)?, 0o600)
    }

    /// Removes the mark. Returns true if there was one.
    pub fn clear(self, paths: &Paths) -> io::Result<bool> {
        files::remove(&self.path(paths))
    }

    /// Reads the mark. A damaged mark still counts.
    pub fn read(self, paths: &Paths) -> io::Result<Option<UnfinishedMark>> {
        match fs::read(self.path(paths)) {
            Ok(bytes) => Ok(Some(crate::migration::from_json(&bytes).unwrap_or_else(|_| UnfinishedMark {
                what: "something that can no longer be read".to_owned(),
                ..UnfinishedMark::default()
            }))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_there_until_cleared_even_if_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        let mark = UnfinishedMark {
            what: "rewind from n2".into(),
            minimum_lsn: Some(7),
            ..UnfinishedMark::default()
        };
        assert_eq!(UnfinishedWork::Rewind.read(&paths).unwrap(), None);
        UnfinishedWork::Rewind.mark(&paths, &mark).unwrap();
        assert_eq!(UnfinishedWork::Rewind.read(&paths).unwrap(), Some(mark));
        assert_eq!(UnfinishedWork::Bootstrap.read(&paths).unwrap(), None);
        fs::write(dir.path().join("pg.rewind"), "{").unwrap();
        assert!(UnfinishedWork::Rewind.read(&paths).unwrap().is_some_and(|mark| !mark.done));
        assert!(
            UnfinishedWork::Rewind.clear(&paths).unwrap() && !UnfinishedWork::Rewind.clear(&paths).unwrap()
        );
        assert_eq!(UnfinishedWork::Rewind.read(&paths).unwrap(), None);
    }
}
