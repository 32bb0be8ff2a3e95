//! Makes the schedule of a random run from a seed: the shape of the cluster, and rounds of commands and faults.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::commands::{OperatorCommand, SEQUENCES};
use crate::fault::{
    Fault, FaultRequirement, FaultTarget, NodeProcess, OperatorAction, Partition, ScheduledFault, StoreFault,
};
use crate::scenarios::RANDOM;
use crate::scenarios::schedule::{CommitMode, Schedule, Shape, StoreKind, VERSION};

/// The schedule has one round for each such time, in milliseconds. Rounds take longer, so not all are played.
const ROUND_MS: u64 = 5_000;
/// The rounds without a command, for each pass through all commands.
const PLAIN_ROUNDS: usize = 6;

const LEADER: &[FaultTarget] = &[FaultTarget::Leader];
const NODE: &[FaultTarget] =
    &[FaultTarget::Leader, FaultTarget::Leader, FaultTarget::Replica, FaultTarget::OtherReplica];
/// The faults that may last. Each takes one host away.
const LASTING: [Fault; 3] = [Fault::HostDies, Fault::PowerCut, Fault::Partition(Partition::Isolate)];

/// The partitions in which clients still reach every member. The first one replaces the leader, so it is frequent.
const BETWEEN_MEMBERS: [Partition; 9] = [
    Partition::Isolate,
    Partition::Halves,
    Partition::Ring,
    Partition::Outward,
    Partition::Inward,
    Partition::StoreOnly,
    Partition::ReplicationOnly,
    Partition::Acknowledgements,
    Partition::PeersOnly,
];

/// One round. It begins with a healthy cluster, and must end with one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// What the operator types.
    pub command: Option<OperatorCommand>,
    /// The host on which it is typed.
    pub typed_on: FaultTarget,
    /// When the operator presses Ctrl-C, in milliseconds.
    pub ctrl_c_ms: Option<u64>,
    /// The faults. Their times count from the start of the command.
    pub faults: Vec<ScheduledFault>,
    /// True if the faults go on after their time, until the other hosts have a leader.
    pub is_lasting: bool,
}

/// What the user decides instead of the seed.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct RandomChoices {
    /// With --random: the members of the cluster [default: by the seed]
    #[arg(long, value_enum, requires = "random")]
    pub shape: Option<Shape>,
    /// With --random: only rounds with these commands, and with those that belong to them.
    #[arg(long, value_enum, value_delimiter = ',', requires = "random")]
    pub commands: Vec<OperatorCommand>,
    /// With --random: no commands, and only partitions in which clients still reach every member.
    #[arg(long, requires = "random", conflicts_with = "commands")]
    pub partitions: bool,
    /// With --random: never stop the daemon of n1, to see if its memory and descriptors keep growing.
    #[arg(long, requires = "random")]
    pub spare: bool,
}

/// A random schedule with what the machine `has`. A longer one begins with the rounds of a shorter one.
#[must_use]
pub fn schedule(
    seed: u64,
    store: Option<StoreKind>,
    duration_ms: u64,
    choices: &RandomChoices,
    has: &dyn Fn(FaultRequirement, StoreKind) -> bool,
) -> Schedule {
    let mut random = Rng::with_seed(seed);
    let shape = choices.shape.or(random.choice([Shape::Three, Shape::Two, Shape::Sites])).unwrap_or_default();
    let store = store.unwrap_or(if random.u8(..3) == 0 { StoreKind::Etcd } else { StoreKind::Raft });
    let commits =
        random.choice([CommitMode::Sync, CommitMode::Strict, CommitMode::Quorum, CommitMode::Generated]);
    let can = |need: Option<FaultRequirement>| need.is_none_or(|need| has(need, store));
    let mut kinds = faults();
    kinds.retain(|(fault, on)| can(fault.needs()) && !(choices.spare && *on == [FaultTarget::All]));
    if shape.has_witness(store) {
        kinds.push((Fault::Store(StoreFault::Witness), &[FaultTarget::Store]));
    }
    let is_wanted = |command| choices.commands.is_empty() || choices.commands.contains(command);
    let mut sequences: Vec<Vec<Option<OperatorCommand>>> = SEQUENCES
        .iter()
        .filter(|all| all.iter().any(is_wanted))
        .filter(|all| !choices.commands.is_empty() || all.iter().all(|command| can(command.needs())))
        .map(|all| all.iter().copied().map(Some).collect())
        .collect();
    if choices.commands.is_empty() {
        sequences.extend(vec![vec![None]; PLAIN_ROUNDS]);
    }
    let mut rounds = Vec::new();
    while rounds.len() as u64 * ROUND_MS <= duration_ms {
        if choices.partitions {
            rounds.push(partitions(&mut random, shape, has(FaultRequirement::Namespaces, store)));
            continue;
        }
        random.shuffle(&mut sequences);
        rounds
            .extend(sequences.concat().into_iter().map(|command| round(&mut random, command, shape, &kinds)));
    }
    Schedule {
        version: VERSION,
        name: RANDOM.to_owned(),
        seed,
        store,
        shape,
        commits: commits.unwrap_or(CommitMode::Quorum),
        failsafe: true,
        ttl: matriarch_config::new_cluster_ttl(store == StoreKind::Raft, false),
        duration_ms,
        converge_ms: 120_000,
        spared: choices.spare.then_some(0),
        rounds,
        ..Schedule::default()
    }
}

