//! `quarantine`: shows the old data directories in the members' quarantines, and restores or
//! deletes them.

use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use http::Method;
use matriarch_api::call::NoBody;
use matriarch_api::command::approvals::AskBody;
use matriarch_api::command::quarantine::{LIST_ENTRIES, QuarantineDetails, QuarantineRow};
use matriarch_api::command::reinitialize::{REINITIALIZE, ReinitializeBody};
use serde_json::json;

use crate::cli::{ForceArg, MembersArgs, RoleArg};
use crate::cluster::ClusterAccess;
use crate::cluster::members::ListedMember;
use crate::cluster::select;
use crate::cluster::settings::CtlSettings;
use crate::commands::approvals;
use crate::commands::maintenance::FailureCount;
use crate::output::prompt::{confirm, note, say};
use crate::output::{Cell, OutputFormat, OutputTable, report};

/// Timeout of a member. It is long, because calculating the size of an entry takes time.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What to do with the quarantine.
#[derive(Debug, Subcommand)]
pub enum QuarantineCommand {
    /// Show the entries of every member's quarantine
    List {
        #[command(flatten)]
        members: MembersArgs,
        /// Output format
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: OutputFormat,
    },
    /// Show one entry: its ticket, what was known when it was made, its size
    Show {
        /// The cluster
        cluster: String,
        /// The member that has the entry
        member: String,
        /// The name of the entry, as shown by quarantine list
        entry: String,
    },
    /// Replace the member's data directory with an entry; the current directory is moved into the
    /// quarantine
    Restore {
        /// The cluster
        cluster: String,
        /// The member that has the entry
        member: String,
        /// The name of the entry, as shown by quarantine list
        entry: String,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Delete an entry permanently. If other members have all its data, one person types the three
    /// words that the member's log shows; otherwise two people must agree
    Purge {
        /// The cluster
        cluster: String,
        /// The member that has the entry
        member: String,
        /// The name of the entry, as shown by quarantine list
        entry: String,
        /// The reason, for the person who approves and for the audit log
        #[arg(short, long, default_value = "")]
        reason: String,
    },
}

/// Runs `quarantine`.
///
/// # Errors
/// If a member does not answer, or the entry does not exist.
pub async fn quarantine(settings: &CtlSettings, verb: &QuarantineCommand) -> anyhow::Result<()> {
    match verb {
        QuarantineCommand::List { members, format } => {
            list(&ClusterAccess::open(settings, members.cluster.as_deref()).await?, &members.members, *format)
                .await
        }
        QuarantineCommand::Show { cluster, member, entry } => {
            let access = ClusterAccess::open(settings, Some(cluster)).await?;
            let seen = access.read_state().await?;
            let member = select::one(&seen.member_list, access.cluster(), None, Some(member))?;
            show(&access, member, entry).await
        }
        QuarantineCommand::Restore { cluster, member, entry, force } => {
            let access = ClusterAccess::open(settings, Some(cluster)).await?;
            let seen = access.read_state().await?;
            let member = select::one(&seen.member_list, access.cluster(), None, Some(member))?;
            let question = format!("Should {entry} replace the data directory of {}?", member.name);
            if !force.force && !confirm(&question)? {
                bail!("not confirmed, so nothing was changed");
            }
            restore(&access, member, entry).await
        }
        QuarantineCommand::Purge { cluster, member, entry, reason } => {
            let access = ClusterAccess::open(settings, Some(cluster)).await?;
            let seen = access.read_state().await?;
            let member = select::one(&seen.member_list, access.cluster(), None, Some(member))?;
            let body = AskBody {
                act: "purge".to_owned(),
                reason: Some(reason.clone()),
                object: Some(entry.clone()),
            };
            approvals::ask(&access, member, &body).await
        }
    }
}

async fn list(access: &ClusterAccess, names: &[String], format: OutputFormat) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let mut tally = FailureCount::new("asking for the quarantine");
    let mut rows = Vec::new();
    for member in select::named(&seen.member_list, access.cluster(), names, RoleArg::Any)? {
        let document = access.call(member, &LIST_ENTRIES, &NoBody, TIMEOUT).await;
        tally.count(document.is_ok());
        match document {
            Ok(document) => rows.extend(document.entries.into_iter().map(|entry| row(&member.name, entry))),
            Err(error) => note(format!("{}: {error:#}", member.name)),
        }
    }
    let title = format!(" Cluster: {} ({}) ", access.cluster(), seen.member_list.identity);
    let columns = ["Member", "Entry", "Kind", "At", "Why", "Problem"].map(str::to_owned).to_vec();
    say(OutputTable { title, columns, rows, sparse: false }.write(format, "\t"))?;
    tally.end()
}

fn row(member: &str, row: QuarantineRow) -> Vec<Cell> {
    let cells = [Some(member.to_owned()), Some(row.entry), Some(row.kind), row.at, row.why, row.problem];
    cells.map(|text| Cell::text(text.unwrap_or_default())).to_vec()
}

async fn show(access: &ClusterAccess, member: &ListedMember, entry: &str) -> anyhow::Result<()> {
    let (url, endpoint) = (select::api_url(member)?, format!("quarantine/{entry}"));
    let answer = access
        .rest()
        .ask(url, Method::GET, &endpoint, None, TIMEOUT)
        .await
        .with_context(|| member.name.clone())?;
    if answer.code == 404 {
        bail!("the quarantine of {} has no entry {entry:?}: see matriarchctl quarantine list", member.name);
    }
    let document = json!(answer.document::<QuarantineDetails>().with_context(|| member.name.clone())?);
    let text = format!("member: {}\n{}", member.name, matriarch_config::yaml(&document).trim_end());
    report::result(|| document.clone(), text)
}

async fn restore(access: &ClusterAccess, member: &ListedMember, entry: &str) -> anyhow::Result<()> {
    let body = ReinitializeBody { entry: Some(entry.to_owned()).into(), ..ReinitializeBody::default() };
    let answer = access.send(member, &REINITIALIZE, &body, TIMEOUT).await?;
    if answer.code != 200 {
        bail!("{} answered {answer}", member.name);
    }
    say(format!(
        "{}: {entry} replaces the data directory and will then be compared with the leader. See matriarchctl list",
        member.name
    ))
}
