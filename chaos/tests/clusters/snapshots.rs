//! Before pg_rewind runs on an old leader, a snapshot of its data directory is made. If snapshots
//! are required but not possible, no file is changed.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use matriarch_chaos::cluster::disk::{self, FileSystem};
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::quarantine::{
    diverge, entries, free, last, look_into, part, quarantine, reinitialize, two_people_lose_it, users,
};
use crate::requirements::require;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Each member has another file system, and requires a snapshot before each pg_rewind.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_rewind_begins_with_a_snapshot_on_each_file_system() {
    for system in [FileSystem::Ext4, FileSystem::Xfs, FileSystem::Btrfs] {
        require("volumes", system.works());
    }
    let spec = Spec::like_patroni(3).local(&users()).local(&json!({"matriarch": {"rewind": "snapshot"}}));
    let spec = Spec { volumes: Some(FileSystem::Ext4), ..spec };
    let cluster = &Cluster::in_slot(spec.own("it has volumes of other file systems")).await.unwrap();
    let [on_ext4, on_xfs, on_btrfs] = &cluster.nodes[..] else { panic!("three nodes") };
    replace_volume(on_xfs, FileSystem::Xfs).await.unwrap();
    replace_volume(on_btrfs, FileSystem::Btrfs).await.unwrap();
    on_ext4.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    on_xfs.start().unwrap();
    on_btrfs.start().unwrap();
    without_a_driver_nothing_is_written_over(cluster, on_ext4).await;
    on_xfs_the_files_share_their_space(cluster, on_xfs).await;
    on_btrfs_it_is_a_snapshot_of_the_subvolume(cluster, on_btrfs).await;
}

/// Gives a node that has never run a new volume.
async fn replace_volume(node: &ClusterNode, system: FileSystem) -> anyhow::Result<()> {
    let volume = node.dir.join("disk");
    disk::tool("umount", &[&volume.to_string_lossy()]).await?;
    std::fs::remove_file(disk::image(&volume))?;
    disk::make(&volume, system, disk::SIZE, &RunAs::choose()?).await
}

/// Makes this member the leader of a healthy cluster that can diverge again.
async fn let_lead(cluster: &Cluster, node: &ClusterNode) -> anyhow::Result<()> {
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    leader.sql("drop table if exists diverged").await?;
    if leader.name != node.name {
        cluster.switch_over(leader, &json!({"leader": leader.name, "candidate": node.name})).await?;
        cluster.wait_healthy(TIMEOUT).await?;
    }
    for member in &cluster.nodes {
        cluster.wait_answer(member, "select to_regclass('diverged') is null", "t", TIMEOUT).await?;
    }
    Ok(())
}

/// The snapshot can be started and queried for the lost rows. Two people must approve its deletion,
/// and that of the saved WAL.
async fn rewound(cluster: &Cluster, leader: &ClusterNode, driver: &str) -> anyhow::Result<()> {
    let_lead(cluster, leader).await?;
    let (node, entry) = diverge(cluster, "snapshot").await?;
    let shown = node.get(&format!("/quarantine/{entry}")).await?.json();
    anyhow::ensure!(shown["ticket"]["snapshot"]["driver"] == driver, "{shown}");
    anyhow::ensure!(entries(node, "snapshot").await? == [entry.as_str()], "one is enough");
    look_into(cluster, node, &entry).await?;
    two_people_lose_it(cluster, node, &entry).await?;
    let copies = entries(node, "fork").await?;
    anyhow::ensure!(!copies.is_empty(), "the log was not copied");
    let boot =
        cluster.matriarchctl(&["quarantine", "restore", "demo", &node.name, &copies[0], "--force"]).await?;
    anyhow::ensure!(boot.code == Some(1) && boot.err.contains("not a data directory"), "{boot:?}");
    for copy in copies {
        two_people_lose_it(cluster, node, &copy).await?;
    }
    anyhow::ensure!(quarantine(node).read_dir()?.next().is_none(), "something is left in the quarantine");
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

async fn on_xfs_the_files_share_their_space(cluster: &Cluster, node: &ClusterNode) {
    cluster.explain(rewound(cluster, node, "reflink").await).unwrap();
}

async fn on_btrfs_it_is_a_snapshot_of_the_subvolume(cluster: &Cluster, node: &ClusterNode) {
    cluster.explain(rewound(cluster, node, "subvolume").await).unwrap();
    // With a restart point on the new timeline, its WAL has a known end, so one person may delete it.
    let (leader, _) = cluster.roles().await.unwrap();
    leader.checkpoint().await.unwrap();
    let end = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    cluster
        .wait_answer(node, &format!("select pg_last_wal_replay_lsn() >= '{end}'"), "t", TIMEOUT)
        .await
        .unwrap();
    node.checkpoint().await.unwrap();
    // A subvolume is not a mount point, so a copy can replace it in one step.
    reinitialize(cluster, node, leader).await;
    let entry = last(node).await.unwrap();
    let freed = cluster.explain(free(cluster, node, &entry).await).unwrap();
    assert!(freed.code == Some(0) && freed.out.contains("bytes are free"), "{freed:?}");
    assert!(!quarantine(node).join(entry).exists());
}

/// Without a snapshot driver the old leader is not changed and logs what to do. With the operator's
/// own `snapshot_command` it rejoins, and this command also deletes the snapshot.
async fn without_a_driver_nothing_is_written_over(cluster: &Cluster, node: &ClusterNode) {
    let whole = async {
        let_lead(cluster, node).await?;
        let (leader, next) = part(cluster).await?;
        let says = until(TIMEOUT, "what is missing, in the log", async || {
            Ok(leader.log().contains("no snapshot driver works here").then_some(()))
        });
        says.await?;
        anyhow::ensure!(entries(leader, "snapshot").await?.is_empty());
        anyhow::ensure!(!leader.data().with_extension("rewind").exists(), "a rewind has begun");
        // The script stores a copy next to the data directory.
        let script = leader.dir.join("snapshot");
        let text = "#!/bin/sh\nset -e\ncase $1 in\nprobe) test -d \"$3\" ;;\ntake) cp -a \"$3\" \"$(dirname \"$0\")/disk/$2\" ;;\n\
                    free) rm -rf \"$(dirname \"$0\")/disk/$2\" ;;\nesac\n";
        std::fs::write(&script, text)?;
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
        leader.edit(&json!({"matriarch": {"snapshot_command": script}}))?;
        anyhow::ensure!(leader.send("POST", "/reload", &json!({})).await?.status < 300);
        cluster.wait_streaming(leader, next, TIMEOUT).await?;
        let copies = || -> anyhow::Result<usize> {
            let names = leader.dir.join("disk").read_dir()?.flatten().map(|entry| entry.file_name());
            Ok(names.filter(|name| name.to_string_lossy().starts_with("matriarch-")).count())
        };
        anyhow::ensure!(copies()? == 1, "{} copies by the command", copies()?);
        for entry in entries(leader, "fork").await? {
            two_people_lose_it(cluster, leader, &entry).await?;
        }
        anyhow::ensure!(copies()? == 0, "the command's copy is still there");
        cluster.wait_healthy(TIMEOUT).await.map(drop)
    };
    let ended = whole.await;
    cluster.explain(ended).unwrap();
}
