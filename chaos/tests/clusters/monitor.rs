//! What the daemons watch for people: sessions, outages, a primary without a daemon, and the maintenance window.

use std::time::Duration;

use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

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

fn forget_events(cluster: &Cluster) {
    cluster.nodes.iter().for_each(|node| std::fs::remove_file(node.dir.join("events")).unwrap_or_default());
}

#[tokio::test]
async fn the_daemons_watch_sessions_restarts_and_former_leaders() {
    let cluster = Cluster::in_slot(Spec::generated(2).own("it ends with two primaries")).await.unwrap();
    cluster.nodes.iter().for_each(listen);
    cluster.nodes.iter().for_each(|node| node.start().unwrap());
    a_lock_is_reported_with_its_cause(&cluster).await;
    the_maintenance_window_does_a_pending_restart(&cluster).await;
    after_a_power_loss_and_a_pause_the_former_leader_starts_as_a_standby(&cluster).await;
    a_lost_primary_is_reported_with_its_cause(&cluster).await;
    a_stopped_leader_starts_as_a_standby_and_its_promotion_is_reported(&cluster).await;
}

async fn a_lock_is_reported_with_its_cause(cluster: &Cluster) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("create table orders (id int)").await.unwrap();
    forget_events(cluster);
    let (_holder, pid) = hold_lock(leader).await;
    let repairs = async {
        let stopped = event(cluster, leader, "no_writes").await;
        assert!(stopped["reason"].as_str().unwrap().contains(&format!("held by session {pid}")), "{stopped}");
        let shown = done(cluster, &["activity"]).await;
        assert!(shown.contains("lock orders") && !shown.contains("a secret"), "{shown}");
        refused(cluster, &["activity", "--cancel", &pid, "--force"], "terminate it instead").await;
        done(cluster, &["activity", "--terminate", &pid, "--force"]).await;
    };
    let writer = SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    tokio::join!(writer.rows("insert into orders values (1)", TIMEOUT), repairs).0.unwrap();
    assert!(event(cluster, leader, "writes_again").await["seconds"].as_f64() >= Some(2.0));
    refused(cluster, &["activity", "--terminate", &pid, "--force"], "nothing was changed").await;
    prints(cluster, "audit", "terminate").await;
}

async fn the_maintenance_window_does_a_pending_restart(cluster: &Cluster) {
    done(cluster, &["edit-config", "--pg", "max_connections=123", "--force"]).await;
    prints(cluster, "list", "max_connections").await;
    done(cluster, &["edit-config", "--set", "maintenance.schedule=0 * * * *", "--force"]).await;
    for node in &cluster.nodes {
        cluster.wait_answer(node, "show max_connections", "123", TIMEOUT).await.unwrap();
    }
}

/// In a pause, the daemon would not stop a second primary.
async fn after_a_power_loss_and_a_pause_the_former_leader_starts_as_a_standby(cluster: &Cluster) {
    let old = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert!(!old.log().contains("PAUSE"), "this must be the first pause");
    old.kill();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    cluster.patch_config(&json!({"pause": true})).await.unwrap();
    old.start().unwrap();
    cluster.wait_log(old, "PAUSE", TIMEOUT).await.unwrap();
    start_by_hand(cluster, old).await;
    assert_eq!(old.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    cluster.patch_config(&json!({"pause": null})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

async fn a_lost_primary_is_reported_with_its_cause(cluster: &Cluster) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    done(cluster, &["pause", "--wait"]).await;
    forget_events(cluster);
    leader.kill();
    let stopped = event(cluster, cluster.others(leader)[0], "no_writes").await;
    assert!(stopped["reason"].as_str().unwrap().contains("leader"), "{stopped}");
    cluster.patch_config_on(cluster.others(leader)[0], &json!({"pause": null})).await.unwrap();
    leader.start().unwrap();
}

async fn a_stopped_leader_starts_as_a_standby_and_its_promotion_is_reported(cluster: &Cluster) {
    let old = cluster.wait_healthy(TIMEOUT).await.unwrap();
    old.stop(TIMEOUT).await.unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    start_by_hand(cluster, old).await;
    assert_eq!(old.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    old.sql("select pg_promote()").await.unwrap();
    prints(cluster, "list", &format!("Postgres on {} takes writes without a daemon", old.name)).await;
}
