//! Leader lease: opens and renews sessions, proves that we still hold the leader key, releases it.
//! [`Dcs::acquire`] takes a free key. Authority is renewed only if the lease was renewed and the
//! key proved ours. It counts from the moment before both requests were sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use matriarch_config::NodeName;

use crate::cluster::Dcs;
use crate::keys::RecordKey;
use crate::records::{Epoch, Revision, StatusRecord};
use crate::store::backend::Backend;
use crate::store::raft::RaftStore;
use crate::store::{Condition, Record, Store as _, StoreError, Timeouts, Txn, Write};
use crate::{Moment, json};

/// The embedded store gets at least this time for a renewal, or 40 % of a short `ttl`.
const EMBEDDED_RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);

/// A lease in the store for our member record and the leader key. It expires unless it is renewed.
/// Clones share the lease.
#[derive(Debug, Clone)]
pub struct StoreSession(Arc<SessionLease>);

#[derive(Debug)]
struct SessionLease {
    id: i64,
    ttl: Duration,
    /// When the last renewal that succeeded was sent.
    renewed: AtomicU64,
}

impl StoreSession {
    /// Minimum time between the start of a failed renewal and the next attempt.
    pub const RETRY_DELAY: Duration = Duration::from_millis(200);

    /// The store's id of the lease.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.0.id
    }

    /// Duration of the lease: the requested ttl, or less if the store granted less.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.0.ttl
    }

    /// When the last successful renewal was sent.
    #[must_use]
    pub fn renewed(&self) -> Moment {
        Moment(self.0.renewed.load(Ordering::Acquire))
    }

    /// The time after which a renewal is late: ttl/10, at least 0.2 s.
    #[must_use]
    pub fn retry_interval(&self) -> Duration {
        (self.0.ttl / 10).max(Duration::from_millis(200))
    }

    /// Pause after a renewal that succeeded at the first attempt: twice [`StoreSession::retry_interval`].
    #[must_use]
    pub fn renewal_interval(&self) -> Duration {
        self.retry_interval() * 2
    }

    /// Pause between two renewals of a member that does not lead: ttl/3.
    #[must_use]
    pub fn replica_interval(&self) -> Duration {
        self.0.ttl / 3
    }
}

/// The leader key as we last wrote it. It does not prove that we still hold the key; see
/// [`Dcs::prove`]. Not `Clone`, so that only one owner can release it.
#[derive(Debug)]
pub struct Leadership {
    me: NodeName,
    epoch: Epoch,
    revision: Revision,
    lease: i64,
}

impl Leadership {
    /// The epoch: the create revision of the leader key.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The mod revision of the leader key as we wrote it.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The lease that the leader key is attached to.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.lease
    }

    pub(crate) fn holder(&self) -> &NodeName {
        &self.me
    }

    /// True if the key is attached to this session's lease. If not, call [`Dcs::adopt`].
    #[must_use]
    pub fn is_under(&self, session: &StoreSession) -> bool {
        self.lease == session.lease()
    }

    /// Conditions of a transaction: the leader key has not changed since we wrote it.
    pub(crate) fn conditions(&self, key: &str) -> Vec<Condition> {
        vec![
            Condition::Created(key.to_owned(), self.epoch.0),
            Condition::Modified(key.to_owned(), self.revision.0),
            Condition::Lease(key.to_owned(), self.lease),
        ]
    }
}

/// Result of [`Dcs::adopt`].
#[derive(Debug)]
pub enum AdoptResult {
    /// The key is attached to the new session and keeps its epoch. Authority counts from this
    /// moment.
    Won(Leadership, Moment),
    /// Another node holds the leader key.
    HeldBy(NodeName),
    /// The leader key does not exist.
    Vacant,
}

/// Proof that we held the leader key at some time after `sent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseProof {
    /// The moment before the request was sent. A proof does not renew the lease, so it does not
    /// extend authority.
    pub sent: Moment,
}

