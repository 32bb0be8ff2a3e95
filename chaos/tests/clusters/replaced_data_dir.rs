//! Replaces a data directory with a copy on real servers. The daemon is killed at each step.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::THREE;
use crate::common::sentences::RELOADED;
use crate::custom_methods::as_operator;
use crate::data_dir_copies::shrink;
use crate::quarantine::{entries, free, reinitialize, users};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A step at which the daemon is killed, and if its work takes effect nevertheless.
///
/// The daemon that repairs after one step is the one to be killed at the next. So in each list, that repair must not
/// pass the next step.
type Step = (&'static str, bool);

/// The repair after `exchanged`, `aside` or `marked` passes all three.
const RECLONE_STEPS: [Step; 7] = [
    ("ticket", false),
    ("exchanged", true),
    ("cloned", false),
    ("aside", true),
    ("permit", false),
    ("marked", true),
    ("journal", false),
];

/// A purge that has begun is followed by a new copy, which passes these three too. Its repair passes `purge-renamed`,
/// `purge-half` and `purge-freed`.
const RESTORE_AND_PURGE_STEPS: [Step; 9] = [
    ("exchanged", true),
    ("purge-freed", true),
    ("restore-journal", false),
    ("aside", true),
    ("purge-half", true),
    ("purge-permit", false),
    ("marked", true),
    ("purge-renamed", true),
    ("purge-journal", true),
];

/// Each repair of a restore that has begun passes `restore-emptied` and `restore-back`.
const EXTERNAL_WAL_STEPS: [Step; 4] =
    [("restore-emptied", true), ("restore-aside", true), ("restore-journal", false), ("restore-back", true)];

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

/// A standby whose daemon is killed at each of some steps.
struct Victim<'a> {
    cluster: &'a Cluster,
    leader: &'a ClusterNode,
    replica: &'a ClusterNode,
    steps_ahead: std::slice::Iter<'a, Step>,
}

impl<'a> Victim<'a> {
    /// Restarts the standby, to be killed at the first step.
    async fn of(cluster: &'a Cluster, steps: &'a [Step]) -> Self {
        let (leader, replicas) = cluster.roles().await.unwrap();
        let mut victim = Self { cluster, leader, replica: replicas[0], steps_ahead: steps.iter() };
        victim.replica.stop(TIMEOUT).await.unwrap();
        victim.start().await.unwrap();
        victim
    }

    /// Starts the daemon, to be killed at the next step if there is one. Waits until the cluster is whole.
    async fn start(&mut self) -> anyhow::Result<()> {
        let Self { cluster, leader, replica, .. } = *self;
        let variable = |(step, _): &Step| ("MATRIARCH_TEST_DIES_AT".to_owned(), (*step).to_owned());
        let variables = Vec::from_iter(self.steps_ahead.next().map(variable));
        replica.start_with(&[replica.file().display().to_string()], &variables)?;
        // Postgres may have streamed all the time, so wait for an answer of the daemon too.
        let answers = async || Ok((replica.code("/health").await == 200).then_some(()));
        until(TIMEOUT, "an answer of the daemon", answers).await?;
        cluster.wait_streaming(replica, leader, TIMEOUT).await?;
        cluster.wait_healthy(TIMEOUT).await.map(drop)
    }

    async fn wait_killed(&self) -> anyhow::Result<()> {
        let code = self.replica.wait_end(TIMEOUT).await?;
        anyhow::ensure!(code.is_none(), "it was not killed, but ended with {code:?}");
        Ok(())
    }

    /// Waits until the daemon was killed, and starts it again. Its lock would stay until the end of its lease, which
    /// only the test of the reclone waits for.
    async fn revive(&mut self) -> anyhow::Result<()> {
        self.wait_killed().await?;
        self.start().await?;
        self.cluster.store.delete(&self.cluster.key("matriarch/cluster_lock")).await
    }

    /// The old directory in the quarantine. Makes a new copy if there is none.
    async fn entry(&self) -> anyhow::Result<String> {
        if entries(self.replica, "retired").await?.is_empty() {
            reinitialize(self.cluster, self.replica, self.leader).await;
        }
        let entry = entries(self.replica, "retired").await?.pop();
        entry.ok_or_else(|| anyhow::anyhow!("nothing is in the quarantine"))
    }
}

