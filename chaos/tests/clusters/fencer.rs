//! The daemon, its threads or its fencer fail. At the end of the lease the old primary must take no
//! writes. Healthy processes must not be disturbed.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::shared_memory::saved_deadline;
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{BorrowedCluster, Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::Moment;
use nix::sys::ptrace;
use nix::unistd::Pid;
use rustix::process::Signal;
use serde_json::json;

use crate::LIKE_PATRONI;
use crate::common::sentences::FENCER_KILLED;
use crate::succession::{ended_before_another_began, last_on, successor, wait_succeeded};
use crate::ttl_change::change_ttl;

const LONG: Duration = Duration::from_secs(90);

/// Starts a cluster with one client for all servers and one for each server. The latter detect a
/// second primary.
async fn start() -> (BorrowedCluster, Workload) {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    (cluster, workload)
}

/// The `ttl` is lowered while a node leads. The old, longer lease must not remain in force.
#[tokio::test]
async fn a_daemon_frozen_after_the_ttl_was_lowered_is_fenced_in_time() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    change_ttl(&cluster, 30).await.unwrap();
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
    wait_succeeded(&cluster, old, &workload).await;
    old.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    let records = workload.stop().await;
    let last = last_on(&records, old).since(frozen);
    println!("its last write was acknowledged after {last:?}");
    ended_before_another_began(&records, old);
    one_writer(&records).unwrap();
}

