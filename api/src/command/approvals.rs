//! `/approvals`: lists, requests and approves actions that can lose data.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CommandReply, RestCommand};
use crate::call::{NoBody, RestCall};
use crate::identity::CallerIdentity;

/// `GET /approvals`.
pub static LIST_APPROVALS: RestCall<NoBody, ApprovalListing> = RestCall::command(
    Method::GET,
    "/approvals",
    &[200, 500],
    "Requests for actions that need an approval, and their approvals.",
    |_, _| Ok(RestCommand::Consult(ApprovalCommand::List)),
);

/// `POST /approvals`.
pub static ASK: RestCall<AskBody, ApprovalRow> = RestCall::command(
    Method::POST,
    "/approvals",
    &[202, 400, 409, 411, 500],
    "Requests such an action (act, reason, object), which then waits for approval.",
    |context, AskBody { act, reason, object }| {
        let (by, reason) = (context.caller(), reason.unwrap_or_default());
        Ok(RestCommand::Consult(ApprovalCommand::Ask { by, act, object, reason }))
    },
)
.hint(r#"say what is to be done and why, such as {"act": "unprotect", "reason": "TEXT"}"#);

const AGREE_HINT: &str = "send ticket, act, place and object as GET /approvals shows them";

/// `POST /approvals/agree`.
pub static AGREE: RestCall<AgreeBody, ApprovalOutcome> = RestCall::command(
    Method::POST,
    "/approvals/agree",
    &[200, 400, 404, 409, 411, 500, 503],
    "Approves a request (ticket; act, place, object as shown; words), with a personal login; the action runs at once.",
    |context, AgreeBody { ticket, act, place, object, words }| {
        let ticket = u128::from_str_radix(&ticket, 16)
            .map_err(|_| CommandReply::text(400, format!("invalid ticket: {AGREE_HINT}")))?;
        let (by, words) = (context.caller(), words.unwrap_or_default());
        Ok(RestCommand::Consult(ApprovalCommand::Agree { by, ticket, saw: [act, place, object], words }))
    },
)
.hint(AGREE_HINT);

/// A request for an action that needs an approval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Ask")]
pub struct AskBody {
    /// unprotect, lose, forget or purge.
    pub act: String,
    /// The reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// For purge: the entry of the quarantine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
}

/// An approval. It repeats what the user saw, so that a changed request is not approved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Agree")]
pub struct AgreeBody {
    /// The number of the request.
    pub ticket: String,
    /// The action.
    pub act: String,
    /// The member on which it is done.
    pub place: String,
    /// What it is done to.
    pub object: String,
    /// The three words from the log of the member, if it asks for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub words: Option<String>,
}

/// Actions that need an approval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Approvals")]
pub struct ApprovalListing {
    /// The requests.
    pub requests: Vec<ApprovalRow>,
    /// The deletion protection is off.
    pub unprotected: Option<StandingApproval>,
    /// A new copy may replace data that are nowhere else.
    pub lose: Option<StandingApproval>,
}

/// An approval that is valid now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Standing")]
pub struct StandingApproval {
    /// The users who agreed.
    pub by: Vec<String>,
    /// When it ends.
    pub until: String,
}

/// An action that needs an approval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ApprovalRequest")]
pub struct ApprovalRow {
    /// Its number, in hexadecimal digits.
    pub ticket: String,
    /// The action.
    pub act: String,
    /// The member on which it is done.
    pub place: String,
    /// What it is done to.
    pub object: String,
    /// Who must approve it: auto, confirm or two-person.
    pub takes: String,
    /// The user who asks.
    pub by: String,
    /// True if this user is a program.
    pub automation: bool,
    /// The reason.
    pub reason: String,
    /// When it was asked for.
    pub asked: String,
    /// When the request ends.
    pub until: String,
    /// waits, or what was decided.
    pub state: String,
}

/// The result of an approved action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Outcome")]
pub struct ApprovalOutcome {
    /// What was done.
    pub outcome: String,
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

/// The `state` of a request that is not decided yet.
pub const WAITS: &str = "waits";
