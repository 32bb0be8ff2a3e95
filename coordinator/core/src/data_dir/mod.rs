//! Checks that a data directory may be moved to the quarantine. Seven proofs are needed; the daemon
//! collects them and checks again with fresh evidence just before it acts. A missing proof is a
//! refusal, never a default.

pub mod approval;
mod evidence;
mod free_space;
mod other_copies;
mod purge;
mod refusal;
mod unreplicated;

#[cfg(test)]
mod tests;

use matriarch_dcs::Initialize;

use crate::data_dir::evidence::{check_age, check_cluster_lock, check_leader, check_unchanged_leader};
use crate::task::RemovalReason;
pub use evidence::{
    ClusterLockState, CommitGuarantee, DataDirEvidence, DataDirUsage, Evidence, LeaderAnswer, LeaderEvidence,
    LeaderTimelines, MAX_EVIDENCE_AGE, PathKind, RegisteredCluster, RemovalSettings, SpaceEvidence,
    VerifiedCopy, WalEvidence,
};
pub use other_copies::{BackupCopy, Copies, MemberCopy, check_remaining};
pub use purge::{
    PurgeAuthorization, PurgeEntry, PurgeEvidence, PurgeObstacle, check_purge, check_restore,
    required_approval,
};
pub use refusal::RemovalRefusal;
pub use unreplicated::UnreplicatedWal;

/// Checks if the directory may be moved to the quarantine. Returns the first missing proof.
pub fn check_removal(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    check_directory(evidence)?;
    check_unused(evidence)?;
    check_permission(evidence)?;
    if evidence.permission.removal_reason == RemovalReason::UnfinishedBootstrap {
        // An unfinished bootstrap has served no clients, so it holds no acknowledged commits. If
        // the cluster never existed, it has no leader.
        check_never_served(evidence)?;
        if evidence.leadership.is_none() && evidence.copy.is_none() {
            return Ok(());
        }
        check_other_leader(evidence)?;
        return check_new_copy(evidence);
    }
    if evidence.permission.removal_reason == RemovalReason::PointInTime {
        // The directory stays whole in the quarantine. What replaces it becomes the history of the
        // cluster, so only its leader may do this.
        check_own_leadership(evidence)?;
        free_space::check_space(evidence)?;
        return check_cluster_lock(evidence.cluster_lock.as_ref(), evidence.now);
    }
    check_other_leader(evidence)?;
    check_new_copy(evidence)?;
    // Restored data that were never promoted have confirmed nothing since they left the quarantine.
    // An upgrade loses no commit, and the operator has agreed to the loss by its undo.
    if !matches!(
        evidence.permission.removal_reason,
        RemovalReason::FailedRestore | RemovalReason::OtherVersion
    ) {
        unreplicated::check_no_commit_lost(evidence)?;
    }
    free_space::check_space(evidence)?;
    check_cluster_lock(evidence.cluster_lock.as_ref(), evidence.now)
}

/// Checks if a repair may overwrite WAL that only this directory has, after a copy was made.
/// Nothing is moved, so only the proofs about the leader, the WAL and the lock are needed.
pub fn check_repair(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    check_other_leader(evidence)?;
    unreplicated::check_no_commit_lost(evidence)?;
    check_cluster_lock(evidence.cluster_lock.as_ref(), evidence.now)
}

/// Proof 1: it is the configured directory, it belongs to Postgres, and it was not exchanged since
/// the decision.
fn check_directory(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let directory = &evidence.directory;
    check_age(evidence, directory.at, "the check of the directory")?;
    match directory.kind {
        PathKind::Directory => {}
        PathKind::Relative => return Err(RemovalRefusal::RelativePath),
        PathKind::Link => return Err(RemovalRefusal::Link),
        PathKind::Other => return Err(RemovalRefusal::NoDirectory),
    }
    if directory.precious {
        return Err(RemovalRefusal::SystemDirectory);
    }
    if directory.identity.is_none() || directory.identity_when_decided != directory.identity {
        return Err(RemovalRefusal::Exchanged);
    }
    if let Some(name) = directory.unknown_names.first() {
        return Err(RemovalRefusal::UnknownFiles(name.clone()));
    }
    // Any file may be missing after an interrupted bootstrap.
    let unfinished = evidence.permission.removal_reason == RemovalReason::UnfinishedBootstrap;
    if !unfinished && !directory.has_version {
        return Err(RemovalRefusal::NotPostgres);
    }
    if !unfinished && directory.system_id.is_none() {
        return Err(RemovalRefusal::UnreadableControl);
    }
    if !directory.quarantine_is_near {
        return Err(RemovalRefusal::QuarantineElsewhere);
    }
    Ok(())
}

