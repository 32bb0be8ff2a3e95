//! Copies, backs up and restores the permanent records of a cluster. The leader key and the member
//! records are not included, because they belong to leases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cluster::Dcs;
use crate::keys::{ClusterKeys, RecordKey};
use crate::records::{ClusterView, MOVED};
use crate::store::{Condition, StoreError, StoreSnapshot, Txn, Write};
use crate::{Operation, OperationResult, SystemId, Timeline, json};

/// The first field of a backup file.
const FORMAT: &str = "matriarch store dump";
/// The version of the backup format.
const VERSION: u32 = 1;
/// Maximum number of records in a transaction. etcd allows 128 operations by default.
const MAX_RECORDS: usize = 100;

/// A backup file with the cluster's records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dump {
    format: String,
    version: u32,
    /// The path of the cluster's keys.
    pub cluster: String,
    /// The section of the configuration that names the store (`raft`, `etcd3`).
    pub store: String,
    /// When the backup was made, as ISO 8601.
    pub taken: String,
    /// The store's revision at that time.
    pub revision: i64,
    /// The highest timeline in the store.
    pub timeline: Timeline,
    /// The highest epoch in the store.
    pub epoch: i64,
    /// The leader at that time.
    pub leader: Option<String>,
    /// The value of each record, by its path below the cluster's path.
    pub records: BTreeMap<String, String>,
    /// SHA-256 of all other fields.
    checksum: String,
}

/// Why a backup cannot be read or restored.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The file is not a backup.
    #[error("this file was not written by matriarchctl store dump: {0}")]
    Form(String),
    /// The file was changed after it was written.
    #[error("the file is damaged: its checksum is {found}, but {written} was expected; use another copy")]
    Damaged {
        /// The calculated checksum.
        found: String,
        /// The checksum in the file.
        written: String,
    },
    /// The backup has another scope or namespace.
    #[error(
        "the file belongs to the cluster at {theirs}, and this is {ours}: check scope and namespace, or the file"
    )]
    OtherName {
        /// The path in the file.
        theirs: String,
        /// The path of the configuration.
        ours: String,
    },
    /// The backup has a different system identifier.
    #[error(
        "the file belongs to the cluster with system identifier {theirs}, and the store has {ours}: nothing was written"
    )]
    OtherCluster {
        /// The identifier in the file.
        theirs: String,
        /// The identifier in the store.
        ours: SystemId,
    },
    /// The cluster has a leader.
    #[error(
        "{0} holds the leader lease in this store: only the records of a cluster without a leader can be replaced; stop its daemons first"
    )]
    Led(String),
    /// The store is newer than the backup.
    #[error(
        "the file is older than the store: the file ends with {theirs}, and the store has {ours}. Nothing was written. \
         To use this file anyway, remove the cluster's records first: matriarchctl remove"
    )]
    Older {
        /// The last timeline or epoch in the file.
        theirs: String,
        /// The last timeline or epoch in the store.
        ours: String,
    },
    /// The cluster is not paused, so the store cannot be closed.
    #[error("the cluster is not paused, so the store was not closed: run matriarchctl pause --wait first")]
    NotPaused,
    /// Another process changed the store at the same time.
    #[error("the store was changed at the same time, so nothing was written: try again")]
    Raced,
    /// An error of the store.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// True if the record is copied with the cluster.
fn is_copied(keys: &ClusterKeys, key: &str) -> bool {
    !matches!(
        keys.place(key),
        Some(
            RecordKey::Leader
                | RecordKey::Member(_)
                | RecordKey::Epoch
                | RecordKey::Bootstrap
                | RecordKey::ClusterLock
                | RecordKey::OverwriteLock
                // Backups contain no secret. The members write their secret into the new store.
                | RecordKey::Secret
                // A backup must not bring a revoked key back. The members publish theirs again.
                | RecordKey::MemberKey(_)
        )
    )
}

