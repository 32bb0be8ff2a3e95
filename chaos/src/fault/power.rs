//! Power cuts. The peers see no closed connections, and a host with a volume loses what it has not synced.

use std::path::Path;

use anyhow::ensure;

use crate::cluster::disk::{image, mounted_below, tool, unmount};
use crate::cluster::node::ClusterNode;
use crate::cluster::packages::{self, RequiredProgram};
use crate::cluster::process;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault, Partition, disk, partition};

/// Cuts the power of one node, or of all.
///
/// # Errors
/// If a process survives, or a write that was not synced.
pub async fn cut(faulted: &FaultedCluster, node: Option<u8>) -> anyhow::Result<InjectedFault> {
    let nodes = node.map_or_else(|| faulted.all(), |node| vec![node]);
    if !faulted.switch_off(&nodes) {
        return Ok(InjectedFault::Missed("there is no power to cut".to_owned()));
    }
    let cuts = nodes.iter().flat_map(|node| partition::around(faulted, *node, Partition::Everything));
    let number = faulted.cut(cuts.collect()).await?;
    match node {
        Some(node) => faulted.node(node)?.kill(),
        None => faulted.cluster.kill_all(),
    }
    let (mut names, mut lost) = (Vec::new(), "");
    for index in &nodes {
        let node = faulted.node(*index)?;
        let left = process::within(&node.dir);
        ensure!(left.is_empty(), "{} should be dead, but {left:?} lives", node.name);
        if let Ok(at) = disk::volume(node) {
            lose_unsynced(&at, number.is_multiple_of(2)).await?;
            lost = "; what was not synced is lost";
        }
        names.push(node.name.as_str());
    }
    let words = format!("no power on {}{lost}", names.join(", "));
    Ok(InjectedFault::Hit { node, words, undo: FaultRepair::SwitchOn(number, nodes) })
}

/// Shuts the file system down, and mounts it again. With `keeps_journal`, new files are empty instead of missing.
async fn lose_unsynced(at: &Path, keeps_journal: bool) -> anyhow::Result<()> {
    packages::get("xfs_io", RequiredProgram::Xfs)?;
    let (point, image) = (at.display().to_string(), image(at).display().to_string());
    // Without this mount, the file system of the machine would be shut down.
    ensure!(mounted_below(at).contains(&point), "{point} is not mounted");
    let (_, probe) = tempfile::Builder::new().prefix("unsynced").tempfile_in(at)?.keep()?;
    // ext4 writes a file out early if it was truncated.
    std::io::Write::write_all(&mut std::fs::File::options().append(true).open(&probe)?, b"x")?;
    tool("xfs_io", &["-x", "-c", if keeps_journal { "shutdown -f" } else { "shutdown" }, &point]).await?;
    unmount(at).await?;
    tool("mount", &["-o", "loop", &image, &point]).await?;
    ensure!(
        std::fs::read(&probe).unwrap_or_default() != b"x",
        "{point} has kept a write that was not synced"
    );
    Ok(())
}

/// Moves the password files of a node to its volume, if it has one, because the daemon writes them too.
///
/// # Errors
/// If they cannot be moved.
pub async fn put_passwords_on_volume(node: &ClusterNode) -> anyhow::Result<()> {
    let (Ok(at), passwords) = (disk::volume(node), node.dir.join("passwords")) else { return Ok(()) };
    tool("mv", &[&passwords.to_string_lossy(), &at.to_string_lossy()]).await?;
    std::os::unix::fs::symlink(at.join("passwords"), passwords)?;
    Ok(rustix::fs::syncfs(std::fs::File::open(at)?)?)
}
