//! Faults for a cluster, one file per kind. Each fault is injected, verified and later repaired.
//! A fault without effect is an error, because a run with such a fault proves nothing.

use std::time::Duration;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::cluster::hosts::Host;
use crate::cluster::hosts::delay::PacketDelay;
use crate::cluster::node::ClusterNode;

pub mod cgroup;
pub mod clock;
pub mod connections;
pub mod cpu;
pub mod cpu_limit;
pub mod disk;
pub mod memory;
pub mod operator;
pub mod partition;
pub mod power;
pub mod processes;
pub mod store;
pub mod target;

pub use operator::OperatorAction;
pub use partition::Partition;
pub use processes::NodeProcess;
pub use store::StoreFault;
pub use target::FaultedCluster;

/// The target of a fault. The node is chosen when the fault starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultTarget {
    /// The current leader.
    Leader,
    /// The first running node that is not the leader.
    Replica,
    /// The second running node that is not the leader.
    OtherReplica,
    /// The target of the previous fault.
    Same,
    /// Another node in the site of that target.
    SameSite,
    /// The node with this index. The first is 0.
    Node(u8),
    /// Every node.
    All,
    /// The store, not a node.
    Store,
}

/// The kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Sends SIGKILL to a process. A daemon is started again when the fault ends.
    Kill(NodeProcess),
    /// Stops a process with SIGSTOP, or a thread with ptrace, until the fault ends.
    Freeze(NodeProcess),
    /// Kills every process of the host at once. The daemon is started again when the fault ends.
    HostDies,
    /// Cuts the host's network first, then kills every process. Its volume loses what was not synced.
    PowerCut,
    /// Cuts network connections.
    Partition(Partition),
    /// The same, but each sender gets a reset. A host that is cut off then looks like one whose programs have ended.
    Resets(Partition),
    /// Drops this percentage of the packets to and from the node.
    PacketsLost(u8),
    /// Delays the packets from the node to the other nodes and the store, in milliseconds.
    PacketsDelayed(u16),
    /// A fault of the store.
    Store(StoreFault),
    /// Fills the volume of the data directory.
    DiskFull,
    /// Makes the volume of the data directory fail, so that it becomes read-only.
    DiskReadOnly,
    /// Blocks every write to the volume of the data directory.
    DiskStalls,
    /// Limits the host's processes to this percentage of one CPU.
    Starved(u8),
    /// Keeps all CPUs of the machine busy.
    BusyCpus,
    /// This number of clients connect to Postgres at once, and stay.
    Connections(u16),
    /// Limits the memory that the host's processes can still allocate, in MiB.
    Squeezed(u8),
    /// Deletes the files of the server in `/dev/shm`, as `RemoveIPC` of systemd does. New sessions fail, so the member
    /// is unfit. The server is restarted when the fault ends.
    SharedMemoryLost,
    /// An action of an operator.
    Operator(OperatorAction),
    /// Changes the wall clock of the host by this many seconds.
    ClockSteps(i32),
}

/// One fault of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledFault {
    /// Start, in milliseconds after the start of the workload.
    pub at_ms: u64,
    /// Duration, in milliseconds.
    pub for_ms: u64,
    /// The target.
    pub on: FaultTarget,
    /// The kind of fault.
    pub fault: Fault,
}

impl ScheduledFault {
    /// When the fault starts, after the start of the workload.
    #[must_use]
    pub fn begins(&self) -> Duration {
        Duration::from_millis(self.at_ms)
    }

    /// How long the fault lasts.
    #[must_use]
    pub fn lasts(&self) -> Duration {
        Duration::from_millis(self.for_ms)
    }
}

/// The result of injecting a fault.
#[derive(Debug)]
pub enum InjectedFault {
    /// The fault took effect.
    Hit {
        /// The node that was hit, if it was one.
        node: Option<u8>,
        /// What was done, and how it was verified.
        words: String,
        /// How to end the fault.
        undo: FaultRepair,
    },
    /// There was no target. The text says why.
    Missed(String),
}

impl InjectedFault {
    fn hit(node: u8, words: impl Into<String>, undo: FaultRepair) -> Self {
        Self::Hit { node: Some(node), words: words.into(), undo }
    }

    fn all(words: impl Into<String>, undo: FaultRepair) -> Self {
        Self::Hit { node: None, words: words.into(), undo }
    }
}

