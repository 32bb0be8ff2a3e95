//! Checks if the store accepts writes, without changing anything. A full etcd still renews leases,
//! and an idle cluster writes nothing, so the problem would stay hidden.

use crate::cluster::Dcs;
use crate::keys::RecordKey;
use crate::store::{Condition, StoreError, Txn, Write};

impl Dcs {
    /// Sends a write whose condition is always false. etcd refuses even this while its NOSPACE
    /// alarm is active (F85).
    ///
    /// # Errors
    /// [`StoreError::NoSpace`] if the store accepts no writes.
    pub async fn has_space(&self) -> Result<(), StoreError> {
        let key = self.path(&RecordKey::Status);
        let write = Write::Put { key: key.clone(), value: String::new(), lease: 0 };
        let txn = Txn { when: vec![Condition::Modified(key, -1)], then: vec![write], read: None };
        self.commit(&txn).await.map(drop)
    }
}
