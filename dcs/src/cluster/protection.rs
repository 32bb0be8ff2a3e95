//! Records for security: the last line of each node's audit log, the temporary switch that disables
//! the protection, and the secret and the keys with which members authenticate to each other.

use std::time::Duration;

use matriarch_config::{NodeName, Secret};

use crate::cluster::Dcs;
use crate::keys::RecordKey;
use crate::records::PublishedKey;
use crate::store::{Condition, StoreError, Txn, Write};

impl Dcs {
    /// Writes number and hash of the last line of our audit log. Missing lines are then detected.
    /// No guard, because only this node writes it.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown.
    pub async fn write_audit(&self, me: &NodeName, head: &str) -> Result<(), StoreError> {
        self.plain_put(&RecordKey::Audit(me.clone()), head.to_owned(), 0).await
    }

    /// Disables the protection of the records for `span`. The store ends this time itself, even if
    /// nodes fail.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown.
    pub async fn unprotect(&self, who: &str, span: Duration) -> Result<(), StoreError> {
        let lease = self.open_session(span).await?.lease();
        self.plain_put(&RecordKey::Unprotected, who.to_owned(), lease).await
    }

    /// Writes the members' secret. Guard: there is none yet. Returns `false` if another member was
    /// faster.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown. The next view shows it.
    pub async fn write_secret(&self, secret: &Secret) -> Result<bool, StoreError> {
        let key = self.path(&RecordKey::Secret);
        let write = Write::Put { key: key.clone(), value: secret.reveal().to_owned(), lease: 0 };
        let txn = Txn { when: vec![Condition::Absent(key)], then: vec![write], read: None };
        Ok(self.commit(&txn).await?.held)
    }

    /// Publishes the key of this member. Guard: it was not removed.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn write_member_key(&self, me: &NodeName, key: &PublishedKey) -> Result<(), StoreError> {
        let value = serde_json::json!(key).to_string();
        let write = Write::Put { key: self.path(&RecordKey::MemberKey(me.clone())), value, lease: 0 };
        let when = vec![Condition::Absent(self.path(&RecordKey::Removed(me.clone())))];
        self.commit(&Txn { when, then: vec![write], read: None }).await.map(drop)
    }

    /// Replaces the members' secret. No guard: of two new secrets, either is good. All members use
    /// it as soon as they see it.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn replace_secret(&self, secret: &Secret) -> Result<(), StoreError> {
        self.plain_put(&RecordKey::Secret, secret.reveal().to_owned(), 0).await
    }
}
