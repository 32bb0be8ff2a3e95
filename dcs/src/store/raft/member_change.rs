//! Describes changes of the Raft store's members, for the log and the audit log.

use std::fmt;

/// A change of the members, reported by the Raft leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberChange {
    /// What has changed.
    pub act: MemberAction,
    /// The member's address, and its name if it has one.
    pub member: String,
    /// Address of the client that requested the change. `None` if the Raft leader did it itself.
    pub asker: Option<String>,
}

/// A change of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberAction {
    /// A new member with this address may join.
    Admitted,
    /// The member has joined as a learner and receives the log.
    Joined,
    /// The member can vote now.
    Votes,
    /// The member was removed.
    Removed,
}

impl fmt::Display for MemberAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Admitted => "may join the embedded store",
            Self::Joined => "has joined the embedded store and is catching up",
            Self::Votes => "votes in the embedded store from now on",
            Self::Removed => "was removed from the embedded store",
        })
    }
}

impl MemberChange {
    /// Describes who requested the change.
    #[must_use]
    pub fn who(&self) -> String {
        match &self.asker {
            Some(asker) => format!("a client at {asker}"),
            None => "the store's leader".to_owned(),
        }
    }
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}; asked for by {}", self.member, self.act, self.who())
    }
}
