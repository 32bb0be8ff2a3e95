//! Measures the steps of a run, and prints what has failed, what was left out, and where the time went.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use matriarch_chaos::cluster::machine_load::CpuTimes;
use matriarch_dcs::Moment;

use crate::catalogue::{Check, is_named};
use crate::job::{self, Folder, Outcome};
use crate::queue;

/// The results of a run so far.
#[derive(Debug)]
pub struct Report {
    folder: Folder,
    seed: u64,
    began: Moment,
    /// A line for each step.
    steps: Vec<String>,
    outcomes: Vec<(String, Outcome)>,
}

/// A line of the file in which the tests on clusters note their costs.
#[derive(Debug)]
struct TestTime {
    start_cpu: f64,
    test_cpu: f64,
    built: u32,
    name: String,
    kind: String,
}

impl TestTime {
    fn parse(line: &str) -> Option<Self> {
        let mut cells = line.split('\t').skip(1);
        Some(Self {
            start_cpu: cells.next()?.parse().ok()?,
            test_cpu: cells.next()?.parse().ok()?,
            built: cells.next()?.parse().ok()?,
            name: cells.next()?.to_owned(),
            kind: cells.next()?.to_owned(),
        })
    }
}

impl Report {
    /// Begins a run that writes into this folder.
    pub fn begin(folder: &Path, seed: u64) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let folder = Folder(folder.canonicalize()?);
        std::fs::write(folder.test_times(), "")?;
        Ok(Self { folder, seed, began: Moment::now(), steps: Vec::new(), outcomes: Vec::new() })
    }

    /// Runs these checks as one step. Servers leave their parents, so its CPU time is that of the whole machine.
    pub fn step(&mut self, name: &str, checks: Vec<Check>, deadline: Option<Moment>) -> anyhow::Result<()> {
        let (began, cpu_before) = (Moment::now(), CpuTimes::read()?.busy);
        self.outcomes.extend(queue::run(checks, deadline, &self.folder)?);
        let (took, cpu) = (Moment::now().since(began), CpuTimes::read()?.busy.saturating_sub(cpu_before));
        self.steps.push(format!("{:5} s, {:5} s of CPU: {name}", took.as_secs(), cpu.as_secs()));
        Ok(())
    }

    /// Fails for each guarantee whose test has run on another cluster than a generated one, or does not exist.
    pub fn check_guarantees(&mut self, guarantees: &[String]) -> anyhow::Result<()> {
        let times = self.test_times()?;
        let mut tests = job::test_outcomes(&job::read(&self.folder.log("cargo-test"))?);
        tests.extend(self.outcomes.clone());
        for name in guarantees {
            let is_other =
                |time: &TestTime| is_named(&time.name, name) && !time.kind.starts_with("generated");
            if times.iter().any(is_other) {
                self.outcomes.push((format!("{name} must run on a generated cluster"), Outcome::Failed));
            }
            if !tests.iter().any(|(test, _)| is_named(test, name)) {
                self.outcomes
                    .push((format!("guarantees.md names {name}, which has not run"), Outcome::Failed));
            }
        }
        Ok(())
    }

    /// Prints the summary. `spent` is the time of the installation and the build.
    pub fn end(self, spent: Duration) -> anyhow::Result<ExitCode> {
        let mut times = self.test_times()?;
        times.sort_by(|one, other| {
            (other.start_cpu + other.test_cpu).total_cmp(&(one.start_cpu + one.test_cpu))
        });
        println!(
            "\nThe CPU seconds of starts and tests on clusters. All are in {}.",
            self.folder.test_times().display()
        );
        for time in times.iter().take(10) {
            println!("{:7.1} {:7.1}  {}", time.start_cpu, time.test_cpu, time.name);
        }
        let start_cpu: f64 = times.iter().map(|time| time.start_cpu).sum();
        let test_cpu: f64 = times.iter().map(|time| time.test_cpu).sum();
        let built: u32 = times.iter().map(|time| time.built).sum();
        println!(
            "{start_cpu:7.1} {test_cpu:7.1}  all {} tests, which have built {built} clusters\n",
            times.len()
        );
        let [passed, failed, ignored, mut left_out] =
            [Outcome::Passed, Outcome::Failed, Outcome::Ignored, Outcome::LeftOut]
                .map(|outcome| self.with(outcome));
        if !left_out.is_empty() {
            left_out.sort_unstable();
            println!("The budget had no time for these. .ci/run --all has them:\n{}\n", left_out.join("\n"));
        }
        ignored.iter().for_each(|name| println!("WARNING: this machine cannot run {name}"));
        self.steps.iter().for_each(|step| println!("{step}"));
        println!(
            "{:5} s in all, with the seed {}",
            (spent + Moment::now().since(self.began)).as_secs(),
            self.seed
        );
        for name in &failed {
            match name.contains(' ') {
                true => println!("FAILED: {name}"),
                false => {
                    println!("FAILED, and this plays it alone: .ci/run --seed {} --only {name}", self.seed);
                }
            }
        }
        println!(
            "{} passed, {} failed, {} skipped",
            passed.len(),
            failed.len(),
            ignored.len() + left_out.len()
        );
        Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn with(&self, wanted: Outcome) -> Vec<&str> {
        self.outcomes
            .iter()
            .filter(|(_, outcome)| *outcome == wanted)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    fn test_times(&self) -> anyhow::Result<Vec<TestTime>> {
        Ok(job::read(&self.folder.test_times())?.lines().filter_map(TestTime::parse).collect())
    }
}
