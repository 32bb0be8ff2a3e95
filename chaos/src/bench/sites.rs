//! `bench --sites`: loses each site of a cluster under writes, beside the loss of one host in a cluster without sites.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_dcs::Moment;
use serde_json::json;

use super::round::{PAUSE, TIMEOUT, acknowledged, impact, present};
use super::table::ClientImpact;
use crate::cluster::hosts::delay::PacketDelay;
use crate::cluster::hosts::{Cut, Host, HostKind, Hosts};
use crate::cluster::node::ClusterNode;
use crate::cluster::spec::WITNESS;
use crate::workload::clients::{self, RunningClients};
use crate::workload::history::{AttemptOutcome, HistoryWriter};
use crate::{Cluster, Spec};

/// The round trip between two sites.
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// What happens to a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disaster {
    /// Its hosts lose their power.
    Lost,
    /// It reaches no other site. Clients still reach it.
    CutOff,
}

/// A cluster with the generated settings, and a site for each node. An even number of nodes gets a witness.
#[must_use]
pub fn spec(sites: &'static [&'static str]) -> Spec {
    let nodes = sites.len().max(3);
    let spec = Spec { sites, witness: nodes.is_multiple_of(2), ..Spec::generated(nodes) };
    spec.with_haproxy().with_hosts(HostKind::Namespaces)
}

/// Returns each host with its site. Without sites, each host stands alone.
fn hosts(cluster: &Cluster) -> Vec<(Host, &ClusterNode, &str)> {
    let site = |index: u8| cluster.spec.sites.get(usize::from(index)).copied();
    let nodes = (0..)
        .zip(&cluster.nodes)
        .map(|(index, node)| (Host::Node(index), node, site(index).unwrap_or(&node.name)));
    nodes.chain(cluster.witness.iter().map(|node| (Host::Store(0), node, WITNESS))).collect()
}

/// Returns the site of the leader, once the cluster is healthy.
///
/// # Errors
/// If it does not become healthy.
pub async fn leading_site(cluster: &Cluster) -> anyhow::Result<&str> {
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    let found = hosts(cluster).into_iter().find(|(_, node, _)| node.name == leader.name);
    found.map(|(.., site)| site).context("the leader has no host")
}

/// Delays the packets between the sites, until the result is dropped.
///
/// # Errors
/// If the hosts are not network namespaces.
pub async fn separate(cluster: &Cluster) -> anyhow::Result<Vec<PacketDelay>> {
    let Hosts::Spaces(namespaces) = &cluster.hosts else { anyhow::bail!("sites need network namespaces") };
    let (all, mut delays) = (hosts(cluster), Vec::new());
    for (host, _, site) in &all {
        let remote: Vec<Host> =
            all.iter().filter(|(.., other)| other != site).map(|(host, ..)| *host).collect();
        delays.push(namespaces.delay(*host, &remote, ROUND_TRIP / 2).await?);
    }
    Ok(delays)
}

