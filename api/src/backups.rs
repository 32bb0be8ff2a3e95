//! The backups of the cluster, as the leader last saw them. `GET /backups` returns them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The catalogue, and what runs now. All times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Backups")]
pub struct BackupCatalog {
    /// The complete backups, oldest first.
    pub backups: Vec<BackupEntry>,
    /// The backups from before each major upgrade, oldest first.
    #[serde(default)]
    pub earlier: Vec<EarlierBackups>,
    /// What runs now.
    pub running: Option<RunningBackupWork>,
    /// When the repository was last read.
    pub read_at: Option<u64>,
    /// When the last WAL segment was archived. You can restore up to this time.
    pub archived_at: Option<u64>,
    /// The last verification of the repository.
    pub verified: Option<BackupVerification>,
    /// The last restore drill.
    #[serde(default)]
    pub drill: Option<DrillResult>,
    /// When the last drill without a problem ended.
    #[serde(default)]
    pub good_drill_at: Option<u64>,
    /// When the next drill is due, if there is a schedule.
    #[serde(default)]
    pub next_drill_at: Option<u64>,
    /// A copy of an earlier state beside the data directory, for people to read.
    pub copy: Option<RestoredCopy>,
    /// With `backup.from_replica`: from where this leader has read its last backup.
    #[serde(default)]
    pub source: Option<BackupSource>,
    /// With `backup.from_replica`, on a replica: what the leader must know to read a backup from it.
    #[serde(default)]
    pub replica_files: Option<ReplicaFiles>,
    /// Why the leader does not read the repository, if the settings are the cause.
    #[serde(default)]
    pub why_unread: Option<String>,
    /// Which tables have damaged pages in the newest backup, and which members have a good copy.
    #[serde(default)]
    pub damaged_pages: Option<String>,
    /// The backups, the verification and the drill of the second repository.
    #[serde(default)]
    pub second: Option<Box<BackupCatalog>>,
    /// The last logical dump.
    #[serde(default)]
    pub dump: Option<DumpResult>,
    /// The file on this host into which the last restore of one table has written it.
    #[serde(default)]
    pub table_dump: Option<String>,
    /// The last error; empty if the last action succeeded.
    pub error: String,
    /// What the backup tool has printed about it, if that is more than a line.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error_output: String,
}

/// A drill is late this long after its time, in seconds. The alert `DrillLate` uses the same.
const DRILL_LATE: u64 = 12 * 3600;

/// The answer if the settings have no section `backup`.
pub const NOT_SET_UP: &str = "there are no backups: set backup.repository with matriarchctl edit-config";

/// The words for the second repository at the end of a sentence.
pub const IN_SECOND: &str = " in the second repository";

/// What to do after a verification has found a damage.
pub const AFTER_DAMAGE: &str = "make a new backup (matriarchctl backup run), repair or expire each backup that is named, and run matriarchctl backup verify";

/// What to do if a backup has damaged pages.
pub const AFTER_DAMAGED_PAGES: &str = "switch over to a member with a good copy and reinitialize the damaged one, \
    or restore the table; then run matriarchctl backup run. No backup expires until there is an undamaged full \
    backup";

impl BackupCatalog {
    /// Returns the state of each repository, with the words that name it at the end of a sentence.
    pub fn repositories(&self) -> impl Iterator<Item = (&Self, &'static str)> {
        std::iter::once((self, "")).chain(self.second.as_deref().map(|second| (second, IN_SECOND)))
    }

    /// Says what the last verification has found, if anything.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        let problems = &self.verified.as_ref().filter(|found| !found.problems.is_empty())?.problems;
        Some(format!("the repository is damaged: {}", problems.join("; ")))
    }

    /// Returns the last error, unless it only repeats a damage.
    #[must_use]
    pub fn other_error(&self) -> Option<&str> {
        let is_damage = self.damage().iter().chain(&self.damaged_pages).any(|damage| *damage == self.error);
        Some(self.error.as_str()).filter(|error| !error.is_empty() && !is_damage)
    }

    /// Returns true if the last verification has found a damaged file of this backup.
    #[must_use]
    pub fn is_damaged(&self, backup: &BackupEntry) -> bool {
        self.verified.as_ref().is_some_and(|found| found.names(backup))
    }

    /// Returns true if a repository has a backup without known damage. `None` if none was read.
    #[must_use]
    pub fn has_usable_backup(&self) -> Option<bool> {
        let read = self.repositories().filter(|(one, _)| one.read_at.is_some());
        read.map(|(one, _)| one.backups.iter().any(|backup| !backup.has_errors && !one.is_damaged(backup)))
            .max()
    }

    /// Says how late the drill is, if that is an alarm. `now` is in seconds since 1970.
    #[must_use]
    pub fn late_drill(&self, now: u64) -> Option<String> {
        let late = now.checked_sub(self.next_drill_at?).filter(|late| *late > DRILL_LATE)?;
        Some(format!("the restore drill is {} hours late", late / 3600))
    }
}

