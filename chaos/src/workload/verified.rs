//! Runs the insert clients against a cluster with the wanted commit safety. Afterwards it checks
//! that no acknowledged row is lost.

use std::time::Duration;

use matriarch_dcs::Moment;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::wait::until;
use crate::workload::{InsertOutcome, InsertRecord, Workload};

/// Time limit of a recovery.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two inserts.
const INSERT_INTERVAL: Duration = Duration::from_millis(20);

/// Whether commits wait for a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitSafety {
    /// Commits wait for any one standby. Then no single failure may lose a row.
    Wait,
    /// Commits do not wait.
    Return,
}

/// Sets the commit safety, creates an empty table and starts a client. Returns when writes are
/// acknowledged.
///
/// # Errors
/// If there is no leader, or the setting does not take effect in time.
pub async fn under_writes(cluster: &Cluster, commits: CommitSafety) -> anyhow::Result<Workload> {
    let (leader, _) = cluster.roles().await?;
    leader.sql("drop table if exists writes").await?;
    // In quorum mode the leader sets this parameter.
    if leader.get("/config").await?.json().get("synchronous_mode").is_none_or(|mode| mode != "quorum") {
        let names = if commits == CommitSafety::Wait { json!("ANY 1 (*)") } else { Value::Null };
        let parameters = json!({"synchronous_standby_names": names});
        cluster.patch_config(&json!({"postgresql": {"parameters": parameters}})).await?;
    }
    let wanted = until(TIMEOUT, "the wanted way of committing", async || {
        let sql = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
        Ok(((leader.cell(sql).await? != "0") == (commits == CommitSafety::Wait)).then_some(()))
    });
    cluster.explain(wanted.await)?;
    let workload = Workload::start(&cluster.servers(), INSERT_INTERVAL).await?;
    workload.wait_acks_after(Moment::now(), TIMEOUT).await?;
    Ok(workload)
}

/// Waits until the cluster is healthy and accepts writes. Then stops the clients and checks the
/// rows.
///
/// # Errors
/// If it does not recover, if there were too few writes, or if a row is lost or was never sent.
pub async fn nothing_is_lost(cluster: &Cluster, workload: Workload) -> anyhow::Result<()> {
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    cluster.explain(workload.wait_acks_after(Moment::now(), TIMEOUT).await)?;
    let verdict = workload.verdict(leader.postgres).await?;
    anyhow::ensure!(verdict.acked > 10, "hardly anything was written: {verdict:?}");
    anyhow::ensure!(verdict.lost.is_empty() && verdict.phantom.is_empty(), "{verdict:?}");
    Ok(())
}

/// Checks that only one server accepted writes at a time. The acknowledged writes, in the order in
/// which they were sent, may change the server at most twice after a single fault.
///
/// # Errors
/// If the server changed more often, or there were too few writes.
pub fn one_writer(records: &[InsertRecord]) -> anyhow::Result<()> {
    let mut acked: Vec<&InsertRecord> =
        records.iter().filter(|record| record.outcome == InsertOutcome::Ok).collect();
    acked.sort_by_key(|record| record.sent);
    let pairs = acked.iter().zip(acked.iter().skip(1));
    let changes: Vec<_> = pairs.filter(|(one, next)| one.server != next.server).collect();
    anyhow::ensure!(acked.len() > 50, "only {} writes were acknowledged", acked.len());
    anyhow::ensure!(changes.len() <= 2, "the writer changed {} times: {changes:#?}", changes.len());
    Ok(())
}
