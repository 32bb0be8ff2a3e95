//! Actions and mistakes of operators. Examples: promoting by hand, stopping Postgres without the
//! daemon, deleting a data directory, starting a second node with the same name, a switchover under
//! load.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::node::ClusterNode;
use crate::cluster::process;
use crate::cluster::spec::HaProgram;
use crate::cluster::user::RunAs;
use crate::cluster::wait::until;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault};

/// How long an action may take to have an effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an operator retries a reinitialization. Other faults may block it.
const REINIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Prefix of data directories that an operator moved aside.
pub const MOVED_ASIDE: &str = "looked-at-";

/// An action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorAction {
    /// `select pg_promote()` on a replica. Afterwards the operator reinitializes the node, as its message asks.
    PromoteAndRemake,
    /// `pg_ctl stop -m fast`.
    StopPostgres,
    /// `rm -rf` of the contents of the data directory.
    RemoveData,
    /// Starts a second daemon with the same name.
    SecondNode,
    /// Restarts the daemon again and again.
    RestartStorm,
    /// A switchover through the REST API.
    Switchover,
    /// Writes a wrong configuration file and makes the daemon reload it.
    BadConfiguration,
    /// Restarts every daemon, one after the other.
    RollingRestart,
    /// The same, but each daemon starts from this build instead of the older one.
    RollingUpgrade,
    /// Reinitializes a member.
    Reinitialize,
    /// `pg_cancel_backend()` for every commit that waits for a standby.
    CancelWaits,
}

/// What an operator does after the fault.
#[derive(Debug)]
pub enum OperatorCleanup {
    /// Stops the second daemon.
    End(Box<ClusterNode>),
    /// Restores the configuration file of this node.
    Correct(u8, String),
    /// Reinitializes this node.
    Remake(u8),
}

/// Does the action.
///
/// # Errors
/// If it has no effect.
pub async fn act(
    faulted: &FaultedCluster,
    index: u8,
    act: OperatorAction,
    lasts: Duration,
) -> anyhow::Result<InjectedFault> {
    let node = faulted.node(index)?;
    match act {
        OperatorAction::PromoteAndRemake => promote(index, node).await,
        OperatorAction::StopPostgres => stop_postgres(faulted, index, node).await,
        OperatorAction::RemoveData => remove_data(index, node).await,
        OperatorAction::SecondNode => second_node(faulted, index, node).await,
        OperatorAction::RestartStorm => restart_storm(faulted, index, node, lasts).await,
        OperatorAction::Switchover => switchover(faulted, index, node).await,
        OperatorAction::CancelWaits => cancel_waits(index, node).await,
        OperatorAction::BadConfiguration => bad_configuration(index, node).await,
        OperatorAction::RollingRestart => {
            restart_in_turn(faulted, Duration::ZERO, |_| ()).await?;
            Ok(InjectedFault::all("every daemon was restarted, one after the other", FaultRepair::None))
        }
        OperatorAction::RollingUpgrade => {
            let new = faulted.cluster.exe(HaProgram::Matriarch).await?;
            let before = programs(faulted);
            restart_in_turn(faulted, lasts / 3, |node| node.upgrade(new.clone())).await?;
            let same = programs(faulted).into_iter().zip(before).any(|(now, before)| now == before);
            anyhow::ensure!(!same, "a daemon is of the same build as before");
            Ok(InjectedFault::all("every daemon was upgraded, one after the other", FaultRepair::None))
        }
        OperatorAction::Reinitialize => {
            let answer = node.send("POST", "/reinitialize", &json!({"force": true})).await?;
            anyhow::ensure!(answer.status < 300, "{} refuses: {}", node.name, answer.body);
            Ok(InjectedFault::hit(
                index,
                format!("{} is being made anew: {}", node.name, answer.body.trim()),
                FaultRepair::None,
            ))
        }
    }
}

async fn promote(index: u8, node: &ClusterNode) -> anyhow::Result<InjectedFault> {
    anyhow::ensure!(node.cell("select pg_is_in_recovery()").await? == "t", "{} is not a replica", node.name);
    let log = node.data().join("postmaster.pid");
    let before = std::fs::read_to_string(&log).unwrap_or_default();
    // The node may be fenced before `pg_promote()` answers. Look at the effect instead.
    let answer = node.cell("select pg_promote(false)").await?;
    let effect = until(EFFECT_TIMEOUT, "the promotion to show", async || {
        let ended = std::fs::read_to_string(&log).unwrap_or_default() != before;
        let is_primary = matches!(node.cell("select pg_is_in_recovery()").await.as_deref(), Ok("f"));
        Ok((ended || is_primary).then_some(()))
    });
    effect
        .await
        .with_context(|| format!("pg_promote() on {} answered {answer}, and nothing happened", node.name))?;
    let undo = FaultRepair::Operator(OperatorCleanup::Remake(index));
    Ok(InjectedFault::hit(index, format!("an operator ran pg_promote() on {}", node.name), undo))
}

