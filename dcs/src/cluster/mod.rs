//! Reads and writes the cluster's records. Each function documents its guard: the condition under
//! which the store performs the write (as in Patroni).

pub(crate) mod acquire;
pub(crate) mod backup;
mod connect;
#[cfg(feature = "fakes")]
mod connect_fake;
pub(crate) mod lock;
mod namespace;
pub(crate) mod protection;
pub(crate) mod space_check;
pub(crate) mod upgrade;
pub(crate) mod watched_view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use matriarch_config::NodeName;
use serde_json::Value;
use tokio::sync::watch;

use crate::keys::{ClusterKeys, RecordKey};
use crate::lease::StoreSession;
use crate::records::{
    ClusterView, Epoch, Failover, HistoryRow, Initialize, Revision, StatusRecord, SyncState, Versioned,
};
use crate::store::backend::Backend;
use crate::store::retry::RetryDelays;
use crate::store::{Committed, Condition, Store as _, StoreError, StoreSnapshot, Timeouts, Txn, Write};
use crate::{Member, Moment, Operation, SystemId, WatchedView, json};

/// The records of one cluster in its store. Clones share the connection.
#[derive(Clone)]
pub struct Dcs(Arc<DcsInner>);

struct DcsInner {
    backend: Backend,
    keys: ClusterKeys,
    /// The timeout of requests, in milliseconds.
    time_limit: AtomicU64,
    seen: watch::Sender<WatchedView>,
}

/// Result of a write with a guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardedWrite {
    /// The record was written at this revision.
    Written(Revision),
    /// Refused, because the record had changed. A view older than this revision may not show the
    /// change.
    Refused(Revision),
}

impl Dcs {
    pub(crate) fn over(backend: Backend, keys: ClusterKeys, time_limit: Duration) -> Self {
        let seen = watch::Sender::new(WatchedView::default());
        let dcs = Self(Arc::new(DcsInner { backend, keys, time_limit: AtomicU64::new(0), seen }));
        dcs.set_timeout(time_limit);
        dcs
    }

    /// Sets the timeout of all requests except renewals (`retry_timeout`).
    pub fn set_timeout(&self, time_limit: Duration) {
        self.0.time_limit.store(u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The keys of this cluster.
    #[must_use]
    pub fn keys(&self) -> &ClusterKeys {
        &self.0.keys
    }

    /// Reads all records at one revision. The read is linearizable.
    ///
    /// # Errors
    /// Never [`StoreError::Unknown`].
    pub async fn load(&self) -> Result<ClusterView, StoreError> {
        Ok(self.read_all().await?.0)
    }

    /// Reads all records. Returns them parsed and raw.
    pub(crate) async fn read_all(&self) -> Result<(ClusterView, StoreSnapshot), StoreError> {
        let sent = Moment::now();
        let snapshot = self.backend().load(&self.0.keys.prefix(), self.timeouts()).await?;
        self.note_answer(sent);
        Ok((json::view(&self.0.keys, &snapshot.records, snapshot.revision), snapshot))
    }

    /// Reserves the bootstrap for this node: writes an empty `initialize` key. Guard: the key does
    /// not exist. The same transaction writes our name to `matriarch/bootstrap`. So we recognise
    /// our key if the answer was lost (Patroni #527), or if this node failed during the bootstrap.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if no attempt was answered in time; you can try again.
    pub async fn claim_initialize(&self, me: &NodeName) -> Result<bool, StoreError> {
        let (initialize, claim) = (self.path(&RecordKey::Initialize), self.path(&RecordKey::Bootstrap));
        let txn = Txn {
            when: vec![Condition::Absent(initialize.clone())],
            then: vec![put(initialize.clone(), String::new()), put(claim.clone(), me.to_string())],
            read: None,
        };
        if self.commit_until_known(&txn).await?.held {
            return Ok(true);
        }
        let ours = Txn {
            when: vec![
                Condition::Value(initialize, String::new()),
                Condition::Value(claim.clone(), me.to_string()),
            ],
            then: Vec::new(),
            read: Some(claim),
        };
        Ok(self.commit(&ours).await?.held)
    }

    /// Writes the system identifier. Guard: the key is absent, empty, damaged or already equal.
    /// Returns `false` if it has another identifier, which is never overwritten.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn write_initialize(&self, id: SystemId) -> Result<bool, StoreError> {
        let key = self.path(&RecordKey::Initialize);
        loop {
            let read = Txn { read: Some(key.clone()), ..Txn::default() };
            let found = self.commit(&read).await?.record;
            match found.as_ref().map_or(Initialize::Absent, |record| json::initialize(&record.value)) {
                Initialize::Done(other) => return Ok(other == id),
                Initialize::Absent | Initialize::Running | Initialize::Invalid => {}
            }
            let txn = Txn {
                when: vec![Condition::Modified(key.clone(), found.map_or(0, |record| record.modified))],
                then: vec![put(key.clone(), id.to_string()), Write::Delete(self.path(&RecordKey::Bootstrap))],
                read: None,
            };
            if self.commit(&txn).await?.held {
                return Ok(true);
            }
        }
    }

    /// Deletes our `initialize` key after a failed bootstrap. Guard: it is still empty and ours.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn delete_initialize(&self, me: &NodeName) -> Result<bool, StoreError> {
        let (initialize, claim) = (self.path(&RecordKey::Initialize), self.path(&RecordKey::Bootstrap));
        let txn = Txn {
            when: vec![
                Condition::Value(initialize.clone(), String::new()),
                Condition::Value(claim.clone(), me.to_string()),
            ],
            then: vec![Write::Delete(initialize), Write::Delete(claim)],
            read: None,
        };
        Ok(self.commit(&txn).await?.held)
    }

