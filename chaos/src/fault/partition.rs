//! Network partitions: cuts connections between hosts, and tests with real connections before and
//! after.
//! Clients of the harness stay connected unless the partition is about them. They detect a second
//! primary if they still reach an isolated one.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::hosts::connect_probe::ConnectProbe;
use crate::cluster::hosts::{Cut, Host, HostKind, Hosts, Port};
use crate::cluster::net::{ETCD, POSTGRES, RAFT, REST};
use crate::cluster::wait::until;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault};

/// How long a repaired connection may take to work again. TCP retries at growing intervals.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// What is cut, seen from the target node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Partition {
    /// The node from all other nodes and the store. Clients still reach it.
    Isolate,
    /// The same, and also from clients.
    Everything,
    /// The node and the first half of the store from the others.
    Halves,
    /// A ring: each node loses one direction to the next node. All reach the store.
    Ring,
    /// Packets from the node are lost. Packets to it arrive.
    Outward,
    /// Packets to the node are lost. Packets from it arrive.
    Inward,
    /// Only the connection to the store.
    StoreOnly,
    /// Only replication between Postgres servers.
    ReplicationOnly,
    /// Only what standbys send back. WAL arrives, acknowledgements do not.
    Acknowledgements,
    /// Packets from all other hosts to the port of Postgres, as by a firewall.
    PostgresPort,
    /// Only clients, including HAProxy.
    ClientsOnly,
    /// Only the REST API between nodes.
    PeersOnly,
}

/// The cuts of a partition around a node of this cluster.
pub(super) fn around(faulted: &FaultedCluster, node: u8, partition: Partition) -> BTreeSet<Cut> {
    let spec = &faulted.cluster.spec;
    // A vacant host may join while the partition lasts.
    let nodes: Vec<u8> = (0..).take(spec.nodes.len()).collect();
    cuts(partition, node, &nodes, spec.etcd.max(spec.witness.into()))
}

/// The cuts of a partition around a node. `members` counts the hosts of etcd, or the witness.
#[must_use]
pub fn cuts(partition: Partition, node: u8, nodes: &[u8], members: u8) -> BTreeSet<Cut> {
    let own = Host::Node(node);
    let others = || nodes.iter().filter(|other| **other != node).map(|other| Host::Node(*other));
    let stores = || (0..members).map(Host::Store);
    // With an embedded store the nodes are its members.
    let peers: Vec<Host> = others().chain(stores()).collect();
    let both = |port: Option<Port>| move |peer: Host| Cut::between(own, peer, port);
    let clients = [Host::Clients, Host::Proxy];
    match partition {
        Partition::Isolate => peers.into_iter().flat_map(both(None)).collect(),
        Partition::Everything => peers.into_iter().chain(clients).flat_map(both(None)).collect(),
        Partition::Halves => halves(node, nodes, members),
        Partition::Ring => ring(nodes),
        Partition::Outward => peers.into_iter().map(|peer| Cut::one_way(own, peer, None)).collect(),
        Partition::Inward => peers.into_iter().map(|peer| Cut::one_way(peer, own, None)).collect(),
        Partition::StoreOnly => {
            let lines = stores().flat_map(both(None));
            lines.chain(others().flat_map(both(Some(Port::Store)))).collect()
        }
        Partition::ReplicationOnly => others().flat_map(both(Some(Port::Postgres))).collect(),
        Partition::Acknowledgements => {
            others().map(|other| Cut::one_way(other, own, Some(Port::Postgres))).collect()
        }
        Partition::PostgresPort => {
            others().chain(clients).map(|other| Cut::one_way(other, own, Some(Port::Postgres))).collect()
        }
        Partition::ClientsOnly => clients.into_iter().flat_map(both(None)).collect(),
        Partition::PeersOnly => others().flat_map(both(Some(Port::Rest))).collect(),
    }
}

/// The node and the first half of the store against all others.
fn halves(node: u8, nodes: &[u8], members: u8) -> BTreeSet<Cut> {
    let all = nodes.iter().map(|node| Host::Node(*node)).chain((0..members).map(Host::Store));
    let is_here = |host: &Host| match host {
        Host::Node(other) => *other == node,
        Host::Store(member) => *member < members / 2,
        Host::Proxy | Host::Clients => false,
    };
    let (here, there): (Vec<Host>, Vec<Host>) = all.partition(is_here);
    here.iter().flat_map(|one| there.iter().flat_map(|other| Cut::between(*one, *other, None))).collect()
}

