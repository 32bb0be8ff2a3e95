//! Changes the wall clock of a host, with libfaketime in its daemon and all child processes.
//! The monotonic clock does not change, as when an operator sets the time. Linux time namespaces
//! cannot do this: they support only monotonic clocks.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;

use crate::cluster::node::ClusterNode;
use crate::cluster::spec::Spec;
use crate::cluster::wait::until;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault};

/// How long the change may take. libfaketime reads its file once a second.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The path of libfaketime, where distributions install it.
#[must_use]
pub fn library() -> Option<PathBuf> {
    let dirs = ["x86_64-linux-gnu/faketime", "aarch64-linux-gnu/faketime", "faketime"];
    let roots = ["/usr/lib", "/usr/lib64"];
    let files = roots.iter().flat_map(|root| dirs.map(|dir| format!("{root}/{dir}/libfaketime.so.1")));
    files.map(PathBuf::from).find(|file| file.is_file())
}

/// The environment that lets the clock of a daemon change.
#[must_use]
pub fn environment(spec: &Spec, node: &ClusterNode) -> Vec<(String, String)> {
    let Some(library) = library().filter(|_| spec.clocks) else { return Vec::new() };
    [
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file(node).display().to_string()),
        ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .to_vec()
}

fn file(node: &ClusterNode) -> PathBuf {
    node.dir.join("wall-clock")
}

/// Sets the clock of a node, as a difference to the real time.
///
/// # Errors
/// If its file cannot be written.
pub fn set(node: &ClusterNode, seconds: i32) -> anyhow::Result<()> {
    std::fs::write(file(node), format!("{seconds:+}\n"))
        .with_context(|| format!("step the clock of {}", node.name))
}

/// Changes the clock, and verifies it with the time that the node's Postgres reports.
///
/// # Errors
/// If the time of Postgres does not change.
pub async fn step(faulted: &FaultedCluster, index: u8, seconds: i32) -> anyhow::Result<InjectedFault> {
    let node = faulted.node(index)?;
    set(node, seconds)?;
    is_off_by(node, seconds).await?;
    let words = format!("the wall clock of {} is off by {seconds} s", node.name);
    Ok(InjectedFault::hit(index, words, FaultRepair::Clock(index)))
}

async fn is_off_by(node: &ClusterNode, seconds: i32) -> anyhow::Result<()> {
    let seen = until(EFFECT_TIMEOUT, "the step of the clock", async || {
        let told: f64 = node.cell("select extract(epoch from clock_timestamp())").await?.parse()?;
        let off = told - now();
        anyhow::ensure!((off - f64::from(seconds)).abs() < 5.0, "{} is off by {off:.0} s", node.name);
        Ok(Some(()))
    });
    seen.await
}

/// Sets the clock back to the real time.
///
/// # Errors
/// If the time of Postgres does not return.
pub async fn reset(faulted: &FaultedCluster, index: u8) -> anyhow::Result<()> {
    let node = faulted.node(index)?;
    set(node, 0)?;
    if node.postmaster().is_none() {
        return Ok(());
    }
    is_off_by(node, 0).await
}

#[allow(clippy::disallowed_methods, reason = "the wall clock is what is looked at")]
fn now() -> f64 {
    let past = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    past.unwrap_or_default().as_secs_f64()
}
