//! The input of a decision: what this node knows about the store, its Postgres server and the other
//! members. Old data carry the time at which they were true.

mod failsafe;
mod partner;
mod silence;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::{ClusterConfig, NodeName, Tags};
use matriarch_dcs::{ClusterView, Epoch, Lsn, Moment, PeerAnswer, Revision, Timeline};
use serde::{Deserialize, Serialize};

use crate::postgres::{DataDirState, Postgres, ProcessState, RunningPostgres, Standby};
pub use crate::request::{OperatorRequest, ReinitCheck, RequestedAction};
pub use failsafe::{FailsafeAnswer, FailsafeReply, FailsafeState, FailsafeVoters, MemberPromise, OwnPromise};
pub use partner::{FollowerAnswer, FollowerAnswers, PartnerAnswer, PartnerPrimary, PartnerState};
pub use silence::{FencerAnswer, LeaderHost, LeaderSilence};

/// All data that a decision can use, besides the [`Memory`](crate::Memory).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Observation {
    /// The moment of the snapshot.
    pub now: Moment,
    /// This node.
    pub me: ThisNode,
    /// The settings in force.
    pub settings: Arc<ClusterConfig>,
    /// The store.
    pub store: StoreState,
    /// This node's own writes to the `sync` key.
    pub sync: SyncWrites,
    /// The state of failsafe mode: promises of other members and of this node.
    pub failsafe: FailsafeState,
    /// The leader lease, if this node holds it.
    pub lease: Option<HeldLease>,
    /// The local Postgres.
    pub postgres: Postgres,
    /// The local data directory, its disk, and the timeline histories.
    #[serde(flatten)]
    pub storage: Storage,
    /// Set if a person started the local server and no member of this cluster has led with it. It
    /// must not be stopped yet.
    pub takeover: Option<TakeoverState>,
    /// Long work of this node.
    pub jobs: JobsState,
    /// Answers of other members.
    pub peers: Arc<BTreeMap<NodeName, Peer>>,
    /// What this standby hears from the host of the leader.
    #[serde(default)]
    pub leader_host: LeaderHost,
    /// The result of the last question to the partner cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partner: Option<PartnerAnswer>,
    /// The same for the followers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub followers: Option<FollowerAnswers>,
    /// Requests to this node.
    pub requests: OpenRequests,
}

/// The local data directory, its disk, and the timeline histories.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Storage {
    /// The data directory.
    pub data: DataDirState,
    /// The disk with the data directory.
    pub disk: DiskState,
    /// Timeline histories.
    pub timelines: Timelines,
}

/// The disk with the data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskState {
    /// The part of the data directory that was deleted while the primary ran. Cleared when it is
    /// back or a new copy is made.
    pub deleted: Option<String>,
    /// The disk is full: clients get errors if Postgres needs more space.
    pub full: bool,
    /// A step or a promotion waited, and the disk has not answered since for [`crate::disk_timeout`].
    #[serde(default)]
    pub hangs: bool,
    /// The volume of `pg_wal`. `None` if it is not known.
    #[serde(default)]
    pub wal: Option<WalSpace>,
    /// It has damaged pages, and another member has a good copy.
    #[serde(default)]
    pub has_repairable_pages: bool,
    /// Its files lack what a majority of the members has, so Postgres gives wrong answers.
    #[serde(default)]
    pub has_damaged_files: bool,
    /// It has so much WAL for its data that a catch-up by pages is faster than a crash recovery and `pg_rewind`.
    #[serde(default)]
    pub has_much_wal: bool,
}

/// The volume of `pg_wal`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalSpace {
    /// Its free space, in bytes.
    pub free: u64,
    /// The REDO location of the last checkpoint or restart point. The server itself needs no WAL before it.
    pub redo: Lsn,
}

/// Timeline histories of the leader's server and of the local one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timelines {
    /// The timeline history of the current leader's server, if it was read.
    pub leader: Option<LeaderHistory>,
    /// Past timelines of the local server and the positions where they ended, ascending. Empty on
    /// the first timeline, or if unknown.
    pub own: Vec<(Timeline, Lsn)>,
    /// The timeline in the control file. It is known after an interrupted rewind too.
    #[serde(default)]
    pub in_control_file: Option<Timeline>,
}

