//! A data directory may be replaced only if several conditions (proofs) are met. If one is missing,
//! the request is refused with the reason, the server keeps running and no file is moved.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, holds_for, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::THREE;
use crate::approvals::{ALICE, BOB, agree, call, users, waiting};
use crate::data_dir_copies::like_patroni_cached;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Device and inode of the files that a running server never replaces, and of the quarantine's
/// entries.
fn inodes(node: &ClusterNode) -> anyhow::Result<BTreeMap<String, (u64, u64)>> {
    let mut found = BTreeMap::new();
    let mut note = |path: &Path| -> anyhow::Result<()> {
        let meta = std::fs::symlink_metadata(path)?;
        found.insert(path.display().to_string(), (meta.dev(), meta.ino()));
        Ok(())
    };
    note(&node.data())?;
    for name in ["PG_VERSION", "global/pg_control", "pg_wal", "base", "base/1/1259"] {
        note(&node.data().join(name))?;
    }
    for entry in std::fs::read_dir(node.data().join("base"))? {
        note(&entry?.path())?;
    }
    let quarantine = node.dir.join("data.quarantine");
    if quarantine.exists() {
        note(&quarantine)?;
        for entry in std::fs::read_dir(quarantine)? {
            note(&entry?.path())?;
        }
    }
    Ok(found)
}

/// Requests a reinitialization, which must be refused with this text. No file may move and the
/// server must not restart.
async fn refused(node: &ClusterNode, words: &str) -> anyhow::Result<()> {
    let before = inodes(node)?;
    let start = node.cell("select pg_postmaster_start_time()").await?;
    // A busy node or leader may first give another reason.
    let answered = until(TIMEOUT, words, async || {
        let answer = node.send("POST", "/reinitialize", &json!({})).await?;
        anyhow::ensure!(answer.status != 503 || answer.body.contains(words), "{answer:?}");
        Ok(Some(answer))
    });
    let answer = answered.await?;
    anyhow::ensure!(answer.status == 503, "{words:?}: {answer:?}");
    anyhow::ensure!(inodes(node)? == before, "{words:?}: something has moved");
    anyhow::ensure!(node.cell("select pg_postmaster_start_time()").await? == start, "{words:?}: a restart");
    Ok(())
}

/// If a single proof is missing, the request is refused and no file is moved.
async fn no_directory_moves_if_one_check_fails(cluster: &Cluster) -> anyhow::Result<()> {
    // The synchronous standby keeps its role.
    let (leader, _, replica) = synchronous_roles(cluster).await?;
    // Proof 1: only files of Postgres.
    let photos = replica.data().join("photos");
    std::fs::write(&photos, "dear")?;
    refused(replica, "it contains \"photos\", which does not belong to Postgres").await?;
    std::fs::remove_file(&photos)?;
    // Proof 3: the leader answers and belongs to the same cluster.
    leader.sql("alter role rewinder nologin").await?;
    refused(replica, "does not answer SQL").await?;
    leader.sql("alter role rewinder login").await?;
    // Proof 6: enough disk space for the copy.
    let space = |value: Value| json!({"matriarch": {"min_free_space": value}});
    cluster.patch_config(&space(json!("900TB"))).await?;
    let noticed = until(TIMEOUT, "a refusal for want of space", async || {
        let asked = refused(replica, "a copy beside it needs").await;
        Ok(asked.is_ok().then_some(()))
    });
    noticed.await?;
    cluster.patch_config(&space(json!(null))).await?;
    // Proof 7: the node is not the leader.
    let answer = leader.send("POST", "/reinitialize", &json!({})).await?;
    anyhow::ensure!(answer.status == 503 && answer.body.contains("leader"), "{answer:?}");
    // Without these problems the request succeeds.
    let old = inodes(replica)?;
    let goes = until(TIMEOUT, "a new copy", async || {
        Ok((replica.send("POST", "/reinitialize", &json!({})).await?.status == 200).then_some(()))
    });
    goes.await?;
    cluster.wait_streaming(replica, leader, TIMEOUT).await?;
    let exchanged = until(TIMEOUT, "another directory", async || Ok((inodes(replica)? != old).then_some(())));
    exchanged.await?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(())
}

