//! Replaces a data directory with a copy on real servers. The daemon is killed at each step.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::THREE;
use crate::common::sentences::RELOADED;
use crate::custom_methods::as_operator;
use crate::quarantine::{entries, free, reinitialize, users};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The steps at which the daemon can be killed, and if the copy is already in place.
const STEPS: [(&str, bool); 7] = [
    ("ticket", false),
    ("cloned", false),
    ("permit", false),
    ("journal", false),
    ("exchanged", true),
    ("aside", true),
    ("marked", true),
];

fn inode(path: &Path) -> anyhow::Result<u64> {
    Ok(std::fs::symlink_metadata(path)?.ino())
}

/// The entries in the quarantine, and the number of unfinished copies.
fn quarantine(node: &ClusterNode) -> anyhow::Result<(Vec<PathBuf>, usize)> {
    let (mut entries, mut unfinished) = (Vec::new(), 0);
    let quarantine = node.dir.join("data.quarantine");
    if !quarantine.exists() {
        return Ok((entries, unfinished));
    }
    for entry in std::fs::read_dir(quarantine)? {
        let entry = entry?;
        if entry.file_name() == "incoming" {
            unfinished = std::fs::read_dir(entry.path())?.count();
        } else {
            entries.push(entry.path());
        }
    }
    entries.sort();
    Ok((entries, unfinished))
}

async fn dies_at(cluster: &Cluster, step: &str, exchanged: bool) -> anyhow::Result<()> {
    let (leader, replicas) = cluster.roles().await?;
    let replica = replicas[0];
    replica.stop(TIMEOUT).await?;
    let file = replica.file().display().to_string();
    replica.start_with(&[file], &[("MATRIARCH_TEST_DIES_AT".to_owned(), step.to_owned())])?;
    cluster.wait_streaming(replica, leader, TIMEOUT).await?;
    let (old, (before, _)) = (inode(&replica.data())?, quarantine(replica)?);
    leader.sql(&format!("insert into kept values ('{step}')")).await?;
    replica.reinitialize(&json!({})).await?;
    let code = replica.wait_end(TIMEOUT).await?;
    anyhow::ensure!(code.is_none(), "it was not killed, but ended with {code:?}");
    // At every step, one of the two directories must be complete and in place.
    let there = inode(&replica.data())?;
    anyhow::ensure!((there != old) == exchanged, "before the restart: {there} instead of {old}");
    anyhow::ensure!(replica.data().join("PG_VERSION").exists() && replica.data().join("global").exists());
    replica.start()?;
    cluster.wait_streaming(replica, leader, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    anyhow::ensure!(inode(&replica.data())? == there, "another directory after the restart");
    let (after, unfinished) = quarantine(replica)?;
    anyhow::ensure!(unfinished == 0, "an unfinished copy was left");
    let new: Vec<_> = after.iter().filter(|entry| !before.contains(entry)).collect();
    anyhow::ensure!(new.len() == usize::from(exchanged), "the quarantine has {new:?} more");
    for entry in new {
        anyhow::ensure!(inode(&entry.join("data"))? == old, "{} is not the old one", entry.display());
        let ticket = std::fs::read_to_string(entry.join("ticket.json"))?;
        anyhow::ensure!(ticket.contains("\"done\": true"), "{ticket}");
    }
    let arrived = until(TIMEOUT, "the row", async || {
        let sql = format!("select count(*) from kept where step = '{step}'");
        Ok((replica.cell(&sql).await? == "1").then_some(()))
    });
    arrived.await
}

/// A copy is made next to the old directory and replaces it in one step. If the daemon is killed at
/// any step, it finds exactly one of the two, uses it and streams (P234).
#[tokio::test]
async fn a_reclone_killed_at_any_step_leaves_the_old_or_the_new_directory() {
    let cluster =
        Cluster::healthy(Spec::generated(2).own("it counts the entries of the quarantine")).await.unwrap();
    cluster.roles().await.unwrap().0.sql("create table kept (step text)").await.unwrap();
    for (step, exchanged) in STEPS {
        let outcome = dies_at(&cluster, step, exchanged).await;
        cluster.explain(outcome.map_err(|error| error.context(step.to_owned()))).unwrap();
    }
}

/// Starts a replica that is killed at this step, with one old directory in its quarantine. Returns
/// the leader and the quarantine entry.
async fn entry_to_purge<'a>(
    cluster: &'a Cluster,
    replica: &ClusterNode,
    step: &str,
) -> anyhow::Result<(&'a ClusterNode, String)> {
    let leader = cluster.roles().await?.0;
    if entries(replica, "retired").await?.is_empty() {
        reinitialize(cluster, replica, leader).await;
    }
    replica.stop(TIMEOUT).await?;
    let file = replica.file().display().to_string();
    replica.start_with(&[file], &[("MATRIARCH_TEST_DIES_AT".to_owned(), step.to_owned())])?;
    serves(cluster, replica, leader).await?;
    let entry = entries(replica, "retired").await?.pop();
    Ok((leader, entry.ok_or_else(|| anyhow::anyhow!("nothing is in the quarantine"))?))
}

