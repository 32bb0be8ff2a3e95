//! Takes back what a test has done to a borrowed cluster: its faults, its settings, and what it has created in SQL.

use std::time::Duration;

use anyhow::Context;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::node::ClusterNode;
use crate::cluster::spec::{HaProgram, Spec};
use crate::cluster::wait::until;
use crate::cluster::{Cluster, disk, process};
use crate::fault::FaultedCluster;
use crate::standing::RECOVERY_TIMEOUT;

/// How long a healthy cluster may take to be like new again. After that, a new one is cheaper.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The statements that remove what tests create, in their order. Those that a new cluster would need are left out.
const REMOVALS: &str = "
    select format('drop database %I with (force)', datname) from pg_database union all
    select format('drop table if exists %I cascade', tablename) from pg_tables where schemaname = 'public' union all
    select format('drop owned by %1$I; drop role %1$I', rolname) from pg_roles union all
    select format('drop tablespace %I', spcname) from pg_tablespace";

/// What the next test must find on each server, although only a restart or a person can change it. The names of the
/// synchronous standbys change with the leader.
const SERVER_STATE: &str = "
    select name || '=' || setting from pg_settings
    where context = 'postmaster' and source = 'configuration file' and name not like 'recovery_target%'
        or pending_restart or sourcefile like '%auto.conf' union all
    select 'slot ' || slot_name from pg_replication_slots where slot_name !~ '^n(ode_)?[0-9]' union all
    select 'role ' || rolname from pg_roles where rolcanlogin and rolname !~ '^matriarch' union all
    select 'paused replay' where case when pg_is_in_recovery() then pg_is_wal_replay_paused() end
    order by 1";

/// How many of how many standbys a commit waits for.
const COMMIT_RULE: &str =
    "select regexp_replace(current_setting('synchronous_standby_names'), 'n[0-9]', 'n', 'g')";

/// A cluster as it was before its first test.
#[derive(Debug)]
pub(super) struct InitialState {
    pub spec: Spec,
    /// The configuration file of each node.
    files: Vec<String>,
    /// The dynamic configuration.
    config: Value,
    removals: Vec<String>,
    servers: Vec<String>,
}

impl InitialState {
    /// Reads the state of a healthy cluster.
    pub async fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        wait_applied(cluster).await?;
        let (leader, _) = cluster.roles().await?;
        let files = cluster.nodes.iter().map(|node| std::fs::read_to_string(node.file()));
        Ok(Self {
            spec: cluster.spec.clone(),
            files: files.collect::<Result<_, _>>()?,
            config: leader.get("/config").await?.json(),
            removals: leader.sql(REMOVALS).await?.concat(),
            servers: state_of_servers(cluster).await?,
        })
    }

    /// Lets all hosts run and reach each other, with their initial settings. All else is the work of the cluster.
    pub async fn end_faults(&self, faulted: &FaultedCluster) -> anyhow::Result<()> {
        let cluster = &faulted.cluster;
        faulted.repair_all().await?;
        if !disk::mounted_below(cluster.dir()).is_empty() {
            disk::thaw(cluster.dir());
        }
        process::within(cluster.dir()).into_iter().for_each(|pid| process::signal(pid, Signal::CONT));
        for (node, file) in cluster.nodes.iter().zip(&self.files) {
            restore_file(node, file).await?;
        }
        let dead = cluster.nodes.iter().chain(&cluster.witness).filter(|node| node.pid().is_none());
        dead.into_iter().try_for_each(ClusterNode::start)?;
        let node = cluster.nodes.first().context("the cluster has no nodes")?;
        let restored = until(RECOVERY_TIMEOUT, "the dynamic configuration as it was", async || {
            if node.get("/config").await?.json() == self.config {
                return Ok(Some(()));
            }
            let answer = node.send("PUT", "/config", &self.config).await?;
            anyhow::bail!("{} {}", answer.status, answer.body)
        });
        cluster.explain(restored.await)?;
        wait_applied(cluster).await
    }

    /// Removes what the test has created in a healthy cluster.
    ///
    /// # Errors
    /// What still differs from a new cluster.
    pub async fn restore(&self, cluster: &Cluster) -> anyhow::Result<()> {
        until(RESTORE_TIMEOUT, "a cluster like a new one", async || {
            let (leader, _) = cluster.roles().await?;
            let removals = leader.sql(REMOVALS).await?.concat();
            for removal in removals.iter().filter(|removal| !self.removals.contains(removal)) {
                leader.sql(removal).await?;
            }
            let now = state_of_servers(cluster).await?;
            let new = now.iter().filter(|line| !self.servers.contains(line));
            let differing: Vec<&String> =
                new.chain(self.servers.iter().filter(|line| !now.contains(line))).collect();
            anyhow::ensure!(differing.is_empty(), "{differing:?}");
            Ok(Some(()))
        })
        .await
    }
}

/// Gives a node its initial file. A daemon that was started with other settings is stopped.
async fn restore_file(node: &ClusterNode, initial: &str) -> anyhow::Result<()> {
    let is_changed = std::fs::read_to_string(node.file()).ok().as_deref() != Some(initial);
    if is_changed {
        node.write_text(initial)?;
    }
    if !node.was_started_with(initial) {
        node.stop(RECOVERY_TIMEOUT).await?;
    } else if is_changed {
        node.signal(Signal::HUP);
    }
    Ok(())
}

async fn state_of_servers(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut lines = vec![cluster.roles().await?.0.cell(COMMIT_RULE).await?];
    for node in &cluster.nodes {
        let rows = node.sql(SERVER_STATE).await?.concat();
        lines.extend(rows.into_iter().map(|row| format!("{}: {row}", node.name)));
    }
    Ok(lines)
}

/// Waits until each daemon says that it uses the present dynamic configuration.
pub(super) async fn wait_applied(cluster: &Cluster) -> anyhow::Result<()> {
    let applied = until(RECOVERY_TIMEOUT, "all members to use the settings", async || {
        let config = cluster.store.get(&cluster.key("config")).await?.context("there are no settings")?;
        for node in cluster.nodes.iter().filter(|node| node.program == HaProgram::Matriarch) {
            let record = cluster.store.get(&cluster.key(&format!("members/{}", node.name))).await?;
            let record: Value = serde_json::from_str(&record.context("a member has no record")?.value)?;
            let revision = record.pointer("/matriarch_settings/revision").and_then(Value::as_u64);
            anyhow::ensure!(revision >= Some(config.modified), "{} has {record}", node.name);
        }
        Ok(Some(()))
    });
    cluster.explain(applied.await)
}
