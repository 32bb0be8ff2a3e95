//! Reads the catalogue that `pgbackrest info` prints.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::bail;
use matriarch_api::backups::{BackupEntry, EarlierBackups};
use matriarch_dcs::Lsn;
use serde::Deserialize;

/// Status of `info`: the stanza does not exist.
pub(super) const NO_STANZA: u32 = 1;
/// Status of `info`: the folder of the stanza has no `backup.info`.
pub(super) const NO_INFO_FILE: u32 = 3;
/// Status of `info`: the stanza has no backup yet.
pub(super) const NO_BACKUP: u32 = 2;
/// The name of the annotation with the settings of the cluster.
pub(super) const ANNOTATION: &str = "matriarch";

/// The part of `info --output=json` that we use.
#[derive(Debug, Deserialize)]
pub(super) struct Stanza {
    #[serde(default)]
    pub backup: Vec<StanzaBackup>,
    /// Each storage with its own status. That of the stanza only says "other" if it cannot be read.
    #[serde(default)]
    repo: Vec<StanzaRepository>,
    /// The clusters that have used the stanza. Each major upgrade adds one.
    #[serde(default)]
    db: Vec<StanzaCluster>,
    /// The archive of each of them.
    #[serde(default)]
    pub archive: Vec<StanzaArchive>,
    pub status: StanzaStatus,
}

#[derive(Debug, Deserialize)]
pub(super) struct StanzaArchive {
    /// Its folder, such as `15-1`.
    #[serde(default)]
    pub id: String,
    /// The last WAL segment.
    pub max: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct StanzaCluster {
    pub id: u32,
    #[serde(rename = "system-id", default)]
    pub system_id: u64,
    /// The major version.
    #[serde(default)]
    pub version: String,
}

/// The first and the last WAL segment or LSN of a backup.
#[derive(Debug, Deserialize)]
struct WalRange {
    start: Option<String>,
    stop: Option<String>,
}

#[derive(Debug, Deserialize)]
struct StanzaRepository {
    status: StanzaStatus,
}

#[derive(Debug, Deserialize)]
pub(super) struct StanzaStatus {
    pub code: u32,
    message: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct StanzaBackup {
    label: String,
    #[serde(rename = "type")]
    kind: String,
    timestamp: BackupTimes,
    info: BackupSize,
    database: StanzaCluster,
    archive: WalRange,
    #[serde(default)]
    lsn: Option<WalRange>,
    #[serde(default)]
    error: Option<bool>,
    #[serde(flatten)]
    pub details: BackupDetails,
}

/// What `info --set` adds for one backup. It reads the manifest for that.
#[derive(Debug, Default, Deserialize)]
pub(super) struct BackupDetails {
    #[serde(default)]
    pub tablespace: Option<Vec<BackupTablespace>>,
    #[serde(default, rename = "database-ref")]
    pub databases: Vec<BackupDatabase>,
    /// The files with a wrong page checksum, relative to the data directory.
    #[serde(default, rename = "error-list")]
    pub damaged_files: Vec<String>,
    #[serde(default)]
    annotation: BTreeMap<String, String>,
}

/// A database in a backup.
#[derive(Debug, Deserialize)]
pub(super) struct BackupDatabase {
    pub name: String,
    pub oid: u32,
}

/// A tablespace in a backup.
#[derive(Debug, Deserialize)]
pub(super) struct BackupTablespace {
    pub name: String,
    pub destination: PathBuf,
}

impl BackupDetails {
    /// Returns what `PgBackRest::annotate` has saved.
    pub(super) fn annotation(&self) -> Option<Vec<u8>> {
        let digits = self.annotation.get(ANNOTATION)?.as_bytes().chunks(2);
        digits.map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()).collect()
    }
}

#[derive(Debug, Deserialize)]
struct BackupTimes {
    start: u64,
    stop: u64,
}

#[derive(Debug, Deserialize)]
struct BackupSize {
    size: u64,
    repository: StoredSize,
}

#[derive(Debug, Deserialize)]
struct StoredSize {
    #[serde(default)]
    size: Option<u64>,
    delta: u64,
}

impl Stanza {
    /// Returns the cluster that uses the stanza now.
    pub(super) fn owner(&self) -> Option<&StanzaCluster> {
        self.db.iter().max_by_key(|owner| owner.id)
    }