/// Why a renewal or a proof failed.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    /// We no longer hold the leader key. Authority ends now.
    #[error("the leader key is no longer ours: {}", match holder { Some(name) => format!("{name} holds it"), None => "it is gone".to_owned() })]
    Lost {
        /// The current holder, if there is one. It is our own name if the key was written again.
        holder: Option<NodeName>,
    },
    /// The lease expired, and the leader key with it. Authority ends now.
    #[error("our lease is gone from the store, and the leader key with it")]
    LeaseGone,
    /// The store did not answer in time or refused. Authority continues until its deadline.
    #[error("the leader lease could not be renewed")]
    Store(#[source] StoreError),
}

impl From<StoreError> for RenewError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::LeaseGone => Self::LeaseGone,
            other => Self::Store(other),
        }
    }
}

impl Dcs {
    /// Opens a session with the given `ttl` (etcd: whole seconds, at least 1.5 election timeouts).
    ///
    /// # Errors
    /// Never [`StoreError::Unknown`]: if the answer is lost, the new lease expires unused.
    pub async fn open_session(&self, ttl: Duration) -> Result<StoreSession, StoreError> {
        let sent = Moment::now();
        let grant = self.backend().open_lease(ttl, self.timeouts()).await?;
        self.note_answer(sent);
        let renewed = AtomicU64::new(sent.0);
        Ok(StoreSession(Arc::new(SessionLease { id: grant.lease, ttl: grant.ttl.min(ttl), renewed })))
    }

    /// The timeout of one attempt to renew a session.
    ///
    /// With etcd, a late attempt ends, so that the next one can ask another server. The embedded store repeats a
    /// request by itself. There a short timeout would only throw away the answers of a slow network.
    fn renewal_timeout(&self, session: &StoreSession) -> Timeouts {
        let least = if self.backend().raft().is_ok() { EMBEDDED_RENEWAL_TIMEOUT } else { Duration::ZERO };
        Timeouts::once(session.retry_interval().max(least.min(session.ttl() * 2 / 5)))
    }

    /// Renews a session in one attempt. Returns the moment before it was sent.
    ///
    /// # Errors
    /// [`StoreError::LeaseGone`] if the lease has expired. After any other error, it is not known
    /// whether the lease was renewed.
    pub async fn renew_session(&self, session: &StoreSession) -> Result<Moment, StoreError> {
        self.renew_within(session, self.renewal_timeout(session)).await
    }

    pub(crate) async fn renew_within(
        &self,
        session: &StoreSession,
        time_limit: Timeouts,
    ) -> Result<Moment, StoreError> {
        let sent = Moment::now();
        self.backend().keep_lease(session.lease(), time_limit).await?;
        Ok(self.note_renewal(session, sent))
    }

    fn note_renewal(&self, session: &StoreSession, sent: Moment) -> Moment {
        self.note_answer(sent);
        session.0.renewed.fetch_max(sent.0, Ordering::AcqRel);
        sent
    }

    /// Revokes the lease of a session. Our member record and the leader key under it are deleted.
    ///
    /// # Errors
    /// Any error: the lease then expires after its ttl.
    pub async fn close_session(&self, session: StoreSession) -> Result<(), StoreError> {
        self.backend().close_lease(session.lease(), self.timeouts()).await
    }

    /// Takes over a leader key with our name that an earlier session or daemon process left (P006).
    /// Writes it again under this session; the epoch stays. Guard: value and mod revision are those
    /// just read.
    ///
    /// # Errors
    /// [`StoreError::LeaseGone`] if the session expired: open a new one.
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn adopt(&self, me: &NodeName, session: &StoreSession) -> Result<AdoptResult, StoreError> {
        let sent = self.renew_within(session, self.timeouts()).await?;
        let key = self.path(&RecordKey::Leader);
        let mut found = self.commit(&Txn { read: Some(key.clone()), ..Txn::default() }).await?.record;
        loop {
            let Some(record) = found else { return Ok(AdoptResult::Vacant) };
            if let Some(won) = leadership(me, session, &record) {
                return Ok(AdoptResult::Won(won, sent));
            }
            if record.value != me.as_str() {
                return Ok(AdoptResult::HeldBy(json::leader(&record).name));
            }
            let txn = Txn {
                when: vec![
                    Condition::Value(key.clone(), me.to_string()),
                    Condition::Modified(key.clone(), record.modified),
                ],
                then: vec![put_leader(&key, me, session)],
                read: Some(key.clone()),
            };
            found = self.commit_until_known(&txn).await?.record;
        }
    }