/// Each node can no longer send to the next one. Every node still has a connection to the others.
fn ring(nodes: &[u8]) -> BTreeSet<Cut> {
    let after = nodes.iter().cycle().skip(1);
    nodes
        .iter()
        .zip(after)
        .map(|(one, next)| Cut::one_way(Host::Node(*one), Host::Node(*next), None))
        .collect()
}

/// Makes the cuts. Returns their number.
///
/// # Errors
/// If there was no connection to cut, or if a cut connection still works. The cuts are then
/// removed.
async fn cut(faulted: &FaultedCluster, cuts: &BTreeSet<Cut>) -> anyhow::Result<u32> {
    let probes: Vec<Cut> =
        cuts.iter().copied().filter(|cut| cut.from != Host::Proxy && cut.to != Host::Proxy).collect();
    anyhow::ensure!(answers(faulted, &probes).await?.contains(&true), "nothing answers over these links");
    let number = faulted.cut(cuts.clone()).await?;
    let after = answers(faulted, &probes).await;
    if after.as_ref().is_ok_and(|after| !after.contains(&true)) {
        return Ok(number);
    }
    faulted.repair(number).await?;
    let after = after?;
    let open = probes.iter().zip(&after).filter(|(_, open)| **open).map(|(cut, _)| cut.to_string());
    anyhow::bail!("the partition did not take: {} still answers", open.collect::<Vec<_>>().join(", "))
}

/// Injects a partition. With `resets`, senders get a reset instead of silence.
///
/// # Errors
/// If it has no effect.
pub async fn inject(
    faulted: &FaultedCluster,
    node: u8,
    partition: Partition,
    resets: bool,
) -> anyhow::Result<InjectedFault> {
    let cuts = around(faulted, node, partition).into_iter().map(|cut| Cut { resets, ..cut }).collect();
    let (number, how) = (cut(faulted, &cuts).await?, if resets { "reset" } else { "cut" });
    let name = &faulted.node(node)?.name;
    let words = format!("{partition:?} around {name}: {} links are {how}", cuts.len());
    Ok(InjectedFault::hit(node, words, FaultRepair::RemoveCuts(number)))
}

/// Drops a percentage of the packets between a node, the other nodes and the store.
///
/// # Errors
/// If the hosts are not network namespaces.
pub async fn drop_packets(faulted: &FaultedCluster, node: u8, percent: u8) -> anyhow::Result<InjectedFault> {
    anyhow::ensure!(
        faulted.cluster.spec.hosts == HostKind::Namespaces,
        "packets are lost between namespaces only"
    );
    let cuts = around(faulted, node, Partition::Isolate);
    let cuts: BTreeSet<Cut> = cuts.into_iter().map(|cut| Cut { percent, ..cut }).collect();
    let number = faulted.cut(cuts.clone()).await?;
    let words = format!("{percent} % of the packets to and from {} are lost", faulted.node(node)?.name);
    Ok(InjectedFault::hit(node, words, FaultRepair::RemoveCuts(number)))
}

/// Delays the packets from one node, or from all, to the other nodes and the store by `ms` milliseconds.
///
/// # Errors
/// If the hosts are not network namespaces, or if no packet was delayed.
pub async fn delay_packets(
    faulted: &FaultedCluster,
    node: Option<u8>,
    ms: u16,
) -> anyhow::Result<InjectedFault> {
    let Hosts::Spaces(namespaces) = &faulted.cluster.hosts else {
        anyhow::bail!("packets are delayed between namespaces only");
    };
    let (mut delays, mut names) = (Vec::new(), Vec::new());
    for sender in node.map_or_else(|| faulted.all(), |node| vec![node]) {
        let stores = (0..faulted.cluster.spec.etcd).map(Host::Store);
        let peers: Vec<Host> = faulted.others(sender).into_iter().map(Host::Node).chain(stores).collect();
        delays.push(namespaces.delay(Host::Node(sender), &peers, Duration::from_millis(ms.into())).await?);
        names.push(faulted.node(sender)?.name.as_str());
    }
    let are_delayed = async || Ok(delays.iter().all(|delay| delay.packets() > 0).then_some(()));
    until(RECONNECT_TIMEOUT, "a delayed packet", are_delayed).await?;
    let words = format!("the packets from {} arrive {ms} ms later", names.join(", "));
    Ok(InjectedFault::Hit { node, words, undo: FaultRepair::EndDelays(delays) })
}

