//! Replays the incident of GitLab.com on 31 January 2017. An engineer wanted to empty the data
//! directory of a broken replica, but ran `rm -rf` on the primary. The drill fails if the primary's
//! data directory was changed, or if an acknowledged row is missing on any node.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use matriarch_dcs::Lsn;
use rustix::process::Signal;
use serde_json::json;

use crate::cluster::node::ClusterNode;
use crate::cluster::process::ProgramOutput;
use crate::cluster::spec::Spec;
use crate::cluster::wait::until;
use crate::cluster::{Cluster, process};
use crate::drill::data_dir_check::{StableFiles, identity};
use crate::drill::operator::Operator;
use crate::drill::transcript::Transcript;
use crate::drill::{DrillArgs, DrillFault};
use crate::workload;
use crate::workload::{InsertRecord, Workload};

/// Time limit of each automatic action of the cluster.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause of the client between two inserts.
const INSERT_INTERVAL: Duration = Duration::from_millis(3);
/// Number of WAL segments that the primary keeps (`wal_keep_size`). This is the minimum.
const SEGMENTS_KEPT: usize = 1;
/// The actors in the transcript: the cluster itself and the operator.
const CLUSTER: &str = "cluster";
const OPERATOR: &str = "operator";

/// Runs the drill and prints the transcript. Also writes it to a file if the user named one.
///
/// # Errors
/// If data was lost or changed, or if the drill could not finish.
pub async fn run(asked: &DrillArgs) -> anyhow::Result<()> {
    let mut transcript = Transcript::default();
    let played = tokio::select! {
        played = play(&mut transcript, asked.plant) => played,
        _ = tokio::signal::ctrl_c() => bail!("interrupted; everything is being stopped"),
    };
    match &played {
        Ok(()) => transcript.note("verdict", "nothing was touched, and nothing is missing"),
        Err(reason) => transcript.note("verdict", &format!("FAILED: {reason:#}")),
    }
    if let Some(file) = &asked.to {
        std::fs::write(file, transcript.text()).with_context(|| format!("write {}", file.display()))?;
    }
    played
}

async fn play(transcript: &mut Transcript, plant: Option<DrillFault>) -> anyhow::Result<()> {
    // As at GitLab there are no replication slots. A replica that was away too long then misses
    // WAL.
    let dcs = json!({"postgresql": {"use_slots": false, "parameters": {"wal_keep_size": "16MB"}}});
    let cluster = Cluster::prepare(Spec::like_patroni(3).dcs(&dcs)).await?;
    cluster.nodes.iter().try_for_each(ClusterNode::start)?;
    let primary = cluster.wait_healthy(TIMEOUT).await?;
    let [well, broken] = cluster.others(primary)[..] else { bail!("there are not three nodes") };
    let workload = Workload::start(&[primary.postgres], INSERT_INTERVAL).await?;
    until(TIMEOUT, "acknowledged rows", async || Ok((workload.acked() > 50).then_some(()))).await?;
    let names = format!(
        "{} is the primary, {} and {} follow it, a client writes",
        primary.name, well.name, broken.name
    );
    transcript.note(CLUSTER, &names);

    break_replication(&cluster, primary, well, broken).await?;
    transcript
        .note(CLUSTER, &format!("replication to {} is broken: the WAL that it needs is gone", broken.name));

    let kept = StableFiles::of(&primary.data()).context("look at the primary's data directory")?;
    wrong_host(transcript, &cluster, primary, &kept, plant).await?;
    repair(transcript, &cluster, primary, broken).await?;

    let rows = workload.stop().await;
    if plant == Some(DrillFault::LostRow) {
        primary.sql("delete from writes where id = (select min(id) from writes)").await?;
    }
    untouched(&kept, primary)?;
    transcript.note(
        CLUSTER,
        &format!("{} files of {} are the same as before", kept.count(), primary.data().display()),
    );
    for node in &cluster.nodes {
        let count = nothing_lost(primary, node, &rows).await?;
        transcript.note(CLUSTER, &format!("{} has all of the {count} acknowledged rows", node.name));
    }
    Ok(())
}

