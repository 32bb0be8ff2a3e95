//! The only code that moves or deletes data directories. `retire` moves one into the quarantine and
//! needs a `RemovalPermit`, made from fresh evidence. `install` puts a new one at an empty path.
//! `purge` deletes an entry if other members have all its data, or if two people agree to lose the
//! rest.

pub mod approvals;
pub mod audit;
pub mod catch_up;
mod cluster_lock;
pub mod deletion_watch;
mod exchange;
pub mod kept_pages;
pub mod list;
mod new_copy;
mod outside_parts;
mod permit;
pub mod purge;
pub mod quarantine;
pub mod recovery_wal;
mod rename;
pub mod reserved_space;
pub mod restore;
mod restore_mark;
pub mod restored_data;
pub mod snapshot;
mod test_hooks;
pub mod upgrade;
mod wal_backup;
pub mod wal_space;

use std::io;
use std::path::PathBuf;

pub use cluster_lock::LockAttempt;
pub use exchange::{
    PendingCopy, cannot_be_exchanged, end_earlier_attempts, exchange, mark_as_replaced, prepare,
};
use matriarch_core::data_dir::{PurgeObstacle, RemovalRefusal};
use matriarch_postgres::process::ProcessError;
pub use new_copy::{NewDataDir, create_empty, discard_leftovers, install, is_empty};
pub use outside_parts::{free_places, movable_places};
pub use permit::{
    RemovalRequest, RequiredSpace, check_without_stopping, may_repair, note_restored_backup,
    note_tested_backup, removal_permit, untested_backup,
};
pub use quarantine::{complete_interrupted, retire};
pub use rename::{can_exchange, device_of, free_space, identity, same_file_system};
pub use restore_mark::RestoreMark;
pub use test_hooks::reached;
pub use wal_backup::{WalBackup, out_of_reach, resume, save};

/// Why a directory was not moved or deleted.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A safety check refused to move the data directory.
    #[error("{0}")]
    Refused(RemovalRefusal),
    /// A safety check refused to use or delete an entry of the quarantine.
    #[error("{0}")]
    Kept(PurgeObstacle),
    /// An entry of the quarantine is from the other side of a major upgrade.
    #[error(
        "these data are of PostgreSQL {0}, and the cluster is not: read them with the programs of that version"
    )]
    OtherVersion(u32),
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
        "{} is not empty, and a new data directory needs this location for its WAL or a tablespace: nothing \
         proves that no other server uses these files. Look at them, and move them away",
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
    #[error("{what} {}: {cause}", path.display())]
    Files {
        /// The operation.
        what: &'static str,
        /// The path.
        path: PathBuf,
        /// The cause.
        cause: io::Error,
    },
}

pub(crate) fn files(what: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.into();
    move |cause| DataDirError::Files { what, path, cause }
}

#[cfg(test)]
mod fixtures;

#[cfg(test)]
mod tests {
    //! Tests each missing safety check on real directories. A refusal must not change any file. A real
    //! server runs only where a running server is the obstacle.

    use std::collections::BTreeMap;
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::path::Path;

    use matriarch_core::RemovalReason;
    use matriarch_core::data_dir::{RegisteredCluster, RemovalRefusal, WalEvidence};
    use matriarch_dcs::{Initialize, Lsn, Moment, SystemId};
    use matriarch_postgres::{FoundProcesses, Paths, Stopped, process};

    use super::new_copy::is_empty;
    use super::*;
    pub(crate) use crate::fixtures::*;