    /// Forgets the major versions after the one that made the backup `label`, or else the last backup before `time`, in
    /// seconds since 1970. The stanza then looks as it did at that time.
    pub(super) fn go_back(&mut self, label: Option<&str>, time: Option<u64>) {
        let is_meant = |backup: &&StanzaBackup| match label {
            Some(label) => backup.label == label,
            None => time.is_some_and(|time| backup.timestamp.stop < time),
        };
        if let Some(id) = self.backup.iter().rfind(is_meant).map(|backup| backup.database.id) {
            self.db.retain(|cluster| cluster.id <= id);
        }
    }

    /// Returns the labels of the full backups that are not the last one of their major version.
    pub(super) fn replaceable_backups(&self) -> impl Iterator<Item = &str> {
        let full = self.backup.iter().filter(|backup| backup.kind == "full");
        let pairs = full.clone().zip(full.skip(1));
        pairs.filter(|(one, next)| one.database.id == next.database.id).map(|(one, _)| one.label.as_str())
    }

    /// Says why the repository cannot be read. With a wrong pass phrase, the message of pgBackRest has binary data.
    pub(super) fn why_unreadable(&self) -> Option<String> {
        if matches!(self.status.code, 0 | NO_BACKUP) {
            return None;
        }
        let of_storage = self.repo.iter().map(|storage| &storage.status).find(|status| status.code != 0);
        let why = &of_storage.unwrap_or(&self.status).message;
        Some(match why.split_once('\n') {
            Some((first, _)) if why.contains("FormatError") || why.contains("CryptoError") => {
                format!(
                    "{first} the file is damaged, or the pass phrase (cipher-type, cipher-pass) is wrong or missing"
                )
            }
            _ => why.clone(),
        })
    }

    /// Returns the backups from before each major upgrade, oldest first.
    pub(super) fn earlier_backups(mut self) -> Vec<EarlierBackups> {
        let owner = self.owner().map(|owner| owner.id);
        let mut earlier = Vec::new();
        for cluster in self.db.iter().filter(|cluster| Some(cluster.id) != owner) {
            let own = self.backup.extract_if(.., |backup| backup.database.id == cluster.id);
            let backups: Vec<BackupEntry> = own.map(StanzaBackup::entry).collect();
            if let (Ok(version), false) = (cluster.version.parse(), backups.is_empty()) {
                earlier.push(EarlierBackups { version, backups });
            }
        }
        earlier
    }

    /// Returns the backups since the last major upgrade, oldest first. This version cannot start older ones.
    pub(super) fn backups(self) -> anyhow::Result<Vec<BackupEntry>> {
        if let Some(why) = self.why_unreadable() {
            bail!("the backup storage cannot be reached or read: {why}");
        }
        let owner = self.owner().map(|owner| owner.id);
        let own = self.backup.into_iter().filter(|item| owner.is_none_or(|owner| owner == item.database.id));
        Ok(own.map(StanzaBackup::entry).collect())
    }
}

impl StanzaBackup {
    fn entry(self) -> BackupEntry {
        let timeline = self.archive.stop.and_then(|segment| u32::from_str_radix(segment.get(..8)?, 16).ok());
        let number = |lsn: Option<String>| lsn.and_then(|lsn| lsn.parse::<Lsn>().ok()).unwrap_or_default().0;
        let (start, stop) = self.lsn.map(|range| (range.start, range.stop)).unwrap_or_default();
        BackupEntry {
            timeline: timeline.unwrap_or(1),
            start_lsn: number(start),
            lsn: number(stop),
            label: self.label,
            kind: self.kind,
            start: self.timestamp.start,
            stop: self.timestamp.stop,
            size: self.info.size,
            stored: self.info.repository.size.unwrap_or(self.info.repository.delta),
            has_errors: self.error == Some(true),
        }
    }
}
