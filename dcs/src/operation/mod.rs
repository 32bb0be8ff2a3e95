//! The record `matriarch/operation`: long work of the cluster that has several phases. There is at
//! most one. It has no lease, and is written only with a guard on its revision.

mod credentials;
mod member_removal;
mod restore;
mod rolling_restart;
mod upgrade;

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Timeline;
pub use credentials::{CredentialsChange, KeyringChange, KeyringStep, MemberKeyring};
pub use member_removal::{MemberRemoval, RemovalPhase};
pub use restore::{Restore, RestorePhase, RestoreSource};
pub use rolling_restart::{MemberTurn, RestartFilter, RestartPhase, RollingRestart, TurnResult};
pub use upgrade::{MajorUpgrade, Upgrade, UpgradeAction, UpgradePhase, UpgradeReport, Writers};

/// An operation. The record stays with its result until the next operation replaces it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// The time of the request in milliseconds since 1970, but always more than that of the
    /// operation before.
    pub id: u64,
    /// The user who requested it.
    pub asked_by: String,
    /// When it begins, as ISO 8601 with offset. `None`: at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled_at: Option<String>,
    /// The reserved timeline at the time of the request.
    pub timeline: Timeline,
    /// Its kind and its phase.
    pub work: Work,
    /// The user who has cancelled it. It then ends before the next phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    /// How it has ended. `None` while it is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<OperationResult>,
}

/// How an operation has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationResult {
    /// All its phases have run.
    Done,
    /// An operator has ended it early.
    Cancelled,
    /// It could not go on, for this reason.
    Failed(String),
}

/// The kind of an operation, with its phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Work {
    /// Restarts Postgres on one member after the other.
    RollingRestart(RollingRestart),
    /// Replaces the data of the cluster.
    Restore(Restore),
    /// Changes the certificates or the passwords.
    Credentials(CredentialsChange),
    /// Changes the major version of Postgres.
    #[serde(rename = "major_upgrade")]
    Upgrade(Upgrade),
    /// Takes a member out of each quorum, and then stops it.
    MemberRemoval(MemberRemoval),
    /// A kind or a phase of a newer version, or a damaged record. It is kept as it was read.
    #[serde(untagged)]
    Unknown(Value),
}

impl Work {
    /// The kinds that this version knows. Each member publishes them.
    pub const KINDS: &[&str] =
        &["rolling_restart", "restore", "credentials", "major_upgrade", "member_removal"];

    /// The name of the kind, as in the record.
    #[must_use]
    pub fn kind(&self) -> &str {
        match self {
            Self::RollingRestart(_) => "rolling_restart",
            Self::Restore(_) => "restore",
            Self::Credentials(_) => "credentials",
            Self::Upgrade(_) => "major_upgrade",
            Self::MemberRemoval(_) => "member_removal",
            Self::Unknown(work) => work.get("kind").and_then(Value::as_str).unwrap_or("unreadable"),
        }
    }

    /// False in the first phase, in which no member does anything but write the next phase.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        match self {
            Self::RollingRestart(restart) => restart.phase != RestartPhase::Requested,
            Self::Restore(restore) => restore.phase != RestorePhase::Requested,
            Self::Credentials(_) | Self::Upgrade(_) | Self::MemberRemoval(_) | Self::Unknown(_) => true,
        }
    }

    /// The name of the kind in sentences.
    #[must_use]
    pub fn title(&self) -> String {
        match self {
            Self::Unknown(_) => format!("operation {:?}", self.kind()),
            Self::Credentials(work) => work.change.title().to_owned(),
            Self::Upgrade(work) => work.action.title().to_owned(),
            known => known.kind().replace('_', " "),
        }
    }
}

/// Prints the phase.
impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RollingRestart(restart) => restart.fmt(f),
            Self::Restore(restore) => restore.fmt(f),
            Self::Credentials(work) => work.fmt(f),
            Self::Upgrade(work) => work.fmt(f),
            Self::MemberRemoval(work) => work.fmt(f),
            Self::Unknown(_) => {
                f.write_str("this version of matriarch does not know it, and leaves it alone")
            }
        }
    }
}

impl Operation {
    /// Why an operation fails that has come back with a backup of the store. The cluster may have
    /// finished it since.
    pub const FROM_BACKUP: &str =
        "it comes from a backup of the store, so it is not continued: request it again if it is still needed";

    /// Reads the record. One that cannot be read counts as an open operation of an unknown kind, so
    /// that it is not overwritten.
    pub(crate) fn read(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_else(|_| Self {
            id: 0,
            asked_by: String::new(),
            scheduled_at: None,
            timeline: Timeline::default(),
            work: Work::Unknown(text.into()),
            cancelled_by: None,
            result: None,
        })
    }

    /// Returns the JSON of the record.
    pub(crate) fn text(&self) -> String {
        // This cannot fail: all keys are strings.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The time at which it begins, if it still waits for that.
    #[must_use]
    pub fn waits_until(&self) -> Option<&str> {
        self.scheduled_at.as_deref().filter(|_| self.result.is_none() && !self.work.has_begun())
    }
}

/// Prints its state as one sentence. It names no user, because pages without a login show it.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (title, phase) = (self.work.title(), &self.work);
        match (&self.result, self.waits_until()) {
            (Some(OperationResult::Done), _) => write!(f, "{title} done"),
            (Some(OperationResult::Cancelled), _) => write!(f, "{title} cancelled"),
            (Some(OperationResult::Failed(why)), _) => write!(f, "{title} failed: {why}"),
            (None, Some(at)) => write!(f, "{title} scheduled at {at}"),
            (None, None) if self.cancelled_by.is_some() => {
                write!(f, "{title} ends after this phase: {phase}")
            }
            (None, None) => write!(f, "{title} in progress: {phase}"),
        }?;
        match &self.work {
            Work::Upgrade(work)
                if work.writers == Writers::NoMember
                    && self.cancelled_by.is_some()
                    && self.result.is_none() =>
            {
                f.write_str(
                    ". A second cancel lets clients write at once, and the indexes may then accept duplicates",
                )
            }
            Work::MemberRemoval(MemberRemoval { member, passwords_stay: Some(why), .. })
                if self.result == Some(OperationResult::Done) =>
            {
                write!(f, ". The host of {member} still knows the passwords of the cluster: {why}")
            }
            Work::Upgrade(work) if self.result.is_some() => write!(f, ". {}", work.outcome()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_of_a_newer_version_is_kept() {
        for work in [r#"{"kind":"upgrade","to":19}"#, r#"{"kind":"rolling_restart","phase":"drain"}"#] {
            let text = format!(r#"{{"id":7,"asked_by":"alice","timeline":3,"work":{work}}}"#);
            let read = Operation::read(&text);
            assert!(matches!(read.work, Work::Unknown(_)), "{read:?}");
            assert_eq!(read.text(), text);
        }
    }

    #[test]
    fn a_damaged_record_is_an_open_operation() {
        let read = Operation::read("{");
        assert_eq!((&read.work, &read.result), (&Work::Unknown("{".into()), &None));
        assert_eq!(Operation::read(&read.text()), read);
    }

    #[test]
    fn a_known_kind_is_written_with_its_name() {
        let work = Work::RollingRestart(RollingRestart::default());
        let written = serde_json::to_value(&work).unwrap();
        assert_eq!(written["kind"], work.kind());
        assert!(Work::KINDS.contains(&work.kind()));
        assert_eq!(serde_json::from_value::<Work>(written).unwrap(), work);
    }
}
