//! `matriarch-chaos bench`: injects the same faults into clusters of matriarch and Patroni, with the
//! same clients. `uri` measures through the printed URI. With `--haproxy`, `round` runs one cluster and `table` formats
//! the result.

use clap::{Args, ValueEnum};

use crate::cluster::haproxy::HaproxyTimes;
use crate::cluster::hosts::HostKind;
use crate::cluster::spec::{HaProgram, Spec, StoreSpec};
use crate::fault::{Fault, FaultTarget, NodeProcess, OperatorAction, Partition, StoreFault};
use crate::run::environment::MachineFeatures;
use crate::scenarios::schedule::CommitMode;

mod busy;
mod catch_up;
mod cold;
mod fleet;
pub mod load;
mod round;
pub mod sites;
mod slow_faults;
pub mod table;
mod upgrade;
mod uri;

use table::Measurements;

/// Duration of faults that last. It is longer than the longest lease here, the 20 s of Patroni.
const LONG_MS: u64 = 30_000;

/// What to measure.
#[derive(Debug, Args)]
pub struct BenchArgs {
    /// The coordinators to measure.
    #[arg(long, value_enum, default_values = ["matriarch", "patroni"])]
    program: Vec<HaProgram>,
    /// Run both on etcd and behind HAProxy, as Patroni's users do. Otherwise a generated cluster is measured through
    /// its printed URI, beside Patroni with its fastest settings and quorum commit.
    #[arg(long)]
    haproxy: bool,
    /// The store of the clusters; Patroni always uses etcd.
    #[arg(long, value_enum, default_value = "etcd")]
    store: StoreSpec,
    /// Number of runs, each with new clusters.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// How often each fault is injected in a run.
    #[arg(long, default_value_t = 1)]
    times: usize,
    /// The synchronous mode.
    #[arg(long, value_enum, default_value = "async")]
    commits: CommitMode,
    /// Use the default settings of each program, not its fastest ones.
    #[arg(long)]
    defaults: bool,
    /// Give matriarch the TLS of a generated cluster.
    #[arg(long)]
    tls: bool,
    /// The HAProxy file for Patroni. The fast one, which matriarch has, gives Patroni better results.
    #[arg(long, value_enum, default_value = "fast")]
    patroni_haproxy: HaproxyTimes,
    /// Run without PgBouncer and its twenty clients, which use most of two cores.
    #[arg(long)]
    no_pgbouncer: bool,
    /// Only these [default: the first four; with --haproxy all but disk-hangs and slow-faults]
    #[arg(long, value_enum, value_name = "CASE")]
    case: Vec<BenchCase>,
    /// The kind of hosts [default: namespaces, if this machine supports them]
    #[arg(long, value_enum)]
    hosts: Option<HostKind>,
    /// Measure a major upgrade to this version, in place of the faults.
    #[arg(long, value_name = "VERSION", requires = "busy")]
    upgrade: Option<u32>,
    /// Measure the return of a standby whose WAL is gone, with a table of this size, in place of the faults.
    #[arg(long, value_name = "MB", num_args = 0..=1, default_missing_value = "5000")]
    catch_up: Option<u64>,
    /// Measure a new leader on a slow volume, whose cache was emptied two minutes before, in place of the faults.
    /// One unit of the scale is 15 MB.
    #[arg(long, value_name = "SCALE", num_args = 0..=1, default_missing_value = "100")]
    cold: Option<u64>,
    /// Measure the loss of each site, --times times, in place of the faults.
    #[arg(long)]
    sites: bool,
    /// Measure this many clusters on one etcd, without Postgres. With --busy they publish their positions.
    #[arg(long, value_name = "CLUSTERS", value_parser = clap::value_parser!(u32).range(1..))]
    fleet: Option<u32>,
    /// How long the fleet runs.
    #[arg(long, default_value_t = 10, requires = "fleet", value_parser = clap::value_parser!(u64).range(1..10_000))]
    minutes: u64,
    #[command(flatten)]
    sizes: busy::BusyArgs,
}

impl BenchArgs {
    /// Three nodes with the fastest settings. Both programs get the same file, unless matriarch has TLS.
    fn spec(&self, program: HaProgram) -> Spec {
        let has_tls = self.tls && program == HaProgram::Matriarch;
        let spec = if has_tls { Spec::generated(3) } else { Spec::like_patroni(3) };
        spec.fastest(self.store, program)
    }
}

/// A fault that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum BenchCase {
    /// A switchover.
    Switchover,
    /// The leader's postmaster is killed.
    PostmasterKilled,
    /// The leader's host dies.
    HostKilled,
    /// The network of the leader's host is cut, then it dies.
    PowerCut,
    /// The leader is cut off from nodes and store, not from clients.
    PrimaryPartitioned,
    /// The leader's daemon is frozen.
    DaemonFrozen,
    /// The leader's daemon is killed and stays away.
    DaemonKilled,
    /// The leader's daemon and its fencer are frozen. Only matriarch has a fencer.
    DaemonAndFencerFrozen,
    /// The leader's daemon gets SIGTERM, and is started again.
    DaemonStopped,
    /// The store loses its quorum.
    StoreOutage,
    /// The replication between the leader and its standbys stalls.
    ReplicationStalls,
    /// No other host reaches the leader's Postgres port.
    PortBlocked,
    /// After a switchover, the new leader's host dies within 5 s. It stays away until another member leads.
    NewLeaderKilled,
    /// The leader's disk hangs. All data directories are on loop devices then.
    DiskHangs,
    /// Five minutes of faults that only slow the cluster down. A failover is an error. Also on loop devices.
    SlowFaults,
}