    /// Asks the store if the leader key is exactly as we wrote it: same create revision, mod
    /// revision and lease. The read is linearizable.
    ///
    /// # Errors
    /// [`RenewError::Lost`] if it is not.
    pub async fn prove(&self, leadership: &Leadership) -> Result<LeaseProof, RenewError> {
        self.prove_within(leadership, self.timeouts()).await
    }

    /// Asks the store in one attempt if the leader key of this epoch still exists. The read is linearizable.
    ///
    /// # Errors
    /// If the store does not answer within `time_limit`.
    pub async fn has_leader_of(&self, epoch: Epoch, time_limit: Duration) -> Result<bool, StoreError> {
        let txn = Txn { read: Some(self.path(&RecordKey::Leader)), ..Txn::default() };
        let found = self.commit_within(&txn, Timeouts::once(time_limit)).await?.record;
        Ok(found.is_some_and(|key| key.created == epoch.0))
    }

    /// Returns the transaction that compares the leader key with our last write.
    fn proof(&self, leadership: &Leadership) -> Txn {
        let key = self.path(&RecordKey::Leader);
        // The read makes the transaction linearizable. Without it, an etcd member answers from its
        // own, possibly old, state.
        Txn { when: leadership.conditions(&key), then: Vec::new(), read: Some(key) }
    }

    async fn prove_within(
        &self,
        leadership: &Leadership,
        time_limit: Timeouts,
    ) -> Result<LeaseProof, RenewError> {
        let sent = Moment::now();
        let answer = self.commit_within(&self.proof(leadership), time_limit).await?;
        if answer.held {
            return Ok(LeaseProof { sent });
        }
        Err(RenewError::Lost { holder: answer.record.map(|record| json::leader(&record).name) })
    }