async fn cancel_waits(index: u8, node: &ClusterNode) -> anyhow::Result<InjectedFault> {
    let sql = "select count(pg_cancel_backend(pid)) from pg_stat_activity where wait_event = 'SyncRep'";
    let cancelled = until(EFFECT_TIMEOUT, "a commit that waits for a standby", async || {
        let count = node.cell(sql).await?;
        Ok((count != "0").then_some(count))
    });
    let count = cancelled.await?;
    let words = format!("an operator cancelled {count} commits of {} that waited for a standby", node.name);
    Ok(InjectedFault::hit(index, words, FaultRepair::None))
}

async fn stop_postgres(
    faulted: &FaultedCluster,
    index: u8,
    node: &ClusterNode,
) -> anyhow::Result<InjectedFault> {
    let before = node.postmaster().with_context(|| format!("{} has no postmaster", node.name))?;
    let mut command = Command::new(faulted.cluster.tools.postgres.join("pg_ctl"));
    command.args(["stop", "-m", "fast", "-W", "-D"]).arg(node.data()).current_dir(&node.dir);
    RunAs::choose()?.apply(&mut command);
    process::run(command, EFFECT_TIMEOUT).await?;
    let gone =
        until(EFFECT_TIMEOUT, "the postmaster to end", async || Ok(process::is_over(before).then_some(())));
    gone.await?;
    Ok(InjectedFault::hit(index, format!("an operator ran pg_ctl stop on {}", node.name), FaultRepair::None))
}

async fn remove_data(index: u8, node: &ClusterNode) -> anyhow::Result<InjectedFault> {
    let listing: Vec<PathBuf> = std::fs::read_dir(node.data())?.flatten().map(|entry| entry.path()).collect();
    let control = node.data().join("global/pg_control");
    empty(&listing);
    anyhow::ensure!(!control.exists(), "{} still has its control file", node.name);
    Ok(InjectedFault::hit(
        index,
        format!("an operator removed the data of {} ({} entries)", node.name, listing.len()),
        // An operator must first check the data of a primary, and the files that the replay of a standby creates again.
        FaultRepair::Operator(OperatorCleanup::Remake(index)),
    ))
}

#[allow(clippy::disallowed_methods, reason = "what an operator's rm -rf does, in a throw-away cluster")]
fn empty(listing: &[PathBuf]) {
    for path in listing {
        // Postgres still writes to the directory, so new files may remain, as after `rm -rf`.
        let _left = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    }
}

/// Starts a daemon with a copy of the node's configuration that has other ports and another
/// directory.
async fn second_node(
    faulted: &FaultedCluster,
    index: u8,
    node: &ClusterNode,
) -> anyhow::Result<InjectedFault> {
    let text = std::fs::read_to_string(node.file())?;
    let mut tree: Value = serde_saphyr::from_str(&text).context("read the node's file")?;
    let dir = node.dir.join("twin");
    let host = node.rest.ip();
    crate::cluster::spec::merge(
        &mut tree,
        &json!({
            "restapi": {"listen": format!("{host}:8009"), "connect_address": format!("{host}:8009")},
            "postgresql": {
                "listen": format!("{host}:5439"), "connect_address": format!("{host}:5439"),
                "data_dir": dir.join("data"), "pgpass": dir.join("pgpass"),
                "parameters": {"unix_socket_directories": dir},
            },
        }),
    );
    let exe = faulted.cluster.exe(HaProgram::Matriarch).await?;
    let twin = ClusterNode::prepare(&tree, HaProgram::Matriarch, exe, dir, &RunAs::choose()?)?;
    carry_namespace(&node.dir, &twin.dir)?;
    twin.start()?;
    let tried = until(EFFECT_TIMEOUT, "the second daemon to do something", async || {
        Ok((!twin.log().is_empty()).then_some(()))
    });
    tried.await?;
    let words = format!("a second daemon calls itself {}", node.name);
    Ok(InjectedFault::hit(index, words, FaultRepair::Operator(OperatorCleanup::End(Box::new(twin)))))
}

fn carry_namespace(from: &Path, to: &Path) -> anyhow::Result<()> {
    let name = from.join("netns");
    if name.is_file() {
        std::fs::copy(&name, to.join("netns"))?;
    }
    Ok(())
}