impl BenchCase {
    /// All cases that need no loop devices, in the order in which they run.
    pub const ALL: [Self; 13] = [
        Self::Switchover,
        Self::PostmasterKilled,
        Self::HostKilled,
        Self::PowerCut,
        Self::PrimaryPartitioned,
        Self::DaemonFrozen,
        Self::DaemonKilled,
        Self::DaemonAndFencerFrozen,
        Self::DaemonStopped,
        Self::StoreOutage,
        Self::ReplicationStalls,
        Self::PortBlocked,
        Self::NewLeaderKilled,
    ];

    /// The fault, its target and its duration in milliseconds. `None` if the case is not one fault.
    fn fault(self) -> Option<(Fault, FaultTarget, u64)> {
        Some(match self {
            Self::DaemonStopped | Self::SlowFaults => return None,
            Self::DiskHangs => (Fault::DiskStalls, FaultTarget::Leader, LONG_MS),
            Self::ReplicationStalls => {
                (Fault::Partition(Partition::ReplicationOnly), FaultTarget::Leader, LONG_MS)
            }
            Self::PortBlocked => (Fault::Partition(Partition::PostgresPort), FaultTarget::Leader, LONG_MS),
            Self::Switchover | Self::NewLeaderKilled => {
                (Fault::Operator(OperatorAction::Switchover), FaultTarget::Leader, 0)
            }
            Self::PostmasterKilled => (Fault::Kill(NodeProcess::Postmaster), FaultTarget::Leader, 0),
            Self::HostKilled => (Fault::HostDies, FaultTarget::Leader, LONG_MS),
            Self::PowerCut => (Fault::PowerCut, FaultTarget::Leader, LONG_MS),
            Self::PrimaryPartitioned => (Fault::Partition(Partition::Isolate), FaultTarget::Leader, LONG_MS),
            Self::DaemonFrozen => (Fault::Freeze(NodeProcess::Daemon), FaultTarget::Leader, LONG_MS),
            Self::DaemonKilled => (Fault::Kill(NodeProcess::Daemon), FaultTarget::Leader, LONG_MS),
            Self::DaemonAndFencerFrozen => {
                (Fault::Freeze(NodeProcess::DaemonAndFencer), FaultTarget::Leader, LONG_MS)
            }
            Self::StoreOutage => (Fault::Store(StoreFault::Quorum), FaultTarget::Store, LONG_MS),
        })
    }

    /// Its name on the command line.
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The description in the table.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::PostmasterKilled => "postmaster killed",
            Self::HostKilled => "the leader's host killed, for 30 s",
            Self::PowerCut => "the leader's host without power, for 30 s",
            Self::PrimaryPartitioned => "primary cut off from nodes and store, not from clients, for 30 s",
            Self::DaemonFrozen => "the leader's daemon frozen for 30 s",
            Self::DaemonKilled => "the leader's daemon killed, back after 30 s",
            Self::DaemonAndFencerFrozen => "the leader's daemon and fencer frozen for 30 s",
            Self::DaemonStopped => "the leader's daemon stopped with SIGTERM, and started again",
            Self::ReplicationStalls => "replication stalled for 30 s",
            Self::PortBlocked => "the leader's Postgres port blocked for 30 s",
            Self::NewLeaderKilled => "switchover, and the new leader's host killed within 5 s",
            Self::DiskHangs => "the leader's disk hangs for 30 s",
            Self::SlowFaults => "slow faults for 5 minutes",
            Self::StoreOutage => "the store without quorum for 30 s",
        }
    }
}

/// Runs the benchmark and prints its tables. If a later run fails, the text below them names it.
///
/// # Errors
/// If the first run of a program fails.
pub async fn run(args: &BenchArgs) -> anyhow::Result<()> {
    if let Some(clusters) = args.fleet {
        return fleet::play(clusters, std::time::Duration::from_secs(args.minutes * 60), args.sizes.busy)
            .await;
    }
    if let Some(megabytes) = args.catch_up {
        return catch_up::play(args, megabytes).await;
    }
    if let Some(scale) = args.cold {
        return cold::play(args, scale).await;
    }
    if args.sites {
        return sites::play(args.times).await;
    }
    if let Some(to) = args.upgrade {
        for run in 1..=args.runs {
            println!("upgrade to {to}, run {run} of {}", args.runs);
            upgrade::play(args, to).await?;
        }
        return Ok(());
    }
    if !args.haproxy {
        return uri::play(args).await;
    }
    if args.store == StoreSpec::Embedded && args.program.contains(&HaProgram::Patroni) {
        anyhow::bail!("only matriarch has an embedded store: write --program matriarch too");
    }
    let machine = MachineFeatures::detect(args.hosts).await?;
    let mut taken: Vec<(HaProgram, Measurements)> =
        args.program.iter().map(|program| (*program, Measurements::default())).collect();
    let mut broken = Vec::new();
    for run in 1..=args.runs {
        for (program, taken) in &mut taken {
            println!("{program}, run {run} of {}", args.runs);
            if let Err(why) = round::play(*program, args, machine.hosts, taken).await {
                // If the first run fails, all others would fail too.
                anyhow::ensure!(!taken.impact.is_empty(), "{program} cannot be measured: {why:#}");
                println!("  broke off: {why:#}");
                broken.push(format!("run {run} of {program} ({why:#})"));
            }
        }
    }
    println!("{}", table::tables(&taken, &machine.hosts.to_string()));
    if !broken.is_empty() {
        println!("Broke off, and counts as far as it came: {}.", broken.join("; "));
    }
    Ok(())
}
