//! Handles the changing requests of the REST API: checks the body, sends a command to the node, and
//! waits for its reply.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{FromRequest as _, Request, State};
use http::Uri;
use matriarch_config::{UserRight, command_settings};
use matriarch_dcs::ClusterView;
use serde_json::{Map, Value};

use crate::access::ChangedSettings;
use crate::backups::RestoreRequest;
use crate::body::{OptionalBody, RequiredBody};
use crate::command::{ApprovalCommand, CommandReply, RestCommand};
use crate::identity::CallerIdentity;
use crate::state::ApiState;
use crate::{cluster_settings, parse_request, wall_clock};

type PostState = State<Arc<ApiState>>;

pub(crate) async fn switchover(State(node): PostState, RequiredBody(body): RequiredBody) -> CommandReply {
    node.send_command(parse_request::handover(false, &body, node.paused(), wall_clock::now())).await
}

pub(crate) async fn failover(State(node): PostState, RequiredBody(body): RequiredBody) -> CommandReply {
    node.send_command(parse_request::handover(true, &body, node.paused(), wall_clock::now())).await
}

pub(crate) async fn cancel_switchover(State(node): PostState) -> CommandReply {
    node.send_command(Ok(RestCommand::CancelSwitchover)).await
}

pub(crate) async fn restart(State(node): PostState, OptionalBody(body): OptionalBody) -> CommandReply {
    node.send_command(parse_request::restart(&body, node.paused(), wall_clock::now())).await
}

pub(crate) async fn cancel_restart(State(node): PostState) -> CommandReply {
    node.send_command(Ok(RestCommand::CancelRestart)).await
}

pub(crate) async fn reload(State(node): PostState) -> CommandReply {
    node.send_command(Ok(RestCommand::Reload)).await
}

pub(crate) async fn reinitialize(State(node): PostState, OptionalBody(body): OptionalBody) -> CommandReply {
    node.send_command(Ok(parse_request::reinitialize(&body))).await
}

pub(crate) async fn patch_config(
    State(node): PostState,
    Extension(by): Extension<CallerIdentity>,
    Extension(changed): Extension<ChangedSettings>,
    RequiredBody(body): RequiredBody,
) -> Result<CommandReply, CommandReply> {
    let (before, change) = (shared_settings(&node), Value::Object(body));
    let mut after = before.clone();
    merge(&mut after, &change);
    permitted(&node, &by, &before, &after, &changed)?;
    Ok(node.send_command(Ok(RestCommand::PatchConfig(change))).await)
}

pub(crate) async fn put_config(
    State(node): PostState,
    Extension(by): Extension<CallerIdentity>,
    Extension(changed): Extension<ChangedSettings>,
    RequiredBody(body): RequiredBody,
) -> Result<CommandReply, CommandReply> {
    let after = Value::Object(body);
    permitted(&node, &by, &shared_settings(&node), &after, &changed)?;
    Ok(node.send_command(Ok(RestCommand::PutConfig(after))).await)
}

/// The cluster's settings, as last read from the store.
fn shared_settings(node: &ApiState) -> Value {
    let config = node.view().and_then(|view| view.config.clone());
    config.map(|config| config.value).filter(Value::is_object).unwrap_or_else(|| Value::Object(Map::new()))
}

/// Merges a `PATCH` into the settings: null removes a key, objects merge, other values replace.
fn merge(document: &mut Value, change: &Value) {
    let (Value::Object(fields), Value::Object(changes)) = (&mut *document, change) else {
        document.clone_from(change);
        return;
    };
    for (key, value) in changes {
        if value.is_null() {
            fields.remove(key);
        } else {
            merge(fields.entry(key.clone()).or_insert(Value::Null), value);
        }
    }
}

/// Checks if the user may change these settings, and notes them for the log. Some settings run
/// commands as the server's OS user. If there are users with the role `approve`, only they may
/// change these settings.
fn permitted(
    node: &ApiState,
    by: &CallerIdentity,
    before: &Value,
    after: &Value,
    changed: &ChangedSettings,
) -> Result<(), CommandReply> {
    // Each call has its own value, so it is still empty.
    let _ = changed.0.set(command_settings::differences(before, after).join(", "));
    if let Some(path) = command_settings::privileged_change(before, after)
        && by.right < UserRight::Approve
        && node.policy.load().access.has_approvers()
    {
        return Err(CommandReply::text(
            403,
            format!(
                "{path} decides which commands run as the server's user, or who gets its passwords: ask a user of matriarch.users with the role \
                 approve to set it"
            ),
        ));
    }
    Ok(())
}

/// Checks the failsafe mode before the body, as Patroni does. After the mode was turned off, a
/// candidate may still need votes against the last leader.
pub(crate) async fn failsafe(State(node): PostState, request: Request) -> Result<CommandReply, CommandReply> {
    let is_on =
        |view: &ClusterView| cluster_settings::failsafe_mode(view) || !view.failsafe.voters.is_empty();
    if !node.view().is_some_and(|view| is_on(&view)) {
        return Err(CommandReply::text(502, ""));
    }
    let RequiredBody(body) = RequiredBody::from_request(request, &()).await?;
    Ok(node.send_command(Ok(RestCommand::Failsafe(Value::Object(body)))).await)
}

pub(crate) async fn leave_running(State(node): PostState) -> CommandReply {
    node.send_command(Ok(RestCommand::LeaveRunning)).await
}

pub(crate) async fn detach_request(State(node): PostState, RequiredBody(body): RequiredBody) -> CommandReply {
    node.send_command(parse_request::detach_request(&body)).await
}

/// Only the daemon can read the quarantine, so the command goes to the node.
pub(crate) async fn quarantine(State(node): PostState, uri: Uri) -> CommandReply {
    let entry = uri.path().trim_start_matches('/').split_once('/').map(|(_, entry)| entry.to_owned());
    node.send_command(Ok(RestCommand::Quarantine(entry.filter(|entry| !entry.is_empty())))).await
}

pub(crate) async fn backup(State(node): PostState, RequiredBody(body): RequiredBody) -> CommandReply {
    let text = |key: &str| body.get(key).and_then(Value::as_str).map(str::to_owned);
    let work = text("work").unwrap_or_else(|| "full".to_owned());
    let reuse = body.get("reuse").and_then(Value::as_bool) == Some(true);
    let restore = RestoreRequest { to: text("to"), backup: text("backup"), into: text("into"), reuse };
    node.send_command(Ok(RestCommand::Backup { work, restore })).await
}

pub(crate) async fn audit(State(node): PostState) -> CommandReply {
    node.send_command(Ok(RestCommand::Audit)).await
}

pub(crate) async fn approvals(State(node): PostState) -> CommandReply {
    node.send_command(Ok(RestCommand::Consult(ApprovalCommand::List))).await
}

pub(crate) async fn ask(
    State(node): PostState,
    Extension(by): Extension<CallerIdentity>,
    RequiredBody(body): RequiredBody,
) -> CommandReply {
    node.send_command(parse_request::ask(by, &body)).await
}

pub(crate) async fn agree(
    State(node): PostState,
    Extension(by): Extension<CallerIdentity>,
    RequiredBody(body): RequiredBody,
) -> CommandReply {
    node.send_command(parse_request::agree(by, &body)).await
}

pub(crate) async fn sigterm() -> CommandReply {
    CommandReply::text(202, "shutdown scheduled")
}

pub(crate) async fn sharding(_: RequiredBody) -> CommandReply {
    CommandReply::text(200, "OK")
}
