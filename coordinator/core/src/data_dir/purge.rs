//! Checks if an entry of the quarantine may be deleted. An entry is *covered* if the leader's
//! history contains all its WAL, or all its confirmed commits: then one person or its age is enough. Otherwise two
//! people must agree to lose the rest. In both cases, enough other copies must remain.

use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use matriarch_dcs::{Lsn, Moment, SystemId, Timeline};

use crate::data_dir::approval::ApprovalLevel;
use crate::data_dir::evidence::{
    ClusterLockState, LeaderEvidence, WalEvidence, check_cluster_lock, check_fresh, check_leader,
};
use crate::data_dir::other_copies;
use crate::data_dir::other_copies::{BackupCopy, Copies, MemberCopy};
use crate::data_dir::refusal::RemovalRefusal;
use crate::data_dir::unreplicated::UnreplicatedWal;

/// All evidence about an entry of the quarantine and its copies.
#[derive(Debug, Clone, PartialEq)]
pub struct PurgeEvidence {
    /// Time of this check.
    pub now: Moment,
    /// The entry.
    pub entry: PurgeEntry,
    /// The present leader, which may be this node.
    pub leadership: Option<LeaderEvidence>,
    /// The entry's WAL and the leader's history. `None` if they could not be compared.
    pub content: Option<WalEvidence>,
    /// Running servers, each asked directly.
    pub members: Vec<MemberCopy>,
    /// The last backup that was verified by a restore.
    pub backup: Option<BackupCopy>,
    /// Value of `matriarch.min_copies`, including the leader.
    pub min_copies: u32,
    /// Value of `matriarch.max_backup_age`.
    pub max_backup_age: Duration,
    /// The cluster-wide lock for work on data directories.
    pub cluster_lock: Option<ClusterLockState>,
    /// True if deletion protection is on for this node.
    pub protected: bool,
    /// True if the cluster is paused. Then no entry is deleted because of its age.
    pub paused: bool,
    /// The approval, or the age that replaces it.
    pub authorization: PurgeAuthorization,
}

/// An entry of the quarantine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeEntry {
    /// Time when it was examined.
    pub at: Moment,
    /// True if its ticket says that it is a complete data directory.
    pub is_whole: bool,
    /// Device and inode of its data when the deletion was decided.
    pub identity_when_decided: Option<(u64, u64)>,
    /// Device and inode now.
    pub identity: Option<(u64, u64)>,
    /// System identifier from its control file.
    pub system_id: Option<SystemId>,
    /// True if no process uses it and no other daemon holds its lock.
    pub is_idle: bool,
    /// True if all of it is on one file system.
    pub is_on_one_device: bool,
}

/// What allows the deletion of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeAuthorization {
    /// One person, who typed the words that the node showed.
    OnePerson,
    /// Two people.
    TwoPeople,
    /// The age of the entry.
    Age {
        /// Time since it was moved to the quarantine. `None` if unknown.
        kept: Option<Duration>,
        /// Value of `matriarch.quarantine_retention`.
        retention: Duration,
    },
}

/// Why an entry stays in the quarantine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PurgeObstacle {
    /// A proof is missing that is also needed to move a data directory.
    Proof(RemovalRefusal),
    /// It is not a complete data directory.
    NotWhole,
    /// It was exchanged since the decision.
    Exchanged,
    /// A process uses it.
    InUse,
    /// Another file system is mounted in it.
    Mounted,
    /// Only this entry has some WAL, and two people did not agree to lose it.
    Unique {
        /// Position where it left the leader's history. `None` if unknown.
        fork: Option<Lsn>,
    },
    /// It was not kept long enough.
    Young,
    /// Some of its parts belong in other places, which are unknown or in use.
    Apart,
}

impl From<RemovalRefusal> for PurgeObstacle {
    fn from(refusal: RemovalRefusal) -> Self {
        Self::Proof(refusal)
    }
}

/// Checks if the entry may be deleted now. Returns the first missing proof.
pub fn check_purge(purge: &PurgeEvidence) -> Result<(), PurgeObstacle> {
    let fork = check_evidence(purge)?;
    check_cluster_lock(purge.cluster_lock.as_ref(), purge.now)?;
    match (fork, purge.authorization) {
        (_, PurgeAuthorization::TwoPeople) | (None, PurgeAuthorization::OnePerson) => Ok(()),
        (None, PurgeAuthorization::Age { .. }) if purge.paused => Err(RemovalRefusal::Paused.into()),
        (None, PurgeAuthorization::Age { kept, retention }) => match kept {
            Some(kept) if kept >= retention => Ok(()),
            _ => Err(PurgeObstacle::Young),
        },
        (Some(fork), PurgeAuthorization::OnePerson | PurgeAuthorization::Age { .. }) => {
            Err(PurgeObstacle::Unique { fork: fork.at })
        }
    }
}

/// Checks if the entry may replace the data directory. The present directory needs its own proofs.
/// WAL that only the entry has is compared with the leader's history when the node rejoins.
pub fn check_restore(
    entry: &PurgeEntry,
    is_apart: bool,
    cluster: Option<SystemId>,
    now: Moment,
) -> Result<(), PurgeObstacle> {
    let own = check_entry(entry, now)?;
    if is_apart {
        return Err(PurgeObstacle::Apart);
    }
    match cluster {
        Some(cluster) if cluster == own => Ok(()),
        Some(_) => Err(RemovalRefusal::ForeignCopy.into()),
        None => Err(RemovalRefusal::LeaderUnknown.into()),
    }
}

/// Returns who must agree to the deletion. Does not need the cluster-wide lock, which is taken only
/// for the deletion.
pub fn required_approval(purge: &PurgeEvidence) -> Result<ApprovalLevel, PurgeObstacle> {
    Ok(if check_evidence(purge)?.is_some() { ApprovalLevel::TwoPerson } else { ApprovalLevel::Confirm })
}

