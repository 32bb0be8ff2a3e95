//! Kills or freezes processes of a node, or all processes of a host.
//! It finds them through the node's directory, so that other processes on this machine are safe.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::node::ClusterNode;
use crate::cluster::process;
use crate::cluster::store::ClusterStore;
use crate::cluster::wait::until;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault};

/// How long a signal may take to have an effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a short-lived process.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(40);
/// How often to look for it. Some processes run only for milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A process or thread of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeProcess {
    /// The matriarch daemon.
    Daemon,
    /// The thread that renews the leader lease.
    Lease,
    /// The fencer.
    Fencer,
    /// Daemon and fencer together.
    DaemonAndFencer,
    /// The postmaster of Postgres.
    Postmaster,
    /// The backend of a client.
    Backend,
    /// A walsender.
    Walsender,
    /// The walreceiver.
    Walreceiver,
    /// `pg_basebackup`. The fault first requests a reinitialization.
    Basebackup,
    /// The daemon, as soon as `pg_basebackup` runs. The fault first requests a reinitialization.
    CloningDaemon,
    /// `pg_rewind`, as soon as it runs.
    Rewind,
    /// The leader of the etcd cluster.
    StoreMember,
}

impl NodeProcess {
    /// The pids of the processes that run now.
    #[must_use]
    pub fn find(self, node: &ClusterNode) -> Vec<i32> {
        match self {
            Self::Daemon => node.pid().into_iter().collect(),
            Self::Lease => node.thread("lease").into_iter().collect(),
            Self::Fencer => node.fencer().into_iter().collect(),
            // Stop the daemon first, so that it does not notice that its fencer stops.
            Self::DaemonAndFencer => node.pid().into_iter().chain(node.fencer()).collect(),
            Self::Postmaster => node.postmaster().into_iter().collect(),
            Self::Backend => {
                titled(node, |title| title.contains("postgres postgres ") && !title.contains("walsender"))
            }
            Self::Walsender => titled(node, |title| title.contains("walsender")),
            Self::Walreceiver => titled(node, |title| title.contains("walreceiver")),
            Self::Basebackup => child(node, "pg_basebackup").into_iter().collect(),
            Self::CloningDaemon => child(node, "pg_basebackup").and(node.pid()).into_iter().collect(),
            Self::Rewind => child(node, "pg_rewind").into_iter().collect(),
            Self::StoreMember => Vec::new(),
        }
    }

    fn is_short_lived(self) -> bool {
        matches!(self, Self::Basebackup | Self::CloningDaemon | Self::Rewind)
    }
}

/// Postgres processes whose title matches.
fn titled(node: &ClusterNode, wanted: impl Fn(&str) -> bool) -> Vec<i32> {
    let title = |pid: &i32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        line.starts_with("postgres:") && wanted(&line)
    };
    process::within(&node.data()).into_iter().filter(title).collect()
}

/// A child process of the daemon with this program name. The kernel lists the children, which is
/// fast.
fn child(node: &ClusterNode, name: &str) -> Option<i32> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid()?)).ok()?.flatten();
    let children = threads.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    let pids: Vec<i32> = children
        .flat_map(|text| text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>())
        .collect();
    pids.into_iter().find(|pid| {
        let exe = std::fs::read_link(format!("/proc/{pid}/exe"));
        exe.is_ok_and(|exe| exe.file_name().is_some_and(|file| file == name))
    })
}

/// Deletes the segments of dynamic shared memory that the server has mapped. From Postgres 15 on, new sessions then
/// fail, because they need the segment of the statistics. The postmaster itself has not mapped that one.
///
/// # Errors
/// If there is no such node.
pub fn lose_shared_memory(faulted: &FaultedCluster, index: u8) -> anyhow::Result<InjectedFault> {
    let node = faulted.node(index)?;
    let missed = InjectedFault::Missed(format!("{} has no shared memory", node.name));
    let Some(pid) = node.postmaster() else { return Ok(missed) };
    let maps_of = |pid| std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    let maps: String = process::working_within(&node.data()).into_iter().map(maps_of).collect();
    let files = maps.split_whitespace().filter(|word| word.starts_with("/dev/shm/PostgreSQL."));
    let deleted =
        files.filter(|file| std::fs::remove_file(format!("/proc/{pid}/root{file}")).is_ok()).count();
    if deleted == 0 {
        return Ok(missed);
    }
    let words = format!("{deleted} segments of the shared memory of {} are deleted", node.name);
    Ok(InjectedFault::hit(index, words, FaultRepair::EndServer(index, pid)))
}

