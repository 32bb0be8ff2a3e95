//! Decides who must agree before a data directory or quarantine entry is touched, and if an
//! approval is valid. The caller has checked the users' identities. Unknown facts count as the
//! worst case.

use alloc::string::String;
use core::fmt;
use core::time::Duration;

use matriarch_dcs::Moment;
use serde::{Deserialize, Serialize};

pub use matriarch_config::UserRight;

/// How far the wall clock may go back during a request before it counts as wrong.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// Who must agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApprovalLevel {
    /// No approval is needed.
    Auto,
    /// One named person, who types the three words that the target node shows.
    Confirm,
    /// A second person, not the one who asked.
    TwoPerson,
}

/// The requested action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProtectedAction {
    /// Move a data directory to the quarantine.
    Retire,
    /// Put an entry of the quarantine back.
    Restore,
    /// Delete an entry of the quarantine.
    Purge,
    /// Switch off deletion protection.
    Unprotect,
    /// Switch off the protection of the cluster's records in the store.
    Forget,
    /// Move a data directory to the quarantine although only it may have some acknowledged commits.
    Lose,
}

impl ProtectedAction {
    /// All actions.
    pub const ALL: [Self; 6] =
        [Self::Retire, Self::Restore, Self::Purge, Self::Unprotect, Self::Forget, Self::Lose];

    /// Returns the word for this action on the command line.
    #[must_use]
    pub fn command_name(self) -> &'static str {
        match self {
            Self::Retire => "retire",
            Self::Restore => "restore",
            Self::Purge => "purge",
            Self::Unprotect => "unprotect",
            Self::Forget => "forget",
            Self::Lose => "lose",
        }
    }
}

/// WAL that only this directory has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalAtRisk {
    /// None; other copies have all of it.
    Nothing,
    /// WAL without acknowledged commits.
    Unacknowledged,
    /// WAL that may contain acknowledged commits.
    PossiblyAcknowledged,
    /// Unknown.
    Unknown,
}

/// The data that the action affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AffectedData {
    /// True if the data belongs to the leader.
    pub leader: bool,
    /// Verified copies that remain. `None` if they could not be counted.
    pub copies: Option<u32>,
    /// Number of copies that must remain.
    pub min_copies: u32,
    /// WAL that only this directory has.
    pub unique: WalAtRisk,
}

/// Returns who must agree to this action.
#[must_use]
pub fn level(action: ProtectedAction, affected: &AffectedData) -> ApprovalLevel {
    match action {
        // One person is enough if other copies have all of the data, which `purge.rs` checks.
        ProtectedAction::Purge if affected.unique == WalAtRisk::Nothing => return ApprovalLevel::Confirm,
        ProtectedAction::Purge
        | ProtectedAction::Unprotect
        | ProtectedAction::Forget
        | ProtectedAction::Lose => return ApprovalLevel::TwoPerson,
        ProtectedAction::Retire | ProtectedAction::Restore => {}
    }
    let last = affected.copies.is_none_or(|copies| copies == 0);
    let by_unique = match affected.unique {
        WalAtRisk::PossiblyAcknowledged | WalAtRisk::Unknown => ApprovalLevel::TwoPerson,
        WalAtRisk::Unacknowledged => ApprovalLevel::Confirm,
        WalAtRisk::Nothing => ApprovalLevel::Auto,
    };
    let by_copies = match affected.copies {
        _ if affected.leader || last => ApprovalLevel::TwoPerson,
        Some(copies) if copies >= affected.min_copies => ApprovalLevel::Auto,
        _ => ApprovalLevel::Confirm,
    };
    by_unique.max(by_copies)
}

/// A user whose password or certificate was checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedUser {
    /// The configured user. `None` for the shared login (`restapi.authentication`).
    pub name: Option<String>,
    /// True for a program.
    pub automation: bool,
    /// The user who owns this program's password, and so must not approve its requests.
    #[serde(default)]
    pub owner: Option<String>,
    /// The user's role.
    pub role: UserRight,
}

/// One reading of the node's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clocks {
    /// Identifies the start of the machine. Moments from different starts cannot be compared.
    pub boot: u128,
    /// Monotonic clock that includes suspend time.
    pub moment: Moment,
    /// Wall clock: seconds since 1970.
    pub wall: i64,
}

/// Identifies an action. An approval is valid only for an equal subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalSubject {
    /// The action.
    pub action: ProtectedAction,
    /// The node or the cluster.
    pub place: String,
    /// The directory or entry, with device and inode.
    pub object: String,
}

/// A request, stored on the target node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRequest {
    /// Random number that is used once.
    pub ticket: u128,
    /// The requested action.
    pub subject: ApprovalSubject,
    /// Who must agree.
    pub level: ApprovalLevel,
    /// The user who asks.
    pub requester: VerifiedUser,
    /// The reason.
    pub reason: String,
    /// The three words that the target node shows.
    pub words: String,
    /// Time of the request.
    pub asked: Clocks,
    /// How long the request is valid.
    pub lasts: Duration,
    /// True if the action has begun.
    pub spent: bool,
}

/// A user's approval of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approval {
    /// Ticket of the request.
    pub ticket: u128,
    /// The action as the user saw it.
    pub subject: ApprovalSubject,
    /// The user who approves.
    pub by: VerifiedUser,
    /// The words that the user typed.
    pub words: String,
}