/// The member from which the files of a backup were read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSource {
    /// Its name.
    pub member: String,
    /// If it is the leader: why no replica was used.
    pub why_leader: Option<String>,
}

impl std::fmt::Display for BackupSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.why_leader {
            Some(why) => write!(f, "read from the leader {}, not from a standby ({why})", self.member),
            None => write!(f, "read from the standby {}", self.member),
        }
    }
}

/// How pgBackRest finds the Postgres of a replica on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaFiles {
    /// The data directory.
    pub data_dir: String,
    /// The port.
    pub port: u16,
    /// The directory of the socket, if it is not the default.
    pub socket_directory: Option<String>,
    /// The user of the operating system.
    pub system_user: String,
}

/// One backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Backup")]
pub struct BackupEntry {
    /// Its name in the repository.
    pub label: String,
    /// `full`, `diff` or `incr`.
    pub kind: String,
    /// When it began.
    pub start: u64,
    /// When it ended. You can restore to later times.
    pub stop: u64,
    /// The timeline on which it ended.
    #[serde(default)]
    pub timeline: u32,
    /// The LSN at which it began, as a number; 0 if the tool does not tell it.
    #[serde(default)]
    pub start_lsn: u64,
    /// The LSN at which it ended, as a number.
    #[serde(default)]
    pub lsn: u64,
    /// Size of the database, in bytes.
    pub size: u64,
    /// Size in the repository, in bytes.
    pub stored: u64,
    /// True if a page of the database had a wrong checksum.
    pub has_errors: bool,
}

/// The backups of a major version that the cluster no longer runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EarlierBackups {
    /// The major version.
    pub version: u32,
    /// Its complete backups, oldest first.
    pub backups: Vec<BackupEntry>,
}

/// What runs now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RunningBackup")]
pub struct RunningBackupWork {
    /// `full`, `incr`, `verify`, `check`, `drill` or `dump`.
    pub what: String,
    /// Since when.
    pub since: u64,
    /// How much is done, in percent, if it is known.
    pub percent: Option<f64>,
}

/// A copy of the cluster as it was at an earlier time.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RestoredCopy {
    /// The time or LSN that was asked for.
    pub target: String,
    /// The backup from which it is restored.
    #[serde(default)]
    pub backup: String,
    /// The timeline along which the WAL is replayed.
    #[serde(default)]
    pub timeline: u32,
    /// Its major version, if the backup is from before an upgrade.
    #[serde(default)]
    pub earlier_version: Option<u32>,
    /// The directory that was chosen for it.
    #[serde(default)]
    pub into: Option<String>,
    /// How much of the backup is restored, in percent, if it is known.
    #[serde(default)]
    pub percent: Option<f64>,
    /// The size of the backup, in bytes.
    #[serde(default)]
    pub size: u64,
    /// How far the WAL is replayed.
    #[serde(default)]
    pub replay: Option<ReplayProgress>,
    /// Why the recovery does not advance.
    #[serde(default)]
    pub waits_for: Option<String>,
    /// What `restore --accept` takes back besides the rows: roles, subscriptions and slots. One sentence each.
    #[serde(default)]
    pub goes_back: Vec<String>,
    /// When the work began, and later since when it can be read.
    pub since: u64,
    /// The directory of its socket, when it can be read.
    pub socket: Option<String>,
    /// The user of Postgres who can connect.
    pub user: String,
    /// The time of the last commit in it.
    pub reached: Option<String>,
    /// Why it cannot be read; empty if all is well.
    pub problem: String,
    /// True if it lies on the disk, although it cannot be read. It can be discarded.
    #[serde(default)]
    pub is_left: bool,
}

impl RestoredCopy {
    /// Says why it cannot replace the data of the cluster.
    #[must_use]
    pub fn why_not_acceptable(&self) -> Option<String> {
        self.earlier_version.map(|version| {
            format!(
                "this copy is from before a major upgrade, so it cannot replace the data: fetch tables from it, or make a \
                 cluster on PostgreSQL {version} with --restore-from"
            )
        })
    }
}

