//! `approvals`: requests and approves actions that need two people. Before an approval, shows the
//! details, and sends back exactly what was shown.

use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use matriarch_api::call::NoBody;
use matriarch_api::command::approvals::{AGREE, ASK, AgreeBody, ApprovalRow, AskBody, LIST_APPROVALS};
use serde_json::json;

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
    /// Show the requests on the members, who approved them, and which are still pending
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
            ask(&access, member, &AskBody { act: act.clone(), reason: Some(reason.clone()), object: None })
                .await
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
pub async fn ask(access: &ClusterAccess, member: &ListedMember, body: &AskBody) -> anyhow::Result<()> {
    let request = access.call(member, &ASK, body, TIMEOUT).await.with_context(|| member.name.clone())?;
    let ticket = request.ticket.as_str();
    if request.takes == "confirm" {
        return agree(access, member, ticket, &ForceArg { force: false }).await;
    }
    report::result(
        || json!(request),
        format!(
            "{} is waiting for approval until {}; another user must run: matriarchctl --user NAME approvals agree \
             {} {} {}",
            request.act,
            request.until,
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
        let document = access.call(member, &LIST_APPROVALS, &NoBody, TIMEOUT).await;
        tally.count(document.is_ok());
        match document {
            Ok(document) => {
                if let Some(off) = &document.unprotected {
                    note(format!("{}: deletion protection is off until {}", member.name, off.until));
                }
                if let Some(agreed) = &document.lose {
                    note(format!(
                        "{}: until {} reinit may move unreplicated data into the quarantine",
                        member.name, agreed.until
                    ));
                }
                rows.extend(document.requests.iter().map(|request| row(&member.name, request)));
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

fn row(member: &str, request: &ApprovalRow) -> Vec<Cell> {
    let cells = [member, &request.ticket].into_iter().chain(shown(request).map(|(_, text)| text));
    cells.map(Cell::text).collect()
}

/// The fields that a person reads before an approval, with their names.
fn shown(request: &ApprovalRow) -> [(&'static str, &str); 7] {
    let ApprovalRow { act, object, takes, by, reason, until, state, .. } = request;
    [
        ("act", act),
        ("object", object),
        ("takes", takes),
        ("by", by),
        ("reason", reason),
        ("until", until),
        ("state", state),
    ]
}

async fn agree(
    access: &ClusterAccess,
    member: &ListedMember,
    ticket: &str,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let document =
        access.call(member, &LIST_APPROVALS, &NoBody, TIMEOUT).await.with_context(|| member.name.clone())?;
    let matching: Vec<&ApprovalRow> =
        document.requests.iter().filter(|request| request.ticket.starts_with(ticket)).collect();
    let request = match matching[..] {
        [one] => one,
        [] => bail!("{} has no such request: see matriarchctl approvals list", member.name),
        _ => bail!("{} has more than one request with this prefix: give more of the ticket", member.name),
    };
    for (name, text) in shown(request) {
        note(format!("{name}: {text}"));
    }
    let ApprovalRow { ticket, act, place, object, .. } = request.clone();
    let mut body = AgreeBody { ticket, act, place, object, words: None };
    if request.takes == "confirm" {
        let question = format!("The three words that the log of {} shows", member.name);
        body.words = Some(prompt(&question, None, TYPE)?);
    } else if !force.force && !confirm(&format!("Do you approve this action on {}?", member.name))? {
        bail!("not confirmed, so nothing was changed");
    }
    let answer = access.call(member, &AGREE, &body, TIMEOUT).await.with_context(|| member.name.clone())?;
    say(format!("{}: {}", member.name, answer.outcome))
}
