//! Defines what every store backend must provide: read all keys at one revision, run a transaction,
//! hold a lease, and watch for changes. Backends know only keys and text.

pub(crate) mod backend;
pub(crate) mod etcd;
#[cfg(feature = "fakes")]
pub(crate) mod fake;
pub(crate) mod raft;
pub(crate) mod retry;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Revision;
use crate::store::backend::BackendWatch;

/// Why a request to the store failed. Only after [`StoreError::Unknown`] may a transaction have been executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum StoreError {
    /// The store refused the request. It was not executed.
    #[error("the store refused it: {0}")]
    Refused(String),
    /// The request was sent, but there was no answer. It may have been executed.
    #[error("the store did not answer, so it may or may not have happened: {0}")]
    Unknown(String),
    /// The store could not be reached in time. The request was not executed.
    #[error("the store cannot be reached: {0}")]
    Unreachable(String),
    /// The store refused our credentials. The request was not executed.
    #[error("the store does not accept our user or certificate: {0}; check user, password and certificates")]
    Auth(String),
    /// The store's database is full. The request was not executed. Leases can be renewed, but
    /// failover is impossible (F85).
    #[error(
        "the store's database is full, so no failover is possible: compact and defragment it, then disarm its alarm"
    )]
    NoSpace,
    /// The lease has expired or was revoked.
    #[error("our lease is gone from the store")]
    LeaseGone,
    /// The answer came from another etcd cluster than before (F73).
    #[error(
        "this is a different store than before: its cluster id was {was:x} and is {now:x}; if it was replaced on purpose, restart matriarch on every node"
    )]
    Replaced {
        /// The cluster ID that we knew.
        was: u64,
        /// The cluster ID of the answer.
        now: u64,
    },
    /// The store's revision went back, or the answer was old (F74, F80).
    #[error(
        "the store went back from revision {seen} to {now}; if it was restored from a backup on purpose, restart matriarch on every node"
    )]
    Regressed {
        /// The highest revision that we had seen before the request.
        seen: i64,
        /// The revision of the answer.
        now: i64,
    },
    /// Events may be missing. Read all records again.
    #[error("changes may have been missed: {0}")]
    Gap(String),
    /// The settings of the store are invalid.
    #[error("the store's settings cannot be used: {0}")]
    Settings(String),
}

impl StoreError {
    /// Returns the result of a transaction whose earlier attempt got no answer. That attempt may have been executed.
    pub(crate) fn after_unknown(self) -> Self {
        match self {
            // Keys end with their lease, so nothing of the earlier attempt is left.
            Self::Unknown(_) | Self::LeaseGone => self,
            other => Self::Unknown(other.to_string()),
        }
    }
}

/// A key with its value and revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub key: String,
    pub value: String,
    /// Create revision.
    pub created: i64,
    /// Mod revision.
    pub modified: i64,
    /// 0 if none.
    pub lease: i64,
}

/// All records below a prefix at one revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreSnapshot {
    pub records: Vec<Record>,
    pub revision: Revision,
}

/// A condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// The key does not exist.
    Absent(String),
    /// The key has this create revision.
    Created(String, i64),
    /// The key has this mod revision; 0: it does not exist.
    Modified(String, i64),
    /// The key has this value.
    Value(String, String),
    /// The key has this lease.
    Lease(String, i64),
}

/// One write of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Write {
    /// Writes a key. Lease 0 means no lease.
    Put { key: String, value: String, lease: i64 },
    /// Deletes a key if it exists.
    Delete(String),
    /// Deletes all keys below a prefix.
    DeleteAll(String),
}

/// A transaction: all writes are executed if all conditions are true, otherwise none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Txn {
    pub when: Vec<Condition>,
    pub then: Vec<Write>,
    /// A key to read after the writes, even if the conditions are false. The read is linearizable.
    pub read: Option<String>,
}

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Committed {
    /// True if the conditions were true and the writes were executed.
    pub held: bool,
    pub revision: Revision,
    /// The key of [`Txn::read`], if it exists.
    pub record: Option<Record>,
}

/// A new lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseGrant {
    pub lease: i64,
    pub ttl: Duration,
}

/// The timeouts of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    /// The timeout for all attempts together.
    pub total: Duration,
    /// The timeout of one attempt. `None`: half of the remaining time, at most
    /// [`Timeouts::ATTEMPT_TIMEOUT`].
    pub each: Option<Duration>,
}

impl Timeouts {
    /// Maximum time of one attempt if another server can be tried.
    pub const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);

    /// Allows several attempts within `total`.
    pub fn within(total: Duration) -> Self {
        Self { total, each: None }
    }

    /// An attempt may use all of `total`. After a quick failure, there is another one.
    pub fn once(total: Duration) -> Self {
        Self { total, each: Some(total) }
    }
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WatchEvent {
    Put(Record),
    Delete { key: String, modified: i64 },
}

/// Events in the order of their revisions. An empty batch means only that the store is reachable.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct WatchBatch {
    pub events: Vec<WatchEvent>,
}

/// The interface of a store backend.
pub(crate) trait Store {
    /// Reads all keys below `prefix` at one revision. The read is linearizable.
    async fn load(&self, prefix: &str, time_limit: Timeouts) -> Result<StoreSnapshot, StoreError>;

    /// Runs a transaction. Returns [`StoreError::Unknown`] if it may have been executed.
    async fn commit(&self, txn: &Txn, time_limit: Timeouts) -> Result<Committed, StoreError>;

    /// Opens a lease of at least `ttl`.
    async fn open_lease(&self, ttl: Duration, time_limit: Timeouts) -> Result<LeaseGrant, StoreError>;

    /// Renews a lease. Returns [`StoreError::LeaseGone`] if it does not exist.
    async fn keep_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError>;

    /// Revokes a lease. All its keys are deleted.
    async fn close_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError>;

    /// Watches all keys below `prefix`, starting with revision `from`.
    async fn watch(
        &self,
        prefix: &str,
        from: Revision,
        time_limit: Timeouts,
    ) -> Result<BackendWatch, StoreError>;
}
