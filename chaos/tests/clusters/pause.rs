//! Maintenance mode (pause): the cluster takes no automatic actions, but still obeys the operator.

use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, holds_for, until};
use matriarch_dcs::Moment;
use serde_json::{Value, json};

use crate::THREE;
use crate::fencer::wait_armed;
use crate::succession::stay_standbys;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Pauses the cluster and waits until every member has confirmed it in the store.
async fn pause(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.patch_config(&json!({"pause": true})).await?;
    wait_pause(cluster, true).await
}

/// Ends the pause and waits for every member. Otherwise the next test could see old member keys.
async fn resume(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.patch_config(&json!({"pause": null})).await?;
    wait_pause(cluster, false).await
}

/// Waits until every member key shows that the member is paused, or that it is not.
pub async fn wait_pause(cluster: &Cluster, paused: bool) -> anyhow::Result<()> {
    let told = until(TIMEOUT, "every member to report the new pause setting", async || {
        let members = cluster.store.keys(&cluster.key("members/")).await?;
        let heed = members.iter().filter(|member| {
            serde_json::from_str::<Value>(&member.value)
                .is_ok_and(|value| (value.get("pause") == Some(&json!(true))) == paused)
        });
        Ok((heed.count() == cluster.nodes.len()).then_some(()))
    });
    cluster.explain(told.await)
}

/// Each member publishes the pause and its end (P016). A scheduled restart whose time passed during it is not run
/// later (P098, P223). The other rules of a pause are checked while that time passes.
#[tokio::test]
async fn a_pause_obeys_the_operator_and_drops_a_restart_that_it_outlasts() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (replica, postmaster) = (replicas[0], replicas[0].postmaster());
    let at = "select to_char(now() at time zone 'utc' + interval '15 s', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"')";
    let body = json!({"schedule": replica.cell(at).await.unwrap()});
    assert_eq!(replica.send("POST", "/restart", &body).await.unwrap().status, 202);
    let scheduled = Moment::now();
    pause(&cluster).await.unwrap();

    in_pause_a_dead_primary_stays_dead(&cluster).await;
    in_pause_a_restart_starts_a_crashed_primary(&cluster, leader).await;
    in_pause_only_a_named_candidate_takes_over(&cluster, replicas[1]).await;
    in_pause_a_daemon_that_stops_leaves_postgres_running(&cluster).await;

    // A restart that is late by up to 5 s is still run.
    let past = async || Ok((Moment::now().since(scheduled) > Duration::from_secs(22)).then_some(()));
    until(TIMEOUT, "the time of the restart to pass", past).await.unwrap();
    resume(&cluster).await.unwrap();
    cluster.wait_log(replica, "s ago, while the cluster was paused", TIMEOUT).await.unwrap();
    assert_eq!(replica.postmaster(), postmaster);
    assert_eq!(replica.send("DELETE", "/restart", &json!({})).await.unwrap().status, 404);
}

/// In pause a crashed Postgres is not restarted and no replica is promoted (P223).
async fn in_pause_a_dead_primary_stays_dead(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    leader.kill_postmaster();
    let ended = until(TIMEOUT, "its end", async || Ok(leader.postmaster().is_none().then_some(())));
    ended.await.unwrap();
    let span = cluster.ttl() + Duration::from_secs(3);
    let stays_dead = holds_for(span, "no daemon starts it", async || Ok(leader.postmaster().is_none()));
    cluster.explain(tokio::try_join!(stays_dead, stay_standbys(&replicas, span))).unwrap();
}

/// In pause an operator's restart starts a crashed primary, and it leads again (P223).
async fn in_pause_a_restart_starts_a_crashed_primary(cluster: &Cluster, leader: &ClusterNode) {
    let released = until(TIMEOUT, "the lease to be given back", async || {
        Ok(cluster.store.get(&cluster.key("leader")).await?.is_none().then_some(()))
    });
    cluster.explain(released.await).unwrap();
    let told = until(TIMEOUT, "the node to say what would start its server", async || {
        Ok(leader.get("/why").await?.body.contains("matriarchctl restart").then_some(()))
    });
    cluster.explain(told.await).unwrap();
    let answer = leader.send("POST", "/restart", &json!({})).await.unwrap();
    assert_eq!(
        (answer.status, answer.body.as_str()),
        (200, "restarted successfully"),
        "{}",
        cluster.report()
    );
    let obstacle = leader.log().lines().rfind(|line| line.contains("because")).map(str::to_owned);
    assert!(!leader.data().join("standby.signal").exists(), "it was started as a standby: {obstacle:?}");
    // It starts once more, to let clients in.
    cluster.wait_answer(leader, "select pg_is_in_recovery()", "f", TIMEOUT).await.unwrap();
    assert_eq!(cluster.wait_leader(&[], TIMEOUT).await.unwrap().name, leader.name);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// In pause a switchover needs a candidate (P224). Without one it is refused (P087).
async fn in_pause_only_a_named_candidate_takes_over(cluster: &Cluster, candidate: &ClusterNode) {
    let (leader, _) = cluster.roles().await.unwrap();
    let answer = leader.send("POST", "/switchover", &json!({"leader": leader.name})).await.unwrap();
    let text = "Switchover is possible only to a specific candidate in a paused state";
    assert_eq!((answer.status, answer.body.as_str()), (400, text));
    let body = json!({"leader": leader.name, "candidate": candidate.name});
    cluster.switch_over(leader, &body).await.unwrap();
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    assert_eq!(next.name, candidate.name);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// `/cluster` shows the pause (P076). If a daemon stops, its Postgres keeps running. The daemon continues with it
/// after a restart (P223).
async fn in_pause_a_daemon_that_stops_leaves_postgres_running(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    assert_eq!(leader.get("/cluster").await.unwrap().json()["pause"], true);
    let postmaster = leader.postmaster().unwrap();
    leader.stop(TIMEOUT).await.unwrap();
    assert_eq!(leader.postmaster(), Some(postmaster));
    leader.sql("create table paused (id int); drop table paused").await.unwrap();
    leader.start().unwrap();
    let back = cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    assert_eq!(back.name, leader.name);
    assert_eq!(leader.postmaster(), Some(postmaster));
}

/// The store is away during a pause, for example for maintenance. A restarted daemon must leave its
/// Postgres running.
#[tokio::test]
async fn in_pause_a_daemon_that_starts_without_the_store_leaves_postgres_running() {
    let cluster = crate::LIKE_PATRONI.lend().await.unwrap();
    pause(&cluster).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let postmaster = leader.postmaster().unwrap();
    // Wait until the fencer is disarmed. This is a little later than the leader's member key shows
    // the pause.
    wait_armed(&cluster, leader, false).await;
    cluster.store.freeze().unwrap();
    leader.kill_coordinator();
    leader.start().unwrap();
    let started = Moment::now();
    let past = async || Ok((Moment::now().since(started) > cluster.ttl() * 2).then_some(()));
    until(TIMEOUT, "the end of every deadline", past).await.unwrap();
    assert_eq!(leader.postmaster(), Some(postmaster), "{}", cluster.report());
    cluster.store.thaw();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    assert_eq!(leader.postmaster(), Some(postmaster), "{}", cluster.report());
    resume(&cluster).await.unwrap();
}
