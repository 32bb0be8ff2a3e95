//! `/verify`: checks all data pages of this member.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RestCommand;
use crate::call::{NoBody, RestCall};

/// `POST /verify`.
pub static BEGIN_VERIFICATION: RestCall<NoBody, PageVerification> = RestCall::command(
    Method::POST,
    "/verify",
    &[200, 409, 503],
    "Begins to verify all data pages of this member, at full speed.",
    |_, _| Ok(RestCommand::Verify { begins: true }),
);

/// `GET /verify`.
pub static SHOW_VERIFICATION: RestCall<NoBody, PageVerification> = RestCall::command(
    Method::GET,
    "/verify",
    &[200, 503],
    "The running or the last verification of the data pages.",
    |_, _| Ok(RestCommand::Verify { begins: false }),
);

/// What a member knows about its data pages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PageVerification {
    /// True while a verification runs.
    pub is_running: bool,
    /// The bytes that the running or the last one has read.
    pub bytes: u64,
    /// The bytes that the running one must read, if that is known.
    pub total: Option<u64>,
    /// When the last one ended, in seconds since 1970.
    pub verified_at: Option<u64>,
    /// The damage that it has found, with the names of the tables. It stays after the repair.
    pub found: Option<String>,
    /// The pages that are still damaged, such as "block 3 of base/5/16384".
    pub damaged: Vec<String>,
    /// Why they are not repaired, and what to do.
    pub obstacle: Option<String>,
    /// What a verification cannot find on this member.
    pub limit: Option<String>,
    /// Why the verification does not get on. It is tried again.
    pub error: Option<String>,
}
