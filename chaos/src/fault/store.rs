//! Faults of the store: failed members, a lost quorum, keys or leases that an operator or a bug
//! deletes.
//! Each effect is verified in the store.

use std::time::Duration;

use anyhow::Context;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::cluster::etcd::EtcdCluster;
use crate::cluster::process;
use crate::cluster::store::ClusterStore;
use crate::cluster::wait::until;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault, Partition, partition, processes};

/// How long an effect may take.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the store may take to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// What fails or is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreFault {
    /// The leader of etcd is killed. It starts again when the fault ends.
    Leader,
    /// The leader of etcd is frozen.
    LeaderFrozen,
    /// A majority of the members is killed.
    Quorum,
    /// The whole store stops answering: members are frozen, or their connections are cut.
    Silence,
    /// All data: every member starts again with an empty directory.
    Everything,
    /// The leader key, deleted by hand.
    LeaderKey,
    /// The leader key, overwritten with the name of a node that does not exist.
    LeaderKeyOverwritten,
    /// The lease of the leader key, revoked by hand.
    LeaderLease,
    /// The sync key, deleted by hand.
    SyncKey,
    /// Disk space: etcd refuses writes and new leases.
    Space,
    /// The witness is killed. It starts again when the fault ends.
    Witness,
}

impl StoreFault {
    /// True if the harness can do this only with etcd.
    #[must_use]
    pub fn is_of_etcd(self) -> bool {
        matches!(self, Self::Leader | Self::LeaderFrozen | Self::Quorum | Self::Everything | Self::Space)
    }
}

/// How to repair the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreRepair {
    /// Start members that do not run.
    Members,
    /// Continue frozen members.
    Thaw,
    /// Clear the alarm.
    Space,
    /// Start all members and nodes.
    Everything,
}

/// Injects a fault of the store.
///
/// # Errors
/// If it has no effect.
pub async fn inject(faulted: &FaultedCluster, loss: StoreFault) -> anyhow::Result<InjectedFault> {
    match loss {
        StoreFault::Leader => kill_leader(faulted).await,
        StoreFault::LeaderFrozen => freeze_leader(faulted).await,
        StoreFault::Quorum => quorum(etcd(faulted)?),
        StoreFault::Silence => silence(faulted).await,
        StoreFault::Everything => everything(etcd(faulted)?).await,
        StoreFault::LeaderKey | StoreFault::SyncKey => {
            let name = faulted.cluster.key(if loss == StoreFault::LeaderKey { "leader" } else { "sync" });
            let Some(key) = faulted.cluster.store.get(&name).await? else {
                return Ok(InjectedFault::Missed(format!("there is no key {name}")));
            };
            faulted.cluster.store.delete(&name).await?;
            changed(faulted, &name, key.modified).await?;
            Ok(InjectedFault::all(format!("the key {name} ({}) was deleted", key.value), FaultRepair::None))
        }
        StoreFault::LeaderKeyOverwritten => {
            let name = faulted.cluster.key("leader");
            let before = faulted.cluster.store.get(&name).await?.context("there is no leader key")?;
            faulted.cluster.store.put(&name, "other-leader").await?;
            changed(faulted, &name, before.modified).await?;
            Ok(InjectedFault::all(
                format!("the key {name} says other-leader instead of {}", before.value),
                FaultRepair::None,
            ))
        }
        StoreFault::LeaderLease => {
            let name = faulted.cluster.key("leader");
            let before = faulted.cluster.store.get(&name).await?.context("there is no leader key")?;
            anyhow::ensure!(before.lease != 0, "the leader key hangs on no lease");
            faulted.cluster.store.revoke(before.lease).await?;
            changed(faulted, &name, before.modified).await?;
            Ok(InjectedFault::all(format!("the lease of {} was revoked", before.value), FaultRepair::None))
        }
        StoreFault::Witness => {
            let witness = faulted.cluster.witness.as_ref().filter(|witness| witness.pid().is_some());
            let witness = witness.context("there is no running witness")?;
            witness.kill();
            anyhow::ensure!(witness.pid().is_none(), "the witness lives on after SIGKILL");
            Ok(InjectedFault::all("the witness is dead", FaultRepair::StartWitness))
        }
        StoreFault::Space => {
            etcd(faulted)?.alarm_no_space(true).await?;
            if faulted.cluster.store.put("/chaos/room", "x").await.is_ok() {
                etcd(faulted)?.alarm_no_space(false).await?;
                anyhow::bail!("etcd takes writes although it should have no space");
            }
            Ok(InjectedFault::all(
                "etcd has no space: it refuses writes and new leases",
                FaultRepair::Store(StoreRepair::Space),
            ))
        }
    }
}

/// Waits until the key was changed or deleted.
async fn changed(faulted: &FaultedCluster, name: &str, before: u64) -> anyhow::Result<()> {
    let seen = until(EFFECT_TIMEOUT, "the change of a key", async || {
        let now = faulted.cluster.store.get(name).await?;
        Ok((now.map(|key| key.modified) != Some(before)).then_some(()))
    });
    seen.await
}