/// Removes cuts and waits until a repaired connection to the store works.
///
/// # Errors
/// If it does not work in time.
pub async fn repair(faulted: &FaultedCluster, number: u32) -> anyhow::Result<()> {
    let gone: Vec<Cut> =
        faulted.repair(number).await?.into_iter().filter(|cut| cut.to != Host::Proxy).collect();
    // Test one connection from a node to the store. If there is none, do not wait.
    let probe = gone
        .iter()
        .copied()
        .find(|cut| matches!(cut.to, Host::Store(_)) && matches!(cut.from, Host::Node(_)));
    let Some(probe) = probe else { return Ok(()) };
    let connects = until(RECONNECT_TIMEOUT, "a connection after the end of the partition", async || {
        let open = answers(faulted, &[probe]).await?;
        Ok(open.first().copied().unwrap_or_default().then_some(()))
    });
    connects.await
}

/// Tests if each connection works. The test starts on the host that is cut off.
async fn answers(faulted: &FaultedCluster, cuts: &[Cut]) -> anyhow::Result<Vec<bool>> {
    let asked = cuts.iter().map(|cut| async move {
        // A one-way cut blocks new connections in both directions. Clients do not listen on a port,
        // so test the other side.
        let (from, to) = match (cut.from, cut.to) {
            (from, Host::Clients) => (Host::Clients, from),
            (from, to) => (from, to),
        };
        let Some(at) = test_address(faulted, to, cut.port) else { return Ok(false) };
        let cluster = &faulted.cluster;
        let connect_once = ConnectProbe { from, at, program: &cluster.tools.chaos, dir: cluster.dir() };
        cluster.hosts.reaches(&connect_once).await
    });
    futures::future::try_join_all(asked).await
}

/// The address to test on a host.
fn test_address(faulted: &FaultedCluster, host: Host, port: Option<Port>) -> Option<SocketAddr> {
    let net = faulted.cluster.net();
    let at = |port: u16| Some(SocketAddr::from((net.front(host.number()), port)));
    match (host, port) {
        (Host::Node(_), Some(Port::Postgres)) => at(POSTGRES),
        (Host::Node(_), Some(Port::Store)) if faulted.cluster.spec.etcd == 0 => at(RAFT),
        (Host::Node(_), None | Some(Port::Rest)) => at(REST),
        (Host::Store(_), None | Some(Port::Store)) => {
            at(if faulted.cluster.spec.witness { RAFT } else { ETCD })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_cuts_what_it_says_and_nothing_else() {
        let nodes = [0, 1, 2];
        let isolate = cuts(Partition::Isolate, 0, &nodes, 3);
        assert_eq!(isolate.len(), 2 * 5, "two nodes and three members of the store, both ways");
        assert!(isolate.iter().all(|cut| cut.from == Host::Node(0) || cut.to == Host::Node(0)));
        assert!(!isolate.iter().any(|cut| cut.from == Host::Clients || cut.to == Host::Clients));
        let acks = cuts(Partition::Acknowledgements, 0, &nodes, 3);
        assert!(acks.iter().all(|cut| cut.to == Host::Node(0) && cut.port == Some(Port::Postgres)));
        assert_eq!(cuts(Partition::Ring, 0, &nodes, 3).len(), 3);
        let embedded = cuts(Partition::StoreOnly, 1, &nodes, 0);
        assert!(embedded.iter().all(|cut| cut.port == Some(Port::Store)) && embedded.len() == 4);
        // n1 and e1 against n2, n3, e2 and e3.
        assert_eq!(cuts(Partition::Halves, 0, &nodes, 3).len(), 2 * 2 * 4);
    }
}
