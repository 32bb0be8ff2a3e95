//! Failovers of a real cluster: the leader fails in different ways, and no acknowledged row may be
//! lost.

use std::time::Duration;

use matriarch_chaos::workload::verified::{CommitSafety, nothing_is_lost, under_writes};
use matriarch_chaos::{Cluster, ClusterNode, until};
use matriarch_core::Reason;
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::THREE;
use crate::common::sentences::{any_member, has_sentence, rewind_lines};
use crate::fake_programs::{dismiss, stand_in};
use crate::switchover::PAIR;

/// Time limit of a recovery. The benchmarks measure how fast it is.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Sets the tag `nofailover` on these nodes and waits until every node knows.
pub async fn bar(cluster: &Cluster, nodes: &[&ClusterNode]) -> anyhow::Result<()> {
    forbid(cluster, nodes, true).await
}

/// Removes the tag `nofailover` from these nodes.
pub async fn admit(cluster: &Cluster, nodes: &[&ClusterNode]) -> anyhow::Result<()> {
    forbid(cluster, nodes, false).await
}

async fn forbid(cluster: &Cluster, nodes: &[&ClusterNode], barred: bool) -> anyhow::Result<()> {
    for node in nodes {
        node.edit(&json!({"tags": {"nofailover": barred.then_some(true)}}))?;
        node.signal(Signal::HUP);
    }
    let known = until(TIMEOUT, "the tags in every view", async || {
        for seen_by in &cluster.nodes {
            let members = seen_by.get("/cluster").await?.json()["members"].clone();
            let members = members.as_array().into_iter().flatten();
            let told = members.filter(|member| (member["tags"]["nofailover"] == true) == barred);
            let told = told.filter(|member| nodes.iter().any(|node| member["name"] == *node.name));
            if told.count() != nodes.len() {
                return Ok(None);
            }
        }
        Ok(Some(()))
    });
    cluster.explain(known.await)
}

/// The recovery of a crashed leader takes long, and a replica has all of its WAL. The leader
/// releases its lease and the replica takes over (P229). The test makes the recovery wait.
#[tokio::test]
async fn a_complete_replica_does_not_wait_for_a_slow_recovery() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let slow = "[ \"$1\" = -D ] && touch $0.done && sleep 300";
    stand_in(&cluster, leader, "postgres", slow).await.unwrap();
    // The last WAL record. A replica that has it has everything before it too.
    leader.sql("create table mark as select 7 as n").await.unwrap();
    // There are no other writes, so the replicas will receive all of the leader's WAL.
    let sent = until(TIMEOUT, "everything on both replicas", async || {
        let sql = "select count(*) from pg_stat_replication where flush_lsn = pg_current_wal_lsn()";
        Ok((leader.cell(sql).await? == "2").then_some(()))
    });
    cluster.explain(sent.await).unwrap();
    let before = leader.log().len();
    leader.kill_postmaster();
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    let said = until(TIMEOUT, "why the lease was released", async || {
        let log = leader.log();
        let since = log.get(before..).unwrap_or_default();
        Ok(has_sentence(since, &Reason::CandidateReady(any_member())).then_some(()))
    });
    cluster.explain(said.await).unwrap();
    assert_eq!(next.cell("select n from mark").await.unwrap(), "7");
    dismiss(leader).await.unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("drop table mark").await.unwrap();
}

/// SIGTERM stops Postgres cleanly (P158). The leader releases its lease as soon as a replica has
/// all WAL, so the failover is fast and loses no asynchronous commit (P243, P244, P245). The old
/// leader then follows without pg_rewind (P217). A shutdown sends the last WAL only to connected standbys, and just
/// after a restart of the primary there are none.
#[tokio::test]
async fn sigterm_on_the_leader_hands_over_at_once() {
    let slow = json!({"postgresql": {"parameters": {"wal_retrieve_retry_interval": "2s"}}});
    let cluster = PAIR.lend_with(&slow).await.unwrap();
    let workload = under_writes(&cluster, CommitSafety::Return).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    assert_eq!(leader.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    leader.sql("create table kept as select 1 as id").await.unwrap();
    let asked = Moment::now();
    let status = leader.stop(TIMEOUT).await.unwrap();
    assert_eq!(status, Some(0));
    assert_eq!(leader.postmaster(), None);
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    assert_eq!(cluster.explain(next.cell("select id from kept").await).unwrap(), "1");
    cluster.explain(workload.wait_acks_after(Moment::now(), TIMEOUT).await).unwrap();
    println!("no write was acknowledged for {:?}", workload.outage_since(asked));
    let handed = Reason::HandOverLease { to: any_member() };
    assert!(has_sentence(&leader.log(), &handed), "{}", cluster.report());

    let before = leader.log().len();
    leader.start().unwrap();
    cluster.wait_streaming(leader, next, TIMEOUT).await.unwrap();
    let log = leader.log();
    let since = log.get(before..).unwrap_or_default();
    assert_eq!(rewind_lines(since), 0, "a clean handover needs no rewind:\n{since}");
    nothing_is_lost(&cluster, workload).await.unwrap();
}
