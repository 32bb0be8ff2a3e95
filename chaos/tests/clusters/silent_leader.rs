//! With synchronous replication, a standby replaces a leader whose host is gone before its lease
//! ends (`failure_timeout`).

use std::time::Duration;

use matriarch_chaos::cluster::hosts::netns;
use matriarch_chaos::cluster::pgbouncer::{self, PgBouncer};
use matriarch_chaos::cluster::spec::merge;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::fault::{
    self, Fault, FaultRepair, FaultTarget, FaultedCluster, InjectedFault, Partition, ScheduledFault,
    partition,
};
use matriarch_chaos::workload::verified::{CommitSafety, nothing_is_lost, under_writes};
use matriarch_chaos::{BorrowedCluster, Cluster, ClusterNode, StandingCluster, until};
use matriarch_core::Reason;
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::sentences::{POOL_ROUTED, any_member, has_demotion, has_sentence};
use crate::pgbouncer::{configure, wait_for_server};
use crate::requirements::require;
use crate::ttl_change::change_ttl;
use crate::{IN_NAMESPACES, LIKE_PATRONI, THREE};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A lease that is much longer than the failover.
fn settings() -> Value {
    json!({"synchronous_mode": "quorum", "ttl": 30, "loop_wait": 10, "retry_timeout": 10})
}

/// Borrows three nodes and waits until both standbys can confirm commits.
async fn start(kind: &'static StandingCluster) -> anyhow::Result<BorrowedCluster> {
    start_with(kind, &json!({})).await
}

/// The same with other times.
async fn start_with(kind: &'static StandingCluster, times: &Value) -> anyhow::Result<BorrowedCluster> {
    let mut settings = settings();
    merge(&mut settings, times);
    let cluster = kind.lend_with(&settings).await?;
    change_ttl(&cluster, cluster.ttl().as_secs()).await?;
    let ready = until(TIMEOUT, "both standbys in the record", async || {
        let record = cluster.store.get(&cluster.key("sync")).await?;
        Ok(record.filter(|record| record.value.contains("\"quorum\":1")))
    });
    cluster.explain(ready.await)?;
    Ok(cluster)
}

#[tokio::test]
async fn writes_are_back_long_before_the_lease_of_a_dead_host_ends() {
    let cluster = start(&THREE).await.unwrap();
    let workload = under_writes(&cluster, CommitSafety::Wait).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let killed = Moment::now();
    leader.kill();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    cluster.explain(workload.wait_acks_after(Moment::now(), TIMEOUT).await).unwrap();
    let outage = Moment::now().since(killed);
    println!(
        "writes were back {outage:?} after the host of the leader died; longest gap {:?}",
        workload.outage_since(killed)
    );
    assert!(outage < cluster.ttl() / 2, "the lease decided: {outage:?}\n{}", cluster.report());
    leader.start().unwrap();
    cluster.explain(cluster.wait_streaming(leader, next, TIMEOUT).await).unwrap();
    cluster.explain(nothing_is_lost(&cluster, workload).await).unwrap();
}

/// The kernel of the host still accepts connections, so the leader is only slow.
#[tokio::test]
async fn a_frozen_daemon_with_open_ports_is_not_replaced() {
    let cluster = start(&LIKE_PATRONI).await.unwrap();
    let workload = under_writes(&cluster, CommitSafety::Wait).await.unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    let before = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    leader.signal(Signal::STOP);
    let postmaster = leader.postmaster().unwrap();
    matriarch_chaos::cluster::process::signal(postmaster, Signal::STOP);
    tokio::time::sleep(Duration::from_secs(3)).await;
    matriarch_chaos::cluster::process::signal(postmaster, Signal::CONT);
    leader.signal(Signal::CONT);
    cluster.explain(workload.wait_acks_after(Moment::now(), TIMEOUT).await).unwrap();
    let after = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    assert_eq!((after.value, after.created), (before.value, before.created), "{}", cluster.report());
    for standby in standbys {
        assert!(!has_sentence(&standby.log(), &Reason::LeaderSilent(any_member())), "{}", standby.log());
    }
    cluster.explain(nothing_is_lost(&cluster, workload).await).unwrap();
}

