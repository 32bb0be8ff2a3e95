//! A volume of its own for each data directory: a file on a loop device. Only mounts below the
//! directory of the cluster are changed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use crate::cluster::user::RunAs;
use crate::cluster::wait::until;
use crate::cluster::{packages, process};

/// The usual size of a volume, in bytes.
pub const SIZE: u64 = 2 << 30;
/// [`fill`] writes this many bytes. It only reserves the rest, which takes no time and no memory.
const WRITTEN: u64 = 64 << 20;

/// Timeout of a tool such as `mount`.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The file system of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileSystem {
    /// ext4, the default. Disk faults need it.
    Ext4,
    /// XFS with reflinks: files can share blocks.
    Xfs,
    /// btrfs, with the data directory as a subvolume.
    Btrfs,
}

impl FileSystem {
    /// Checks if this machine supports the file system.
    ///
    /// # Errors
    /// If it does not. The message says why.
    pub fn works(self) -> anyhow::Result<()> {
        works()?;
        let name = match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Btrfs => "btrfs",
        };
        // The kernel may have it as a module that is not loaded yet.
        process::run_blocking("modprobe", &["--quiet", name]);
        let known = std::fs::read_to_string("/proc/filesystems").context("read /proc/filesystems")?;
        let is_known = known.lines().any(|line| line.split_whitespace().last() == Some(name));
        anyhow::ensure!(is_known, "this kernel has no {name}");
        Ok(())
    }

    /// Installs the program that creates the file system, if it is missing.
    fn install(self) -> anyhow::Result<()> {
        match self {
            Self::Ext4 => Ok(()),
            Self::Xfs => Ok(packages::get("mkfs.xfs", packages::RequiredProgram::Xfs).map(drop)?),
            Self::Btrfs => Ok(packages::get("mkfs.btrfs", packages::RequiredProgram::Btrfs).map(drop)?),
        }
    }
}

/// Checks if this machine supports volumes.
///
/// # Errors
/// If it does not. The message says why.
pub fn works() -> anyhow::Result<()> {
    anyhow::ensure!(rustix::process::geteuid().is_root(), "volumes need root");
    anyhow::ensure!(Path::new("/dev/loop-control").exists(), "this machine has no loop devices");
    for tool in ["mkfs.ext4", "mount", "fsfreeze"] {
        anyhow::ensure!(packages::find(tool).is_some(), "{tool} is missing");
    }
    Ok(())
}

/// Creates a volume of `size` bytes and mounts it at `at`.
///
/// # Errors
/// If a tool fails.
pub async fn make(at: &Path, system: FileSystem, size: u64, user: &RunAs) -> anyhow::Result<()> {
    system.works()?;
    system.install()?;
    std::fs::create_dir_all(at)?;
    let image = image(at);
    let file = std::fs::File::create(&image).with_context(|| format!("make {}", image.display()))?;
    file.set_len(size)?;
    let (image, at_text) = (image.display().to_string(), at.display().to_string());
    match system {
        FileSystem::Ext4 => tool("mkfs.ext4", &["-q", "-m", "0", "-E", "nodiscard", &image]).await?,
        FileSystem::Xfs => tool("mkfs.xfs", &["-q", "-K", "-m", "reflink=1", &image]).await?,
        FileSystem::Btrfs => tool("mkfs.btrfs", &["-q", "-K", &image]).await?,
    };
    tool("mount", &["-o", "loop", &image, &at_text]).await?;
    if system == FileSystem::Btrfs {
        let data = at.join("data");
        tool("btrfs", &["subvolume", "create", &data.display().to_string()]).await?;
        user.own(&data)?;
    }
    user.own(at)
}

/// Unmounts the volume at `at`, also in other mount namespaces. Otherwise a new mount would find its old state.
///
/// # Errors
/// If it stays in use.
pub async fn unmount(at: &Path) -> anyhow::Result<()> {
    let (point, image) = (at.display().to_string(), image(at).display().to_string());
    until(TIMEOUT, "the unmount", async || tool("umount", &[&point]).await.map(Some)).await?;
    // Removing the mount point reaches the other namespaces.
    tool("rmdir", &[&point]).await?;
    let is_free = async || Ok(tool("losetup", &["-j", &image]).await?.is_empty().then_some(()));
    until(TIMEOUT, "a free loop device", is_free).await?;
    Ok(std::fs::create_dir(at)?)
}

/// The file that holds the file system mounted at `at`.
pub fn image(at: &Path) -> PathBuf {
    at.with_extension("img")
}

/// Fills the volume that is mounted at `at`. To free the space, remove the file `filler` there.
///
/// # Errors
/// If this file cannot be created.
pub fn fill(at: &Path) -> anyhow::Result<()> {
    use std::io::{Seek as _, SeekFrom, Write as _};
    let mut filler = std::fs::File::create(at.join("filler"))?;
    let volume = rustix::fs::statvfs(at)?;
    let reserved = (volume.f_bavail * volume.f_frsize).saturating_sub(WRITTEN);
    if rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, reserved).is_ok() {
        filler.seek(SeekFrom::End(0))?;
    }
    let block = vec![0u8; 1024 * 1024];
    // Write large blocks first, then small ones, until no space is left.
    for size in [block.len(), 4096, 512] {
        while filler.write_all(block.get(..size).unwrap_or_default()).is_ok() {}
    }
    Ok(())
}

/// Thaws every volume below a directory. Processes that wait for a frozen volume cannot be killed.
pub fn thaw(dir: &Path) {
    mounted_below(dir).iter().for_each(|at| process::run_blocking("fsfreeze", &["--unfreeze", at]));
}

/// Unmounts everything below a directory.
pub fn release(dir: &Path) {
    mounted_below(dir).iter().rev().for_each(|at| process::run_blocking("umount", &["-l", at]));
}

/// Returns the mount points below `dir`, in the order in which they were mounted.
pub fn mounted_below(dir: &Path) -> Vec<String> {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    points.filter(|at| Path::new(at).starts_with(dir)).map(str::to_owned).collect()
}

/// Runs a program for file systems, and returns its output.
///
/// # Errors
/// If the program is missing or fails.
pub async fn tool(name: &str, args: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(packages::find(name).with_context(|| format!("{name} is missing"))?);
    command.args(args);
    process::run(command, TIMEOUT).await.with_context(|| format!("{name} {}", args.join(" ")))
}