/// Proof 2: no Postgres process is left, and no other daemon uses the directory.
fn check_unused(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let usage = &evidence.usage;
    let Some(unused_at) = usage.found_unused_at else { return Err(RemovalRefusal::InUse) };
    check_age(evidence, unused_at, "the proof that Postgres has stopped")?;
    if usage.pid_file_alive {
        return Err(RemovalRefusal::PidFileAlive);
    }
    if !usage.locked_by_us {
        return Err(RemovalRefusal::LockedByOthers);
    }
    Ok(())
}

/// Proof 3: another member of this cluster is the leader, answers and takes writes. It remained the
/// leader during the check.
fn check_other_leader(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let found = evidence.leadership.as_ref();
    if found.is_some_and(|found| found.leader == found.me) {
        return Err(RemovalRefusal::IamLeader);
    }
    // An unfinished bootstrap never has the system identifier of the cluster (`check_never_served`).
    let was_member = evidence.permission.removal_reason != RemovalReason::UnfinishedBootstrap;
    check_leader(found, evidence.directory.system_id.filter(|_| was_member), evidence.now)
}

/// Proof 3, for a restore of the cluster: this node is the leader, and took writes until it was
/// stopped for this. Its answer is from before the shutdown, which can take minutes.
fn check_own_leadership(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let found = evidence.leadership.as_ref();
    if found.is_some_and(|found| found.leader != found.me) {
        return Err(RemovalRefusal::LeaderChanged);
    }
    check_unchanged_leader(found, evidence.directory.system_id, evidence.now).map(drop)
}

/// Proof 4, for the replacement: it is a copy of this cluster, on the leader's history.
fn check_new_copy(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let Some(copy) = &evidence.copy else { return Ok(()) };
    if !copy.is_near {
        return Err(RemovalRefusal::CopyElsewhere);
    }
    let cluster = evidence.leadership.as_ref().and_then(|found| found.cluster);
    if cluster != Some(copy.system_id) {
        return Err(RemovalRefusal::ForeignCopy);
    }
    if !copy.leaders.contains(&copy.timeline) {
        return Err(RemovalRefusal::CopyOfAnotherHistory(copy.timeline));
    }
    Ok(())
}

/// For an unfinished bootstrap: checks that the store does not know the cluster by this directory's
/// identifier. If another member leads, the directory belongs to a new replica.
fn check_never_served(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    if evidence.leadership.is_some() {
        return Ok(());
    }
    let Some(found) = evidence.registered else { return Err(RemovalRefusal::StoreSilent) };
    check_age(evidence, found.at, "the check of the store")?;
    match found.initialize {
        Initialize::Invalid => Err(RemovalRefusal::StoreSilent),
        Initialize::Done(id) if evidence.directory.system_id.is_none_or(|own| own == id) => {
            Err(RemovalRefusal::KnownToTheStore)
        }
        Initialize::Done(_) | Initialize::Absent | Initialize::Running => Ok(()),
    }
}

/// Proof 7: the settings and the operator allow the move.
fn check_permission(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let permission = &evidence.permission;
    if permission.protected {
        return Err(RemovalRefusal::Protected);
    }
    // A request that names this node is valid in pause too (as in Patroni).
    if permission.paused && permission.removal_reason != RemovalReason::Reinitialize {
        return Err(RemovalRefusal::Paused);
    }
    let me = evidence.leadership.as_ref().map(|found| &found.me);
    match permission.removal_reason {
        RemovalReason::UnfinishedBootstrap if !permission.our_marker => Err(RemovalRefusal::NoMarker),
        RemovalReason::FailedRewind if !(permission.after_failed_rewind || permission.when_diverged) => {
            Err(RemovalRefusal::Setting("remove_data_directory_on_rewind_failure"))
        }
        RemovalReason::Diverged if !permission.when_diverged => {
            Err(RemovalRefusal::Setting("remove_data_directory_on_diverged_timelines"))
        }
        RemovalReason::Reinitialize if permission.named.is_none() || permission.named.as_ref() != me => {
            Err(RemovalRefusal::NotNamed)
        }
        _ => Ok(()),
    }
}
