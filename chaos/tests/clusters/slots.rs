//! Replication slots. Members keep slots for each other, so that a new leader still has the WAL
//! that the others need.

use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, HaProgram, Spec, holds_for, until};
use serde_json::{Value, json};

use crate::THREE;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A replica has an inactive slot for every other member, and moves it forward with the leader's
/// slot (P258).
#[tokio::test]
async fn replicas_keep_slots_for_the_others_and_move_them_forward() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    leader.sql("create table moved (t text)").await.unwrap();
    leader.sql("insert into moved select repeat('x', 100) from generate_series(1, 20000)").await.unwrap();
    let reached = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    for replica in replicas {
        let moved = until(TIMEOUT, "both slots past what was written", async || {
            let sql = format!(
                "select slot_name from pg_replication_slots where not active and restart_lsn >= '{reached}' order by 1"
            );
            let mut names: Vec<String> =
                cluster.others(replica).into_iter().map(|node| node.name.clone()).collect();
            names.sort();
            Ok((replica.sql(&sql).await?.concat() == names).then_some(()))
        });
        cluster.explain(moved.await).unwrap();
    }
    leader.sql("drop table moved").await.unwrap();
}

/// A replica with `nofailover` has a slot for the replica that streams from it. The leader's slot
/// for that one is inactive, but still moves forward (P257, P258).
#[tokio::test]
async fn a_follower_of_a_replica_that_never_leads_streams_and_holds_no_wal_back() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (upstream, follower) = (replicas[0], replicas[1]);
    for (node, tags) in
        [(upstream, json!({"nofailover": true})), (follower, json!({"replicatefrom": upstream.name}))]
    {
        node.edit(&json!({"tags": tags})).unwrap();
        assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    }
    let slot = format!("from pg_replication_slots where slot_name = '{}'", follower.name);
    let streams = until(TIMEOUT, "the follower to stream from the replica through its slot", async || {
        Ok((upstream.sql(&format!("select active {slot}")).await?.concat() == ["t"]).then_some(()))
    });
    cluster.explain(streams.await).unwrap();
    leader.sql("create table moved (t text)").await.unwrap();
    leader.sql("insert into moved select repeat('x', 100) from generate_series(1, 20000)").await.unwrap();
    let reached = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    let moved = until(TIMEOUT, "the leader's unused slot past what was written", async || {
        let sql = format!("select not active and restart_lsn >= '{reached}' {slot}");
        Ok((leader.sql(&sql).await?.concat() == ["t"]).then_some(()))
    });
    cluster.explain(moved.await).unwrap();
}

