//! Tests the harness with daemons that lack one safety on purpose. The matching invariant must then be
//! broken. Otherwise a run that kept every invariant proves nothing.
//! These daemons are a separate build (`coordinator/fencing/src/test_faults.rs`) in its own directory.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;

use crate::check::CheckOutcome;
use crate::cluster::canary::Canary;
use crate::cluster::hosts::HostKind;
use crate::run::environment::MachineFeatures;
use crate::run::execute::RunPrinter;
use crate::run::{command, execute};
use crate::scenarios::schedule::{CommitMode, Schedule, StoreKind};
use crate::{check, scenarios};

impl Canary {
    /// Every canary.
    pub const ALL: [Self; 5] = [Self::Fencer, Self::Gate, Self::Proofs, Self::Cancel, Self::ReadLease];

    /// The value of [`VARIABLE`] for this canary.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Fencer => "fencer",
            Self::Gate => "gate",
            Self::Proofs => "proofs",
            Self::Cancel => "cancel",
            Self::ReadLease => "read-lease",
        }
    }

    /// The invariant that must be broken.
    #[must_use]
    pub fn invariant(self) -> &'static str {
        match self {
            Self::Fencer => check::single_writer::INVARIANT,
            Self::Gate => check::no_lost_commit::INVARIANT,
            Self::Proofs => check::data_dir_kept::INVARIANT,
            Self::Cancel | Self::ReadLease => check::isolation::INVARIANT,
        }
    }

    /// The scenario in which the missing safety matters.
    ///
    /// # Errors
    /// If this scenario no longer exists.
    pub fn schedule(self, seed: u64, store: StoreKind) -> anyhow::Result<Schedule> {
        // Only without synchronous replication can a second primary acknowledge writes.
        let (name, commits) = match self {
            Self::Fencer => ("daemon-frozen", CommitMode::Async),
            Self::Gate => ("nothing-sent-leader-dies", CommitMode::Sync),
            Self::Proofs => ("made-anew", CommitMode::Sync),
            Self::Cancel | Self::ReadLease => ("leader-isolated", CommitMode::Generated),
        };
        let plan = Schedule::of(&scenarios::named(name)?, seed, store);
        Ok(Schedule { canary: Some(self), name: format!("canary-{}", self.name()), commits, ..plan })
    }
}

/// Which canaries.
#[derive(Debug, Args)]
pub struct CanaryArgs {
    /// Only these [default: all]
    #[arg(value_enum)]
    canaries: Vec<Canary>,
    /// The seed of the clients.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The store of the cluster.
    #[arg(long, value_enum, default_value = "etcd")]
    store: StoreKind,
    /// The kind of hosts [default: namespaces, if this machine supports them]
    #[arg(long, value_enum)]
    hosts: Option<HostKind>,
    /// The directory for the reports.
    #[arg(long, default_value = "chaos-reports")]
    to: std::path::PathBuf,
}

/// Runs every canary. Exits with 0 if each one was detected.
///
/// # Errors
/// If a canary cannot be run.
pub async fn run(args: &CanaryArgs) -> anyhow::Result<ExitCode> {
    let machine = MachineFeatures::detect(args.hosts).await?;
    std::fs::create_dir_all(&args.to).with_context(|| format!("make {}", args.to.display()))?;
    let chosen = if args.canaries.is_empty() {
        crate::cluster::canary::Canary::ALL.to_vec()
    } else {
        args.canaries.clone()
    };
    let mut missed = Vec::new();
    for canary in chosen {
        let plan = canary.schedule(args.seed, args.store)?;
        match caught(canary, &plan, &machine, &args.to).await? {
            Some(words) => println!("canary {}: CAUGHT: {}: {words}", canary.name(), canary.invariant()),
            None => {
                println!(
                    "canary {}: NOT CAUGHT: the invariant was kept: {}",
                    canary.name(),
                    canary.invariant()
                );
                missed.push(canary.name());
            }
        }
    }
    if missed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    println!("the harness does not notice the lack of: {}", missed.join(", "));
    Ok(ExitCode::from(1))
}

/// Runs one canary. Returns the first complaint of its invariant, or `None` if the invariant was kept.
///
/// # Errors
/// If the run fails, or if a fault did not take effect: such a run shows nothing.
pub async fn caught(
    canary: Canary,
    plan: &Schedule,
    machine: &MachineFeatures,
    to: &Path,
) -> anyhow::Result<Option<String>> {
    let history = execute::play(plan, machine, RunPrinter { loud: true }).await?;
    let verdicts = check::judge(&history);
    command::write(&history, to)?;
    anyhow::ensure!(
        history.happenings.iter().all(|fault| fault.took),
        "a fault of {} did not take",
        plan.name
    );
    let found = verdicts.iter().find(|verdict| verdict.invariant == canary.invariant());
    let broken = found.filter(|verdict| verdict.finding == CheckOutcome::Broken);
    Ok(broken.map(|verdict| verdict.words.first().cloned().unwrap_or_default()))
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_canary_has_a_scenario_and_an_invariant() {
        let invariants: Vec<String> = check::judge(&check::bad_history::valid_history())
            .into_iter()
            .map(|verdict| verdict.invariant)
            .collect();
        for canary in crate::cluster::canary::Canary::ALL {
            let plan = canary.schedule(7, StoreKind::Etcd).unwrap();
            assert_eq!(plan.canary, Some(canary));
            assert!(invariants.iter().any(|invariant| invariant == canary.invariant()), "{invariants:?}");
        }
    }
}
