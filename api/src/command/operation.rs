//! `/operation`: begins, shows and cancels long work of the whole cluster. Any member answers,
//! because the state is in the store.

use http::Method;
use matriarch_config::NodeName;
use matriarch_dcs::{
    KeyringChange, MajorUpgrade, Operation, OperationResult, RestartFilter, RestoreSource, RollingRestart,
    Upgrade, UpgradeAction,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::restart::RestartBody;
use super::{CommandReply, RestCommand};
use crate::call::{NoBody, RestCall};
use crate::lenient::NumberOrText;

/// `POST /operation`.
pub static BEGIN_OPERATION: RestCall<OperationRequest, OperationStatus> = RestCall::command(
    Method::POST,
    "/operation",
    &[202, 400, 409, 411, 422, 503],
    "Begins or schedules an operation, such as a rolling restart or a restore. Only one can be open.",
    |context, request: OperationRequest| {
        if !request.is_for_operate() {
            context.require_approver(&request.title())?;
        }
        Ok(RestCommand::BeginOperation { by: context.caller(), request })
    },
)
.hint(r#"send the kind of the operation, such as {"kind": "rolling_restart"}"#);

/// `GET /operation`.
pub static SHOW_OPERATION: RestCall<NoBody, OperationStatus> = RestCall::command(
    Method::GET,
    "/operation",
    &[200, 404, 503],
    "The open operation, or the last one with its result.",
    |_, _| Ok(RestCommand::ShowOperation),
);

/// `DELETE /operation`.
pub static CANCEL_OPERATION: RestCall<NoBody, OperationStatus> = RestCall::command(
    Method::DELETE,
    "/operation",
    &[200, 404, 409, 503],
    "Cancels the open operation. It ends before its next phase.",
    |context, _| Ok(RestCommand::CancelOperation { by: context.caller() }),
);

/// A request for an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum OperationRequest {
    /// Restarts PostgreSQL on one member after the other. The leader is last, after a switchover.
    RollingRestart(RollingRestartRequest),
    /// Replaces the data of the cluster. Clients are disconnected. The leader keeps the present data in
    /// its quarantine.
    Restore {
        /// `copy`: the copy from `POST /backups`. `undo`: the data from before the last restore.
        #[schemars(with = "String")]
        source: RestoreSource,
    },
    /// Changes the certificates or the passwords of all members, without a restart.
    Credentials {
        /// `tls_on`, `tls_off`, `authority` or `passwords`.
        #[schemars(with = "String")]
        change: KeyringChange,
    },
    /// Changes the major version of PostgreSQL, or takes that back.
    MajorUpgrade(UpgradeRequest),
    /// Takes a member out of each quorum, and then stops it. Its data directory stays.
    MemberRemoval {
        /// Its name.
        #[schemars(with = "String")]
        member: NodeName,
    },
}

impl OperationRequest {
    /// True if the role `operate` may begin it. Such an operation loses no data, and runs no code of database users.
    fn is_for_operate(&self) -> bool {
        match self {
            Self::RollingRestart(_) => true,
            Self::MajorUpgrade(upgrade) => upgrade.action == UpgradeAction::CheckUndo,
            Self::Restore { .. } | Self::Credentials { .. } | Self::MemberRemoval { .. } => false,
        }
    }

    /// Its name in a refusal.
    fn title(&self) -> String {
        match self {
            Self::RollingRestart(_) => "a rolling restart".to_owned(),
            Self::Restore { .. } => "the restore of the cluster".to_owned(),
            Self::Credentials { change } => format!("the {}", change.title()),
            Self::MajorUpgrade(upgrade) => format!("the {}", upgrade.action.title()),
            Self::MemberRemoval { .. } => "the removal of a member".to_owned(),
        }
    }
}

/// A part of a major upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(inline)]
pub struct UpgradeRequest {
    /// `check` (the default), `upgrade`, `check_undo`, `undo`, `finish`, `release_backup` or `reindex`.
    #[schemars(with = "String")]
    pub action: UpgradeAction,
    /// The new major version, for `check` and `upgrade`.
    pub to: u32,
    /// The directory of its programs. Default: the usual places.
    pub bin_dir: Option<String>,
    /// The standby that stays on the old version.
    #[schemars(with = "Option<String>")]
    pub keep: Option<NodeName>,
    /// The standby with the new collation, to which `reindex` switches over first.
    #[schemars(with = "Option<String>")]
    pub candidate: Option<NodeName>,
    /// No standby stays on the old version.
    pub all_standbys: bool,
}

impl From<UpgradeRequest> for Upgrade {
    fn from(UpgradeRequest { action, to, bin_dir, keep, candidate, all_standbys }: UpgradeRequest) -> Self {
        let plan = MajorUpgrade { to, bin_dir, ..MajorUpgrade::default() };
        Self { action, plan, keep, candidate, all_standbys, ..Self::default() }
    }
}

/// The conditions of a rolling restart. All of them can be left out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(inline)]
pub struct RollingRestartRequest {
    /// The time, in ISO 8601 with a time zone. Default: now.
    pub schedule: Option<String>,
    /// Not the leader.
    pub replicas_only: bool,
    /// Only where a restart is pending.
    pub restart_pending: bool,
    /// Only where PostgreSQL is older than this version, such as 16.1.
    pub postgres_version: Option<String>,
    /// The timeout for each start, such as 90 (seconds) or 5min.
    pub timeout: Option<String>,
}

impl RollingRestartRequest {
    /// Checks the fields as `POST /restart` does. Returns the first phase, and the scheduled time.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn check(self) -> Result<(RollingRestart, Option<String>), CommandReply> {
        let body = RestartBody {
            schedule: self.schedule.into(),
            postgres_version: self.postgres_version.into(),
            timeout: self.timeout.map(NumberOrText::Text).into(),
            ..RestartBody::default()
        };
        let checked = body.check(false)?;
        let filter = RestartFilter {
            replicas_only: self.replicas_only,
            pending: self.restart_pending,
            below_version: checked.postgres_version.map(|(number, _)| number),
        };
        let timeout = checked.timeout.map(|timeout| timeout.as_secs());
        let restart = RollingRestart { filter, timeout, ..RollingRestart::default() };
        Ok((restart, checked.schedule.map(|(_, text)| text)))
    }
}

