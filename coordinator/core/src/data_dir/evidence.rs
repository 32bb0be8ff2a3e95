//! What is known of a data directory before it may be moved to the quarantine. Old evidence does not
//! count.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Initialize, Lsn, Moment, SystemId, Timeline};

use crate::data_dir::refusal::RemovalRefusal;
use crate::task::RemovalReason;

/// Maximum age of a piece of evidence when it is used.
pub const MAX_EVIDENCE_AGE: Duration = Duration::from_secs(30);

/// All evidence about one data directory and the reason to move it to the quarantine.
#[derive(Debug, Clone, PartialEq)]
pub struct Evidence {
    /// Time of this check.
    pub now: Moment,
    /// The directory (proof 1).
    pub directory: DataDirEvidence,
    /// The processes that use it (proof 2).
    pub usage: DataDirUsage,
    /// The present leader (proof 3).
    pub leadership: Option<LeaderEvidence>,
    /// The verified copy that replaces it. `None` if there is no copy yet.
    pub copy: Option<VerifiedCopy>,
    /// The cluster-wide lock for work on data directories (proof 4). `None` if the store was not
    /// asked.
    pub cluster_lock: Option<ClusterLockState>,
    /// WAL that may exist only here (proof 5). `None` if this is unknown.
    pub content: Option<WalEvidence>,
    /// Free space for the replacement (proof 6). `None` if this is unknown.
    pub room: Option<SpaceEvidence>,
    /// What the store knows of the cluster, for an unfinished bootstrap. `None` if it did not
    /// answer.
    pub registered: Option<RegisteredCluster>,
    /// Why the directory should go, and the settings that may forbid it (proof 7).
    pub permission: RemovalSettings,
}

/// A complete, verified copy that will replace the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedCopy {
    /// System identifier of the copy.
    pub system_id: SystemId,
    /// Timeline of the copy.
    pub timeline: Timeline,
    /// The leader's timeline and its earlier timelines. Empty if the leader did not report them.
    pub leaders: Vec<Timeline>,
    /// True if the copy is on the same file system, so that the exchange is a rename.
    pub is_near: bool,
}

/// The cluster-wide lock in the store: only one member at a time may work on a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterLockState {
    /// The holder and its task, as written in the store.
    pub holder: String,
    /// True if this node holds the lock, under a lease that it renews.
    pub is_ours: bool,
    /// Until this time no other member can hold the lock.
    pub until: Moment,
}

/// The identity of the cluster in the store, from a linearizable read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegisteredCluster {
    /// Time of the read.
    pub at: Moment,
    /// Value of the `initialize` key.
    pub initialize: Initialize,
}

/// The configured data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirEvidence {
    /// Time when it was examined.
    pub at: Moment,
    /// The path, for messages.
    pub path: String,
    /// What the path points to.
    pub kind: PathKind,
    /// True for the root of the file system, a home directory or a system directory.
    pub precious: bool,
    /// Device and inode when the move was decided. `None` if the directory did not exist then.
    pub identity_when_decided: Option<(u64, u64)>,
    /// Device and inode now.
    pub identity: Option<(u64, u64)>,
    /// True if `PG_VERSION` exists and contains a version.
    pub has_version: bool,
    /// System identifier from `global/pg_control`. `None` if it could not be read.
    pub system_id: Option<SystemId>,
    /// The first few names at the top level that Postgres does not use.
    pub unknown_names: Vec<String>,
    /// True if the quarantine is on the same file system, so that the move is a rename.
    pub quarantine_is_near: bool,
}

/// What a path points to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathKind {
    /// A directory: the path is absolute, and its last part is not a link.
    Directory,
    /// A relative path.
    Relative,
    /// A symbolic link.
    Link,
    /// A file, nothing, or something that cannot be examined.
    Other,
}

/// The processes that use the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirUsage {
    /// Last time when no Postgres process was found. `None` if one was found or the check failed.
    pub found_unused_at: Option<Moment>,
    /// True if `postmaster.pid` names a running process that may be Postgres.
    pub pid_file_alive: bool,
    /// True if this daemon holds the lock on the directory.
    pub locked_by_us: bool,
}

/// The present leader, from two linearizable reads of the store and one answer of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderEvidence {
    /// Name of this node.
    pub me: NodeName,
    /// The member that holds the leader key.
    pub leader: NodeName,
    /// A time before the second read was sent.
    pub at: Moment,
    /// Epoch in the first read.
    pub first: Epoch,
    /// Epoch in the second read, after the leader answered. `None` if that read failed.
    pub second: Option<Epoch>,
    /// System identifier from the `initialize` key.
    pub cluster: Option<SystemId>,
    /// The leader's answer through SQL.
    pub answer: Option<LeaderAnswer>,
}

/// The leader's answer through SQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderAnswer {
    /// Time of the query.
    pub at: Moment,
    /// System identifier of the leader.
    pub system_id: SystemId,
    /// True if the leader takes writes, or is that of a standby cluster.
    pub leads: bool,
}

