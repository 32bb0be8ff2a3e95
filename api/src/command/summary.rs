//! Describes a command for the list of changes, in the words of `matriarchctl`.

use matriarch_dcs::{KeyringChange, RestoreSource, UpgradeAction};

use super::operation::OperationRequest;
use super::{ApprovalCommand, RestCommand};
use crate::backups::BackupRequest;

/// Returns the options that are set.
fn options(all: &[(&str, Option<&String>)]) -> String {
    all.iter().filter_map(|(name, value)| Some(format!(" --{name} {}", (*value)?))).collect()
}

fn time(schedule: Option<&(i64, String)>) -> Option<&String> {
    schedule.map(|(_, text)| text)
}

impl RestCommand {
    /// Returns `None` for a command that changes nothing, or writes its own entry. `member` is the one that gets it.
    pub(crate) fn summary(&self, member: &str) -> Option<String> {
        Some(match self {
            Self::Switchover(it) => {
                let (name, at) =
                    (if it.leader.is_some() { "switchover" } else { "failover" }, it.scheduled_at.as_ref());
                let given = [
                    ("candidate", it.candidate.as_ref()),
                    ("site", it.site.as_ref()),
                    ("scheduled", time(at)),
                ];
                format!("{name}{}", options(&given))
            }
            Self::CancelSwitchover => "flush switchover".to_owned(),
            Self::Restart(it) => {
                format!("restart {member}{}", options(&[("scheduled", time(it.schedule.as_ref()))]))
            }
            Self::CancelRestart => format!("flush {member} restart"),
            Self::BeginOperation { request, .. } => operation(request)?,
            Self::CancelOperation { .. } => "operation --cancel".to_owned(),
            Self::Invite(it) => format!("member add {} {}", it.member.name, it.member.address),
            Self::EndSession { request, .. } => {
                let how = if request.terminate { "terminate" } else { "cancel" };
                format!("activity: {how} session {} on {member}", request.pid)
            }
            Self::Reload => format!("reload {member}"),
            Self::Reinitialize { entry: None, .. } => format!("reinit {member}"),
            Self::Reinitialize { entry: Some(entry), .. } => {
                format!("quarantine restore {entry} on {member}")
            }
            Self::LeaveRunning => format!("handover {member}"),
            Self::Backup(BackupRequest::Restore(it)) => {
                let given =
                    [("to", &it.to), ("backup", &it.backup), ("table", &it.table), ("into", &it.into)];
                format!("restore{}", options(&given.map(|(name, value)| (name, value.as_ref()))))
            }
            Self::Backup(BackupRequest::Run(work)) => format!("backup: {work:?}").to_lowercase(),
            Self::Backup(BackupRequest::Discard) => "backup discard".to_owned(),
            Self::Consult(ApprovalCommand::Ask { act, .. }) => format!("approvals ask {act} on {member}"),
            Self::Consult(ApprovalCommand::Agree { .. }) => format!("approval of a request on {member}"),
            _ => return None,
        })
    }
}

fn operation(request: &OperationRequest) -> Option<String> {
    let words = match request {
        OperationRequest::RollingRestart(_) => "restart",
        OperationRequest::Restore { source: RestoreSource::Copy } => "restore --accept",
        OperationRequest::Restore { source: RestoreSource::Undo } => "restore --undo",
        OperationRequest::Credentials { change: KeyringChange::TlsOn } => "tls on",
        OperationRequest::Credentials { change: KeyringChange::TlsOff } => "tls off",
        OperationRequest::Credentials { change: KeyringChange::Authority } => "tls new-authority",
        OperationRequest::Credentials { change: KeyringChange::Names } => "tls new-names",
        OperationRequest::Credentials { change: KeyringChange::Passwords } => "new-passwords",
        OperationRequest::MemberRemoval { member } => return Some(format!("member remove {member}")),
        OperationRequest::MajorUpgrade(upgrade) => match upgrade.action {
            UpgradeAction::Check | UpgradeAction::CheckUndo => return None,
            UpgradeAction::Upgrade => return Some(format!("upgrade --to {}", upgrade.to)),
            UpgradeAction::Undo => "upgrade --undo",
            UpgradeAction::Finish => "upgrade --finish",
            UpgradeAction::ReleaseBackup => "upgrade --release-backup",
            UpgradeAction::Reindex => "reindex",
        },
    };
    Some(words.to_owned())
}
