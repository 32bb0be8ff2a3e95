//! Adds up the CPU time of the processes of a cluster. A process that ends passes its time on to its parent. So only
//! the time of those that the harness ends must be noted. Orphans that end by themselves are missed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::cluster::process;

/// The time of ended processes, by the directory of their host.
static ENDED: Mutex<BTreeMap<PathBuf, Duration>> = Mutex::new(BTreeMap::new());

/// The CPU time of a process and of its ended children.
pub(crate) fn of(pid: i32) -> Duration {
    process::cpu_times(pid).map_or_default(|(own, children)| own + children)
}

/// Notes the time of processes in this directory that no other process there will inherit.
pub(crate) fn note_ended(dir: &Path, time: Duration) {
    *ENDED.lock().unwrap_or_else(PoisonError::into_inner).entry(dir.to_owned()).or_default() += time;
}

/// The CPU time of all processes that have belonged to this directory.
pub(crate) fn within(dir: &Path) -> Duration {
    let running: Duration = process::within(dir).into_iter().map(of).sum();
    let ended = ENDED.lock().unwrap_or_else(PoisonError::into_inner);
    running + ended.iter().filter(|(host, _)| host.starts_with(dir)).map(|(_, time)| *time).sum::<Duration>()
}
