//! Random scripts must find faults that are in the simulation on purpose.

#![allow(clippy::panic, reason = "a panic is a failed test")]

use matriarch_sim::injected::{FOUND_AT_RANDOM, InjectedBug};
use matriarch_sim::{random_script, run};

/// Maximum number of seeds for one fault. The search ends with the first seed that finds it, and a
/// change of the scripts moves that seed.
const SEEDS: u64 = 600;

/// Returns the seed at which the search for a fault begins: for a rare one, the seed that found it last. The search
/// from 0 takes minutes.
const fn first_seed(fault: InjectedBug) -> u64 {
    match fault {
        InjectedBug::VotesWithReplayed => 425,
        InjectedBug::KeyNotWrittenAgain | InjectedBug::OldAnswerUsed => 98,
        InjectedBug::RefusalForgotten => 44,
        InjectedBug::ProofSkipped => 76,
        InjectedBug::SuccessorAnswersAtOnce => 47,
        InjectedBug::WritesOnAlone => 12,
        _ => 0,
    }
}

/// Returns the first broken rule of a seed.
fn broken(seed: u64, fault: Option<InjectedBug>) -> Option<String> {
    let (world, _) = run::run_script(seed, &random_script::script(seed, 10), false, fault);
    world.outcome.violations.into_iter().next()
}

#[test]
fn random_scripts_find_every_fault() {
    let mut missed = Vec::new();
    for fault in FOUND_AT_RANDOM {
        let mut seeds = (first_seed(fault)..SEEDS).chain(0..first_seed(fault));
        match seeds.find_map(|seed| Some((seed, broken(seed, Some(fault))?))) {
            Some((seed, message)) => {
                println!("{fault:?}: seed {seed}: {message}");
                assert_eq!(broken(seed, None), None, "seed {seed} fails without the fault too");
            }
            None => missed.push(fault),
        }
    }
    assert!(missed.is_empty(), "{SEEDS} seeds do not find {missed:?}");
}
