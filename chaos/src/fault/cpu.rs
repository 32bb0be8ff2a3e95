//! Faults of the CPU: keeps all CPUs busy, or limits the CPU time of one host's processes.
//! A limit uses a cgroup quota if possible. Otherwise it stops and continues the processes in turn. The
//! kernel's counters show if the limit worked.

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::process;
use crate::fault::cgroup::LimitedCgroup;
use crate::fault::cpu_limit::{DutyCycle, Throttle};
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault};

/// The period of the CPU quota.
const PERIOD: Duration = Duration::from_millis(100);

/// The number of busy threads for each CPU.
const THREADS_PER_CPU: usize = 2;

/// Threads that keep all CPUs busy. They end when this value is dropped.
#[derive(Debug)]
pub struct BusyThreads {
    _running: Arc<()>,
}

/// Keeps all CPUs of the machine busy.
///
/// # Errors
/// If a thread cannot be started.
pub fn keep_busy() -> anyhow::Result<InjectedFault> {
    let running = Arc::new(());
    let threads = std::thread::available_parallelism()?.get() * THREADS_PER_CPU;
    for _ in 0..threads {
        let running = Arc::downgrade(&running);
        std::thread::Builder::new().name("busy".to_owned()).spawn(move || {
            while running.strong_count() > 0 {
                std::hint::spin_loop();
            }
        })?;
    }
    let undo = FaultRepair::EndThreads(BusyThreads { _running: running });
    Ok(InjectedFault::all(format!("{threads} threads keep all CPUs busy"), undo))
}

/// Processes with a CPU limit.
#[derive(Debug)]
pub enum CpuLimit {
    /// In a cgroup with a quota.
    Group(LimitedCgroup),
    /// Stopped and continued in turn.
    Turns(Throttle),
}

/// Limits the node's processes to this percentage of one CPU.
///
/// # Errors
/// If the processes were never held back.
pub async fn limit(faulted: &FaultedCluster, index: u8, percent: u8) -> anyhow::Result<InjectedFault> {
    let node = faulted.node(index)?;
    let (period, quota) = (PERIOD.as_micros(), PERIOD.as_micros() * u128::from(percent) / 100);
    let limits = [
        ("cpu.cfs_period_us", period.to_string()),
        ("cpu.cfs_quota_us", quota.to_string()),
        ("cpu.max", format!("{quota} {period}")),
    ];
    let limit = match LimitedCgroup::of(&faulted.cluster, node, &["cpu", "cpu,cpuacct"], &limits) {
        Some(group) => CpuLimit::Group(group),
        None => {
            let runs = PERIOD * u32::from(percent) / 100;
            let (share, dir) = (DutyCycle { runs, stopped: PERIOD - runs }, node.dir.clone());
            CpuLimit::Turns(Throttle::processes(move || process::within(&dir), share))
        }
    };
    tokio::time::sleep(PERIOD * 10).await;
    let (held_back, how) = match &limit {
        CpuLimit::Group(group) => (group.count("cpu.stat", "nr_throttled "), "a control group"),
        CpuLimit::Turns(starved) => (u64::from(starved.stops()), "being stopped in turn"),
    };
    anyhow::ensure!(
        held_back > 0,
        "{} was to get {percent} % of a processor, and was never held back",
        node.name
    );
    let words = format!(
        "{} gets {percent} % of a processor, by {how} (held back {held_back} times in the first second)",
        node.name
    );
    Ok(InjectedFault::hit(index, words, FaultRepair::RemoveCpuLimit(limit)))
}

impl CpuLimit {
    /// Removes the limit.
    ///
    /// # Errors
    /// If the processes cannot be moved out of the group.
    pub fn remove_limit(self) -> anyhow::Result<()> {
        match self {
            Self::Group(group) => group.release(),
            Self::Turns(_) => Ok(()),
        }
    }
}
