//! Before pg_rewind runs on an old leader, a snapshot of its data directory is made. If snapshots
//! are required but not possible, no file is changed.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use matriarch_chaos::cluster::disk::FileSystem;
use matriarch_chaos::{Cluster, Spec, until};
use serde_json::json;

use crate::quarantine::{
    diverge, entries, last, look_into, part, quarantine, reinitialize, two_people_lose_it, users,
};
use crate::requirements::require;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster on this file system that requires a snapshot before each pg_rewind.
async fn cluster(system: FileSystem) -> Cluster {
    require("volumes", system.works());
    let spec = Spec::like_patroni(3).local(&users()).local(&json!({"matriarch": {"rewind": "snapshot"}}));
    Cluster::healthy(Spec { volumes: Some(system), ..spec }.own("it has volumes of another file system"))
        .await
        .unwrap()
}

/// The snapshot can be started and queried for the lost rows. Two people must approve its deletion,
/// and that of the saved WAL.
async fn rewound(cluster: &Cluster, driver: &str) -> anyhow::Result<()> {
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

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn on_xfs_the_files_share_their_space() {
    let cluster = cluster(FileSystem::Xfs).await;
    cluster.explain(rewound(&cluster, "reflink").await).unwrap();
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn on_btrfs_it_is_a_snapshot_of_the_subvolume() {
    let cluster = cluster(FileSystem::Btrfs).await;
    cluster.explain(rewound(&cluster, "subvolume").await).unwrap();
    // A subvolume is not a mount point, so a copy can replace it in one step.
    let (leader, replicas) = cluster.roles().await.unwrap();
    reinitialize(&cluster, replicas[0], leader).await;
    let freed = async { two_people_lose_it(&cluster, replicas[0], &last(replicas[0]).await?).await };
    cluster.explain(freed.await).unwrap();
}

/// Without a snapshot driver the old leader is not changed and logs what to do. With the operator's
/// own `snapshot_command` it rejoins, and this command also deletes the snapshot.
#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn without_a_driver_nothing_is_written_over() {
    let cluster = cluster(FileSystem::Ext4).await;
    let whole = async {
        let (leader, next) = part(&cluster).await?;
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
            two_people_lose_it(&cluster, leader, &entry).await?;
        }
        anyhow::ensure!(copies()? == 0, "the command's copy is still there");
        cluster.wait_healthy(TIMEOUT).await.map(drop)
    };
    let ended = whole.await;
    cluster.explain(ended).unwrap();
}
