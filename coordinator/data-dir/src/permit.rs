//! Collects evidence that the data directory may be moved, and creates the `RemovalPermit`. A
//! tested backup counts as one more copy of the data.

use std::ffi::OsString;
use std::fs::File;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use matriarch_core::data_dir as checks;
use matriarch_core::data_dir::{
    BackupCopy, DataDirEvidence, DataDirUsage, Evidence, LeaderEvidence, PathKind, RegisteredCluster,
    RemovalSettings, SpaceEvidence, VerifiedCopy, WalEvidence,
};
use matriarch_dcs::{Lsn, Moment, SystemId, Timeline};
use matriarch_fencing::test_faults;
use matriarch_fencing::test_faults::Safety;
use matriarch_postgres::controldata::ControlFile;
use matriarch_postgres::files::write;
use matriarch_postgres::process::PidFile;
use matriarch_postgres::{FoundProcesses, Paths, Stopped, controldata, paths, process};
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::rename::{free_space, identity, is_mount_point, persistent_identity, same_file_system};
use crate::{DataDirError, LockAttempt, outside_parts};

/// Time after which a permit expires.
const LIFETIME: Duration = Duration::from_secs(30);

/// Names that Postgres, Patroni and backup tools use at the top of a data directory.
const KNOWN: [&str; 54] = [
    "PG_VERSION",
    "base",
    "global",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_logical",
    "pg_multixact",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_wal",
    "pg_xact",
    "pg_clog",
    "pgsql_tmp",
    "pg_xlog",
    "postgresql.conf",
    "postgresql.auto.conf",
    "postgresql.base.conf",
    "pg_hba.conf",
    "pg_ident.conf",
    "postmaster.opts",
    "postmaster.pid",
    "backup_label",
    "backup_label.old",
    "backup_manifest",
    "tablespace_map",
    "tablespace_map.old",
    "standby.signal",
    "recovery.signal",
    "recovery.conf",
    "recovery.done",
    "current_logfiles",
    "log",
    "pg_log",
    "promote",
    "logrotate",
    "lost+found",
    "patroni.dynamic.json",
    "server.crt",
    "server.key",
    "root.crt",
    "root.crl",
    "pgsql_tmp",
    "conf.d",
    "ssl",
    // pgBackRest and Barman keep these files there, some only until a restore ends.
    "backup.manifest",
    "backup.manifest.copy",
    ".barman-recover.info",
];
/// Endings of other usual files: settings, certificates and keys.
const KNOWN_ENDS: [&str; 6] = [".conf", ".pem", ".crt", ".key", ".crl", ".csr"];

/// A request for a permit, with the evidence that only the caller has.
#[derive(Debug, Clone)]
pub struct RemovalRequest {
    /// Path of the quarantine. Default: beside the data directory, with `.quarantine` appended to
    /// its name.
    pub quarantine: PathBuf,
    /// Device and inode of the data directory at the time of the decision.
    pub identity_when_decided: Option<(u64, u64)>,
    /// The leader: two linearizable reads of the leader key, and one answer of the leader between
    /// them.
    pub leadership: Option<LeaderEvidence>,
    /// The verified copy that replaces the data directory, if there is one.
    pub copy: Option<VerifiedCopy>,
    /// The cluster-wide lock: one member at a time moves or deletes a data directory.
    pub cluster_lock: Option<LockAttempt>,
    /// What the directory contains, and the timeline history of the leader.
    pub content: Option<WalEvidence>,
    /// Disk space for the new copy, and space that must stay free. `None` if unknown.
    pub space: Option<RequiredSpace>,
    /// What the store contains about the cluster.
    pub registered: Option<RegisteredCluster>,
    /// Names in the data directory that the server's parameters use (`paths::names_in_parameters`).
    pub known_names: Vec<OsString>,
    /// The reason for the removal, and what the configuration allows.
    pub permission: RemovalSettings,
    /// Who asked for it and why. The text is written to the ticket.
    pub why: String,
}

/// Disk space that is needed in the quarantine, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct RequiredSpace {
    /// Space for the copy. 0 after the copy is complete.
    pub needed: u64,
    /// Space that must stay free.
    pub reserve: u64,
}

/// Proof that one directory may be moved to the quarantine now. Only `removal_permit` creates it, it can
/// be used once, and it expires after 30 seconds.
#[derive(Debug)]
pub struct RemovalPermit {
    pub(super) paths: Paths,
    pub(super) request: RemovalRequest,
    pub(super) evidence: Evidence,
    pub(super) until: Moment,
    /// Lock on the data directory, held until it is moved.
    _lock: Option<DirectoryLock>,
}