/// Waits until the daemon was killed, and starts it again.
async fn again(cluster: &Cluster, replica: &ClusterNode, leader: &ClusterNode) -> anyhow::Result<()> {
    let code = replica.wait_end(TIMEOUT).await?;
    anyhow::ensure!(code.is_none(), "it was not killed, but ended with {code:?}");
    replica.start()?;
    serves(cluster, replica, leader).await
}

/// Postgres may have streamed all the time, so wait for an answer of the daemon too.
async fn serves(cluster: &Cluster, replica: &ClusterNode, leader: &ClusterNode) -> anyhow::Result<()> {
    let answers = async || Ok((replica.code("/health").await == 200).then_some(()));
    until(TIMEOUT, "an answer of the daemon", answers).await?;
    cluster.wait_streaming(replica, leader, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

async fn dies_restoring(cluster: &Cluster, step: &str, restored: bool) -> anyhow::Result<()> {
    let replica = cluster.roles().await?.1[0];
    let (leader, entry) = entry_to_purge(cluster, replica, step).await?;
    let in_quarantine = |entry: &str| inode(&replica.dir.join("data.quarantine").join(entry).join("data"));
    let (present, old) = (inode(&replica.data())?, in_quarantine(&entry)?);
    let _killed =
        cluster.matriarchctl(&["quarantine", "restore", "demo", &replica.name, &entry, "--force"]).await?;
    again(cluster, replica, leader).await?;
    let (stands, kept) = if restored { (old, present) } else { (present, old) };
    anyhow::ensure!(inode(&replica.data())? == stands, "another directory is in place");
    let [left] = &entries(replica, "retired").await?[..] else { anyhow::bail!("not one entry") };
    anyhow::ensure!(in_quarantine(left)? == kept, "the other one is not in the quarantine");
    Ok(())
}

async fn dies_freeing(cluster: &Cluster, step: &str, begun: bool) -> anyhow::Result<()> {
    let replica = cluster.roles().await?.1[0];
    let (leader, entry) = entry_to_purge(cluster, replica, step).await?;
    let folder = replica.dir.join("data.quarantine").join(&entry);
    // The lock of the daemon that was killed last stays until its lease ends.
    let has_lock =
        async || Ok((!free(cluster, replica, &entry).await?.err.contains("ask again")).then_some(()));
    until(TIMEOUT, "the cluster lock", has_lock).await?;
    again(cluster, replica, leader).await?;
    if !begun {
        anyhow::ensure!(entries(replica, "retired").await? == [entry], "it is not whole any more");
        anyhow::ensure!(folder.join("data/PG_VERSION").exists());
        return Ok(());
    }
    // If the deletion had begun, the entry must not be listed as complete, and must disappear.
    anyhow::ensure!(entries(replica, "retired").await?.is_empty(), "half of it is told as whole");
    until(TIMEOUT, "its end", async || Ok((!folder.exists()).then_some(()))).await
}

/// An old directory is restored or deleted. If the daemon is killed at any step, the directory is
/// either complete in its place, or its deletion continues until it is gone.
#[tokio::test]
async fn a_killed_restore_or_purge_is_completed() {
    let cluster =
        Cluster::healthy(Spec::generated(2).local(&users()).own("it counts the entries of the quarantine"))
            .await
            .unwrap();
    for (step, restored) in
        [("restore-journal", false), ("exchanged", true), ("aside", true), ("marked", true)]
    {
        let outcome = dies_restoring(&cluster, step, restored).await;
        cluster.explain(outcome.map_err(|error| error.context(step.to_owned()))).unwrap();
    }
    let steps = [
        ("purge-permit", false),
        ("purge-journal", true),
        ("purge-renamed", true),
        ("purge-half", true),
        ("purge-freed", true),
    ];
    for (step, begun) in steps {
        let outcome = dies_freeing(&cluster, step, begun).await;
        cluster.explain(outcome.map_err(|error| error.context(step.to_owned()))).unwrap();
    }
}

/// The same with `pg_wal` outside the data directory. The exchange then needs several moves.
#[tokio::test]
async fn a_directory_with_external_wal_is_restored_completely() {
    let cluster = Cluster::in_slot(
        Spec::generated(2).with_real_initdb().local(&users()).own("initdb puts its WAL elsewhere"),
    )
    .await
    .unwrap();
    let log = |node: &ClusterNode| node.dir.join("log-elsewhere");
    for node in &cluster.nodes {
        let options = json!([{"waldir": log(node)}]);
        node.edit(&json!({"bootstrap": {"initdb": options}, "postgresql": {"basebackup": options}})).unwrap();
        node.start().unwrap();
    }
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    for (step, restored) in [
        ("restore-journal", false),
        ("restore-aside", true),
        ("restore-emptied", true),
        ("restore-back", true),
    ] {
        let outcome = dies_restoring(&cluster, step, restored).await;
        cluster.explain(outcome.map_err(|error| error.context(step.to_owned()))).unwrap();
        for node in &cluster.nodes {
            let link = std::fs::read_link(node.data().join("pg_wal")).unwrap();
            assert!(link == log(node) && log(node).join("archive_status").exists(), "{step}: {link:?}");
        }
    }
    // The disk of the data directory is replaced, but not the one of the WAL. The old WAL is moved
    // aside and the replica is cloned again.
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    replica.stop(TIMEOUT).await.unwrap();
    #[allow(clippy::disallowed_methods, reason = "the fault: a new disk is empty")]
    std::fs::remove_dir_all(replica.data()).unwrap();
    replica.start().unwrap();
    cluster.explain(cluster.wait_streaming(replica, leader, TIMEOUT).await).unwrap();
    assert_eq!(entries(replica, "outside").await.unwrap().len(), 1);
}

/// The old directory stays in place while the copy is made. Afterwards it is in the quarantine with
/// the same inode.
#[tokio::test]
async fn the_old_directory_stays_until_the_copy_is_verified() {
    let cluster =
        Cluster::healthy(Spec::generated(2).own("it counts the entries of the quarantine")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    let old = inode(&replica.data()).unwrap();
    replica.reinitialize(&json!({})).await.unwrap();
    let mut absent = 0;
    let exchanged = until(TIMEOUT, "the copy at its place", async || {
        for _ in 0..1000 {
            match inode(&replica.data()) {
                Ok(there) if there != old => return Ok(Some(())),
                Ok(_) => {}
                Err(_) => absent += 1,
            }
        }
        Ok(None)
    });
    cluster.explain(exchanged.await).unwrap();
    assert_eq!(absent, 0, "the data directory was missing");
    cluster.wait_streaming(replica, leader, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let (entries, unfinished) = quarantine(replica).unwrap();
    assert_eq!((entries.len(), unfinished), (1, 0));
    assert_eq!(inode(&entries[0].join("data")).unwrap(), old);
}

/// The evidence for an exchange is valid for 30 s, and the archive takes longer here.
#[tokio::test]
async fn a_slow_archive_does_not_prevent_the_exchange() {
    let command = "test %f != 00000009.history || { sleep 32; false; }";
    let settings = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": command}}});
    let cluster = Cluster::healthy(Spec::generated(2).dcs(&settings).own("it adds a false history file"))
        .await
        .unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let wal = replicas[0].data().join("pg_wal");
    as_operator(&format!(
        "cd {} && touch 00000009.history archive_status/00000009.history.ready",
        wal.display()
    ))
    .await;
    let old = inode(&replicas[0].data()).unwrap();
    replicas[0].reinitialize(&json!({})).await.unwrap();
    let exchanged =
        until(TIMEOUT * 2, "the exchange", async || Ok((inode(&replicas[0].data())? != old).then_some(())));
    cluster.explain(exchanged.await).unwrap();
    cluster.wait_streaming(replicas[0], leader, TIMEOUT).await.unwrap();
}

/// With the operator's own clone command, the old directory is moved aside first.
/// The new one may come from an old backup.
#[tokio::test]
async fn a_copy_that_is_made_after_the_move_must_catch_up_too() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    let (mark, copy) = (replica.dir.join("data.rewind"), replica.dir.join("mark"));
    let command = format!("sh -c 'cp {} {}; false'", mark.display(), copy.display());
    let methods = json!({"create_replica_methods": ["own", "basebackup"], "own": {"command": command}});
    replica.edit(&json!({"postgresql": methods})).unwrap();
    replica.signal(rustix::process::Signal::HUP);
    cluster.wait_log(replica, RELOADED, TIMEOUT).await.unwrap();
    replica.reinitialize(&json!({})).await.unwrap();
    cluster.wait_log(replica, "the data directory was moved aside", TIMEOUT).await.unwrap();
    cluster.explain(cluster.wait_streaming(replica, leader, TIMEOUT).await).unwrap();
    let during_clone: serde_json::Value = serde_json::from_slice(&std::fs::read(copy).unwrap()).unwrap();
    assert!(during_clone["minimum_lsn"].as_u64() > Some(0), "{during_clone}");
    cluster
        .explain(until(TIMEOUT, "the end of the mark", async || Ok((!mark.exists()).then_some(()))).await)
        .unwrap();
}