fn round(
    random: &mut Rng,
    command: Option<OperatorCommand>,
    shape: Shape,
    kinds: &[(Fault, &[FaultTarget])],
) -> Round {
    let typed_on = if random.bool() { FaultTarget::Leader } else { FaultTarget::Replica };
    let mut round = Round { command, typed_on, ctrl_c_ms: None, faults: Vec::new(), is_lasting: false };
    let mut at_ms = random.u64(..command.map_or(1_000, OperatorCommand::usual_ms));
    let strike = |random: &mut Rng, at_ms, fault, on: &[FaultTarget]| {
        let on = target(random, shape, on);
        ScheduledFault { at_ms, for_ms: 500 + random.u64(..14_000), on, fault }
    };
    match (random.u8(..10), command) {
        (0, Some(_)) => {}
        (1 | 2, Some(_)) => round.ctrl_c_ms = Some(at_ms),
        (3..=6, _) => {
            let fault = random.choice(LASTING).unwrap_or(Fault::HostDies);
            let first = strike(random, at_ms, fault, NODE);
            round.faults.push(first);
            if shape == Shape::Sites && command.is_none() {
                round.faults.push(ScheduledFault { on: FaultTarget::SameSite, ..first });
            }
            round.is_lasting = true;
        }
        _ => {
            // An operator does one thing at a time.
            let fits = |fault: &Fault| command.is_none() || !matches!(fault, Fault::Operator(_));
            let kinds: Vec<_> = kinds.iter().filter(|(fault, _)| fits(fault)).collect();
            for _ in 0..random.u8(1..=if command.is_some() { 2 } else { 3 }) {
                let Some((fault, on)) = random.choice(&kinds) else { break };
                let next = strike(random, at_ms, *fault, on);
                at_ms += random.u64(..next.for_ms + 2_000);
                round.faults.push(next);
            }
        }
    }
    round
}

/// A round of one or two partitions between the members. One in three ends at about the time of a failover.
fn partitions(random: &mut Rng, shape: Shape, can_reset: bool) -> Round {
    let (mut faults, mut at_ms) = (Vec::new(), random.u64(..1_000));
    for on in [LEADER, NODE].into_iter().take(random.usize(1..=2)) {
        let partition =
            random.choice(BETWEEN_MEMBERS).filter(|_| random.bool()).unwrap_or(Partition::Isolate);
        let resets = random.u8(..3) == 0 && can_reset;
        let fault = if resets { Fault::Resets(partition) } else { Fault::Partition(partition) };
        let for_ms = if random.u8(..3) == 0 { random.u64(200..3_000) } else { random.u64(3_000..14_000) };
        faults.push(ScheduledFault { at_ms, for_ms, on: target(random, shape, on), fault });
        at_ms += random.u64(..for_ms + 2_000);
    }
    Round { command: None, typed_on: FaultTarget::Leader, ctrl_c_ms: None, faults, is_lasting: false }
}

fn target(random: &mut Rng, shape: Shape, on: &[FaultTarget]) -> FaultTarget {
    match random.choice(on).copied().unwrap_or(FaultTarget::Leader) {
        FaultTarget::OtherReplica if shape == Shape::Two => FaultTarget::Replica,
        on => on,
    }
}