    /// Writes the dynamic configuration. Guard: its mod revision is `guard`; with `None`, it does
    /// not exist.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown: read the record before you try again.
    pub async fn write_config(&self, value: &Value, guard: Option<Revision>) -> Result<bool, StoreError> {
        let guard = guard.unwrap_or(Revision(0));
        Ok(self.guarded_put(&RecordKey::Config, value.to_string(), guard).await?.is_some())
    }

    /// Writes several records together. Guard: each record of `guards` has that mod revision (0: absent).
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown: read the records before you try again.
    pub async fn write_records(
        &self,
        guards: &[(RecordKey, Revision)],
        records: Vec<(RecordKey, String)>,
    ) -> Result<GuardedWrite, StoreError> {
        let when = guards.iter().map(|(key, guard)| Condition::Modified(self.path(key), guard.0)).collect();
        let then = records.into_iter().map(|(key, value)| put(self.path(&key), value)).collect();
        let done = self.commit(&Txn { when, then, read: None }).await?;
        Ok(if done.held {
            GuardedWrite::Written(done.revision)
        } else {
            GuardedWrite::Refused(done.revision)
        })
    }

    /// Writes our member record under the session's lease. No guard, because only this node writes
    /// it.
    ///
    /// # Errors
    /// [`StoreError::LeaseGone`] if the session expired.
    /// [`StoreError::Unknown`] if the result is unknown.
    pub async fn write_member(
        &self,
        me: &NodeName,
        member: &Member,
        session: &StoreSession,
    ) -> Result<(), StoreError> {
        self.plain_put(&RecordKey::Member(me.clone()), json::member_text(member), session.lease()).await
    }

