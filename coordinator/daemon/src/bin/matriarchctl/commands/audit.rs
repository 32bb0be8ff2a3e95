//! `audit`: shows the members' audit logs and checks them. The check uses the full text and the
//! copy of the last line in the store, so it does not rely on the member.

use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use matriarch_api::audit::{self as journal, AuditHead, AuditVerdict};
use matriarch_api::call::NoBody;
use matriarch_api::command::quarantine::AUDIT;
use matriarch_config::NodeName;
use matriarch_dcs::ClusterView;

use crate::cli::{MembersArgs, RoleArg};
use crate::cluster::ClusterAccess;
use crate::cluster::members::ListedMember;
use crate::cluster::select;
use crate::cluster::settings::CtlSettings;
use crate::commands::maintenance::FailureCount;
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputFormat, OutputTable};

/// Timeout of a member.
const TIMEOUT: Duration = Duration::from_secs(10);

/// `audit`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AuditArgs {
    #[command(subcommand)]
    verb: Option<AuditCommand>,
    #[command(flatten)]
    members: MembersArgs,
    /// Output format
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: OutputFormat,
}

/// What else to do with the audit.
#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Check that no entry was changed, removed or inserted; exits with 1 if one was
    Verify {
        #[command(flatten)]
        members: MembersArgs,
    },
}

/// Runs `audit`.
///
/// # Errors
/// If a member does not answer, or an audit log was changed.
pub async fn audit(settings: &CtlSettings, args: &AuditArgs) -> anyhow::Result<()> {
    let open = |members: &MembersArgs| {
        let cluster = members.cluster.clone();
        async move { ClusterAccess::open(settings, cluster.as_deref()).await }
    };
    match &args.verb {
        Some(AuditCommand::Verify { members }) => verify(&open(members).await?, &members.members).await,
        None => list(&open(&args.members).await?, &args.members.members, args.format).await,
    }
}

async fn list(access: &ClusterAccess, names: &[String], format: OutputFormat) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let mut tally = FailureCount::new("reading the audit log");
    let mut acts = Vec::new();
    for member in select::named(&seen.member_list, access.cluster(), names, RoleArg::Any)? {
        let log = fetch_log(access, member).await;
        tally.count(log.is_ok());
        match log {
            Ok(text) => {
                let AuditVerdict { acts: mut log, breaks, .. } = journal::verify(&text, None);
                acts.append(&mut log);
                if let Some(first) = breaks.first() {
                    note(format!("{}: {first}; see matriarchctl audit verify", member.name));
                }
            }
            Err(error) => note(format!("{}: {error:#}", member.name)),
        }
    }
    acts.sort_by(|a, b| a.at.cmp(&b.at));
    let rows = acts.into_iter().map(|act| {
        [act.at, act.node, act.act, act.who, act.what, act.why, act.outcome].map(Cell::text).to_vec()
    });
    let title = format!(" Cluster: {} ({}) ", access.cluster(), seen.member_list.identity);
    let columns = ["At", "Member", "Act", "Who", "What", "Why", "Outcome"].map(str::to_owned).to_vec();
    say(OutputTable { title, columns, rows: rows.collect(), sparse: false }.write(format, "\t"))?;
    if format == OutputFormat::Pretty {
        note("Who has changed the settings, restarted or restored is in matriarchctl changes.");
    }
    tally.end()
}

async fn verify(access: &ClusterAccess, names: &[String]) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let view = access.view().await;
    if let Err(error) = &view {
        note(format!(
            "the store does not answer ({error:#}): it is not known if lines are missing at the end"
        ));
    }
    let mut tally = FailureCount::new("checking the audit log");
    for member in select::named(&seen.member_list, access.cluster(), names, RoleArg::Any)? {
        let is_intact = check(access, member, view.as_ref().ok()).await;
        tally.count(matches!(is_intact, Ok(true)));
        if let Err(error) = is_intact {
            note(format!("{}: {error:#}", member.name));
        }
    }
    tally.end()
}

/// Prints the problems of a member's audit log. Returns true if there are none.
async fn check(
    access: &ClusterAccess,
    member: &ListedMember,
    view: Option<&ClusterView>,
) -> anyhow::Result<bool> {
    let stored_head =
        match view.and_then(|view| view.protection.audits.get(&NodeName::new(&member.name).ok()?)) {
            Some(text) => {
                Some(AuditHead::read(text).context("the store's record of its audit log cannot be read")?)
            }
            None => None,
        };
    let text = fetch_log(access, member).await?;
    let verdict = journal::verify(&text, stored_head.as_ref());
    for problem in &verdict.breaks {
        say(format!("{}: {problem}", member.name))?;
    }
    let is_intact = verdict.breaks.is_empty();
    if is_intact {
        let count = verdict.acts.len();
        let known = if stored_head.is_some() { ", and the store remembers it" } else { "" };
        say(format!("{}: intact, {count} lines{known}", member.name))?;
    }
    Ok(is_intact)
}

/// Returns the text of a member's audit log.
async fn fetch_log(access: &ClusterAccess, member: &ListedMember) -> anyhow::Result<String> {
    Ok(access.call(member, &AUDIT, &NoBody, TIMEOUT).await?.journal)
}
