//! Tests the harness itself, mostly with a cluster of the original Patroni.

use std::path::Path;
use std::time::{Duration, SystemTime};

use matriarch_chaos::fault::{
    Fault, FaultTarget, FaultedCluster, InjectedFault, NodeProcess, ScheduledFault, inject, undo,
};
use matriarch_chaos::{Cluster, HaProgram, Spec, Workload, until};
use matriarch_dcs::Moment;

use crate::TWO;

const LONG: Duration = Duration::from_secs(120);

/// The harness kills the leader, sees the failover, counts the rows and brings the old leader back.
/// At the end it must leave no processes, files or shared memory.
#[tokio::test]
async fn a_cluster_of_patroni_fails_over_and_leaves_nothing_behind() {
    let cluster = Cluster::healthy(
        Spec::like_patroni(2).run_by(HaProgram::Patroni).with_haproxy().own("it tests the end of a cluster"),
    )
    .await
    .unwrap();
    let dir = cluster.dir().to_path_buf();
    let leader = cluster.roles().await.unwrap().0;
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(15)).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();

    let killed = Moment::now();
    leader.kill();
    let next = cluster.wait_leader(&[&leader.name], LONG).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    let outage = workload.outage_since(killed);
    assert!(outage > Duration::from_secs(1), "Patroni's ttl is 20 s, so {outage:?} cannot be");

    leader.start().unwrap();
    cluster.wait_streaming(leader, next, LONG).await.unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    let written = async || Ok((workload.acked() > 100).then_some(()));
    until(LONG, "a hundred acknowledged rows", written).await.unwrap();
    let verdict = workload.verdict(next.postgres).await.unwrap();
    assert!(verdict.acked > 100 && verdict.phantom.is_empty(), "{verdict:?}");

    let (segments, others) = (segments(&dir), matriarch_chaos::cluster::shared_memory::of(&dir));
    assert!(segments.len() >= 2, "each server has one: {segments:?}");
    assert!(others.len() >= 2, "each server has one: {others:?}");
    drop(cluster);
    assert!(!dir.exists() && matriarch_chaos::cluster::process::within(&dir).is_empty());
    let table = std::fs::read_to_string("/proc/sysvipc/shm").unwrap();
    let left: Vec<_> = segments
        .iter()
        .filter(|id| table.lines().any(|line| line.split_whitespace().nth(1) == Some(id)))
        .collect();
    assert!(left.is_empty(), "System V segments of killed servers are still there: {left:?}");
    let left: Vec<_> = others.iter().filter(|path| path.exists()).collect();
    assert!(left.is_empty(), "POSIX segments of killed servers are still there: {left:?}");
}

/// Shared memory of a running server must not be removed. No process may have it mapped now, but
/// the next session needs it.
#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "files tell their age by the wall clock")]
async fn a_living_server_keeps_its_shared_memory() {
    let cluster = TWO.lend().await.unwrap();
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    node.kill_coordinator();
    let ago = |seconds| SystemTime::now() - Duration::from_secs(seconds);
    for segment in matriarch_chaos::cluster::shared_memory::of(&node.dir) {
        std::fs::File::open(segment).unwrap().set_modified(ago(90)).unwrap();
    }
    matriarch_chaos::cluster::shared_memory::SegmentFilter::in_cluster(cluster.dir(), ago(100))
        .remove_unused();
    node.sql("select 1").await.unwrap();
}

/// The daemon is killed while ptrace holds its lease thread. The kill must not wait forever. The
/// faults run in their own thread, because such a wait would block it.
#[tokio::test]
async fn a_daemon_can_be_killed_whose_thread_is_held() {
    let cluster =
        Cluster::healthy(Spec::generated(1).own("the cluster moves to another thread")).await.unwrap();
    let faults = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let faulted = FaultedCluster::new(cluster);
            let mut cures = Vec::new();
            for fault in [Fault::Freeze(NodeProcess::Lease), Fault::Kill(NodeProcess::Daemon)] {
                let one = ScheduledFault { at_ms: 0, for_ms: 2_000, on: FaultTarget::Node(0), fault };
                match inject(&faulted, &one).await? {
                    InjectedFault::Hit { undo, .. } => cures.push(undo),
                    InjectedFault::Missed(why) => anyhow::bail!("{why}"),
                }
            }
            for one in cures {
                undo(&faulted, one).await?;
            }
            faulted.cluster.wait_healthy(LONG).await.map(drop)
        })
    });
    let over = until(2 * LONG, "the end of both faults", async || Ok(faults.is_finished().then_some(())));
    over.await.unwrap();
    faults.join().unwrap().unwrap();
}

/// The System V segments of a cluster's servers, from line 7 of their `postmaster.pid` (key and
/// id).
#[allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]
fn segments(dir: &Path) -> Vec<String> {
    let nodes = std::fs::read_dir(dir).unwrap().flatten();
    let files =
        nodes.filter_map(|node| std::fs::read_to_string(node.path().join("data/postmaster.pid")).ok());
    files.filter_map(|file| Some(file.lines().nth(6)?.split_whitespace().nth(1)?.to_owned())).collect()
}