fn etcd(faulted: &FaultedCluster) -> anyhow::Result<&EtcdCluster> {
    match &faulted.cluster.store {
        ClusterStore::Etcd(etcd) => Ok(etcd),
        ClusterStore::Embedded(_) => anyhow::bail!("this fault is one of etcd: run it with --store etcd"),
    }
}

/// Kills the leader of etcd.
///
/// # Errors
/// If etcd has no leader, or the process does not end.
pub async fn kill_leader(faulted: &FaultedCluster) -> anyhow::Result<InjectedFault> {
    let etcd = etcd(faulted)?;
    let index = etcd.leading().await?;
    let pid = etcd.pid(index).context("the leading member of etcd does not run")?;
    etcd.signal_member(index, Signal::KILL);
    anyhow::ensure!(process::is_over(pid), "the member of etcd lives on after SIGKILL");
    Ok(InjectedFault::all(
        format!("e{}, which led etcd, is dead", index + 1),
        FaultRepair::Store(StoreRepair::Members),
    ))
}

/// Freezes the leader of etcd.
///
/// # Errors
/// If etcd has no leader, or the process keeps running.
pub async fn freeze_leader(faulted: &FaultedCluster) -> anyhow::Result<InjectedFault> {
    let etcd = etcd(faulted)?;
    let index = etcd.leading().await?;
    let pid = etcd.pid(index).context("the leading member of etcd does not run")?;
    etcd.signal_member(index, Signal::STOP);
    let still = until(EFFECT_TIMEOUT, "a frozen member to stand still", async || {
        Ok(processes::is_stopped(pid).then_some(()))
    });
    if let Err(error) = still.await {
        etcd.signal_member(index, Signal::CONT);
        return Err(error);
    }
    Ok(InjectedFault::all(
        format!("e{}, which led etcd, is frozen", index + 1),
        FaultRepair::Continue(vec![pid]),
    ))
}

fn quorum(etcd: &EtcdCluster) -> anyhow::Result<InjectedFault> {
    let most = etcd.members() / 2 + 1;
    let pids: Vec<i32> = (0..most).filter_map(|index| etcd.pid(index)).collect();
    (0..most).for_each(|index| etcd.signal_member(index, Signal::KILL));
    anyhow::ensure!(pids.iter().all(|pid| process::is_over(*pid)), "members of etcd live on after SIGKILL");
    let words = format!("{most} of {} members of etcd are dead: no quorum", etcd.members());
    Ok(InjectedFault::all(words, FaultRepair::Store(StoreRepair::Members)))
}

async fn silence(faulted: &FaultedCluster) -> anyhow::Result<InjectedFault> {
    match &faulted.cluster.store {
        ClusterStore::Etcd(etcd) => {
            etcd.signal(Signal::STOP);
            let pids: Vec<i32> = (0..etcd.members()).filter_map(|index| etcd.pid(index)).collect();
            let still = until(EFFECT_TIMEOUT, "the frozen store to stand still", async || {
                Ok(pids.iter().all(|pid| processes::is_stopped(*pid)).then_some(()))
            });
            let frozen = still.await;
            if frozen.is_err() || etcd.revision().await.is_ok() {
                etcd.signal(Signal::CONT);
                frozen?;
                anyhow::bail!("the frozen store still answers");
            }
            Ok(InjectedFault::all(
                "every member of etcd is frozen: the store is silent",
                FaultRepair::Store(StoreRepair::Thaw),
            ))
        }
        ClusterStore::Embedded(_) => {
            let all = faulted.all();
            let cuts =
                all.iter().flat_map(|node| partition::around(faulted, *node, Partition::StoreOnly)).collect();
            let number = faulted.cut(cuts).await?;
            Ok(InjectedFault::all(
                "all links between members of the store are cut",
                FaultRepair::RemoveCuts(number),
            ))
        }
    }
}

async fn everything(etcd: &EtcdCluster) -> anyhow::Result<InjectedFault> {
    let before = etcd.keys("/service/").await?.len();
    etcd.signal(Signal::KILL);
    etcd.forget().await?;
    (0..etcd.members()).try_for_each(|index| etcd.start_member(index))?;
    etcd.wait_ready(RECOVERY_TIMEOUT).await?;
    let words = format!("etcd has forgotten everything ({before} keys), and is a new cluster");
    Ok(InjectedFault::all(words, FaultRepair::None))
}

/// Repairs the store and waits until it answers.
///
/// # Errors
/// If it does not answer.
pub async fn recover(faulted: &FaultedCluster, recovery: StoreRepair) -> anyhow::Result<()> {
    let etcd = etcd(faulted)?;
    match recovery {
        StoreRepair::Members | StoreRepair::Everything => {
            for index in (0..etcd.members()).filter(|index| etcd.pid(*index).is_none()) {
                etcd.start_member(index)?;
            }
        }
        StoreRepair::Thaw => etcd.signal(Signal::CONT),
        StoreRepair::Space => etcd.alarm_no_space(false).await?,
    }
    etcd.wait_ready(RECOVERY_TIMEOUT).await?;
    if recovery == StoreRepair::Everything {
        faulted.start(&faulted.all())?;
    }
    Ok(())
}
