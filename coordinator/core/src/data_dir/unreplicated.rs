//! Proof 5: the move does not lose acknowledged commits. Asynchronous: the operator's settings
//! decide about WAL that only this directory has. Synchronous: such WAL is known to be
//! unacknowledged only if no failover since has lost an acknowledged commit (`SyncState::whole`).
//! Otherwise two people must agree.

use matriarch_dcs::{Epoch, Lsn, Timeline};

use crate::data_dir::evidence::{CommitGuarantee, Evidence, WalEvidence, check_age};
use crate::data_dir::refusal::RemovalRefusal;
use crate::observation::LeaderHistory;
use crate::replica::history::{HistoryComparison, compare_histories};
use crate::task::RemovalReason;

/// WAL that only this directory has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnreplicatedWal {
    /// None.
    Nothing,
    /// All WAL after this position.
    Beyond {
        /// Position where it left the leader's history.
        fork: Lsn,
        /// Their last common timeline, if a leader of the cluster wrote this WAL: the server only continued
        /// that timeline, or its daemon promoted it. A server that was promoted by hand waits for no standby.
        on: Option<Timeline>,
    },
}

impl WalEvidence {
    /// Returns the WAL that is not in the leader's history. `None` if that history was not read.
    #[must_use]
    pub fn unreplicated_wal(&self) -> Option<UnreplicatedWal> {
        let leaders = self.leaders.as_ref()?;
        let history = LeaderHistory {
            member: leaders.member.clone(),
            epoch: Epoch::default(),
            timeline: leaders.timeline,
            switches: leaders.switches.clone(),
            settled: true,
            removed_wal: None,
        };
        // If the end is unknown, assume the worst.
        let end = self.end.unwrap_or(Lsn(u64::MAX));
        let comparison = compare_histories(self.timeline, end, self.was_primary, &self.switches, &history);
        let left = leaders.switches.iter().find(|(past, _)| *past == self.timeline);
        Some(match comparison {
            // WAL that ends before the position where the leader left is part of the leader's
            // history.
            HistoryComparison::Diverged { fork } if left.is_some_and(|(_, at)| end <= *at && fork == end) => {
                UnreplicatedWal::Nothing
            }
            HistoryComparison::Diverged { fork } => {
                let continued = left.filter(|(_, at)| *at == fork);
                let promoted = self.switches.iter().find(|(_, at)| self.began_as_leader && *at >= fork);
                let on = continued.or(promoted).map(|(timeline, _)| *timeline);
                UnreplicatedWal::Beyond { fork, on }
            }
            HistoryComparison::Agrees
                if self.timeline == leaders.timeline && end > leaders.written && self.end.is_some() =>
            {
                UnreplicatedWal::Beyond { fork: leaders.written, on: None }
            }
            HistoryComparison::Agrees => UnreplicatedWal::Nothing,
        })
    }

    /// True if it has WAL of its own, and the synchronous mode proves that none of those commits was confirmed.
    #[must_use]
    pub fn has_only_unconfirmed_wal(&self) -> bool {
        match (self.unreplicated_wal(), self.promise) {
            (
                Some(UnreplicatedWal::Beyond { on: Some(on), .. }),
                CommitGuarantee::Synchronous { whole: Some(whole) },
            ) => on >= whole,
            _ => false,
        }
    }
}

/// True if two people agreed to lose the WAL. This counts only for the reinitialization that they
/// saw, not for a rewind or an automatic clone.
fn loss_is_agreed(evidence: &Evidence) -> bool {
    evidence.permission.loss_agreed && evidence.permission.removal_reason == RemovalReason::Reinitialize
}

/// Checks that no acknowledged commit is lost, or that two people agreed to the loss.
pub(super) fn check_no_commit_lost(evidence: &Evidence) -> Result<(), RemovalRefusal> {
    let Some(content) = &evidence.content else { return Err(RemovalRefusal::HistoryUnknown) };
    check_age(evidence, content.at, "the check of its content")?;
    if content.is_being_rewound {
        return Ok(());
    }
    let leader = evidence.leadership.as_ref().map(|found| &found.leader);
    let Some(leaders) = content.leaders.as_ref().filter(|found| Some(&found.member) == leader) else {
        return Err(RemovalRefusal::HistoryUnknown);
    };
    check_age(evidence, leaders.at, "the leader's history")?;
    let Some(unique) = content.unreplicated_wal() else { return Err(RemovalRefusal::HistoryUnknown) };
    let UnreplicatedWal::Beyond { fork, .. } = unique else { return Ok(()) };
    match content.promise {
        CommitGuarantee::Asynchronous | CommitGuarantee::LeftByRestore => Ok(()),
        CommitGuarantee::Synchronous { .. }
            if content.has_only_unconfirmed_wal() || loss_is_agreed(evidence) =>
        {
            Ok(())
        }
        CommitGuarantee::Synchronous { .. } => Err(RemovalRefusal::AtRisk { fork, end: content.end }),
    }
}