/// F132: commits of this leader wait for no standby, and it cannot tell them. It must not go on until
/// its lease ends, because they could replace it.
#[tokio::test]
async fn a_leader_without_the_store_stops_if_its_standby_names_are_changed() {
    let cluster = start(&LIKE_PATRONI).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    cluster.store.freeze().unwrap();
    leader.sql("alter system set synchronous_standby_names = ''").await.unwrap();
    leader.sql("select pg_reload_conf()").await.unwrap();
    let changed = Moment::now();
    cluster.wait_log(leader, &Reason::StandbyNamesChanged.to_string(), TIMEOUT).await.unwrap();
    let stopped = until(TIMEOUT, "the end of the primary", async || {
        Ok(leader
            .cell("select pg_is_in_recovery()")
            .await
            .ok()
            .is_none_or(|standby| standby == "t")
            .then_some(()))
    });
    cluster.explain(stopped.await).unwrap();
    let took = Moment::now().since(changed);
    println!("it stopped after {took:?}");
    assert!(took < cluster.ttl() / 2, "the lease decided: {took:?}\n{}", cluster.report());
    cluster.store.thaw();
    let is_reset = until(TIMEOUT * 2, "a server that takes the setting back", async || {
        leader.sql("alter system reset synchronous_standby_names").await?;
        leader.sql("select pg_reload_conf()").await.map(Some)
    });
    cluster.explain(is_reset.await).unwrap();
}

/// Waits until `/primary` answers with this status.
async fn answers(cluster: &Cluster, leader: &ClusterNode, code: u16) {
    let what = format!("{code} on /primary");
    let answered = until(TIMEOUT, &what, async || Ok((leader.code("/primary").await == code).then_some(())));
    cluster.explain(answered.await).unwrap();
}

/// The lease is long, so no renewal fails before the test ends. The lost standbys alone change nothing.
#[tokio::test]
async fn a_leader_that_reaches_no_member_and_no_store_answers_503_before_a_renewal_fails() {
    let long = json!({"ttl": 600, "retry_timeout": 200});
    let cluster = start_with(&LIKE_PATRONI, &long)
        .await
        .unwrap()
        .without_clients("the lost standbys alone change nothing");
    let (leader, standbys) = cluster.roles().await.unwrap();
    let postmaster = leader.postmaster();
    cluster.store.freeze().unwrap();
    // The second statement comes after the last read lease from the store, so the standbys must renew it.
    cluster.explain(leader.sql("select pg_sleep(0.3); select 1").await).unwrap();
    standbys.iter().for_each(|standby| standby.kill());
    answers(&cluster, leader, 503).await;
    cluster.wait_log(leader, "reaches neither the store nor a majority", TIMEOUT).await.unwrap();
    assert!(!leader.log().contains("the lease could not be renewed"), "{}", leader.log());
    cluster.store.thaw();
    answers(&cluster, leader, 200).await;
    leader.sql("create table after_the_cut ()").await.unwrap();
    assert_eq!(leader.postmaster(), postmaster, "Postgres was not restarted");
}

/// Borrows a cluster whose network can be cut.
async fn start_in_namespaces() -> BorrowedCluster {
    require("namespaces", netns::works().await);
    start(&IN_NAMESPACES).await.unwrap()
}

/// Cuts the leader off from the members and the store, but not from clients. Returns the number of the cut.
async fn cut_off_leader(faulted: &FaultedCluster) -> u32 {
    let fault = Fault::Partition(Partition::Isolate);
    let cut = ScheduledFault { at_ms: 0, for_ms: 0, on: FaultTarget::Leader, fault };
    let InjectedFault::Hit { undo: FaultRepair::RemoveCuts(cut), .. } =
        fault::inject(faulted, &cut).await.unwrap()
    else {
        panic!("no leader was cut off")
    };
    cut
}

/// Cuts the leader off until another one leads. Returns the old leader, the new one, and the number of the cut.
async fn replace_leader(faulted: &FaultedCluster) -> (&ClusterNode, &ClusterNode, u32) {
    let cluster = &faulted.cluster;
    let old = cluster.roles().await.unwrap().0;
    let cut = cut_off_leader(faulted).await;
    answers(cluster, old, 503).await;
    (old, cluster.explain(cluster.wait_leader(&[&old.name], TIMEOUT).await).unwrap(), cut)
}