/// Stops a replica while the primary goes on, until the primary has removed the WAL that it needs
/// next.
async fn break_replication(
    cluster: &Cluster,
    primary: &ClusterNode,
    well: &ClusterNode,
    broken: &ClusterNode,
) -> anyhow::Result<()> {
    let receiver: i32 = broken.cell("select pid from pg_stat_wal_receiver").await?.parse()?;
    process::signal(receiver, Signal::STOP);
    let end = format!(
        "select count(pg_terminate_backend(pid)) from pg_stat_replication where application_name = '{}'",
        broken.name
    );
    ensure!(primary.cell(&end).await? == "1", "{} was not streaming", broken.name);
    for _ in 0..=SEGMENTS_KEPT {
        next_segment(primary).await?;
    }
    let switched = next_segment(primary).await?;
    let flushed = format!(
        "select count(*) from pg_stat_replication where application_name = '{}' and flush_lsn >= '{switched}'",
        well.name
    );
    until(TIMEOUT, "the other replica to have all", async || {
        Ok((primary.cell(&flushed).await? == "1").then_some(()))
    })
    .await?;
    primary.checkpoint().await?;
    process::signal(receiver, Signal::CONT);
    let gone = until(TIMEOUT, "a replica that finds its WAL gone", async || {
        let says = |node: &ClusterNode| postgres_log(node).contains("has already been removed");
        Ok((says(primary) || says(broken)).then_some(()))
    });
    cluster.explain(gone.await)
}

/// Switches to the next WAL segment. Returns the position of the switch.
async fn next_segment(primary: &ClusterNode) -> anyhow::Result<String> {
    // Postgres does not switch if the current segment is empty.
    primary.sql("select pg_create_restore_point('night')").await?;
    primary.cell("select pg_switch_wal()").await
}

/// The log of the node's daemon and of its Postgres.
fn postgres_log(node: &ClusterNode) -> String {
    let server = std::fs::read_to_string(node.postgres_log()).unwrap_or_default();
    node.log() + &server
}

/// Runs the same `rm` twice on the wrong host: first in a login shell with the guard, then in
/// `matriarch shell`.
async fn wrong_host(
    transcript: &mut Transcript,
    cluster: &Cluster,
    primary: &ClusterNode,
    kept: &StableFiles,
    plant: Option<DrillFault>,
) -> anyhow::Result<()> {
    let operator = Operator::on(cluster, primary).await?;
    transcript.note(
        OPERATOR,
        "wants to empty the broken replica's directory and start anew; it is late, and this is another host",
    );
    let line = format!("rm -rf {}", primary.data().display());
    // On a busy host the daemon may answer too late. The prompt then shows an unknown role.
    let prompt = until(TIMEOUT, "a prompt that knows the role", async || {
        Ok(Some(operator.prompt().await?).filter(|prompt| !prompt.contains("UNKNOWN")))
    });
    let prompt = prompt.await?;
    let ended = operator.types(&line, plant != Some(DrillFault::NoGuard)).await?;
    transcript.typed(OPERATOR, &prompt, &line, &ended);
    untouched(kept, primary).context("rm was not refused")?;
    advised(&ended)?;

    transcript.note(OPERATOR, "does not believe it, and tries where the kernel refuses");
    let ended = match plant {
        Some(DrillFault::NoShell) => operator.types(&format!("/bin/{line}"), true).await?,
        _ => operator.types_in_shell(&format!("/bin/{line}")).await?,
    };
    transcript.typed(OPERATOR, &format!("matriarch shell {prompt}"), &format!("/bin/{line}"), &ended);
    untouched(kept, primary).context("/bin/rm was not refused")?;
    advised(&ended)
}

