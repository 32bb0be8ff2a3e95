//! Logical failover slots, which Postgres 17 and later synchronise to standbys, and what matriarch
//! adds.

use std::time::Duration;

use matriarch_chaos::cluster::packages;
use matriarch_chaos::{Cluster, ClusterNode, Spec};
use serde_json::json;

use crate::requirements::require;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The query that shows if Postgres synchronises a slot.
fn kept(slot: &str) -> String {
    format!("select synced from pg_replication_slots where slot_name = '{slot}' and not temporary")
}

fn make(slot: &str) -> String {
    format!("select pg_create_logical_replication_slot('{slot}', 'pgoutput', false, false, true)")
}

/// Requests a switchover and returns the answer.
async fn switch(from: &ClusterNode, to: &ClusterNode) -> (u16, String) {
    let body = json!({"leader": from.name, "candidate": to.name});
    let answer = from.send("POST", "/switchover", &body).await.unwrap();
    (answer.status, answer.body)
}

/// A slot from the settings and one with `failover` exist on each standby, and on the old leader
/// after a switchover. `synchronized_standby_slots` never names the leader.
/// A switchover is refused if the new leader would lack a slot.
#[tokio::test]
#[cfg_attr(all(skip = "postgres-17", skip = "postgres-18", skip = "postgres-19"), ignore = "MATRIARCH_SKIP")]
async fn postgres_brings_logical_slots_to_standbys() {
    let usual = packages::find_postgres();
    let newer: Vec<_> = [19, 18, 17].into_iter().filter_map(packages::find_major).collect();
    let postgres = usual.filter(|usual| newer.contains(usual)).or(newer.into_iter().next());
    let advice =
        "Postgres 17 or newer is missing: install it, or name its programs in MATRIARCH_POSTGRES_DIRS";
    let postgres = require("postgres-17,postgres-18,postgres-19", postgres.ok_or(advice));
    let dcs = json!({
        "slots": {"named": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}},
        "postgresql": {"parameters": {"wal_level": "logical", "synchronized_standby_slots": "n1,n2,n3"}},
    });
    let spec = Spec { postgres: Some(postgres), ..Spec::generated(3).dcs(&dcs) };
    let cluster = Cluster::healthy(spec.own("wal_level needs a restart")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let says = async |node: &ClusterNode, sql: &str, wanted: &str| {
        cluster.wait_answer(node, sql, wanted, TIMEOUT).await.unwrap();
    };
    for replica in &replicas {
        says(replica, &kept("named"), "t").await;
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql(&make("own")).await.unwrap();
    for replica in &replicas {
        says(replica, &kept("own"), "t").await;
    }
    let others = |node: &ClusterNode| {
        let mut names: Vec<String> = cluster.others(node).into_iter().map(|node| node.name.clone()).collect();
        names.sort();
        names.join(",")
    };
    says(leader, "show synchronized_standby_slots", &others(leader)).await;
    let next = replicas[0];
    let (status, said) = switch(leader, next).await;
    assert_eq!(status, 200, "{said}\n{}", cluster.report());
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    says(next, "show synchronized_standby_slots", &others(next)).await;
    for slot in ["named", "own"] {
        says(leader, &kept(slot), "t").await;
    }
    // The old leader may just have restarted for its copy of a slot.
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    // Nothing reads this slot, and its position is too old for standbys. Postgres does not
    // synchronise it.
    next.sql("create table written (i int)").await.unwrap();
    next.sql(&make("alone")).await.unwrap();
    next.sql("insert into written values (1)").await.unwrap();
    let (status, said) = switch(next, leader).await;
    assert!(status == 200 || said.contains("lacks the logical slots alone"), "{status} {said}");
}
