//! The reasons for decisions. Each variant prints as one sentence, which is the same in the log,
//! the REST API and the documentation.

mod text;

use alloc::string::String;

use matriarch_config::NodeName;
use matriarch_dcs::{Lsn, SystemId, Timeline};
use serde::{Deserialize, Serialize};

use crate::obstacle::Obstacle;
use crate::postgres::Unfinished;

/// The reason for a decision. It prints as one sentence.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Reason {
    // the store
    /// This node has not read anything from the store yet.
    StoreNeverSeen,
    /// The store does not answer, but the lease of this leader is still valid.
    StoreAwayLeaseHolds,
    /// The store does not answer and the lease has expired, so the leader stops writes.
    StoreAwayStepDown,
    /// The store does not answer, and too few members have agreed yet that the leader continues
    /// (failsafe mode).
    FailsafeAsks {
        /// True if all members must agree, because one runs Patroni. Otherwise a majority is enough.
        all: bool,
        /// The members that do not agree, or have not answered.
        open: String,
    },
    /// The store does not answer, and enough members agree that the leader continues (failsafe mode).
    FailsafeLeads,
    /// A member that runs Patroni no longer agrees that this node continues as leader (failsafe
    /// mode).
    FailsafeForgotten(NodeName),
    /// This node has agreed that a leader without the store continues, so it does not take the
    /// lease (failsafe mode).
    Promised(NodeName),
    /// This node needs more votes to lead, because the last leader may continue without the store
    /// (failsafe mode).
    NeedVotes {
        /// Number of votes that it needs, with its own.
        needed: usize,
        /// The members that do not vote for it, or have not answered.
        open: String,
    },
    /// The store does not answer, and this node continues as a standby.
    StoreAwayReplica,
    /// A new leader has asked this standby to stop replicating from the old one. The store does not
    /// show the new leader yet.
    AskedToDetach(NodeName),
    // identity
    /// The data directory belongs to another cluster.
    WrongCluster {
        /// The system identifier of the data directory.
        here: SystemId,
        /// The system identifier in the store.
        cluster: SystemId,
    },
    /// Postgres already runs here and serves clients, but this node cannot become leader yet.
    NotTakenOver(String),
    /// The data directory must be checked before any other step.
    DataDirNotRead,
    /// The state of the data directory cannot be read, so it is not changed.
    UnreadableData(String),
    /// This node has the data of a replica, but the store has no cluster yet.
    ReplicaWithoutCluster,
    /// The store lost the records of the cluster. Only a primary may write them again.
    RecordsLost,
    /// This host has no data and the store no cluster, but this file says that it has been a member.
    WasMember(String),
    /// The data have appeared after that.
    VolumeAppeared,
    /// The store was restored from an old backup, which contains an old leader key.
    OldKey(NodeName),
    /// A step was interrupted and left the data directory unusable.
    UnfinishedDataDir(Unfinished),
    // bootstrap
    /// This node creates the cluster.
    CreateCluster,
    /// The new cluster is created, and this node becomes its primary.
    CreatedCluster,
    /// Another node is creating the cluster.
    WaitForBootstrap,
    /// A member has the data of a cluster that the store does not know, so no new cluster is
    /// created.
    DataElsewhere(NodeName),
    /// This member creates the cluster with the operator's method, so this node does not run initdb.
    CustomBootstrapElsewhere(NodeName),
    /// There is no cluster yet, and this node is not allowed to create it.
    MayNotBootstrap,
    /// The cluster could not be created.
    BootstrapFailed(String),
    /// The cluster exists but has no leader, and this node has no data.
    NoLeaderAndNoData,
    /// There is no leader, and a replica can be created without one (`no_leader`).
    RestoreReplica,
    /// The replica could not be created without a leader.
    RestoreFailed(String),
    // leading
    /// This node is the leader, and all is well.
    Leading,
    /// This node is the leader, but commits wait because no synchronous standby is available.
    NoSynchronousStandby,
    /// Postgres has restarted after a crash. Clients must wait until enough synchronous standbys
    /// have the data that they could read.
    ClosedToClients {
        /// The standbys that this leader waits for.
        standbys: String,
        /// Missing WAL of the slowest one in bytes, rounded up to a power of two. `None`: too few
        /// standbys stream.
        lacks: Option<u64>,
    },
    /// Enough synchronous standbys have the data that clients could read. Postgres restarts to
    /// accept clients.
    OpeningToClients {
        /// True if the last try failed; the next one follows after a pause.
        failed: bool,
    },
    /// This node holds the lease, but another member may have commits that are missing here.
    LeaseWithoutRight(Obstacle),
    /// This node holds the lease, and Postgres is still a standby.
    PromoteWithLease,
    /// The promotion is still running.
    Promoting,
    /// The leader key contains the name of this node, but belongs to its old lease.
    TakeBackOwnKey,
    /// Postgres ended unexpectedly and is started again.
    CrashRestart {
        /// Bytes of WAL to recover, as far as known.
        to_recover: u64,
    },
    /// Postgres was shut down cleanly, and starts again under the lease.
    StartAfterShutdown,
    /// Postgres ended unexpectedly. It is started again although this takes too long, because no
    /// other member can lead.
    NoOtherCandidate {
        /// The obstacle of each member, in one sentence.
        obstacles: String,
    },
    /// Postgres could not start, or not in time. Another member should become leader.
    CannotStart(String),
    /// Postgres crashed here, and another member has all of its WAL.
    CandidateReady(NodeName),
    /// The control file of the running primary is damaged. Postgres writes it again at a
    /// checkpoint.
    RepairControlFile(String),
    /// The postmaster has ended, but other processes of Postgres still run.
    LeftoverProcesses,
    /// A signal has stopped the postmaster.
    PostmasterFrozen,
    /// The primary runs but refuses the login of the daemon. Clients may still work, so there is no
    /// failover.
    LoginRefusedOnPrimary(String),
    /// The primary did not answer in time.
    PrimarySilent,
    /// The Postgres of the leader started as a standby, but did not become consistent in time.
    NeverConsistent,
    /// The store answers again, and there was no other leader meanwhile. Postgres continues as
    /// primary.
    ContinueAsPrimary,
    /// Postgres ended before its promotion was complete.
    StandbyEnded,
    /// An operator changed `synchronous_standby_names`, and the leader cannot tell the standbys
    /// through the store. They could replace it while it confirms commits, so it stops.
    StandbyNamesChanged,
    /// No standby is connected to this leader. Commits wait a moment for one, before it goes on alone.
    WaitForStandbys,
    /// Postgres has crashed. This leader finds out if a failover is faster than a restart.
    ChooseSuccessor,
    /// Postgres has crashed. This leader sends its last WAL to the standby that is to lead.
    SendLastWal(NodeName),
    /// Postgres has crashed, and its last WAL cannot be used. Another member leads without it.
    WithoutLastWal(String),
    /// The disk of this leader does not answer, so no commit returns. Another member can become leader.
    DiskHangs,
    /// The disk of this leader does not answer, and no other member can become leader.
    DiskHangsNoCandidate {
        /// The obstacle of each other member.
        obstacles: String,
    },
    /// The disk of this standby does not answer during a failover.
    StandbyDiskHangs,
    /// No other host reaches the Postgres port of this leader.
    PortClosed,
    /// This node was the last primary. It compares its WAL with that of a member before it takes writes
    /// again, because its disk may be an old copy.
    CompareWal(NodeName),
    // electing
    /// The host of the leader does not answer. This node asks the others if they hear it.
    LeaderSilent(NodeName),
    /// The host of the leader does not answer, and no commit can be confirmed there any more. This
    /// node takes over before the lease ends.
    ReplaceLeader(NodeName),
    /// The fencer of the leader says that its daemon is stopped or gone. This node asks it to kill
    /// Postgres.
    LeaderDaemonAbsent(NodeName),
    /// The fencer of the leader has killed Postgres. This node deletes the leader key before the lease
    /// ends.
    LeaderFenced(NodeName),
    /// There is no leader, and this node is the best candidate.
    BestCandidate,
    /// There is no leader, and an operator chose this node.
    NamedCandidate {
        /// Bytes of WAL that the last leader had published and this node lacks.
        lacks: u64,
    },
    /// There is no leader, and this node is still the primary.
    StillPrimary,
    /// There is no leader, and this node must ask the other members first.
    AskOthers,
    /// This node was registered only a moment ago, so other members may still be missing in the
    /// store.
    WaitForMembers,
    /// A switchover was requested, and this node asks the candidates first.
    AskCandidates,
    /// This node cannot become leader.
    NotEligible(Obstacle),
    /// The old primary lost its lease but still sends WAL, so it may return.
    PrimaryStillWrites,
    /// An operator chose another node as the new leader.
    LeaveToCandidate(String),
    /// This node has just released the lease, and another member can become leader.
    LeaveToOther(NodeName),
    /// Postgres must be started before this node can become leader.
    StartFirst,
    // a standby cluster
    /// This node creates a standby cluster.
    CreateStandby,
    /// This node is the leader of a standby cluster, and all is well.
    StandbyLeading,
    /// The leader of the standby cluster starts to replicate from the other cluster.
    FollowRemote,
    /// The cluster becomes a standby cluster.
    DemoteCluster,
    /// The server takes no writes until the partner cluster has said that it is a standby cluster.
    WaitForPartner(String),
    /// The partner cluster has taken over, so this cluster becomes its standby cluster.
    PartnerLeads,
    /// This is a standby cluster, and its partner has no primary either.
    PartnerIsStandby,
    /// The server takes no writes, because a standby cluster that is not the partner has taken over, or may have.
    WaitForFollower(String),
    /// `standby_cluster` was removed without a new generation.
    RecordPromotion,
    // handing over
    /// A switchover starts.
    HandOver {
        /// The named candidate.
        to: Option<String>,
    },
    /// Postgres has stopped, and the lease is released for a member that has all WAL.
    HandOverLease {
        /// The member that has the complete WAL.
        to: NodeName,
    },
    /// The lease was handed over. The old primary still waits for its archive, or for a client that does not
    /// answer.
    EndLastProcesses,
    /// Postgres has stopped, but no member has confirmed yet that it has all WAL.
    WaitForCandidate,
    /// No candidate can become leader.
    HandOverImpossible(String),
    /// This node is the leader, and a switchover is scheduled.
    HandOverScheduled,
    /// Postgres writes a checkpoint before the switchover, so that it stops faster.
    HandOverCheckpoint,
    /// The failover request does not apply to this leader, so it is deleted.
    StaleFailover(String),
    /// This leader is unfit, and a fit member can become leader.
    UnfitHandOver(String),
    /// This standby must not be promoted, and holds the lease until a fit member has its WAL.
    PassOnWal(NodeName),
    /// The disk of this leader is full, and a member with free space can become leader.
    DiskFullHandOver,
    /// The disk of this leader is full, and no member with free space can become leader.
    DiskFull {
        /// The obstacle of each other member.
        obstacles: String,
    },
    /// The data directory was deleted while this leader runs, and another member can become leader.
    DataDeletedHandOver(String),
    /// The data directory was deleted while this leader runs, and no other member can become leader
    /// yet.
    DataDeletedNoCandidate {
        /// The deleted part.
        what: String,
        /// The obstacle of each other member.
        obstacles: String,
    },
    /// The data directory of this leader cannot be read, and no other member can become leader yet.
    UnreadableNoCandidate {
        /// What cannot be read.
        why: String,
        /// The obstacle of each other member.
        obstacles: String,
    },
    /// The data directory was deleted while a primary ran here. An operator must check it before a
    /// new copy is made.
    DataDeleted(String),
    // following
    /// This node is a replica, and all is well.
    Following(NodeName),
    /// Postgres runs as a replica here, but refuses the login of the daemon.
    LoginRefusedOnStandby(String),
    /// This synchronous standby must stop, and asks the leader first to remove it from the
    /// synchronous standbys.
    AskRelease,
    /// Postgres paused the replay because its settings are lower than those of the primary.
    SettingsTooLow,
    /// This standby asks for WAL that the leader does not have. It lacks the first segment of the leader's
    /// timeline, or is aimed at an abandoned one.
    StuckBeforeTimeline(Timeline),
    /// Logical replication slots of the leader are missing on this standby.
    CopySlots(NodeName),
    /// This standby catches up by pages, because its WAL is gone, its catalogs are damaged, or it has diverged.
    CatchUp,
    /// This standby cannot start or cannot replay, so it goes to the next step.
    Stalled,
    /// This standby replaces its damaged pages.
    RepairPages,
    /// Another node is the leader, and this node starts to replicate from it.
    Follow(NodeName),
    /// The leader does not accept connections yet.
    LeaderNotReady(NodeName),
    /// Postgres on this host does not answer yet.
    StartingHere,
    /// This standby has not become consistent for some time, so its history is compared with that
    /// of the leader.
    StandbyInconsistent,
    /// Postgres accepts writes here, but another node is the leader.
    StepDown(NodeName),
    /// This node has lost the lease.
    LeaseLost,
    /// This node has no data and needs a copy.
    NeedClone(NodeName),
    /// The timeline history of the leader must be read first.
    ReadLeaderHistory(NodeName),
    /// The leader has not written a checkpoint on its new timeline yet.
    WaitForLeaderCheckpoint(NodeName),
    /// The sync record names this node and another leader, so a rewind could remove confirmed commits.
    LeaderMayLackCommits(NodeName),
    /// The data of this node need a repair, but another member is not whole again after its own.
    WaitToOverwrite(NodeName),
    /// The data of this node need a repair, but are the last copy beside the leader's, and there is no backup.
    LastCopy,
    /// A restore has replaced the data of this node, and the leader was promoted without the restored data.
    RestoreTakenBack(NodeName),
    /// The history of this node differs from the leader's.
    Diverged {
        /// The last common position known.
        fork: Lsn,
        /// The local timeline.
        timeline: Timeline,
    },
    /// The data directory is a copy that has not been recovered yet.
    RestoredCopy(NodeName),
    /// A restored backup is here, and there is no leader. It recovers from the archive and then
    /// becomes leader.
    RecoverBackup,
    /// The recovery of the restored backup failed because of its settings or the archive.
    RecoveryFailed(String),
    /// A restored backup is here, but another member has newer data.
    RestoredBackupWaits(String),
    /// After a crash, the old primary needs a recovery before its history can be compared.
    RecoverFirst,
    /// The history differs, and the configuration allows no repair.
    CannotRejoin(String),
    /// The last attempt to rejoin the cluster failed.
    RejoinFailed(String),
    // operators
    /// The cluster is paused.
    Paused,
    /// The cluster is paused and Postgres is down here. Only an operator can start it.
    PausedDown,
    /// The cluster is paused, and this primary takes the free lease.
    PausedTakeLease,
    /// The cluster is paused, and this leader is no longer a primary.
    PausedReleaseLease,
    /// An operator requested a restart.
    Restart,
    /// It is the turn of this node in the operation that an operator has requested.
    Operation(String),
    /// This standby stays on the major version from before the upgrade, for an undo.
    OldStandby(u32),
    /// The cluster is on this major version, and the local data are not.
    ObsoleteData(u32),
    /// An operator requested a new copy of the data.
    Reinitialize,
    /// An operator requested a new copy, and this node checks first if the old data may be removed.
    CheckBeforeReinit,
    /// The request of an operator was refused.
    Declined(String),
    /// A safety setting of the cluster does not work here, so this node must not be leader.
    UnsafeToLead(String),
    /// The daemon is stopping.
    Stopping,
    /// The daemon is stopping, and Postgres keeps running.
    LeaveRunning,
    // jobs
    /// A job is running.
    Busy(String),
    /// The running job is cancelled because the lease is lost.
    CancelJob,
}

