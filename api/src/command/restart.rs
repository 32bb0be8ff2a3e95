//! `/restart`, with Patroni's checks and error texts.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;
use matriarch_config::quantity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{CommandReply, RestCommand};
use crate::call::{NoBody, RestCall, SentenceBody};
use crate::lenient::{Lenient, NumberOrText};
use crate::wall_clock::{self, BadSchedule};

/// `POST /restart`.
pub static RESTART: RestCall<RestartBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/restart",
    &[200, 202, 400, 409, 422, 500, 503],
    "Restarts Postgres, now or at schedule, if the filters match.",
    |context, body: RestartBody| body.check(context.node.paused()).map(RestCommand::Restart),
)
.optional_body();

/// `DELETE /restart`.
pub static CANCEL_RESTART: RestCall<NoBody, SentenceBody> =
    RestCall::command(Method::DELETE, "/restart", &[200, 404], "Cancels a scheduled restart.", |_, _| {
        Ok(RestCommand::CancelRestart)
    });

/// A restart of PostgreSQL, and its conditions. All of them can be left out.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Restart")]
pub struct RestartBody {
    /// The time, in ISO 8601 with a time zone. Default: now.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub schedule: Lenient<String>,
    /// Only if the node is primary, standby_leader or replica.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub role: Lenient<String>,
    /// Only if PostgreSQL is older than this version.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub postgres_version: Lenient<String>,
    /// The timeout for the start, in seconds.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub timeout: Lenient<NumberOrText>,
    /// Only if a restart is pending. As in Patroni, any value means yes.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub restart_pending: Lenient<bool>,
    /// All other fields. They are refused.
    #[schemars(skip)]
    #[serde(flatten)]
    pub unknown: BTreeMap<String, Value>,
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

impl RestartBody {
    /// Checks the fields. `paused` is true if the cluster is paused.
    ///
    /// # Errors
    /// The reply for the client, with Patroni's status code and text.
    pub fn check(&self, paused: bool) -> Result<RestartRequest, CommandReply> {
        if paused && !self.schedule.is_missing() {
            return Err(CommandReply::text(500, "Can't schedule restart in the paused state"));
        }
        if let Some(key) = self.unknown.keys().next() {
            return Err(CommandReply::text(400, format!("Unknown filter for the scheduled restart: {key}")));
        }
        Ok(RestartRequest {
            postgres_version: self.postgres_version.value().map(version).transpose()?,
            role: self.role.value().map(role).transpose()?,
            schedule: self.schedule.value().map(|at| schedule(at, "restart")).transpose()?,
            timeout: self.timeout.value().map(timeout).transpose()?,
            restart_pending: !self.restart_pending.is_missing(),
        })
    }
}

/// Converts a version to PostgreSQL's number: `16.1` is 160001, `9.5.3` is 90503.
///
/// # Errors
/// Patroni's text with the accepted formats.
pub fn version_number(text: &str) -> Result<u32, String> {
    let parts: Option<Vec<u32>> = text.split('.').map(|part| part.trim().parse().ok()).collect();
    let parts = parts.ok_or_else(|| format!("Invalid PostgreSQL version: {text}"))?;
    match parts[..] {
        [major, minor] if (10..=9999).contains(&major) && minor < 100 => Ok(major * 10_000 + minor),
        [major, middle, minor] if major <= 9999 && middle < 100 && minor < 100 => {
            Ok(major * 10_000 + middle * 100 + minor)
        }
        _ => Err(format!("Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {text}")),
    }
}

/// Reads the time of a scheduled `action`. Returns Unix seconds and the text in ISO 8601.
pub(super) fn schedule(value: &Value, action: &str) -> Result<(i64, String), CommandReply> {
    let parsed = value.as_str().map_or(Err(BadSchedule::NotATime), wall_clock::schedule);
    match parsed {
        Err(BadSchedule::NotATime) => Err(CommandReply::text(
            422,
            "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601",
        )),
        Err(BadSchedule::NoZone) => Err(CommandReply::text(
            400,
            format!("Timezone information is mandatory for the scheduled {action}"),
        )),
        Ok((time, _)) if time < wall_clock::now() => {
            Err(CommandReply::text(422, format!("Cannot schedule {action} in the past")))
        }
        Ok((time, text)) => Ok((time.as_second(), text)),
    }
}

fn role(value: &Value) -> Result<String, CommandReply> {
    match value.as_str() {
        Some(role @ ("primary" | "standby_leader" | "replica")) => Ok(role.to_owned()),
        _ => Err(CommandReply::text(
            400,
            "PostgreSQL role should be either primary, standby_leader, or replica",
        )),
    }
}

fn version(value: &Value) -> Result<(u32, String), CommandReply> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    version_number(&text).map(|number| (number, text)).map_err(|problem| CommandReply::text(400, problem))
}

/// Reads a timeout and rounds it to whole seconds, as Patroni does. 0 is refused.
fn timeout(value: &Value) -> Result<Duration, CommandReply> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    quantity::in_unit(&text, "s")
        .and_then(|seconds| Duration::try_from_secs_f64(seconds.round_ties_even()).ok())
        .filter(|timeout| !timeout.is_zero())
        .ok_or_else(|| CommandReply::text(400, "Timeout should be a positive number of seconds"))
}