async fn waits_for_the_cluster_lock(cluster: &Cluster) -> anyhow::Result<()> {
    let (leader, replicas) = cluster.roles().await?;
    let (one, other) = (replicas[0], replicas[1]);
    let key = cluster.key("matriarch/cluster_lock");
    cluster.store.put(&key, "n9: a rewind of n9").await?;
    let before = [(one, inode(one)?), (other, inode(other)?)];
    for node in [one, other] {
        node.reinitialize(&json!({})).await?;
    }
    for (node, old) in before {
        cluster.wait_log(node, "the lock is held by n9: a rewind of n9", TIMEOUT).await?;
        anyhow::ensure!(inode(node)? == old, "{} has not waited", node.name);
    }
    // The two requests run one after the other, and the key is deleted at the end.
    cluster.store.delete(&key).await?;
    for (node, old) in before {
        // Do not count the entries of the quarantine: an older one may be freed at any time.
        let exchanged =
            until(2 * TIMEOUT, "both exchanged", async || Ok((inode(node)? != old).then_some(())));
        exchanged.await?;
        cluster.wait_streaming(node, leader, TIMEOUT).await?;
    }
    cluster.wait_healthy(TIMEOUT).await?;
    // If the store is slow, the key disappears only when its lease expires.
    let free = until(TIMEOUT, "the cluster lock to be released", async || {
        Ok(cluster.store.get(&key).await?.is_none().then_some(()))
    });
    free.await
}

/// Only one member of the cluster replaces its data directory at a time. Others wait, with their
/// old directory in place.
#[tokio::test]
async fn one_member_at_a_time_acts_on_a_data_directory() {
    let cluster = THREE.lend().await.unwrap();
    cluster.explain(waits_for_the_cluster_lock(&cluster).await).unwrap();
}

/// The name of the synchronous standby in the sync key.
async fn synchronous_standby(cluster: &Cluster) -> anyhow::Result<String> {
    until(TIMEOUT, "a synchronous standby in the record", async || {
        let record = cluster.store.get(&cluster.key("sync")).await?;
        let record: Value = record.and_then(|key| serde_json::from_str(&key.value).ok()).unwrap_or_default();
        Ok(record["sync_standby"].as_str().map(str::to_owned))
    })
    .await
}

fn named<'a>(cluster: &'a Cluster, name: &str) -> anyhow::Result<&'a ClusterNode> {
    let node = cluster.nodes.iter().find(|node| node.name == name);
    node.ok_or_else(|| anyhow::anyhow!("there is no {name}"))
}

/// The leader, its synchronous standby, and the third member.
async fn synchronous_roles(cluster: &Cluster) -> anyhow::Result<(&ClusterNode, &ClusterNode, &ClusterNode)> {
    let standby = named(cluster, &synchronous_standby(cluster).await?)?;
    let (leader, replicas) = cluster.roles().await?;
    let other =
        *replicas.iter().find(|node| node.name != standby.name).ok_or_else(|| anyhow::anyhow!("no third"))?;
    Ok((leader, standby, other))
}

