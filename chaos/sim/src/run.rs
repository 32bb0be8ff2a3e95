//! Runs one simulation of a cluster: executes a random script, ends all faults and checks the
//! rules. Some seeds run twice, because both results must be equal.

use std::collections::BTreeSet;
use std::time::Duration;

use super::World;
use super::injected::InjectedBug;
use super::random_script;

/// Time in which a cluster must recover after all faults have ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);

/// One of this many seeds runs twice.
pub const REPEAT_INTERVAL: u64 = 10;

/// Result of a simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimResult {
    /// Broken rules, one sentence each. Empty if there were none.
    pub violations: Vec<String>,
    /// A hash of all events: equal for equal simulations.
    pub digest: u64,
    /// Simulated time under faults and load, without the recovery.
    pub lived: Duration,
    /// Number of events.
    pub events: u64,
    /// Reasons that decisions gave.
    pub shown: BTreeSet<String>,
    /// Covered rows of the fault catalogue.
    pub marks: BTreeSet<&'static str>,
    /// Faults and kinds of failover that occurred.
    pub counted: BTreeSet<&'static str>,
    /// Number of acknowledged commits, and of those from an older epoch while this was allowed.
    pub commits: (u64, u64),
}

/// Runs a script with the random numbers of this seed, then ends all faults and waits for recovery.
/// `planted` is in the simulation on purpose.
#[must_use]
pub fn run_script(seed: u64, schedule: &str, told: bool, planted: Option<InjectedBug>) -> (World, Duration) {
    let mut world = World::new(Some(seed));
    world.planted = planted;
    world.transcript.mute = !told;
    let began = world.now;
    random_script::play(schedule, &mut world);
    if random_script::is_calm(schedule) {
        world.keeps_its_leader();
    }
    let lived = world.now.since(began);
    if world.outcome.violations.is_empty() && world.checks.stays.is_none() {
        world.say(">", "all faults end");
        world.converge(RECOVERY_TIMEOUT);
    }
    (world, lived)
}

/// Runs a script, for some seeds twice. Different results are an error too, because such a simulation cannot be
/// repeated.
#[must_use]
pub fn run_seed(seed: u64, schedule: &str) -> SimResult {
    let (world, lived) = run_script(seed, schedule, false, None);
    let again = seed.is_multiple_of(REPEAT_INTERVAL).then(|| run_script(seed, schedule, false, None).0);
    let mut violations = world.outcome.violations;
    if let Some(again) = again.filter(|again| again.outcome.digest != world.outcome.digest) {
        violations.push(format!(
            "two runs of this seed have different results: {:x}, {:x}",
            world.outcome.digest, again.outcome.digest
        ));
    }
    SimResult {
        violations,
        digest: world.outcome.digest,
        lived,
        events: world.outcome.events,
        commits: (world.checks.commits.commits, world.checks.commits.late),
        shown: world.transcript.reasons,
        marks: world.outcome.covered,
        counted: world.outcome.counted,
    }
}
