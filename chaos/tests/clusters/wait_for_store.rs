//! A daemon that has not reached the store since its start.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::shared_memory::saved_deadline;
use matriarch_chaos::{Cluster, ClusterNode, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;

use crate::custom_methods::{as_operator, start_by_hand};
use crate::data_dir_copies::like_patroni_cached;
use crate::events::{event, listen};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns when the daemon waits for the store.
async fn start_without_store(cluster: &Cluster, node: &ClusterNode) {
    cluster.store.freeze().unwrap();
    let before = node.log().len();
    node.start().unwrap();
    let waits = until(TIMEOUT, "the wait for the store", async || {
        Ok(node.log().get(before..).is_some_and(|new| new.contains("waiting on")).then_some(()))
    });
    cluster.explain(waits.await).unwrap();
}

#[tokio::test]
async fn no_former_leader_takes_writes_before_the_store_answers() {
    let cluster = Cluster::in_slot(like_patroni_cached(1).own("it starts servers by hand")).await.unwrap();
    let node = &cluster.nodes[0];
    let lead_again = async || {
        cluster.store.thaw();
        if node.pid().is_none() {
            node.start().unwrap();
        }
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    };
    a_server_that_was_never_in_a_cluster_is_not_stopped(&cluster, node).await;
    as_operator(&format!("rm -rf {0} {0}.*", node.data().display())).await;
    lead_again().await;
    // This needs the first lease of the node: an earlier one would have left its deadline.
    a_killed_fencer_is_replaced_before_the_store_answers(&cluster, node).await;
    lead_again().await;
    after_a_power_loss_pg_ctl_starts_the_former_leader_as_a_standby(&cluster, node).await;
    each_primary_that_another_program_starts_is_stopped(&cluster, node).await;
    lead_again().await;
    after_a_kill_by_the_fencer_pg_ctl_starts_the_former_leader_as_a_standby(&cluster, node).await;
}

async fn after_a_power_loss_pg_ctl_starts_the_former_leader_as_a_standby(
    cluster: &Cluster,
    node: &ClusterNode,
) {
    node.sql("create table orders as select 7 as id").await.unwrap();
    node.kill();
    listen(node);
    start_without_store(cluster, node).await;
    start_by_hand(cluster, node).await;
    assert_eq!(node.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    let told = event(cluster, node, "no_writes").await;
    assert!(told["reason"].as_str().unwrap().contains("has not reached the store"), "{told}");
    cluster.store.thaw();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    event(cluster, node, "writes_again").await;
    assert_eq!(node.cell("delete from orders returning id").await.unwrap(), "7");
}

async fn after_a_kill_by_the_fencer_pg_ctl_starts_the_former_leader_as_a_standby(
    cluster: &Cluster,
    node: &ClusterNode,
) {
    assert!(!node.data().join("standby.signal").exists());
    node.signal(Signal::KILL);
    let (bin, data) = (cluster.tools.postgres.display(), node.data());
    let is_marked = async || Ok(data.join("standby.signal").exists().then_some(()));
    cluster.explain(until(TIMEOUT, "standby.signal", is_marked).await).unwrap();
    // The killed postmaster may not be reaped yet.
    std::fs::remove_file(data.join("postmaster.pid")).unwrap();
    let options = "-o --unix_socket_directories=";
    as_operator(&format!("{bin}/pg_ctl -D {0} -l {0}.log {options} -w start", data.display())).await;
    assert_eq!(node.cell("select pg_is_in_recovery()").await.unwrap(), "t");
}

/// For example, `postgresql.service` starts the old primary after a reboot. No fencer guards that server.
async fn each_primary_that_another_program_starts_is_stopped(cluster: &Cluster, node: &ClusterNode) {
    node.stop(TIMEOUT).await.unwrap();
    start_without_store(cluster, node).await;
    std::fs::remove_file(node.data().join("standby.signal")).unwrap();
    let (bin, data) = (cluster.tools.postgres.display(), node.data());
    let logged = || node.log().matches("Postgres is stopped: the store").count();
    let before = logged();
    for stops in 1..=2 {
        as_operator(&format!("{bin}/pg_ctl -D {0} -l {0}.log -W start", data.display())).await;
        let stopped = until(TIMEOUT, "the stop", async || {
            Ok((logged() == before + stops && node.postmaster().is_none()).then_some(()))
        });
        cluster.explain(stopped.await).unwrap();
    }
}

/// The operator prepares a takeover, and the server was down at the start of the daemon.
async fn a_server_that_was_never_in_a_cluster_is_not_stopped(cluster: &Cluster, node: &ClusterNode) {
    let (bin, data) = (cluster.tools.postgres.display(), node.data());
    as_operator(&format!("{bin}/initdb -D {} --no-sync > /dev/null", data.display())).await;
    start_without_store(cluster, node).await;
    let options = format!("-c listen_addresses= -k {}", node.dir.display());
    as_operator(&format!("{bin}/pg_ctl -D {0} -l {0}.log -o '{options}' -w start", data.display())).await;
    let postmaster = node.postmaster();
    // A daemon that ends without the store checks for a primary once more.
    node.stop(TIMEOUT).await.unwrap();
    assert!(postmaster.is_some() && node.postmaster() == postmaster, "{}", node.log());
    as_operator(&format!("{bin}/pg_ctl -D {} -w stop", data.display())).await;
}

/// The daemon and its fencer are killed together. The next daemon has a fencer before it reaches the store, so the
/// primary ends even if that daemon is killed too.
async fn a_killed_fencer_is_replaced_before_the_store_answers(cluster: &Cluster, node: &ClusterNode) {
    let replace_both = async || {
        let killed = node.fencer().unwrap();
        node.kill_coordinator();
        process::signal(killed, Signal::KILL);
        node.start().unwrap();
        let next = until(TIMEOUT, "a fencer", async || Ok(node.fencer().filter(|pid| *pid != killed)));
        cluster.explain(next.await).unwrap()
    };
    let is_saved = async || Ok(saved_deadline(&node.data()).exists().then_some(()));
    until(TIMEOUT, "the saved deadline", is_saved).await.unwrap();

    // With the store, that fencer gets the new lease and kills nothing.
    let (postmaster, end) = (node.postmaster(), Moment::now() + cluster.ttl());
    let fencer = replace_both().await;
    until(TIMEOUT, "the old deadline", async || Ok((Moment::now() > end).then_some(()))).await.unwrap();
    assert_eq!((node.postmaster(), node.fencer()), (postmaster, Some(fencer)), "{}", node.log());

    cluster.store.freeze().unwrap();
    replace_both().await;
    node.kill_coordinator();
    let ended = until(TIMEOUT, "the end of Postgres", async || Ok(node.postmaster().is_none().then_some(())));
    cluster.explain(ended.await).unwrap();
}