/// Long work of this node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct JobsState {
    /// The job that runs now.
    pub running: Option<Job>,
    /// How the last job ended, until a decision has seen it.
    pub ended: Option<JobOutcome>,
}

/// Requests to this node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct OpenRequests {
    /// Open requests of operators.
    pub open: Vec<OperatorRequest>,
    /// Set if the daemon was told to stop.
    pub shutdown: Option<RequestedAction>,
    /// The last request of a new leader to stop replicating from the old leader.
    pub detach: Option<DetachRequest>,
}

/// The name, tags and permissions of this node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ThisNode {
    /// Its name.
    pub name: NodeName,
    /// Its site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// Its tags.
    pub tags: Tags,
    /// Safety settings that do not work on this node. While there are any, it must not become
    /// leader.
    pub leader_obstacles: Vec<String>,
    /// Whether its host can use the data.
    #[serde(default)]
    pub fitness: matriarch_dcs::Fitness,
    /// Whether and how it may create a cluster.
    pub bootstrap: BootstrapPermission,
    /// The file which says that this host has been a member of the cluster. It then founds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership_file: Option<String>,
    /// How many other members the configuration of the embedded store names. 0 with etcd.
    #[serde(default)]
    pub partners: usize,
    /// Which repairs the configuration allows.
    pub repair: AllowedRepairs,
    /// Whether a replica can be created without a leader (`no_leader` of a replica method).
    #[serde(default)]
    pub restores: bool,
}

/// Which repairs of a data directory the configuration allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AllowedRepairs {
    /// `use_pg_rewind`.
    pub rewind: bool,
    /// `remove_data_directory_on_rewind_failure`: the directory may be replaced by a new clone.
    pub after_failed_rewind: bool,
    /// `remove_data_directory_on_diverged_timelines`: the same for a diverged history.
    pub when_diverged: bool,
    /// `matriarch.catch_up`: pages may be replaced in place, and the directory if that fails.
    #[serde(default)]
    pub by_pages: bool,
}

impl ThisNode {
    /// Whether this node may hold the leader lease.
    #[must_use]
    pub fn may_lead(&self) -> bool {
        self.tags.may_lead() && self.leader_obstacles.is_empty()
    }
}

/// Whether a node may create a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapPermission {
    /// It may create one with initdb.
    Initdb,
    /// It may create one with the operator's method, such as a restore.
    Custom,
    /// The configuration has no `bootstrap` section.
    Never,
}

/// The state of the store, as this node sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoreState {
    /// The newest view of the store's data. It may be old.
    pub view: Option<Arc<ClusterView>>,
    /// Whether the store answers now.
    pub reachable: bool,
    /// True if the lease could not be renewed lately, even if the store answers other requests.
    #[serde(default)]
    pub silent: bool,
    /// When it last answered.
    pub last_answer_at: Moment,
    /// The last epoch whose lease this node released itself. The view may still show its key.
    pub released: Option<Epoch>,
    /// Seconds until the scheduled switchover in the `failover` key; negative once it has passed.
    pub failover_due: Option<i64>,
    /// The same for the scheduled operation.
    #[serde(default)]
    pub operation_due: Option<i64>,
    /// Set if the store was restored from an old backup. `decide` derives this from the memory.
    pub restored: Option<RestoredStore>,
}

impl StoreState {
    /// Returns true if the store answers and the lease can be renewed.
    #[must_use]
    pub fn is_available(&self) -> bool {
        self.reachable && !self.silent
    }
}

/// This node's own writes to the `sync` key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SyncWrites {
    /// Revision of the last successful write. Older views do not show it.
    pub written: Option<Revision>,
    /// The result of the last write is unknown: see `sync::primary::is_write_pending`.
    pub uncertain: bool,
    /// Revision of the record that this write replaces; 0 if there was none.
    #[serde(default)]
    pub replaces: Revision,
    /// The store's revision when it rejected the last write because the record had changed. Older
    /// views may not show that change.
    #[serde(default)]
    pub refused: Option<Revision>,
}

impl SyncWrites {
    /// Forgets revisions above the one at which this node has just written the leader key. They are
    /// from before the store was restored from an old backup, so its views may never reach them.
    pub fn leader_key_written(&mut self, key: Revision) {
        let known = |revision: &Revision| *revision <= key;
        (self.written, self.refused) = (self.written.filter(known), self.refused.filter(known));
    }
}

