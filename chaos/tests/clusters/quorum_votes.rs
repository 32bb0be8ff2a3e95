//! A standby that cannot reach the store votes in a synchronous quorum. The new leader asks it
//! directly to leave the old leader.

use std::process::{Command, Stdio};
use std::time::Duration;

use matriarch_chaos::cluster::net::ETCD;
use matriarch_chaos::workload::verified::nothing_is_lost;
use matriarch_chaos::{Workload, until};
use matriarch_core::Reason;
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::common::sentences::{any_member, wait_sentence};
use crate::{LIKE_PATRONI, THREE};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The leader dies while one standby cannot reach the store. The other standby needs its vote. The
/// vote counts only after this standby has stopped replicating from the old leader.
#[tokio::test]
async fn a_voter_without_the_store_is_detached_by_the_new_leader() {
    let cluster = LIKE_PATRONI.lend_with(&json!({"synchronous_mode": "quorum"})).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (candidate, voter) = (replicas[0], replicas[1]);
    // This standby reaches the store through its own relay, which can be frozen.
    let way = std::net::SocketAddr::from((cluster.net().address(200), ETCD));
    let mut relay = Command::new(&cluster.tools.chaos);
    relay.arg("relay").arg(format!("{way}={}:{ETCD}", cluster.net().address(1))).stdout(Stdio::null());
    let mut relay = relay.spawn().unwrap();
    let file = std::fs::read(voter.file()).unwrap();
    voter.edit(&json!({"etcd3": {"hosts": [way.to_string()], "use_proxies": true}})).unwrap();
    voter.kill_coordinator();
    voter.start().unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    let named = until(TIMEOUT, "both standbys in the record", async || {
        let record = cluster.store.get(&cluster.key("sync")).await?;
        let both = |text: &str| replicas.iter().all(|replica| text.contains(&replica.name));
        Ok(record.filter(|record| both(&record.value) && record.value.contains("\"quorum\":1")))
    });
    cluster.explain(named.await).unwrap();
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(40)).await.unwrap();

    let key = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    // A new leader counts a vote only if its standby has left the last epoch (F78).
    for replica in &replicas {
        let follows = until(TIMEOUT, "a standby that reports the epoch of its leader", async || {
            let status = replica.get("/patroni").await?.json();
            Ok((status["patroni"]["replicates_from_epoch"] == json!(key.created)).then_some(()))
        });
        cluster.explain(follows.await).unwrap();
    }
    // Freeze the relay first. Otherwise this standby could take over while the leader is being killed.
    let frozen = i32::try_from(relay.id()).unwrap();
    matriarch_chaos::cluster::process::signal(frozen, Signal::STOP);
    leader.kill();
    let killed = Moment::now();
    // End the leader's lease first. If the standby's member key expired before it, the standby
    // would have no vote.
    cluster.store.revoke(key.lease).await.unwrap();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    println!("{} led {:?} after the leader was killed", next.name, Moment::now().since(killed));
    assert_eq!(next.name, candidate.name);
    wait_sentence(&cluster, voter, &Reason::AskedToDetach(any_member()), TIMEOUT).await.unwrap();
    matriarch_chaos::cluster::process::signal(frozen, Signal::CONT);
    cluster.explain(cluster.wait_streaming(voter, next, TIMEOUT).await).unwrap();
    leader.start().unwrap();
    cluster.explain(nothing_is_lost(&cluster, workload).await).unwrap();
    std::fs::write(voter.file(), file).unwrap();
    voter.kill_coordinator();
    voter.start().unwrap();
    relay.kill().unwrap();
    relay.wait().unwrap();
}

/// Soon after a switchover, the control file of a standby still has the old timeline. Only this standby has
/// the last commits, and its daemon restarts while there is no primary. It must not vote for the other one.
#[tokio::test]
async fn a_restarted_daemon_knows_the_timeline_of_its_standby() {
    let settings = json!({"postgresql": {"parameters": {"bgwriter_lru_maxpages": "0"}}});
    let cluster = THREE
        .lend_with(&settings)
        .await
        .unwrap()
        .without_clients("only one standby may have the last commit");
    let (behind, replicas) = cluster.roles().await.unwrap();
    let (leader, ahead) = (replicas[0], replicas[1]);
    behind.sql("create table kept (id int)").await.unwrap();
    cluster.switch_over(behind, &json!({"leader": behind.name, "candidate": leader.name})).await.unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    let timeline = leader.timeline().await.unwrap();
    // The daemon of the other standby knows the new timeline.
    let is_known =
        async || Ok((behind.get("/patroni?fresh").await?.json()["timeline"] == timeline).then_some(()));
    until(TIMEOUT, "the new timeline", is_known).await.unwrap();

    let sender = format!("select pid from pg_stat_replication where application_name = '{}'", behind.name);
    matriarch_chaos::cluster::process::signal(
        leader.cell(&sender).await.unwrap().parse().unwrap(),
        Signal::STOP,
    );
    leader.sql("insert into kept values (1)").await.unwrap();
    ahead.kill_coordinator();
    leader.kill();
    cluster.wait_answer(ahead, "select count(*) from pg_stat_wal_receiver", "0", TIMEOUT).await.unwrap();
    ahead.start().unwrap();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    assert_eq!(
        next.cell("select count(*) from kept").await.unwrap(),
        "1",
        "{} leads\n{}",
        next.name,
        cluster.report()
    );
}
