//! `/quarantine` and `/audit`. Only the daemon can read these files, so the calls go to the node.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{CommandReply, RestCommand};
use crate::call::{CallContext, NoBody, RestCall};

/// `GET /quarantine`.
pub static LIST_ENTRIES: RestCall<NoBody, QuarantineListing> = RestCall::command(
    Method::GET,
    "/quarantine",
    &[200, 404, 500],
    "What this node's quarantine holds.",
    quarantine,
);

/// `GET /quarantine/ENTRY`.
pub static SHOW_ENTRY: RestCall<NoBody, QuarantineDetails> = RestCall::command(
    Method::GET,
    "/quarantine/{entry}",
    &[200, 404, 500],
    "One entry of the quarantine, with its ticket and its size.",
    quarantine,
);

/// `GET /audit`.
pub static AUDIT: RestCall<NoBody, AuditDocument> = RestCall::command(
    Method::GET,
    "/audit",
    &[200, 500],
    "The audit log of this node's data directory, and the problems found in it.",
    |_, _| Ok(RestCommand::Audit),
);

fn quarantine(context: &CallContext, _: NoBody) -> Result<RestCommand, CommandReply> {
    let entry = context.head.uri.path().trim_start_matches('/').split_once('/').map(|(_, entry)| entry);
    Ok(RestCommand::Quarantine(entry.filter(|entry| !entry.is_empty()).map(str::to_owned)))
}

/// The old data directories on this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Quarantine")]
pub struct QuarantineListing {
    /// The directory in which they are.
    pub quarantine: String,
    /// The entries, oldest first.
    pub entries: Vec<QuarantineRow>,
}

/// An old data directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QuarantineEntry")]
pub struct QuarantineRow {
    /// Its name.
    pub entry: String,
    /// retired, snapshot, fork, outside, or why it is not complete.
    pub kind: String,
    /// When it was moved there.
    pub at: Option<String>,
    /// The reason.
    pub why: Option<String>,
    /// The system identifier of its data.
    pub system_id: Option<String>,
    /// What is wrong with it.
    pub problem: Option<String>,
}

/// All that is known about an old data directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuarantineDetails {
    /// What the list shows.
    #[serde(flatten)]
    pub row: QuarantineRow,
    /// Its directory.
    pub path: String,
    /// True if it has a data directory.
    pub has_data: bool,
    /// Its size on the disk, in bytes.
    pub bytes: u64,
    /// The number of its files.
    pub files: u64,
    /// Its content, for people.
    pub summary: Option<String>,
    /// How it came there.
    pub ticket: Map<String, Value>,
}

/// The audit log of this node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Audit")]
pub struct AuditDocument {
    /// Its file.
    pub file: String,
    /// Its content.
    pub journal: String,
    /// Lines that are missing or were changed.
    pub breaks: Vec<String>,
}
