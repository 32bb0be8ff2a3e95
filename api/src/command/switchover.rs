//! `/switchover` and `/failover`. Does all of Patroni's checks, with the same error texts, that do not
//! depend on the cluster's members.

use std::collections::BTreeMap;

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::restart::schedule;
use super::{CommandReply, RestCommand};
use crate::call::{NoBody, RestCall, SentenceBody};
use crate::lenient::Lenient;

/// `POST /switchover`.
pub static SWITCHOVER: RestCall<SwitchoverBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/switchover",
    &[200, 202, 400, 412, 422, 503],
    "Hands leadership over, now or at scheduled_at; answers when it is decided.",
    |context, body: SwitchoverBody| body.check(false, context.node.paused()),
)
.hint(r#"send the current leader, {"leader": "NAME"}, and optionally "candidate" and "scheduled_at""#);

/// `DELETE /switchover`.
pub static CANCEL_SWITCHOVER: RestCall<NoBody, SentenceBody> = RestCall::command(
    Method::DELETE,
    "/switchover",
    &[200, 404, 409],
    "Cancels a switchover that has not begun.",
    |_, _| Ok(RestCommand::CancelSwitchover),
);

/// `POST /failover`.
pub static FAILOVER: RestCall<FailoverBody, SentenceBody> = RestCall::command(
    Method::POST,
    "/failover",
    &[200, 400, 412, 503],
    "Makes the candidate leader although the old one may be gone.",
    |context, FailoverBody { candidate, others }| {
        let candidate = Lenient::unchecked(candidate.value().cloned());
        SwitchoverBody { candidate, ..others }.check(true, context.node.paused())
    },
)
.hint(r#"send the new leader, {"candidate": "NAME"}"#);

/// `GET /operation/check`.
pub static CHECK_SWITCHOVER: RestCall<NoBody, SwitchoverCheck> = RestCall::command(
    Method::GET,
    "/operation/check",
    &[200, 503],
    "What a switchover from this member would lose, and which members could take writes at once.",
    |context, _| match crate::health::first(context.query(), "of") {
        Some(_) => Ok(RestCommand::AskLeader("operation/check")),
        None => Ok(RestCommand::CheckSwitchover),
    },
)
.query(&[super::OF_LEADER]);

/// The answers to the questions before a planned switchover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwitchoverCheck {
    /// What would be lost, one sentence each.
    pub losses: Vec<String>,
    /// What speaks against each other member; null if there is nothing.
    pub candidates: BTreeMap<String, Option<Objection>>,
}

/// Why a member cannot take over now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Objection {
    /// The cause.
    pub cause: String,
    /// True if it ends by itself.
    pub is_passing: bool,
}

/// A request to hand over.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Switchover", extend("required" = ["leader"]))]
pub struct SwitchoverBody {
    /// The current leader.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub leader: Lenient<String>,
    /// The next leader. Default: the best standby.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub candidate: Lenient<Option<String>>,
    /// The site of the next leader, if there is no candidate. Default: that of the leader, if possible.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub site: Lenient<Option<String>>,
    /// Patroni's earlier name of `candidate`.
    #[schemars(skip)]
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub member: Lenient<String>,
    /// The time, in ISO 8601 with a time zone. Default: now.
    #[serde(skip_serializing_if = "Lenient::is_missing")]
    pub scheduled_at: Lenient<Option<String>>,
}

/// A request for a new leader.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Failover", extend("required" = ["candidate"]))]
pub struct FailoverBody {
    /// The next leader.
    pub candidate: Lenient<String>,
    /// Patroni reads the other fields of a switchover here too.
    #[serde(flatten)]
    #[schemars(skip)]
    pub others: SwitchoverBody,
}

/// A request for a switchover or failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwitchoverRequest {
    /// The current leader, which steps down. Absent for a failover.
    pub leader: Option<String>,
    /// The member that becomes leader.
    pub candidate: Option<String>,
    /// The site that gets the leader, if no member is named.
    pub site: Option<String>,
    /// The scheduled time in Unix seconds (UTC), and its original text.
    pub scheduled_at: Option<(i64, String)>,
}

impl SwitchoverBody {
    fn check(&self, failover: bool, paused: bool) -> Result<RestCommand, CommandReply> {
        let leader = name(&self.leader, "leader")?;
        let candidate = match name(&self.candidate, "candidate")? {
            Some(candidate) => Some(candidate),
            None => name(&self.member, "member")?,
        };
        let refuse = |text: &str| Err(CommandReply::text(400, text));
        if failover && candidate.is_none() {
            return refuse("Failover could be performed only to a specific candidate");
        }
        if !failover && leader.is_none() {
            return refuse("Switchover could be performed only from a specific leader");
        }
        let mut scheduled_at = None;
        if let Some(at) = self.scheduled_at.value().filter(|at| is_given(at)) {
            if failover {
                return refuse("Failover can't be scheduled");
            }
            if paused {
                return refuse("Can't schedule switchover in the paused state");
            }
            scheduled_at = Some(schedule(at, "switchover")?);
        }
        if paused && candidate.is_none() {
            return refuse("Switchover is possible only to a specific candidate in a paused state");
        }
        if leader.is_some() && leader == candidate {
            return refuse("Switchover target and source are the same");
        }
        let site = name(&self.site, "site")?.filter(|_| candidate.is_none());
        Ok(RestCommand::Switchover(SwitchoverRequest { leader, candidate, site, scheduled_at }))
    }
}

fn is_given(value: &Value) -> bool {
    !value.is_null() && value != "" && value != &Value::Bool(false)
}

fn name<T>(field: &Lenient<T>, key: &str) -> Result<Option<String>, CommandReply> {
    match field.value() {
        Some(Value::String(name)) if !name.is_empty() => Ok(Some(name.clone())),
        Some(value) if is_given(value) => Err(CommandReply::text(
            400,
            format!("{key} should be the name of a {}", if key == "site" { key } else { "member" }),
        )),
        _ => Ok(None),
    }
}