/// The replay of WAL in a copy. The positions are LSNs, as numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplayProgress {
    /// Where it began.
    pub start: u64,
    /// The start of the segment that is replayed now.
    pub position: u64,
    /// Where it ends at the latest. A time or a restore point can come before.
    pub end: u64,
    /// When it began.
    pub since: u64,
}

/// The result of a logical dump of all databases.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct DumpResult {
    /// The member on whose host it was written.
    pub member: String,
    /// Its directory.
    pub directory: String,
    /// When it began.
    pub began: u64,
    /// Each database that was dumped and checked, with the member from which it was read.
    pub databases: Vec<String>,
    /// What is wrong; empty if the dump is complete.
    pub problems: Vec<String>,
}

/// A verification of all files in the repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Verified")]
pub struct BackupVerification {
    /// When it ended.
    pub at: u64,
    /// The damaged files and missing segments; empty if all is well.
    pub problems: Vec<String>,
    /// The gaps in the archive. One before the newest backup is not a problem, but limits the restores.
    #[serde(default)]
    pub gaps: Vec<ArchiveGap>,
}

impl BackupVerification {
    /// Returns true if a problem names this backup, or the full backup that it needs.
    #[must_use]
    pub fn names(&self, backup: &BackupEntry) -> bool {
        let is_separator = |letter: char| !letter.is_alphanumeric() && !"-_".contains(letter);
        let mut words = self.problems.iter().flat_map(|problem| problem.split(is_separator));
        words.any(|word| {
            word == backup.label || Some(word) == backup.label.split_once('_').map(|(full, _)| full)
        })
    }
}

/// A WAL segment that is missing or damaged in the archive. No restore passes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveGap {
    /// The first such segment after that backup.
    pub segment: String,
    /// The last backup before it.
    pub after: String,
    /// True if the archive has a damaged file of this name.
    #[serde(default)]
    pub is_damaged: bool,
}

impl std::fmt::Display for ArchiveGap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = if self.is_damaged { "damaged" } else { "missing" };
        write!(
            f,
            "the WAL segment {} is {state} in the archive, and no restore can get past it",
            self.segment
        )
    }
}

/// The result of a restore drill.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct DrillResult {
    /// The member on which it ran.
    pub member: String,
    /// The backup that was restored.
    pub backup: String,
    /// When it began.
    pub began: u64,
    /// When it ended.
    pub ended: u64,
    /// The time until the copy could be read, in seconds.
    pub restore_seconds: Option<f64>,
    /// The time that a write needed to reach the archive, in seconds. So much would have been missing
    /// after the loss of all hosts.
    pub missing_seconds: Option<f64>,
    /// The checks that have passed.
    pub passed: Vec<String>,
    /// What is wrong; empty if the drill has passed.
    pub problems: Vec<String>,
}

/// Something to do with the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupWork {
    /// Make a full backup.
    Full,
    /// Make an incremental backup.
    Incremental,
    /// Read all files of the repository and compare their checksums.
    Verify,
    /// Archive one WAL segment and wait until it is in the repository.
    Check,
    /// Restore the newest backup as a test.
    Drill,
    /// Dump all databases and the roles.
    Dump,
}

impl BackupWork {
    /// Reads the name that the REST API uses.
    #[must_use]
    pub fn read(name: &str) -> Option<Self> {
        [Self::Full, Self::Incremental, Self::Verify, Self::Check, Self::Drill, Self::Dump]
            .into_iter()
            .find(|work| work.name() == name)
    }

    /// Returns the name that the REST API uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Incremental => "incr",
            Self::Verify => "verify",
            Self::Check => "check",
            Self::Drill => "drill",
            Self::Dump => "dump",
        }
    }
}

/// What `POST /backups` asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupRequest {
    /// Begin this work.
    Run(BackupWork),
    /// Make a copy of an earlier state, or move it to another time.
    Restore(RestoreRequest),
    /// Remove the copy.
    Discard,
}

/// What `POST /backups` should restore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestoreRequest {
    /// A time with its zone, an LSN, `point:NAME` or `latest`. Without it, the end of `backup`.
    pub to: Option<String>,
    /// The backup to begin with.
    pub backup: Option<String>,
    /// The directory for the copy, on the leader's host.
    pub into: Option<String>,
    /// Dump only this table into a file, and remove the copy.
    pub table: Option<String>,
    /// The database of `table`. Without it, the only one that has such a table.
    pub database: Option<String>,
    /// True if the present copy gets this target.
    pub reuse: bool,
}
