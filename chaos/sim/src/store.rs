//! A simulated store: Patroni's records at one revision, and sessions that expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::{ClusterConfig, FailoverSettings, NodeName};
use matriarch_dcs::{
    ClaimRecord, ClusterView, Epoch, Failover, FailsafeRecords, HistoryRow, Initialize, LastRestore, Leader,
    Member, Moment, Operation, ProtectionRecords, Revision, StatusRecord, SyncState, SystemId, Timeline,
    TimelineClaim, Versioned,
};

/// The records, and the sessions to which some of them belong.
#[derive(Debug, Clone, Default)]
pub struct SimStore {
    /// True if the store answers.
    pub up: bool,
    /// Faults that a script has set for the store.
    pub faults: StoreFaults,
    pub revision: i64,
    /// The records of the cluster.
    pub records: SimRecords,
    /// All system identifiers written to `initialize` since the store was last empty.
    pub identities: Vec<SystemId>,
    pub settings: Arc<ClusterConfig>,
    /// True if the sync record comes from an old backup. The members do not rely on it.
    pub sync_is_old: bool,
    /// True if a backup was restored at any time.
    pub was_restored: bool,
    /// The sessions and their leases.
    pub leases: SimSessions,
    snapshot: Option<Arc<ClusterView>>,
    /// A backup.
    saved: Option<Box<SimStore>>,
}

/// Faults that a script has set for the store.
#[derive(Debug, Clone, Default)]
pub struct StoreFaults {
    /// When it returns by itself.
    pub back: Option<Moment>,
    /// True if it has no free space: it accepts no writes and no new sessions.
    pub full: bool,
    /// Speed error of its clock in thousandths; positive is too fast.
    pub fast: i64,
    /// Maximum additional delay in milliseconds.
    pub slow: u64,
    /// Additional delay of watch events.
    pub watch_delay: Duration,
    /// A write of the sync record on its way to the store: when it arrives, and what it replaces.
    pub delayed: Option<(Moment, SyncState, Option<Revision>)>,
    /// True if the next write of the sync record gets no answer.
    pub mutes_write: bool,
    /// Set if the next write of the sync record gets no answer, and arrives after this time.
    pub delays_write: Option<Duration>,
}

/// The records of the cluster.
#[derive(Debug, Clone, Default)]
pub struct SimRecords {
    pub leader: Option<Leader>,
    pub initialize: Initialize,
    /// The node that claimed `initialize`.
    pub claim: Option<NodeName>,
    pub config: Option<Revision>,
    pub members: BTreeMap<NodeName, (Member, i64)>,
    pub status: StatusRecord,
    pub failover: Option<Versioned<Failover>>,
    pub sync: Option<Versioned<SyncState>>,
    pub history: Option<Vec<HistoryRow>>,
    pub failsafe: Option<BTreeMap<NodeName, String>>,
    /// Revision of the last write to that record.
    pub failsafe_at: Revision,
    /// Members of which a majority is enough for a leader without the store.
    pub voters: BTreeSet<NodeName>,
    /// The last epoch.
    pub epoch: Option<Epoch>,
    /// The last claimed timeline, and the revision of the claim.
    pub claimed: (Revision, Timeline),
    pub removed: BTreeMap<NodeName, String>,
    /// The last restore of the cluster.
    pub last_restore: Option<LastRestore>,
    pub upgrade: Option<matriarch_dcs::MajorUpgrade>,
    pub operation: Option<Versioned<Operation>>,
    pub overwrite_lock: matriarch_dcs::OverwriteLock,
}

/// The sessions and their leases.
#[derive(Debug, Clone, Default)]
pub struct SimSessions {
    /// Expiry time of each session.
    pub expiry: BTreeMap<i64, Moment>,
    /// A revoked session whose next renewal still reports success, as some versions of etcd do.
    pub revoked: Option<i64>,
    /// Time to live of each session.
    ttls: BTreeMap<i64, Duration>,
    next_id: i64,
}

impl SimStore {
    pub fn new() -> Self {
        // Scripts switch this on, so that the others show what happens without it.
        let settings = ClusterConfig {
            failover: FailoverSettings {
                failure_timeout: Duration::ZERO,
                ..ClusterConfig::default().failover
            },
            ..ClusterConfig::default()
        };
        Self {
            up: true,
            revision: 1,
            leases: SimSessions { next_id: 1, ..SimSessions::default() },
            settings: Arc::new(settings),
            ..Self::default()
        }
    }

    /// Records a write and returns the new revision.
    pub fn commit(&mut self) -> Revision {
        self.revision += 1;
        self.snapshot = None;
        Revision(self.revision)
    }

