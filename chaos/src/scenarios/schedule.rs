//! The plan of a run: the cluster's settings, the faults and their times.
//! It is made from a scenario or from a seed. The same seed gives the same schedule. It can be
//! saved as JSON and run again.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::cluster::canary::Canary;
use crate::fault::{Fault, FaultRequirement, FaultTarget, ScheduledFault};
use crate::scenarios;
use crate::scenarios::Scenario;
use crate::scenarios::random::Round;
use crate::workload::clients::Slowdown;

/// Version of the JSON format.
pub const VERSION: u32 = 1;
/// Time before the first fault, in milliseconds.
pub const CALM_MS: u64 = 4_000;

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
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum CommitMode {
    /// Commits wait for no standby; a failover may lose data within the configured limit.
    Async,
    /// `synchronous_mode: on`: commits wait for a standby if there is one.
    Sync,
    /// `synchronous_mode_strict` too: commits wait even if there is no standby.
    Strict,
    /// `synchronous_mode: quorum`.
    #[default]
    Quorum,
    /// What `--generate-config` writes: quorum, and strict with three members or more.
    Generated,
}

impl CommitMode {
    /// True if no acknowledged commit may be lost.
    #[must_use]
    pub fn are_kept(self) -> bool {
        self != Self::Async
    }
}

/// The store of the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum StoreKind {
    /// Three members of etcd on their own hosts.
    #[default]
    Etcd,
    /// The embedded store of the nodes.
    Raft,
}

/// The members with which a cluster begins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    /// Three members.
    #[default]
    Three,
    /// Two members, and a witness or etcd.
    Two,
    /// Two members in each of two sites, and a witness or etcd.
    Sites,
}

impl Shape {
    /// True if the store needs a witness.
    #[must_use]
    pub fn has_witness(self, store: StoreKind) -> bool {
        self != Self::Three && store == StoreKind::Raft
    }
}

/// The plan of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The members.
    #[serde(default)]
    pub shape: Shape,
    /// True if the clients work more slowly.
    #[serde(default)]
    pub is_light: bool,
    /// True if tables are truncated, rewritten and dropped all the time.
    #[serde(default)]
    pub has_churn: bool,
    /// The node whose daemon no fault stops.
    pub spared: Option<u8>,
    /// The rounds of a random run, which has no other faults.
    #[serde(default)]
    pub rounds: Vec<Round>,
    /// The number of the last round that was played. A replay ends with it, however long it takes.
    pub last_round: Option<usize>,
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
            faults: scenario.faults.clone(),
            ..Self::default()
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
            faults,
            ..Self::default()
        }
    }

    /// The faults, with those of the rounds.
    pub fn all_faults(&self) -> impl Iterator<Item = &ScheduledFault> {
        self.faults.iter().chain(self.rounds.iter().flat_map(|round| &round.faults))
    }

    /// How much longer than usual the clients pause.
    #[must_use]
    pub fn slowdown(&self) -> Slowdown {
        if self.is_light { Slowdown { inserts: 5, others: 12 } } else { Slowdown { inserts: 1, others: 1 } }
    }

    /// True if commits wait even without a standby.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.commits == CommitMode::Strict
            || (self.commits == CommitMode::Generated && self.shape != Shape::Two)
    }

    /// The kind of cluster, in words.
    #[must_use]
    pub fn cluster(&self) -> String {
        format!("shape {:?}, store {:?}, commits {:?}", self.shape, self.store, self.commits).to_lowercase()
    }

    /// What the machine must have for these faults and commands.
    #[must_use]
    pub fn needs(&self) -> std::collections::BTreeSet<FaultRequirement> {
        let commands = self.rounds.iter().filter_map(|round| round.command?.needs());
        self.all_faults().filter_map(|scheduled| scheduled.fault.needs()).chain(commands).collect()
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
