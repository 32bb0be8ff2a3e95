//! A full disk. Each server has its own volume, which needs root and loop devices.

use std::time::Duration;

use matriarch_chaos::cluster::{disk, process};
use matriarch_chaos::{Cluster, Spec, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::divergence::freeze_streaming;
use crate::fake_programs::stand_in;
use crate::quarantine;
use crate::requirements::require;

const LONG: Duration = Duration::from_secs(90);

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
    assert!(leader.log().contains("Postgres is out of disk space"), "{}", leader.log());

    std::fs::remove_file(volume.join("filler")).unwrap();
    cluster.explain(cluster.wait_healthy(LONG).await).unwrap();
    let verdict = workload.verdict(next.postgres).await.unwrap();
    assert!(verdict.lost.is_empty() && verdict.phantom.is_empty(), "{verdict:?}\n{}", leader.log());
}

/// The vote of a standby with a full disk is needed. It must leave the old leader, and not lead itself.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_standby_with_a_full_disk_votes() {
    require("volumes", disk::works());
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(3) };
    let cluster = Cluster::healthy(spec.own("it fills volumes")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    disk::fill(&replicas[0].dir.join("disk")).unwrap();
    cluster.wait_log(replicas[0], "Postgres is out of disk space", LONG).await.unwrap();
    leader.kill();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], LONG).await).unwrap();
    assert_eq!(next.name, replicas[1].name);
}

/// The leader and the other standby both have a slot for a dead member. It must not fill their disks.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_dead_standby_does_not_fill_the_other_disks() {
    require("volumes", disk::works());
    let small = json!({"postgresql": {"parameters": {"min_wal_size": "32MB", "wal_keep_size": "16MB"}}});
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(3) }.dcs(&small);
    let cluster = Cluster::healthy(spec.own("it fills volumes")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let slot =
        format!("select restart_lsn from pg_replication_slots where slot_name = '{}'", replicas[0].name);
    replicas[0].kill();
    let survivors = [leader, replicas[1]];
    for node in survivors {
        let volume = rustix::fs::statvfs(node.dir.join("disk")).unwrap();
        let size = (volume.f_bavail * volume.f_frsize).checked_sub(240 << 20).unwrap().to_string();
        let filler = node.dir.join("disk/filler");
        disk::tool("fallocate", &["--length", &size, &filler.to_string_lossy()]).await.unwrap();
    }
    let before = leader.cell(&slot).await.unwrap();
    // The budget is used up after about ten segments. The pace is that of the daemons, so that a slow one has time.
    for _ in 0..18 {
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
    for node in survivors {
        assert!(node.log().contains("its WAL is filling the disk"), "{}", node.log());
    }
}

/// An old data directory is the first thing to delete from a full disk. The request, its approval and the audit log
/// are files on the same disk.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn an_old_data_directory_is_deleted_from_a_full_disk() {
    require("volumes", disk::works());
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(3) };
    let cluster = Cluster::healthy(spec.local(&quarantine::users()).own("it fills volumes")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (node, volume) = (replicas[0], replicas[0].dir.join("disk"));
    quarantine::reinitialize(&cluster, node, leader).await;
    let entry = quarantine::entries(node, "retired").await.unwrap().pop().unwrap();
    let counted = async || Ok(cluster.matriarchctl(&["list"]).await?.out.contains("Old data").then_some(()));
    cluster.explain(until(LONG, "the size of the old data", counted).await).unwrap();

    disk::fill(&volume).unwrap();
    cluster.wait_log(node, "Postgres is out of disk space", LONG).await.unwrap();
    let freed = cluster.explain(quarantine::free(&cluster, node, &entry).await).unwrap();
    assert!(freed.code == Some(0) && freed.out.contains("bytes are free"), "{freed:?}");
    assert_eq!(quarantine::entries(node, "retired").await.unwrap(), Vec::<String>::new());
}

/// The disk fills up after the daemon has checked it, and `pg_rewind` fails halfway. The member rejoins without an
/// operator when there is space again (F18).
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_rewind_that_fails_on_a_full_disk_is_repeated() {
    require("volumes", disk::works());
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(3) };
    let cluster = Cluster::healthy(spec.own("it fills volumes")).await.unwrap();
    let (old, standbys) = cluster.roles().await.unwrap();
    let wait = "[ $1 = --version ] || { touch $0.waits; until [ -e $0.done ]; do sleep 0.1; done; }";
    let done = stand_in(&cluster, old, "pg_rewind", wait).await.unwrap();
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