    /// Renews the session and proves that we hold the leader key, in parallel. Each is one attempt.
    /// Returns the moment before both were sent: authority counts from it.
    ///
    /// # Errors
    /// [`RenewError::Lost`] and [`RenewError::LeaseGone`] end authority now. After
    /// [`RenewError::Store`], authority continues until its deadline.
    pub async fn renew(&self, session: &StoreSession, leadership: &Leadership) -> Result<Moment, RenewError> {
        // A member of the embedded store does both with one answer of a majority, which saves CPU time on each host.
        if let Backend::Raft(store @ RaftStore::Local(_)) = self.backend() {
            let (sent, time_limit) = (Moment::now(), self.renewal_timeout(session));
            match Box::pin(store.renew(session.lease(), self.proof(leadership), time_limit)).await {
                Ok(answer) if answer.held => return Ok(self.note_renewal(session, sent)),
                // The two requests below find out what has happened.
                Ok(_) | Err(StoreError::LeaseGone) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // Boxed, because the two futures are large.
        let renewal = Box::pin(self.renew_session(session));
        let proof = Box::pin(self.prove_within(leadership, self.renewal_timeout(session)));
        let (renewal, proof) = tokio::join!(biased; renewal, proof);
        combine(renewal, proof)
    }

    /// Deletes the leader key. Guard: it has our name and epoch (P007). Returns `false` if it was
    /// not ours any more. If the answer is lost, the request is sent again.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if no attempt was answered in time. The key then expires with its
    /// lease.
    pub async fn release(&self, leadership: Leadership) -> Result<bool, StoreError> {
        self.release_with(leadership, Vec::new()).await
    }

    /// Writes the last status and deletes the leader key in one transaction. The guard of
    /// [`Dcs::release`] protects both, so that we cannot overwrite the status of a new leader.
    ///
    /// # Errors
    /// As [`Dcs::release`].
    pub async fn write_status_and_release(
        &self,
        status: &StatusRecord,
        leadership: Leadership,
    ) -> Result<bool, StoreError> {
        let value = json::status_text(status);
        self.release_with(
            leadership,
            vec![Write::Put { key: self.path(&RecordKey::Status), value, lease: 0 }],
        )
        .await
    }

    // Takes the leadership by value, so that it cannot be renewed after the release.
    #[allow(clippy::needless_pass_by_value)]
    async fn release_with(&self, leadership: Leadership, mut then: Vec<Write>) -> Result<bool, StoreError> {
        let key = self.path(&RecordKey::Leader);
        then.push(Write::Delete(key.clone()));
        // Delete the voters too: this leader has stopped, so the next one needs no votes against it.
        // Keep them if the key was written again, because another node may have written it for us.
        if leadership.revision().0 == leadership.epoch().0 {
            then.push(Write::Delete(self.path(&RecordKey::Voters)));
        }
        let txn = Txn {
            when: vec![
                Condition::Value(key.clone(), leadership.me.to_string()),
                Condition::Created(key.clone(), leadership.epoch.0),
            ],
            then,
            read: None,
        };
        let first = self.commit(&txn).await;
        if let Err(StoreError::Unknown(_)) = &first {
            // Our name and epoch can never return to the key. If the condition fails now, the key
            // was already released or expired.
            return self.commit_until_known(&txn).await.map(|_| true).map_err(StoreError::after_unknown);
        }
        first.map(|done| done.held)
    }
}

/// Combines the answers to a renewal and to its proof.
fn combine(
    renewal: Result<Moment, StoreError>,
    proof: Result<LeaseProof, RenewError>,
) -> Result<Moment, RenewError> {
    match (renewal, proof) {
        // The key ends with its lease. If it is still there, try again: some versions of etcd do not find a
        // lease while their leader is behind. This does not extend authority.
        (Err(StoreError::LeaseGone), Ok(_)) => {
            let why = "it cannot find our lease, but it still has our leader key".to_owned();
            Err(RenewError::Store(StoreError::Refused(why)))
        }
        // Another leader also ends failsafe mode, so the caller must know of it.
        (_, Err(error @ RenewError::Lost { holder: Some(_) })) => Err(error),
        (Err(StoreError::LeaseGone), _) => Err(RenewError::LeaseGone),
        (_, Err(error @ RenewError::Lost { .. })) => Err(error),
        (Err(error), _) => Err(error.into()),
        (Ok(_), Err(error)) => Err(error),
        (Ok(sent), Ok(proof)) => Ok(sent.min(proof.sent)),
    }
}

pub(crate) fn put_leader(key: &str, me: &NodeName, session: &StoreSession) -> Write {
    Write::Put { key: key.to_owned(), value: me.to_string(), lease: session.lease() }
}

/// Returns the leadership if the leader key has our name and our lease.
pub(crate) fn leadership(me: &NodeName, session: &StoreSession, record: &Record) -> Option<Leadership> {
    let ours = record.value == me.as_str() && record.lease == session.lease();
    ours.then(|| Leadership {
        me: me.clone(),
        epoch: Epoch(record.created),
        revision: Revision(record.modified),
        lease: record.lease,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease_time::ETCD_CLOCK;

    /// Counts the renewal attempts before the soft deadline, if the store stops answering right
    /// after a renewal. Each attempt runs into its timeout.
    fn attempts(ttl: u64) -> usize {
        let ttl = Duration::from_secs(ttl);
        let session = StoreSession(Arc::new(SessionLease { id: 1, ttl, renewed: AtomicU64::new(0) }));
        let soft = crate::authority(ttl, Moment(0), ETCD_CLOCK).soft;
        let end = |number: u32| Moment(0) + session.renewal_interval() + session.retry_interval() * number;
        (1..).take_while(|number| end(*number) <= soft).count()
    }

    #[test]
    fn a_calm_renewal_leaves_time_for_many_attempts() {
        assert_eq!([2, 3, 5, 10, 30].map(attempts), [4, 4, 5, 5, 6]);
    }

    #[test]
    fn a_lease_is_gone_only_without_its_key() {
        let (proof, lost) = (LeaseProof { sent: Moment(5) }, RenewError::Lost { holder: None });
        assert!(matches!(combine(Ok(Moment(7)), Ok(proof)), Ok(Moment(5))));
        assert!(matches!(combine(Err(StoreError::LeaseGone), Ok(proof)), Err(RenewError::Store(_))));
        assert!(matches!(combine(Err(StoreError::LeaseGone), Err(lost)), Err(RenewError::LeaseGone)));
        let taken = RenewError::Lost { holder: NodeName::new("n2").ok() };
        assert!(matches!(combine(Err(StoreError::LeaseGone), Err(taken)), Err(RenewError::Lost { .. })));
    }
}
