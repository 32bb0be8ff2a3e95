//! `why`: prints the last decision of each member, why it cannot become leader, and earlier
//! decisions. Reads them from the members, or from the files of a stopped node.

use std::path::Path;

use anyhow::{Context, bail};
use matriarch_api::documents::WhyDocument;
use matriarch_api::recording::{self, DecisionSummary};

use crate::cli::{RoleArg, WhyArgs};
use crate::cluster::ClusterAccess;
use crate::cluster::members::ListedMember;
use crate::cluster::{from_members, select};
use crate::commands::{list, list_rows, store};
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputFormat, OutputTable};
use crate::output::{time, width};

/// Maximum number of decisions if only `--since` is given.
const MAX_DECISIONS: usize = recording::REMEMBERED;

impl WhyArgs {
    fn last(&self) -> usize {
        self.last.and_then(|last| usize::try_from(last).ok()).unwrap_or(MAX_DECISIONS)
    }
}

/// A decision with the name of its member.
type MemberDecision = (String, DecisionSummary);

/// `why --last` and `why --since`: prints the decisions of the members, sorted by time.
///
/// # Errors
/// If the cluster cannot be read, or no member answers.
pub async fn history(access: &ClusterAccess, args: &WhyArgs) -> anyhow::Result<()> {
    let since = args.since.as_deref().map(time::since).transpose()?;
    let mut endpoint = format!("why?last={}", args.last());
    if let Some(since) = since {
        endpoint.push_str(&format!("&since={}", since.strftime("%Y-%m-%dT%H:%M:%S%.fZ")));
    }
    let seen = access.read_state().await?;
    let names: Vec<String> = args.member.iter().cloned().collect();
    let mut decisions: Vec<MemberDecision> = Vec::new();
    let (mut asked, mut silent) = (0, 0);
    for member in select::named(&seen.member_list, access.cluster(), &names, RoleArg::Any)? {
        asked += 1;
        let entries = list::ask(access, member, &endpoint).await.and_then(|body| {
            let history = serde_json::from_value(body).ok().and_then(|why: WhyDocument| why.history);
            history.context("it does not keep its decisions: it runs Patroni, or an older version")
        });
        match entries {
            Ok(entries) => decisions.extend(entries.into_iter().map(|entry| (member.name.clone(), entry))),
            Err(error) => {
                silent += 1;
                note(format!("{}: no answer: {error:#}", member.name));
            }
        }
    }
    if silent == asked {
        bail!(
            "no member could say why; to read the files of a dead node, run matriarchctl why --file DIRECTORY on \
             its host, with its matriarch.recorder.dir"
        );
    }
    let title = format!(" Cluster: {} ({}) ", access.cluster(), seen.member_list.identity);
    show_history(decisions, args, title)
}

/// `why --file`: prints the decisions from a node's files.
///
/// # Errors
/// If the files cannot be read.
pub fn of_file(file: &Path, args: &WhyArgs) -> anyhow::Result<()> {
    let since = args.since.as_deref().map(time::since).transpose()?;
    let files = recording::read(file)?;
    let torn: usize = files.iter().map(|file| file.torn).sum();
    if torn > 0 {
        note(format!("{torn} decisions are incomplete and are left out"));
    }
    let mut title = String::new();
    let mut all_decisions: Vec<MemberDecision> = Vec::new();
    for file in files {
        let name = file.header.name;
        title = format!(" Cluster: {} ", file.header.scope);
        let decisions = file.decisions.into_iter().map(|(_, entry, _)| (name.clone(), entry));
        all_decisions.extend(decisions.filter(|(_, entry)| since.is_none_or(|since| entry.is_since(since))));
    }
    show_history(all_decisions, args, title)
}

fn show_history(mut decisions: Vec<MemberDecision>, args: &WhyArgs, title: String) -> anyhow::Result<()> {
    decisions.sort_by(|(_, a), (_, b)| a.at.cmp(&b.at));
    // Each member returned the requested number, so there may be too many in total.
    let excess = args.last.map_or(0, |_| decisions.len().saturating_sub(args.last()));
    decisions.drain(..excess);
    let lost: u64 = decisions.iter().map(|(_, entry)| entry.lost).sum();
    if lost > 0 {
        note(format!("{lost} decisions in this period were not recorded: they could not be written to disk"));
    }
    let pretty = args.format == OutputFormat::Pretty;
    let rows = decisions.into_iter().map(|(name, entry)| {
        let at = if pretty { time::local(&entry.at) } else { entry.at };
        vec![
            Cell::text(at),
            Cell::text(name),
            Cell::text(entry.because),
            Cell::text(entry.steps.join("\n")),
            Cell::Number(i64::try_from(entry.quiet).unwrap_or(i64::MAX)),
        ]
    });
    let columns = ["Time", "Member", "Because", "Steps", "Quiet cycles before"].map(str::to_owned).to_vec();
    let output_table = OutputTable { title, columns, rows: rows.collect(), sparse: true };
    say(output_table.write_fitted(args.format))
}

