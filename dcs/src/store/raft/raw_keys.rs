//! Direct access to the keys of the Raft store, for operators and tests. It ignores all guards, so
//! the daemon does not use it.

use std::time::Duration;

use matriarch_config::RaftConfig;

use crate::store::raft::client::RaftClient;
use crate::store::raft::command::RaftAction;
use crate::store::raft::request::{RaftReply, RaftRequest};
use crate::store::raft::{RaftStore, unexpected_reply};
use crate::store::{Record, Store, StoreError, Timeouts, Txn, WatchEvent, Write};

/// Timeout of a request. It is long enough for an election.
const TIMEOUT: Timeouts = Timeouts { total: Duration::from_secs(3), each: None };

/// A key with all its metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawKey {
    /// The name of the key.
    pub key: String,
    /// The value of the key.
    pub value: String,
    /// Revision at which it was created.
    pub created: i64,
    /// Revision of the last write.
    pub modified: i64,
    /// The lease of the key; 0 if it has none.
    pub lease: i64,
}

impl From<Record> for RawKey {
    fn from(record: Record) -> Self {
        let Record { key, value, created, modified, lease } = record;
        Self { key, value, created, modified, lease }
    }
}

/// Connection to a Raft store, for direct access to its keys.
pub struct RawStore(RaftStore);

impl RawStore {
    /// Prepares the connection, without sending a request.
    ///
    /// # Errors
    /// [`StoreError::Settings`] if no member is named or a certificate cannot be used.
    pub fn new(config: &RaftConfig) -> Result<Self, StoreError> {
        Ok(Self(RaftStore::Remote(Box::new(RaftClient::new(config)?))))
    }

    /// Reads all keys that start with `prefix`, and the store's revision. The read is linearizable.
    ///
    /// # Errors
    /// Never [`StoreError::Unknown`].
    pub async fn keys(&self, prefix: &str) -> Result<(Vec<RawKey>, i64), StoreError> {
        let found = self.0.load(prefix, TIMEOUT).await?;
        Ok((found.records.into_iter().map(RawKey::from).collect(), found.revision.0))
    }

    /// Writes a key, without conditions or lease.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the key may have been written.
    pub async fn put(&self, key: &str, value: &str) -> Result<(), StoreError> {
        self.write(Write::Put { key: key.to_owned(), value: value.to_owned(), lease: 0 }).await
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the key may have been deleted.
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.write(Write::Delete(key.to_owned())).await
    }

    async fn write(&self, write: Write) -> Result<(), StoreError> {
        self.0.commit(&Txn { then: vec![write], ..Txn::default() }, TIMEOUT).await.map(drop)
    }

    /// Revokes a lease. All its keys are deleted.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the lease may have been revoked.
    pub async fn revoke(&self, lease: i64) -> Result<(), StoreError> {
        self.0.run(RaftAction::Revoke { lease, generation: None }, TIMEOUT).await
    }

    /// Returns the ttl of a lease; `None` if it has ended. The read is linearizable.
    ///
    /// # Errors
    /// Never [`StoreError::Unknown`].
    pub async fn granted(&self, lease: i64) -> Result<Option<Duration>, StoreError> {
        match self.0.ask(RaftRequest::Lease { lease }, TIMEOUT).await? {
            RaftReply::Lease(found) => Ok(found.map(|(ttl, _)| Duration::from_millis(ttl))),
            _ => Err(unexpected_reply()),
        }
    }

    /// Returns the number of log entries since the store was created.
    ///
    /// # Errors
    /// Never [`StoreError::Unknown`].
    pub async fn length(&self) -> Result<u64, StoreError> {
        match self.0.ask(RaftRequest::Length, TIMEOUT).await? {
            RaftReply::Length(entries) => Ok(entries),
            _ => Err(unexpected_reply()),
        }
    }

    /// Returns the values of a key after revision `from`, oldest first. `None` means that it was
    /// deleted.
    ///
    /// # Errors
    /// [`StoreError::Gap`] if the member no longer has such old events.
    pub async fn values_after(&self, key: &str, from: i64) -> Result<Vec<Option<RawKey>>, StoreError> {
        let RaftStore::Remote(remote) = &self.0 else { return Err(unexpected_reply()) };
        // The watched member may be behind. So first read the newest revision of the key.
        let (now, _) = self.keys(key).await?;
        let newest = now.iter().filter(|found| found.key == key).map(|found| found.modified).max();
        let mut watch = remote.watch(key, from + 1, TIMEOUT).await?;
        let (mut found, mut reached) = (Vec::new(), from);
        loop {
            let batch = watch.next().await?;
            // An empty batch means that there was no event for a while.
            if batch.events.is_empty() && newest.is_none_or(|newest| newest <= reached) {
                return Ok(found);
            }
            for event in batch.events {
                match event {
                    WatchEvent::Put(record) if record.key == key => {
                        reached = reached.max(record.modified);
                        found.push(Some(record.into()));
                    }
                    WatchEvent::Delete { key: gone, .. } if gone == key => found.push(None),
                    WatchEvent::Put(_) | WatchEvent::Delete { .. } => {}
                }
            }
        }
    }
}
