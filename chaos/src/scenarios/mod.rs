//! The named scenarios: their faults, the rows of the fault catalogue that they test, and if CI
//! runs them.
//! The conditions that must hold are the same for all scenarios: see [`crate::check`].

mod disks_clocks;
mod hosts;
mod operators;
mod partitions;
mod processes;
pub mod random;
pub mod schedule;
mod stores;

use crate::fault::{Fault, FaultTarget, ScheduledFault};
use crate::scenarios::schedule::CommitMode;

/// The name of random schedules.
pub const RANDOM: &str = "random";
/// The name of schedules whose faults only slow the cluster down.
pub const SLOW: &str = "slow";

/// A named plan of faults.
#[derive(Debug, Clone)]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// What it shows, in one sentence.
    pub about: &'static str,
    /// The rows of the fault catalogue that it tests (chaos/tests/indexes/faults.md).
    pub rows: &'static [u16],
    /// The synchronous mode.
    pub commits: CommitMode,
    /// Whether failsafe mode is on.
    pub failsafe: bool,
    /// True if the selection for CI contains it.
    pub ci: bool,
    /// The faults.
    pub faults: Vec<ScheduledFault>,
}

impl Scenario {
    fn of(name: &'static str, about: &'static str, rows: &'static [u16]) -> Self {
        Self { name, about, rows, commits: CommitMode::Sync, failsafe: false, ci: false, faults: Vec::new() }
    }

    fn strict(mut self) -> Self {
        self.commits = CommitMode::Strict;
        self
    }

    fn lossy(mut self) -> Self {
        self.commits = CommitMode::Async;
        self
    }

    fn quorum(mut self) -> Self {
        self.commits = CommitMode::Quorum;
        self
    }

    fn failsafe(mut self) -> Self {
        self.failsafe = true;
        self
    }

    fn in_ci(mut self) -> Self {
        self.ci = true;
        self
    }

    /// Adds a fault that starts `after_ms` after the start of the previous one. The first starts
    /// after 4 s.
    fn then(mut self, after_ms: u64, for_ms: u64, on: FaultTarget, fault: Fault) -> Self {
        let before = self.faults.last().map_or(4_000, |scheduled| scheduled.at_ms);
        self.faults.push(ScheduledFault { at_ms: before + after_ms, for_ms, on, fault });
        self
    }

    fn at_once(self, for_ms: u64, on: FaultTarget, fault: Fault) -> Self {
        self.then(0, for_ms, on, fault)
    }
}

/// Every scenario.
#[must_use]
pub fn all() -> Vec<Scenario> {
    let kinds = [
        processes::all(),
        hosts::all(),
        partitions::of_leaders(),
        partitions::of_others(),
        stores::all(),
        disks_clocks::disks(),
        disks_clocks::clocks(),
        operators::on_postgres(),
        operators::on_daemons(),
    ];
    kinds.concat()
}

/// Finds a scenario by its name.
///
/// # Errors
/// If there is none. The message suggests similar names.
pub fn named(name: &str) -> anyhow::Result<Scenario> {
    let all = all();
    if let Some(found) = all.iter().find(|scenario| scenario.name == name) {
        return Ok(found.clone());
    }
    let alike: Vec<&str> = all
        .iter()
        .map(|scenario| scenario.name)
        .filter(|other| name.split('-').any(|word| word.len() > 3 && other.contains(word)))
        .collect();
    let alike = if alike.is_empty() { "see matriarch-chaos list".to_owned() } else { alike.join(", ") };
    anyhow::bail!("there is no scenario {name}: did you mean {alike}?")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_every_scenario_has_a_fault() {
        let all = all();
        let names: BTreeSet<&str> = all.iter().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), all.len());
        assert!(all.iter().all(|scenario| !scenario.faults.is_empty() && !scenario.rows.is_empty()));
        let rows: BTreeSet<u16> = all.iter().flat_map(|scenario| scenario.rows).copied().collect();
        assert!(rows.len() >= 40, "only {} rows of the catalogue are automated", rows.len());
    }

    #[test]
    fn a_name_that_is_nearly_right_is_told() {
        let said = named("leader-isolate").unwrap_err().to_string();
        assert!(said.contains("leader-isolated"), "{said}");
    }
}
