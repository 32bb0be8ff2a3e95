//! Judges a borrowed cluster after its test, with the invariants of [`crate::check`]: one writer, no lost commit,
//! no panic, and whole again without a person.

use crate::check::history::{FinalState, RunHistory};
use crate::check::{CheckOutcome, no_lost_commit, no_panic, single_writer};
use crate::cluster::Cluster;
use crate::scenarios::schedule::{CommitMode, Schedule};
use crate::standing::RECOVERY_TIMEOUT;
use crate::standing::clients::BackgroundClients;

/// Waits until the cluster is whole and takes writes, and checks the invariants.
pub(super) async fn after_recovery(
    cluster: &Cluster,
    clients: &mut BackgroundClients,
    has_synchronous_commits: bool,
) -> anyhow::Result<()> {
    cluster.wait_healthy(RECOVERY_TIMEOUT).await?;
    cluster.explain(clients.write_once_more().await)?;
    let mut history = history(cluster, clients);
    let (leader, _) = cluster.roles().await?;
    history.schedule.commits =
        if has_synchronous_commits { CommitMode::Generated } else { CommitMode::Async };
    history.end.leader = (0..).zip(&cluster.nodes).find(|(_, node)| node.name == leader.name).map(|it| it.0);
    history.end.present = clients.rows(leader).await?;
    cluster.explain(check(&history))
}

/// Checks the invariants that need no leader.
pub(super) fn without_recovery(cluster: &Cluster, clients: &mut BackgroundClients) -> anyhow::Result<()> {
    check(&history(cluster, clients))
}

fn history(cluster: &Cluster, clients: &mut BackgroundClients) -> RunHistory {
    let nodes = cluster.nodes.iter().chain(&cluster.witness);
    RunHistory {
        schedule: Schedule::default(),
        journal: clients.history(),
        logs: nodes.map(|node| (node.name.clone(), node.whole_log())).collect(),
        end: FinalState::default(),
        ..RunHistory::default()
    }
}

fn check(history: &RunHistory) -> anyhow::Result<()> {
    let verdicts = [single_writer::judge(history), no_lost_commit::judge(history), no_panic::judge(history)];
    let broken = verdicts.iter().filter(|verdict| verdict.finding == CheckOutcome::Broken);
    let broken: Vec<String> = broken
        .map(|verdict| format!("broken: {}: {}", verdict.invariant, verdict.words.join("; ")))
        .collect();
    anyhow::ensure!(broken.is_empty(), "{}", broken.join("\n"));
    Ok(())
}
