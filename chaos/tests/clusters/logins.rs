//! The daemon cannot log in to Postgres, for example because of a wrong password. Clients must
//! still be served.

use std::time::Duration;

use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::workload::verified::{CommitSafety, nothing_is_lost, under_writes};
use matriarch_chaos::{Cluster, ClusterNode, holds_for, until};
use serde_json::json;

use crate::LIKE_PATRONI;
use crate::data_dir_copies::like_patroni_cached;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The daemon's words for a refused login.
const REFUSED: &str = "does not let matriarch in";

/// Every connection needs a password, also from the server's own host. The user for rewinds has no access.
#[tokio::test]
async fn members_go_on_although_their_logins_are_refused() {
    let rules = [
        "host all rewinder all reject",
        "host all all all scram-sha-256",
        "host replication all all scram-sha-256",
    ];
    // A killed daemon must be back before its lease expires, so the `ttl` is long.
    let spec =
        like_patroni_cached(2).dcs(&json!({"ttl": 20})).local(&json!({"postgresql": {"pg_hba": rules}}));
    let cluster = Cluster::healthy(spec.own("its files have other access rules")).await.unwrap();
    a_daemon_that_cannot_log_in_leaves_the_primary_alone(&cluster).await;
    // After this, the leader has a new daemon, which has not told of a refusal yet.
    a_member_that_others_let_in_for_replication_only_comes_back(&cluster).await;
    a_refused_login_costs_no_writes(&cluster).await;
}

/// Sets the superuser password that the daemon of each node uses.
async fn known(cluster: &Cluster, password: &str) -> anyhow::Result<()> {
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"authentication": {"superuser": {"password": password}}}}))?;
        node.send("POST", "/reload", &json!({})).await?;
    }
    Ok(())
}

/// Checks that the same server leads with the same leader key for this time.
async fn goes_on(cluster: &Cluster, leader: &ClusterNode, span: Duration) -> anyhow::Result<()> {
    let epoch = async || {
        let key = cluster.store.get(&cluster.key("leader")).await?;
        anyhow::Ok((leader.postmaster(), key.map(|key| (key.value, key.created))))
    };
    let before = epoch().await?;
    tokio::time::sleep(span).await;
    anyhow::ensure!(epoch().await? == before, "another epoch\n{}", cluster.report());
    cluster.wait_leader(&[], TIMEOUT).await?;
    Ok(())
}

/// The daemon has a wrong password and its session is closed. The primary continues, and the log
/// says what to do. A reload with the right password repairs it.
async fn a_refused_login_costs_no_writes(cluster: &Cluster) {
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let workload = under_writes(cluster, CommitSafety::Wait).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let refusals = || leader.log().matches(REFUSED).count();
    let before = refusals();
    known(cluster, "another").await.unwrap();
    let own =
        "select count(pg_terminate_backend(pid)) from pg_stat_activity where application_name = 'matriarch'";
    // There may be no session any more, if the daemon has already lost it.
    leader.cell(own).await.unwrap();
    cluster.explain(goes_on(cluster, leader, 2 * cluster.ttl()).await).unwrap();
    assert!(refusals() > before, "{}", cluster.report());
    known(cluster, SUPERUSER_PASSWORD).await.unwrap();
    let back =
        until(TIMEOUT, "the daemon's session", async || Ok((leader.cell(own).await? != "0").then_some(())));
    cluster.explain(back.await).unwrap();
    cluster.explain(nothing_is_lost(cluster, workload).await).unwrap();
}

/// A daemon with a wrong password starts next to a running primary. It continues as leader, and
/// HAProxy still sends clients there. This also holds if the leader key is deleted.
async fn a_daemon_that_cannot_log_in_leaves_the_primary_alone(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    let postmaster = leader.postmaster();
    leader.edit(&json!({"postgresql": {"authentication": {"superuser": {"password": "another"}}}})).unwrap();
    leader.kill_coordinator();
    leader.start().unwrap();
    let stays =
        holds_for(cluster.ttl() * 3 / 2, "the same server", async || Ok(leader.postmaster() == postmaster));
    cluster.explain(stays.await).unwrap();
    leader.sql("select 1").await.unwrap();
    let serves =
        until(TIMEOUT, "the primary", async || Ok((leader.code("/primary").await == 200).then_some(())));
    cluster.explain(serves.await).unwrap();
    cluster.store.delete(&cluster.key("leader")).await.unwrap();
    let again = until(TIMEOUT, "the leader key again", async || {
        let key = cluster.store.get(&cluster.key("leader")).await?;
        let writes = leader.get("/primary").await?.status == 200;
        Ok(key.filter(|key| writes && key.value == leader.name).map(drop))
    });
    cluster.explain(again.await).unwrap();
    assert!(leader.log().contains(REFUSED), "{}", cluster.report());
    leader
        .edit(&json!({"postgresql": {"authentication": {"superuser": {"password": SUPERUSER_PASSWORD}}}}))
        .unwrap();
    leader.send("POST", "/reload", &json!({})).await.unwrap();
    let healthy = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!((&healthy.name, healthy.postmaster()), (&leader.name, postmaster));
}

/// Shared memory of a running replica is deleted, as systemd does with `RemoveIPC=yes` when the
/// user logs out. The server then accepts no sessions. Its error is logged and the replica is
/// restarted.
#[tokio::test]
async fn a_replica_without_its_shared_memory_is_started_again() {
    let cluster = LIKE_PATRONI.lend().await.unwrap().without_clients("the daemon waits for a minute");
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    let postmaster = replica.postmaster().unwrap();
    replica.kill_coordinator();
    for segment in matriarch_chaos::cluster::shared_memory::of(&replica.dir) {
        std::fs::remove_file(segment).unwrap();
    }
    replica.start().unwrap();
    let back = until(2 * TIMEOUT, "another postmaster", async || {
        Ok(replica.postmaster().filter(|pid| *pid != postmaster))
    });
    cluster.explain(back.await).unwrap();
    cluster.wait_log(replica, "could not open shared memory segment", TIMEOUT).await.unwrap();
    cluster.wait_streaming(replica, leader, TIMEOUT).await.unwrap();
}

/// Members accept each other only for replication. The old leader compares its timeline with the
/// history in the store instead of asking the new leader, and rejoins. With Patroni it just
/// follows.
async fn a_member_that_others_let_in_for_replication_only_comes_back(cluster: &Cluster) {
    for _ in 0..2 {
        let (leader, replicas) = cluster.roles().await.unwrap();
        let told = || leader.log().matches("is taken from the store").count();
        let before = told();
        assert_eq!(leader.stop(TIMEOUT).await.unwrap(), Some(0));
        let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
        assert_eq!(next.name, replicas[0].name);
        leader.start().unwrap();
        cluster.wait_streaming(leader, next, TIMEOUT).await.unwrap();
        let is_told = async || Ok((told() > before).then_some(()));
        cluster.explain(until(TIMEOUT, "the history from the store", is_told).await).unwrap();
    }
}
