//! The rules of the read lease: a leader that can be replaced early answers a statement only if it was certain to
//! lead a moment before (S8, docs/src/concepts/failover.md).
//!
//! Each of these proves that no later leader had begun its promotion when the question was sent:
//! - The store shows the leader key of this epoch.
//! - The standbys of a [`CommitQuorum`] still stream from this epoch. One of them must leave before a promotion.
//!
//! The promises of failsafe mode prove nothing: once that mode is switched off, a successor needs no votes.

use alloc::collections::BTreeSet;
use core::time::Duration;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{Epoch, PeerAnswer};

use crate::election::silent_leader;
use crate::observation::Observation;
use crate::sync::resolver::RequiredAcks;
use crate::sync::{candidate, primary, standby_names};

/// A proof is good for the statements that arrive within this time after its question was sent.
pub const DURATION: Duration = Duration::from_millis(200);
/// A server answers nothing for this time after its promotion has begun. It is longer than [`DURATION`] even if one
/// clock is 10 % slow and the other 10 % fast.
pub const SUCCESSOR_WAIT: Duration = Duration::from_millis(250);

/// True if a primary on this node needs the read lease. Otherwise it has stopped before another one is promoted.
#[must_use]
pub fn is_needed(seen: &Observation) -> bool {
    silent_leader::is_switched_on(seen)
}

/// True if matriarch chooses the synchronous standbys of a primary on this node.
#[must_use]
pub fn is_synchronous(seen: &Observation) -> bool {
    primary::mode(seen) != SynchronousMode::Off
}

/// The standbys that could confirm a commit. Whichever sync record the store has, a new leader needs one of each such
/// set (`resolver.rs`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitQuorum {
    /// The epoch of this leader.
    pub epoch: Epoch,
    /// The members in `synchronous_standby_names`.
    pub standbys: BTreeSet<NodeName>,
    /// How many of them a commit needs. 0 if no other member may lead.
    pub needed: usize,
}

impl CommitQuorum {
    /// Returns the quorum of a running primary. `None` if its list is a placeholder, or not its own.
    #[must_use]
    pub fn of(seen: &Observation) -> Option<Self> {
        let epoch = seen.lease.filter(|_| seen.is_primary() && seen.store.restored.is_none())?.epoch;
        let view = seen.view();
        let record = &primary::own_record(seen, &view)?.value;
        match standby_names::read(&seen.postgres.running.as_ref()?.standby_names) {
            RequiredAcks::For { names, count } => {
                let is_listed =
                    |member: &&NodeName| names.iter().any(|name| name.eq_ignore_ascii_case(member.as_str()));
                let standbys = view.members.keys().filter(is_listed).cloned().collect();
                Some(Self { epoch, standbys, needed: count })
            }
            RequiredAcks::NoStandby if candidate::is_only_candidate(record, seen.me.name.as_str()) => {
                Some(Self { epoch, standbys: BTreeSet::new(), needed: 0 })
            }
            RequiredAcks::NoStandby | RequiredAcks::Forever | RequiredAcks::Foreign => None,
        }
    }

    /// True if the standby with this answer has not left this leader. Patroni reports no epoch, but no leader is
    /// replaced early while a member runs it.
    #[must_use]
    pub fn is_backed_by(&self, answer: &PeerAnswer) -> bool {
        answer.streaming && answer.epochs.replicates_from.is_none_or(|epoch| epoch == self.epoch)
    }
}