    /// Notes that a member was removed on purpose, with its address in the embedded store or an empty text. `None` lets
    /// it join again, with a new key. No guard.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn set_removed(&self, name: &NodeName, store_address: Option<&str>) -> Result<(), StoreError> {
        let key = self.path(&RecordKey::Removed(name.clone()));
        let then = match store_address {
            Some(address) => vec![put(key, address.to_owned())],
            None => vec![Write::Delete(key), Write::Delete(self.path(&RecordKey::MemberKey(name.clone())))],
        };
        self.commit(&Txn { then, ..Txn::default() }).await.map(drop)
    }

    /// Writes the leader's position and slots. No guard, because only the leader writes them.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown.
    pub async fn write_status(&self, status: &StatusRecord) -> Result<(), StoreError> {
        self.plain_put(&RecordKey::Status, json::status_text(status), 0).await
    }

    /// Writes the timeline history. Guard: the leader key has this epoch, so that an old leader
    /// cannot write it. Returns `false` otherwise.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown.
    pub async fn write_history(&self, rows: &[HistoryRow], epoch: Epoch) -> Result<bool, StoreError> {
        let txn = Txn {
            when: vec![Condition::Created(self.path(&RecordKey::Leader), epoch.0)],
            then: vec![put(self.path(&RecordKey::History), json::history_text(rows))],
            read: None,
        };
        Ok(self.commit(&txn).await?.held)
    }

    /// Reads a record that the view does not have. `None` if there is no such record. The read is linearizable.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn read_record(&self, record_key: &RecordKey) -> Result<Option<String>, StoreError> {
        Ok(self.read_versioned(record_key).await?.map(|record| record.value))
    }

    /// Like [`Self::read_record`], with the mod revision.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn read_versioned(
        &self,
        record_key: &RecordKey,
    ) -> Result<Option<Versioned<String>>, StoreError> {
        let read = Txn { read: Some(self.path(record_key)), ..Txn::default() };
        let record = self.commit(&read).await?.record;
        Ok(record.map(|record| Versioned { value: record.value, revision: Revision(record.modified) }))
    }

    /// Writes a record about the backups of Postgres. Guard: the leader key has this epoch, so that an
    /// old leader cannot write it. Returns `false` otherwise.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn write_backup_record(
        &self,
        record_key: &RecordKey,
        value: String,
        epoch: Epoch,
    ) -> Result<bool, StoreError> {
        let txn = Txn {
            when: vec![Condition::Created(self.path(&RecordKey::Leader), epoch.0)],
            then: vec![put(self.path(record_key), value)],
            read: None,
        };
        Ok(self.commit(&txn).await?.held)
    }

    /// Writes the members that the leader asks while the store is down. A majority of `voters` is
    /// enough; if there are none, all members must agree. Guards: the leader key has this epoch, and
    /// the record has mod revision `guard` (0: absent). Returns `false` otherwise.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown.
    pub async fn write_failsafe(
        &self,
        members: &BTreeMap<NodeName, String>,
        voters: &BTreeSet<NodeName>,
        epoch: Epoch,
        guard: Revision,
    ) -> Result<bool, StoreError> {
        let key = self.path(&RecordKey::Failsafe);
        let votes = self.path(&RecordKey::Voters);
        let votes = match voters.is_empty() {
            true => Write::Delete(votes),
            false => put(votes, json::voters_text(voters)),
        };
        let txn = Txn {
            when: vec![
                Condition::Created(self.path(&RecordKey::Leader), epoch.0),
                Condition::Modified(key.clone(), guard.0),
            ],
            then: vec![put(key, json::failsafe_text(members)), votes],
            read: None,
        };
        Ok(self.commit(&txn).await?.held)
    }

    /// Requests a switchover or failover. Guard: the record has mod revision `guard`; no guard with
    /// `None`.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown.
    pub async fn write_failover(
        &self,
        request: &Failover,
        guard: Option<Revision>,
    ) -> Result<bool, StoreError> {
        self.put_failover(json::failover_text(Some(request)), guard).await
    }

    /// Deletes the request for a switchover or failover by writing `{}`. Guard as in
    /// [`Dcs::write_failover`].
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn clear_failover(&self, guard: Option<Revision>) -> Result<bool, StoreError> {
        self.put_failover(json::failover_text(None), guard).await
    }

    async fn put_failover(&self, value: String, guard: Option<Revision>) -> Result<bool, StoreError> {
        match guard {
            Some(guard) => Ok(self.guarded_put(&RecordKey::Failover, value, guard).await?.is_some()),
            None => self.plain_put(&RecordKey::Failover, value, 0).await.map(|()| true),
        }
    }

    /// Writes the operation, and with it the request for a switchover, if there is one. Guard: the
    /// record has mod revision `guard` (0: absent). Returns `false` otherwise.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn write_operation(
        &self,
        operation: &Operation,
        guard: Revision,
        switchover: Option<&Failover>,
    ) -> Result<bool, StoreError> {
        Ok(self.commit(&self.operation_txn(operation, guard, switchover)).await?.held)
    }

    fn operation_txn(&self, operation: &Operation, guard: Revision, switchover: Option<&Failover>) -> Txn {
        let key = self.path(&RecordKey::Operation);
        let when = vec![Condition::Modified(key.clone(), guard.0)];
        let mut then = vec![put(key, operation.text())];
        then.extend(
            switchover
                .map(|request| put(self.path(&RecordKey::Failover), json::failover_text(Some(request)))),
        );
        Txn { when, then, read: None }
    }

    /// Writes the synchronous standbys. Guard: the record has mod revision `guard`; with `None`, it
    /// does not exist. After [`GuardedWrite::Refused`], read the record again.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown: read the record before you try again.
    pub async fn write_sync(
        &self,
        sync: &SyncState,
        guard: Option<Revision>,
    ) -> Result<GuardedWrite, StoreError> {
        let value = json::sync_text(sync);
        self.guarded(&RecordKey::Sync, guard.unwrap_or(Revision(0)), |key| put(key, value)).await
    }

    /// Deletes the record of the synchronous standbys. Guard: it has mod revision `guard`.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown: read the record before you try again.
    pub async fn delete_sync(&self, guard: Revision) -> Result<GuardedWrite, StoreError> {
        self.guarded(&RecordKey::Sync, guard, Write::Delete).await
    }

    /// Deletes all records of the cluster (`remove`). No guard.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn remove_cluster(&self) -> Result<(), StoreError> {
        let txn = Txn { then: vec![Write::DeleteAll(self.0.keys.prefix())], ..Txn::default() };
        self.commit(&txn).await.map(drop)
    }

    pub(crate) async fn plain_put(
        &self,
        record_key: &RecordKey,
        value: String,
        lease: i64,
    ) -> Result<(), StoreError> {
        let then = vec![Write::Put { key: self.path(record_key), value, lease }];
        self.commit(&Txn { then, ..Txn::default() }).await.map(drop)
    }

    async fn guarded_put(
        &self,
        record_key: &RecordKey,
        value: String,
        guard: Revision,
    ) -> Result<Option<Revision>, StoreError> {
        Ok(match self.guarded(record_key, guard, |key| put(key, value)).await? {
            GuardedWrite::Written(revision) => Some(revision),
            GuardedWrite::Refused(_) => None,
        })
    }

    async fn guarded(
        &self,
        record_key: &RecordKey,
        guard: Revision,
        write: impl FnOnce(String) -> Write,
    ) -> Result<GuardedWrite, StoreError> {
        let key = self.path(record_key);
        let when = vec![Condition::Modified(key.clone(), guard.0)];
        let done = self.commit(&Txn { when, then: vec![write(key)], read: None }).await?;
        Ok(if done.held {
            GuardedWrite::Written(done.revision)
        } else {
            GuardedWrite::Refused(done.revision)
        })
    }

    /// Runs a transaction once, and notes when the store answered.
    pub(crate) async fn commit(&self, txn: &Txn) -> Result<Committed, StoreError> {
        self.commit_within(txn, self.timeouts()).await
    }

    pub(crate) async fn commit_within(
        &self,
        txn: &Txn,
        time_limit: Timeouts,
    ) -> Result<Committed, StoreError> {
        let sent = Moment::now();
        let done = Box::pin(self.backend().commit(txn, time_limit)).await;
        if matches!(done, Ok(_) | Err(StoreError::Refused(_) | StoreError::LeaseGone | StoreError::NoSpace)) {
            self.note_answer(sent);
        }
        done
    }

    /// Repeats a transaction until its result is known or the timeout ends. Use it only if success
    /// makes its own conditions false, so that it runs at most once. The caller must check whose
    /// write succeeded.
    pub(crate) async fn commit_until_known(&self, txn: &Txn) -> Result<Committed, StoreError> {
        let end = Moment::now() + self.timeouts().total;
        let mut pauses = RetryDelays::new(Duration::from_millis(20), Duration::from_millis(500));
        let mut may_have_run = false;
        loop {
            let left = Moment::now().until(end);
            match self.commit_within(txn, Timeouts::within(left)).await {
                Err(StoreError::Unknown(why)) => {
                    let pause = pauses.next();
                    if Moment::now().until(end) <= pause {
                        return Err(StoreError::Unknown(why));
                    }
                    may_have_run = true;
                    tokio::time::sleep(pause).await;
                }
                Err(error) if may_have_run => return Err(error.after_unknown()),
                known => return known,
            }
        }
    }

    pub(crate) fn path(&self, record_key: &RecordKey) -> String {
        self.0.keys.path(record_key)
    }

    pub(crate) fn backend(&self) -> &Backend {
        &self.0.backend
    }

    pub(crate) fn seen(&self) -> &watch::Sender<WatchedView> {
        &self.0.seen
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        Timeouts::within(Duration::from_millis(self.0.time_limit.load(Ordering::Relaxed)))
    }

    /// Notes that the store answered a request sent at `sent`, without notifying the watchers.
    pub(crate) fn note_answer(&self, sent: Moment) {
        self.0.seen.send_if_modified(|seen| {
            seen.reached = seen.reached.max(sent);
            false
        });
    }
}

fn put(key: String, value: String) -> Write {
    Write::Put { key, value, lease: 0 }
}
