//! Creates a volume for each data directory, and injects disk faults: no space, errors, blocked
//! writes.
//! Each volume is a file in the cluster's directory, on a loop device. Only mounts below this
//! directory are changed.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;

use crate::cluster::disk::{TIMEOUT, fill, image, tool, unmount};
use crate::cluster::node::ClusterNode;
use crate::cluster::{packages, process};
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault};

/// If a test write takes longer than this, the volume counts as stalled.
const STALL_TIME: Duration = Duration::from_secs(1);

/// A disk fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// No free space.
    Full,
    /// I/O errors. The kernel then makes the volume read-only.
    ReadOnly,
    /// Writes block.
    Stalled,
}

/// The mount point of the volume of a node.
pub(super) fn volume(node: &ClusterNode) -> anyhow::Result<PathBuf> {
    let at = node.data().parent().map(Path::to_path_buf).context("the data directory has no parent")?;
    anyhow::ensure!(image(&at).is_file(), "{} has no volume of its own", node.name);
    Ok(at)
}

/// Injects a disk fault.
///
/// # Errors
/// If it has no effect.
pub async fn inject(
    faulted: &FaultedCluster,
    index: u8,
    trouble: DiskFault,
) -> anyhow::Result<InjectedFault> {
    let node = faulted.node(index)?;
    let at = volume(node)?;
    let text = at.display().to_string();
    let words = match trouble {
        DiskFault::Full => {
            fill(&at)?;
            anyhow::ensure!(!can_write(&at).await?, "the full volume of {} still has room", node.name);
            format!("the volume of {} has no room left", node.name)
        }
        DiskFault::ReadOnly => {
            tool("mount", &["-o", "remount,abort", &text]).await?;
            anyhow::ensure!(!can_write(&at).await?, "the failed volume of {} can be written to", node.name);
            format!("the volume of {} has failed and is read-only", node.name)
        }
        DiskFault::Stalled => {
            tool("fsfreeze", &["--freeze", &text]).await?;
            anyhow::ensure!(!can_write(&at).await?, "the stalled volume of {} still takes writes", node.name);
            format!("the volume of {} ends no write", node.name)
        }
    };
    Ok(InjectedFault::hit(index, words, FaultRepair::Disk(index, trouble)))
}

/// Tests if a page can be written and synced. A separate process does it, because the write may
/// block.
async fn can_write(at: &Path) -> anyhow::Result<bool> {
    let target = format!("of={}", at.join("tried").display());
    let mut command = Command::new(packages::find("dd").context("dd is missing")?);
    command.args(["if=/dev/zero", &target, "bs=8192", "count=1", "conv=fsync", "status=none"]);
    // A blocked write keeps its process until the volume is thawed. Do not wait for it.
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let deadline = matriarch_dcs::Moment::now() + STALL_TIME;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status.success());
        }
        if matriarch_dcs::Moment::now() > deadline {
            return Ok(false);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Repairs the volume as an operator would. A volume with errors is checked and mounted again while
/// its host is down.
///
/// # Errors
/// If the volume still does not accept writes.
pub async fn recover(faulted: &FaultedCluster, index: u8, trouble: DiskFault) -> anyhow::Result<()> {
    let node = faulted.node(index)?;
    let at = volume(node)?;
    let text = at.display().to_string();
    match trouble {
        DiskFault::Full => {
            std::fs::remove_file(at.join("filler"))?;
            faulted.start(&[index])?;
        }
        DiskFault::Stalled => {
            tool("fsfreeze", &["--unfreeze", &text]).await?;
        }
        DiskFault::ReadOnly => {
            node.kill();
            unmount(&at).await?;
            // fsck exits with 1 if it corrected errors.
            let mut check = Command::new(packages::find("fsck.ext4").context("fsck.ext4 is missing")?);
            check.args(["-p", &image(&at).display().to_string()]);
            let checked = process::end_of(check, TIMEOUT).await?;
            anyhow::ensure!(matches!(checked.code, Some(0 | 1)), "fsck: {}{}", checked.out, checked.err);
            tool("mount", &["-o", "loop", &image(&at).display().to_string(), &text]).await?;
            faulted.start(&[index])?;
        }
    }
    anyhow::ensure!(can_write(&at).await?, "the volume of {} does not recover", node.name);
    Ok(())
}