/// Takes a site away until writes are back, and returns what the clients saw, with the median time of a commit before.
///
/// # Errors
/// If writes do not come back while the site is away, or the cluster does not recover.
pub async fn round(
    cluster: &Cluster,
    site: &str,
    disaster: Disaster,
    slowdown: u32,
) -> anyhow::Result<(ClientImpact, Duration)> {
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    leader.sql("drop table if exists writes, accounts, registers, lists").await?;
    clients::tables(leader).await?;
    let history = HistoryWriter::new(Moment::now());
    let routed = cluster.haproxy.as_ref().map(|proxy| proxy.write);
    let clients = RunningClients::inserting(routed, &cluster.servers(), slowdown, &history);
    acknowledged(&clients, &history).await?;
    tokio::time::sleep(PAUSE).await;

    let (inside, outside): (Vec<_>, Vec<_>) = hosts(cluster).into_iter().partition(|(.., own)| *own == site);
    let mut others: Vec<Host> = outside.iter().map(|(host, ..)| *host).collect();
    let dying = || inside.iter().filter(|_| disaster == Disaster::Lost).map(|(_, node, _)| *node);
    others.extend([Host::Proxy, Host::Clients].into_iter().filter(|_| disaster == Disaster::Lost));
    let pairs = inside.iter().flat_map(|(one, ..)| others.iter().map(move |other| (*one, *other)));
    let from = history.now();
    cluster.hosts.cut(&pairs.flat_map(|(one, other)| Cut::between(one, other, None)).collect()).await?;
    dying().for_each(ClusterNode::kill);
    // The second wait shows that the writes stay, and gives an old primary time to confirm one.
    for _ in 0..2 {
        tokio::time::sleep(PAUSE).await;
        cluster.explain(acknowledged(&clients, &history).await)?;
    }
    cluster.hosts.cut(&BTreeSet::new()).await?;
    dying().try_for_each(ClusterNode::start)?;

    let ended = Moment::now();
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    let rejoin = Moment::now().since(ended);
    acknowledged(&clients, &history).await?;
    let journal = clients.stop().await;
    let before =
        journal.inserts.iter().filter(|insert| insert.outcome == AttemptOutcome::Ok && insert.when.to < from);
    let commit =
        median(before.map(|insert| Duration::from_micros(insert.when.to - insert.when.from)).collect());
    Ok((ClientImpact { rejoin, ..impact(&journal, from, &present(leader, "writes").await?) }, commit))
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Moves the leader into this site, or out of it.
async fn place_leader(cluster: &Cluster, site: &str, inside: bool) -> anyhow::Result<()> {
    let (now, leader) = (leading_site(cluster).await?, cluster.wait_healthy(TIMEOUT).await?);
    match cluster.spec.sites.iter().find(|other| (**other == site) == inside) {
        Some(to) if (now == site) != inside => {
            cluster.switch_over(leader, &json!({"leader": leader.name, "site": to})).await
        }
        _ => Ok(()),
    }
}

/// Plays this number of rounds for each site, and prints the result. The site has the leader in half of them.
pub(super) async fn play(rounds: usize) -> anyhow::Result<()> {
    let mut one_host = Duration::ZERO;
    for sites in [&[][..], &["a", "a", "b", "b"], &["a", "b", "c"]] {
        let cluster = Cluster::start(spec(sites)).await?;
        let _delays = if sites.is_empty() { Vec::new() } else { separate(&cluster).await? };
        let names: BTreeSet<&str> = hosts(&cluster).iter().map(|(.., site)| *site).collect();
        let (mut outages, mut commits) = (Vec::new(), Vec::new());
        println!("sites: {}", if sites.is_empty() { "none".to_owned() } else { format!("{sites:?}") });
        for (number, site) in (0..rounds).flat_map(|number| names.iter().map(move |site| (number, *site))) {
            let (site, disaster) = match (sites.is_empty(), number % 2) {
                (true, _) if outages.len() >= rounds => break,
                (true, _) => (leading_site(&cluster).await?, Disaster::Lost),
                (false, 0) => (site, Disaster::Lost),
                (false, _) => (site, Disaster::CutOff),
            };
            place_leader(&cluster, site, sites.is_empty() || number % 4 < 2).await?;
            let leader = leading_site(&cluster).await?;
            let (impact, commit) = round(&cluster, site, disaster, 1).await?;
            println!("  {site} {disaster:?}, leader in {leader}: {impact}");
            ensure!(
                impact.lost == 0 && impact.overlap.is_zero(),
                "rows are lost, or two servers took writes"
            );
            outages.extend((site == leader).then_some(impact.outage));
            commits.push(commit);
        }
        let (worst, usual) = (outages.iter().max().copied().unwrap_or_default(), median(outages));
        one_host = if sites.is_empty() { usual } else { one_host };
        println!(
            "  without the leader, writes were back after {usual:.2?} (at worst {worst:.2?}): {:.2} times the loss of a host; a commit took {:.1?}",
            usual.div_duration_f64(one_host),
            median(commits)
        );
    }
    Ok(())
}