/// The daemon is killed and not restarted. Its Postgres ends at the deadline, and the next daemon
/// logs it (F04, F26).
#[tokio::test]
async fn a_killed_daemon_leaves_no_primary_beyond_the_lease() {
    let (cluster, workload) = start().await;
    let old = cluster.roles().await.unwrap().0;
    // A next daemon would enforce this deadline if the fencer were killed too.
    let is_saved = async || {
        let bytes = std::fs::read(saved_deadline(&old.data()))?;
        let left = Moment::now().until(Moment(u64::from_le_bytes(bytes.as_slice().try_into()?)));
        Ok((!left.is_zero() && left < cluster.ttl()).then_some(()))
    };
    cluster.explain(until(LONG, "the saved deadline", is_saved).await).unwrap();
    old.kill_coordinator();
    wait_succeeded(&cluster, old, &workload).await;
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
    let archive = "while [ -e ../../hang ]; do sleep 0.1; done";
    let parameters =
        json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": archive}}});
    let cluster =
        Cluster::healthy(Spec::like_patroni(2).dcs(&parameters).own("archive_mode needs a restart"))
            .await
            .unwrap();
    let old = cluster.roles().await.unwrap().0;
    // The repair waits for the archive.
    std::fs::write(cluster.dir().join("hang"), "").unwrap();
    old.sql("create table unarchived (); select pg_switch_wal()").await.unwrap();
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

/// A daemon that restarts in time takes over the fencer and the running server. Writes continue.
#[tokio::test]
async fn a_daemon_that_returns_in_time_takes_over() {
    let (cluster, workload) = start().await;
    let old = cluster.roles().await.unwrap().0;
    let (postmaster, fencer) = (old.postmaster().unwrap(), old.fencer().unwrap());
    let ttl = 20;
    change_ttl(&cluster, ttl).await.unwrap();
    let killed = Moment::now();
    old.kill_coordinator();
    old.start().unwrap();
    let past = async || Ok((Moment::now().since(killed) > Duration::from_secs(ttl)).then_some(()));
    until(LONG, "the old deadline", past).await.unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!((old.postmaster(), old.fencer()), (Some(postmaster), Some(fencer)));
    cluster.wait_log(old, "took over the fencer of the previous daemon", LONG).await.unwrap();
    println!("the longest time without an acknowledged write: {:?}", workload.outage_since(killed));
    old.signal(Signal::STOP);
    wait_succeeded(&cluster, old, &workload).await;
    old.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    one_writer(&workload.stop().await).unwrap();
    change_ttl(&cluster, cluster.ttl().as_secs()).await.unwrap();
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

/// A new fencer knows what to guard before it runs, because the daemon has already written it to
/// the fencer's input. So it works even if the daemon is frozen right after the start.
#[tokio::test]
async fn a_new_fencer_keeps_the_deadline_without_the_daemon() {
    let (cluster, workload) = start().await;
    let leader = cluster.roles().await.unwrap().0;
    let first = leader.fencer().unwrap();
    matriarch_chaos::cluster::process::signal(first, Signal::KILL);
    let second = until(LONG, "another fencer", async || Ok(leader.fencer().filter(|pid| *pid != first)));
    let second = second.await.unwrap();
    matriarch_chaos::cluster::process::signal(second, Signal::STOP);
    leader.signal(Signal::STOP);
    matriarch_chaos::cluster::process::signal(second, Signal::CONT);
    wait_succeeded(&cluster, leader, &workload).await;
    leader.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    one_writer(&workload.stop().await).unwrap();
}

/// A killed or stopped fencer is replaced quickly. The new one is armed: it fences the daemon that
/// is frozen afterwards.
#[tokio::test]
async fn a_fencer_that_fails_is_replaced() {
    let (cluster, workload) = start().await;
    let leader = cluster.roles().await.unwrap().0;
    let first = leader.fencer().unwrap();
    matriarch_chaos::cluster::process::signal(first, Signal::KILL);
    let took = wait_replaced(&cluster, leader, first).await;
    println!("a killed fencer was replaced after {took:?}");
    assert!(took < cluster.ttl(), "{took:?}");
    let second = leader.fencer().unwrap();
    matriarch_chaos::cluster::process::signal(second, Signal::STOP);
    let took = wait_replaced(&cluster, leader, second).await;
    println!("a stopped fencer was replaced after {took:?}");
    assert!(took < cluster.ttl(), "{took:?}");
    leader.signal(Signal::STOP);
    wait_succeeded(&cluster, leader, &workload).await;
    leader.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    one_writer(&workload.stop().await).unwrap();
}

/// A node without a working fencer does not lead. A leader hands over and logs what to install.
/// When the program is back, the node can lead again.
#[tokio::test]
async fn without_a_fencer_no_node_leads() {
    let (cluster, workload) = start().await;
    let old = cluster.roles().await.unwrap().0;
    let (program, aside) = (cluster.binary("matriarch-fencer"), cluster.binary("away"));
    let fencer = old.fencer().unwrap();
    put(&program, &aside);
    matriarch_chaos::cluster::process::signal(fencer, Signal::KILL);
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

/// In pause Postgres may run without the lease, so the fencer does not kill it. After the pause the
/// fencer is armed again.
#[tokio::test]
async fn in_pause_no_server_is_fenced() {
    let (cluster, workload) = start().await;
    let leader = cluster.roles().await.unwrap().0;
    let postmaster = leader.postmaster();
    cluster.patch_config(&json!({"pause": true})).await.unwrap();
    let key = cluster.key(&format!("members/{}", leader.name));
    let told = until(LONG, "the member to say that it is paused", async || {
        let record = cluster.store.get(&key).await?;
        Ok(record.filter(|record| record.value.contains("\"pause\":true")))
    });
    cluster.explain(told.await).unwrap();
    wait_armed(&cluster, leader, false).await;
    leader.signal(Signal::STOP);
    let stopped = Moment::now();
    let past =
        async || Ok((Moment::now().since(stopped) > cluster.ttl() + Duration::from_secs(2)).then_some(()));
    until(LONG, "the end of the lease", past).await.unwrap();
    assert_eq!(leader.postmaster(), postmaster);
    leader.signal(Signal::CONT);
    cluster.wait_leader(&[], LONG).await.unwrap();
    cluster.patch_config(&json!({"pause": null})).await.unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!(leader.postmaster(), postmaster);
    // If the daemon is stopped before it knows that the pause is over, the fencer is not armed.
    wait_armed(&cluster, leader, true).await;
    leader.signal(Signal::STOP);
    wait_succeeded(&cluster, leader, &workload).await;
    leader.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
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

/// Only the lease thread is frozen. The daemon steps down in time, or the fencer ends Postgres
/// (F36).
#[tokio::test]
async fn a_frozen_lease_thread_ends_writes_within_the_lease() {
    let (cluster, workload) = start().await;
    let old = cluster.roles().await.unwrap().0;
    let tid = Pid::from_raw(old.thread("lease").unwrap());
    let (let_go, held) = std::sync::mpsc::channel::<()>();
    let (attached, is_attached) = std::sync::mpsc::channel();
    // Only the thread that attached can detach.
    let tracer = std::thread::spawn(move || {
        attached.send(ptrace::attach(tid)).unwrap();
        let _ = held.recv();
        let _ = nix::sys::wait::waitpid(tid, Some(nix::sys::wait::WaitPidFlag::__WALL));
        ptrace::detach(tid, None)
    });
    is_attached.recv().unwrap().unwrap();
    let frozen = Moment::now();
    let next = successor(&cluster, old).await;
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    println!("{} led after {:?}", next.name, Moment::now().since(frozen));
    let _ = let_go.send(());
    tracer.join().unwrap().unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    let records = workload.stop().await;
    let last = last_on(&records, old).since(frozen);
    println!("its last write was acknowledged after {last:?}");
    ended_before_another_began(&records, old);
    one_writer(&records).unwrap();
}
