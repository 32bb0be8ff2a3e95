//! The plan of a run: the cluster's settings, the faults and their times.
//! It is made from a scenario or from a seed. The same seed gives the same schedule. It can be
//! saved as JSON and run again.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::cluster::canary::Canary;
use crate::fault::{
    Fault, FaultRequirement, FaultTarget, NodeProcess, OperatorAction, Partition, ScheduledFault, StoreFault,
};
use crate::scenarios;
use crate::scenarios::Scenario;

/// Version of the JSON format.
pub const VERSION: u32 = 1;
/// Time before the first fault, in milliseconds.
const CALM_MS: u64 = 4_000;

/// The faults that must cause no failover: kind, target and duration in milliseconds. Each delay adds
/// 300 ms to a round trip.
const SLOW_FAULTS: [(Fault, FaultTarget, u64); 10] = [
    (Fault::BusyCpus, FaultTarget::All, 10_000),
    (Fault::Connections(5_000), FaultTarget::Leader, 15_000),
    (Fault::Starved(20), FaultTarget::Leader, 10_000),
    // A replica often needs less than 20 percent.
    (Fault::Starved(5), FaultTarget::Replica, 5_000),
    (Fault::DiskStalls, FaultTarget::Leader, 2_000),
    (Fault::DiskStalls, FaultTarget::Replica, 2_000),
    (Fault::PacketsDelayed(300), FaultTarget::Leader, 10_000),
    (Fault::PacketsDelayed(300), FaultTarget::Replica, 5_000),
    (Fault::PacketsDelayed(150), FaultTarget::All, 10_000),
    (Fault::PacketsLost(2), FaultTarget::Leader, 5_000),
];

/// The synchronous mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum CommitMode {
    /// Commits wait for no standby; a failover may lose data within the configured limit.
    Async,
    /// `synchronous_mode: on`: commits wait for a standby if there is one.
    Sync,
    /// `synchronous_mode_strict` too: commits wait even if there is no standby.
    Strict,
    /// `synchronous_mode: quorum`.
    Quorum,
}

impl CommitMode {
    /// True if no acknowledged commit may be lost.
    #[must_use]
    pub fn are_kept(self) -> bool {
        self != Self::Async
    }
}

/// Choosing a store the cluster has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum StoreKind {
    /// Three members of etcd on their own hosts.
    Etcd,
    /// The embedded store of the nodes.
    Raft,
}

/// The plan of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Version of the JSON format.
    pub version: u32,
    /// The scenario's name, or `random`.
    pub name: String,
    /// Seed of the random choices and of the clients.
    pub seed: u64,
    /// The store.
    pub store: StoreKind,
    /// The synchronous mode.
    pub commits: CommitMode,
    /// Whether failsafe mode is on.
    pub failsafe: bool,
    /// The `ttl` of the leader key, in seconds.
    pub ttl: u64,
    /// Minimum duration of the workload, in milliseconds.
    pub duration_ms: u64,
    /// Time limit for the recovery after the last fault, in milliseconds.
    pub converge_ms: u64,
    /// The safety that the daemons lack on purpose, if they are a canary build.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
    /// The faults, in order.
    pub faults: Vec<ScheduledFault>,
}

impl Schedule {
    /// The schedule for a scenario.
    #[must_use]
    pub fn of(scenario: &Scenario, seed: u64, store: StoreKind) -> Self {
        let end = scenario
            .faults
            .iter()
            .map(|scheduled| scheduled.at_ms + scheduled.for_ms)
            .max()
            .unwrap_or_default();
        Self {
            version: VERSION,
            name: scenario.name.to_owned(),
            seed,
            store,
            commits: scenario.commits,
            failsafe: scenario.failsafe,
            ttl: ttl(store),
            duration_ms: end + 3_000,
            converge_ms: 60_000,
            canary: None,
            faults: scenario.faults.clone(),
        }
    }

