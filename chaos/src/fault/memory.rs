//! Limits the memory of a host. If its processes need more, the kernel kills one of them.

use std::time::Duration;

use anyhow::Context;

use crate::fault::cgroup::LimitedCgroup;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault};

/// How long to wait until a process reaches the limit.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often the kernel's counters are read.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sets the limit. Memory that the processes already use does not count.
///
/// # Errors
/// If no process reached the limit.
pub async fn limit(faulted: &FaultedCluster, index: u8, mebibytes: u8) -> anyhow::Result<InjectedFault> {
    let bytes = (u64::from(mebibytes) << 20).to_string();
    let limits = [("memory.limit_in_bytes", bytes.clone()), ("memory.max", bytes)];
    let group = LimitedCgroup::of(&faulted.cluster, faulted.node(index)?, &["memory"], &limits);
    let group = group.context("no control group can limit the memory here")?;
    let refused = || group.count("memory.failcnt", "") + group.count("memory.events", "max ");
    let (node, too_much) = (faulted.node(index)?, format!("select length(repeat('x', {mebibytes} << 21))"));
    let noticed = async {
        while refused() == 0 {
            // Clients with little work need no new memory.
            let _may_be_killed = node.sql(&too_much).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let name = &node.name;
    let in_time = tokio::time::timeout(TIMEOUT, noticed).await.is_ok() || refused() > 0;
    anyhow::ensure!(
        in_time,
        "{name} was to have {mebibytes} MiB more and no more, and never wanted that much"
    );
    let words = format!(
        "{name} has {mebibytes} MiB of memory for whatever is new (the kernel refused more {} times)",
        refused()
    );
    Ok(InjectedFault::hit(index, words, FaultRepair::Relax(index, group)))
}
