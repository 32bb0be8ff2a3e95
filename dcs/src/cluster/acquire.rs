//! Acquires the free leader key and claims a timeline number for the new leader. Both are one
//! transaction, so that two leaders cannot create the same timeline.

use matriarch_config::NodeName;
use serde::{Deserialize, Serialize};

use crate::cluster::Dcs;
use crate::keys::RecordKey;
use crate::lease::{Leadership, StoreSession, leadership, put_leader};
use crate::records::{Leader, Revision, SyncState, Versioned};
use crate::store::{Condition, StoreError, Txn, Write};
use crate::{Moment, Timeline, json};

/// The timeline that a leader will create or already uses. No other node may create it. A node that
/// does not know the last claim is refused, because it could choose the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TimelineClaim {
    /// Mod revision of the last claim that we know; 0 if there is none.
    pub after: Revision,
    /// The claimed timeline: higher than all timelines that are known to be used or claimed.
    pub timeline: Timeline,
}

/// Result of an attempt to acquire the leader key.
#[derive(Debug)]
pub enum AcquireResult {
    /// We are the leader. Authority counts from this moment (see [`crate::authority`]).
    Won(Leadership, Moment),
    /// Another node is the leader. If it is our own name, the key has another lease: call
    /// [`Dcs::adopt`].
    HeldBy(NodeName),
    /// There is no leader, but there is a newer timeline claim. Read the view again.
    Late,
}

impl Dcs {
    /// Writes the leader key and claims a timeline. Guard: there is no leader, and no newer claim.
    /// If the answer is lost, the request is sent again. A key with our name and lease is ours
    /// (F02).
    ///
    /// # Errors
    /// [`StoreError::LeaseGone`] if the session expired: open a new one.
    /// [`StoreError::Unknown`] if no attempt was answered in time; you can try again.
    pub async fn acquire(
        &self,
        me: &NodeName,
        session: &StoreSession,
        claim: TimelineClaim,
    ) -> Result<AcquireResult, StoreError> {
        // Boxed here and below, because the futures are large.
        let sent = Box::pin(self.last_renewal(session)).await?;
        let key = self.path(&RecordKey::Leader);
        let txn = Txn {
            when: vec![Condition::Absent(key.clone()), self.unclaimed(claim)],
            then: vec![put_leader(&key, me, session), self.put_epoch(me), self.put_claim(me, claim)],
            read: Some(key),
        };
        Box::pin(self.acquire_by(&txn, me, session, sent)).await
    }

    /// Deletes the leader key of another node before its lease ends, and writes `sync` again if it
    /// is given. The old leader can then no longer change that record. Guard: the records are exactly
    /// those that we saw, and so is the revision of `config`, if it is given. Returns `false` otherwise.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown: read the records before you try again.
    pub async fn remove_leader(
        &self,
        leader: &Leader,
        sync: Option<&Versioned<SyncState>>,
        config: Option<crate::Revision>,
    ) -> Result<bool, StoreError> {
        let (key, sync_key) = (self.path(&RecordKey::Leader), self.path(&RecordKey::Sync));
        let mut txn = Txn {
            when: vec![
                Condition::Value(key.clone(), leader.name.to_string()),
                Condition::Created(key.clone(), leader.epoch.0),
                Condition::Modified(key.clone(), leader.revision.0),
            ],
            then: vec![Write::Delete(key)],
            read: None,
        };
        txn.when.extend(config.map(|seen| Condition::Modified(self.path(&RecordKey::Config), seen.0)));
        if let Some(sync) = sync {
            txn.when.push(Condition::Modified(sync_key.clone(), sync.revision.0));
            txn.then.push(Write::Put { key: sync_key, value: json::sync_text(&sync.value), lease: 0 });
        }
        Ok(self.commit(&txn).await?.held)
    }

    /// Returns when the session was last renewed. Renews it first if that was more than ttl/4 ago.
    pub(crate) async fn last_renewal(&self, session: &StoreSession) -> Result<Moment, StoreError> {
        let sent = session.renewed();
        if Moment::now().since(sent) > session.ttl() / 4 {
            // We are not the leader yet, so the renewal may take as long as the next request.
            self.renew_within(session, self.timeouts()).await
        } else {
            Ok(sent)
        }
    }

    /// Runs a transaction that writes the leader key. The key's value then shows the result.
    pub(crate) async fn acquire_by(
        &self,
        txn: &Txn,
        me: &NodeName,
        session: &StoreSession,
        sent: Moment,
    ) -> Result<AcquireResult, StoreError> {
        let Some(record) = self.commit_until_known(txn).await?.record else { return Ok(AcquireResult::Late) };
        Ok(match leadership(me, session, &record) {
            Some(won) => AcquireResult::Won(won, sent),
            None => AcquireResult::HeldBy(json::leader(&record).name),
        })
    }

    /// Claims another timeline while we stay leader. Guard: the leader key is ours, and there is no
    /// newer claim. Returns `false` otherwise. If the answer is lost, the request is sent again.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if no attempt was answered in time; you can try again.
    pub async fn claim(&self, leadership: &Leadership, claim: TimelineClaim) -> Result<bool, StoreError> {
        let put = self.put_claim(leadership.holder(), claim);
        let Write::Put { key, value, .. } = &put else { return Ok(false) };
        let (key, value) = (key.clone(), value.clone());
        let mut when = leadership.conditions(&self.path(&RecordKey::Leader));
        when.push(self.unclaimed(claim));
        let done = self.commit_until_known(&Txn { when, then: vec![put], read: Some(key) }).await?;
        Ok(done.held || done.record.is_some_and(|record| record.value == value))
    }

    /// Records the name of the new leader. This key remains when the leader key is deleted.
    pub(crate) fn put_epoch(&self, me: &NodeName) -> Write {
        Write::Put { key: self.path(&RecordKey::Epoch), value: me.to_string(), lease: 0 }
    }

    pub(super) fn put_claim(&self, me: &NodeName, claim: TimelineClaim) -> Write {
        let value = format!("{} {me}", claim.timeline.0);
        Write::Put { key: self.path(&RecordKey::Claim), value, lease: 0 }
    }

    pub(super) fn unclaimed(&self, claim: TimelineClaim) -> Condition {
        Condition::Modified(self.path(&RecordKey::Claim), claim.after.0)
    }
}