fn writes<'a>(
    keys: &ClusterKeys,
    snapshot: &StoreSnapshot,
    wanted: impl Iterator<Item = (&'a str, &'a str)> + Clone,
) -> Vec<Write> {
    let path = |relative: &str| format!("{}{relative}", keys.prefix());
    let stale = snapshot.records.iter().filter(|record| {
        record.lease == 0
            && is_copied(keys, &record.key)
            && !wanted.clone().any(|(relative, _)| path(relative) == record.key)
    });
    let mut all: Vec<Write> = stale.map(|record| Write::Delete(record.key.clone())).collect();
    all.extend(wanted.map(|(relative, value)| {
        let key = path(relative);
        let is_operation = keys.place(&key) == Some(RecordKey::Operation);
        Write::Put { key, value: if is_operation { ended(value) } else { value.to_owned() }, lease: 0 }
    }));
    all
}

/// Returns the record of an operation with a result, so that it does not run again.
fn ended(record: &str) -> String {
    let mut operation = Operation::read(record);
    operation.result.get_or_insert_with(|| OperationResult::Failed(Operation::FROM_BACKUP.to_owned()));
    operation.text()
}

impl Dump {
    /// Reads a backup and checks its checksum.
    ///
    /// # Errors
    /// [`DumpError::Form`] and [`DumpError::Damaged`].
    pub fn read(text: &str) -> Result<Self, DumpError> {
        let dump: Self = serde_json::from_str(text).map_err(|error| DumpError::Form(error.to_string()))?;
        if dump.format != FORMAT || dump.version != VERSION {
            let found = format!(
                "it says {:?} version {}, but only version {VERSION} is supported",
                dump.format, dump.version
            );
            return Err(DumpError::Form(found));
        }
        let found = dump.compute_checksum();
        if found != dump.checksum {
            return Err(DumpError::Damaged { found, written: dump.checksum });
        }
        Ok(dump)
    }