/// Collects fresh evidence and checks it. Consumes `stopped`, so that after a refusal the caller
/// must check again that Postgres is stopped.
pub fn removal_permit(
    paths: &Paths,
    stopped: Stopped,
    request: RemovalRequest,
) -> Result<RemovalPermit, DataDirError> {
    let lock = lock(&paths.data_dir);
    let seen = (stopped.data_dir() == paths.data_dir).then(|| stopped.seen());
    drop(stopped);
    let evidence = collect_evidence(paths, &request, seen, lock.is_some());
    check(&evidence)?;
    Ok(RemovalPermit { paths: paths.clone(), until: evidence.now + LIFETIME, request, evidence, _lock: lock })
}

/// Checks whether a permit would be granted, without stopping the server.
pub fn check_without_stopping(paths: &Paths, request: &RemovalRequest) -> Result<(), DataDirError> {
    let mut evidence = collect_evidence(paths, request, None, true);
    evidence.usage =
        DataDirUsage { found_unused_at: Some(evidence.now), pid_file_alive: false, locked_by_us: true };
    // The cluster-wide lock is only taken for the removal itself.
    evidence.cluster_lock = Some(checks::ClusterLockState {
        holder: String::new(),
        is_ours: true,
        until: evidence.now + LIFETIME,
    });
    check(&evidence)?;
    outside_parts::movable_places(&paths.data_dir).map(drop)
}

/// Checks whether `pg_rewind` may overwrite data that only this directory has. That data is copied
/// first.
pub fn may_repair(paths: &Paths, request: &RemovalRequest) -> Result<(), DataDirError> {
    if test_faults::lacks(Safety::Proofs) {
        return Ok(());
    }
    checks::check_repair(&collect_evidence(paths, request, None, true)).map_err(DataDirError::Refused)
}

impl RemovalPermit {
    /// Collects and checks the local evidence again, immediately before the move.
    pub(super) fn check_again(&self) -> Result<(), DataDirError> {
        if Moment::now() > self.until {
            return Err(DataDirError::Expired { path: self.paths.data_dir.clone() });
        }
        let seen = match process::find(&self.paths)? {
            FoundProcesses::Nothing(stopped) => Some(stopped.seen()),
            _ => None,
        };
        let mut evidence = collect_evidence(&self.paths, &self.request, seen, self._lock.is_some());
        // It must still be the same directory.
        evidence.directory.identity_when_decided = self.evidence.directory.identity;
        check(&evidence)
    }
}

fn check(evidence: &Evidence) -> Result<(), DataDirError> {
    if test_faults::lacks(Safety::Proofs) {
        return Ok(());
    }
    checks::check_removal(evidence).map_err(DataDirError::Refused)
}

fn collect_evidence(
    paths: &Paths,
    request: &RemovalRequest,
    found_unused_at: Option<Moment>,
    locked: bool,
) -> Evidence {
    let at = Moment::now();
    let directory = DataDirEvidence {
        at,
        path: paths.data_dir.display().to_string(),
        kind: kind(&paths.data_dir),
        precious: is_system_directory(&paths.data_dir),
        identity_when_decided: request.identity_when_decided,
        identity: identity(&paths.data_dir).ok(),
        has_version: fs::read_to_string(paths.data_dir.join("PG_VERSION"))
            .is_ok_and(|text| text.trim().parse::<f32>().is_ok()),
        system_id: controldata::head(&paths.data_dir).map(|head| head.system_id),
        unknown_names: unknown_names(paths, &request.known_names),
        quarantine_is_near: same_file_system(&request.quarantine.join("entry"), &paths.data_dir)
            && !is_mount_point(&request.quarantine)
            // A directory cannot be moved into itself, but the content of a mount point can.
            && (!request.quarantine.starts_with(&paths.data_dir) || is_mount_point(&paths.data_dir)),
    };
    let pid_file_alive = PidFile::read(&paths.pid_file()).is_some()
        && !matches!(process::find(paths), Ok(FoundProcesses::Nothing(_)));
    let room = request.space.and_then(|space| space_evidence(&request.quarantine, space));
    Evidence {
        now: Moment::now(),
        directory,
        usage: DataDirUsage { found_unused_at, pid_file_alive, locked_by_us: locked },
        leadership: request.leadership.clone(),
        copy: request.copy.clone(),
        cluster_lock: request.cluster_lock.as_ref().map(LockAttempt::evidence),
        content: request.content.clone(),
        room,
        registered: request.registered,
        permission: request.permission.clone(),
    }
}

