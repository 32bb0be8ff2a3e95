//! The state of `matriarchctl member remove`.

use std::fmt;

use matriarch_config::NodeName;
use serde::{Deserialize, Serialize};

/// The removal of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRemoval {
    /// The member that leaves.
    pub member: NodeName,
    /// How far it has come.
    pub phase: RemovalPhase,
    /// Why the passwords are not changed afterwards, and what to do. `None`: the operation goes on as their change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords_stay: Option<String>,
}

/// The phases of a removal, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalPhase {
    /// The member leaves the sync record. Until then it votes, and may lead: it may be the only one with a commit.
    LeaveSync,
    /// It may no longer lead, and so leaves the voters of failsafe mode.
    LeaveFailsafe,
    /// The leader records it as removed, and takes it out of the embedded store.
    LeaveStore,
    /// It stops its Postgres and its daemon.
    Stop,
}

/// Prints the phase.
impl fmt::Display for MemberRemoval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let does = match self.phase {
            RemovalPhase::LeaveSync => "leaves the synchronous standbys",
            RemovalPhase::LeaveFailsafe => "leaves the voters of failsafe mode",
            RemovalPhase::LeaveStore => "leaves the store",
            RemovalPhase::Stop => "stops",
        };
        write!(f, "{} {does}", self.member)
    }
}
