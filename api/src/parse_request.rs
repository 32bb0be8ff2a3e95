//! Converts the bodies of REST requests into commands. Does all of Patroni's checks, with the same
//! error texts, that do not depend on the cluster's members.

use std::time::Duration;

use jiff::Timestamp;
use matriarch_config::{NodeName, quantity};
use matriarch_dcs::Epoch;
use serde_json::{Map, Value};

use crate::cluster_settings::is_on;
use crate::command::{ApprovalCommand, CommandReply, RestCommand, RestartRequest, SwitchoverRequest};
use crate::identity::CallerIdentity;
use crate::wall_clock::{self, BadSchedule};

type RequestObject = Map<String, Value>;

/// Reads `POST /switchover` (`failover` is false) or `POST /failover`.
///
/// # Errors
/// The error reply for the client.
pub fn handover(
    failover: bool,
    body: &RequestObject,
    paused: bool,
    now: Timestamp,
) -> Result<RestCommand, CommandReply> {
    let leader = name(body, "leader")?;
    let candidate = match name(body, "candidate")? {
        Some(candidate) => Some(candidate),
        None => name(body, "member")?,
    };
    let refuse = |text: &str| Err(CommandReply::text(400, text));
    if failover && candidate.is_none() {
        return refuse("Failover could be performed only to a specific candidate");
    }
    if !failover && leader.is_none() {
        return refuse("Switchover could be performed only from a specific leader");
    }
    let mut scheduled_at = None;
    if let Some(at) = body.get("scheduled_at").filter(|at| is_given(at)) {
        if failover {
            return refuse("Failover can't be scheduled");
        }
        if paused {
            return refuse("Can't schedule switchover in the paused state");
        }
        scheduled_at = Some(schedule(at, "switchover", now)?);
    }
    if paused && candidate.is_none() {
        return refuse("Switchover is possible only to a specific candidate in a paused state");
    }
    if leader.is_some() && leader == candidate {
        return refuse("Switchover target and source are the same");
    }
    Ok(RestCommand::Switchover(SwitchoverRequest { leader, candidate, scheduled_at }))
}

/// Reads `POST /restart`.
///
/// # Errors
/// The error reply for the client.
pub fn restart(body: &RequestObject, paused: bool, now: Timestamp) -> Result<RestCommand, CommandReply> {
    let mut request = RestartRequest::default();
    if paused && body.contains_key("schedule") {
        return Err(CommandReply::text(500, "Can't schedule restart in the paused state"));
    }
    for (key, value) in body {
        match key.as_str() {
            "schedule" => request.schedule = Some(schedule(value, "restart", now)?),
            "role" => request.role = Some(role(value)?),
            "postgres_version" => request.postgres_version = Some(version(value)?),
            "timeout" => request.timeout = Some(timeout(value)?),
            // Only the key matters, not its value, as in Patroni.
            "restart_pending" => request.restart_pending = true,
            other => {
                let text = format!("Unknown filter for the scheduled restart: {other}");
                return Err(CommandReply::text(400, text));
            }
        }
    }
    Ok(RestCommand::Restart(request))
}

/// Reads `POST /reinitialize`. Accepts both spellings of `from_leader`. `entry` exists only in
/// matriarch.
#[must_use]
pub fn reinitialize(body: &RequestObject) -> RestCommand {
    let on = |key: &str| body.get(key).is_some_and(is_on);
    let entry = body.get("entry").and_then(Value::as_str).filter(|entry| !entry.is_empty());
    RestCommand::Reinitialize {
        force: on("force"),
        from_leader: on("from_leader") || on("from-leader"),
        entry: entry.map(str::to_owned),
    }
}

/// Reads `POST /matriarch/detach`: `name` and `epoch` of the new leader.
///
/// # Errors
/// The error reply for the client.
pub fn detach_request(body: &RequestObject) -> Result<RestCommand, CommandReply> {
    let name = body.get("name").and_then(Value::as_str).and_then(|name| NodeName::new(name).ok());
    let epoch = body.get("epoch").and_then(Value::as_i64).map(Epoch);
    match name.zip(epoch) {
        Some((leader, epoch)) => Ok(RestCommand::DetachRequest { leader, epoch }),
        None => {
            Err(CommandReply::text(400, "name should be a member's name, and epoch the number of its epoch"))
        }
    }
}

/// Reads `POST /approvals`: `act`, `reason`, and `object` if the action needs one.
///
/// # Errors
/// The error reply for the client.
pub fn ask(by: CallerIdentity, body: &RequestObject) -> Result<RestCommand, CommandReply> {
    let text = |key: &str| body.get(key).and_then(Value::as_str).map(str::to_owned);
    let Some(act) = text("act") else {
        return Err(CommandReply::text(400, "act is missing: say what is to be done, such as unprotect"));
    };
    let reason = text("reason").unwrap_or_default();
    Ok(RestCommand::Consult(ApprovalCommand::Ask { by, act, object: text("object"), reason }))
}

/// Reads `POST /approvals/agree`: `ticket`; `act`, `place` and `object` as the user saw them; and
/// `words` if the node asks for a confirmation text.
///
/// # Errors
/// The error reply for the client.
pub fn agree(by: CallerIdentity, body: &RequestObject) -> Result<RestCommand, CommandReply> {
    let text = |key: &str| body.get(key).and_then(Value::as_str).map(str::to_owned);
    let missing =
        |key: &str| CommandReply::text(400, format!("{key} is missing: send it as GET /approvals shows it"));
    let ticket = text("ticket").and_then(|ticket| u128::from_str_radix(&ticket, 16).ok());
    let ticket = ticket.ok_or_else(|| missing("ticket"))?;
    let seen = |key: &str| text(key).ok_or_else(|| missing(key));
    let saw = [seen("act")?, seen("place")?, seen("object")?];
    Ok(RestCommand::Consult(ApprovalCommand::Agree {
        by,
        ticket,
        saw,
        words: text("words").unwrap_or_default(),
    }))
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

fn is_given(value: &Value) -> bool {
    !value.is_null() && value != "" && value != &Value::Bool(false)
}

fn name(body: &RequestObject, key: &str) -> Result<Option<String>, CommandReply> {
    match body.get(key) {
        Some(Value::String(name)) if !name.is_empty() => Ok(Some(name.clone())),
        Some(value) if is_given(value) => {
            Err(CommandReply::text(400, format!("{key} should be the name of a member")))
        }
        _ => Ok(None),
    }
}

fn schedule(value: &Value, action: &str, now: Timestamp) -> Result<(i64, String), CommandReply> {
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
        Ok((time, _)) if time < now => {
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