/// Why an action is not allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApprovalDenial {
    /// The role of the requester is read-only.
    MayNotAsk,
    /// The request needs two people, but it came from the shared login.
    UnnamedRequester,
    /// The reason is missing.
    NoReason,
    /// There is no approval yet.
    Missing,
    /// The approval was used before.
    Spent,
    /// There is no such ticket.
    Forged,
    /// The approval is for another action.
    OtherSubject,
    /// The request has expired.
    Expired,
    /// The machine was restarted since the request.
    Restarted,
    /// A clock went back.
    ClockSetBack,
    /// The approval came from the shared login.
    Nameless,
    /// A program cannot approve.
    Automation,
    /// The role does not allow it.
    MayNotApprove,
    /// The requester tried to approve the request.
    Own,
    /// The words differ from those that the target node shows.
    WrongWords,
}

impl fmt::Display for ApprovalDenial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MayNotAsk => "this user has read-only access: use one with the operate or approve role",
            Self::UnnamedRequester => {
                "this takes two people, and the shared login does not identify a person: ask with your personal login, with matriarchctl --user NAME"
            }
            Self::NoReason => "a reason is missing: say why this has to be done",
            Self::Missing => "the request is not approved yet",
            Self::Spent => "this approval has already been used, and is valid for one action only: ask again",
            Self::Forged => "there is no such request here: look at the pending requests of this node",
            Self::OtherSubject => {
                "this approval was given for another action: look at the request, and approve that one"
            }
            Self::Expired => "the request has expired: ask again",
            Self::Restarted => {
                "the machine was restarted after the request, so the age of the request is not known: ask again"
            }
            Self::ClockSetBack => {
                "a clock of this machine was set back after the request: correct it, and ask again"
            }
            Self::Nameless => "the shared login does not identify a person: approve with your personal login",
            Self::Automation => "a program may ask, but only a person may agree",
            Self::MayNotApprove => {
                "this user's role cannot approve it: that needs the role approve"
            }
            Self::Own => "the person who asked cannot approve: it takes a second person",
            Self::WrongWords => {
                "the confirmation phrase does not match the target node's: you may be on the wrong node"
            }
        })
    }
}

/// Checks if the action may begin now.
///
/// # Errors
/// The first missing condition.
pub fn check_approval(
    request: &ApprovalRequest,
    approval: Option<&Approval>,
    now: &Clocks,
) -> Result<(), ApprovalDenial> {
    if request.requester.role < UserRight::Operate {
        return Err(ApprovalDenial::MayNotAsk);
    }
    if request.spent {
        return Err(ApprovalDenial::Spent);
    }
    check_deadlines(request, now)?;
    if request.level == ApprovalLevel::Auto {
        return Ok(());
    }
    if request.level == ApprovalLevel::TwoPerson && request.requester.name.is_none() {
        return Err(ApprovalDenial::UnnamedRequester);
    }
    if request.level == ApprovalLevel::TwoPerson && request.reason.trim().is_empty() {
        return Err(ApprovalDenial::NoReason);
    }
    let approval = approval.ok_or(ApprovalDenial::Missing)?;
    if approval.ticket != request.ticket {
        return Err(ApprovalDenial::Forged);
    }
    if approval.subject != request.subject {
        return Err(ApprovalDenial::OtherSubject);
    }
    let by = &approval.by;
    if by.name.is_none() {
        return Err(ApprovalDenial::Nameless);
    }
    if by.automation {
        return Err(ApprovalDenial::Automation);
    }
    match request.level {
        ApprovalLevel::Auto | ApprovalLevel::Confirm => {
            if by.role < UserRight::Operate {
                return Err(ApprovalDenial::MayNotApprove);
            }
            if request.words.is_empty() || approval.words != request.words {
                return Err(ApprovalDenial::WrongWords);
            }
        }
        ApprovalLevel::TwoPerson => {
            if by.role < UserRight::Approve {
                return Err(ApprovalDenial::MayNotApprove);
            }
            let requester = &request.requester;
            if by.name == requester.name || by.name == requester.owner {
                return Err(ApprovalDenial::Own);
            }
        }
    }
    Ok(())
}

fn check_deadlines(request: &ApprovalRequest, now: &Clocks) -> Result<(), ApprovalDenial> {
    check_not_expired(&request.asked, request.lasts, now)
}

/// Checks if a time span has not ended. Both clocks must agree, and neither may have gone back.
///
/// # Errors
/// Why it has ended, or why this is unknown.
pub fn check_not_expired(since: &Clocks, span: Duration, now: &Clocks) -> Result<(), ApprovalDenial> {
    if now.boot != since.boot {
        return Err(ApprovalDenial::Restarted);
    }
    let back = i64::try_from(CLOCK_TOLERANCE.as_secs()).unwrap_or(0);
    if now.moment < since.moment || now.wall < since.wall.saturating_sub(back) {
        return Err(ApprovalDenial::ClockSetBack);
    }
    let age = now.wall.saturating_sub(since.wall).max(0).unsigned_abs();
    if now.moment.since(since.moment) > span || age > span.as_secs() {
        return Err(ApprovalDenial::Expired);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