    pub fn stopped(paths: &Paths) -> Stopped {
        match process::find(paths).unwrap() {
            FoundProcesses::Nothing(proof) => proof,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a minimal data directory of cluster 7.
    pub fn directory() -> (tempfile::TempDir, Paths) {
        let dir = tempfile::Builder::new().prefix("data-dir").tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        make(&paths.data_dir);
        (dir, paths)
    }

    pub fn make(data_dir: &Path) {
        fs::create_dir_all(data_dir.join("global")).unwrap();
        fs::create_dir_all(data_dir.join("pg_tblspc")).unwrap();
        fs::write(data_dir.join("PG_VERSION"), "15\n").unwrap();
        let mut control = vec![0_u8; 8192];
        control[..8].copy_from_slice(&7_u64.to_ne_bytes());
        control[8..12].copy_from_slice(&1300_u32.to_ne_bytes());
        control[16..20].copy_from_slice(&1_u32.to_ne_bytes());
        fs::write(data_dir.join("global/pg_control"), control).unwrap();
    }

    /// Simulates a change by an operator, or a crash between two moves.
    fn move_by_hand(from: impl AsRef<Path>, to: impl AsRef<Path>) -> std::io::Result<()> {
        rustix::fs::rename(from.as_ref(), to.as_ref()).map_err(Into::into)
    }

    /// Returns every file below a directory, with its content.
    fn everything(below: &Path) -> BTreeMap<String, Vec<u8>> {
        let mut found = BTreeMap::new();
        let mut left = vec![below.to_owned()];
        while let Some(path) = left.pop() {
            let meta = fs::symlink_metadata(&path).unwrap();
            if meta.is_dir() {
                left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            } else {
                found.insert(path.display().to_string(), fs::read(&path).unwrap_or_default());
            }
        }
        found
    }

    fn refused(paths: &Paths, request: RemovalRequest) -> RemovalRefusal {
        let before = everything(paths.data_dir.parent().unwrap());
        let outcome = removal_permit(paths, stopped(paths), request);
        assert_eq!(everything(paths.data_dir.parent().unwrap()), before, "a refusal changed something");
        match outcome.unwrap_err() {
            DataDirError::Refused(refusal) => refusal,
            other => panic!("{other}"),
        }
    }

    #[test]
    fn a_permitted_directory_is_quarantined_completely() {
        let (_dir, paths) = directory();
        let content = everything(&paths.data_dir).into_values().collect::<Vec<_>>();
        let emptied = retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap()).unwrap();
        assert!(!paths.data_dir.exists() && is_empty(&paths).unwrap());
        assert_eq!(everything(&emptied.entry().join("data")).into_values().collect::<Vec<_>>(), content);
        let ticket = fs::read_to_string(emptied.entry().join("ticket.json")).unwrap();
        assert!(ticket.contains("\"done\": true") && ticket.contains("a test"), "{ticket}");
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(fs::metadata(paths.beside(".quarantine")).unwrap().permissions().mode() & 0o777, 0o700);
    }

    /// Tests each check on real directories. The pure rules are tested in the library.
    #[test]
    fn a_missing_proof_refuses_and_changes_nothing() {
        let (dir, paths) = directory();
        // 1: a link, a file, no Postgres, unknown files, another directory than at start.
        let mut link = paths.clone();
        link.data_dir = dir.path().join("link");
        symlink(&paths.data_dir, &link.data_dir).unwrap();
        assert_eq!(refused(&link, request(&paths)), RemovalRefusal::Link);
        let mut relative = paths.clone();
        relative.data_dir = "pg/../pg".into();
        let outcome = removal_permit(&relative, stopped(&relative), request(&paths)).unwrap_err();
        assert!(matches!(outcome, DataDirError::Refused(RemovalRefusal::RelativePath)), "{outcome}");
        assert_eq!(
            refused(&paths, RemovalRequest { identity_when_decided: Some((1, 1)), ..request(&paths) }),
            RemovalRefusal::Exchanged
        );
        fs::write(paths.data_dir.join("photos"), "valuable").unwrap();
        assert_eq!(refused(&paths, request(&paths)), RemovalRefusal::UnknownFiles("photos".into()));
        fs::remove_file(paths.data_dir.join("photos")).unwrap();
        let control = fs::read(paths.data_dir.join("global/pg_control")).unwrap();
        fs::write(paths.data_dir.join("global/pg_control"), "short").unwrap();
        assert_eq!(refused(&paths, request(&paths)), RemovalRefusal::UnreadableControl);
        fs::write(paths.data_dir.join("global/pg_control"), control).unwrap();
        fs::remove_file(paths.data_dir.join("PG_VERSION")).unwrap();
        assert_eq!(refused(&paths, request(&paths)), RemovalRefusal::NotPostgres);
        fs::write(paths.data_dir.join("PG_VERSION"), "15\n").unwrap();
        assert_eq!(
            refused(&paths, RemovalRequest { quarantine: "/proc/quarantine".into(), ..request(&paths) }),
            RemovalRefusal::QuarantineElsewhere
        );
        // 2: another daemon holds the lock; the proof is of another directory.
        let held = super::permit::lock(&paths.data_dir).unwrap();
        assert_eq!(refused(&paths, request(&paths)), RemovalRefusal::LockedByOthers);
        drop(held);
        let elsewhere = Paths::new(dir.path().join("elsewhere"));
        let outcome = removal_permit(&paths, stopped(&elsewhere), request(&paths)).unwrap_err();
        assert!(matches!(outcome, DataDirError::Refused(RemovalRefusal::InUse)), "{outcome}");
        // 3: the leader is unknown.
        assert_eq!(
            refused(&paths, RemovalRequest { leadership: None, ..request(&paths) }),
            RemovalRefusal::NotNamed
        );
        // 4: another member has the lock. 5: unreplicated data. 6: no disk space.
        let others = RemovalRequest { cluster_lock: Some(cluster_lock(false)), ..request(&paths) };
        assert_eq!(refused(&paths, others), RemovalRefusal::LockOfAnother("n3: rewind".into()));
        assert_eq!(
            refused(&paths, RemovalRequest { content: None, ..request(&paths) }),
            RemovalRefusal::HistoryUnknown
        );
        let ahead = WalEvidence { end: Some(Lsn(101)), ..content() };
        let ahead = RemovalRequest { content: Some(ahead), ..request(&paths) };
        assert_eq!(refused(&paths, ahead), RemovalRefusal::AtRisk { fork: Lsn(100), end: Some(Lsn(101)) });
        let wide =
            RemovalRequest { space: Some(RequiredSpace { needed: u64::MAX, reserve: 0 }), ..request(&paths) };
        assert!(matches!(refused(&paths, wide), RemovalRefusal::NoSpace { needed: u64::MAX, .. }));
        assert_eq!(
            refused(&paths, RemovalRequest { space: None, ..request(&paths) }),
            RemovalRefusal::SpaceUnknown
        );
        // The directory is an unfinished bootstrap, but the store already contains the cluster.
        let mut bootstrap = RemovalRequest { leadership: None, ..request(&paths) };
        (bootstrap.permission.removal_reason, bootstrap.permission.our_marker) =
            (RemovalReason::UnfinishedBootstrap, true);
        let initialize = Initialize::Done(SystemId(7));
        bootstrap.registered = Some(RegisteredCluster { at: Moment::now(), initialize });
        assert_eq!(refused(&paths, bootstrap), RemovalRefusal::KnownToTheStore);
        // 7: an automatic removal that the settings do not allow.
        let mut automatic = request(&paths);
        automatic.permission.removal_reason = RemovalReason::Diverged;
        assert_eq!(
            refused(&paths, automatic),
            RemovalRefusal::Setting("remove_data_directory_on_diverged_timelines")
        );
        // With all checks passed, the directory is moved.
        retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap()).unwrap();
    }