/// Every fault that a random schedule may contain, with its possible targets.
fn faults() -> Vec<(Fault, &'static [FaultTarget])> {
    use Fault::{Freeze, HostDies, Kill, Operator, PowerCut, Starved, Store};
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
        (PowerCut, &[FaultTarget::All]),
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
        (Fault::Resets(Partition::Isolate), NODE),
        (Fault::PacketsLost(20), NODE),
        (Store(StoreFault::Leader), STORE),
        (Store(StoreFault::LeaderFrozen), STORE),
        (Store(StoreFault::Quorum), STORE),
        (Store(StoreFault::Silence), STORE),
        (Store(StoreFault::LeaderKey), STORE),
        (Store(StoreFault::LeaderLease), STORE),
        (Store(StoreFault::Space), STORE),
        (Starved(20), NODE),
        (Fault::SharedMemoryLost, NODE),
        (Operator(OperatorAction::PromoteAndRemake), REPLICA),
        (Operator(OperatorAction::StopPostgres), NODE),
        (Operator(OperatorAction::RestartStorm), NODE),
        (Operator(OperatorAction::Switchover), LEADER),
        (Operator(OperatorAction::RollingRestart), &[FaultTarget::All]),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::ValueEnum as _;

    use super::*;
    use crate::cluster::hosts::Host;

    fn make(seed: u64, minutes: u64) -> Schedule {
        schedule(seed, None, minutes * 60_000, &RandomChoices::default(), &|_, _| true)
    }

    #[test]
    fn a_seed_makes_one_schedule_that_reads_back_as_written() {
        assert!(make(7, 20).rounds.starts_with(&make(7, 2).rounds));
        assert_ne!(make(7, 2).rounds, make(8, 2).rounds);
        let text = serde_json::to_string(&make(7, 2)).unwrap();
        assert_eq!(serde_json::from_str::<Schedule>(&text).unwrap(), make(7, 2));
    }

    #[test]
    fn seeds_pick_every_shape_with_every_mode_and_store() {
        let plans = (0..200).map(|seed| make(seed, 1));
        let kinds: BTreeSet<_> =
            plans.map(|plan| format!("{:?}", (plan.shape, plan.commits, plan.store))).collect();
        assert_eq!(kinds.len(), 3 * 4 * 2, "{kinds:?}");
    }

    #[test]
    fn every_command_meets_ctrl_c_and_both_kinds_of_fault() {
        let plan = make(1, 120);
        for command in OperatorCommand::value_variants() {
            let own = || plan.rounds.iter().filter(|round| round.command == Some(*command));
            assert!(own().any(|round| round.ctrl_c_ms.is_some()), "{command}");
            assert!(own().any(|round| round.is_lasting), "{command}");
            assert!(own().any(|round| !round.is_lasting && !round.faults.is_empty()), "{command}");
        }
    }

    #[test]
    fn a_run_of_partitions_drops_and_resets_but_never_cuts_a_client_off() {
        let choices = RandomChoices { partitions: true, ..RandomChoices::default() };
        let plan = schedule(1, None, 1_800_000, &choices, &|_, _| true);
        let mut kinds = BTreeSet::new();
        for scheduled in plan.all_faults() {
            let (Fault::Partition(partition) | Fault::Resets(partition)) = scheduled.fault else {
                panic!("{scheduled}");
            };
            let cuts = crate::fault::partition::cuts(partition, 0, &[0, 1, 2], 3);
            assert!(
                cuts.iter().all(|cut| cut.from != Host::Clients && cut.to != Host::Clients),
                "{scheduled}"
            );
            kinds.insert(format!("{:?}", scheduled.fault));
        }
        assert_eq!(kinds.len(), 2 * BETWEEN_MEMBERS.len());
        assert_eq!(schedule(1, None, 600_000, &choices, &|_, _| false).needs(), BTreeSet::new());
    }

    #[test]
    fn a_schedule_needs_only_what_the_machine_has() {
        let choices = RandomChoices { spare: true, ..RandomChoices::default() };
        for seed in 0..50 {
            let plan = schedule(seed, None, 600_000, &choices, &|_, _| false);
            assert_eq!(plan.needs(), BTreeSet::new());
            assert!(plan.all_faults().all(|fault| fault.on != FaultTarget::All), "{plan:?}");
        }
    }
}
