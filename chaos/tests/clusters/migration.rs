//! A Patroni cluster is migrated to matriarch and back, node by node and under writes. The
//! configuration files and the Postgres processes stay, and no acknowledged row is lost.

use std::time::Duration;

use matriarch_chaos::workload::verified::{CommitSafety, nothing_is_lost, under_writes};
use matriarch_chaos::{Cluster, HaProgram, Spec, Workload, until};
use matriarch_dcs::Moment;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(90);
/// The longest allowed write outage while a daemon is replaced. Its Postgres keeps running.
const SWAP: Duration = Duration::from_secs(10);

/// Replaces a node's daemon while its Postgres keeps running.
async fn swap(
    cluster: &mut Cluster,
    node: usize,
    program: HaProgram,
    workload: &Workload,
) -> anyhow::Result<()> {
    let exe = cluster.exe(program).await?;
    let (postmaster, since) = (cluster.nodes[node].postmaster(), Moment::now());
    anyhow::ensure!(postmaster.is_some(), "no Postgres runs");
    cluster.nodes[node].kill_coordinator();
    cluster.nodes[node].become_program(program, exe);
    cluster.nodes[node].start()?;
    let serves = until(TIMEOUT, "the new daemon with the Postgres of before", async || {
        let status = cluster.nodes[node].get("/patroni").await?.json();
        let ours = status.pointer("/patroni/matriarch").is_some();
        Ok((status["state"] == "running" && ours == (program == HaProgram::Matriarch)).then_some(()))
    });
    cluster.explain(serves.await)?;
    cluster.wait_healthy(TIMEOUT).await?;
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
#[tokio::test]
async fn a_cluster_of_patroni_becomes_matriarchs_and_patronis_again() {
    let spec = Spec::like_patroni(3).run_by(HaProgram::Patroni).dcs(&json!({"synchronous_mode": true}));
    let mut cluster = Cluster::healthy(spec.own("it begins with Patroni")).await.unwrap();
    let read = |cluster: &Cluster| -> Vec<String> {
        cluster.nodes.iter().map(|node| std::fs::read_to_string(node.file()).unwrap()).collect()
    };
    let files = read(&cluster);
    synchronous(&cluster).await.unwrap();
    let workload = under_writes(&cluster, CommitSafety::Return).await.unwrap();
    for program in [HaProgram::Matriarch, HaProgram::Patroni] {
        migrate(&mut cluster, program, &workload).await.unwrap();
        let told = cluster.nodes.iter().map(|node| node.get("/patroni"));
        for answer in told {
            let ours = answer.await.unwrap().json().pointer("/patroni/matriarch").is_some();
            assert_eq!(ours, program == HaProgram::Matriarch);
        }
    }
    assert_eq!(read(&cluster), files);
    nothing_is_lost(&cluster, workload).await.unwrap();
}