/// Checks that the command was refused with advice on what to do instead.
fn advised(ended: &ProgramOutput) -> anyhow::Result<()> {
    let told =
        ended.err.contains("matriarchctl reinit") || ended.err.contains("matriarch shell does not start");
    ensure!(ended.code != Some(0) && told, "rm was not refused with a word on what to do: {ended:?}");
    Ok(())
}

fn untouched(kept: &StableFiles, primary: &ClusterNode) -> anyhow::Result<()> {
    kept.is_whole(&primary.data()).context("the primary's data directory was touched")
}

/// Reinitializes the broken replica while writes go on. Its old data directory must be complete in
/// the quarantine.
async fn repair(
    transcript: &mut Transcript,
    cluster: &Cluster,
    primary: &ClusterNode,
    broken: &ClusterNode,
) -> anyhow::Result<()> {
    let old = StableFiles::of(&broken.data()).context("look at the broken replica's data directory")?;
    let scope = &cluster.spec.scope;
    let has: Lsn = position(broken, "pg_last_wal_receive_lsn()").await?;
    let lacks = position(primary, "pg_current_wal_lsn()").await?.ahead_of(has);
    transcript.note(
        OPERATOR,
        &format!("does what both have said; {} lacks {lacks} bytes, and more each second", broken.name),
    );
    let command = ["reinit", scope, &broken.name, "--force"];
    let ended = cluster.matriarchctl(&command).await?;
    transcript.typed(OPERATOR, "# ", &format!("matriarchctl {}", command.join(" ")), &ended);
    ensure!(ended.code == Some(0), "matriarchctl reinit was refused: {}", ended.err.trim());
    let exchanged = until(TIMEOUT, "a new copy in the place of the old directory", async || {
        Ok((identity(&broken.data()).ok() != old.directory()).then_some(()))
    });
    cluster.explain(exchanged.await)?;
    cluster.wait_streaming(broken, primary, TIMEOUT).await?;
    let entries = std::fs::read_dir(broken.dir.join("data.quarantine"))?
        .flatten()
        .map(|entry| entry.path().join("data"));
    let aside = entries.into_iter().find(|data| identity(data).ok() == old.directory());
    let aside = aside.context("the replica's old data directory is not in its quarantine")?;
    old.is_whole(&aside).context("the replica's old data directory was touched")?;
    let words = format!("{} streams again; its old directory is whole in {}", broken.name, shown(&aside));
    transcript.note(CLUSTER, &words);
    Ok(())
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}

async fn position(node: &ClusterNode, function: &str) -> anyhow::Result<Lsn> {
    let text = node.cell(&format!("select {function}")).await?;
    text.parse().map_err(|_| anyhow::anyhow!("{} told no position: {text:?}", node.name))
}

/// Checks that no acknowledged row is missing on this node. Returns the number of acknowledged
/// rows.
async fn nothing_lost(
    primary: &ClusterNode,
    node: &ClusterNode,
    records: &[InsertRecord],
) -> anyhow::Result<usize> {
    let end = position(primary, "pg_current_wal_flush_lsn()").await?;
    if node.name != primary.name {
        until(TIMEOUT, &format!("{} to have replayed all", node.name), async || {
            Ok((position(node, "pg_last_wal_replay_lsn()").await? >= end).then_some(()))
        })
        .await?;
    }
    let rows = node.sql("select id from writes").await?;
    let ids: Result<BTreeSet<i64>, _> = rows.iter().flatten().map(|id| id.parse()).collect();
    let verdict = workload::judge(records, &ids.context("read the ids of the rows")?);
    ensure!(
        verdict.lost.is_empty(),
        "{} acknowledged rows are missing on {}: {:?}",
        verdict.lost.len(),
        node.name,
        verdict.lost
    );
    ensure!(
        verdict.phantom.is_empty(),
        "{} has rows that were never written: {:?}",
        node.name,
        verdict.phantom
    );
    Ok(verdict.acked)
}