/// The position where an entry with WAL of its own left the leader's history.
struct Fork {
    at: Option<Lsn>,
}

/// Checks that the entry exists, is complete, was not exchanged and is not in use. Returns its
/// system identifier.
fn check_entry(entry: &PurgeEntry, now: Moment) -> Result<SystemId, PurgeObstacle> {
    check_fresh(now, entry.at, "the check of the entry")?;
    if !entry.is_whole {
        return Err(PurgeObstacle::NotWhole);
    }
    if entry.identity.is_none() || entry.identity != entry.identity_when_decided {
        return Err(PurgeObstacle::Exchanged);
    }
    if !entry.is_idle {
        return Err(PurgeObstacle::InUse);
    }
    if !entry.is_on_one_device {
        return Err(PurgeObstacle::Mounted);
    }
    entry.system_id.ok_or_else(|| RemovalRefusal::UnreadableControl.into())
}

/// Checks all proofs except the lock and the approval. Returns where the entry left the leader's
/// history, or `None` if it is covered.
fn check_evidence(purge: &PurgeEvidence) -> Result<Option<Fork>, PurgeObstacle> {
    let cluster = check_entry(&purge.entry, purge.now)?;
    if purge.protected {
        return Err(RemovalRefusal::Protected.into());
    }
    check_leader(purge.leadership.as_ref(), Some(cluster), purge.now)?;
    let (needs, leaders, fork) = compare(purge)?;
    other_copies::check_remaining(&Copies {
        now: purge.now,
        wanted: purge.min_copies,
        max_backup_age: purge.max_backup_age,
        cluster,
        needs,
        leaders,
        members: purge.members.clone(),
        backup: purge.backup,
    })?;
    Ok(fork)
}

/// What the copies must contain, the leader's history, and where the entry left it.
type PurgeComparison = ((Timeline, Lsn), Vec<(Timeline, Lsn)>, Option<Fork>);

fn compare(purge: &PurgeEvidence) -> Result<PurgeComparison, RemovalRefusal> {
    let content = purge.content.as_ref().ok_or(RemovalRefusal::HistoryUnknown)?;
    check_fresh(purge.now, content.at, "the check of its content")?;
    let leader = purge.leadership.as_ref().map(|found| &found.leader);
    let found = content.leaders.as_ref().filter(|found| Some(&found.member) == leader);
    let found = found.ok_or(RemovalRefusal::HistoryUnknown)?;
    check_fresh(purge.now, found.at, "the leader's history")?;
    let mut leaders = found.switches.clone();
    leaders.push((found.timeline, Lsn(u64::MAX)));
    let fork = match (content.end, content.unreplicated_wal().ok_or(RemovalRefusal::HistoryUnknown)?) {
        (Some(end), UnreplicatedWal::Nothing) => return Ok(((content.timeline, end), leaders, None)),
        // The end of its WAL is unknown, so other copies may lack some of it.
        (None, UnreplicatedWal::Nothing) => None,
        (_, UnreplicatedWal::Beyond { fork, .. }) => Some(fork),
    };
    // The common part must remain in other copies, even if the rest is lost.
    let at = fork.unwrap_or_default();
    let shared = leaders.iter().find(|(_, left)| at <= *left).map_or(found.timeline, |(on, _)| *on);
    let is_unique = !content.has_only_unconfirmed_wal();
    Ok(((shared, at), leaders, is_unique.then_some(Fork { at: fork })))
}

impl PurgeObstacle {
    /// Returns what the operator can do.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Proof(
                RemovalRefusal::LockOfAnother(_) | RemovalRefusal::LockExpired | RemovalRefusal::NoLock,
            ) => "ask again when that one is done",
            Self::Proof(RemovalRefusal::LeaderChanged | RemovalRefusal::Stale(_)) => "ask again",
            Self::Proof(RemovalRefusal::HistoryUnknown) => {
                "check that the leader answers and that the entry's pg_wal can be read, and ask again"
            }
            Self::Proof(RemovalRefusal::UnreadableControl) => {
                "check it, and remove it by hand if you do not need its data"
            }
            Self::Proof(refusal) => refusal.advice(),
            Self::NotWhole => "see what it is with matriarchctl quarantine show",
            Self::Exchanged => "check the entry, and repeat the request",
            Self::InUse => "stop that process",
            Self::Mounted => "unmount what is mounted in it",
            Self::Unique { .. } => {
                "inspect a copy of it; then two people must approve its loss: matriarchctl quarantine purge"
            }
            Self::Apart => {
                "check its ticket (matriarchctl quarantine show) for their locations, and clear them"
            }
            Self::Young => "wait, or free it with matriarchctl quarantine purge",
        }
    }
}

impl fmt::Display for PurgeObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the entry stays in the quarantine: ")?;
        match self {
            Self::Proof(refusal) => refusal.reason(f),
            Self::NotWhole => f.write_str("it is not a data directory that was moved aside whole"),
            Self::Exchanged => f.write_str("it has changed since this was decided"),
            Self::InUse => f.write_str("a process uses it"),
            Self::Mounted => f.write_str("another file system is mounted in it"),
            Self::Unique { fork: Some(fork) } => write!(f, "its WAL beyond {fork} exists nowhere else"),
            Self::Unique { fork: None } => f.write_str("the end of its WAL is unknown"),
            Self::Apart => f.write_str("it has external parts whose location is unknown or occupied"),
            Self::Young => f.write_str("it has not been kept for matriarch.quarantine_retention"),
        }?;
        write!(f, "; {}", self.advice())
    }
}

#[cfg(test)]
mod tests;
