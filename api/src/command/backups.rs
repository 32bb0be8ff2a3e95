//! `POST /backups`: begins work on the backups.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CommandReply, RestCommand};
use crate::backups::{BackupRequest, BackupWork, RestoreRequest};
use crate::call::{RestCall, SentenceBody};

/// `POST /backups`.
pub static BEGIN_WORK: RestCall<BackupBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/backups",
    &[202, 400, 409, 411, 503],
    "Starts a backup job: full, incr, verify, check, drill or dump (work); restore makes a copy \
     of an earlier state beside the data directory, discard removes it. Ask the leader.",
    |_, BackupBody { work, restore }| {
        let request = match work.as_deref().unwrap_or("full") {
            "restore" => Some(BackupRequest::Restore(restore)),
            "discard" => Some(BackupRequest::Discard),
            work => BackupWork::read(work).map(BackupRequest::Run),
        };
        let unknown = "work should be full, incr, verify, check, drill, dump, restore or discard";
        request.map(RestCommand::Backup).ok_or_else(|| CommandReply::text(400, unknown))
    },
)
.hint(r#"send the work, such as {"work": "full"}"#);

/// Work on the backups.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "BackupWork")]
pub struct BackupBody {
    /// full, incr, verify, check, drill, dump, restore or discard. Default: full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work: Option<String>,
    /// The target for `restore`.
    #[serde(flatten)]
    pub restore: RestoreRequest,
}
