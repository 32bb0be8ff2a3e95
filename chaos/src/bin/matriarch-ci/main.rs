//! Runs the tests for `.ci/run`, which has installed and built everything. By default it keeps to a budget of time:
//! first what every run has, then the areas of the last changes, then a seeded share of the rest.

mod areas;
mod catalogue;
mod changes;
mod job;
mod order;
mod queue;
mod report;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use matriarch_dcs::Moment;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::areas::Areas;
use crate::catalogue::{Catalogue, Check};
use crate::report::Report;

/// The default run ends its optional tests this long after the start of `.ci/run`. The limit is 35 minutes.
const BUDGET: Duration = Duration::from_mins(32);

/// The name of the first step.
const QUICK: &str = "style and cargo test";

/// Runs the tests, from the top of the repository.
#[derive(Debug, Parser)]
#[command(name = ".ci/run")]
struct Options {
    /// Run everything, however long it takes.
    #[arg(long)]
    all: bool,
    /// Run one machine's share of everything.
    #[arg(long, value_name = "N/COUNT", value_parser = Part::parse, conflicts_with = "all")]
    part: Option<Part>,
    /// Run only the checks whose names begin like this, such as failover:: or pages::backups.
    #[arg(long, value_name = "NAME", num_args = 1.., conflicts_with_all = ["all", "part"])]
    only: Vec<String>,
    /// The seed of the share and of the random faults [default: from the hash of the commit]
    #[arg(long)]
    seed: Option<u64>,
    /// The seconds that the installation and the build have taken.
    #[arg(long, default_value_t = 0, hide = true)]
    spent: u64,
}

/// One of several machines.
#[derive(Debug, Clone, Copy)]
struct Part {
    index: usize,
    count: usize,
}

impl Part {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let (number, count) = text.split_once('/').context("write it as 2/3")?;
        let (number, count): (usize, usize) = (number.parse()?, count.parse()?);
        anyhow::ensure!((1..=count).contains(&number), "write it as 2/3");
        Ok(Self { index: number - 1, count })
    }

    /// The machines take turns.
    fn share(self, checks: Vec<Check>) -> Vec<Check> {
        checks.into_iter().skip(self.index).step_by(self.count).collect()
    }
}

fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    let spent = Duration::from_secs(options.spent);
    let deadline = Moment::now() + BUDGET.saturating_sub(spent);
    let seed = options.seed.map_or_else(changes::seed, Ok)?;
    allow_open_files()?;
    println!("The seed is {seed}.");
    let catalogue = Catalogue::read(seed)?;
    let mut report = Report::begin(Path::new("target/ci"), seed)?;
    if !options.only.is_empty() {
        report.step("the named checks", catalogue.named(&options.only)?, None)?;
    } else if options.all || options.part.is_some() {
        let part = options.part.unwrap_or(Part { index: 0, count: 1 });
        report.step(QUICK, part.share(catalogue.quick.clone()), None)?;
        for (name, checks) in catalogue.everything() {
            report.step(name, part.share(checks), None)?;
        }
    } else {
        let areas = Areas::read()?;
        let changed = areas.changed(&changes::newest_first()?)?;
        println!("The changed areas, the last one first: {}", areas::names(&changed));
        report.step(QUICK, catalogue.quick.clone(), None)?;
        report.step("guarantees and random faults", catalogue.always.clone(), None)?;
        let optional = order::by_priority(catalogue.optional.clone(), &changed, seed);
        report.step("changed areas and a share of the rest", optional, Some(deadline))?;
    }
    if options.only.is_empty() && options.part.is_none() {
        report.check_guarantees(&catalogue.guarantees)?;
    }
    report.end(spent)
}

/// Each waiting test has a runtime with a few descriptors, which is too many for the usual limit.
fn allow_open_files() -> anyhow::Result<()> {
    const NEEDED: u64 = 8192;
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.map(|current| current.max(NEEDED).min(limit.maximum.unwrap_or(u64::MAX)));
    Ok(setrlimit(Resource::Nofile, Rlimit { current, ..limit })?)
}