    /// A random schedule of faults that this machine can inject. Some of them overlap.
    #[must_use]
    pub fn random(
        seed: u64,
        store: StoreKind,
        duration_ms: u64,
        can: &dyn Fn(FaultRequirement) -> bool,
    ) -> Self {
        let mut random = Rng::with_seed(seed);
        let modes = [CommitMode::Sync, CommitMode::Strict, CommitMode::Quorum, CommitMode::Async];
        let commits = random.choice(modes).unwrap_or(CommitMode::Sync);
        let failsafe = random.u8(..4) == 0;
        // Use only some kinds of fault in each run, so that these occur more often.
        let all: Vec<(Fault, &[FaultTarget])> =
            faults().into_iter().filter(|(fault, _)| fault.needs().is_none_or(can)).collect();
        let chosen: Vec<_> = all.iter().filter(|_| random.u8(..10) < 7).collect();
        let chosen = if chosen.is_empty() { all.iter().collect() } else { chosen };
        let mut faults = Vec::new();
        let mut at = CALM_MS;
        while at < duration_ms {
            let Some((fault, on)) = random.choice(&chosen) else { break };
            let on = random.choice(*on).copied().unwrap_or(FaultTarget::Leader);
            let for_ms = 500 + random.u64(..14_000);
            faults.push(ScheduledFault { at_ms: at, for_ms, on, fault: *fault });
            // Sometimes the next fault starts before this one ends, or shortly after.
            at += match random.u8(..4) {
                0 => random.u64(..for_ms),
                1 => for_ms + random.u64(..2_000),
                _ => for_ms + 5_000 + random.u64(..15_000),
            };
        }
        Self {
            version: VERSION,
            name: scenarios::RANDOM.to_owned(),
            seed,
            store,
            commits,
            failsafe,
            ttl: ttl(store),
            duration_ms: at.max(duration_ms),
            converge_ms: 90_000,
            canary: None,
            faults,
        }
    }

    /// A random schedule of faults that kill nothing and cut nothing. The leader must stay.
    ///
    /// One fault follows the other. The cluster has failsafe mode and the `ttl` of a new cluster.
    #[must_use]
    pub fn slow(seed: u64, store: StoreKind, commits: CommitMode, duration_ms: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let ttl = matriarch_config::new_cluster_ttl(store == StoreKind::Raft, commits == CommitMode::Async);
        // With a CPU limit, the daemon of a busy primary can wait a second for the CPU. A short lease then ends.
        let is_too_much =
            |fault, on| ttl < 5 && matches!((fault, on), (Fault::Starved(_), FaultTarget::Leader));
        let mut faults = Vec::new();
        let mut at = CALM_MS;
        while at < duration_ms {
            // Every kind occurs once in each round, so that a short run has them all.
            let mut round = SLOW_FAULTS.to_vec();
            round.retain(|(fault, on, _)| !is_too_much(*fault, *on));
            random.shuffle(&mut round);
            for (fault, on, for_ms) in round {
                faults.push(ScheduledFault { at_ms: at, for_ms, on, fault });
                at += for_ms + 2_000 + random.u64(..4_000);
            }
        }
        Self {
            version: VERSION,
            name: scenarios::SLOW.to_owned(),
            seed,
            store,
            commits,
            failsafe: true,
            ttl,
            duration_ms: at,
            converge_ms: 60_000,
            canary: None,
            faults,
        }
    }

    /// What the machine must have for these faults.
    #[must_use]
    pub fn needs(&self) -> std::collections::BTreeSet<FaultRequirement> {
        self.faults.iter().filter_map(|scheduled| scheduled.fault.needs()).collect()
    }

    /// True if a fault needs this.
    #[must_use]
    pub fn wants(&self, need: FaultRequirement) -> bool {
        self.needs().contains(&need)
    }
}

fn ttl(store: StoreKind) -> u64 {
    match store {
        StoreKind::Etcd => 5,
        StoreKind::Raft => 3,
    }
}

