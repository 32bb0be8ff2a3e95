//! The only code that moves or deletes data directories. `retire` moves one into the quarantine and
//! needs a `RemovalPermit`, made from fresh evidence. `install` puts a new one at an empty path.
//! `purge` deletes an entry if other members have all its data, or if two people agree to lose the
//! rest.

pub mod approvals;
pub mod audit;
mod cluster_lock;
pub mod deletion_watch;
mod exchange;
pub mod list;
mod new_copy;
mod outside_parts;
mod permit;
pub mod purge;
mod quarantine;
mod rename;
pub mod restore;
pub mod snapshot;
mod test_hooks;
mod wal_backup;

#[cfg(test)]
pub(crate) mod tests;

pub use cluster_lock::LockAttempt;
pub use exchange::{
    PendingCopy, cannot_be_exchanged, end_earlier_attempts, exchange, mark_as_replaced, prepare,
};
pub use new_copy::{NewDataDir, create_empty, discard_leftovers, install, is_empty};
pub use outside_parts::free_places;
pub use permit::{
    RemovalRequest, RequiredSpace, check_without_stopping, may_repair, note_restored_backup,
    note_tested_backup, removal_permit, untested_backup,
};
pub use quarantine::{add_unused_copy, complete_interrupted, retire};
pub use rename::{can_exchange, free_space, identity, same_file_system};
pub use test_hooks::reached;
pub use wal_backup::{WalBackup, out_of_reach, resume, save};

use std::io;
use std::path::PathBuf;

use coordinator::data_dir::{PurgeObstacle, RemovalRefusal};

use crate::postgres::process::ProcessError;

/// Why a directory was not moved or deleted.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A safety check refused to move the data directory.
    #[error("{0}")]
    Refused(RemovalRefusal),
    /// A safety check refused to use or delete an entry of the quarantine.
    #[error("{0}")]
    Kept(PurgeObstacle),
    /// The permit has expired.
    #[error("the permit for moving {} aside has expired; it is tried again with fresh evidence", path.display())]
    Expired {
        /// The directory of the permit.
        path: PathBuf,
    },
    /// The target path is not empty.
    #[error("{} is not empty: nothing is put in its place. Look at what is there", path.display())]
    Occupied {
        /// The target path.
        path: PathBuf,
    },
    /// A new data directory needs this path for its WAL or a tablespace, but other files are there.
    #[error(
        "{} is not empty, and a new data directory needs this place for its log or a tablespace: nothing proves that no other server \
         uses these files. Look at them, and move them away",
        path.display()
    )]
    InTheWay {
        /// The path that is not empty.
        path: PathBuf,
    },
    /// The WAL directory or a tablespace cannot be moved aside with its data directory.
    #[error("nothing was touched: {} cannot be moved aside with the data directory, because {why}", path.display())]
    NotMovable {
        /// The WAL directory or the tablespace.
        path: PathBuf,
        /// The cause, and what to do.
        why: String,
    },
    /// There is a directory at one of our paths that this program did not create.
    #[error("{} was not made by this program: it stays. Move it away by hand", path.display())]
    NotOurs {
        /// Its path.
        path: PathBuf,
    },
    /// `pg_rewind` would delete the quarantine, because it lies in the data directory.
    #[error(
        "nothing was touched: the quarantine {} lies within the data directory, where pg_rewind removes what its source does not have. \
         Reinitialize this node (matriarchctl reinit), or put the data directory below its mount point and the quarantine beside it",
        quarantine.display()
    )]
    WithinReach {
        /// Path of the quarantine.
        quarantine: PathBuf,
    },
    /// Processes use the directory, or could not be checked.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// An operation on a file failed.
    #[error("{what} {}: {source}", path.display())]
    Files {
        /// The operation.
        what: &'static str,
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

pub(crate) fn files(what: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.into();
    move |source| DataDirError::Files { what, path, source }
}
