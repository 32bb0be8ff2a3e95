//! A full disk. Each server has its own volume, which needs root and loop devices.

use std::time::Duration;

use matriarch_chaos::cluster::{disk, process};
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::divergence::freeze_streaming;
use crate::fake_programs::stand_in;
use crate::quarantine;
use crate::requirements::require;

const LONG: Duration = Duration::from_secs(90);
const NO_SPACE: &str = "Postgres is out of disk space";

/// Waits until the node's log has these words after its first `earlier` bytes.
pub async fn wait_new_log(cluster: &Cluster, node: &ClusterNode, earlier: usize, words: &str) {
    let is_logged = async || Ok(node.log()[earlier..].contains(words).then_some(()));
    cluster
        .explain(until(crate::backups::TIMEOUT, &format!("{} to say: {words}", node.name), is_logged).await)
        .unwrap();
}

/// Fills the node's volume until only this many MB are free. The file is called `ballast`.
async fn leave_free(node: &ClusterNode, megabytes: u64) {
    let volume = rustix::fs::statvfs(node.dir.join("disk")).unwrap();
    let size = (volume.f_bavail * volume.f_frsize).checked_sub(megabytes << 20).unwrap().to_string();
    let ballast = node.dir.join("disk/ballast");
    disk::tool("fallocate", &["--length", &size, &ballast.to_string_lossy()]).await.unwrap();
}

/// The disk of the primary is full. Another node takes over, and HAProxy sees the change at once
/// (F107).
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_leader_with_a_full_disk_hands_over() {
    require("volumes", disk::works());
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::like_patroni(2) };
    let cluster = Cluster::healthy(spec.own("it fills volumes")).await.unwrap();
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let volume = leader.dir.join("disk");
    // A checkpoint on a full disk crashes Postgres. The standby must lack commits at that time.
    let sender = leader.cell("select pid from pg_stat_replication").await.unwrap();
    process::signal(sender.parse().unwrap(), Signal::STOP);
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    disk::fill(&volume).unwrap();
    let full = Moment::now();
    while leader.code("/primary").await == 200 {
        assert!(Moment::now().since(full) < LONG, "{}", leader.log());
    }
    println!("/primary was taken back {:?} after the volume was full", Moment::now().since(full));
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], LONG).await).unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    println!("{} took writes {:?} after it", next.name, Moment::now().since(full));
    assert!(leader.log().contains(NO_SPACE), "{}", leader.log());

    std::fs::remove_file(volume.join("filler")).unwrap();
    cluster.explain(cluster.wait_healthy(LONG).await).unwrap();
    let verdict = workload.verdict(next.postgres).await.unwrap();
    assert!(verdict.lost.is_empty() && verdict.phantom.is_empty(), "{verdict:?}\n{}", leader.log());
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_cluster_gets_through_full_disks() {
    require("volumes", disk::works());
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(3) };
    let cluster = &Cluster::healthy(spec.local(&quarantine::users()).own("it fills volumes")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    quarantine::reinitialize(cluster, replicas[0], leader).await;
    let entry = quarantine::last(replicas[0]).await.unwrap();
    when_space_is_short_the_quarantine_says_so_and_keeps_what_it_has(cluster, replicas[0], &entry).await;
    an_old_data_directory_is_deleted_from_a_full_disk(cluster, replicas[0], &entry).await;
    a_standby_with_a_full_disk_votes(cluster, replicas[1]).await;
    a_rewind_that_fails_on_a_full_disk_is_repeated(cluster).await;
    a_dead_standby_does_not_fill_the_other_disks(cluster).await;
}

/// If disk space is low, the node logs what to do. Nothing is deleted early.
async fn when_space_is_short_the_quarantine_says_so_and_keeps_what_it_has(
    cluster: &Cluster,
    node: &ClusterNode,
    entry: &str,
) {
    // That is half of `matriarch.min_free_space`.
    leave_free(node, 128).await;
    // The daemon checks the space when it starts and then every minute.
    node.kill_coordinator();
    node.start().unwrap();
    for words in ["bytes are free for the quarantine", "free up space"] {
        cluster.wait_log(node, words, LONG).await.unwrap();
    }
    assert!(quarantine::quarantine(node).join(entry).join("data/PG_VERSION").is_file());
    cluster.wait_healthy(LONG).await.unwrap();
    std::fs::remove_file(node.dir.join("disk/ballast")).unwrap();
}

/// An old data directory is the first thing to delete from a full disk. The request, its approval and the audit log
/// are files on the same disk.
async fn an_old_data_directory_is_deleted_from_a_full_disk(
    cluster: &Cluster,
    node: &ClusterNode,
    entry: &str,
) {
    let volume = node.dir.join("disk");
    let counted = async || Ok(cluster.matriarchctl(&["list"]).await?.out.contains("Old data").then_some(()));
    cluster.explain(until(LONG, "the size of the old data", counted).await).unwrap();

    let earlier = node.log().len();
    disk::fill(&volume).unwrap();
    wait_new_log(cluster, node, earlier, NO_SPACE).await;
    let freed = cluster.explain(quarantine::free(cluster, node, entry).await).unwrap();
    assert!(freed.code == Some(0) && freed.out.contains("bytes are free"), "{freed:?}");
    assert_eq!(quarantine::entries(node, "retired").await.unwrap(), Vec::<String>::new());
    std::fs::remove_file(volume.join("filler")).unwrap();
}

