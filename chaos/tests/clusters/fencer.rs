//! The daemon, its threads or its fencer fail. At the end of the lease the old primary must take no
//! writes. Healthy processes must not be disturbed.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::shared_memory::saved_deadline;
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{BorrowedCluster, Cluster, ClusterNode, Spec, StandingCluster, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::common::sentences::FENCER_KILLED;
use crate::succession::{ended_before_another_began, last_on, wait_succeeded};
use crate::ttl_change::change_ttl;

const LONG: Duration = Duration::from_secs(90);

/// A leader with one standby, where the lease alone decides. Its archive hangs while the cluster has the file `hang`.
static PAIR: StandingCluster = StandingCluster::new(|| {
    let archive = "while [ -e ../../hang ]; do sleep 0.1; done";
    let parameters = json!({"archive_mode": "on", "archive_command": archive});
    Spec { cached_initdb: true, ..Spec::like_patroni(2) }
        .dcs(&json!({"postgresql": {"parameters": parameters}}))
});

/// Borrows [`PAIR`] when no lease with the `ttl` of an earlier test is left.
pub async fn lend_pair() -> BorrowedCluster {
    let cluster = PAIR.lend().await.unwrap();
    change_ttl(&cluster, cluster.ttl().as_secs()).await.unwrap();
    cluster
}

/// The same with one client for all servers and one for each server. The latter detect a second primary.
pub async fn pair_under_writes() -> (BorrowedCluster, Workload) {
    let cluster = lend_pair().await;
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    (cluster, workload)
}

/// The second step also shows that a fencer which was taken over is armed.
#[tokio::test]
async fn the_fencer_follows_the_next_daemon_and_a_lower_ttl() {
    let cluster = lend_pair().await;
    a_daemon_that_returns_in_time_takes_over(&cluster).await;
    a_daemon_frozen_after_the_ttl_was_lowered_is_fenced_in_time(&cluster).await;
}

/// A daemon that restarts in time takes over the fencer and the running server.
async fn a_daemon_that_returns_in_time_takes_over(cluster: &Cluster) {
    let old = cluster.roles().await.unwrap().0;
    let (postmaster, fencer) = (old.postmaster().unwrap(), old.fencer().unwrap());
    let ttl = 20;
    change_ttl(cluster, ttl).await.unwrap();
    old.kill_coordinator();
    old.start().unwrap();
    // After this time the deadline of the killed daemon has passed.
    tokio::time::sleep(Duration::from_secs(ttl)).await;
    cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!((old.postmaster(), old.fencer()), (Some(postmaster), Some(fencer)));
    cluster.wait_log(old, "took over the fencer of the previous daemon", LONG).await.unwrap();
}

/// The `ttl` is lowered while a node leads. The old, longer lease must not remain in force.
async fn a_daemon_frozen_after_the_ttl_was_lowered_is_fenced_in_time(cluster: &Cluster) {
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let old = cluster.roles().await.unwrap().0;
    let key = cluster.key("leader");
    let before = cluster.store.get(&key).await.unwrap().unwrap().lease;
    cluster.patch_config(&json!({"ttl": 10})).await.unwrap();
    let moved = until(LONG, "the leader key to move under another lease", async || {
        Ok(cluster.store.get(&key).await?.filter(|record| record.lease != before))
    });
    cluster.explain(moved.await).unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    let frozen = Moment::now();
    old.signal(Signal::STOP);
    wait_succeeded(cluster, old, &workload).await;
    old.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    let records = workload.stop().await;
    let last = last_on(&records, old).since(frozen);
    println!("its last write was acknowledged after {last:?}");
    ended_before_another_began(&records, old);
    one_writer(&records).unwrap();
}

#[tokio::test]
async fn the_fencer_kills_only_after_the_end_of_a_pause() {
    let cluster = lend_pair().await;
    in_pause_no_server_is_fenced(&cluster).await;
    a_killed_daemon_leaves_no_primary_beyond_the_lease(&cluster).await;
}

/// In pause Postgres may run without the lease, so the fencer does not kill it. After the pause the
/// fencer is armed again.
async fn in_pause_no_server_is_fenced(cluster: &Cluster) {
    let leader = cluster.roles().await.unwrap().0;
    let postmaster = leader.postmaster();
    cluster.patch_config(&json!({"pause": true})).await.unwrap();
    let key = cluster.key(&format!("members/{}", leader.name));
    let told = until(LONG, "the member to say that it is paused", async || {
        let record = cluster.store.get(&key).await?;
        Ok(record.filter(|record| record.value.contains("\"pause\":true")))
    });
    cluster.explain(told.await).unwrap();
    wait_armed(cluster, leader, false).await;
    leader.signal(Signal::STOP);
    tokio::time::sleep(cluster.ttl() + Duration::from_secs(2)).await;
    assert_eq!(leader.postmaster(), postmaster);
    leader.signal(Signal::CONT);
    cluster.wait_leader(&[], LONG).await.unwrap();
    cluster.patch_config(&json!({"pause": null})).await.unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!(leader.postmaster(), postmaster);
    wait_armed(cluster, leader, true).await;
}

/// The daemon is killed and not restarted. Its Postgres ends at the deadline, and the next daemon
/// logs it (F04, F26).
async fn a_killed_daemon_leaves_no_primary_beyond_the_lease(cluster: &Cluster) {
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let old = cluster.roles().await.unwrap().0;
    // A next daemon would enforce this deadline if the fencer were killed too.
    let is_saved = async || {
        let bytes = std::fs::read(saved_deadline(&old.data()))?;
        let left = Moment::now().until(Moment(u64::from_le_bytes(bytes.as_slice().try_into()?)));
        Ok((!left.is_zero() && left < cluster.ttl()).then_some(()))
    };
    cluster.explain(until(LONG, "the saved deadline", is_saved).await).unwrap();
    old.kill_coordinator();
    wait_succeeded(cluster, old, &workload).await;
    let ended = until(LONG, "the end of the fencer", async || Ok(old.fencer().is_none().then_some(())));
    ended.await.unwrap();
    old.start().unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    let told = "before this daemon started, the fencer killed every process of the instance";
    cluster.wait_log(old, told, LONG).await.unwrap();
    let records = workload.stop().await;
    ended_before_another_began(&records, old);
    one_writer(&records).unwrap();
}

/// A host can be back before the end of its lease, if the standbys have not waited for that.
#[tokio::test]
async fn the_deadline_of_the_daemon_before_does_not_end_a_crash_recovery() {
    let cluster = lend_pair().await.without_clients("the test decides which WAL there is");
    let old = cluster.roles().await.unwrap().0;
    // The repair waits for the archive.
    std::fs::write(cluster.dir().join("hang"), "").unwrap();
    old.sql("create table unarchived (); select pg_switch_wal()").await.unwrap();
    // A standby that lacks the rest of this segment would lag too much to lead.
    let is_current = "select flush_lsn = pg_current_wal_flush_lsn() from pg_stat_replication";
    cluster.wait_answer(old, is_current, "t", LONG).await.unwrap();
    process::signal(
        old.cell("select pid from pg_stat_replication").await.unwrap().parse().unwrap(),
        Signal::STOP,
    );
    old.sql("create table dropped as select generate_series(1, 10000)").await.unwrap();
    old.kill();
    cluster.explain(cluster.wait_leader(&[&old.name], LONG).await).unwrap();
    let file = saved_deadline(&old.data());
    std::fs::write(&file, (Moment::now() + LONG).0.to_le_bytes()).unwrap();
    old.start().unwrap();
    cluster.wait_log(old, "the WAL that a repair could lose was copied", LONG).await.unwrap();
    assert!(!file.exists(), "the fencer is armed: {}", old.log());
    std::fs::remove_file(cluster.dir().join("hang")).unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    assert!(!old.log().contains(FENCER_KILLED), "{}", old.log());
}

/// Waits for a new fencer while the same leader stays. Returns how long it took.
async fn wait_replaced(cluster: &Cluster, leader: &ClusterNode, before: i32) -> Duration {
    let (began, postmaster) = (Moment::now(), leader.postmaster());
    let another = until(LONG, "another fencer", async || {
        Ok(leader.fencer().filter(|fencer| *fencer != before).map(|_| Moment::now()))
    });
    let took = cluster.explain(another.await).unwrap().since(began);
    assert_eq!(cluster.wait_leader(&[], LONG).await.unwrap().name, leader.name);
    assert_eq!(leader.postmaster(), postmaster);
    took
}

#[tokio::test]
async fn a_new_fencer_takes_the_place_of_one_that_fails() {
    let cluster = lend_pair().await;
    a_fencer_that_fails_is_replaced(&cluster).await;
    a_new_fencer_keeps_the_deadline_without_the_daemon(&cluster).await;
}

/// A killed or stopped fencer is replaced quickly, and the new one is armed.
async fn a_fencer_that_fails_is_replaced(cluster: &Cluster) {
    let leader = cluster.roles().await.unwrap().0;
    for signal in [Signal::KILL, Signal::STOP] {
        let fencer = leader.fencer().unwrap();
        process::signal(fencer, signal);
        let took = wait_replaced(cluster, leader, fencer).await;
        assert!(took < cluster.ttl(), "{signal:?}: {took:?}");
        wait_armed(cluster, leader, true).await;
    }
}

/// A new fencer knows what to guard before it runs, because the daemon has already written it to
/// the fencer's input. So it works even if the daemon is frozen right after the start.
async fn a_new_fencer_keeps_the_deadline_without_the_daemon(cluster: &Cluster) {
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let first = leader.fencer().unwrap();
    process::signal(first, Signal::KILL);
    let second = until(LONG, "another fencer", async || Ok(leader.fencer().filter(|pid| *pid != first)));
    let second = second.await.unwrap();
    process::signal(second, Signal::STOP);
    leader.signal(Signal::STOP);
    process::signal(second, Signal::CONT);
    wait_succeeded(cluster, leader, &workload).await;
    leader.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    one_writer(&workload.stop().await).unwrap();
}

/// A node without a working fencer does not lead. A leader hands over and logs what to install.
/// When the program is back, the node can lead again.
#[tokio::test]
async fn without_a_fencer_no_node_leads() {
    let (cluster, workload) = pair_under_writes().await;
    let old = cluster.roles().await.unwrap().0;
    let (program, aside) = (cluster.binary("matriarch-fencer"), cluster.binary("away"));
    let fencer = old.fencer().unwrap();
    put(&program, &aside);
    process::signal(fencer, Signal::KILL);
    cluster.wait_leader(&[&old.name], LONG).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    let said = "install matriarch-fencer in the same directory as matriarch";
    cluster.wait_log(old, said, LONG).await.unwrap();
    // The other nodes know the reason too, and do not choose it as a candidate.
    let told = until(LONG, "the reason in both answers", async || {
        let why = old.get("/why").await?.json();
        let status = old.get("/patroni").await?.json();
        let tells = |reason: &serde_json::Value| reason.as_str().is_some_and(|text| text.contains(said));
        let both = tells(&why["obstacles"][&old.name]) && tells(&status["patroni"]["withheld"]);
        anyhow::ensure!(both, "{why} {status}");
        Ok(Some(()))
    });
    cluster.explain(told.await).unwrap();
    put(&aside, &program);
    let back = async || Ok(old.fencer());
    cluster.explain(until(LONG, "a fencer", back).await).unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    one_writer(&workload.stop().await).unwrap();
}

#[allow(
    clippy::disallowed_methods,
    reason = "removes a program as an operator would, in a throw-away cluster"
)]
fn put(from: &std::path::Path, to: &std::path::Path) {
    std::fs::rename(from, to).unwrap();
}

/// Waits until the node's metrics show the fencer as armed or disarmed.
pub(crate) async fn wait_armed(cluster: &Cluster, node: &ClusterNode, armed: bool) {
    let end = if armed { " 1" } else { " 0" };
    let told = until(LONG, "the fencer to be armed, or disarmed", async || {
        let page = node.get("/metrics").await?.body;
        let told = |line: &str| line.starts_with("matriarch_fencer_armed{") && line.ends_with(end);
        Ok(page.lines().any(told).then_some(()))
    });
    cluster.explain(told.await).unwrap();
}
