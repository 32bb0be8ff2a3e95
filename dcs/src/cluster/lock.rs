//! The locks for data directories. The cluster lock covers the proofs for one move or deletion, and expires with its
//! session. The overwrite lock lasts until the data of its holder are whole again.

use matriarch_config::NodeName;

use crate::Revision;
use crate::cluster::Dcs;
use crate::keys::RecordKey;
use crate::lease::StoreSession;
use crate::store::{Condition, Store as _, StoreError, Txn, WatchEvent, Write};

impl Dcs {
    /// Gives the overwrite lock to `holder`, or frees it. Guard: the record has mod revision `guard` (0: absent).
    /// Returns `false` otherwise.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown: read the record before you try again.
    pub async fn write_overwrite_lock(
        &self,
        holder: Option<&NodeName>,
        keeps_data: bool,
        guard: Revision,
    ) -> Result<bool, StoreError> {
        let suffix = if keeps_data { crate::OverwriteLock::KEEPS_DATA } else { "" };
        let value = holder.map(|name| format!("{name}{suffix}")).unwrap_or_default();
        Ok(self.guarded_put(&RecordKey::OverwriteLock, value, guard).await?.is_some())
    }

    /// Takes the lock under this session if it is free. Returns `None` on success, otherwise the
    /// value that the current holder wrote. If the answer is lost, the request is sent again.
    ///
    /// # Errors
    /// [`StoreError::LeaseGone`] if the session expired. [`StoreError::Unknown`] if no attempt was
    /// answered in time; you can try again.
    pub async fn take_cluster_lock(
        &self,
        session: &StoreSession,
        what: &str,
    ) -> Result<Option<String>, StoreError> {
        let key = self.path(&RecordKey::ClusterLock);
        let txn = Txn {
            when: vec![Condition::Absent(key.clone())],
            then: vec![Write::Put { key: key.clone(), value: what.to_owned(), lease: session.lease() }],
            read: Some(key),
        };
        let found = self.commit_until_known(&txn).await?.record;
        let others = found.filter(|record| record.lease != session.lease());
        Ok(others.map(|record| record.value))
    }

    /// Waits until the lock is free. Another member may take it before us.
    ///
    /// # Errors
    /// Any error of the store. The lock may then still be held.
    pub async fn wait_for_lock(&self) -> Result<(), StoreError> {
        let (backend, key) = (self.backend(), self.path(&RecordKey::ClusterLock));
        let time_limit = self.timeouts();
        let found = backend.load(&key, time_limit).await?;
        if !found.records.iter().any(|record| record.key == key) {
            return Ok(());
        }
        let mut watch = backend.watch(&key, Revision(found.revision.0 + 1), time_limit).await?;
        loop {
            let ended =
                |event: &WatchEvent| matches!(event, WatchEvent::Delete { key: gone, .. } if *gone == key);
            if watch.next().await?.events.iter().any(ended) {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{ClusterKeys, FaultQueue, MemoryStore};

    #[tokio::test]
    async fn the_overwrite_lock_is_read_as_it_was_written() {
        let (keys, name) = (ClusterKeys::new("service", "main"), NodeName::new("n1").unwrap());
        let dcs =
            Dcs::in_faulty_memory(MemoryStore::new(), keys, Duration::from_secs(5), FaultQueue::default());
        let mut guard = Revision::default();
        for (holder, keeps_data) in [(Some(&name), true), (Some(&name), false), (None, false)] {
            assert!(dcs.write_overwrite_lock(holder, keeps_data, guard).await.unwrap());
            let lock = dcs.load().await.unwrap().overwrite_lock;
            assert_eq!((lock.holder.as_ref(), lock.keeps_data), (holder, keeps_data));
            guard = lock.revision;
        }
    }
}
