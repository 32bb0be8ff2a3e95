//! The cluster that faults are injected into. It chooses the target of each fault and keeps the
//! active cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context;

use crate::cluster::hosts::Cut;
use crate::cluster::node::ClusterNode;
use crate::cluster::{Cluster, canary};
use crate::fault::{FaultTarget, ScheduledFault};

/// The value if no node was hit yet.
const NO_NODE: u8 = u8::MAX;

/// A cluster with its active faults.
#[derive(Debug)]
pub struct FaultedCluster {
    /// The cluster.
    pub cluster: Cluster,
    /// The node whose daemon no fault may end.
    pub spared: Option<u8>,
    absent: Mutex<AbsentNodes>,
    cuts: Mutex<Cuts>,
    /// Held while the filters are written, so that an older set cannot replace a newer one.
    filters: tokio::sync::Mutex<()>,
    last: AtomicU8,
}

/// The nodes that are not expected to serve.
#[derive(Debug, Default)]
struct AbsentNodes {
    vacant: Option<u8>,
    kept: Option<u8>,
    without_power: BTreeSet<u8>,
}

/// The cuts of all active faults, each under its number.
#[derive(Debug, Default)]
struct Cuts {
    next: u32,
    in_force: BTreeMap<u32, BTreeSet<Cut>>,
}

impl FaultedCluster {
    /// A cluster without faults.
    #[must_use]
    pub fn new(cluster: Cluster) -> Self {
        let vacant = u8::try_from(cluster.spec.founders()).ok().filter(|_| cluster.spec.vacant_host);
        let absent = Mutex::new(AbsentNodes { vacant, ..AbsentNodes::default() });
        Self {
            cluster,
            spared: None,
            absent,
            cuts: Mutex::default(),
            filters: tokio::sync::Mutex::default(),
            last: AtomicU8::new(NO_NODE),
        }
    }

    /// The node with this index.
    ///
    /// # Errors
    /// If there is none.
    pub fn node(&self, index: u8) -> anyhow::Result<&ClusterNode> {
        self.cluster.nodes.get(usize::from(index)).with_context(|| format!("there is no node {index}"))
    }

    /// The indices of all members.
    #[must_use]
    pub fn all(&self) -> Vec<u8> {
        (0..).take(self.cluster.nodes.len()).filter(|node| Some(*node) != self.vacant()).collect()
    }

    /// The members whose Postgres should run.
    #[must_use]
    pub fn serving(&self) -> Vec<u8> {
        self.all().into_iter().filter(|node| Some(*node) != self.kept()).collect()
    }

    /// The host that is not a member.
    #[must_use]
    pub fn vacant(&self) -> Option<u8> {
        self.absent().vacant
    }

    /// Notes that a member was added or removed.
    pub fn set_vacant(&self, node: Option<u8>) {
        self.absent().vacant = node;
    }

    /// The standby that an upgrade keeps stopped on the old version.
    #[must_use]
    pub fn kept(&self) -> Option<u8> {
        self.absent().kept
    }

    /// Notes that an upgrade has begun or ended.
    pub fn set_kept(&self, node: Option<u8>) {
        self.absent().kept = node;
    }

    /// Keeps the end of another fault from starting these nodes. Returns false if one is off already.
    pub(super) fn switch_off(&self, nodes: &[u8]) -> bool {
        let off = &mut self.absent().without_power;
        let are_on = nodes.iter().all(|node| !off.contains(node));
        if are_on {
            off.extend(nodes);
        }
        are_on
    }

    /// Lets these nodes start again.
    pub(super) fn switch_on(&self, nodes: &[u8]) {
        self.absent().without_power.retain(|node| !nodes.contains(node));
    }

