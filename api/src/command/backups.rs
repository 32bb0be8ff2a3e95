//! `POST /backups`: begins work on the backups.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RestCommand;
use crate::backups::RestoreRequest;
use crate::call::{RestCall, SentenceBody};

/// `POST /backups`.
pub static BEGIN_WORK: RestCall<BackupBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/backups",
    &[200, 202, 400, 409, 411, 503],
    "Begins work on the backups: full, incr, verify, check or drill (work); restore makes a copy \
     of an earlier state beside the data directory, discard removes it, accept replaces the data \
     of the cluster with it, undo brings the replaced data back. Ask the leader.",
    |_, BackupBody { work, restore }| {
        Ok(RestCommand::Backup { work: work.unwrap_or_else(|| "full".to_owned()), restore })
    },
)
.hint(r#"send the work, such as {"work": "full"}"#);

/// Work on the backups.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "BackupWork")]
pub struct BackupBody {
    /// full, incr, verify, check, drill, restore, discard, accept or undo. Default: full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work: Option<String>,
    /// The target for `restore`.
    #[serde(flatten)]
    pub restore: RestoreRequest,
}
