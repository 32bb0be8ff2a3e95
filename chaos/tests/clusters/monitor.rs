//! What the daemons watch for people: sessions, outages, a primary without a daemon, and the maintenance window.

use std::time::Duration;

use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};

use crate::THREE;
use crate::backups::{done, refused};
use crate::custom_methods::start_by_hand;
use crate::events::{event, listen};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns a session that is idle with a lock on `orders`, and its process ID.
pub async fn hold_lock(node: &ClusterNode) -> (SqlSession, String) {
    let holder = SqlSession::open(node.postgres, TIMEOUT).await.unwrap();
    holder.rows("begin; lock orders; select 'a secret'", TIMEOUT).await.unwrap();
    let pid = "select pid from pg_locks where relation = 'orders'::regclass and mode = 'AccessExclusiveLock'";
    (holder, node.cell(pid).await.unwrap())
}

/// Waits until a command of `matriarchctl` prints these words.
async fn prints(cluster: &Cluster, command: &str, words: &str) {
    let printed = until(TIMEOUT, words, async || {
        let ended = cluster.matriarchctl(&[command]).await?;
        Ok((ended.out + &ended.err).contains(words).then_some(()))
    });
    cluster.explain(printed.await).unwrap();
}

#[tokio::test]
async fn a_lock_and_a_lost_primary_are_reported_with_their_causes() {
    let cluster =
        Cluster::in_slot(Spec::generated(2).own("its members send events from their start")).await.unwrap();
    cluster.nodes.iter().for_each(listen);
    cluster.nodes.iter().for_each(|node| node.start().unwrap());
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("create table orders (id int)").await.unwrap();
    let forget_events = || {
        cluster
            .nodes
            .iter()
            .for_each(|node| std::fs::remove_file(node.dir.join("events")).unwrap_or_default());
    };
    forget_events();
    let (_holder, pid) = hold_lock(leader).await;
    let repairs = async {
        let stopped = event(&cluster, leader, "no_writes").await;
        assert!(stopped["reason"].as_str().unwrap().contains(&format!("held by session {pid}")), "{stopped}");
        let shown = done(&cluster, &["activity"]).await;
        assert!(shown.contains("lock orders") && !shown.contains("a secret"), "{shown}");
        refused(&cluster, &["activity", "--cancel", &pid, "--force"], "terminate it instead").await;
        done(&cluster, &["activity", "--terminate", &pid, "--force"]).await;
    };
    let writer = SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    tokio::join!(writer.rows("insert into orders values (1)", TIMEOUT), repairs).0.unwrap();
    assert!(event(&cluster, leader, "writes_again").await["seconds"].as_f64() >= Some(2.0));
    refused(&cluster, &["activity", "--terminate", &pid, "--force"], "nothing was changed").await;
    prints(&cluster, "audit", "terminate").await;

    done(&cluster, &["pause", "--wait"]).await;
    forget_events();
    leader.kill();
    let stopped = event(&cluster, cluster.others(leader)[0], "no_writes").await;
    assert!(stopped["reason"].as_str().unwrap().contains("leader"), "{stopped}");
}

#[tokio::test]
async fn a_stopped_leader_starts_as_a_standby_and_its_promotion_is_reported() {
    let cluster = Cluster::healthy(Spec::generated(3).own("it ends with two primaries")).await.unwrap();
    let old = cluster.wait_healthy(TIMEOUT).await.unwrap();
    old.stop(TIMEOUT).await.unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    start_by_hand(&cluster, old).await;
    assert_eq!(old.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    old.sql("select pg_promote()").await.unwrap();
    prints(&cluster, "list", &format!("Postgres on {} takes writes without a daemon", old.name)).await;
}

/// In a pause, the daemon would not stop a second primary.
#[tokio::test]
async fn after_a_power_loss_and_a_pause_the_former_leader_starts_as_a_standby() {
    let cluster = THREE.lend().await.unwrap();
    let old = cluster.wait_healthy(TIMEOUT).await.unwrap();
    old.kill();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    cluster.patch_config(&serde_json::json!({"pause": true})).await.unwrap();
    old.start().unwrap();
    cluster.wait_log(old, "PAUSE", TIMEOUT).await.unwrap();
    start_by_hand(&cluster, old).await;
    assert_eq!(old.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    cluster.patch_config(&serde_json::json!({"pause": null})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn the_maintenance_window_does_a_pending_restart() {
    let cluster = Cluster::healthy(Spec::generated(2).own("max_connections needs a restart")).await.unwrap();
    done(&cluster, &["edit-config", "--pg", "max_connections=123", "--force"]).await;
    prints(&cluster, "list", "max_connections").await;
    done(&cluster, &["edit-config", "--set", "maintenance.schedule=0 * * * *", "--force"]).await;
    for node in &cluster.nodes {
        cluster.wait_answer(node, "show max_connections", "123", TIMEOUT).await.unwrap();
    }
}
