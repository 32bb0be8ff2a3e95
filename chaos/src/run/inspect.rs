//! Looks at a running cluster: whether it is whole, and what `matriarchctl` says about it.

use anyhow::{Context, ensure};

use crate::check::shown_state::{ActualState, ShownState};
use crate::cluster::hosts::Host;
use crate::cluster::net::RAFT;
use crate::commands::ctl::{self, CommandLine};
use crate::fault::{FaultTarget, FaultedCluster};
use crate::scenarios::schedule::CommitMode;

/// Returns the state of a whole cluster: one member leads, the others stream from it, and commits wait for them.
///
/// # Errors
/// What is missing.
pub async fn whole(faulted: &FaultedCluster, commits: CommitMode) -> anyhow::Result<ActualState> {
    let index = faulted.choose(FaultTarget::Leader).await.context("there is no leader")?;
    let (leader, cluster) = (faulted.node(index)?, &faulted.cluster);
    let sql = "select application_name, sync_state in ('sync', 'quorum') from pg_stat_replication \
               where state = 'streaming'";
    let streaming = leader.sql(sql).await?;
    let mut state = ActualState { leader: leader.name.clone(), ..ActualState::default() };
    for standby in faulted.serving().into_iter().filter(|node| *node != index) {
        let node = faulted.node(standby)?;
        let row = streaming.iter().find(|row| row.first() == Some(&node.name));
        let row = row.with_context(|| format!("{} does not stream from {}", node.name, leader.name))?;
        ensure!(node.code("/replica").await == 200, "{} fails the health check of a replica", node.name);
        state.standbys.insert(node.name.clone(), row.last().is_some_and(|confirms| confirms == "t"));
    }
    let is_awaited = state.standbys.is_empty() || state.standbys.values().any(|confirms| *confirms);
    ensure!(is_awaited || !commits.are_kept(), "commits on {} wait for no standby", leader.name);
    state.timeline = leader.timeline().await?;
    state.kept = faulted.kept().map(|node| Host::Node(node).dir());
    if cluster.spec.etcd == 0 {
        let hosts =
            faulted.all().into_iter().map(Host::Node).chain(cluster.spec.witness.then_some(Host::Store(0)));
        state.voters = hosts.map(|host| format!("{}:{RAFT}", cluster.net().front(host.number()))).collect();
    }
    Ok(state)
}

/// Runs `list`, `why` and `store members` on a host.
///
/// # Errors
/// If one of them fails.
pub async fn shown(faulted: &FaultedCluster, host: u8) -> anyhow::Result<ShownState> {
    let table = async |words| CommandLine::ctl(host, words).json(faulted).await;
    Ok(ShownState {
        list: table("list").await?,
        why: table("why").await?,
        store: if faulted.cluster.spec.etcd == 0 { table("store members").await? } else { Vec::new() },
    })
}

/// Returns the open operation, if `list` does not show it.
///
/// # Errors
/// If the store does not answer.
pub async fn hidden_operation(faulted: &FaultedCluster) -> anyhow::Result<Option<String>> {
    let open = async || anyhow::Ok(ctl::operation(faulted).await?.filter(|last| last.result.is_none()));
    if open().await?.is_none() || CommandLine::ctl(0, "list").succeed(faulted).await?.contains("Operation: ")
    {
        return Ok(None);
    }
    Ok(open().await?.map(|operation| operation.to_string()))
}
