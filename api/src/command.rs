//! The commands that a node accepts through the REST API, and its replies.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Lsn};
use serde_json::Value;

use crate::identity::CallerIdentity;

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
    /// `PATCH /config`: merges objects, and null deletes a setting.
    PatchConfig(Value),
    /// `PUT /config`.
    PutConfig(Value),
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
    /// Stops the daemon and leaves PostgreSQL running (`matriarchctl handover`, `POST
    /// /matriarch/handover`).
    LeaveRunning,
    /// Lists the quarantine, or one of its entries (`GET /quarantine`).
    Quarantine(Option<String>),
    /// Begins work on the backups (`POST /backups`).
    Backup {
        /// `full`, `incr`, `verify`, `check`, `drill`, `restore`, `discard`, `accept` or `undo`.
        work: String,
        /// The target for `restore`.
        restore: crate::backups::RestoreRequest,
    },
    /// Returns the audit log (`GET /audit`).
    Audit,
    /// A command about actions that need an approval (`/approvals`).
    Consult(ApprovalCommand),
}

/// Commands about actions that need an approval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApprovalCommand {
    /// Lists the requests and their state.
    List,
    /// Requests an action.
    Ask {
        /// The user who requests it.
        by: CallerIdentity,
        /// The name of the action.
        act: String,
        /// The object of the action, if it needs one.
        object: Option<String>,
        /// The reason.
        reason: String,
    },
    /// Approves a request.
    Agree {
        /// The user who approves it.
        by: CallerIdentity,
        /// The number of the request.
        ticket: u128,
        /// What the user saw: action, place and object.
        saw: [String; 3],
        /// The text that the user typed to confirm.
        words: String,
    },
}

/// A request for a switchover or failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwitchoverRequest {
    /// The current leader, which steps down. Absent for a failover.
    pub leader: Option<String>,
    /// The member that becomes leader.
    pub candidate: Option<String>,
    /// The scheduled time in Unix seconds (UTC), and its original text.
    pub scheduled_at: Option<(i64, String)>,
}

/// A restart, now or scheduled, with its conditions.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RestartRequest {
    /// The scheduled time in Unix seconds (UTC), and its original text.
    pub schedule: Option<(i64, String)>,
    /// Restart only if the node has this role (`primary`, `standby_leader`, `replica`).
    pub role: Option<String>,
    /// Restart only if the server is older than this version (`server_version_num`), with the
    /// original text.
    pub postgres_version: Option<(u32, String)>,
    /// Timeout for the start, in whole seconds.
    pub timeout: Option<Duration>,
    /// Restart only if a restart is pending.
    pub restart_pending: bool,
}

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
        Self { code, body: ReplyBody::Text(text.into()), lsn: None, promise: None }
    }

    /// A JSON reply.
    #[must_use]
    pub fn json(code: u16, value: Value) -> Self {
        Self { code, body: ReplyBody::Json(value), lsn: None, promise: None }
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