/// Every fault that a random schedule may contain, with its possible targets.
fn faults() -> Vec<(Fault, &'static [FaultTarget])> {
    use Fault::{Freeze, HostDies, Kill, Operator, PowerCut, Starved, Store};
    const NODE: &[FaultTarget] =
        &[FaultTarget::Leader, FaultTarget::Leader, FaultTarget::Replica, FaultTarget::OtherReplica];
    const LEADER: &[FaultTarget] = &[FaultTarget::Leader];
    const REPLICA: &[FaultTarget] = &[FaultTarget::Replica, FaultTarget::OtherReplica];
    const STORE: &[FaultTarget] = &[FaultTarget::Store];
    let part = |partition| Fault::Partition(partition);
    vec![
        (Kill(NodeProcess::Daemon), NODE),
        (Kill(NodeProcess::Fencer), NODE),
        (Kill(NodeProcess::DaemonAndFencer), NODE),
        (Kill(NodeProcess::Postmaster), NODE),
        (Kill(NodeProcess::Backend), LEADER),
        (Kill(NodeProcess::Walsender), LEADER),
        (Kill(NodeProcess::Walreceiver), REPLICA),
        (Kill(NodeProcess::StoreMember), STORE),
        (Freeze(NodeProcess::Daemon), NODE),
        (Freeze(NodeProcess::Lease), NODE),
        (Freeze(NodeProcess::Fencer), NODE),
        (Freeze(NodeProcess::Postmaster), NODE),
        (Freeze(NodeProcess::Walsender), LEADER),
        (Freeze(NodeProcess::Walreceiver), REPLICA),
        (Freeze(NodeProcess::StoreMember), STORE),
        (HostDies, NODE),
        (PowerCut, NODE),
        (HostDies, &[FaultTarget::All]),
        (part(Partition::Isolate), NODE),
        (part(Partition::Everything), LEADER),
        (part(Partition::Halves), NODE),
        (part(Partition::Ring), LEADER),
        (part(Partition::Outward), NODE),
        (part(Partition::Inward), NODE),
        (part(Partition::StoreOnly), NODE),
        (part(Partition::ReplicationOnly), LEADER),
        (part(Partition::Acknowledgements), LEADER),
        (part(Partition::ClientsOnly), LEADER),
        (part(Partition::PeersOnly), NODE),
        (Fault::PacketsLost(20), NODE),
        (Store(StoreFault::Leader), STORE),
        (Store(StoreFault::LeaderFrozen), STORE),
        (Store(StoreFault::Quorum), STORE),
        (Store(StoreFault::Silence), STORE),
        (Store(StoreFault::LeaderKey), STORE),
        (Store(StoreFault::LeaderLease), STORE),
        (Store(StoreFault::Space), STORE),
        (Starved(20), NODE),
        (Operator(OperatorAction::PromoteAndRemake), REPLICA),
        (Operator(OperatorAction::StopPostgres), NODE),
        (Operator(OperatorAction::RestartStorm), NODE),
        (Operator(OperatorAction::Switchover), LEADER),
        (Operator(OperatorAction::Switchover), LEADER),
        (Operator(OperatorAction::RollingRestart), &[FaultTarget::Leader]),
        (Operator(OperatorAction::Reinitialize), REPLICA),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_makes_one_schedule_that_reads_back_as_written() {
        let make = |seed| Schedule::random(seed, StoreKind::Etcd, 120_000, &|_| true);
        assert_eq!(make(7), make(7));
        assert_ne!(make(7).faults, make(8).faults);
        let text = serde_json::to_string(&make(7)).unwrap();
        assert_eq!(serde_json::from_str::<Schedule>(&text).unwrap(), make(7));
    }

    #[test]
    fn random_schedules_use_only_faults_that_the_machine_supports() {
        for seed in 0..50 {
            let plan = Schedule::random(seed, StoreKind::Raft, 600_000, &|need| {
                need == FaultRequirement::Namespaces
            });
            assert!(!plan.wants(FaultRequirement::Etcd) && !plan.faults.is_empty(), "{plan:?}");
        }
    }
}