/// The state of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Operation")]
pub struct OperationStatus {
    /// Its number. A later operation has a higher one.
    pub id: u64,
    /// Its kind, such as `rolling_restart`.
    pub kind: String,
    /// The user who requested it; empty for the shared login.
    pub asked_by: String,
    /// The time for which it was scheduled, in ISO 8601.
    pub scheduled_at: Option<String>,
    /// How far it is.
    pub state: OperationState,
    /// Its phase or its result, as a sentence for people.
    pub text: String,
}

/// How far an operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
#[allow(missing_docs, reason = "with a text for each value, the schema would be no plain enum")]
pub enum OperationState {
    Scheduled,
    Running,
    Cancelling,
    Done,
    Cancelled,
    Failed,
}

impl From<&Operation> for OperationStatus {
    fn from(operation: &Operation) -> Self {
        let state = match operation.result {
            Some(OperationResult::Done) => OperationState::Done,
            Some(OperationResult::Cancelled) => OperationState::Cancelled,
            Some(OperationResult::Failed(_)) => OperationState::Failed,
            None if operation.waits_until().is_some() => OperationState::Scheduled,
            None if operation.cancelled_by.is_some() => OperationState::Cancelling,
            None => OperationState::Running,
        };
        Self {
            id: operation.id,
            kind: operation.work.kind().to_owned(),
            asked_by: operation.asked_by.clone(),
            scheduled_at: operation.scheduled_at.clone(),
            state,
            text: operation.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_role_operate_begins_nothing_that_loses_data() {
        let is_allowed =
            |request| serde_json::from_value::<OperationRequest>(request).unwrap().is_for_operate();
        assert!(is_allowed(json!({"kind": "rolling_restart"})));
        assert!(!is_allowed(json!({"kind": "restore", "source": "undo"})));
        for action in ["check", "upgrade", "undo", "finish", "release_backup", "reindex"] {
            assert!(!is_allowed(json!({"kind": "major_upgrade", "action": action})), "{action}");
        }
    }
}
