//! The answers to operator requests. The daemon translates them for the REST API.

use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

/// A reply to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestReply {
    /// The filters of a restart do not match.
    ConditionsNotMet,
    /// Another job is running.
    Busy,
    /// There is no leader to clone from.
    NoLeader,
    /// This node is the leader.
    IamLeader,
    /// The request is refused, for this reason.
    Refused(String),
    /// The work has started.
    Started,
    /// The stopped server runs again.
    Restarted,
    /// The server did not start, or the start was cancelled.
    RestartFailed,
    /// The server is still starting after the time that the request allowed.
    StillStarting,
}

impl fmt::Display for RequestReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ConditionsNotMet => "the conditions of the restart are not met",
            Self::Busy => "another job is running",
            Self::NoLeader => "there is no leader to clone from",
            Self::IamLeader => "I am the leader, can not reinitialize",
            Self::Refused(why) => why,
            Self::Started => "begun",
            Self::Restarted => "done",
            Self::RestartFailed => "Postgres did not start",
            Self::StillStarting => "Postgres is still starting",
        })
    }
}
