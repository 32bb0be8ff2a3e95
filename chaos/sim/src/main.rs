//! The program `matriarch-sim`: simulates clusters with random faults, and checks the promises.

use clap::Parser;
use matriarch_sim::command::{SimArgs, run};

/// Simulates clusters with random faults, and checks the promises.
#[derive(Debug, Parser)]
#[command(version)]
struct SimCli {
    #[command(flatten)]
    asked: SimArgs,
}

fn main() -> anyhow::Result<()> {
    run(&SimCli::parse().asked)
}
