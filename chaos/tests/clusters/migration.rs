//! A Patroni cluster is migrated to matriarch and back, node by node and under writes. The
//! configuration files and the Postgres processes stay, and no acknowledged row is lost.

use std::time::Duration;

use matriarch_chaos::workload::verified::{CommitSafety, under_writes};
use matriarch_chaos::{Cluster, ClusterNode, HaProgram, Spec, Workload, until};
use matriarch_dcs::Moment;
use serde_json::{Value, json};

use crate::fencer::wait_armed;
use crate::with_patroni::{become_program, nothing_is_lost};

const TIMEOUT: Duration = Duration::from_secs(90);
/// The longest allowed write outage while a daemon is replaced. Its Postgres keeps running.
const SWAP: Duration = Duration::from_secs(10);

#[tokio::test]
async fn a_cluster_moves_between_patroni_and_matriarch() {
    let spec = Spec::like_patroni(2).run_by(HaProgram::Patroni).own("it begins with Patroni");
    let mut cluster = Cluster::healthy(spec).await.unwrap();
    a_cluster_moves_from_patroni_and_back_in_a_pause(&mut cluster).await;
    a_cluster_of_patroni_becomes_matriarchs_and_patronis_again(&mut cluster).await;
}

/// Moves a whole cluster to matriarch and back in a pause, host by host, as the page for operators
/// says (docs/src/operate/moving-from-patroni.md). Postgres runs on, the leader stays, and the clients write on
/// (P162, P223).
async fn a_cluster_moves_from_patroni_and_back_in_a_pause(cluster: &mut Cluster) {
    let workload = under_writes(cluster, CommitSafety::Return).await.unwrap();
    let postmasters =
        |cluster: &Cluster| cluster.nodes.iter().map(ClusterNode::postmaster).collect::<Vec<_>>();
    let (before, started) = (postmasters(cluster), Moment::now());
    assert!(before.iter().all(Option::is_some), "{before:?}");
    let leader = cluster.roles().await.unwrap().0.name.clone();
    // With the leader first, each program is once the leader of the other.
    let mut order: Vec<usize> = (0..cluster.nodes.len()).collect();
    order.sort_by_key(|node| cluster.nodes[*node].name != leader);
    for program in [HaProgram::Matriarch, HaProgram::Patroni] {
        cluster.patronictl(&["pause", "--wait"]).await.unwrap();
        if program == HaProgram::Patroni {
            wait_armed(cluster, &cluster.nodes[order[0]], false).await;
        }
        for &node in &order {
            cluster.nodes[node].stop(TIMEOUT).await.unwrap();
            become_program(cluster, node, program).await.unwrap();
        }
        cluster.patronictl(&["resume", "--wait"]).await.unwrap();
        assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader, "{}", cluster.report());
        assert_eq!(postmasters(cluster), before, "Postgres was restarted\n{}", cluster.report());
    }
    let outage = workload.outage_since(started);
    assert!(outage < cluster.ttl(), "no write for {outage:?}\n{}", cluster.report());
    nothing_is_lost(cluster, workload).await.unwrap();
}

/// Replaces a node's daemon while its Postgres keeps running.
async fn swap(
    cluster: &mut Cluster,
    node: usize,
    program: HaProgram,
    workload: &Workload,
) -> anyhow::Result<()> {
    let (postmaster, since) = (cluster.nodes[node].postmaster(), Moment::now());
    anyhow::ensure!(postmaster.is_some(), "no Postgres runs");
    cluster.nodes[node].kill_coordinator();
    become_program(cluster, node, program).await?;
    let now = cluster.nodes[node].postmaster();
    anyhow::ensure!(
        now == postmaster,
        "Postgres was restarted: {now:?}, not {postmaster:?}\n{}",
        cluster.report()
    );
    let outage = workload.outage_since(since);
    anyhow::ensure!(outage < SWAP, "no write for {outage:?} while {program} took over\n{}", cluster.report());
    Ok(())
}

/// Waits until commits wait for a synchronous standby again. A switchover then loses nothing.
async fn synchronous(cluster: &Cluster) -> anyhow::Result<()> {
    let named = until(TIMEOUT, "a synchronous standby", async || {
        let Some(leader) = cluster.leader().await else { return Ok(None) };
        let record = cluster.store.get(&cluster.key("sync")).await?;
        let record: Value = record.map_or(Ok(Value::Null), |key| serde_json::from_str(&key.value))?;
        let sql = "select count(*) from pg_stat_replication where sync_state = 'sync'";
        let waits = leader.cell(sql).await? != "0";
        Ok((waits && record["leader"] == leader.name.as_str() && record["sync_standby"].is_string())
            .then_some(()))
    });
    cluster.explain(named.await)
}

/// Migrates every node: first the replicas, then, after a switchover, the old leader.
async fn migrate(cluster: &mut Cluster, program: HaProgram, workload: &Workload) -> anyhow::Result<()> {
    let leader = cluster.wait_healthy(TIMEOUT).await?.name.clone();
    let position = |name: &str| cluster.nodes.iter().position(|node| node.name == name);
    let old = position(&leader).unwrap();
    for node in (0..cluster.nodes.len()).filter(|node| *node != old) {
        swap(cluster, node, program, workload).await?;
    }
    synchronous(cluster).await?;
    cluster.switch_over(&cluster.nodes[old], &json!({"leader": leader})).await?;
    let next = cluster.wait_healthy(TIMEOUT).await?.name.clone();
    anyhow::ensure!(next != leader, "{leader} still leads");
    workload.wait_acks_after(Moment::now(), TIMEOUT).await?;
    swap(cluster, old, program, workload).await?;
    synchronous(cluster).await
}

/// A Patroni 4.1.5 cluster with synchronous replication is migrated to matriarch and back with the
/// same files. Each Postgres keeps running (P162). Clients are interrupted only by the two
/// switchovers, and no acknowledged row is lost (P046, P047).
async fn a_cluster_of_patroni_becomes_matriarchs_and_patronis_again(cluster: &mut Cluster) {
    let read = |cluster: &Cluster| -> Vec<String> {
        cluster.nodes.iter().map(|node| std::fs::read_to_string(node.file()).unwrap()).collect()
    };
    let files = read(cluster);
    cluster.patch_config(&json!({"synchronous_mode": true})).await.unwrap();
    synchronous(cluster).await.unwrap();
    let workload = under_writes(cluster, CommitSafety::Return).await.unwrap();
    for program in [HaProgram::Matriarch, HaProgram::Patroni] {
        migrate(cluster, program, &workload).await.unwrap();
        let told = cluster.nodes.iter().map(|node| node.get("/patroni"));
        for answer in told {
            let ours = answer.await.unwrap().json().pointer("/patroni/matriarch").is_some();
            assert_eq!(ours, program == HaProgram::Matriarch);
        }
    }
    assert_eq!(read(cluster), files);
    nothing_is_lost(cluster, workload).await.unwrap();
}