/// A lease that this node holds. It steps down between `soft` and `hard`. At `hard` the lease
/// thread kills all processes of the instance, without waiting for a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLease {
    /// The epoch.
    pub epoch: Epoch,
    /// The revision at which the leader key was last written by this node.
    pub revision: Revision,
    /// After this moment the node steps down.
    pub soft: Moment,
    /// At this moment all processes of the instance are killed.
    pub hard: Moment,
}

impl HeldLease {
    /// True if this node took over an existing leader key. False if it created the key, and so the epoch.
    #[must_use]
    pub fn is_adopted(&self) -> bool {
        self.revision.0 != self.epoch.0
    }
}

/// A job that runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// What it does.
    pub task: crate::Task,
    /// Since when.
    pub since: Moment,
}

/// The result of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobOutcome {
    /// What it did.
    pub task: crate::Task,
    /// When it ended.
    pub at: Moment,
    /// Its failure, in one sentence; absent if it was done.
    pub failure: Option<String>,
    /// Why a stop or restart was refused; the server runs on.
    #[serde(default)]
    pub stop_refused: Option<String>,
}

/// The timeline history of the leader's server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHistory {
    /// The leader.
    pub member: NodeName,
    /// The epoch in which the history was read.
    pub epoch: Epoch,
    /// Its current timeline.
    pub timeline: Timeline,
    /// Its past timelines and the positions where they ended, ascending.
    pub switches: Vec<(Timeline, Lsn)>,
    /// True if it takes writes and has finished a checkpoint on its current timeline.
    pub settled: bool,
    /// Set if it has removed WAL that this server needed when the history was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed_wal: Option<RemovedWal>,
}

/// WAL that this server needs, and the leader no longer has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedWal {
    /// This server needed the WAL from here on.
    #[serde(default)]
    pub from: Lsn,
    /// The leader has the WAL from here on.
    pub until: Lsn,
    /// A standby that still has it.
    pub kept_by: Option<NodeName>,
}

/// What is known of another member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// When it was last asked.
    pub asked: Moment,
    /// The result.
    pub answer: PeerReply,
}

/// The result of a status request to another member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "there is one for each member")]
pub enum PeerReply {
    /// No answer yet.
    Waiting,
    /// No valid answer in time.
    Nothing,
    /// It answered at that moment.
    Answered(Moment, PeerAnswer),
}

/// The state of the leader key, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderKeyState {
    /// The store cannot be reached, or was not read yet.
    Unknown,
    /// The cluster is paused.
    Paused,
    /// This node holds the lease.
    HeldHere,
    /// The key names this node, but under a lease that it no longer holds.
    StaleOwnKey,
    /// Another member holds the lease.
    HeldBy(NodeName),
    /// The lease is free.
    Free,
}

impl Observation {
    /// Returns the timeline that the local data replace, if a restore of the cluster has put them in place
    /// and no member was promoted since.
    #[must_use]
    pub fn replaces(&self) -> Option<Timeline> {
        match &self.storage.data {
            DataDirState::Present(control) => control.replaces.filter(|old| *old >= self.view().timeline()),
            _ => None,
        }
    }

    /// Returns who leads. This node's own lease counts until a view that is not older shows
    /// otherwise.
    #[must_use]
    pub fn leader_key_state(&self) -> LeaderKeyState {
        let mine = self.holds_lease();
        if !self.store.reachable && !mine {
            return LeaderKeyState::Unknown;
        }
        if self.settings.pause {
            return LeaderKeyState::Paused;
        }
        if mine { LeaderKeyState::HeldHere } else { self.state_of_key() }
    }

    /// Returns who leads according to the leader key in the store only.
    #[must_use]
    pub fn state_of_key(&self) -> LeaderKeyState {
        let Some(view) = &self.store.view else { return LeaderKeyState::Unknown };
        match &view.leader {
            None => LeaderKeyState::Free,
            Some(leader) if leader.name != self.me.name => LeaderKeyState::HeldBy(leader.name.clone()),
            // This node has released the lease, but the view does not show it yet.
            Some(leader) if Some(leader.epoch) == self.store.released => LeaderKeyState::Free,
            Some(_) => LeaderKeyState::StaleOwnKey,
        }
    }