/// Waits until a query returns `wanted` on this node.
async fn says(cluster: &Cluster, node: &ClusterNode, sql: &str, wanted: &str) {
    cluster.wait_answer(node, sql, wanted, TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn slots_are_made_copied_and_dropped() {
    let dcs = json!({
        "slots": {"backup": {"type": "physical"}, "elsewhere": {"type": "physical", "cluster_type": "standby"}},
        "postgresql": {"parameters": {
            "wal_level": "logical", "wal_keep_size": "16MB", "min_wal_size": "32MB", "hot_standby_feedback": "on"
        }},
    });
    let spec = Spec::like_patroni(3).dcs(&dcs).own("it needs slots and parameters from its start");
    let cluster = &Cluster::healthy(spec).await.unwrap();
    slots_that_are_of_no_use_are_made_anew(cluster).await;
    let dead = permanent_slots_are_everywhere_and_a_logical_one_outlives_its_leader(cluster).await;
    slots_without_an_owner_are_dropped_in_time(cluster, dead).await;
    let (leader, _) = cluster.roles().await.unwrap();
    if leader.program == HaProgram::Matriarch {
        a_slot_that_cannot_be_created_is_told(cluster, leader).await;
    }
}

/// A configured slot whose WAL was removed stays until an operator drops it (P267). A slot on a
/// replica that holds back vacuum without a consumer is recreated (P268).
async fn slots_that_are_of_no_use_are_made_anew(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let status = "select wal_status from pg_replication_slots where slot_name = 'backup'";
    says(cluster, leader, status, "reserved").await;
    let before = "select restart_lsn from pg_replication_slots where slot_name = 'backup'";
    let before = leader.cell(before).await.unwrap();
    leader.sql("create table filler (t text)").await.unwrap();
    let short = json!({"postgresql": {"parameters": {"max_slot_wal_keep_size": "1MB"}}});
    cluster.patch_config(&short).await.unwrap();
    says(cluster, leader, "show max_slot_wal_keep_size", "1MB").await;
    for _ in 0..3 {
        leader
            .sql("insert into filler select repeat('x', 100) from generate_series(1, 20000)")
            .await
            .unwrap();
        leader.sql("select pg_switch_wal()").await.unwrap();
        // The standbys' own slots have the same limit. A checkpoint could remove WAL that they have
        // not received.
        let end = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
        let received =
            format!("select count(*) from pg_replication_slots where active and restart_lsn >= '{end}'");
        says(cluster, leader, &received, "2").await;
        leader.checkpoint().await.unwrap();
    }
    // The node must not recreate the slot by itself, because this would hide the gap from its
    // consumer.
    let lost = "replication slot backup: Postgres has invalidated the slot";
    cluster.wait_log(leader, lost, TIMEOUT).await.unwrap();
    assert_eq!(leader.cell(status).await.unwrap(), "lost");
    leader.sql("select pg_drop_replication_slot('backup')").await.unwrap();
    let anew = format!(
        "select restart_lsn > '{before}' and wal_status <> 'lost' from pg_replication_slots where slot_name = 'backup'"
    );
    says(cluster, leader, &anew, "t").await;
    // After a switchover the old leader still has slots with the xmin of its former standbys.
    let body = json!({"leader": leader.name, "candidate": replicas[0].name});
    says(cluster, leader, "select count(*) from pg_replication_slots where active and xmin is not null", "2")
        .await;
    cluster.switch_over(leader, &body).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    says(cluster, leader, "select count(*) from pg_replication_slots where xmin is not null", "0").await;
    says(
        cluster,
        leader,
        "select count(*) from pg_replication_slots where slot_name in ('n1', 'n2', 'n3')",
        "2",
    )
    .await;
}

/// Permanent slots exist on every node, except those for a standby cluster (P262). After a failover
/// a logical slot returns only unconfirmed changes (P263). Standbys always send feedback (P264).
/// `status` has all slot positions (P025). A slot that its consumer has created survives too, until that drops it.
/// Returns the old leader, which stays dead.
async fn permanent_slots_are_everywhere_and_a_logical_one_outlives_its_leader(
    cluster: &Cluster,
) -> &ClusterNode {
    let parameters = json!({"hot_standby_feedback": "off", "max_slot_wal_keep_size": null});
    cluster.patch_config(&json!({"postgresql": {"parameters": parameters}})).await.unwrap();
    for node in &cluster.nodes {
        says(cluster, node, "show hot_standby_feedback", "off").await;
    }
    let changes = json!({"type": "logical", "database": "postgres", "plugin": "test_decoding"});
    cluster.patch_config(&json!({"slots": {"changes": changes}})).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let named = "select slot_name from pg_replication_slots where slot_name in ('backup', 'changes', 'elsewhere') order by 1";
    for node in &cluster.nodes {
        says(cluster, node, named, "backup,changes").await;
        says(cluster, node, "show hot_standby_feedback", "on").await;
    }
    leader.sql("create table told (id int)").await.unwrap();
    // Patroni does not copy it.
    let has_own = cluster.nodes.iter().all(|node| node.program == HaProgram::Matriarch);
    let own = "select count(*) from pg_replication_slots where slot_name = 'own'";
    if has_own {
        leader.sql("select pg_create_logical_replication_slot('own', 'test_decoding')").await.unwrap();
        for replica in &replicas {
            says(cluster, replica, own, "1").await;
        }
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
    leader.sql("insert into told values (1)").await.unwrap();
    let take = "select data from pg_logical_slot_get_changes('changes', null, null) where data like 'table%'";
    let first = leader.sql(take).await.unwrap().concat();
    assert_eq!(first, ["table public.told: INSERT: id[integer]:1"]);
    let confirmed = leader
        .cell("select confirmed_flush_lsn from pg_replication_slots where slot_name = 'changes'")
        .await
        .unwrap();
    let moved = format!(
        "select confirmed_flush_lsn >= '{confirmed}' from pg_replication_slots where slot_name = 'changes'"
    );
    for replica in &replicas {
        says(cluster, replica, &moved, "t").await;
    }
    // Postgres logs the consumer on the leader. Only Patroni lets it log each advance of a copy too.
    for node in cluster.nodes.iter().filter(|node| node.program == HaProgram::Matriarch) {
        let log = std::fs::read_to_string(node.postgres_log()).unwrap();
        assert_eq!(log.contains("starting logical decoding"), node.name == leader.name, "{log}");
    }
    let complete = until(TIMEOUT, "all slots in the status", async || {
        let status =
            cluster.store.get(&cluster.key("status")).await?.map(|key| key.value).unwrap_or_default();
        let status: Value = serde_json::from_str(&status)?;
        let has = |slot: &&str| status["slots"].get(*slot).is_some();
        let all = ["backup", "changes", "n1", "n2", "n3"].iter().all(has);
        anyhow::ensure!(all && status["retain_slots"] == json!(["n1", "n2", "n3"]), "{status}");
        Ok(Some(()))
    });
    cluster.explain(complete.await).unwrap();
    leader.sql("insert into told values (2)").await.unwrap();
    let written = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    for replica in &replicas {
        says(cluster, replica, &format!("select pg_last_wal_replay_lsn() >= '{written}'"), "t").await;
    }
    // The replicas have left the sync record for their restarts.
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.kill();
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    assert_eq!(next.sql(take).await.unwrap().concat(), ["table public.told: INSERT: id[integer]:2"]);
    if has_own {
        assert_eq!(next.sql(&take.replace("'changes'", "'own'")).await.unwrap().len(), 2);
        let other = replicas.iter().find(|node| node.name != next.name).unwrap();
        let confirmed = "select confirmed_flush_lsn from pg_replication_slots where slot_name = 'own'";
        says(cluster, other, confirmed, &next.cell(confirmed).await.unwrap()).await;
        next.sql("select pg_drop_replication_slot('own')").await.unwrap();
        says(cluster, other, own, "0").await;
    }
    leader
}

/// The slot of a lost member is kept for `member_slots_ttl` and then dropped on every node (P259),
/// with 0 immediately (P260). None is dropped in pause, and that of a user stays (P266).
async fn slots_without_an_owner_are_dropped_in_time(cluster: &Cluster, gone: &ClusterNode) {
    cluster.patch_config(&json!({"slots": null})).await.unwrap();
    let (leader, others) = cluster.roles().await.unwrap();
    let stays = others.into_iter().find(|node| node.name != gone.name).unwrap();
    let make = |name: &str| format!("select pg_create_physical_replication_slot('{name}')");
    let of = |name: &str| format!("select count(*) from pg_replication_slots where slot_name = '{name}'");
    for node in [leader, stays] {
        node.sql(&make("theirs")).await.unwrap();
    }
    let kept = until(TIMEOUT, "the member's record to be gone", async || {
        let members = cluster.store.keys(&cluster.key("members/")).await?;
        Ok((members.len() == 2).then_some(()))
    });
    cluster.explain(kept.await).unwrap();
    for node in [leader, stays] {
        assert_eq!(node.cell(&of(&gone.name)).await.unwrap(), "1", "its slot went with it");
    }
    cluster.patch_config(&json!({"member_slots_ttl": "10s"})).await.unwrap();
    for node in [leader, stays] {
        says(cluster, node, &of(&gone.name), "0").await;
    }
    cluster.patch_config(&json!({"pause": true, "member_slots_ttl": 0})).await.unwrap();
    let old = format!("select slot_name from pg_replication_slots where slot_name = '{}'", leader.name);
    let told = until(TIMEOUT, "the pause to be known", async || {
        Ok((stays.get("/patroni").await?.json()["pause"] == true).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    let kept = holds_for(Duration::from_secs(3), "the slot stays in a pause", async || {
        Ok(stays.cell(&of(&leader.name)).await? == "1")
    });
    cluster.explain(kept.await).unwrap();
    assert_eq!(stays.cell(&old).await.unwrap(), leader.name);
    cluster.patch_config(&json!({"pause": null})).await.unwrap();
    // With `member_slots_ttl: 0` a replica has slots only for members that stream from it.
    says(cluster, stays, &of(&leader.name), "0").await;
    says(cluster, leader, &of(&stays.name), "1").await;
    stays.kill();
    says(cluster, leader, &of(&stays.name), "0").await;
    assert_eq!(leader.cell(&of("theirs")).await.unwrap(), "1");
}

/// Postgres refuses to create slots, because there are too many, or because the database does not
/// exist. `why` names each slot with its cause.
async fn a_slot_that_cannot_be_created_is_told(cluster: &Cluster, leader: &ClusterNode) {
    let drop_all = "select pg_drop_replication_slot(slot_name) from pg_replication_slots";
    let dropped =
        until(TIMEOUT, "no slots", async || Ok(leader.sql(drop_all).await?.is_empty().then_some(())));
    cluster.explain(dropped.await).unwrap();
    assert_eq!(leader.cell("show max_replication_slots").await.unwrap(), "10");
    let mut slots = json!({"decoded": {"type": "logical", "database": "nowhere", "plugin": "pgoutput"}});
    for number in 1..=11 {
        slots[format!("p{number:02}")] = json!({"type": "physical"});
    }
    cluster.patch_config(&json!({"slots": slots})).await.unwrap();
    let told = async || anyhow::Ok(leader.get("/why").await?.json()["retrying"].to_string());
    let named = until(2 * TIMEOUT, "both slots with their causes", async || {
        let told = told().await?;
        let both = told.contains("create the replication slot p11")
            && told.contains("all replication slots are in use")
            && told.contains("create the replication slot decoded")
            && told.contains("database \\\"nowhere\\\" does not exist");
        Ok(both.then_some(()))
    });
    cluster.explain(named.await).unwrap();
}
