//! The lease thread, the daemon, the fencer or Postgres gets too little CPU time on the leader's
//! host. Two servers must never take writes at the same time, and the cluster must recover
//! afterwards.

use std::sync::Arc;
use std::time::Duration;

use chaos::fault::cpu_limit::{CpuContention, DutyCycle, Throttle};
use chaos::workload::verified::one_writer;
use chaos::{BorrowedCluster, ClusterNode, Workload, until};
use dcs::Moment;

use crate::THREE;
use crate::ttl_change::change_ttl;

const LONG: Duration = Duration::from_secs(90);

/// 2.5 % of the time. A lease renewal that normally takes 1 ms then takes 40 ms or a whole round.
const SHARE: DutyCycle = DutyCycle { runs: Duration::from_millis(20), stands: Duration::from_millis(780) };

/// The `ttl` in seconds. It is so short that a starving leader loses its lease.
const TTL: u64 = 5;

/// Starts a cluster with one client for all servers and one for each server. The latter detect a
/// second primary.
async fn start() -> (BorrowedCluster, Workload) {
    let cluster = THREE.lend().await.unwrap();
    change_ttl(&cluster, TTL).await.unwrap();
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    (cluster, workload)
}

/// Waits for three times the `ttl`.
async fn wait_three_leases() {
    let (began, ttl) = (Moment::now(), Duration::from_secs(TTL));
    let over = async || Ok((Moment::now().since(began) > 3 * ttl).then_some(()));
    until(LONG, "three leases to pass", over).await.unwrap();
}

async fn starve(victims: fn(&ClusterNode) -> Vec<i32>) {
    let (cluster, workload) = start().await;
    let cluster = Arc::new(cluster);
    let leader = cluster.roles().await.unwrap().0.name.clone();
    let all = Arc::clone(&cluster);
    let of_leader =
        move || all.nodes.iter().find(|node| node.name == leader).map(victims).unwrap_or_default();
    let starved = Throttle::processes(of_leader, SHARE);
    wait_three_leases().await;
    let stops = starved.stops();
    drop(starved);
    assert!(stops >= 5, "no daemon was starved: {stops}");
    cluster.wait_healthy(LONG).await.unwrap();
    cluster.explain(workload.wait_acks_after(Moment::now(), LONG).await).unwrap();
    println!("{stops} times; led at last by {}", cluster.roles().await.unwrap().0.name);
    one_writer(&workload.stop().await).unwrap();
    change_ttl(&cluster, cluster.ttl().as_secs()).await.unwrap();
}

#[tokio::test]
async fn a_daemon_that_starves() {
    starve(|node| node.pid().into_iter().collect()).await;
}

#[tokio::test]
async fn a_fencer_that_starves() {
    starve(|node| node.fencer().into_iter().collect()).await;
}

/// The postmaster and its child processes.
#[tokio::test]
async fn a_server_that_starves() {
    starve(|node| chaos::cluster::process::within(&node.data())).await;
}

#[tokio::test]
async fn a_lease_thread_that_starves() {
    let (mut cluster, workload) = start().await;
    // Without root the priority of the thread cannot be raised again, so no other test may use this
    // cluster.
    cluster.discard_after_test();
    let (leader, _) = cluster.roles().await.unwrap();
    let crowded = CpuContention::thread(leader.thread("lease").unwrap(), 3).unwrap();
    wait_three_leases().await;
    drop(crowded);
    cluster.wait_healthy(LONG).await.unwrap();
    cluster.explain(workload.wait_acks_after(Moment::now(), LONG).await).unwrap();
    one_writer(&workload.stop().await).unwrap();
}