async fn dies_at(victim: &mut Victim<'_>, step: &str, exchanged: bool) -> anyhow::Result<()> {
    let Victim { leader, replica, .. } = *victim;
    let (old, (before, _)) = (inode(&replica.data())?, quarantine(replica)?);
    leader.sql(&format!("insert into kept values ('{step}')")).await?;
    replica.reinitialize(&json!({})).await?;
    victim.wait_killed().await?;
    // At every step, one of the two directories must be complete and in place.
    let there = inode(&replica.data())?;
    anyhow::ensure!((there != old) == exchanged, "before the restart: {there} instead of {old}");
    anyhow::ensure!(replica.data().join("PG_VERSION").exists() && replica.data().join("global").exists());
    victim.start().await?;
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
    let leader = cluster.roles().await.unwrap().0;
    shrink(leader).await;
    leader.sql("create table kept (step text)").await.unwrap();
    let mut victim = Victim::of(&cluster, &RECLONE_STEPS).await;
    for (step, exchanged) in RECLONE_STEPS {
        let outcome = dies_at(&mut victim, step, exchanged).await;
        cluster.explain(outcome.map_err(|error| error.context(step))).unwrap();
    }
}

async fn dies_restoring(victim: &mut Victim<'_>, restored: bool) -> anyhow::Result<()> {
    let Victim { cluster, replica, .. } = *victim;
    let entry = victim.entry().await?;
    let in_quarantine = |entry: &str| inode(&replica.dir.join("data.quarantine").join(entry).join("data"));
    let (present, old) = (inode(&replica.data())?, in_quarantine(&entry)?);
    let asked =
        cluster.matriarchctl(&["quarantine", "restore", "demo", &replica.name, &entry, "--force"]).await?;
    victim.revive().await.map_err(|error| error.context(format!("{asked:?}")))?;
    let (stands, kept) = if restored { (old, present) } else { (present, old) };
    anyhow::ensure!(inode(&replica.data())? == stands, "another directory is in place");
    let [left] = &entries(replica, "retired").await?[..] else { anyhow::bail!("not one entry") };
    anyhow::ensure!(in_quarantine(left)? == kept, "the other one is not in the quarantine");
    Ok(())
}

async fn dies_freeing(victim: &mut Victim<'_>, begun: bool) -> anyhow::Result<()> {
    let Victim { cluster, replica, .. } = *victim;
    let entry = victim.entry().await?;
    let folder = replica.dir.join("data.quarantine").join(&entry);
    // A copy that has just ended may still have the lock.
    let has_lock = async || {
        Ok(Some(free(cluster, replica, &entry).await?).filter(|asked| !asked.err.contains("ask again")))
    };
    let asked = until(TIMEOUT, "the cluster lock", has_lock).await?;
    victim.revive().await.map_err(|error| error.context(format!("{asked:?}")))?;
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
async fn a_killed_restore_or_purge_is_completed(cluster: &Cluster) {
    let mut victim = Victim::of(cluster, &RESTORE_AND_PURGE_STEPS).await;
    for (step, takes_effect) in RESTORE_AND_PURGE_STEPS {
        let outcome = match step.starts_with("purge-") {
            true => dies_freeing(&mut victim, takes_effect).await,
            false => dies_restoring(&mut victim, takes_effect).await,
        };
        cluster.explain(outcome.map_err(|error| error.context(step))).unwrap();
    }
}

#[tokio::test]
async fn directories_are_exchanged_restored_and_purged_whole() {
    let command = "test %f != 00000009.history || { sleep 32; false; }";
    let settings = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": command}}});
    let spec = Spec::generated(2).dcs(&settings).local(&users());
    let cluster = Cluster::healthy(spec.own("it counts the entries of the quarantine")).await.unwrap();
    shrink(cluster.roles().await.unwrap().0).await;
    the_old_directory_stays_until_the_copy_is_verified(&cluster).await;
    a_killed_restore_or_purge_is_completed(&cluster).await;
    a_slow_archive_does_not_prevent_the_exchange(&cluster).await;
}

/// A restore is killed, with `pg_wal` outside the data directory. The exchange then needs several moves.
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
    shrink(cluster.wait_healthy(TIMEOUT).await.unwrap()).await;
    let mut victim = Victim::of(&cluster, &EXTERNAL_WAL_STEPS).await;
    for (step, restored) in EXTERNAL_WAL_STEPS {
        let outcome = dies_restoring(&mut victim, restored).await;
        cluster.explain(outcome.map_err(|error| error.context(step))).unwrap();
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
async fn the_old_directory_stays_until_the_copy_is_verified(cluster: &Cluster) {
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

/// The evidence for an exchange is valid for 30 s, and the archive takes longer for this false history file.
async fn a_slow_archive_does_not_prevent_the_exchange(cluster: &Cluster) {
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
