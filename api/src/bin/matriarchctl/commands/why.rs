//! `why`: prints the last decision of each member, why it cannot become leader, and earlier
//! decisions. Reads them from the members, or from the files of a stopped node.

use std::path::Path;

use anyhow::{Context, bail};
use matriarch_api::recording::{self, DecisionSummary};
use serde_json::Value;

use crate::cli::{RoleArg, WhyArgs};
use crate::cluster::ClusterAccess;
use crate::cluster::select;
use crate::commands::{list, store};
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputFormat, OutputTable};
use crate::output::{retrying, time};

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
        let entries = list::ask(access, member, &endpoint).await.and_then(|mut body| {
            let history = body.get_mut("history").map(Value::take);
            let history =
                history.context("it does not keep its decisions: it runs Patroni, or an older version")?;
            serde_json::from_value::<Vec<DecisionSummary>>(history).context("its answer has another format")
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
            "no member could say why; the files of a node that is dead: matriarchctl why --file DIRECTORY, on its machine, with its matriarch.recorder.dir"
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
        note(format!("{torn} decisions were not written to their end and are left out"));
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
        note(format!("{lost} decisions in this time were not recorded: the disk did not take them in"));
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
    say(output_table.write(args.format, "\t"))
}

/// `why`.
///
/// # Errors
/// If the cluster cannot be read, or no member answers.
pub async fn why(access: &ClusterAccess, only: Option<&str>, format: OutputFormat) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let names: Vec<String> = only.map(str::to_owned).into_iter().collect();
    let mut rows = Vec::new();
    let mut silent = 0;
    for member in select::named(&seen.member_list, access.cluster(), &names, RoleArg::Any)? {
        let answer = list::ask(access, member, "why").await;
        let because = answer.as_ref().ok().and_then(|body| body.get("because")).and_then(Value::as_str);
        match (&answer, because) {
            (Ok(body), Some(because)) => rows.push((member, because.to_owned(), Some(body.clone()))),
            (Ok(_), None) => {
                silent += 1;
                let because = "it does not run matriarch, so it cannot say".to_owned();
                rows.push((member, because, Some(Value::Null)));
            }
            (Err(error), _) => {
                silent += 1;
                rows.push((member, format!("no answer: {error:#}"), None));
            }
        }
    }
    let leader = seen.member_list.leader().map(|leader| leader.name.as_str());
    let reporter = rows.iter().find(|(member, ..)| Some(member.name.as_str()) == leader).or(rows.first());
    let obstacles =
        reporter.and_then(|(_, _, body)| body.as_ref()?.get("obstacles")).cloned().unwrap_or_default();
    let mut columns = vec!["Member", "Role", "Because", "Last steps", "Keeps it from leading"];
    let mut cells: Vec<Vec<Cell>> = rows
        .iter()
        .map(|(member, because, body)| reasons(member, because, body.as_ref(), &obstacles))
        .collect();
    let retrying: Vec<Cell> = rows.iter().map(|(.., body)| retries(body.as_ref())).collect();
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
    say(output_table.write(format, "\t"))?;
    store::warn_about_silent_voters(&access.store_members().await);
    if silent == rows.len() {
        bail!("no member could say why");
    }
    Ok(())
}

/// What to do if a member does not answer.
const SILENT: &str = "unknown, because it does not answer: start matriarch on its host, or correct the network to its REST port";

/// Returns the cells of a member. `body` is its answer, if there is one.
fn reasons(
    member: &crate::cluster::members::ListedMember,
    because: &str,
    body: Option<&Value>,
    obstacles: &Value,
) -> Vec<Cell> {
    // The member's own answer comes first. With a problem of its host it publishes `nofailover`, and the
    // leader sees only that.
    let own = body.and_then(|body| body.get("obstacles")?.get(&member.name));
    let sources = [own, obstacles.get(&member.name)];
    let obstacle = match sources.into_iter().flatten().find_map(Value::as_str) {
        _ if body.is_none() => SILENT,
        _ if member.is_leader() => "",
        Some(text) => text,
        None if sources.iter().any(Option::is_some) => "nothing",
        None => "",
    };
    let steps = body.and_then(|body| body.get("steps")?.as_array());
    let steps: Vec<&str> = steps.into_iter().flatten().filter_map(Value::as_str).collect();
    vec![
        Cell::text(&*member.name),
        Cell::text(&*member.role),
        Cell::text(because),
        Cell::text(steps.join("\n")),
        Cell::text(obstacle),
    ]
}

fn retries(body: Option<&Value>) -> Cell {
    let list = retrying::read(body.and_then(|body| body.get("retrying")));
    let lines: Vec<String> = list.iter().map(retrying::line).collect();
    Cell::text(lines.join("\n"))
}
