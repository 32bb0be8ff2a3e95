//! Defines the commands in the Raft log and their results. Commands contain no time and no random
//! choice, so every member gets the same result.

use serde::{Deserialize, Serialize};

use crate::store::{Committed, Txn};

/// Identifies a command. If it is repeated after a lost answer, it is applied only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CommandId {
    /// A random number that the member chose when it started.
    pub client: u64,
    /// A counter of this member.
    pub seq: u64,
}

/// A log entry, or the context of a membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftCommand {
    pub id: CommandId,
    /// An index that was already committed when the command was first proposed. The command is
    /// applied only within a limited number of entries after it. So old results can be deleted.
    pub after: u64,
    pub what: RaftAction,
    /// Address of the client that requested the command, if it was not the member itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asker: Option<String>,
}

/// The action of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RaftAction {
    /// Runs a transaction.
    Commit(Txn),
    /// Opens a lease with an ID that the client chose. `ttl` is in milliseconds.
    Grant { lease: i64, ttl: u64 },
    /// Renews a lease, in memory. Only the logs of older stores have it as an entry.
    Touch { lease: i64 },
    /// Ends a lease. With a generation, only if it was not renewed since then.
    Revoke { lease: i64, generation: Option<u64> },
    /// Does nothing. Only the logs of older stores have it.
    RenewInMemory,
    /// Allows a new member at this address to join.
    Admit { address: String },
    /// Records the name of a member.
    Name { member: u64, name: String },
    /// Records the new address of the only member.
    Move { member: u64, address: String },
    /// Adds a member as a learner.
    Learn { member: u64, address: String },
    /// Makes a learner a voter.
    Promote { member: u64 },
    /// Removes a member, by ID or address.
    Expel { member: String, force: bool },
}

impl RaftAction {
    /// Returns the lease that it grants, renews or ends.
    pub fn lease(&self) -> Option<i64> {
        match self {
            Self::Grant { lease, .. } | Self::Touch { lease } | Self::Revoke { lease, .. } => Some(*lease),
            _ => None,
        }
    }

    /// True for membership changes, which Raft itself must process.
    pub fn is_change(&self) -> bool {
        match self {
            Self::Learn { .. } | Self::Promote { .. } | Self::Expel { .. } => true,
            Self::Commit(_)
            | Self::Grant { .. }
            | Self::Touch { .. }
            | Self::Revoke { .. }
            | Self::RenewInMemory
            | Self::Name { .. }
            | Self::Move { .. }
            | Self::Admit { .. } => false,
        }
    }
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CommandOutcome {
    Committed(Committed),
    Done,
    /// The lease does not exist.
    Gone,
    /// The store is full.
    Full,
    /// The command arrived too late and was not applied.
    Late,
}
