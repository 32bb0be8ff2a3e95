//! The daemon and its fencer are frozen, and there is no watchdog. The kernel closes the port of
//! Postgres at the end of the lease (`matriarch.lease_firewall`).

use std::time::Duration;

use matriarch_chaos::cluster::hosts::{HostKind, netns};
use matriarch_chaos::cluster::process::signal;
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{BorrowedCluster, Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::IN_NAMESPACES;
use crate::common::sentences::RELOADED;
use crate::requirements::require;
use crate::succession::{ended_before_another_began, last_on, successor};
use crate::ttl_change::change_ttl;

const LONG: Duration = Duration::from_secs(90);

/// Each node has a network of its own, and its fencer may write rules.
async fn start() -> BorrowedCluster {
    require("namespaces", netns::works().await);
    let cluster = IN_NAMESPACES.lend().await.unwrap();
    change_ttl(&cluster, cluster.ttl().as_secs()).await.unwrap();
    for node in &cluster.nodes {
        node.edit(&json!({"matriarch": {"lease_firewall": "required"}})).unwrap();
        node.signal(Signal::HUP);
        cluster.wait_log(node, RELOADED, LONG).await.unwrap();
    }
    cluster
}

/// F37: the clients of a frozen node lose their sessions before another node takes writes. When it
/// continues, it becomes a replica.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn the_kernel_ends_the_lease_of_a_frozen_node() {
    let cluster = start().await;
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let old = cluster.roles().await.unwrap().0;
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    let (fencer, postmaster) = (old.fencer().unwrap(), old.postmaster().unwrap());
    let frozen = Moment::now();
    old.signal(Signal::STOP);
    signal(fencer, Signal::STOP);
    let next = successor(&cluster, old).await;
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    println!("{} took writes {:?} after the freeze", next.name, Moment::now().since(frozen));
    assert_eq!(old.postmaster(), Some(postmaster), "its Postgres still runs");
    assert!(old.sql("select 1").await.is_err(), "clients still reach it");

    signal(fencer, Signal::CONT);
    old.signal(Signal::CONT);
    cluster.explain(cluster.wait_healthy(LONG).await).unwrap();
    cluster.explain(cluster.wait_streaming(old, next, LONG).await).unwrap();
    let records = workload.stop().await;
    let last = last_on(&records, old).since(frozen);
    println!("the last write on {} was acknowledged after {last:?}", old.name);
    assert!(last < cluster.ttl() + Duration::from_millis(500));
    ended_before_another_began(&records, old);
    one_writer(&records).unwrap();
}

/// The embedded store renews all leases at its start. So the next daemon still has the leader key, and the rules of
/// the killed fencer keep it from connecting to its own Postgres.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn the_next_daemon_opens_the_port_that_the_kernel_has_closed() {
    require("namespaces", netns::works().await);
    let spec = Spec::generated(1).with_hosts(HostKind::Namespaces);
    let file = json!({"postgresql": {"use_unix_socket": false}, "matriarch": {"lease_firewall": "required"}});
    let cluster = Cluster::healthy(spec.local(&file).own("its only member has no socket")).await.unwrap();
    let node = &cluster.nodes[0];
    let wait_until_open = async |is_open: bool| {
        let what = if is_open { "an open port" } else { "a closed port" };
        let found =
            until(LONG, what, async || Ok((node.sql("select 1").await.is_ok() == is_open).then_some(())));
        cluster.explain(found.await).unwrap();
    };
    for mode in ["automatic", "off"] {
        let fencer = node.fencer().unwrap();
        node.kill_coordinator();
        signal(fencer, Signal::KILL);
        wait_until_open(false).await;
        node.edit(&json!({"matriarch": {"lease_firewall": mode}})).unwrap();
        node.start().unwrap();
        wait_until_open(true).await;
        cluster.wait_healthy(LONG).await.unwrap();
    }
}

/// Without the permission, a node that requires the firewall does not lead.
#[tokio::test]
async fn a_node_without_its_required_firewall_does_not_lead() {
    let spec = Spec { cached_initdb: true, ..Spec::like_patroni(2) };
    let cluster = Cluster::in_slot(spec.own("one member starts with other settings")).await.unwrap();
    let [barred, other] = &cluster.nodes[..] else { panic!("two nodes") };
    barred.edit(&json!({"matriarch": {"lease_firewall": "required"}})).unwrap();
    cluster.nodes.iter().try_for_each(ClusterNode::start).unwrap();
    let leader = cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!(leader.name, other.name);
    let why = "matriarch.lease_firewall is required, but the kernel rejects its rules";
    cluster.wait_log(barred, why, LONG).await.unwrap();
    let why = "if the daemon and the fencer are frozen, clients can write here after the end of the lease";
    cluster.wait_log(other, why, LONG).await.unwrap();
    let asked = json!({"leader": leader.name, "candidate": barred.name});
    assert_eq!(leader.send("POST", "/switchover", &asked).await.unwrap().status, 412);
}
