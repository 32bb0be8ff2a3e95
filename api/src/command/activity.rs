//! `/activity`: shows what the clients of this member's Postgres do, and ends a session.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RestCommand;
use crate::activity::Activity;
use crate::call::{NoBody, RestCall, SentenceBody};
use crate::health;

/// `GET /activity`.
pub static SHOW_ACTIVITY: RestCall<NoBody, Activity> = RestCall::command(
    Method::GET,
    "/activity",
    &[200, 503],
    "Sessions and their locks, slow statements, dead rows, and the age of transaction IDs.",
    |context, NoBody| {
        Ok(match health::first(context.query(), "of") {
            Some(_) => RestCommand::AskLeader("activity"),
            None => {
                RestCommand::ShowActivity { only_sessions: health::first(context.query(), "only").is_some() }
            }
        })
    },
)
.query(&[
    (
        "only",
        "string",
        "With the value sessions, only these are read. That is cheap enough to call every second.",
    ),
    super::OF_LEADER,
]);

/// `POST /activity`.
pub static END_SESSION: RestCall<EndSession, SentenceBody> = RestCall::command(
    Method::POST,
    "/activity",
    &[200, 400, 404, 409, 411, 503],
    "Cancels the statement of a session, or terminates the session. It is recorded in the audit log.",
    |context, request| Ok(RestCommand::EndSession { by: context.caller(), request }),
)
.hint(r#"send pid and started from GET /activity, and "terminate": true or false"#);

/// A request to end a statement or a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndSession {
    /// The process ID of the session.
    pub pid: i32,
    /// Its start, because a later session may have the same process ID.
    pub started: i64,
    /// True: end the session. False: cancel only its statement.
    pub terminate: bool,
}
