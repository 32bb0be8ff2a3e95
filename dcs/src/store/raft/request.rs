//! Defines the requests of clients to a member of the Raft store, and the answers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::store::raft::StoreMember;
use crate::store::raft::command::RaftAction;
use crate::store::{Committed, StoreSnapshot, Txn};

/// A request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    /// Reads all keys below a prefix. The read is linearizable.
    Load { prefix: String },
    /// Runs a transaction without writes. The read is linearizable.
    Look(Txn),
    /// Does [`RaftAction::Touch`] and [`RaftRequest::Look`] with one question to the leader.
    Renew { lease: i64, look: Txn },
    /// Reads the state of a lease. The read is linearizable.
    Lease { lease: i64 },
    /// Reads the length of the log.
    Length,
    /// Adds a command to the log.
    Run(RaftAction),
    /// Lists the members, as the member that answers knows them.
    Members,
    /// Asks a member for its identity. Used before a store exists.
    Introduce,
    /// Watches all keys below a prefix, starting with a revision.
    Watch { prefix: String, from: i64 },
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum RaftReply {
    Loaded(StoreSnapshot),
    Committed(Committed),
    Done,
    /// The ttl in milliseconds, and the number of renewals in the log; `None` if the lease does not exist.
    Lease(Option<(u64, u64)>),
    /// Number of log entries since the store was created.
    Length(u64),
    Members(Vec<StoreMember>),
    Introduced(Introduction),
}

/// The identity of a member, before it takes part in Raft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub member: u64,
    /// ID of the store; 0 if it has none yet.
    pub cluster: u64,
    /// The members that created the store, with their addresses.
    pub founders: BTreeMap<u64, String>,
    /// All addresses in its configuration including its own, sorted.
    pub list: Vec<String>,
    /// Addresses of the members, including learners.
    pub known: Vec<String>,
}

impl RaftRequest {
    /// True if clients outside this process may send this request.
    pub fn is_for_clients(&self) -> bool {
        match self {
            Self::Run(what) => match what {
                RaftAction::Commit(_)
                | RaftAction::Grant { .. }
                | RaftAction::Touch { .. }
                | RaftAction::Admit { .. } => true,
                RaftAction::Expel { .. } => true,
                RaftAction::Revoke { generation, .. } => generation.is_none(),
                RaftAction::RenewInMemory
                | RaftAction::Name { .. }
                | RaftAction::Move { .. }
                | RaftAction::Learn { .. }
                | RaftAction::Promote { .. } => false,
            },
            Self::Load { .. }
            | Self::Look(_)
            | Self::Renew { .. }
            | Self::Lease { .. }
            | Self::Length
            | Self::Members
            | Self::Introduce
            | Self::Watch { .. } => true,
        }
    }

    /// True if the request can safely be sent twice.
    pub fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Run(_))
    }
}
