//! The calls that only members make to each other.

use http::Method;
use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{CommandReply, RestCommand};
use crate::call::{RestCall, SentenceBody};
use crate::lenient::Lenient;
use crate::routes::AllowedCallers;
use crate::state::ApiState;

/// `POST /failsafe`. The node checks the body, because its errors depend on the mode.
pub static FAILSAFE: RestCall<Lenient<FailsafeBody>, SentenceBody> = RestCall::command(
    Method::POST,
    "/failsafe",
    &[200, 400, 409, 411, 500, 502],
    "A leader that has lost the store asks for permission to continue, or a candidate for a vote.",
    |_, body: Lenient<FailsafeBody>| Ok(RestCommand::Failsafe(body.value().cloned().unwrap_or_default())),
)
.callers(AllowedCallers::MembersAndPatroni)
.precondition(has_failsafe_mode);

/// `POST /matriarch/detach`.
pub static DETACH: RestCall<DetachBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/matriarch/detach",
    &[200, 400, 411, 503],
    "A candidate that holds the lease asks a standby to stop replicating from the old leader \
     (name, epoch), if the store does not show the new leader yet.",
    |_, DetachBody { name, epoch }| Ok(RestCommand::DetachRequest { leader: name, epoch }),
)
.callers(AllowedCallers::Members)
.hint("name should be a member's name, and epoch the number of its epoch");

/// `POST /matriarch/wal`.
pub static LAST_WAL: RestCall<LastWalBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/matriarch/wal",
    &[200, 400, 409, 411, 413, 503],
    "A leader whose Postgres has crashed sends a piece of its last WAL to the standby that is to lead next.",
    |_, body| Ok(RestCommand::LastWal(body)),
)
.callers(AllowedCallers::Members)
.hint("only the leader can make this call");

/// `POST /matriarch/upgrade`.
pub static BUNDLE: RestCall<BundleBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/matriarch/upgrade",
    &[200, 400, 409, 411, 503],
    "In a major upgrade, a standby fetches a piece of the leader's new catalogs. The answer is encrypted.",
    |_, body| Ok(RestCommand::Bundle(body)),
)
.callers(AllowedCallers::Members)
.hint("only a standby can make this call");

/// A request for a piece of the upgraded catalogs. Only members send it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CatalogPiece")]
pub struct BundleBody {
    /// The number of the operation.
    pub id: u64,
    /// The position of the first byte.
    pub offset: u64,
}

/// A piece of the last WAL of a crashed leader. Only members send it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LastWal")]
pub struct LastWalBody {
    /// The epoch of the leader.
    #[schemars(with = "i64")]
    pub epoch: Epoch,
    /// The timeline of the WAL.
    pub timeline: u32,
    /// The position of the first byte.
    pub start: u64,
    /// The end of the leader's WAL.
    pub end: u64,
    /// The bytes, encrypted and in Base64.
    pub sealed: String,
}

/// The question of a leader that has lost the store. Only members send it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FailsafeQuestion")]
pub struct FailsafeBody {
    /// The leader.
    pub name: String,
    /// Its timeline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline: Option<u32>,
    /// The epoch of the leader, and the time that it asks for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub matriarch: Option<Map<String, Value>>,
}

/// A new leader that a standby has not seen yet. Only members send it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NewLeader")]
pub struct DetachBody {
    /// The new leader.
    #[schemars(with = "String")]
    pub name: NodeName,
    /// Its epoch.
    #[schemars(with = "i64")]
    pub epoch: Epoch,
}

/// Checks the failsafe mode before the body, as Patroni does. After the mode was turned off, a
/// candidate may still need votes against the last leader.
fn has_failsafe_mode(node: &ApiState) -> Result<(), CommandReply> {
    let is_on = |view: &ClusterView| view.modes().failsafe || !view.failsafe.voters.is_empty();
    if !node.view().is_some_and(|view| is_on(&view)) {
        return Err(CommandReply::text(502, ""));
    }
    Ok(())
}
