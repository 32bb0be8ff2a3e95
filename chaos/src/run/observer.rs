//! Records each node's role, the holder of the leader key and the data directories during a run.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use crate::check::history::{DaemonUsage, ObservedDataDir, Period, RunHistory};
use crate::cluster::{Cluster, http};
use crate::workload::history::HistoryWriter;

/// Interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a request for a node's role.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(800);

/// Everything observed so far.
#[derive(Debug, Clone, Default)]
pub struct RunObservations {
    /// The roles of each node.
    pub roles: BTreeMap<u8, Vec<Period>>,
    /// The holders of the leader key.
    pub lease: Vec<Period>,
    /// The data directories.
    pub directories: Vec<ObservedDataDir>,
    /// What the daemon of each node uses.
    pub usage: BTreeMap<u8, Vec<DaemonUsage>>,
}

/// The observations, shared between the observer's tasks.
#[derive(Debug, Clone, Default)]
pub struct SharedObservations(Arc<Mutex<RunObservations>>);

impl SharedObservations {
    /// Copies the observations into a history.
    pub fn copy_to(&self, history: &mut RunHistory) {
        let RunObservations { roles, lease, directories, usage } = self.open().clone();
        (history.roles, history.lease, history.directories, history.usage) =
            (roles, lease, directories, usage);
    }

    /// The member that last held the leader key.
    #[must_use]
    pub fn last_leader(&self) -> Option<String> {
        self.open().lease.iter().map(|held| held.what.clone()).rfind(|name| name != "no leader")
    }

    /// Records the memory and the descriptors of each running daemon.
    pub fn measure(&self, cluster: &Cluster, at: u64) {
        for (index, node) in (0u8..).zip(&cluster.nodes) {
            self.open().usage.entry(index).or_default().extend(node.pid().and_then(|pid| usage(pid, at)));
        }
    }

    /// Locks and returns the observations.
    pub fn open(&self) -> MutexGuard<'_, RunObservations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A node that the observer watches.
#[derive(Debug, Clone)]
pub struct ObservedNode {
    index: u8,
    rest: SocketAddr,
    data: PathBuf,
    interval: Duration,
}

/// The nodes to watch. The pauses between their checks are `slowdown` times the usual ones.
#[must_use]
pub fn nodes(cluster: &Cluster, slowdown: u32) -> Vec<ObservedNode> {
    let (numbered, interval) = ((0u8..).zip(&cluster.nodes), POLL_INTERVAL * slowdown);
    numbered
        .map(|(index, node)| ObservedNode { index, rest: node.rest, data: node.data(), interval })
        .collect()
}

/// Watches one node until `stop` is true. Each node has its own task, so a slow node does not delay
/// the others.
pub async fn watch(
    node: ObservedNode,
    notes: SharedObservations,
    history_writer: HistoryWriter,
    stop: watch::Receiver<bool>,
) {
    let mut beat = tokio::time::interval(node.interval);
    beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !*stop.borrow() {
        beat.tick().await;
        let role = role(node.rest).await;
        let at = history_writer.now();
        let mut seen = notes.open();
        note(seen.roles.entry(node.index).or_default(), &role, at);
        if let Some(found) = directory(&node, at) {
            note_directory(&mut seen.directories, found);
        }
    }
}

/// Records the holder of the leader key.
pub fn holder(notes: &SharedObservations, holder: Option<&str>, at: u64) {
    note(&mut notes.open().lease, holder.unwrap_or("no leader"), at);
}

fn usage(pid: i32, at: u64) -> Option<DaemonUsage> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let heap = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"))?;
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.count() as u64;
    Some(DaemonUsage { at, pid, heap_kib: heap.trim().parse().ok()?, descriptors })
}

async fn role(rest: SocketAddr) -> String {
    let Ok(answer) = http::request(rest, "GET", "/patroni", None, ANSWER_TIMEOUT).await else {
        return "silent".to_owned();
    };
    let body = answer.json();
    let field =
        |name: &str| body.get(name).and_then(serde_json::Value::as_str).unwrap_or_default().to_owned();
    match (field("state").as_str(), field("role").as_str()) {
        ("running" | "streaming" | "in archive recovery", role) => match role {
            "primary" | "master" => "primary".to_owned(),
            other => other.to_owned(),
        },
        (state, _) => state.to_owned(),
    }
}

fn directory(node: &ObservedNode, at: u64) -> Option<ObservedDataDir> {
    let inode = std::fs::metadata(&node.data).ok().filter(std::fs::Metadata::is_dir)?.ino();
    let served = node.data.join("global/pg_control").is_file();
    let major =
        std::fs::read_to_string(node.data.join("PG_VERSION")).ok().and_then(|text| text.trim().parse().ok());
    Some(ObservedDataDir { node: node.index, inode, from: at, to: at, served, major })
}

/// Extends the last period if the value is the same. Otherwise begins a new one.
fn note(stretches: &mut Vec<Period>, what: &str, at: u64) {
    match stretches.last_mut() {
        Some(last) if last.what == what => last.to = at,
        last => {
            if let Some(last) = last {
                last.to = at;
            }
            stretches.push(Period { what: what.to_owned(), from: at, to: at });
        }
    }
}

fn note_directory(directories: &mut Vec<ObservedDataDir>, found: ObservedDataDir) {
    match directories.iter_mut().rfind(|known| known.node == found.node) {
        Some(known) if known.inode == found.inode => {
            known.to = found.to;
            known.served |= found.served;
            known.major = known.major.or(found.major);
        }
        _ => directories.push(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_grow_and_end_where_the_next_begins() {
        let mut stretches = Vec::new();
        for (what, at) in [("a", 1), ("a", 2), ("b", 5), ("a", 9)] {
            note(&mut stretches, what, at);
        }
        let seen: Vec<_> = stretches.iter().map(|one| (one.what.as_str(), one.from, one.to)).collect();
        assert_eq!(seen, [("a", 1, 5), ("b", 5, 9), ("a", 9, 9)]);
    }
}
