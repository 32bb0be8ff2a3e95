//! The lease thread, the daemon, the fencer or Postgres gets too little CPU time on the leader's
//! host. Two servers must never take writes at the same time, and the cluster must recover
//! afterwards. A server that is only busy with logins stays the primary.

use std::sync::Arc;
use std::time::Duration;

use matriarch_chaos::cluster::hosts::{HostKind, netns};
use matriarch_chaos::cluster::packages;
use matriarch_chaos::fault::cpu_limit::{CpuContention, DutyCycle, Throttle};
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{BorrowedCluster, Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::Moment;

use crate::LIKE_PATRONI;
use crate::requirements::require;
use crate::ttl_change::change_ttl;

const LONG: Duration = Duration::from_secs(90);

/// 2.5 % of the time. A lease renewal that normally takes 1 ms then takes 40 ms or a whole round.
const SHARE: DutyCycle = DutyCycle { runs: Duration::from_millis(20), stopped: Duration::from_millis(780) };

/// The `ttl` in seconds. It is so short that a starving leader loses its lease.
const TTL: u64 = 5;

/// Starts a cluster with one client for all servers and one for each server. The latter detect a
/// second primary.
async fn start() -> (BorrowedCluster, Workload) {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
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
    starve(|node| matriarch_chaos::cluster::process::within(&node.data())).await;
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

/// Thousands of clients that connect at once fill the queue of the port, and the kernel drops new connections.
/// A filter does the same here, for the daemon's own connections. The leader stays, also without its session, and
/// while each login takes a second.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_full_queue_of_connections_is_no_failure() {
    require("namespaces", netns::works().await);
    let spec = Spec::generated(2).with_hosts(HostKind::Namespaces);
    let cluster = Cluster::healthy(spec.own("the port of its leader stays filtered")).await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let epoch = async || cluster.store.get(&cluster.key("leader")).await.unwrap().map(|key| key.created);
    let before = epoch().await;
    let mut filter = std::process::Command::new(packages::find("nft").unwrap());
    filter.arg(
        "table inet full { chain input { type filter hook input priority 0; iif lo tcp dport 5432 tcp flags syn drop; }; }",
    );
    let end_session =
        "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'matriarch'";
    leader.sql("alter system set pre_auth_delay = 1").await.unwrap();
    for sql in ["select pg_reload_conf()", "alter system reset pre_auth_delay", end_session] {
        leader.sql(sql).await.unwrap();
        if sql.contains("reset") {
            leader.sql("select pg_reload_conf()").await.unwrap();
            assert!(netns::spawn_on(&leader.dir, &mut filter).unwrap().wait().unwrap().success());
        }
        let began = Moment::now();
        let stays = until(LONG, "the leader to stay for longer than its lease", async || {
            let is_over = Moment::now().since(began) > cluster.ttl() + Duration::from_secs(3);
            Ok((is_over && leader.code("/primary").await == 200).then_some(()))
        });
        cluster.explain(stays.await).unwrap();
        assert_eq!(epoch().await, before, "{}", cluster.report());
    }
    assert!(leader.log().contains("too many clients are connecting at once"), "{}", cluster.report());
}