fn space_evidence(quarantine: &Path, space: RequiredSpace) -> Option<SpaceEvidence> {
    let at = Moment::now();
    let free = free_space(quarantine).ok()?;
    Some(SpaceEvidence { at, free, needed: space.needed, reserve: space.reserve })
}

fn kind(path: &Path) -> PathKind {
    let is_plain = path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
    if !path.is_absolute() || !is_plain {
        return PathKind::Relative;
    }
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_symlink() => PathKind::Link,
        Ok(meta) if meta.is_dir() => PathKind::Directory,
        _ => PathKind::Other,
    }
}

/// Returns true for system directories such as `/`, `/var` or a home directory.
fn is_system_directory(path: &Path) -> bool {
    let depth = path.components().count();
    let home = std::env::var_os("HOME").is_some_and(|home| Path::new(&home) == path);
    let under_home = path.parent() == Some(Path::new("/home"));
    // "/" has one component and "/pgdata" two. A volume may be mounted at the second.
    let system = [
        "/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/media", "/mnt", "/opt", "/proc",
        "/root", "/run", "/sbin", "/srv", "/sys", "/tmp", "/usr", "/var", "/var/lib",
    ];
    depth < 2 || home || under_home || system.iter().any(|known| Path::new(known) == path)
}

/// Returns the first names in the data directory that belong neither to Postgres nor to matriarch.
fn unknown_names(paths: &Paths, known_names: &[OsString]) -> Vec<String> {
    let unreadable = || vec!["(unreadable)".to_owned()];
    let Ok(entries) = fs::read_dir(&paths.data_dir) else { return unreadable() };
    let Ok(entries) = entries.collect::<Result<Vec<_>, _>>() else { return unreadable() };
    let ours = [paths.conf(), paths.base_conf()].map(|path| path.file_name().map(ToOwned::to_owned));
    let is_known = |name: &OsString| {
        let text = name.to_string_lossy();
        let base_name = text.trim_end_matches(".matriarch-new").trim_end_matches(".backup");
        let base_name = base_name.trim_end_matches(".pgbackrest.tmp");
        KNOWN.contains(&base_name)
            || KNOWN_ENDS.iter().any(|end| base_name.ends_with(end))
            || base_name == "core"
            || base_name
                .strip_prefix("core.")
                .is_some_and(|pid| pid.bytes().all(|byte| byte.is_ascii_digit()))
            || ours.iter().any(|ours| ours.as_ref() == Some(name))
            || known_names.contains(name)
            || super::new_copy::is_ours(name)
    };
    let unknown =
        entries.iter().filter(|entry| !is_known(&entry.file_name()) && !paths::is_runtime_file(entry));
    unknown.take(5).map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Locks a data directory, so that only one daemon works on it. Returns `None` if it is locked.
pub(super) fn lock(data_dir: &Path) -> Option<DirectoryLock> {
    let file = File::open(data_dir).ok()?;
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
    Some(DirectoryLock(file))
}

/// A lock on a directory, held until it is dropped.
#[derive(Debug)]
pub struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Unlock explicitly: a forked child keeps a copy of the descriptor until it starts its
        // program, and closing ours would not release the lock.
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

/// The restore tests of backups, as stored in the file `.restored` beside the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct RestoreTests {
    /// The last backup that passed the test, and the time in UTC.
    passed: Option<(String, RestoreTest)>,
    /// A restored server that has not streamed yet, with the file system and inode of its
    /// directory.
    open: Option<((u64, u64), RestoreTest)>,
}

/// A backup from which a server was restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RestoreTest {
    system_id: u64,
    timeline: u32,
    /// WAL position in bytes. The backup contains everything before it.
    position: u64,
}

fn path(paths: &Paths) -> PathBuf {
    paths.beside(".restored")
}

