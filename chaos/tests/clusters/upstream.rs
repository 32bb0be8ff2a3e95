//! Which server a replica streams from, and how a synchronous standby leaves.

use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, until};
use matriarch_core::Reason;
use serde_json::{Value, json};

use crate::THREE;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn tag(node: &ClusterNode, tags: &Value) {
    node.edit(&json!({"tags": tags})).unwrap();
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
}

/// Waits until a query returns `wanted` on this node.
async fn says(cluster: &Cluster, node: &ClusterNode, sql: &str, wanted: &str) {
    cluster.wait_answer(node, sql, wanted, TIMEOUT).await.unwrap();
}

/// A replica with the tag `replicatefrom` streams from that member, or from the leader while that
/// member is down (P239). A replica with `nostream` does not stream and has no slot (P240).
#[tokio::test]
async fn a_replica_follows_the_member_in_its_tags() {
    let cluster = THREE.lend_with(&json!({"member_slots_ttl": "5s"})).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (upstream, follower) = (replicas[0], replicas[1]);
    tag(follower, &json!({"replicatefrom": upstream.name})).await;
    cluster.wait_streaming(follower, upstream, TIMEOUT).await.unwrap();
    upstream.kill();
    cluster.wait_streaming(follower, leader, TIMEOUT).await.unwrap();
    upstream.start().unwrap();
    cluster.wait_streaming(follower, upstream, TIMEOUT).await.unwrap();
    tag(follower, &json!({"replicatefrom": null, "nostream": true})).await;
    let slot = format!("select count(*) from pg_replication_slots where slot_name = '{}'", follower.name);
    says(&cluster, follower, "show primary_conninfo", "").await;
    says(&cluster, follower, "select count(*) from pg_stat_wal_receiver", "0").await;
    for node in [leader, upstream] {
        says(&cluster, node, &slot, "0").await;
    }
    tag(follower, &json!({"nostream": null})).await;
    cluster.wait_streaming(follower, leader, TIMEOUT).await.unwrap();
    says(&cluster, leader, &slot, "1").await;
}

/// If a replica has lower settings than the primary, Postgres 14 and later pause replay. The
/// replica is then restarted with the cluster's settings (P241).
pub async fn a_replica_with_too_small_settings_is_restarted(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let more = json!({"postgresql": {"parameters": {"max_connections": 177}}});
    cluster.patch_config(&more).await.unwrap();
    let pending = until(TIMEOUT, "both to wait for a restart", async || {
        let of = async |node: &ClusterNode| node.get("/patroni").await.map(|answer| answer.json());
        let (one, other) = (of(leader).await?, of(replicas[0]).await?);
        Ok((one["pending_restart"] == true && other["pending_restart"] == true).then_some(()))
    });
    cluster.explain(pending.await).unwrap();
    let answer = leader.send("POST", "/restart", &json!({})).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert_eq!(leader.cell("show max_connections").await.unwrap(), "177");
    leader.sql("create table after (id int)").await.unwrap();
    says(cluster, replicas[0], "show max_connections", "177").await;
    says(cluster, replicas[0], "select count(*) from pg_class where relname = 'after'", "1").await;
    cluster.wait_log(replicas[0], &Reason::SettingsTooLow.to_string(), TIMEOUT).await.unwrap();
}

/// Before a synchronous standby restarts, it publishes the tag `nosync`. It waits until the leader
/// has chosen another synchronous standby (P253).
#[tokio::test]
async fn a_synchronous_standby_is_released_before_it_restarts() {
    // If it is not released within two `loop_wait`, it restarts anyway. So `loop_wait` is long
    // here.
    let dcs = json!({"synchronous_mode": true, "ttl": 30, "loop_wait": 10});
    let cluster = THREE.lend_with(&dcs).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let named = until(TIMEOUT, "a synchronous standby", async || {
        let names = leader.cell("show synchronous_standby_names").await?;
        let record = cluster.store.get(&cluster.key("sync")).await?;
        let record: Value = record.map_or(Ok(Value::Null), |key| serde_json::from_str(&key.value))?;
        let same = !names.is_empty() && record["sync_standby"] == names.as_str();
        Ok(same.then_some(names))
    });
    let before = cluster.explain(named.await).unwrap();
    let standby = *replicas.iter().find(|node| node.name == before).unwrap();
    let from = cluster.store.revision().await.unwrap();
    let answer = standby.send("POST", "/restart", &json!({})).await.unwrap();
    assert_eq!((answer.status, answer.body.as_str()), (200, "restarted successfully"));
    let told = async |name: &str| -> Vec<(u64, Value)> {
        let values = cluster.store.values_since(&cluster.key(name), from).await.unwrap();
        let read = |key: matriarch_chaos::cluster::store::StoredKey| {
            Some((key.modified, serde_json::from_str(&key.value).ok()?))
        };
        values.into_iter().flatten().filter_map(read).collect()
    };
    let member = told(&format!("members/{before}")).await;
    let asked = member.iter().find(|(_, record)| record["tags"]["nosync"] == true);
    let asked = asked.unwrap_or_else(|| panic!("it never said so: {member:?}")).0;
    let restarting = member.iter().find(|(_, record)| record["state"] == "restarting");
    let sync = told("sync").await;
    let released = sync.iter().find(|(_, record)| !record["sync_standby"].to_string().contains(&before));
    assert!(
        sync.iter().all(|(_, record)| !record["sync_standby"].is_null()),
        "no standby could lead: {sync:?}"
    );
    let released = released.unwrap_or_else(|| panic!("it was never released: {sync:?}")).0;
    assert!(asked < released, "asked at {asked}, released at {released}");
    if let Some((restarting, _)) = restarting {
        assert!(released < *restarting, "released at {released}, gone at {restarting}");
    }
    let back = until(TIMEOUT, "the tag to be gone again", async || {
        let key = cluster.store.get(&cluster.key(&format!("members/{before}"))).await?;
        Ok(key.is_some_and(|key| !key.value.contains("nosync")).then_some(()))
    });
    cluster.explain(back.await).unwrap();
}
