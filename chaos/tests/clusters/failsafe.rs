//! Failsafe mode: a leader without its store continues only while a majority has promised not to vote
//! for another leader.
//! Also tests a lost, full or silent store without this mode.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::store::ClusterStore;
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{Cluster, ClusterNode, HaProgram, Spec, StandingCluster, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::LIKE_PATRONI;
use crate::common::sentences::{FENCER_KILLED, has_demotion};
use crate::succession::successor;
use crate::switchover::PAIR;

const LONG: Duration = Duration::from_secs(120);
const TTL: Duration = Duration::from_secs(10);
/// Pause between two inserts.
const PACE: Duration = Duration::from_millis(50);

/// Failsafe mode, with the times of Patroni.
fn settings() -> Value {
    json!({"ttl": TTL.as_secs(), "loop_wait": 10, "retry_timeout": 10, "failsafe_mode": true})
}

/// Its etcd members can be killed. Its files do not set `failsafe_mode`.
static ON_THREE_ETCD: StandingCluster =
    StandingCluster::new(|| Spec { etcd: 3, ..Spec::like_patroni(3) }.dcs(&json!({"failsafe_mode": null})));

/// The settings, with a cycle each second.
fn quick_settings() -> Value {
    let mut settings = settings();
    settings["loop_wait"] = json!(1);
    settings
}

/// Starts a client. Waits until the failsafe key lists every member on every node.
async fn start_client(cluster: &Cluster) -> Workload {
    let workload = Workload::start(&cluster.servers(), PACE).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    let named = until(LONG, "a record of all members on every node", async || {
        for node in &cluster.nodes {
            let answer = node.get("/failsafe").await?;
            let all = cluster.nodes.iter().all(|other| {
                let url = format!("http://{}/patroni", other.rest);
                answer.json().get(&other.name) == Some(&Value::from(url))
            });
            if answer.status != 200 || !all {
                return Ok(None);
            }
        }
        Ok(Some(()))
    });
    cluster.explain(named.await).unwrap();
    workload
}

async fn active(node: &ClusterNode) -> bool {
    let status = node.get("/patroni").await.map(|answer| answer.json());
    status.is_ok_and(|status| status.get("failsafe_mode_is_active") == Some(&Value::Bool(true)))
}

async fn wait_active(cluster: &Cluster, nodes: &[&ClusterNode]) {
    let what = "failsafe mode on every node";
    let all = until(LONG, what, async || {
        for node in nodes {
            if !active(node).await {
                return Ok(None);
            }
        }
        Ok(Some(()))
    });
    cluster.explain(all.await).unwrap();
}

/// Checks until `end` that the node leads and acknowledges writes.
async fn leads_until(node: &ClusterNode, workload: &Workload, end: Moment) {
    while Moment::now() < end {
        let asked = Moment::now();
        // If the server is too busy to answer, its state is unknown for a moment. A stopped server
        // stays unknown.
        let leads = until(Duration::from_secs(30), "the leader", async || {
            Ok((node.code("/leader").await == 200).then_some(()))
        });
        leads.await.unwrap_or_else(|error| panic!("{error:#}\n{}", node.log()));
        workload.wait_acks_after(asked, LONG).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn nothing_lost(workload: Workload, node: &ClusterNode) {
    let verdict = workload.verdict(node.postgres).await.unwrap();
    assert!(verdict.lost.is_empty() && verdict.phantom.is_empty(), "{verdict:?}");
}

/// With the default settings, etcd loses its quorum and later its last member, and the host of a replica is dead too.
/// Writes continue for three times the `ttl`, and the same node leads on the same timeline when the store is back
/// (P220, F54, F72).
#[tokio::test]
async fn a_lost_quorum_and_a_lost_replica_cost_no_writes_by_default() {
    let cluster = ON_THREE_ETCD.lend().await.unwrap();
    let workload = start_client(&cluster).await;
    let (leader, others) = cluster.roles().await.unwrap();
    let (pid, before) = (leader.postmaster(), leader.timeline().await.unwrap());
    let ClusterStore::Etcd(etcd) = &cluster.store else { panic!("an etcd was asked for") };
    others[0].kill();
    (0..2).for_each(|index| etcd.signal_member(index, Signal::KILL));
    let lost = Moment::now();
    leads_until(leader, &workload, lost + TTL * 3 / 2).await;
    etcd.signal_member(2, Signal::KILL);
    leads_until(leader, &workload, Moment::now() + TTL * 3 / 2).await;
    println!("the longest time without an acknowledged write: {:?}", workload.outage_since(lost));
    wait_active(&cluster, &[leader, others[1]]).await;
    let metrics = leader.get("/metrics").await.unwrap().body;
    for (name, value) in [("mode_is_active", 1), ("mode_enabled", 1), ("member", 1)] {
        let name = format!("patroni_failsafe_{name}{{");
        let line = metrics.lines().find(|line| line.starts_with(&name)).unwrap();
        assert!(line.ends_with(&format!(" {value}")), "{line}");
    }
    (0..3).for_each(|index| etcd.start_member(index).unwrap());
    etcd.wait_ready(LONG).await.unwrap();
    others[0].start().unwrap();
    let ended = until(LONG, "the end of failsafe mode", async || Ok((!active(leader).await).then_some(())));
    cluster.explain(ended.await).unwrap();
    leads_until(leader, &workload, Moment::now() + TTL).await;
    let after = cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!(
        (&after.name, after.postmaster(), after.timeline().await.unwrap()),
        (&leader.name, pid, before)
    );
    assert!(!has_demotion(&leader.log()), "{}", leader.log());
    nothing_lost(workload, after).await;
}

/// The same with a frozen store: connections stay open, and the leases have expired when it
/// continues. The replication slots still advance, so that no WAL piles up. This includes the slots
/// of a cascading replica (P220).
#[tokio::test]
async fn writes_go_on_while_the_store_is_frozen() {
    let cluster = LIKE_PATRONI.lend_with(&quick_settings()).await.unwrap();
    let workload = start_client(&cluster).await;
    let (leader, others) = cluster.roles().await.unwrap();
    let (pid, before) = (leader.postmaster(), leader.timeline().await.unwrap());
    others[1].edit(&json!({"tags": {"replicatefrom": others[0].name}})).unwrap();
    assert_eq!(others[1].send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    let of = |node: &ClusterNode| format!("from pg_replication_slots where slot_name = '{}'", node.name);
    let cascades = until(LONG, "a replica that streams from the other one", async || {
        let (there, here) =
            (format!("select active {}", of(others[1])), format!("select not active {}", of(others[1])));
        // The other members learn of the tag only from the store.
        let is_published = leader.get("/cluster").await?.body.contains("replicatefrom");
        Ok((is_published && others[0].cell(&there).await? == "t" && leader.cell(&here).await? == "t")
            .then_some(()))
    });
    cluster.explain(cascades.await).unwrap();
    cluster.store.freeze().unwrap();
    let frozen = Moment::now();
    leads_until(leader, &workload, frozen + TTL * 5 / 2).await;
    wait_active(&cluster, &[leader, others[0], others[1]]).await;
    for (keeper, whose) in [(others[1], others[0]), (leader, others[1])] {
        let slot = of(whose);
        let held = keeper.cell(&format!("select restart_lsn {slot}")).await.unwrap();
        let moved = until(LONG, "the slot's way forward", async || {
            Ok((keeper.cell(&format!("select restart_lsn > '{held}' {slot}")).await? == "t").then_some(()))
        });
        cluster.explain(moved.await).unwrap();
    }
    cluster.store.thaw();
    others[1].edit(&json!({"tags": null})).unwrap();
    assert_eq!(others[1].send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    let after = cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!(
        (&after.name, after.postmaster(), after.timeline().await.unwrap()),
        (&leader.name, pid, before)
    );
    nothing_lost(workload, after).await;
}

/// Only a leader that takes writes may add a member to the failsafe key. A standby that is being
/// promoted must not do it yet (P034).
#[tokio::test]
async fn the_record_is_kept_by_leaders_that_take_writes() {
    let cluster = PAIR.lend_with(&json!({"failsafe_mode": true})).await.unwrap();
    let (leader, others) = cluster.roles().await.unwrap();
    let newcomer = others[0];
    let lists = async || {
        let record = cluster.store.get(&cluster.key("failsafe")).await?;
        Ok::<_, anyhow::Error>(record.is_some_and(|record| record.value.contains(&newcomer.name)))
    };
    cluster
        .explain(until(LONG, "the first record", async || Ok(lists().await?.then_some(()))).await)
        .unwrap();
    newcomer.stop(LONG).await.unwrap();
    let gone = until(LONG, "a record of one", async || Ok((!lists().await?).then_some(())));
    cluster.explain(gone.await).unwrap();
    leader.stop(LONG).await.unwrap();
    newcomer.start().unwrap();
    let member = cluster.key(&format!("members/{}", newcomer.name));
    let there = until(LONG, "its record", async || Ok(cluster.store.get(&member).await?));
    cluster.explain(there.await).unwrap();
    leader.start().unwrap();
    let listed = until(LONG, "a record of both", async || Ok(lists().await?.then_some(())));
    cluster.explain(listed.await).unwrap();
    assert_eq!(leader.cell("select pg_is_in_recovery()").await.unwrap(), "f", "{}", leader.log());
    cluster.wait_healthy(LONG).await.unwrap();
}

/// No other member answers. The leader then stops within its lease, as without failsafe mode. It
/// leads again with every row when the store is back (P221).
#[tokio::test]
async fn without_a_majority_writes_end_within_the_lease() {
    let cluster = LIKE_PATRONI.lend_with(&quick_settings()).await.unwrap();
    let workload = start_client(&cluster).await;
    let (leader, others) = cluster.roles().await.unwrap();
    // Stop only the daemon. The embedded store keeps its majority until it is frozen.
    others.iter().for_each(|other| other.signal(Signal::STOP));
    cluster.store.freeze().unwrap();
    let frozen = Moment::now();
    let stopped = until(LONG, "a read-only standby", async || {
        Ok((leader.cell("select pg_is_in_recovery()").await? == "t").then_some(()))
    });
    cluster.explain(stopped.await).unwrap();
    let last = workload.last_ack().unwrap();
    println!("the last write was acknowledged {:?} after the store froze", last.since(frozen));
    assert!(last.since(frozen) < TTL, "{}", leader.log());
    cluster.wait_log(leader, &format!("{} has not answered", others[0].name), LONG).await.unwrap();
    others.iter().for_each(|other| other.signal(Signal::CONT));
    cluster.store.thaw();
    let next = cluster.wait_healthy(LONG).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    nothing_lost(workload, next).await;
}

/// The leader's daemon is frozen in failsafe mode, and the store comes back. The fencer knows the deadline and kills
/// Postgres before the first promise ends. Another member takes over only after its promise has ended, even if its
/// daemon was restarted (F54).
#[tokio::test]
async fn a_frozen_leader_is_fenced_before_the_promises_end() {
    let cluster = LIKE_PATRONI.lend_with(&settings()).await.unwrap();
    let mut workload = start_client(&cluster).await;
    for server in cluster.servers() {
        workload.add_client(&[server], PACE);
    }
    let (leader, others) = cluster.roles().await.unwrap();
    cluster.store.freeze().unwrap();
    leads_until(leader, &workload, Moment::now() + TTL * 3 / 2).await;
    wait_active(&cluster, &others).await;
    let postmaster = leader.postmaster().unwrap();
    leader.signal(Signal::STOP);
    let frozen = Moment::now();
    cluster.store.thaw();
    others.iter().for_each(|other| other.kill_coordinator());
    others.iter().for_each(|other| other.start().unwrap());
    let gone = until(LONG, "the end of the instance", async || {
        Ok((!process::is_within(postmaster, &leader.data())).then(|| Moment::now().since(frozen)))
    });
    let (gone, took) = tokio::join!(gone, async {
        successor(&cluster, leader).await;
        Moment::now().since(frozen)
    });
    let gone = cluster.explain(gone).unwrap();
    println!("after the daemon froze, the fencer needed {gone:?}, and the next leader {took:?}");
    assert!(gone < TTL, "the others were promised to be free by then");
    // The leader had asked the members a few rounds before, and rounds take longer on a busy machine.
    assert!(took > TTL / 2, "{}", cluster.report());
    leader.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    cluster.wait_log(leader, &format!("{FENCER_KILLED} the instance"), LONG).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    one_writer(&workload.stop().await).unwrap();
}

/// A Patroni member also acknowledges failsafe requests, so the leader continues. When it stops
/// answering, writes end (P220).
#[tokio::test]
async fn a_leader_goes_on_while_patroni_acknowledges() {
    let ttl = Duration::from_secs(20);
    let times = json!({"ttl": ttl.as_secs(), "loop_wait": 1, "retry_timeout": 9, "failsafe_mode": true});
    let nodes = vec![HaProgram::Matriarch, HaProgram::Patroni];
    let spec = Spec { nodes, ..Spec::like_patroni(2) }.dcs(&times);
    let cluster = Cluster::in_slot(spec.own("one member runs Patroni")).await.unwrap();
    cluster.nodes[0].start().unwrap();
    cluster.wait_leader(&[], LONG).await.unwrap();
    cluster.nodes[1].start().unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    let (leader, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let named = until(LONG, "a record of both", async || {
        Ok(leader.get("/failsafe").await?.json().get(&other.name).is_some().then_some(()))
    });
    cluster.explain(named.await).unwrap();
    let workload = Workload::start(&[leader.postgres], PACE).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    cluster.store.freeze().unwrap();
    let frozen = Moment::now();
    leads_until(leader, &workload, frozen + ttl * 3 / 2).await;
    wait_active(&cluster, &[leader, other]).await;
    other.kill();
    let stopped = until(LONG, "a read-only standby", async || {
        Ok((leader.cell("select pg_is_in_recovery()").await? == "t").then_some(()))
    });
    cluster.explain(stopped.await).unwrap();
    cluster.store.thaw();
    other.start().unwrap();
    let after = cluster.wait_healthy(LONG).await.unwrap();
    nothing_lost(workload, after).await;
}

/// Without failsafe mode, etcd loses its quorum for longer than the `ttl`. The primary stops in time. When the quorum
/// is back, the same node leads on the same timeline, and its first commits wait for the synchronous standby (F72).
#[tokio::test]
async fn a_synchronous_leader_writes_on_after_a_lost_quorum() {
    let cluster =
        ON_THREE_ETCD.lend_with(&json!({"synchronous_mode": true, "failsafe_mode": false})).await.unwrap();
    let workload = Workload::start(&cluster.servers(), PACE).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let before = leader.timeline().await.unwrap();
    let ClusterStore::Etcd(etcd) = &cluster.store else { panic!("an etcd was asked for") };
    (0..2).for_each(|index| etcd.signal_member(index, Signal::KILL));
    let lost = Moment::now();
    let stopped = until(LONG, "a read-only standby", async || {
        Ok((leader.cell("select pg_is_in_recovery()").await? == "t").then_some(()))
    });
    cluster.explain(stopped.await).unwrap();
    let last = workload.last_ack().unwrap();
    println!("the last write was acknowledged {:?} after the quorum was lost", last.since(lost));
    assert!(last.since(lost) < cluster.ttl());
    assert_eq!(workload.acked_since(last), 0, "no server takes writes");
    (0..2).for_each(|index| etcd.start_member(index).unwrap());
    etcd.wait_ready(LONG).await.unwrap();
    let next = cluster.wait_healthy(LONG).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    assert_eq!((&next.name, next.timeline().await.unwrap()), (&leader.name, before), "{}", cluster.report());
    nothing_lost(workload, next).await;
}

/// A full etcd renews leases but refuses writes. The leader must stay, and every node must log what
/// to do (F85).
#[tokio::test]
async fn a_full_store_is_logged_and_causes_no_demotion() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let workload = Workload::start(&cluster.servers(), PACE).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let (pid, before) = (leader.postmaster(), leader.timeline().await.unwrap());
    let ClusterStore::Etcd(etcd) = &cluster.store else { panic!("an etcd was asked for") };
    etcd.alarm_no_space(true).await.unwrap();
    let full = Moment::now();
    let told = until(LONG, "a loud alarm", async || {
        let metrics = leader.get("/metrics").await?.body;
        let shown =
            metrics.lines().any(|line| line.starts_with("matriarch_store_full{") && line.ends_with(" 1"));
        let logged = leader.log().contains("the store is full");
        leads_until(leader, &workload, Moment::now()).await;
        Ok((shown && logged).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    leads_until(leader, &workload, full + TTL * 2).await;
    assert_eq!((leader.postmaster(), leader.timeline().await.unwrap()), (pid, before));
    etcd.alarm_no_space(false).await.unwrap();
    let calm = until(LONG, "the end of the alarm", async || {
        let metrics = leader.get("/metrics").await?.body;
        Ok(metrics
            .lines()
            .any(|line| line.starts_with("matriarch_store_full{") && line.ends_with(" 0"))
            .then_some(()))
    });
    cluster.explain(calm.await).unwrap();
    nothing_lost(workload, leader).await;
}
