//! The commands `matriarch-chaos run`, `list` and `report`.
//! Exit status 1 means that an invariant was broken, 2 that something could not be run.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, ValueEnum};

use crate::check::history::RunHistory;
use crate::cluster::canary::Canary;
use crate::cluster::hosts::HostKind;
use crate::run::environment::MachineFeatures;
use crate::run::execute::RunPrinter;
use crate::run::{execute, html_report};
use crate::scenarios::random::{self, RandomChoices};
use crate::scenarios::schedule;
use crate::scenarios::schedule::{CommitMode, Schedule, StoreKind};
use crate::{check, scenarios};

/// What to run.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The names of the scenarios to run (see list).
    #[arg(long, value_name = "NAME")]
    scenario: Vec<String>,
    /// Run random commands and faults instead.
    #[arg(long, conflicts_with = "scenario")]
    random: bool,
    #[command(flatten)]
    choices: RandomChoices,
    /// Let the clients work more slowly, for a small or busy machine.
    #[arg(long)]
    light: bool,
    /// Truncate, rewrite and drop tables all the time, while the members compare their files.
    #[arg(long)]
    churn: bool,
    /// Run faults that only slow the cluster down instead; the leader must stay.
    #[arg(long, conflicts_with_all = ["scenario", "random"])]
    slow: bool,
    /// Run all scenarios of a selection instead.
    #[arg(long, value_enum, conflicts_with_all = ["scenario", "random", "slow"])]
    selection: Option<Selection>,
    /// Run a recorded schedule again.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "random", "slow", "selection"])]
    schedule: Option<PathBuf>,
    /// The seed of the random choices and of the clients [default: a new one each time]
    #[arg(long)]
    seed: Option<u64>,
    /// The duration with --random or --slow: 90s, 10m, 2h.
    #[arg(long, default_value = "5m", value_parser = span)]
    duration: u64,
    /// The store of the cluster [default: etcd; random with --random]
    #[arg(long, value_enum)]
    store: Option<StoreKind>,
    /// The synchronous mode [default: that of the scenario; random with --random, quorum with --slow]
    #[arg(long, value_enum)]
    commits: Option<CommitMode>,
    /// The kind of hosts [default: namespaces, if this machine supports them]
    #[arg(long, value_enum)]
    hosts: Option<HostKind>,
    /// The directory with the programs of another build, such as the installed one; rolling-upgrade
    /// starts with them.
    #[arg(long, value_name = "DIR")]
    older: Option<PathBuf>,
    /// Use daemons that lack this safety on purpose; the run should then fail.
    #[arg(long, value_enum, conflicts_with = "schedule")]
    canary: Option<Canary>,
    /// The directory for the reports.
    #[arg(long, default_value = "chaos-reports")]
    to: PathBuf,
}

/// A choice of scenarios.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Selection {
    /// About ten minutes.
    Ci,
    /// All that this machine can run.
    All,
}

/// Parses a duration such as `90s`, `10m` or `2h` into milliseconds.
fn span(text: &str) -> Result<u64, String> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let number: u64 = number.parse().map_err(|_| format!("{text:?} is not a span: write 90s, 10m or 2h"))?;
    match unit {
        "s" | "" => Ok(number * 1000),
        "m" => Ok(number * 60_000),
        "h" => Ok(number * 3_600_000),
        _ => Err(format!("{text:?} is not a span: write 90s, 10m or 2h")),
    }
}

/// Runs the requested schedules until they end or the user interrupts them.
///
/// # Errors
/// If a schedule cannot be run.
pub async fn run(args: &RunArgs) -> anyhow::Result<ExitCode> {
    let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        done = run_all(args) => done,
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted; everything is being stopped"),
        _ = term.recv() => anyhow::bail!("terminated; everything is being stopped"),
    }
}

async fn run_all(args: &RunArgs) -> anyhow::Result<ExitCode> {
    let mut machine = MachineFeatures::detect(args.hosts).await?;
    machine.older.clone_from(&args.older);
    if let Some(why) = &machine.because {
        println!("hosts are {}: {why}", machine.hosts);
    }
    let plans = plans(args, &machine)?;
    std::fs::create_dir_all(&args.to).with_context(|| format!("make {}", args.to.display()))?;
    let mut broken = Vec::new();
    for plan in &plans {
        let history = execute::play(plan, &machine, RunPrinter { loud: true }).await?;
        let (name, well) = write(&history, &args.to)?;
        if !well {
            broken.push(name);
        }
    }
    if plans.len() > 1 {
        println!("{} of {} runs kept every invariant", plans.len() - broken.len(), plans.len());
    }
    if broken.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    println!("broken: {}", broken.join(", "));
    Ok(ExitCode::from(1))
}