/// Whether a member already does its normal work: lead or follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberProgress {
    /// It leads or follows, or an operator wants another state.
    Done,
    /// It works on it, or the store is unavailable, which is reported separately.
    Working,
    /// Something else must happen first.
    Waiting,
}

impl Reason {
    /// True if the node leads or follows, and has nothing else to do.
    pub(crate) fn is_routine(&self) -> bool {
        matches!(
            self,
            Self::Leading
                | Self::StandbyLeading
                | Self::NoSynchronousStandby
                | Self::HandOverScheduled
                | Self::Following(_)
        )
    }

    /// Returns the progress of a member that decides for this reason. If it waits for long, a
    /// warning is reported.
    #[must_use]
    pub fn progress(&self) -> MemberProgress {
        match self {
            Self::Leading
            | Self::StandbyLeading
            | Self::Following(_)
            | Self::CopySlots(_)
            | Self::HandOverScheduled
            | Self::HandOverCheckpoint
            | Self::HandOverImpossible(_)
            | Self::StaleFailover(_)
            | Self::FailsafeLeads
            | Self::OldStandby(_)
            | Self::Paused
            | Self::PausedTakeLease
            | Self::PausedReleaseLease
            | Self::Stopping
            | Self::LeaveRunning => MemberProgress::Done,
            Self::Busy(_)
            | Self::CancelJob
            | Self::Restart
            | Self::Operation(_)
            | Self::Reinitialize
            | Self::CheckBeforeReinit
            | Self::Declined(_)
            | Self::StoreNeverSeen
            | Self::StoreAwayLeaseHolds
            | Self::StoreAwayStepDown
            | Self::StoreAwayReplica
            | Self::FailsafeAsks { .. }
            | Self::FailsafeForgotten(_)
            | Self::Promised(_) => MemberProgress::Working,
            _ => MemberProgress::Waiting,
        }
    }
}
