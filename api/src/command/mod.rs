//! The commands that a node accepts through the REST API, and its replies. Each file of this folder
//! declares the calls of one subject, with the types of their requests and answers.

pub mod activity;
pub mod approvals;
pub mod backups;
pub mod config;
pub mod daemon;
pub mod databases;
pub mod members;
pub mod operation;
pub mod peers;
pub mod quarantine;
pub mod reinitialize;
pub mod restart;
mod summary;
pub mod switchover;
pub mod verify;
pub mod warm;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Lsn};
use serde_json::Value;

pub use self::approvals::ApprovalCommand;
pub use self::restart::RestartRequest;
pub use self::switchover::SwitchoverRequest;
use crate::call::AnyCall;
use crate::change::log::Author;
use crate::identity::CallerIdentity;

/// The calls of this folder, in the order of the reference page.
pub(crate) static CALLS: &[&dyn AnyCall] = &[
    &backups::BEGIN_WORK,
    &config::PATCH_CONFIG,
    &config::PUT_CONFIG,
    &config::CHANGE_CONFIG,
    &config::JUDGE_FILE,
    &config::TRY_SETTINGS,
    &config::LIST_CHANGES,
    &switchover::SWITCHOVER,
    &switchover::CANCEL_SWITCHOVER,
    &switchover::FAILOVER,
    &restart::RESTART,
    &restart::CANCEL_RESTART,
    &operation::BEGIN_OPERATION,
    &operation::SHOW_OPERATION,
    &operation::CANCEL_OPERATION,
    &daemon::RELOAD,
    &reinitialize::REINITIALIZE,
    &peers::FAILSAFE,
    &daemon::SIGTERM,
    &daemon::CITUS,
    &daemon::MPP,
    &daemon::HANDOVER,
    &members::INVITE,
    &switchover::CHECK_SWITCHOVER,
    &activity::SHOW_ACTIVITY,
    &activity::END_SESSION,
    &verify::BEGIN_VERIFICATION,
    &verify::SHOW_VERIFICATION,
    &databases::ADD_DATABASE,
    &warm::WARM_UP,
    &warm::WORKING_SET,
    &peers::DETACH,
    &peers::LAST_WAL,
    &peers::BUNDLE,
    &quarantine::LIST_ENTRIES,
    &quarantine::SHOW_ENTRY,
    &quarantine::AUDIT,
    &approvals::LIST_APPROVALS,
    &approvals::AGREE,
    &approvals::ASK,
];