fn plans(args: &RunArgs, machine: &MachineFeatures) -> anyhow::Result<Vec<Schedule>> {
    let seed = args.seed.unwrap_or_else(any_seed);
    let store = args.store.unwrap_or_default();
    let can = |need| machine.has(need, store);
    if let Some(file) = &args.schedule {
        return Ok(vec![read_schedule(file)?]);
    }
    let mut plans: Vec<Schedule> = match args.selection {
        Some(selection) => {
            let wanted = |one: &scenarios::Scenario| selection == Selection::All || one.ci;
            let all = scenarios::all().into_iter().filter(wanted).map(|one| Schedule::of(&one, seed, store));
            let (here, elsewhere): (Vec<_>, Vec<_>) = all.partition(|plan| plan.needs().into_iter().all(can));
            for plan in elsewhere {
                let needs: Vec<String> = plan
                    .needs()
                    .into_iter()
                    .filter(|need| !can(*need))
                    .map(|need| need.to_string())
                    .collect();
                println!("not played here: {} needs {}", plan.name, needs.join(", "));
            }
            here
        }
        None if args.random => {
            vec![random::schedule(seed, args.store, args.duration, &args.choices, &|need, store| {
                machine.has(need, store)
            })]
        }
        None if args.slow => {
            vec![Schedule::slow(seed, store, args.commits.unwrap_or(CommitMode::Quorum), args.duration)]
        }
        None => {
            anyhow::ensure!(
                !args.scenario.is_empty(),
                "say what to run: --scenario NAME (see list), --random, --slow, --selection ci"
            );
            let named = args.scenario.iter().map(|name| scenarios::named(name));
            named.map(|one| Ok(Schedule::of(&one?, seed, store))).collect::<anyhow::Result<_>>()?
        }
    };
    for plan in &mut plans {
        plan.commits = args.commits.unwrap_or(plan.commits);
        plan.is_light = args.light;
        plan.has_churn |= args.churn;
        plan.canary = args.canary;
    }
    Ok(plans)
}

#[allow(clippy::disallowed_methods, reason = "a seed that is another one each time, and is printed")]
fn any_seed() -> u64 {
    let past = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    past.as_secs() % 1_000_000
}

/// Reads a schedule from its own file or from a report.
fn read_schedule(file: &Path) -> anyhow::Result<Schedule> {
    let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let mut tree: serde_json::Value = serde_json::from_str(&text).context("read a schedule")?;
    let tree = tree.get_mut("schedule").map(serde_json::Value::take).unwrap_or(tree);
    let plan: Schedule = serde_json::from_value(tree).context("read a schedule")?;
    anyhow::ensure!(
        plan.version == schedule::VERSION,
        "this schedule has version {}, and I know {}",
        plan.version,
        schedule::VERSION
    );
    Ok(plan)
}

/// Writes the JSON and HTML reports and prints the verdicts. Returns the run's name, and true if
/// every invariant was kept.
pub(crate) fn write(history: &RunHistory, to: &Path) -> anyhow::Result<(String, bool)> {
    let verdicts = check::judge(history);
    let name = format!("{}-{}", history.schedule.name, history.schedule.seed);
    let (json, html) = (to.join(format!("{name}.json")), to.join(format!("{name}.html")));
    std::fs::write(&json, serde_json::to_vec(history)?)
        .with_context(|| format!("write {}", json.display()))?;
    std::fs::write(&html, html_report::html(history, &verdicts))?;
    print!("{}", html_report::lines(history, &verdicts));
    println!("  {}", html.display());
    let is_well = html_report::all_invariants_hold(&verdicts);
    if !is_well {
        let logs = to.join(format!("{name}-logs"));
        std::fs::create_dir_all(&logs)?;
        history.logs.iter().try_for_each(|(file, text)| std::fs::write(logs.join(file), text))?;
        println!("  {}", logs.display());
    }
    Ok((name, is_well))
}

/// Lists every scenario.
#[must_use]
pub fn list() -> String {
    let mut text = String::new();
    for scenario in scenarios::all() {
        let rows: Vec<String> = scenario.rows.iter().map(|row| format!("F{row:02}")).collect();
        let ci = if scenario.ci { " (ci)" } else { "" };
        let plan = Schedule::of(&scenario, 0, StoreKind::Etcd);
        let needs: Vec<String> = plan.needs().into_iter().map(|need| need.to_string()).collect();
        let needs = if needs.is_empty() { String::new() } else { format!(" Needs {}.", needs.join(", ")) };
        text.push_str(&format!("{:<30} {} {}{needs}{ci}\n", scenario.name, scenario.about, rows.join(" ")));
    }
    text
}

/// Judges a recorded run again, rewrites its HTML page and prints the verdicts.
///
/// # Errors
/// If the file is not a report.
pub fn report(file: &Path) -> anyhow::Result<ExitCode> {
    let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let history: RunHistory = serde_json::from_str(&text)
        .with_context(|| format!("{} is not a report of a run", file.display()))?;
    let verdicts = check::judge(&history);
    let html = file.with_extension("html");
    std::fs::write(&html, html_report::html(&history, &verdicts))?;
    println!("{}, seed {}", history.schedule.name, history.schedule.seed);
    print!("{}", html_report::lines(&history, &verdicts));
    println!("  {}", html.display());
    Ok(if html_report::all_invariants_hold(&verdicts) { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read_as_people_write_them() {
        assert_eq!(span("90s"), Ok(90_000));
        assert_eq!(span("2h"), Ok(7_200_000));
        assert!(span("soon").is_err() && span("5d").is_err());
    }

    #[test]
    fn the_schedule_of_a_report_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let history = crate::check::bad_history::valid_history();
        let (name, well) = write(&history, dir.path()).unwrap();
        assert!(well);
        let file = dir.path().join(format!("{name}.json"));
        assert_eq!(read_schedule(&file).unwrap(), history.schedule);
        assert!(report(&file).is_ok());
        assert!(read_schedule(&dir.path().join(format!("{name}.html"))).is_err());
    }
}