/// Makes an immediate shutdown of this postmaster, unless it has ended.
///
/// # Errors
/// If there is no such node.
pub fn end_server(faulted: &FaultedCluster, index: u8, pid: i32) -> anyhow::Result<()> {
    if faulted.node(index)?.postmaster() == Some(pid) {
        process::signal(pid, Signal::QUIT);
    }
    Ok(())
}

/// Sends SIGKILL.
///
/// # Errors
/// If the process does not end.
pub async fn kill(
    faulted: &FaultedCluster,
    index: u8,
    part: NodeProcess,
    lasts: Duration,
) -> anyhow::Result<InjectedFault> {
    if part == NodeProcess::StoreMember {
        return super::store::kill_leader(faulted).await;
    }
    let node = faulted.node(index)?;
    if matches!(part, NodeProcess::Basebackup | NodeProcess::CloningDaemon) {
        let answer = node.send("POST", "/reinitialize", &json!({"force": true})).await?;
        anyhow::ensure!(answer.status < 300, "{} refuses to be made anew: {}", node.name, answer.body);
    }
    let limit = if part.is_short_lived() { PROCESS_TIMEOUT.max(lasts) } else { Duration::from_millis(500) };
    let Some(pids) = appears(node, part, limit).await else {
        return Ok(InjectedFault::Missed(format!("{} has no {part:?} within {limit:?}", node.name)));
    };
    // One of several backends is enough: Postgres then ends the others itself.
    let victims: Vec<i32> = match part {
        NodeProcess::DaemonAndFencer => pids,
        _ => pids.into_iter().take(1).collect(),
    };
    match part {
        NodeProcess::Daemon | NodeProcess::CloningDaemon => node.kill_coordinator(),
        _ => victims.iter().for_each(|pid| process::signal(*pid, Signal::KILL)),
    }
    let gone = until(EFFECT_TIMEOUT, "the end of what was killed", async || {
        // The daemon is our child process. [`ClusterNode::pid`] collects its exit status.
        let _collected = node.pid();
        Ok(victims.iter().all(|pid| process::is_over(*pid)).then_some(()))
    });
    gone.await.with_context(|| format!("SIGKILL of {part:?} on {} did not take", node.name))?;
    let words = format!("{} of {} killed ({victims:?} is gone)", in_words(part), node.name);
    let undo = match part {
        NodeProcess::Daemon | NodeProcess::DaemonAndFencer | NodeProcess::CloningDaemon => {
            FaultRepair::Start(vec![index])
        }
        _ => FaultRepair::None,
    };
    Ok(InjectedFault::hit(index, words, undo))
}

