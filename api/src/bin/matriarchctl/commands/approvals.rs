//! `approvals`: requests and approves actions that need two people. Before an approval, shows the
//! details, and sends back exactly what was shown.

use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use http::Method;
use serde_json::{Value, json};

use crate::cli::{ForceArg, MembersArgs, RoleArg};
use crate::cluster::ClusterAccess;
use crate::cluster::members::ListedMember;
use crate::cluster::select;
use crate::cluster::settings::CtlSettings;
use crate::commands::maintenance::FailureCount;
use crate::output::prompt::{TYPE, confirm, note, prompt, say};
use crate::output::{Cell, OutputFormat, OutputTable, report};

/// Timeout of a member.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What to do with approvals.
#[derive(Debug, Subcommand)]
pub enum ApprovalsCommand {
    /// Show the requests on the members, who approved them, and which still wait
    List {
        #[command(flatten)]
        members: MembersArgs,
        /// Output format
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: OutputFormat,
    },
    /// Request an action, which another user must approve within 15 minutes: unprotect (switch off the deletion
    /// protection of the member's data directory), lose (let reinit move this directory into the
    /// quarantine, although it may hold the only copy of acknowledged commits) or forget (switch
    /// off the protection of the cluster's records)
    Ask {
        /// The cluster
        cluster: String,
        /// The member that runs the action
        member: String,
        /// unprotect, lose or forget
        act: String,
        /// The reason, for the person who approves and for the audit log
        #[arg(short, long)]
        reason: String,
    },
    /// Approve the request of another user; the action starts at once
    Agree {
        /// The cluster
        cluster: String,
        /// The member that has the request
        member: String,
        /// The ticket, or its first digits
        ticket: String,
        #[command(flatten)]
        force: ForceArg,
    },
}

/// Runs `approvals`.
///
/// # Errors
/// If a member does not answer or refuses.
pub async fn approvals(settings: &CtlSettings, verb: &ApprovalsCommand) -> anyhow::Result<()> {
    match verb {
        ApprovalsCommand::List { members, format } => {
            list(&ClusterAccess::open(settings, members.cluster.as_deref()).await?, &members.members, *format)
                .await
        }
        ApprovalsCommand::Ask { cluster, member, act, reason } => {
            let access = ClusterAccess::open(settings, Some(cluster)).await?;
            let seen = access.read_state().await?;
            let member = select::one(&seen.member_list, access.cluster(), None, Some(member))?;
            ask(&access, member, &json!({"act": act, "reason": reason})).await
        }
        ApprovalsCommand::Agree { cluster, member, ticket, force } => {
            let access = ClusterAccess::open(settings, Some(cluster)).await?;
            let seen = access.read_state().await?;
            let member = select::one(&seen.member_list, access.cluster(), None, Some(member))?;
            agree(&access, member, ticket, force).await
        }
    }
}

/// Requests an action. If one person is enough, asks for the confirmation at once. Otherwise
/// another user must approve it.
///
/// # Errors
/// If the member does not answer or refuses.
pub async fn ask(access: &ClusterAccess, member: &ListedMember, body: &Value) -> anyhow::Result<()> {
    let request = request_json(access, member, Method::POST, "approvals", Some(body), 202).await?;
    let ticket = text(&request, "ticket");
    if text(&request, "takes") == "confirm" {
        return agree(access, member, ticket, &ForceArg { force: false }).await;
    }
    report::result(
        || request.clone(),
        format!(
            "{} waits for an approval until {}; another user must run: matriarchctl --user NAME approvals agree {} {} {}",
            text(&request, "act"),
            text(&request, "until"),
            access.cluster(),
            member.name,
            ticket.get(..8).unwrap_or(ticket)
        ),
    )
}

async fn list(access: &ClusterAccess, names: &[String], format: OutputFormat) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let mut tally = FailureCount::new("asking for approvals");
    let mut rows = Vec::new();
    for member in select::named(&seen.member_list, access.cluster(), names, RoleArg::Any)? {
        let document = request_json(access, member, Method::GET, "approvals", None, 200).await;
        tally.count(document.is_ok());
        match document {
            Ok(document) => {
                if let Some(off) = document.get("unprotected").filter(|off| !off.is_null()) {
                    note(format!("{}: deletion protection is off until {}", member.name, text(off, "until")));
                }
                if let Some(agreed) = document.get("lose").filter(|agreed| !agreed.is_null()) {
                    note(format!(
                        "{}: until {} reinit may move unreplicated data into the quarantine",
                        member.name,
                        text(agreed, "until")
                    ));
                }
                rows.extend(requests(&document).iter().map(|request| row(&member.name, request)));
            }
            Err(error) => note(format!("{}: {error:#}", member.name)),
        }
    }
    let title = format!(" Cluster: {} ({}) ", access.cluster(), seen.member_list.identity);
    let columns = ["Member", "Ticket", "Act", "Object", "Takes", "By", "Reason", "Until", "State"];
    let columns = columns.map(str::to_owned).to_vec();
    say(OutputTable { title, columns, rows, sparse: false }.write(format, "\t"))?;
    tally.end()
}

fn row(member: &str, request: &Value) -> Vec<Cell> {
    let cells = ["ticket", "act", "object", "takes", "by", "reason", "until", "state"];
    let cells = cells.map(|key| Cell::text(text(request, key)));
    [Cell::text(member)].into_iter().chain(cells).collect()
}

async fn agree(
    access: &ClusterAccess,
    member: &ListedMember,
    ticket: &str,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let document = request_json(access, member, Method::GET, "approvals", None, 200).await?;
    let matching: Vec<&Value> =
        requests(&document).iter().filter(|request| text(request, "ticket").starts_with(ticket)).collect();
    let request = match matching[..] {
        [one] => one,
        [] => bail!("{} has no such request: see matriarchctl approvals list", member.name),
        _ => bail!("{} has more than one request that begins so: write more of the ticket", member.name),
    };
    let shown = ["act", "object", "takes", "by", "reason", "until", "state"];
    for key in shown {
        note(format!("{key}: {}", text(request, key)));
    }
    let echoed =
        ["ticket", "act", "place", "object"].map(|key| (key.to_owned(), Value::from(text(request, key))));
    let mut body = serde_json::Map::from_iter(echoed);
    if text(request, "takes") == "confirm" {
        let question = format!("The three words that the log of {} shows", member.name);
        body.insert("words".to_owned(), Value::from(prompt(&question, None, TYPE)?));
    } else if !force.force && !confirm(&format!("Do you agree that {} does this?", member.name))? {
        bail!("not confirmed, so nothing was changed");
    }
    let response =
        request_json(access, member, Method::POST, "approvals/agree", Some(&body.into()), 200).await?;
    say(format!("{}: {}", member.name, text(&response, "outcome")))
}

fn requests(document: &Value) -> &[Value] {
    document.get("requests").and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object.get(key).and_then(Value::as_str).unwrap_or_default()
}

async fn request_json(
    access: &ClusterAccess,
    member: &ListedMember,
    method: Method,
    endpoint: &str,
    body: Option<&Value>,
    expected_code: u16,
) -> anyhow::Result<Value> {
    let url = select::api_url(member)?;
    let answer = access.rest().ask(url, method, endpoint, body, TIMEOUT).await?;
    if answer.code != expected_code {
        bail!("{} answered {answer}", member.name);
    }
    serde_json::from_str(&answer.body).context("it answered no JSON: it runs Patroni, or an older version")
}