async fn restart_storm(
    faulted: &FaultedCluster,
    index: u8,
    node: &ClusterNode,
    lasts: Duration,
) -> anyhow::Result<InjectedFault> {
    let end = matriarch_dcs::Moment::now() + lasts;
    let mut restarts = 0;
    while matriarch_dcs::Moment::now() < end {
        // Alternate between a clean stop and SIGKILL.
        if restarts % 2 == 0 {
            node.stop(EFFECT_TIMEOUT).await?;
        } else {
            node.kill_coordinator();
        }
        faulted.start_node(node)?;
        restarts += 1;
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
    anyhow::ensure!(restarts > 1, "{} was hardly restarted", node.name);
    Ok(InjectedFault::hit(
        index,
        format!("{} was restarted {restarts} times in {lasts:?}", node.name),
        FaultRepair::None,
    ))
}

async fn switchover(
    faulted: &FaultedCluster,
    index: u8,
    node: &ClusterNode,
) -> anyhow::Result<InjectedFault> {
    let answer = node.send("POST", "/switchover", &json!({"leader": node.name})).await?;
    if answer.status != 200 {
        return Ok(InjectedFault::Missed(format!(
            "the switchover was refused: {} {}",
            answer.status,
            answer.body.trim()
        )));
    }
    let moved = until(EFFECT_TIMEOUT, "another leader", async || {
        Ok(faulted.cluster.leader().await.is_some_and(|now| now.name != node.name).then_some(()))
    });
    moved.await?;
    Ok(InjectedFault::hit(
        index,
        format!("{} was asked to hand over: {}", node.name, answer.body.trim()),
        FaultRepair::None,
    ))
}

async fn bad_configuration(index: u8, node: &ClusterNode) -> anyhow::Result<InjectedFault> {
    let before = std::fs::read_to_string(node.file())?;
    let log = node.log().len();
    std::fs::write(node.file(), format!("{before}\nttl: -1\npostgresql: [wrong\n"))?;
    node.signal(Signal::HUP);
    let complained = until(EFFECT_TIMEOUT, "a complaint about the file", async || {
        Ok((node.log().len() > log).then_some(()))
    });
    complained.await?;
    let words = format!("the file of {} was edited into nonsense", node.name);
    Ok(InjectedFault::hit(index, words, FaultRepair::Operator(OperatorCleanup::Correct(index, before))))
}

/// The program file of each running daemon.
fn programs(faulted: &FaultedCluster) -> Vec<Option<PathBuf>> {
    let started = |pid| std::fs::read_link(format!("/proc/{pid}/exe")).ok();
    faulted.cluster.nodes.iter().map(|node| node.pid().and_then(started)).collect()
}

/// Restarts each daemon, waits until it answers, then pauses for `between`.
async fn restart_in_turn(
    faulted: &FaultedCluster,
    between: Duration,
    change: impl Fn(&ClusterNode),
) -> anyhow::Result<()> {
    for index in faulted.all() {
        let node = faulted.node(index)?;
        let before = node.pid();
        node.stop(EFFECT_TIMEOUT).await?;
        change(node);
        faulted.start_node(node)?;
        let is_back = until(EFFECT_TIMEOUT, "a restarted daemon to answer", async || {
            Ok((node.pid() != before && node.code("/liveness").await == 200).then_some(()))
        });
        is_back.await?;
        tokio::time::sleep(between).await;
    }
    Ok(())
}

/// Reinitializes the node unless it is a healthy replica again. If the node refuses because
/// acknowledged data may be lost, the operator moves the data directory aside. Then the node clones
/// itself.
async fn reinitialize_if_needed(faulted: &FaultedCluster, node: &ClusterNode) -> anyhow::Result<Option<()>> {
    // A server outlives its files for a moment.
    let has_data = node.data().join("global/pg_control").is_file();
    if has_data && node.code("/primary").await == 200 {
        return Ok(Some(()));
    }
    if has_data && node.code("/replica").await == 200 {
        // A standby learns that it has diverged only from a leader.
        let streams = "select exists (select from pg_stat_wal_receiver where status = 'streaming')";
        return Ok((node.cell(streams).await? == "t").then_some(()));
    }
    let answer = node.send("POST", "/reinitialize", &json!({})).await?;
    if answer.body.contains("acknowledged_data_at_risk") {
        node.stop(EFFECT_TIMEOUT).await?;
        let moved = move_aside(node);
        faulted.start_node(node)?;
        return moved.map(Some);
    }
    Ok((answer.status == 200).then_some(()))
}

#[allow(clippy::disallowed_methods, reason = "what an operator's mv does, in a throw-away cluster")]
fn move_aside(node: &ClusterNode) -> anyhow::Result<()> {
    let free = (1..).map(|count| node.data().with_file_name(format!("{MOVED_ASIDE}{count}")));
    let aside = free.into_iter().find(|aside| !aside.exists()).context("a name for what is moved aside")?;
    Ok(std::fs::rename(node.data(), aside)?)
}

/// Does what an operator does after the fault.
///
/// # Errors
/// If it fails.
pub async fn clean_up(faulted: &FaultedCluster, after: OperatorCleanup) -> anyhow::Result<()> {
    match after {
        OperatorCleanup::End(twin) => {
            twin.kill();
            anyhow::ensure!(process::within(&twin.dir).is_empty(), "the second daemon lives on");
            Ok(())
        }
        OperatorCleanup::Remake(index) => {
            let node = faulted.node(index)?;
            until(REINIT_TIMEOUT, "a new copy that was asked for", async || {
                reinitialize_if_needed(faulted, node).await
            })
            .await?;
            faulted.start(&[index])
        }
        OperatorCleanup::Correct(index, text) => {
            let node = faulted.node(index)?;
            std::fs::write(node.file(), text)?;
            node.signal(Signal::HUP);
            faulted.start(&[index])
        }
    }
}
