//! The state of a rolling restart in the record `matriarch/operation`.

use std::fmt;

use matriarch_config::NodeName;
use serde::{Deserialize, Serialize};

/// A restart of Postgres on one member after the other.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RollingRestart {
    /// Which members are restarted.
    pub filter: RestartFilter,
    /// How many seconds a server may take to start. `None`: `primary_start_timeout`.
    pub timeout: Option<u64>,
    /// What happens now.
    pub phase: RestartPhase,
    /// The members whose turn is still to come.
    pub waiting: Vec<NodeName>,
    /// The members whose turn is over, in their order.
    pub finished: Vec<MemberTurn>,
}

/// Which members are restarted. Each member checks this when its turn has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RestartFilter {
    /// Not the leader.
    pub replicas_only: bool,
    /// Only where a restart is pending.
    pub pending: bool,
    /// Only where Postgres is older than this `server_version_num`.
    pub below_version: Option<u32>,
}

/// The phase of a rolling restart.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartPhase {
    /// The leader lists the members.
    #[default]
    Requested,
    /// It is the turn of this member. A replica restarts. A leader requests a switchover.
    Restart(NodeName),
    /// This leader has requested a switchover, which restarts its server as a standby.
    Switchover(NodeName),
    /// This member restarts even as the leader, because there was no switchover.
    RestartInPlace(NodeName),
    /// This member was restarted. The next one waits until it streams again.
    CatchUp(NodeName),
    /// The turns of all members are over.
    Finished,
}

impl RestartPhase {
    /// The member whose turn it is.
    #[must_use]
    pub fn member(&self) -> Option<&NodeName> {
        match self {
            Self::Requested | Self::Finished => None,
            Self::Restart(name)
            | Self::Switchover(name)
            | Self::RestartInPlace(name)
            | Self::CatchUp(name) => Some(name),
        }
    }
}

/// The finished turn of one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberTurn {
    /// The member.
    pub member: NodeName,
    /// What it did.
    pub result: TurnResult,
}

/// What a member did in its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TurnResult {
    /// Its Postgres was restarted.
    Restarted,
    /// The filter does not match it.
    Skipped,
}

impl fmt::Display for RollingRestart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.phase {
            RestartPhase::Requested => f.write_str("waiting for the leader to begin"),
            RestartPhase::Restart(name) => write!(f, "it is the turn of {name}"),
            RestartPhase::Switchover(name) => write!(f, "switchover from {name}"),
            RestartPhase::RestartInPlace(name) => write!(f, "{name} stays the leader during its restart"),
            RestartPhase::CatchUp(name) => write!(f, "waiting for {name} to catch up"),
            RestartPhase::Finished => f.write_str("no member is left"),
        }
    }
}