/// Why the directory should go, and the settings that may forbid it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovalSettings {
    /// The reason to move it.
    pub removal_reason: RemovalReason,
    /// Value of `remove_data_directory_on_rewind_failure`.
    pub after_failed_rewind: bool,
    /// Value of `remove_data_directory_on_diverged_timelines`.
    pub when_diverged: bool,
    /// The node that the operator's request names.
    pub named: Option<NodeName>,
    /// True if this daemon's own marker shows an unfinished bootstrap.
    pub our_marker: bool,
    /// True if the cluster is paused.
    pub paused: bool,
    /// True if deletion protection is on for this node.
    pub protected: bool,
    /// True if two people agreed to move possibly acknowledged commits to the quarantine. Valid
    /// only for a reinitialization of this node by name.
    pub loss_agreed: bool,
}

pub fn check_age(evidence: &Evidence, at: Moment, what: &'static str) -> Result<(), RemovalRefusal> {
    check_fresh(evidence.now, at, what)
}

pub fn check_fresh(now: Moment, at: Moment, what: &'static str) -> Result<(), RemovalRefusal> {
    if at > now || now.since(at) > MAX_EVIDENCE_AGE {
        return Err(RemovalRefusal::Stale(what));
    }
    Ok(())
}

/// Free space for the copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceEvidence {
    /// Time when it was measured.
    pub at: Moment,
    /// Bytes that this user can write on the quarantine's file system.
    pub free: u64,
    /// Bytes that the copy still needs; 0 once it is complete.
    pub needed: u64,
    /// Bytes that must stay free (`matriarch.min_free_space`).
    pub reserve: u64,
}

/// The WAL in the directory, and the leader's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalEvidence {
    /// Time when it was examined.
    pub at: Moment,
    /// True if a rewind has begun to overwrite it. It was checked before, and the unique WAL was
    /// copied to the quarantine.
    pub is_being_rewound: bool,
    /// Timeline on which its WAL ends.
    pub timeline: Timeline,
    /// End of its WAL. `None` if unknown.
    pub end: Option<Lsn>,
    /// True if the server last ran as a primary.
    pub was_primary: bool,
    /// True if this node's daemon began that timeline, as the leader. False after a promotion by hand.
    pub began_as_leader: bool,
    /// Its earlier timelines and the positions where it left them, ascending.
    pub switches: Vec<(Timeline, Lsn)>,
    /// The leader's history. `None` if it was not read.
    pub leaders: Option<LeaderTimelines>,
    /// What commits wait for.
    pub promise: CommitGuarantee,
}

/// The history of the leader's server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderTimelines {
    /// Name of the leader.
    pub member: NodeName,
    /// Time of the read, after the local directory was examined.
    pub at: Moment,
    /// Present timeline of the leader.
    pub timeline: Timeline,
    /// Its earlier timelines and the positions where it left them, ascending.
    pub switches: Vec<(Timeline, Lsn)>,
    /// Position up to which the leader has written WAL.
    pub written: Lsn,
}

/// What a commit waits for before it is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitGuarantee {
    /// No standby.
    Asynchronous,
    /// Synchronous standbys.
    Synchronous {
        /// Since this timeline no failover has lost an acknowledged commit, according to the
        /// leader's sync record.
        whole: Option<Timeline>,
    },
    /// The cluster has left this timeline by `matriarchctl restore`. An operator has agreed that its
    /// commits leave the cluster, and the quarantine of the leader has them.
    LeftByRestore,
}

/// Checks that the leader answers, leads this cluster and did not change (proof 3). It may be this node.
pub fn check_leader(
    found: Option<&LeaderEvidence>,
    ours: Option<SystemId>,
    now: Moment,
) -> Result<(), RemovalRefusal> {
    let answer = check_unchanged_leader(found, ours, now)?;
    check_fresh(now, answer.at, "the leader's answer")
}

/// Checks that the leader has answered as that of this cluster, and still has the same key. Returns the answer, which
/// may be old.
pub fn check_unchanged_leader(
    found: Option<&LeaderEvidence>,
    ours: Option<SystemId>,
    now: Moment,
) -> Result<LeaderAnswer, RemovalRefusal> {
    let Some(found) = found else { return Err(RemovalRefusal::LeaderUnknown) };
    check_fresh(now, found.at, "the check of the leader")?;
    let Some(answer) = found.answer else { return Err(RemovalRefusal::LeaderSilent(found.leader.clone())) };
    if !answer.leads {
        return Err(RemovalRefusal::LeaderReadOnly(found.leader.clone()));
    }
    if found.cluster != Some(answer.system_id) || ours.is_some_and(|id| id != answer.system_id) {
        return Err(RemovalRefusal::OtherCluster(found.leader.clone()));
    }
    if found.second != Some(found.first) {
        return Err(RemovalRefusal::LeaderChanged);
    }
    Ok(answer)
}

/// Proof 4, for the cluster: this node holds the cluster-wide lock.
pub fn check_cluster_lock(
    cluster_lock: Option<&ClusterLockState>,
    now: Moment,
) -> Result<(), RemovalRefusal> {
    let Some(cluster_lock) = cluster_lock else { return Err(RemovalRefusal::NoLock) };
    if !cluster_lock.is_ours {
        return Err(RemovalRefusal::LockOfAnother(cluster_lock.holder.clone()));
    }
    if now >= cluster_lock.until {
        return Err(RemovalRefusal::LockExpired);
    }
    Ok(())
}