/// The daemons of the standbys are frozen, so the leader is not replaced, as if the whole network were down.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_leader_that_is_cut_off_sends_its_clients_away_and_shows_no_unconfirmed_row() {
    let cluster = &start_in_namespaces().await;
    let faulted = cluster.faulted();
    let (leader, standbys) = cluster.roles().await.unwrap();
    leader.sql("create table orders (id int)").await.unwrap();
    let postmaster = leader.postmaster();
    let open = async || SqlSession::open(leader.postgres, TIMEOUT).await;
    let (writer, reader) = (open().await.unwrap(), open().await.unwrap());
    // With this setting, the backend notices the closed connection. It must go on waiting.
    writer.rows("set client_connection_check_interval = 10", TIMEOUT).await.unwrap();
    writer.rows("begin; insert into orders values (1)", TIMEOUT).await.unwrap();
    reader.rows("set matriarch.read_lease = off", TIMEOUT).await.unwrap();
    standbys.iter().for_each(|standby| standby.signal(Signal::STOP));
    let cut = cut_off_leader(faulted).await;

    writer.rows("commit", TIMEOUT).await.unwrap_err();
    until(TIMEOUT, "a refused connection", async || Ok(open().await.err())).await.unwrap();
    let rows = reader.rows("select pg_sleep(0.1); select count(*) from orders", TIMEOUT).await;
    assert_eq!(cluster.explain(rows).unwrap()[1], ["0"]);

    faulted.repair(cut).await.unwrap();
    standbys.iter().for_each(|standby| standby.signal(Signal::CONT));
    let writer = until(TIMEOUT, "an accepted connection", async || Ok(open().await.ok())).await.unwrap();
    cluster.explain(writer.rows("insert into orders values (2)", TIMEOUT).await).unwrap();
    assert_eq!(leader.postmaster(), postmaster, "Postgres was not restarted");
}

/// F53: the network comes back before the old lease ends. The old leader reaches the members before the
/// store, so it does not know yet that they have replaced it. S8: its open sessions read no old rows.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_replaced_leader_does_not_answer_200_when_its_network_is_back() {
    let cluster = &start_in_namespaces().await;
    let faulted = cluster.faulted();
    let leader = cluster.roles().await.unwrap().0;
    leader.sql("create table account as select 100 balance").await.unwrap();
    let reader = SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    assert_eq!(reader.rows("select balance from account", TIMEOUT).await.unwrap(), [["100"]]);
    let (old, next, cut) = replace_leader(faulted).await;
    cluster.explain(next.sql("update account set balance = 0").await).unwrap();
    let refusal = format!("{:#}", reader.rows("select balance from account", TIMEOUT).await.unwrap_err());
    assert!(refusal.contains("is cut off from its cluster"), "{refusal}");
    let rejoined = async {
        let index =
            u8::try_from(cluster.nodes.iter().position(|node| node.name == old.name).unwrap()).unwrap();
        let store = partition::cuts(Partition::StoreOnly, index, &faulted.all(), cluster.spec.etcd);
        let store = faulted.cut(store).await.unwrap();
        faulted.repair(cut).await.unwrap();
        // In this time it reaches the members several times.
        tokio::time::sleep(Duration::from_secs(2)).await;
        faulted.repair(store).await.unwrap();
        cluster.explain(cluster.wait_streaming(old, next, TIMEOUT * 2).await).unwrap();
    };
    let claims_to_lead = async {
        while old.code("/primary").await != 200 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = rejoined => {}
        () = claims_to_lead => panic!("two members answer 200 on /primary\n{}", cluster.report()),
    }
}

/// PgBouncer restarts after the failover, and still reaches the old leader, whose lease has not ended.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_replaced_leader_does_not_give_pgbouncer_its_address() {
    let cluster = &start_in_namespaces().await.without_clients("only the address in PgBouncer matters");
    let faulted = cluster.faulted();
    let bouncer = PgBouncer::start(cluster, 0, None, "").await.unwrap();
    configure(cluster, &[pgbouncer::section(cluster, &[bouncer.address])], &[&bouncer]).await;
    let (old, next, _) = replace_leader(faulted).await;
    let told = |node: &ClusterNode| node.log().matches(POOL_ROUTED).count();
    let before = told(old);
    drop(bouncer);
    let bouncer = PgBouncer::start(cluster, 0, None, "").await.unwrap();
    wait_for_server(cluster, &bouncer, next).await;
    let demoted = async || Ok(has_demotion(&old.log()).then_some(()));
    cluster.explain(until(TIMEOUT, "the demotion of the old leader", demoted).await).unwrap();
    assert_eq!(told(old), before, "{}", cluster.report());
}