    /// A change between the permit and the move prevents the move.
    #[test]
    fn a_permit_is_checked_again_at_the_moment_of_use() {
        let (dir, paths) = directory();
        let granted = removal_permit(&paths, stopped(&paths), request(&paths)).unwrap();
        move_by_hand(&paths.data_dir, dir.path().join("mine")).unwrap();
        make(&paths.data_dir);
        let before = everything(dir.path());
        let error = retire(granted).unwrap_err();
        assert!(matches!(error, DataDirError::Refused(RemovalRefusal::Exchanged)), "{error}");
        assert_eq!(everything(dir.path()), before);

        let mut late = removal_permit(&paths, stopped(&paths), request(&paths)).unwrap();
        late.until = Moment::now() - std::time::Duration::from_secs(1);
        assert!(matches!(retire(late).unwrap_err(), DataDirError::Expired { .. }));
        assert_eq!(everything(dir.path()), before);
    }

    /// F157, F168: a tablespace is renamed where it lies, and links are not followed.
    #[test]
    fn tablespaces_are_moved_aside_too() {
        let (dir, paths) = directory();
        let space = dir.path().join("space");
        fs::create_dir(&space).unwrap();
        fs::write(space.join("row"), "data").unwrap();
        symlink(&space, paths.data_dir.join("pg_tblspc/16384")).unwrap();
        let emptied = retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap()).unwrap();
        assert!(!space.exists());
        let label = emptied.entry().file_name().unwrap().to_str().unwrap();
        let aside = dir.path().join(format!("space.retired-{label}"));
        assert_eq!(fs::read_to_string(aside.join("row")).unwrap(), "data");
    }

    /// Servers of different major versions can have their tablespaces in the same directory.
    #[test]
    fn a_tablespace_that_another_server_uses_is_not_moved() {
        let (dir, paths) = directory();
        let space = dir.path().join("space");
        for server in ["PG_15_202209061/5", "PG_17_202406281/5"] {
            fs::create_dir_all(space.join(server)).unwrap();
        }
        symlink(&space, paths.data_dir.join("pg_tblspc/16384")).unwrap();
        let retired = || retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap());
        assert!(retired().unwrap_err().to_string().contains("PG_17_202406281"));
        assert!(space.exists() && paths.data_dir.exists());
        super::check_without_stopping(&paths, &request(&paths)).unwrap_err();
        move_by_hand(space.join("PG_17_202406281"), dir.path().join("elsewhere")).unwrap();
        retired().unwrap();
    }

    /// Not even root can rename a directory in /proc.
    #[test]
    fn nothing_is_moved_if_the_wal_directory_cannot_be_renamed() {
        let (_dir, paths) = directory();
        symlink("/proc/sys/fs/inotify", paths.data_dir.join("pg_wal")).unwrap();
        retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap()).unwrap_err();
        assert!(paths.data_dir.join("PG_VERSION").exists());
    }

    /// F22: after a crash, moves that have begun are completed, and others are not started.
    #[test]
    fn an_interrupted_retirement_is_completed_or_was_never_begun() {
        let (dir, paths) = directory();
        let space = dir.path().join("space");
        fs::create_dir(&space).unwrap();
        symlink(&space, paths.data_dir.join("pg_tblspc/16384")).unwrap();
        let emptied = retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap()).unwrap();
        let (quarantine, entry) = (paths.beside(".quarantine"), emptied.entry().to_owned());
        // Simulate a crash between the two moves.
        let label = entry.file_name().unwrap().to_str().unwrap().to_owned();
        let aside = dir.path().join(format!("space.retired-{label}"));
        move_by_hand(&aside, &space).unwrap();
        let ticket = fs::read_to_string(entry.join("ticket.json")).unwrap();
        let undone = ticket.replace("\"done\": true", "\"done\": false");
        fs::write(entry.join("ticket.json"), &undone).unwrap();
        assert_eq!(complete_interrupted(&quarantine, &paths).unwrap(), std::slice::from_ref(&entry));
        assert!(aside.exists() && !space.exists());
        assert_eq!(fs::read_to_string(entry.join("ticket.json")).unwrap(), ticket);
        assert!(complete_interrupted(&quarantine, &paths).unwrap().is_empty());
        // Simulate a crash before the first move.
        move_by_hand(entry.join("data"), &paths.data_dir).unwrap();
        fs::write(entry.join("ticket.json"), &undone).unwrap();
        assert!(complete_interrupted(&quarantine, &paths).unwrap().is_empty());
        assert!(paths.data_dir.join("PG_VERSION").exists() && !entry.exists());
    }

    /// F20: an unfinished directory is removed only if we created it, and an existing directory is
    /// never replaced.
    #[test]
    fn only_our_own_unfinished_work_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        let incoming = create_empty(&paths).unwrap();
        fs::write(incoming.path().join("half"), "x").unwrap();
        let again = create_empty(&paths).unwrap();
        assert_eq!(fs::read_dir(again.path()).unwrap().count(), 0);
        discard_leftovers(&paths).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        // Its WAL elsewhere is also removed, but no other file there.
        let (log, unfinished) = (dir.path().join("log"), create_empty(&paths).unwrap());
        fs::create_dir_all(log.join("archive_status")).unwrap();
        for name in ["000000010000000000000003", "00000002.history", "notes"] {
            fs::write(log.join(name), "x").unwrap();
        }
        std::os::unix::fs::symlink(&log, unfinished.path().join("pg_wal")).unwrap();
        // Another data directory exists by now, and this WAL belongs to it.
        make(&paths.data_dir);
        discard_leftovers(&paths).unwrap();
        assert_eq!(fs::read_dir(&log).unwrap().count(), 4);
        move_by_hand(&paths.data_dir, dir.path().join("away")).unwrap();
        let unfinished = create_empty(&paths).unwrap();
        std::os::unix::fs::symlink(&log, unfinished.path().join("pg_wal")).unwrap();
        discard_leftovers(&paths).unwrap();
        let left: Vec<_> = fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["notes"]);

        // The daemon was killed before it wrote the note.
        fs::create_dir(paths.beside(".incoming")).unwrap();
        discard_leftovers(&paths).unwrap();

        fs::create_dir(paths.beside(".incoming")).unwrap();
        fs::write(paths.beside(".incoming").join("photos"), "valuable").unwrap();
        assert!(matches!(create_empty(&paths).unwrap_err(), DataDirError::NotOurs { .. }));
        assert!(paths.beside(".incoming").join("photos").exists());

        make(&paths.data_dir);
        assert!(matches!(create_empty(&paths).unwrap_err(), DataDirError::Occupied { .. }));
    }
}
