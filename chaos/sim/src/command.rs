//! The command `cargo sim`: its options and output.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use super::two_clusters::TwoClusters;
use super::{catalogue, parallel, random_script, reasons, run, shrink};

/// Number of runs that should cover every row and reason.
const ENOUGH: u64 = 2000;

/// What to play.
#[derive(Debug, Args)]
pub struct SimArgs {
    /// Number of simulations, each with its own seed.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Simulated minutes of faults and load in each simulation; then all faults end.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Number of threads [default: one for each core]
    #[arg(long)]
    threads: Option<usize>,
    /// Run only this seed, and print its transcript.
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Run the schedule in this file (with the random choices of --seed), and print its transcript.
    #[arg(long)]
    schedule: Option<PathBuf>,
    /// Simulate a cluster and its partner cluster
    #[arg(long, conflicts_with_all = ["schedule", "minutes", "threads"])]
    two_clusters: bool,
}

/// Runs the simulations and prints the result.
///
/// # Errors
/// If a rule was broken: the seed that shows it.
pub fn run(asked: &SimArgs) -> anyhow::Result<()> {
    if asked.two_clusters {
        return two_clusters(asked);
    }
    if asked.seed.is_some() || asked.schedule.is_some() {
        let seed = asked.seed.unwrap_or(0);
        let schedule = match &asked.schedule {
            Some(file) => {
                std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?
            }
            None => random_script::script(seed, asked.minutes),
        };
        return one(seed, &schedule);
    }
    let threads = asked.threads.map_or_else(std::thread::available_parallelism, |count| {
        count.try_into().map_err(std::io::Error::other)
    });
    let tally = parallel::play(asked.from, asked.seeds, asked.minutes, threads?.get());
    print_result(&tally);
    let Some((seed, why)) = tally.failed.first_key_value() else {
        let missed = catalogue::missed(&tally.marks).len() + reasons::missed(&tally.shown).len();
        anyhow::ensure!(
            missed == 0 || asked.seeds < ENOUGH,
            "no promise was broken, but no seed reached {missed} of the faults and reasons: see \"not met\" above"
        );
        return Ok(());
    };
    let schedule = shrink::shrink(&random_script::script(*seed, asked.minutes), |schedule| {
        let found = run::run_script(*seed, schedule, false, None).0.outcome.violations;
        found.iter().any(|found| why.iter().any(|why| summary(found) == summary(why)))
    });
    println!(
        "\nseed {seed}: {}\nthe shortest schedule found that shows it (cargo sim --seed {seed} --schedule FILE):\n{schedule}",
        why.join("; ")
    );
    anyhow::bail!("{} of {} seeds broke an invariant", tally.failed.len(), tally.lives)
}

/// Returns a message without names and numbers, to compare the failures of two scripts.
fn summary(sentence: &str) -> String {
    let is_said = |word: &&str| !word.contains(|c: char| c.is_ascii_digit());
    sentence.split(' ').filter(is_said).collect()
}

fn print_result(tally: &parallel::SimTotals) {
    println!(
        "{} seeds, one in {} of them run twice: {:.1} cluster-hours under faults and load, {:.0} in each minute of one core",
        tally.lives,
        run::REPEAT_INTERVAL,
        tally.lived.as_secs_f64() / 3600.0,
        tally.rate(),
    );
    println!(
        "{} events; {} commits, {} of them by an older epoch while an assumption was broken on purpose",
        tally.events, tally.commits, tally.late
    );
    let (rows, missed) = (catalogue::ROWS.len(), catalogue::missed(&tally.marks));
    println!(
        "{} of the catalogue's {rows} rows, {} not modelled, not met: {}",
        tally.marks.len(),
        catalogue::UNMODELLED.len(),
        list(&missed),
    );
    println!(
        "{} of {} reasons, {} shown by scenarios only, not met: {}",
        tally.shown.len(),
        reasons::declared().len(),
        reasons::ELSEWHERE.len(),
        list(&reasons::missed(&tally.shown)),
    );
    for (what, seeds) in &tally.counted {
        println!("{seeds} seeds with {what}");
    }
    for (seed, why) in tally.failed.iter().take(20) {
        println!("seed {seed}: {}", why.join("; "));
    }
}

fn list<S: AsRef<str>>(missed: &[S]) -> String {
    let names: Vec<&str> = missed.iter().map(AsRef::as_ref).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(" ") }
}

fn one(seed: u64, schedule: &str) -> anyhow::Result<()> {
    let (world, _) = run::run_script(seed, schedule, true, None);
    println!("{schedule}\n----\n{}", world.transcript.lines.join("\n"));
    anyhow::ensure!(
        world.outcome.violations.is_empty(),
        "seed {seed}: {}",
        world.outcome.violations.join("; ")
    );
    Ok(())
}

/// Simulates two clusters for each seed. With `--seed`, prints what has happened.
fn two_clusters(asked: &SimArgs) -> anyhow::Result<()> {
    let seeds = asked.seed.map_or(asked.from..asked.from + asked.seeds, |seed| seed..seed + 1);
    let (mut promotions, mut returns, mut failed) = (0, 0, 0);
    let (mut taken_over, mut withdrawn) = (0, 0);
    for seed in seeds.clone() {
        let pair = TwoClusters::play(seed, asked.seed.is_some());
        if asked.seed.is_some() {
            print!("{}", pair.transcript());
        }
        (promotions, returns) = (promotions + pair.promotions, returns + pair.returns);
        (taken_over, withdrawn) =
            (taken_over + pair.switchovers.taken_over, withdrawn + pair.switchovers.withdrawn);
        let violations = pair.violations();
        if !violations.is_empty() {
            println!("seed {seed}: {}", violations.join("; "));
            failed += 1;
        }
    }
    let count = seeds.end - seeds.start;
    println!("{count} seeds: {promotions} promotions; {returns} times a cluster found that it was replaced");
    println!("{taken_over} switchovers between the clusters; {withdrawn} more were withdrawn");
    anyhow::ensure!(failed == 0, "{failed} of {count} seeds broke an invariant");
    Ok(())
}
