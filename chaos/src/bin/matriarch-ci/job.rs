//! One running process: a command, or a batch of tests that share their standing clusters.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use matriarch_dcs::Moment;
use rustix::process::{Pid, Signal};

use crate::catalogue::{CLUSTER_TESTS, ShellCommand};

/// The exit status of a command that this machine cannot run, as in Automake.
const CANNOT_RUN: i32 = 77;

/// How a check has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    Failed,
    /// The machine lacks something.
    Ignored,
    /// The budget had no time for it.
    LeftOut,
}

/// A process that runs checks.
#[derive(Debug)]
pub struct Job {
    child: Child,
    /// The file with its output.
    pub log: PathBuf,
    /// When it was started.
    pub began: Moment,
    /// The checks that have no outcome yet.
    open: Vec<String>,
    /// `None` for a batch of tests.
    command_load: Option<usize>,
    has_failure: bool,
    has_ended: bool,
}

/// Where the jobs write.
#[derive(Debug)]
pub struct Folder(pub PathBuf);

impl Folder {
    /// The file in which the tests on clusters note their costs.
    pub fn test_times(&self) -> PathBuf {
        self.0.join("test-times.tsv")
    }

    /// The file with the output of the job that begins with this check.
    pub fn log(&self, check: &str) -> PathBuf {
        self.0.join(format!("{}.log", check.replace("::", "-")))
    }
}

impl Job {
    /// Starts a command.
    pub fn command(name: String, command: &ShellCommand, folder: &Folder) -> anyhow::Result<Self> {
        Self::start(Command::new("sh").args(["-c", &command.line]), vec![name], Some(command.load), folder)
    }

    /// Starts tests on clusters. Each has a thread, in which it waits for its turn.
    pub fn tests(names: Vec<String>, folder: &Folder) -> anyhow::Result<Self> {
        let [program, args @ ..] = CLUSTER_TESTS;
        // In a group of its own, it can be ended together with its tests.
        let mut command = Command::new(program);
        command
            .args(args)
            .arg("--exact")
            .args(&names)
            .process_group(0)
            .env("RUST_TEST_THREADS", names.len().to_string());
        Self::start(&mut command, names, None, folder)
    }

    fn start(
        command: &mut Command,
        open: Vec<String>,
        command_load: Option<usize>,
        folder: &Folder,
    ) -> anyhow::Result<Self> {
        let log = folder.log(open.first().context("a job without checks")?);
        let output = File::create(&log)?;
        command.env("MATRIARCH_TEST_TIMES", folder.test_times()).stdin(Stdio::null());
        let child = command.stdout(output.try_clone()?).stderr(output).spawn()?;
        Ok(Self {
            child,
            log,
            began: Moment::now(),
            open,
            command_load,
            has_failure: false,
            has_ended: false,
        })
    }

    /// How busy it keeps the machine, as a number of tests on clusters.
    pub fn load(&self) -> usize {
        self.command_load.unwrap_or(self.open.len())
    }

    /// True if it runs a command, and not a batch of tests.
    pub fn is_command(&self) -> bool {
        self.command_load.is_some()
    }

    /// True after [`Job::new_outcomes`] has seen its end.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// True if one of its checks has failed.
    pub fn has_failure(&self) -> bool {
        self.has_failure
    }

    /// Returns the checks that have ended since the last call.
    pub fn new_outcomes(&mut self) -> anyhow::Result<Vec<(String, Outcome)>> {
        let status = self.child.try_wait()?;
        let mut ended = if self.is_command() { Vec::new() } else { test_outcomes(&read(&self.log)?) };
        ended.retain(|(name, _)| self.open.contains(name));
        self.open.retain(|name| !ended.iter().any(|(other, _)| other == name));
        self.has_failure |= ended.iter().any(|(_, outcome)| *outcome == Outcome::Failed);
        if let Some(status) = status {
            let outcome = match status.code() {
                Some(0) if self.is_command() => Outcome::Passed,
                Some(CANNOT_RUN) if self.is_command() => Outcome::Ignored,
                _ => Outcome::Failed,
            };
            if self.open.is_empty() && !status.success() && !self.has_failure {
                self.open.push(format!("the end of the tests in {}", self.log.display()));
            }
            self.has_failure |= outcome == Outcome::Failed && !self.open.is_empty();
            ended.extend(self.open.drain(..).map(|name| (name, outcome)));
            self.has_ended = true;
        }
        Ok(ended)
    }

    /// Ends a batch of tests, and returns those without an outcome. The reapers remove their clusters.
    pub fn end(&mut self) -> anyhow::Result<Vec<String>> {
        rustix::process::kill_process_group(Pid::from_child(&self.child), Signal::KILL)?;
        self.child.wait()?;
        self.has_ended = true;
        Ok(std::mem::take(&mut self.open))
    }
}

/// Reads the output of a job.
pub fn read(log: &Path) -> anyhow::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(log)?).into_owned())
}

/// The results in the output of Rust's test runner.
pub fn test_outcomes(output: &str) -> Vec<(String, Outcome)> {
    let outcome = |line: &str| {
        let (name, result) = line.strip_prefix("test ")?.split_once(" ... ")?;
        let known = [("ok", Outcome::Passed), ("FAILED", Outcome::Failed), ("ignored", Outcome::Ignored)];
        let (_, outcome) = known.into_iter().find(|(word, _)| result.starts_with(word))?;
        Some((name.to_owned(), outcome))
    };
    output.lines().filter_map(outcome).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_line_is_an_outcome() {
        let output = "test a ... ok\ntest b has been running for over 60 seconds\ntest c ... ignored, why\n\
                      test d ... FAILED\ntest e ... ";
        let (names, outcomes): (String, Vec<Outcome>) = test_outcomes(output).into_iter().unzip();
        assert_eq!(
            (names.as_str(), outcomes),
            ("acd", vec![Outcome::Passed, Outcome::Ignored, Outcome::Failed])
        );
    }
}