/// The vote of a standby with a full disk is needed. It must leave the old leader, and not lead itself.
async fn a_standby_with_a_full_disk_votes(cluster: &Cluster, full: &ClusterNode) {
    let (leader, earlier) = (cluster.wait_healthy(LONG).await.unwrap(), full.log().len());
    assert_ne!(leader.name, full.name);
    disk::fill(&full.dir.join("disk")).unwrap();
    wait_new_log(cluster, full, earlier, NO_SPACE).await;
    leader.kill();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], LONG).await).unwrap();
    assert_ne!(next.name, full.name);
    std::fs::remove_file(full.dir.join("disk/filler")).unwrap();
    leader.start().unwrap();
}

/// The disk fills up after the daemon has checked it, and `pg_rewind` fails halfway. The member rejoins without an
/// operator when there is space again (F18).
async fn a_rewind_that_fails_on_a_full_disk_is_repeated(cluster: &Cluster) {
    let old = cluster.wait_healthy(LONG).await.unwrap();
    let standbys = cluster.others(old);
    let wait = "[ $1 = --version ] || { touch $0.waits; until [ -e $0.done ]; do sleep 0.1; done; }";
    let done = stand_in(cluster, old, "pg_rewind", wait).await.unwrap();
    let receivers = freeze_streaming(&standbys).await.unwrap();
    old.sql("set synchronous_commit = local; create table lost ()").await.unwrap();
    old.kill();
    for pid in receivers {
        process::signal(pid, Signal::TERM);
        process::signal(pid, Signal::CONT);
    }
    let new = cluster.explain(cluster.wait_leader(&[&old.name], LONG).await).unwrap();
    let rows = "create table kept as select repeat('x', 1000) from generate_series(1, 20000)";
    cluster.explain(until(LONG, "a write", async || new.sql(rows).await.map(Some)).await).unwrap();

    old.start().unwrap();
    let waits = async || Ok(done.with_extension("waits").exists().then_some(()));
    cluster.explain(until(LONG, "pg_rewind", waits).await).unwrap();
    disk::fill(&old.dir.join("disk")).unwrap();
    std::fs::write(&done, "").unwrap();
    let is_failure = |line: &str| line.contains("pg_rewind") && line.contains("No space left on device");
    let has_failed = async || Ok(old.log().lines().any(is_failure).then_some(()));
    cluster.explain(until(LONG, "the error of pg_rewind", has_failed).await).unwrap();
    assert_eq!(old.postmaster(), None, "{}", old.log());

    std::fs::remove_file(old.dir.join("disk/filler")).unwrap();
    cluster.wait_streaming(old, new, LONG).await.unwrap();
    let tables = "select count(*) = 20000 and to_regclass('lost') is null from kept";
    cluster.wait_answer(old, tables, "t", LONG).await.unwrap();
}

/// The leader and the other standby both have a slot for a dead member. It must not fill their disks.
async fn a_dead_standby_does_not_fill_the_other_disks(cluster: &Cluster) {
    let small = json!({"postgresql": {"parameters": {"min_wal_size": "32MB", "wal_keep_size": "16MB"}}});
    cluster.patch_config(&small).await.unwrap();
    let leader = cluster.wait_healthy(LONG).await.unwrap();
    let replicas = cluster.others(leader);
    let slot =
        format!("select restart_lsn from pg_replication_slots where slot_name = '{}'", replicas[0].name);
    replicas[0].kill();
    let survivors = [leader, replicas[1]];
    let earlier = survivors.map(|node| node.log().len());
    let mut segments = 0;
    for node in survivors {
        cluster.wait_answer(node, "show wal_keep_size", "16MB", LONG).await.unwrap();
        leave_free(node, 240).await;
        let count = "select count(*) from pg_ls_waldir() where length(name) = 24";
        segments = segments.max(node.cell(count).await.unwrap().parse().unwrap());
    }
    let before = leader.cell(&slot).await.unwrap();
    // The budget is used up after about ten segments, and those that Postgres can use again. The pace is that of the
    // daemons, so that a slow one has time.
    for _ in 0..16 + segments {
        leader.sql("select pg_logical_emit_message(true, '', ''), pg_switch_wal()").await.unwrap();
        for node in survivors {
            let within_budget = until(LONG, "free space", async || {
                // A restart point needs a new checkpoint of the primary.
                leader.checkpoint().await?;
                node.checkpoint().await?;
                let volume = rustix::fs::statvfs(node.dir.join("disk"))?;
                Ok((volume.f_bavail * volume.f_frsize > 40 << 20).then_some(()))
            });
            cluster.explain(within_budget.await).unwrap();
        }
    }
    // The slot is dropped, and made again in a later cycle.
    let has_moved = async || Ok((leader.cell(&slot).await? != before).then_some(()));
    cluster.explain(until(LONG, "the slot at a later position", has_moved).await).unwrap();
    for (node, earlier) in survivors.into_iter().zip(earlier) {
        wait_new_log(cluster, node, earlier, "its WAL is filling the disk").await;
    }
}