/// A request to change something. Its arguments are already checked (as in Patroni). The node then
/// decides if it is possible.
#[derive(Debug, Clone, PartialEq)]
pub enum RestCommand {
    /// `POST /switchover`, or `POST /failover` (without `leader`).
    Switchover(SwitchoverRequest),
    /// `DELETE /switchover`.
    CancelSwitchover,
    /// `POST /restart`.
    Restart(RestartRequest),
    /// `DELETE /restart`.
    CancelRestart,
    /// `POST /operation`.
    BeginOperation {
        /// The user who requests it.
        by: CallerIdentity,
        /// Its kind and its conditions.
        request: operation::OperationRequest,
    },
    /// `GET /operation`.
    ShowOperation,
    /// `DELETE /operation`.
    CancelOperation {
        /// The user who cancels it.
        by: CallerIdentity,
    },
    /// `POST /matriarch/members`.
    Invite(members::InviteCommand),
    /// `GET /operation/check`.
    CheckSwitchover,
    /// `GET /activity`.
    ShowActivity {
        /// Leaves out what needs a connection to each database.
        only_sessions: bool,
    },
    /// `POST /activity`.
    EndSession {
        /// The user who requests it.
        by: CallerIdentity,
        /// The session, and how it is ended.
        request: activity::EndSession,
    },
    /// `GET /verify` and `POST /verify`.
    Verify {
        /// Begins a new verification first.
        begins: bool,
    },
    /// `POST /databases`.
    AddDatabase(Author, databases::NewDatabase),
    /// `POST /warm`.
    WarmUp,
    /// `POST /matriarch/working-set`.
    WorkingSet(warm::WorkingSetRequest),
    /// `POST /reload`.
    Reload,
    /// `POST /reinitialize`.
    Reinitialize {
        /// Cancels a running job first.
        force: bool,
        /// Copies only from the leader.
        from_leader: bool,
        /// Restores this entry of the quarantine instead of copying.
        entry: Option<String>,
    },
    /// `PATCH /config`, `PUT /config` and `POST /config/change`.
    ChangeSettings {
        /// Who asks.
        by: Author,
        /// The new settings.
        edit: config::Edit,
    },
    /// `POST /config/file`.
    JudgeFile(Value),
    /// `POST /matriarch/settings`.
    TrySettings(Value),
    /// `GET /changes`.
    ListChanges,
    /// `POST /failsafe`, from a leader that cannot reach the store.
    Failsafe(Value),
    /// `POST /matriarch/detach`, from a new leader: stop replicating from the old leader. This
    /// member may not know about the change yet.
    DetachRequest {
        /// The new leader.
        leader: NodeName,
        /// The new leader's epoch.
        epoch: Epoch,
    },
    /// `POST /matriarch/wal`.
    LastWal(peers::LastWalBody),
    /// `POST /matriarch/upgrade`.
    Bundle(peers::BundleBody),
    /// `GET /matriarch/keyring`.
    Keyring {
        /// The first message of the handshake, in Base64.
        request: String,
        /// The address of the caller, for the log.
        from: String,
    },
    /// Stops the daemon and leaves PostgreSQL running (`matriarchctl handover`, `POST
    /// /matriarch/handover`).
    LeaveRunning,
    /// Lists the quarantine, or one of its entries (`GET /quarantine`).
    Quarantine(Option<String>),
    /// Begins work on the backups (`POST /backups`).
    Backup(crate::backups::BackupRequest),
    /// Returns the audit log (`GET /audit`).
    Audit,
    /// Returns the answer of the leader to a `GET` of this path, for a client that reaches only this member.
    AskLeader(&'static str),
    /// A command about actions that need an approval (`/approvals`).
    Consult(ApprovalCommand),
}

impl RestCommand {
    /// True if the node's main loop executes the command. The others need only the store or the disk, and
    /// run beside the loop.
    #[must_use]
    pub fn needs_main_loop(&self) -> bool {
        match self {
            Self::Restart(_)
            | Self::CancelRestart
            | Self::Reload
            | Self::Reinitialize { .. }
            | Self::DetachRequest { .. }
            | Self::LastWal(_)
            | Self::Bundle(_)
            | Self::Invite(_)
            | Self::CheckSwitchover
            | Self::ShowActivity { .. }
            | Self::EndSession { .. }
            | Self::Verify { .. }
            | Self::AddDatabase(..)
            | Self::WarmUp
            | Self::WorkingSet(_)
            | Self::Backup(_)
            | Self::LeaveRunning => true,
            Self::Switchover(_)
            | Self::CancelSwitchover
            | Self::BeginOperation { .. }
            | Self::ShowOperation
            | Self::CancelOperation { .. }
            | Self::ChangeSettings { .. }
            | Self::JudgeFile(_)
            | Self::TrySettings(_)
            | Self::ListChanges
            | Self::Quarantine(_)
            | Self::Audit
            | Self::AskLeader(_)
            | Self::Keyring { .. }
            | Self::Consult(_)
            | Self::Failsafe(_) => false,
        }
    }
}

/// The query of a call that can become [`RestCommand::AskLeader`].
const OF_LEADER: (&str, &str, &str) =
    ("of", "string", "With the value leader, this member passes the question on to the leader.");

/// The reply of a node.
#[derive(Debug, Clone, PartialEq)]
pub struct CommandReply {
    /// HTTP status code.
    pub code: u16,
    /// The body.
    pub body: ReplyBody,
    /// The `lsn` header of the answer to a failsafe request.
    pub lsn: Option<Lsn>,
    /// The value of the header [`crate::PROMISE`].
    pub promise: Option<String>,
    /// Other headers. Their values are sentences.
    pub headers: Vec<(&'static str, String)>,
}

/// The body of a reply.
#[derive(Debug, Clone, PartialEq)]
pub enum ReplyBody {
    /// Plain text, as in Patroni.
    Text(String),
    /// JSON.
    Json(Value),
}

impl CommandReply {
    /// A plain-text reply.
    #[must_use]
    pub fn text(code: u16, text: impl Into<String>) -> Self {
        Self { code, body: ReplyBody::Text(text.into()), lsn: None, promise: None, headers: Vec::new() }
    }

    /// A JSON reply.
    #[must_use]
    pub fn json(code: u16, value: Value) -> Self {
        Self { code, body: ReplyBody::Json(value), lsn: None, promise: None, headers: Vec::new() }
    }
}

/// A command for the node, with the channel for its reply.
#[derive(Debug)]
pub struct PendingCommand {
    /// The command.
    pub command: RestCommand,
    /// Receives the reply. If it is dropped, the client gets status 503.
    pub answer: tokio::sync::oneshot::Sender<CommandReply>,
}