    /// Returns the backup as readable JSON for [`Dump::read`].
    #[must_use]
    pub fn text(&self) -> String {
        // This cannot fail: all fields have simple types.
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// The system identifier of the cluster.
    #[must_use]
    pub fn system_id(&self) -> Option<SystemId> {
        json::initialize(self.records.get("initialize")?).system_id()
    }

    fn compute_checksum(&self) -> String {
        let blank = Self { checksum: String::new(), ..self.clone() };
        let text = serde_json::to_vec(&blank).unwrap_or_default();
        let digest = ring::digest::digest(&ring::digest::SHA256, &text);
        digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl Dcs {
    /// Creates a backup of the cluster's permanent records. The read is linearizable. `store` is the
    /// name of the store's section.
    ///
    /// # Errors
    /// Never [`StoreError::Unknown`]. [`StoreError::Refused`] if they do not fit into one
    /// transaction.
    pub async fn dump(&self, store: &str) -> Result<Dump, StoreError> {
        let (view, snapshot) = self.read_all().await?;
        self.dump_of(store, &view, &snapshot)
    }

    /// Like [`Dcs::dump`], and closes the store for this cluster: nothing can lead here until a
    /// backup is restored here. Guard: the cluster is paused, and no record has changed since the
    /// read. A repeated call has the same result.
    ///
    /// # Errors
    /// [`DumpError::NotPaused`], and [`DumpError::Raced`] after a change. [`StoreError::Unknown`] if
    /// the result is unknown; you can try again.
    pub async fn dump_and_close(&self, store: &str) -> Result<Dump, DumpError> {
        let (view, snapshot) = self.read_all().await?;
        let settings = view
            .config
            .as_ref()
            .map(|config| matriarch_config::ClusterConfig::from_document(&config.value).0);
        if !settings.is_some_and(|settings| settings.pause) {
            return Err(DumpError::NotPaused);
        }
        // First, because only a backup can open the store again.
        let dump = self.dump_of(store, &view, &snapshot)?;
        let key = self.path(&RecordKey::Leader);
        // The position in `status` changes all the time, and does not matter for decisions.
        let guarded = [
            RecordKey::Leader,
            RecordKey::Epoch,
            RecordKey::Claim,
            RecordKey::Initialize,
            RecordKey::Config,
            RecordKey::History,
            RecordKey::Failover,
            RecordKey::Sync,
            RecordKey::Failsafe,
        ];
        let when = guarded.iter().map(|record_key| self.unchanged(record_key, &snapshot)).collect();
        let then = vec![Write::Put { key: key.clone(), value: MOVED.to_owned(), lease: 0 }];
        let done = self.commit_until_known(&Txn { when, then, read: Some(key) }).await?;
        let closed = done.held || done.record.is_some_and(|record| record.value == MOVED);
        if closed { Ok(dump) } else { Err(DumpError::Raced) }
    }

    fn dump_of(&self, store: &str, view: &ClusterView, snapshot: &StoreSnapshot) -> Result<Dump, StoreError> {
        let prefix = self.keys().prefix();
        let copied =
            snapshot.records.iter().filter(|record| record.lease == 0 && is_copied(self.keys(), &record.key));
        let records: BTreeMap<String, String> = copied
            .filter_map(|record| Some((record.key.strip_prefix(&prefix)?.to_owned(), record.value.clone())))
            .collect();
        if records.len() > MAX_RECORDS {
            return Err(StoreError::Refused(format!(
                "{} records are below {}, more than fit into one transaction ({MAX_RECORDS})",
                records.len(),
                self.keys().base()
            )));
        }
        let mut dump = Dump {
            format: FORMAT.to_owned(),
            version: VERSION,
            cluster: self.keys().base().to_owned(),
            store: store.to_owned(),
            taken: jiff::Timestamp::now().to_string(),
            revision: snapshot.revision.0,
            timeline: last_timeline(view),
            epoch: view.epoch().0,
            leader: view.leader.as_ref().filter(|_| !view.is_closed()).map(|leader| leader.name.to_string()),
            records,
            checksum: String::new(),
        };
        dump.checksum = dump.compute_checksum();
        Ok(dump)
    }

    /// Restores a backup. Guards: same cluster, no leader, and the store is not newer than the
    /// backup. Opens a closed store. Returns the number of records.
    ///
    /// # Errors
    /// One error for each guard. [`StoreError::Unknown`] if the result is unknown; you can try
    /// again.
    pub async fn restore(&self, dump: &Dump) -> Result<usize, DumpError> {
        if dump.cluster != self.keys().base() {
            let (theirs, ours) = (dump.cluster.clone(), self.keys().base().to_owned());
            return Err(DumpError::OtherName { theirs, ours });
        }
        let (current, snapshot) = self.read_all().await?;
        if let Some(leader) = current.leader.as_ref().filter(|_| !current.is_closed()) {
            return Err(DumpError::Led(leader.name.to_string()));
        }
        if let Some(ours) = current.initialize.system_id()
            && dump.system_id() != Some(ours)
        {
            let theirs = dump.system_id().map_or_else(|| "unknown".to_owned(), |id| id.to_string());
            return Err(DumpError::OtherCluster { theirs, ours });
        }
        let (timeline, epoch) = (last_timeline(&current), current.epoch().0);
        if dump.timeline < timeline {
            let (theirs, ours) = (format!("timeline {}", dump.timeline), format!("timeline {timeline}"));
            return Err(DumpError::Older { theirs, ours });
        }
        // Skip this check for a closed store: the cluster then used another store, with other epochs.
        if dump.epoch < epoch && !current.is_closed() {
            let (theirs, ours) = (format!("epoch {}", dump.epoch), format!("epoch {epoch}"));
            return Err(DumpError::Older { theirs, ours });
        }
        let guarded = [RecordKey::Leader, RecordKey::Epoch, RecordKey::Claim];
        let when = guarded.iter().map(|record_key| self.unchanged(record_key, &snapshot)).collect();
        let texts = dump.records.iter().map(|(path, value)| (path.as_str(), value.as_str()));
        let mut then = writes(self.keys(), &snapshot, texts);
        then.push(Write::Delete(self.path(&RecordKey::Leader)));
        let done = self.commit(&Txn { when, then, read: None }).await?;
        if done.held { Ok(dump.records.len()) } else { Err(DumpError::Raced) }
    }

    /// The record is the same as in the snapshot.
    fn unchanged(&self, record_key: &RecordKey, snapshot: &StoreSnapshot) -> Condition {
        let key = self.path(record_key);
        let found = snapshot.records.iter().find(|record| record.key == key);
        Condition::Modified(key, found.map_or(0, |record| record.modified))
    }
}

/// The highest timeline in the store, claimed or in the history.
fn last_timeline(view: &ClusterView) -> Timeline {
    view.timeline().max(view.claim.timeline)
}