/// `why`.
///
/// # Errors
/// If the cluster cannot be read, or no member answers.
pub async fn why(access: &ClusterAccess, only: Option<&str>, format: OutputFormat) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let names: Vec<String> = only.map(str::to_owned).into_iter().collect();
    let mut rows = Vec::new();
    for member in select::named(&seen.member_list, access.cluster(), &names, RoleArg::Any)? {
        // Patroni answers like a health check.
        let answer = list::ask(access, member, "why").await.map(|body| serde_json::from_value(body).ok());
        rows.push(WhyRow { member, answer });
    }
    let reporter = rows.iter().find(|row| row.member.is_leader()).or(rows.first()).and_then(WhyRow::document);
    let mut columns = vec!["Member", "Role", "Because", "Last steps", "Keeps it from leading"];
    let mut cells: Vec<Vec<Cell>> = rows.iter().map(|row| row.cells(reporter)).collect();
    let retrying: Vec<Cell> = rows.iter().map(WhyRow::retries).collect();
    // Leave out the column in tables for people if it is empty.
    if format != OutputFormat::Pretty || retrying.iter().any(|cell| *cell != Cell::Empty) {
        columns.push("Retrying");
        cells.iter_mut().zip(retrying).for_each(|(row, cell)| row.push(cell));
    }
    let output_table = OutputTable {
        title: format!(" Cluster: {} ({}) ", access.cluster(), seen.member_list.identity),
        columns: columns.into_iter().map(str::to_owned).collect(),
        rows: cells,
        sparse: true,
    };
    say(output_table.write_fitted(format))?;
    if let Some(operation) = seen.open_operation().filter(|_| format == OutputFormat::Pretty) {
        say(width::fit(&format!(" Operation: {operation}")))?;
    }
    if format == OutputFormat::Pretty {
        let mut asked = seen.member_list.clone();
        from_members::complete(access.rest(), &mut asked).await;
        list_rows::verdict(&asked).into_iter().for_each(note);
    }
    store::warn_about_silent_voters(&access.store_members().await);
    if rows.iter().all(|row| row.document().is_none()) {
        bail!("no member could say why");
    }
    Ok(())
}

/// What to do if a member does not answer.
const SILENT: &str = "unknown, because it does not answer: start matriarch on its host, or fix the network \
    connection to its REST port";

fn is_certificate_error(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(matriarch_api::client::CallError::Certificate { .. }))
}

/// A member and its answer to `GET /why`, which is `None` if it runs Patroni.
struct WhyRow<'a> {
    member: &'a ListedMember,
    answer: anyhow::Result<Option<WhyDocument>>,
}

impl WhyRow<'_> {
    fn document(&self) -> Option<&WhyDocument> {
        self.answer.as_ref().ok()?.as_ref()
    }

    /// Returns the cells of the member. `reporter` is the answer of the leader, or of another member.
    fn cells(&self, reporter: Option<&WhyDocument>) -> Vec<Cell> {
        let member = self.member;
        let because = match &self.answer {
            Ok(Some(why)) => why.because.clone(),
            Ok(None) => "it does not run matriarch, so it cannot say".to_owned(),
            Err(error) => format!("no answer: {error:#}"),
        };
        // The member's own answer comes first. With a problem of its host it publishes `nofailover`, and the
        // leader sees only that.
        let sources = [self.document(), reporter].map(|why| why?.obstacles.get(&member.name));
        let obstacle = match sources.into_iter().flatten().find_map(Option::as_deref) {
            _ if self.answer.as_ref().is_err_and(is_certificate_error) => "unknown: see its log",
            _ if self.answer.is_err() => SILENT,
            _ if member.is_leader() => "",
            Some(text) => text,
            None if sources.iter().any(Option::is_some) => "nothing",
            None => "",
        };
        let steps = self.document().map(|why| why.steps.join("\n")).unwrap_or_default();
        [member.name.as_str(), member.role.text(), &because, &steps, obstacle].map(Cell::text).to_vec()
    }

    fn retries(&self) -> Cell {
        let list = self.document().into_iter().flat_map(|why| &why.retrying);
        Cell::text(list.map(ToString::to_string).collect::<Vec<_>>().join("\n"))
    }
}
