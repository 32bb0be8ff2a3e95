//! Calls for the daemon itself, and the calls of Patroni that are accepted and ignored.

use http::Method;
use serde_json::{Map, Value};

use super::{CommandReply, RestCommand};
use crate::call::{NoBody, RestCall, SentenceBody};

/// `POST /reload`.
pub static RELOAD: RestCall<NoBody, SentenceBody> =
    RestCall::command(Method::POST, "/reload", &[202], "Reads the configuration file again.", |_, _| {
        Ok(RestCommand::Reload)
    });

/// `POST /matriarch/handover`.
pub static HANDOVER: RestCall<NoBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/matriarch/handover",
    &[200, 202, 503],
    "Stops the daemon for an upgrade and leaves Postgres running.",
    |_, _| Ok(RestCommand::LeaveRunning),
);

pub(super) static SIGTERM: RestCall<NoBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/sigterm",
    &[202],
    "Accepted and ignored, as by Patroni outside its own tests.",
    |_, _| Err(CommandReply::text(202, "shutdown scheduled")),
);

pub(super) static CITUS: RestCall<Map<String, Value>, SentenceBody> = sharding("/citus");
pub(super) static MPP: RestCall<Map<String, Value>, SentenceBody> = sharding("/mpp");

/// Sharded clusters are not supported.
const fn sharding(path: &'static str) -> RestCall<Map<String, Value>, SentenceBody> {
    RestCall::command(Method::POST, path, &[200, 400, 411], "Accepted and ignored.", |_, _| {
        Err(CommandReply::text(200, "OK"))
    })
}