async fn appears(node: &ClusterNode, part: NodeProcess, limit: Duration) -> Option<Vec<i32>> {
    let deadline = matriarch_dcs::Moment::now() + limit;
    loop {
        let found = part.find(node);
        if !found.is_empty() {
            return Some(found);
        }
        if matriarch_dcs::Moment::now() > deadline {
            return None;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Stops a process with SIGSTOP, or a thread with ptrace.
///
/// # Errors
/// If it keeps running.
pub async fn freeze(faulted: &FaultedCluster, index: u8, part: NodeProcess) -> anyhow::Result<InjectedFault> {
    if part == NodeProcess::StoreMember {
        return super::store::freeze_leader(faulted).await;
    }
    let node = faulted.node(index)?;
    let limit = if part.is_short_lived() { PROCESS_TIMEOUT } else { Duration::from_millis(500) };
    let Some(pids) = appears(node, part, limit).await else {
        return Ok(InjectedFault::Missed(format!("{} has no {part:?}", node.name)));
    };
    if part == NodeProcess::Lease {
        let tid = pids.first().copied().unwrap_or_default();
        let held = StoppedThread::take(tid)?;
        return Ok(InjectedFault::hit(
            index,
            format!("the lease thread of {} stands still", node.name),
            FaultRepair::Release(held),
        ));
    }
    pids.iter().for_each(|pid| process::signal(*pid, Signal::STOP));
    let still = until(EFFECT_TIMEOUT, "what was frozen to stand still", async || {
        Ok(pids.iter().all(|pid| is_stopped(*pid) || process::is_over(*pid)).then_some(()))
    });
    if let Err(error) = still.await {
        resume(&pids)?;
        return Err(error.context(format!("SIGSTOP of {part:?} on {} did not take", node.name)));
    }
    let words = format!("{} of {} frozen ({pids:?} stands still)", in_words(part), node.name);
    Ok(InjectedFault::hit(index, words, FaultRepair::Continue(pids)))
}

/// Sends SIGCONT to the processes that still exist.
///
/// # Errors
/// If one stays stopped.
pub fn resume(pids: &[i32]) -> anyhow::Result<()> {
    for pid in pids.iter().filter(|pid| !process::is_over(**pid)) {
        process::signal(*pid, Signal::CONT);
        anyhow::ensure!(
            !is_stopped(*pid) || process::is_over(*pid),
            "process {pid} does not go on after SIGCONT"
        );
    }
    Ok(())
}

/// True if the kernel reports the process as stopped.
#[must_use]
pub fn is_stopped(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T') || rest.starts_with('t'))
}

/// Kills every process of a host at once.
///
/// # Errors
/// If a process does not end.
pub async fn host_dies(faulted: &FaultedCluster, index: u8) -> anyhow::Result<InjectedFault> {
    let node = faulted.node(index)?;
    let count = process::within(&node.dir).len();
    node.kill();
    let left = process::within(&node.dir);
    anyhow::ensure!(left.is_empty(), "{} should be dead, but {left:?} lives", node.name);
    let words = format!("the host of {} is dead ({count} processes)", node.name);
    Ok(InjectedFault::hit(index, words, FaultRepair::Start(vec![index])))
}

/// Kills every process of every host, as in a power failure of the whole data centre.
///
/// # Errors
/// If a process does not end.
pub async fn all_hosts_die(faulted: &FaultedCluster) -> anyhow::Result<InjectedFault> {
    let all = faulted.all();
    faulted.cluster.kill_all();
    for index in &all {
        let left = process::within(&faulted.node(*index)?.dir);
        anyhow::ensure!(left.is_empty(), "everything should be dead, but {left:?} lives");
    }
    if let (ClusterStore::Etcd(etcd), true) = (&faulted.cluster.store, faulted.cluster.spec.etcd > 0) {
        etcd.signal(Signal::KILL);
        return Ok(InjectedFault::all(
            "every host is dead, the store's too",
            FaultRepair::Store(super::store::StoreRepair::Everything),
        ));
    }
    Ok(InjectedFault::all("every host is dead", FaultRepair::Start(all)))
}

fn in_words(part: NodeProcess) -> &'static str {
    match part {
        NodeProcess::Daemon => "the daemon",
        NodeProcess::Lease => "the lease thread",
        NodeProcess::Fencer => "the fencer",
        NodeProcess::DaemonAndFencer => "the daemon with its fencer",
        NodeProcess::Postmaster => "the postmaster",
        NodeProcess::Backend => "a client's server process",
        NodeProcess::Walsender => "a walsender",
        NodeProcess::Walreceiver => "the walreceiver",
        NodeProcess::Basebackup => "pg_basebackup",
        NodeProcess::CloningDaemon => "the cloning daemon",
        NodeProcess::Rewind => "pg_rewind",
        NodeProcess::StoreMember => "a member of the store",
    }
}

/// A thread that is stopped with ptrace. Only the thread that attached to it can release it, so
/// that one waits.
#[derive(Debug)]
pub struct StoppedThread {
    let_go: Sender<()>,
    holder: JoinHandle<nix::Result<()>>,
}

impl StoppedThread {
    /// Stops the thread with this ID.
    ///
    /// # Errors
    /// If this process may not trace it.
    pub fn take(tid: i32) -> anyhow::Result<Self> {
        let tid = nix::unistd::Pid::from_raw(tid);
        let (let_go, wait): (Sender<()>, Receiver<()>) = channel();
        let (said, taken) = channel();
        let holder = std::thread::spawn(move || {
            let attached = ptrace::attach(tid).and_then(|()| waitpid(tid, Some(WaitPidFlag::__WALL)));
            let is_held = attached.is_ok();
            let _sent = said.send(attached.map(|_| ()));
            // If the process is killed, this thread must collect its exit status. Otherwise the
            // parent waits forever.
            while is_held && wait.recv_timeout(10 * POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if waitpid(tid, Some(WaitPidFlag::__WALL | WaitPidFlag::WNOHANG))
                    != Ok(WaitStatus::StillAlive)
                {
                    return Ok(());
                }
            }
            if is_held { ptrace::detach(tid, None) } else { Ok(()) }
        });
        taken.recv().context("the thread that holds another has died")?.context("hold the thread")?;
        Ok(Self { let_go, holder })
    }

    /// Lets the thread continue.
    ///
    /// # Errors
    /// If the thread that holds it has ended unexpectedly.
    pub fn release(self) -> anyhow::Result<()> {
        let _gone_is_fine = self.let_go.send(());
        // The daemon may have ended meanwhile.
        let _maybe_over =
            self.holder.join().map_err(|_| anyhow::anyhow!("the holder of a thread has died"))?;
        Ok(())
    }
}
