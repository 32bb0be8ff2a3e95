//! A data directory is deleted under its running server. The daemon notices it at once, saves the
//! files that are still open, and hands over leadership. It does not replace the remaining files.

use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_core::Reason;
use serde_json::{Value, json};

use crate::common::sentences::{ANY, has_sentence};
use crate::data_dir_copies::shrink;

const TIMEOUT: Duration = Duration::from_secs(60);
const ALARM: &str = "something deletes this data directory";

/// A file next to the data directory with this suffix.
fn beside(node: &ClusterNode, suffix: &str) -> std::path::PathBuf {
    node.data().with_file_name(format!("data{suffix}"))
}

async fn removed(node: &ClusterNode, what: &str) -> anyhow::Result<()> {
    let mut rm = Command::new("/bin/rm");
    rm.arg("-rf").arg(node.data().join(what));
    // Postgres may still write to the directory, so rm can fail.
    process::end_of(rm, TIMEOUT).await?;
    Ok(())
}

async fn told_once(node: &ClusterNode) -> anyhow::Result<()> {
    until(TIMEOUT, "the alarm", async || Ok(node.log().contains(ALARM).then_some(()))).await?;
    anyhow::ensure!(node.log().matches(ALARM).count() == 1, "told more than once");
    Ok(())
}

/// Only `PG_VERSION` is deleted. The server still works, so only the daemon's check can notice it.
async fn one_file(cluster: &Cluster, leader: &ClusterNode) -> anyhow::Result<()> {
    removed(leader, "PG_VERSION").await?;
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await?;
    told_once(leader).await?;
    let waits = until(TIMEOUT, "a node that waits for people", async || {
        let said = Reason::DataDeleted(format!("{ANY}PG_VERSION"));
        Ok(has_sentence(&leader.log(), &said).then_some(()))
    });
    waits.await?;
    anyhow::ensure!(leader.postmaster().is_none() && !leader.data().join("PG_VERSION").exists());
    // An operator restores the saved file, and the node continues by itself.
    let mut copy = Command::new("cp");
    copy.arg("-p").arg(beside(leader, ".vanished-PG_VERSION")).arg(leader.data().join("PG_VERSION"));
    process::run(copy, TIMEOUT).await?;
    cluster.wait_streaming(leader, next, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let clear = async || Ok((!beside(leader, ".vanished").exists()).then_some(()));
    until(TIMEOUT, "the mark to go", clear).await
}

/// The whole directory is deleted.
async fn everything(cluster: &Cluster, leader: &ClusterNode) -> anyhow::Result<()> {
    let control = std::fs::read(leader.data().join("global/pg_control"))?;
    let alarms = leader.log().matches(ALARM).count();
    removed(leader, "").await?;
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await?;
    let told = until(TIMEOUT, "one more alarm", async || {
        Ok((leader.log().matches(ALARM).count() == alarms + 1).then_some(()))
    });
    told.await?;
    let saved = std::fs::read(beside(leader, ".vanished-pg_control"))?;
    anyhow::ensure!(saved.len() == control.len() && saved[..8] == control[..8], "another control file");
    let waits = until(TIMEOUT, "a node that waits for people", async || {
        let why = leader.get("/why").await?.body;
        Ok(has_sentence(&why, &Reason::DataDeleted(ANY.to_owned())).then_some(()))
    });
    waits.await?;
    anyhow::ensure!(
        !leader.data().join("global/pg_control").exists(),
        "something was made over the evidence"
    );
    // An operator moves the rest aside and requests a reinitialization.
    leader.stop(TIMEOUT).await?;
    if leader.data().exists() {
        #[allow(clippy::disallowed_methods, reason = "the test plays the operator")]
        std::fs::rename(leader.data(), leader.dir.join("left"))?;
    }
    leader.start()?;
    let asked = until(TIMEOUT, "a new copy that was asked for", async || {
        Ok((leader.send("POST", "/reinitialize", &json!({})).await?.status == 200).then_some(()))
    });
    asked.await?;
    cluster.wait_streaming(leader, next, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(())
}

/// The leader, as soon as the sync key names a standby that may take over.
async fn backed(cluster: &Cluster) -> anyhow::Result<&ClusterNode> {
    until(TIMEOUT, "a leader and its synchronous standby", async || {
        let Some(leader) = cluster.leader().await else { return Ok(None) };
        let record = cluster.store.get(&cluster.key("sync")).await?;
        let record: Value = record.and_then(|key| serde_json::from_str(&key.value).ok()).unwrap_or_default();
        let named = record["leader"] == leader.name.as_str() && record["sync_standby"].is_string();
        Ok(named.then_some(leader))
    })
    .await
}

/// The WAL goes first, and its directory stays. A shutdown would then send zeros to the standbys.
async fn without_synchronous_mode(cluster: &Cluster) -> anyhow::Result<()> {
    let leader = backed(cluster).await?;
    let asynchronous = json!({"synchronous_mode": false, "synchronous_mode_strict": false});
    cluster.patch_config_on(leader, &asynchronous).await?;
    let waiting = "select count(*) from pg_stat_replication where sync_state <> 'async'";
    cluster.wait_answer(leader, waiting, "0", TIMEOUT).await?;
    let segment = leader.cell("select pg_walfile_name(pg_current_wal_lsn())").await?;
    leader.sql("create table last as select generate_series(1, 1000)").await?;
    let mut rm = Command::new("/bin/rm");
    rm.arg(leader.data().join("pg_wal").join(segment)).arg(leader.data().join("PG_VERSION"));
    process::run(rm, TIMEOUT).await?;
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await?;
    anyhow::ensure!(next.cell("select count(*) from last").await? == "1000", "rows are lost");
    Ok(())
}

async fn pulled(cluster: &Cluster) -> anyhow::Result<()> {
    shrink(cluster.roles().await?.0).await;
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(60)).await?;
    until(TIMEOUT, "acknowledged rows", async || Ok((workload.acked() > 10).then_some(()))).await?;
    one_file(cluster, backed(cluster).await?).await?;
    everything(cluster, backed(cluster).await?).await?;
    let verdict = workload.verdict(cluster.roles().await?.0.postgres).await?;
    anyhow::ensure!(verdict.lost.is_empty() && verdict.phantom.is_empty(), "{verdict:?}");
    without_synchronous_mode(cluster).await
}

#[tokio::test]
async fn a_directory_that_vanishes_under_a_running_leader_is_noticed_at_once() {
    let cluster =
        Cluster::healthy(Spec::generated(3).own("its leaders lose their data directories")).await.unwrap();
    cluster.explain(pulled(&cluster).await).unwrap();
}

/// The control file of a running primary is overwritten. A checkpoint writes it again. The daemon
/// must not stop the server, because it might not start again.
#[tokio::test]
async fn a_control_file_that_is_written_over_is_written_anew() {
    let cluster = crate::THREE.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let (file, postmaster) = (leader.data().join("global/pg_control"), leader.postmaster());
    let head = || std::fs::read(&file).map(|bytes| bytes[..12].to_vec());
    let before = head().unwrap();
    let mut over = std::fs::OpenOptions::new().write(true).open(&file).unwrap();
    std::io::Write::write_all(&mut over, &[0; 512]).unwrap();
    let anew = until(TIMEOUT, "the control file", async || Ok((head()? == before).then_some(())));
    cluster.explain(anew.await).unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
    assert_eq!(leader.postmaster(), postmaster, "{}", cluster.report());
}