    /// The site of a node, if the cluster has sites.
    #[must_use]
    pub fn site(&self, node: u8) -> Option<&'static str> {
        self.cluster.spec.sites.get(usize::from(node)).copied()
    }

    /// All nodes except this one.
    #[must_use]
    pub fn others(&self, than: u8) -> Vec<u8> {
        self.all().into_iter().filter(|node| *node != than).collect()
    }

    /// The node that a fault hits now. `None` if there is none.
    pub async fn choose(&self, on: FaultTarget) -> Option<u8> {
        let leader = async || {
            let leader = self.cluster.leader().await?;
            self.index(&leader.name)
        };
        match on {
            FaultTarget::Node(node) => self.all().contains(&node).then_some(node),
            FaultTarget::Same => Some(self.last.load(Ordering::Relaxed)).filter(|node| *node != NO_NODE),
            FaultTarget::SameSite => self.neighbour(self.last.load(Ordering::Relaxed)),
            FaultTarget::Leader => leader().await,
            FaultTarget::Replica | FaultTarget::OtherReplica => {
                let leader = leader().await?;
                let running = |node: &u8| self.node(*node).is_ok_and(|node| node.postmaster().is_some());
                let mut running = self.others(leader).into_iter().filter(running);
                running.nth(usize::from(on == FaultTarget::OtherReplica)).or(self.kept())
            }
            FaultTarget::All | FaultTarget::Store => None,
        }
    }

    fn neighbour(&self, of: u8) -> Option<u8> {
        self.others(of).into_iter().find(|node| self.site(*node) == self.site(of))
    }

    /// Chooses the target of a fault ahead of its time, because a command may leave no leader to ask then. Another node
    /// takes the place of the spared one.
    pub async fn aim(&self, scheduled: &ScheduledFault) -> ScheduledFault {
        let mut node = self.choose(scheduled.on).await;
        if let Some(spared) = self.spared.filter(|_| node == self.spared && scheduled.fault.may_end_daemon())
        {
            node = self.neighbour(spared);
        }
        let Some(node) = node else { return *scheduled };
        self.remember(node);
        ScheduledFault { on: FaultTarget::Node(node), ..*scheduled }
    }

    /// The index of the node with this name.
    #[must_use]
    pub fn index(&self, name: &str) -> Option<u8> {
        let at = self.cluster.nodes.iter().position(|node| node.name == name)?;
        u8::try_from(at).ok()
    }

    /// Remembers the node that was hit.
    pub fn remember(&self, node: u8) {
        self.last.store(node, Ordering::Relaxed);
    }

    /// Starts the daemons that do not run.
    ///
    /// # Errors
    /// If one cannot be started.
    pub fn start(&self, nodes: &[u8]) -> anyhow::Result<()> {
        for node in nodes {
            let node = self.node(*node)?;
            if node.pid().is_none() {
                self.start_node(node)?;
            }
        }
        Ok(())
    }

    /// Starts a daemon with the environment that this cluster needs (clock, canary).
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_node(&self, node: &ClusterNode) -> anyhow::Result<()> {
        if self.index(&node.name).is_some_and(|index| self.absent().without_power.contains(&index)) {
            return Ok(());
        }
        let args = [node.file().display().to_string()];
        let mut env = super::clock::environment(&self.cluster.spec, node);
        let lacking = self.cluster.spec.canary.map(|canary| canary.name().to_owned());
        env.extend(lacking.map(|name| (canary::VARIABLE.to_owned(), name)));
        node.start_with(&args, &env)
    }

    /// Adds cuts to the active ones. Returns a number for [`FaultedCluster::repair`].
    ///
    /// # Errors
    /// If hosts of this kind do not support these cuts.
    pub async fn cut(&self, cuts: BTreeSet<Cut>) -> anyhow::Result<u32> {
        let _writing = self.filters.lock().await;
        let (number, all) = {
            let mut known = self.cuts();
            known.next += 1;
            let number = known.next;
            known.in_force.insert(number, cuts);
            (number, known.all())
        };
        self.cluster.hosts.cut(&all).await?;
        Ok(number)
    }

    /// Removes the cuts with this number. Returns those that no other fault needs.
    ///
    /// # Errors
    /// If the filters cannot be changed.
    pub async fn repair(&self, number: u32) -> anyhow::Result<BTreeSet<Cut>> {
        let _writing = self.filters.lock().await;
        let (gone, all) = {
            let mut known = self.cuts();
            let gone = known.in_force.remove(&number).unwrap_or_default();
            (gone, known.all())
        };
        self.cluster.hosts.cut(&all).await?;
        Ok(gone.difference(&all).copied().collect())
    }

    /// Removes all cuts.
    ///
    /// # Errors
    /// If the filters cannot be changed.
    pub async fn repair_all(&self) -> anyhow::Result<()> {
        let numbers: Vec<u32> = self.cuts().in_force.keys().copied().collect();
        for number in numbers {
            self.repair(number).await?;
        }
        Ok(())
    }

    fn absent(&self) -> MutexGuard<'_, AbsentNodes> {
        self.absent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cuts(&self) -> MutexGuard<'_, Cuts> {
        self.cuts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cuts {
    fn all(&self) -> BTreeSet<Cut> {
        self.in_force.values().flatten().copied().collect()
    }
}
