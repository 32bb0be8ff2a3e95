//! The state of failsafe mode: the promises of other members to this leader, their votes for this
//! candidate, and the promise of this node.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch, Lsn, Moment};
use serde::{Deserialize, Serialize};

/// The local state of failsafe mode. The `failsafe` record itself is in the store.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct FailsafeState {
    /// Records that this leader tried to write, while the result of the write is unknown. It needs
    /// enough promises by each of them.
    pub unconfirmed: Vec<FailsafeVoters>,
    /// The answers of the members to this leader.
    pub answers: BTreeMap<NodeName, FailsafeAnswer>,
    /// The votes of the members, and of this node, for this candidate.
    #[serde(default)]
    pub votes: BTreeMap<NodeName, FailsafeAnswer>,
    /// The promise of this node.
    pub promise: Option<OwnPromise>,
    /// For how many seconds this node gives no vote, because it may have forgotten a promise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abstains_for: Option<u64>,
    /// The positions of that leader's replication slots, as it last reported them.
    #[serde(default)]
    pub slots: BTreeMap<String, Lsn>,
}

/// The members that decide if a leader continues without the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailsafeVoters {
    /// Their names, with the leader.
    pub names: BTreeSet<NodeName>,
    /// True if a majority of them is enough. False if all must agree, because a member runs Patroni.
    pub majority: bool,
}

impl FailsafeVoters {
    /// Returns the members that the store names. `None` if the leader must stop without the store.
    #[must_use]
    pub fn of(view: &ClusterView) -> Option<Self> {
        let record = view.failsafe.members.as_ref().filter(|record| !record.is_empty())?;
        let majority = !view.failsafe.voters.is_empty();
        let names = if majority { view.failsafe.voters.clone() } else { record.keys().cloned().collect() };
        Some(Self { names, majority })
    }

    /// Number of other members that must promise to let the leader continue.
    #[must_use]
    pub fn promises_needed(&self) -> usize {
        if self.majority { self.names.len() / 2 } else { self.names.len().saturating_sub(1) }
    }

    /// Number of votes that a candidate needs, with its own. So many members do not leave enough
    /// others for a leader without the store.
    #[must_use]
    pub fn votes_needed(&self) -> usize {
        self.names.len().saturating_sub(self.promises_needed())
    }
}

/// A member's answer to the question if this leader may continue without the store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FailsafeAnswer {
    /// When it was last asked.
    pub asked: Moment,
    /// True while that question has no answer.
    pub open: bool,
    /// The result of the last finished question.
    pub reply: FailsafeReply,
    /// The last promise it made.
    pub given: Option<MemberPromise>,
    /// The WAL position that it reported.
    #[serde(default)]
    pub at: Option<Lsn>,
}

/// The result of such a question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailsafeReply {
    /// There was no answer.
    Nothing,
    /// It refused, for this reason.
    Refused(String),
    /// It promised.
    Promised,
}

/// A promise that another member made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberPromise {
    /// The epoch in which it was requested.
    pub epoch: Epoch,
    /// Time just before the question was sent. This leader counts the promise from then, so its own
    /// deadline comes before the end of the promise on the member.
    pub sent: Moment,
    /// How long it is valid. The member counts from the arrival of the question.
    pub span: Duration,
    /// True for an answer of Patroni, which forgets it in a restart
    /// (docs/src/protocol.md#failsafe-mode).
    #[serde(default)]
    pub forgetful: bool,
}

/// A promise of this node: until then it neither takes the leader lease nor starts a writable
/// server. A node that leads or takes writes gives no promise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnPromise {
    /// The leader that asked.
    pub leader: NodeName,
    /// When it ends.
    pub until: Moment,
}