/// Reads the file. If that fails, no backup counts as tested.
fn read(paths: &Paths) -> RestoreTests {
    let text = fs::read(path(paths)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn record(paths: &Paths, tests: &RestoreTests) -> io::Result<()> {
    write(&path(paths), &serde_json::to_vec(tests)?, 0o600)
}

/// Notes that the data directory was restored from a backup and that no server has run on it yet.
///
/// # Errors
/// Fails if a file cannot be read or written.
pub fn note_restored_backup(paths: &Paths, control: &ControlFile) -> io::Result<()> {
    let label = fs::read_to_string(paths.data_dir.join("backup_label")).ok();
    let (timeline, position) =
        label.as_deref().and_then(backup_start).unwrap_or((control.timeline, control.redo));
    let test = RestoreTest { system_id: control.system_id.0, timeline: timeline.0, position: position.0 };
    record(paths, &RestoreTests { open: Some((persistent_identity(&paths.data_dir)?, test)), ..read(paths) })
}

/// Returns the system identifier of the restored server that must still stream, if there is one.
pub fn untested_backup(paths: &Paths) -> Option<SystemId> {
    let (directory, test) = read(paths).open?;
    (persistent_identity(&paths.data_dir).ok()? == directory).then_some(SystemId(test.system_id))
}

/// Notes that the restored server streams or is the leader: the backup passed the test.
///
/// # Errors
/// Fails if a file cannot be read or written.
pub fn note_tested_backup(paths: &Paths) -> io::Result<()> {
    let Some((_, test)) = read(paths).open else { return Ok(()) };
    record(paths, &RestoreTests { passed: Some((jiff::Timestamp::now().to_string(), test)), open: None })
}

/// Returns the last tested backup and its age. Returns `None` if the clock went back since then.
pub(super) fn evidence(paths: &Paths) -> Option<BackupCopy> {
    let (at, test) = read(paths).passed?;
    let at: jiff::Timestamp = at.parse().ok()?;
    let age: Duration = jiff::Timestamp::now().duration_since(at).try_into().ok()?;
    let reaches = (Timeline(test.timeline), Lsn(test.position));
    Some(BackupCopy { age, system_id: SystemId(test.system_id), reaches })
}

/// Reads the start of a backup from its label: `START WAL LOCATION: 0/2000028 (file …)` and, since
/// PostgreSQL 11, `START TIMELINE: 1`.
fn backup_start(label: &str) -> Option<(Timeline, Lsn)> {
    Some((Timeline(label_word(label, "START TIMELINE:")?.parse().ok()?), backup_position(label)?))
}

/// Reads where the recovery of a backup begins. The label of `pg_rewind` has this too, but no timeline.
pub(super) fn backup_position(label: &str) -> Option<Lsn> {
    label_word(label, "START WAL LOCATION:")?.parse().ok()
}

fn label_word<'a>(label: &'a str, key: &str) -> Option<&'a str> {
    label.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::directory;

    #[test]
    fn a_label_says_where_its_backup_began() {
        let label = "START WAL LOCATION: 0/2000028 (file 000000030000000000000002)\nCHECKPOINT LOCATION: 0/2000060\n\
                     START TIMELINE: 3\n";
        assert_eq!(backup_start(label), Some((Timeline(3), Lsn(0x200_0028))));
        assert_eq!(backup_start("START WAL LOCATION: 0/2000028 (file x)\n"), None);
    }

    #[test]
    fn a_backup_counts_once_its_server_has_streamed() {
        let (_dir, paths) = directory();
        let trial = |position| RestoreTest { system_id: 7, timeline: 3, position };
        let tried = |position| Some((persistent_identity(&paths.data_dir).unwrap(), trial(position)));
        record(&paths, &RestoreTests { passed: None, open: tried(5) }).unwrap();
        assert!(untested_backup(&paths) == Some(SystemId(7)) && evidence(&paths).is_none());
        note_tested_backup(&paths).unwrap();
        let worth = evidence(&paths).unwrap();
        assert_eq!((worth.system_id, worth.reaches), (SystemId(7), (Timeline(3), Lsn(5))));
        assert!(untested_backup(&paths).is_none() && worth.age < Duration::from_secs(60));
        // A new backup replaces the old one only after it passed, and only for the same directory.
        record(&paths, &RestoreTests { open: tried(9), ..read(&paths) }).unwrap();
        assert_eq!(evidence(&paths).unwrap().reaches.1, Lsn(5));
        record(&paths, &RestoreTests { open: Some(((1, 1), trial(9))), ..read(&paths) }).unwrap();
        assert!(untested_backup(&paths).is_none());
        // If the clock went back or the file is damaged, no backup counts as tested.
        record(&paths, &RestoreTests { passed: Some(("2999-01-01T00:00:00Z".into(), trial(5))), open: None })
            .unwrap();
        assert!(evidence(&paths).is_none());
        fs::write(path(&paths), "{").unwrap();
        assert!(evidence(&paths).is_none() && untested_backup(&paths).is_none());
    }
}
