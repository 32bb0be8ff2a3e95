//! Standbys whose replay is blocked when the leader changes. In strict mode, a commit needs both of them: one is
//! promoted, and the other one streams from it.

use std::time::Duration;

use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{BorrowedCluster, Cluster, ClusterNode, until};
use serde_json::{Value, json};

use crate::sick_leader::suspend;
use crate::{THREE, TWO};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn lend(postgresql: &Value) -> BorrowedCluster {
    THREE.lend_with(&json!({"synchronous_mode_strict": true, "postgresql": postgresql})).await.unwrap()
}

async fn wait_for_quorum(cluster: &Cluster, leader: &ClusterNode) {
    let are_listed = async || {
        Ok((leader.get("/cluster").await?.body.matches("quorum_standby").count() == 2).then_some(()))
    };
    cluster.explain(until(TIMEOUT, "both standbys in the quorum", are_listed).await).unwrap();
}

/// Kills the leader when both standbys may lead, and waits for a commit on the next one.
async fn commits_after_failover(cluster: &Cluster, leader: &ClusterNode) {
    wait_for_quorum(cluster, leader).await;
    leader.kill();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    let session = SqlSession::open(next.postgres, TIMEOUT).await.unwrap();
    cluster.explain(session.rows("create table confirmed ()", TIMEOUT).await).unwrap();
}

#[tokio::test]
async fn reports_on_the_standbys_end_only_when_commits_need_them_to() {
    let delays = json!({"max_standby_streaming_delay": -1, "max_standby_archive_delay": -1});
    let cluster = &lend(&json!({"parameters": delays})).await;
    let (leader, standbys) = cluster.roles().await.unwrap();
    leader.sql("create table orders as select 1 as id").await.unwrap();
    let mut reports = Vec::new();
    for standby in &standbys {
        cluster.wait_answer(standby, "select count(*) from orders", "1", TIMEOUT).await.unwrap();
        let report = SqlSession::open(standby.postgres, TIMEOUT).await.unwrap();
        report.rows("begin; table orders", TIMEOUT).await.unwrap();
        reports.push(report);
    }
    leader.sql("alter table orders add note text").await.unwrap();
    for (standby, report) in standbys.iter().zip(&reports) {
        cluster
            .wait_answer(standby, "select count(*) from pg_locks where not granted", "1", TIMEOUT)
            .await
            .unwrap();
        report.rows("table orders", TIMEOUT).await.unwrap();
    }
    commits_after_failover(cluster, leader).await;
    let is_recorded = async || {
        let said = cluster.matriarchctl(&["why", "--last", "200"]).await?;
        Ok(said.out.contains("end the sessions that block replay").then_some(()))
    };
    cluster.explain(until(TIMEOUT, "a recorded decision with that step", is_recorded).await).unwrap();
}

#[tokio::test]
async fn a_restore_command_that_hangs_holds_up_no_failover() {
    let command = "test ! -e ../hang || sleep 600; exit 1";
    let cluster = &lend(&json!({"recovery_conf": {"restore_command": command}})).await;
    let (leader, standbys) = cluster.roles().await.unwrap();
    standbys.iter().for_each(|standby| std::fs::write(standby.data().join("../hang"), "").unwrap());
    commits_after_failover(cluster, leader).await;
    let warning = "the archive has not answered";
    assert!(standbys.iter().any(|standby| standby.log().contains(warning)), "{}", cluster.report());
    let is_used_again = async || {
        Ok(standbys.iter().all(|node| !node.data().with_extension("skip-archive").exists()).then_some(()))
    };
    cluster.explain(until(TIMEOUT, "the end of the skipping", is_used_again).await).unwrap();
    standbys.iter().for_each(|standby| std::fs::remove_file(standby.data().join("../hang")).unwrap());
}

#[tokio::test]
async fn a_restore_command_that_hangs_holds_up_no_rejoin() {
    let recovery = json!({"recovery_conf": {"restore_command": "test ! -e ../hang || sleep 600; exit 1"}});
    let cluster = TWO.lend_with(&json!({"postgresql": recovery})).await.unwrap();
    let cluster = cluster.without_clients("the rejoin needs no new WAL");
    let (old, standbys) = cluster.roles().await.unwrap();
    std::fs::write(old.data().join("../hang"), "").unwrap();
    cluster.switch_over(old, &json!({"leader": old.name, "candidate": standbys[0].name})).await.unwrap();
    cluster.wait_healthy(TIMEOUT * 2).await.unwrap();
    std::fs::remove_file(old.data().join("../hang")).unwrap();
}

#[tokio::test]
async fn a_stopped_startup_process_holds_up_no_failover() {
    let cluster = &lend(&json!({})).await;
    let (leader, standbys) = cluster.roles().await.unwrap();
    for standby in standbys {
        suspend(standby, "startup").await;
    }
    commits_after_failover(cluster, leader).await;
}

#[tokio::test]
async fn a_stopped_wal_receiver_holds_up_no_failover() {
    let cluster = &lend(&json!({})).await;
    let (leader, standbys) = cluster.roles().await.unwrap();
    wait_for_quorum(cluster, leader).await;
    // One holds up a vote, and the other one the promotion.
    for standby in standbys {
        suspend(standby, "walreceiver").await;
    }
    commits_after_failover(cluster, leader).await;
}
