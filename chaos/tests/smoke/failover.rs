//! The leader dies, freezes or hands over. No acknowledged row is lost, and no two servers take writes.

use std::time::Duration;

use matriarch_chaos::workload::verified::{CommitSafety, nothing_is_lost, one_writer, under_writes};
use matriarch_chaos::{Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::THREE;
use crate::common::sentences::{FENCER_KILLED, rewind_lines};
use crate::common::succession::{ended_before_another_began, last_on, wait_succeeded};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The leader key contains the node's name and has a lease (P003). The member key of a dead node
/// disappears (P009). The replica with the most WAL takes over automatically (P204, P207), and the
/// old leader returns through its slot (P047).
#[tokio::test]
async fn the_node_of_the_leader_dies_and_another_takes_over_without_loss() {
    let cluster = THREE.lend().await.unwrap();
    let workload = under_writes(&cluster, CommitSafety::Wait).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let key = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    assert_eq!(key.value, leader.name);
    assert_ne!(key.lease, 0);

    leader.kill();
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    let key = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    assert_eq!(key.value, next.name);
    let member = cluster.key(&format!("members/{}", leader.name));
    let gone = until(TIMEOUT, "the end of the dead member's key", async || {
        Ok(cluster.store.get(&member).await?.is_none().then_some(()))
    });
    gone.await.unwrap();
    cluster.explain(workload.wait_acks_after(Moment::now(), TIMEOUT).await).unwrap();

    leader.start().unwrap();
    cluster.wait_streaming(leader, next, TIMEOUT).await.unwrap();
    nothing_is_lost(&cluster, workload).await.unwrap();
}

/// The whole daemon is stopped, as by SIGSTOP or a debugger. The fencer ends its Postgres at the
/// deadline. When the daemon continues, it becomes a replica (F35).
#[tokio::test]
async fn a_frozen_daemon_is_fenced() {
    let cluster = THREE.lend().await.unwrap();
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let old = cluster.roles().await.unwrap().0;
    let frozen = Moment::now();
    old.signal(Signal::STOP);
    let next = wait_succeeded(&cluster, old, &workload).await;
    println!("{} led and took writes after {:?}", next.name, Moment::now().since(frozen));
    old.signal(Signal::CONT);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.wait_log(old, &format!("{FENCER_KILLED} the instance"), TIMEOUT).await.unwrap();
    let log = old.log();
    let words: Vec<_> = log.lines().filter(|line| line.contains("fencer")).collect();
    println!("{}", words.join("\n"));
    let records = workload.stop().await;
    let last = last_on(&records, old).since(frozen);
    println!("its last write was acknowledged after {last:?}");
    ended_before_another_began(&records, old);
    one_writer(&records).unwrap();
}

/// A switchover returns Patroni's text (P086) after it is decided (P113), without data loss or
/// pg_rewind (P217). The third node follows without a restart (P238). `history` has a new row
/// (P027, P077), and `failover` is `{}` (P030).
#[tokio::test]
async fn a_switchover_to_a_candidate_loses_nothing_and_restarts_no_other_member() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let [candidate, third] = replicas[..] else { panic!("three nodes have two replicas") };
    leader.sql("drop table if exists writes").await.unwrap();
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(2)).await.unwrap();
    workload.wait_acks_after(Moment::now(), TIMEOUT).await.unwrap();
    let untouched = third.postmaster().unwrap();

    let body = json!({"leader": leader.name, "candidate": candidate.name});
    let answer = leader.send("POST", "/switchover", &body).await.unwrap();
    assert_eq!(answer.body, format!("Successfully switched over to \"{}\"", candidate.name));
    assert_eq!(answer.status, 200);
    let now = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(now.name, candidate.name);
    workload.wait_acks_after(Moment::now(), TIMEOUT).await.unwrap();
    let verdict = workload.verdict(now.postgres).await.unwrap();
    assert!(verdict.lost.is_empty() && verdict.phantom.is_empty(), "{verdict:?}");
    assert_eq!(third.postmaster(), Some(untouched), "the third node was restarted");
    assert_eq!(rewind_lines(&leader.log()), 0, "a switchover needs no rewind");

    let cleared = until(TIMEOUT, "an empty request", async || {
        let failover = cluster.store.get(&cluster.key("failover")).await?;
        Ok(failover.filter(|failover| failover.value == "{}").map(drop))
    });
    cluster.explain(cleared.await).unwrap();
    let timeline = now.timeline().await.unwrap();
    let row = until(TIMEOUT, "the new timeline in /history", async || {
        let rows = now.get("/history").await?.json();
        Ok(rows.as_array().and_then(|rows| rows.last().cloned()).filter(|row| row[0] == timeline - 1))
    });
    let row = cluster.explain(row.await).unwrap();
    assert_eq!(row.as_array().unwrap().len(), 5, "{row}");
    assert_eq!(row[4], candidate.name.as_str(), "{row}");
}