/// How to end a fault.
#[derive(Debug)]
pub enum FaultRepair {
    /// Nothing to do.
    None,
    /// Continue these stopped processes.
    Continue(Vec<i32>),
    /// Release a stopped thread.
    Release(processes::StoppedThread),
    /// Start these daemons if they do not run.
    Start(Vec<u8>),
    /// Start the witness.
    StartWitness,
    /// Remove the cuts with this number.
    RemoveCuts(u32),
    /// Remove the cuts, and give these nodes their power back.
    SwitchOn(u32, Vec<u8>),
    /// End the delay of packets.
    EndDelays(Vec<PacketDelay>),
    /// Repair the store.
    Store(store::StoreRepair),
    /// Repair the volume of this node.
    Disk(u8, disk::DiskFault),
    /// Remove the CPU limit.
    RemoveCpuLimit(cpu::CpuLimit),
    /// End the threads that keep the CPUs busy.
    EndThreads(cpu::BusyThreads),
    /// End these clients.
    EndClients(tokio::task::JoinSet<()>),
    /// Remove the memory limit of this node, and start processes that were killed.
    Relax(u8, cgroup::LimitedCgroup),
    /// End this postmaster, if it still runs on this node. The daemon starts a new one.
    EndServer(u8, i32),
    /// Correct the wall clock of this node.
    Clock(u8),
    /// What the operator does afterwards.
    Operator(operator::OperatorCleanup),
}

/// Injects a fault, and ends it after its duration.
///
/// # Errors
/// If it has no target or no effect, or cannot be ended.
pub async fn apply(faulted: &FaultedCluster, scheduled: &ScheduledFault) -> anyhow::Result<()> {
    let end = tokio::time::Instant::now() + scheduled.lasts();
    match inject(faulted, scheduled).await? {
        InjectedFault::Hit { undo: repair, .. } => {
            tokio::time::sleep_until(end).await;
            undo(faulted, repair).await.map(drop)
        }
        InjectedFault::Missed(why) => anyhow::bail!("the fault hit no node: {why}"),
    }
}

/// Injects a fault and verifies that it took effect.
///
/// # Errors
/// If it did not take effect.
pub async fn inject(faulted: &FaultedCluster, scheduled: &ScheduledFault) -> anyhow::Result<InjectedFault> {
    let wanted = match (scheduled.on, scheduled.fault) {
        (FaultTarget::Store | FaultTarget::All, _) => None,
        (on, _) => match faulted.choose(on).await {
            Some(node) if faulted.spared == Some(node) && scheduled.fault.may_end_daemon() => {
                return Ok(InjectedFault::Missed(format!("there is no {on:?} that is not spared")));
            }
            Some(node) => Some(node),
            None => return Ok(InjectedFault::Missed(format!("there is no {on:?} now"))),
        },
    };
    if let Some(node) = wanted {
        faulted.remember(node);
    }
    let node = wanted.unwrap_or_default();
    match scheduled.fault {
        Fault::Kill(part) => processes::kill(faulted, node, part, scheduled.lasts()).await,
        Fault::Freeze(part) => processes::freeze(faulted, node, part).await,
        Fault::HostDies if scheduled.on == FaultTarget::All => processes::all_hosts_die(faulted).await,
        Fault::HostDies => processes::host_dies(faulted, node).await,
        Fault::PowerCut => power::cut(faulted, wanted).await,
        Fault::Partition(partition) => partition::inject(faulted, node, partition, false).await,
        Fault::Resets(partition) => partition::inject(faulted, node, partition, true).await,
        Fault::PacketsLost(percent) => partition::drop_packets(faulted, node, percent).await,
        Fault::PacketsDelayed(ms) => partition::delay_packets(faulted, wanted, ms).await,
        Fault::Store(loss) => store::inject(faulted, loss).await,
        Fault::DiskFull => disk::inject(faulted, node, disk::DiskFault::Full).await,
        Fault::DiskReadOnly => disk::inject(faulted, node, disk::DiskFault::ReadOnly).await,
        Fault::DiskStalls => disk::inject(faulted, node, disk::DiskFault::Stalled).await,
        Fault::Starved(percent) => cpu::limit(faulted, node, percent).await,
        Fault::BusyCpus => cpu::keep_busy(),
        Fault::Connections(count) => connections::open(faulted, node, count).await,
        Fault::Squeezed(mebibytes) => memory::limit(faulted, node, mebibytes).await,
        Fault::SharedMemoryLost => processes::lose_shared_memory(faulted, node),
        Fault::Operator(act) => operator::act(faulted, node, act, scheduled.lasts()).await,
        Fault::ClockSteps(seconds) => clock::step(faulted, node, seconds).await,
    }
}