    pub fn view(&mut self) -> Arc<ClusterView> {
        if let Some(view) = &self.snapshot {
            return view.clone();
        }
        let view = Arc::new(ClusterView {
            upgrade: self.records.upgrade.clone(),
            overwrite_lock: self.records.overwrite_lock.clone(),
            last_restore: self.records.last_restore.clone(),
            removed: self.records.removed.clone(),
            operation: self.records.operation.clone(),
            revision: Revision(self.revision),
            initialize: self.records.initialize,
            founder: self.records.claim.clone(),
            config: self.records.config.map(|revision| Versioned { value: serde_json::json!({}), revision }),
            leader: self.records.leader.clone(),
            members: self
                .records
                .members
                .iter()
                .map(|(name, (member, lease))| (name.clone(), Member { lease: *lease, ..member.clone() }))
                .collect(),
            status: self.records.status.clone(),
            failover: self.records.failover.clone(),
            sync: self.records.sync.clone(),
            history: self.records.history.clone(),
            failsafe: FailsafeRecords {
                members: self.records.failsafe.clone(),
                revision: self.records.failsafe_at,
                voters: self.records.voters.clone(),
            },
            epoch: self.records.epoch,
            claim: ClaimRecord { timeline: self.records.claimed.1, revision: self.records.claimed.0 },
            protection: ProtectionRecords {
                audits: BTreeMap::new(),
                unprotected: None,
                secret: None,
                keys: BTreeMap::new(),
            },
        });
        self.snapshot = Some(view.clone());
        view
    }

    pub fn open(&mut self, until: Moment, ttl: Duration) -> i64 {
        self.leases.next_id += 1;
        self.renew(self.leases.next_id, until, ttl);
        self.leases.next_id
    }

    /// Extends a session of `ttl` until this time.
    pub fn renew(&mut self, session: i64, until: Moment, ttl: Duration) {
        self.leases.expiry.insert(session, until);
        self.leases.ttls.insert(session, ttl);
    }

    /// Returns the longest time that a session can last after its last renewal.
    pub fn longest(&self) -> Duration {
        self.leases.ttls.values().copied().fold(self.settings.ttl, Duration::max)
    }

    /// Returns the time to live of a session.
    pub fn ttl_of(&self, session: i64) -> Duration {
        self.leases.ttls.get(&session).copied().unwrap_or(self.settings.ttl)
    }

    /// Takes the leader key if it is free and no timeline was claimed since `claim` was made.
    pub fn acquire(
        &mut self,
        name: &NodeName,
        session: i64,
        claim: TimelineClaim,
    ) -> Option<(Epoch, Revision)> {
        if claim.after != self.records.claimed.0 || self.records.leader.is_some() {
            return None;
        }
        let revision = self.commit();
        let epoch = Epoch(revision.0);
        self.records.epoch = Some(epoch);
        self.records.claimed = (revision, claim.timeline);
        self.records.leader = Some(Leader { name: name.clone(), epoch, revision, lease: session });
        Some((epoch, revision))
    }

    /// Claims another timeline, if none was claimed since `claim` was made.
    pub fn reclaim(&mut self, claim: TimelineClaim) -> bool {
        let current = claim.after == self.records.claimed.0;
        if current {
            self.records.claimed = (self.commit(), claim.timeline);
        }
        current
    }

    /// Moves the leader key, which names this node already, to a session.
    pub fn adopt(&mut self, name: &NodeName, session: i64, at: Revision) -> Option<(Epoch, Revision)> {
        let leader =
            self.records.leader.clone().filter(|leader| leader.name == *name && leader.revision == at)?;
        let revision = self.commit();
        let epoch = leader.epoch;
        self.records.leader = Some(Leader { name: name.clone(), epoch, revision, lease: session });
        Some((epoch, revision))
    }

    /// Creates a backup of the records.
    pub fn save(&mut self) {
        self.saved = None;
        self.saved = Some(Box::new(self.clone()));
    }

    /// Restores the backup under a later revision, as etcd can do. Without that, every daemon would
    /// reject the data until its restart. The old sessions continue for a while. Returns false if
    /// there is no backup.
    pub fn restore(&mut self, until: Moment) -> bool {
        let Some(saved) = self.saved.take() else { return false };
        let now = std::mem::take(self);
        *self = Self {
            leases: SimSessions {
                expiry: saved.leases.expiry.keys().map(|session| (*session, until)).collect(),
                revoked: now.leases.revoked,
                ttls: now.leases.ttls,
                next_id: now.leases.next_id,
            },
            up: now.up,
            faults: now.faults,
            revision: now.revision,
            identities: now.identities,
            saved: None,
            sync_is_old: true,
            was_restored: true,
            ..*saved
        };
        self.commit();
        true
    }

    /// Ends expired sessions and returns messages about them. A store that is down ends none,
    /// because without a quorum nothing is committed.
    pub fn expire(&mut self, now: Moment) -> Vec<String> {
        if !self.up || self.leases.expiry.values().all(|at| *at > now) {
            return Vec::new();
        }
        let over: Vec<i64> =
            self.leases.expiry.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        over.into_iter().filter_map(|session| self.end(session)).collect()
    }

    /// Ends a session and deletes its keys. Returns a message if it was the leader's.
    pub fn end(&mut self, session: i64) -> Option<String> {
        self.leases.expiry.remove(&session);
        self.leases.ttls.remove(&session);
        let leader = self.records.leader.take_if(|leader| leader.lease == session);
        self.records.members.retain(|_, (_, lease)| *lease != session);
        self.commit();
        leader.map(|leader| format!("the lease of {} has run out", leader.name))
    }
}