/// Synchronous mode, after a failover that accepted a data loss: nodes with acknowledged rows keep
/// their data directory, whatever the settings allow. They log the reason until two people approve
/// the loss.
async fn a_directory_with_possibly_acknowledged_commits_stays(cluster: &Cluster) -> anyhow::Result<()> {
    let (leader, standby, other) = synchronous_roles(cluster).await?;
    leader.sql("create table promised (id int); insert into promised values (1)").await?;
    let has_it = until(TIMEOUT, "the first row on the asynchronous replica", async || {
        let rows = other.sql("select count(*) from promised").await.unwrap_or_default();
        Ok((rows.concat() == ["1"]).then_some(()))
    });
    has_it.await?;
    // From now on, acknowledged rows are only on the leader and its synchronous standby.
    let receiver: i32 = other.cell("select pid from pg_stat_wal_receiver").await?.parse()?;
    matriarch_chaos::cluster::process::signal(receiver, Signal::STOP);
    leader.sql("insert into promised values (2)").await?;
    leader.kill();
    standby.kill();
    matriarch_chaos::cluster::process::signal(receiver, Signal::TERM);
    matriarch_chaos::cluster::process::signal(receiver, Signal::CONT);
    // An operator accepts the loss and names the asynchronous replica as candidate.
    let taken = until(TIMEOUT, "a failover to the asynchronous replica", async || {
        let answer = other.send("POST", "/failover", &json!({"candidate": other.name})).await?;
        Ok((answer.status == 200).then_some(()))
    });
    taken.await?;
    cluster.wait_leader(&[&leader.name, &standby.name], TIMEOUT).await?;
    other.sql("insert into promised values (3)").await?;
    let before = [inode(leader)?, inode(standby)?];
    for node in [leader, standby] {
        node.start()?;
    }
    for node in [leader, standby] {
        let told = until(TIMEOUT, "acknowledged_data_at_risk", async || {
            Ok(node.log().contains("acknowledged_data_at_risk").then_some(()))
        });
        told.await?;
    }
    // Neither pg_rewind nor a clone may run, although the settings allow both.

    let span = Duration::from_secs(15);
    holds_for(span, "both stay down", async || Ok(leader.postmaster().or(standby.postmaster()).is_none()))
        .await?;
    anyhow::ensure!([inode(leader)?, inode(standby)?] == before, "a directory was moved");
    for node in [leader, standby] {
        // The message appears as an error and as a reason for each way to rejoin, but not again
        // with each attempt.
        let told = node.log().matches("acknowledged_data_at_risk").count();
        anyhow::ensure!(told <= 6, "{} says {told} times why it does not come back", node.name);
    }
    at_risk(leader).await?;
    agreed_loss(cluster, leader, other).await?;
    // A loss on the standby was not approved. An operator can also move its directory aside, and
    // then it clones itself.
    at_risk(standby).await?;
    standby.stop(TIMEOUT).await?;
    #[allow(clippy::disallowed_methods, reason = "the test plays the operator")]
    std::fs::rename(standby.data(), standby.dir.join("looked-at"))?;
    standby.start()?;
    cluster.wait_streaming(standby, other, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(())
}

/// Checks that a reinitialization is refused. Waits first until no repair is running.
async fn at_risk(node: &ClusterNode) -> anyhow::Result<()> {
    let answer = until(TIMEOUT, "an answer between two repairs", async || {
        let answer = node.send("POST", "/reinitialize", &json!({})).await?;
        Ok((!answer.body.contains("in progress")).then_some(answer))
    });
    let answer = answer.await?;
    anyhow::ensure!(answer.status == 503 && answer.body.contains("acknowledged_data_at_risk"), "{answer:?}");
    Ok(())
}

/// Two people approve that the data of this node goes into the quarantine. An automatic repair may
/// not use the approval, only a reinitialization of this node. The old directory must be complete
/// in the quarantine.
async fn agreed_loss(cluster: &Cluster, node: &ClusterNode, leader: &ClusterNode) -> anyhow::Result<()> {
    let old = inode(node)?;
    let request = waiting(node, ALICE, "lose").await;
    // The request alone is not enough.
    at_risk(node).await?;
    let (code, text) = agree(node, BOB, &request).await;
    anyhow::ensure!(code == 200 && text.contains("matriarchctl reinit"), "{code} {text}");
    let (_, told) = call(node, ALICE, "GET", "/approvals", &Value::Null).await;
    let told: Value = serde_json::from_str(&told)?;
    anyhow::ensure!(told["lose"]["by"] == json!(["alice", "bob"]), "{told}");
    anyhow::ensure!(told["unprotected"].is_null(), "{told}");
    // The node tries to rejoin every few seconds, and is still refused.
    holds_for(Duration::from_secs(15), "the old directory stays", async || Ok(inode(node)? == old)).await?;
    let goes = until(TIMEOUT, "a new copy that was asked for", async || {
        Ok((node.send("POST", "/reinitialize", &json!({})).await?.status == 200).then_some(()))
    });
    goes.await?;
    cluster.wait_streaming(node, leader, TIMEOUT).await?;
    let kept =
        std::fs::read_dir(node.dir.join("data.quarantine"))?.flatten().map(|entry| entry.path().join("data"));
    let kept = kept.filter_map(|data| std::fs::symlink_metadata(data).ok()).any(|found| found.ino() == old);
    anyhow::ensure!(kept, "what was agreed to be lost is not in the quarantine");
    let (_, told) = call(node, ALICE, "GET", "/approvals", &Value::Null).await;
    let told: Value = serde_json::from_str(&told)?;
    anyhow::ensure!(told["lose"].is_null(), "the new directory is another one: {told}");
    Ok(())
}

fn inode(node: &ClusterNode) -> anyhow::Result<u64> {
    Ok(std::fs::symlink_metadata(node.data())?.ino())
}

#[tokio::test]
async fn a_directory_moves_only_with_every_proof() {
    let settings = json!({
        "synchronous_mode": true,
        "postgresql": {
            "use_pg_rewind": true,
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
        },
    });
    // Use etcd, because two of the three nodes die.
    let cluster = Cluster::healthy(
        like_patroni_cached(3).dcs(&settings).local(&users()).own("it loses confirmed commits on purpose"),
    )
    .await
    .unwrap();
    cluster.explain(no_directory_moves_if_one_check_fails(&cluster).await).unwrap();
    cluster.explain(a_directory_with_possibly_acknowledged_commits_stays(&cluster).await).unwrap();
}