/// Ends a fault and verifies that it has ended.
///
/// # Errors
/// If it has not ended.
pub async fn undo(faulted: &FaultedCluster, undo: FaultRepair) -> anyhow::Result<()> {
    match undo {
        FaultRepair::None | FaultRepair::EndThreads(_) | FaultRepair::EndClients(_) => Ok(()),
        FaultRepair::Continue(pids) => processes::resume(&pids),
        FaultRepair::Release(held) => held.release(),
        FaultRepair::Start(nodes) => faulted.start(&nodes),
        FaultRepair::StartWitness => faulted.cluster.witness.iter().try_for_each(ClusterNode::start),
        FaultRepair::RemoveCuts(number) => partition::repair(faulted, number).await,
        FaultRepair::SwitchOn(number, nodes) => {
            faulted.switch_on(&nodes);
            partition::repair(faulted, number).await?;
            faulted.start(&nodes)
        }
        FaultRepair::EndDelays(delays) => {
            try_join_all(delays.into_iter().map(PacketDelay::end)).await.map(drop)
        }
        FaultRepair::Store(recovery) => store::recover(faulted, recovery).await,
        FaultRepair::Disk(node, trouble) => disk::recover(faulted, node, trouble).await,
        FaultRepair::RemoveCpuLimit(limit) => limit.remove_limit(),
        FaultRepair::Relax(node, group) => {
            group.release()?;
            faulted.start(&[node])
        }
        FaultRepair::EndServer(node, pid) => processes::end_server(faulted, node, pid),
        FaultRepair::Clock(node) => clock::reset(faulted, node).await,
        FaultRepair::Operator(after) => operator::clean_up(faulted, after).await,
    }
}

impl Fault {
    /// True if the daemon of its target may not survive it.
    fn may_end_daemon(self) -> bool {
        matches!(
            self,
            Self::HostDies
                | Self::PowerCut
                | Self::Kill(NodeProcess::Daemon | NodeProcess::DaemonAndFencer | NodeProcess::CloningDaemon)
                | Self::Operator(OperatorAction::RestartStorm | OperatorAction::PromoteAndRemake)
        )
    }

    /// What the machine must have for this fault, if not every machine has it.
    #[must_use]
    pub fn needs(self) -> Option<FaultRequirement> {
        match self {
            Self::Resets(_) | Self::PacketsLost(_) | Self::PacketsDelayed(_) => {
                Some(FaultRequirement::Namespaces)
            }
            Self::DiskFull | Self::DiskReadOnly | Self::DiskStalls => Some(FaultRequirement::Volumes),
            Self::ClockSteps(_) => Some(FaultRequirement::Faketime),
            Self::Squeezed(_) => Some(FaultRequirement::Memory),
            Self::Operator(OperatorAction::RollingUpgrade) => Some(FaultRequirement::Older),
            Self::Store(loss) if loss.is_of_etcd() => Some(FaultRequirement::Etcd),
            Self::Freeze(NodeProcess::StoreMember) | Self::Kill(NodeProcess::StoreMember) => {
                Some(FaultRequirement::Etcd)
            }
            _ => None,
        }
    }
}

/// What a fault or a command may need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultRequirement {
    /// Network namespaces as hosts.
    Namespaces,
    /// A separate volume for each node. Needs root and loop devices.
    Volumes,
    /// libfaketime.
    Faketime,
    /// A control group (cgroup) that can limit memory.
    Memory,
    /// A cluster that uses etcd.
    Etcd,
    /// Programs of another build.
    Older,
    /// pgBackRest.
    Backups,
    /// Two major versions of Postgres.
    TwoVersions,
}

impl std::fmt::Display for FaultRequirement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Namespaces => "network namespaces (root, and a kernel with nftables)",
            Self::Volumes => "volumes (root, loop devices, mkfs.ext4)",
            Self::Faketime => "libfaketime",
            Self::Memory => "control groups that limit memory (root)",
            Self::Etcd => "--store etcd",
            Self::Backups => "pgBackRest",
            Self::TwoVersions => "two major versions of Postgres (see MATRIARCH_POSTGRES_DIRS)",
            Self::Older => "--older DIR with the programs of another build",
        })
    }
}

impl std::fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fault = serde_json::to_value(self.fault).unwrap_or_default();
        let name = match &fault {
            serde_json::Value::String(name) => name.clone(),
            serde_json::Value::Object(of) => {
                let parts = of.iter().map(|(name, of)| format!("{name} {of}").replace('"', ""));
                parts.collect::<Vec<_>>().join(", ")
            }
            other => other.to_string(),
        };
        let on = match self.on {
            FaultTarget::Node(node) => host(node).dir(),
            on => format!("{on:?}").to_lowercase(),
        };
        write!(f, "{name} on {on}")
    }
}

/// The host of a node.
#[must_use]
pub fn host(node: u8) -> Host {
    Host::Node(node)
}