    /// Returns true if this node holds the lease and does not have to step down yet.
    #[must_use]
    pub fn holds_lease(&self) -> bool {
        let Some(held) = self.lease else { return false };
        if self.now >= held.soft {
            return false;
        }
        match &self.store.view {
            Some(view) if self.store.reachable && view.revision >= held.revision => view
                .leader
                .as_ref()
                .is_some_and(|leader| leader.epoch == held.epoch && leader.name == self.me.name),
            _ => true,
        }
    }

    /// Returns true if the local server is known to be a primary. If it rejects only the login of
    /// this daemon, its files show that.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        match (&self.postgres.running, &self.storage.data) {
            (Some(running), _) => running.standby.is_none(),
            (None, DataDirState::Present(control)) => {
                let serves =
                    self.postgres.process == ProcessState::Postmaster && self.postgres.locked_out.is_some();
                serves && control.runs_as_primary()
            }
            _ => false,
        }
    }

    /// Returns the timeline of the local server, or the one on which its WAL ends. 0 if unknown.
    #[must_use]
    pub fn timeline(&self) -> Timeline {
        match (&self.postgres.running, &self.storage.data) {
            (Some(running), _) => running.timeline,
            (None, DataDirState::Present(control)) => control.wal_end_timeline(),
            _ => Timeline::default(),
        }
    }

    /// Returns true if the local server may take writes. If it does not answer, the absence of
    /// `standby.signal` counts as a primary (F113).
    #[must_use]
    pub fn may_write(&self) -> bool {
        match (&self.postgres.running, self.postgres.process, &self.storage.data) {
            (Some(running), ..) => running.standby.is_none(),
            (None, ProcessState::Postmaster, DataDirState::Present(control)) => !control.standby_signal,
            _ => false,
        }
    }

    /// Returns the state of the local server if it is a standby.
    #[must_use]
    pub fn standby(&self) -> Option<(&RunningPostgres, &Standby)> {
        let running = self.postgres.running.as_ref()?;
        running.standby.as_ref().map(|standby| (running, standby))
    }

    /// Returns the newest view of the store, or an empty one.
    #[must_use]
    pub fn view(&self) -> Arc<ClusterView> {
        self.store.view.clone().unwrap_or_default()
    }
}

/// The state of the takeover of a running server that an operator started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverState {
    /// The problem that an operator must correct first. `None` if every login works.
    pub obstacle: Option<String>,
}

/// Contents of a restored store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldRecords {
    /// The last epoch.
    pub epoch: Option<Epoch>,
    /// Revision of the sync record, if there is one.
    pub sync: Option<Revision>,
    /// Revision of the operator's last failover request. It is outdated.
    pub asked: Revision,
    /// The `id` of the last operation. It is not continued.
    #[serde(default)]
    pub operation: Option<u64>,
}

/// What a restored store means for this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredStore {
    /// Contents of the restored store.
    pub old: OldRecords,
    /// True if the store's epoch is older than the last known epoch.
    pub earlier: bool,
    /// True if this node led in the last known epoch and no other member can have led since.
    pub led_last: bool,
    /// Members that may have led after this node, which led in the last known epoch. Each is
    /// removed when it reports that it knows of no later timeline.
    #[serde(default)]
    pub possible_leaders: BTreeSet<NodeName>,
}

/// The request of a new leader that holds the lease and waits for its promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetachRequest {
    /// Name of the new leader.
    pub leader: NodeName,
    /// Epoch of the new leader.
    pub epoch: Epoch,
    /// When the request arrived, or when the store was last unreachable after that.
    pub at: Moment,
    /// When this server stopped streaming because of the request.
    pub detached_at: Option<Moment>,
}

impl DetachRequest {
    /// True if the store may not have reported the new epoch yet; `known` is the last epoch that it
    /// reported. A reachable store reports it within `ttl`.
    #[must_use]
    pub fn is_pending(&self, known: Epoch, now: Moment, ttl: Duration) -> bool {
        self.epoch > known && now.since(self.at) < ttl
    }

    /// Extends the request while the store is unreachable.
    pub fn extend_during_outage(&mut self, known: Epoch, now: Moment, ttl: Duration) {
        if self.is_pending(known, now, ttl) {
            self.at = now;
        }
    }
}
