//! Puts the processes of a node into a control group (cgroup) that limits their CPU, memory or disk.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use matriarch_dcs::Moment;

use crate::cluster::process;
use crate::{Cluster, ClusterNode};

/// Where cgroups are mounted. Version 2 has all controllers in one tree, version 1 a directory for
/// each.
const ROOT: &str = "/sys/fs/cgroup";
/// Time limit for moving all processes out of a group.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A control group. Its limits apply to all processes in it.
#[derive(Debug)]
pub struct LimitedCgroup(PathBuf);

/// True if this machine can limit processes with this controller.
#[must_use]
pub fn has(controller: &str) -> bool {
    let new = std::fs::read_to_string(Path::new(ROOT).join("cgroup.controllers")).unwrap_or_default();
    rustix::process::geteuid().is_root()
        && (Path::new(ROOT).join(controller).is_dir()
            || new.split_whitespace().any(|name| name == controller))
}

impl LimitedCgroup {
    /// Creates a group with every process of a node. `None` without root or without such a
    /// controller. Sets only those limits that exist here, because cgroup versions 1 and 2 use
    /// different names.
    #[must_use]
    pub fn of(
        cluster: &Cluster,
        node: &ClusterNode,
        controllers: &[&str],
        limits: &[(&str, String)],
    ) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let name = format!("matriarch-chaos-{}-{}", cluster.net().third(), node.name);
        let places = controllers.iter().chain(&[""]).map(|controller| Path::new(ROOT).join(controller));
        let group = places.map(|place| place.join(&name)).find_map(|path| Self::make(path, limits))?;
        for pid in process::within(&node.dir) {
            // The process may have ended meanwhile.
            let _maybe_over = std::fs::write(group.0.join("cgroup.procs"), pid.to_string());
        }
        Some(group)
    }

    fn make(path: PathBuf, limits: &[(&str, String)]) -> Option<Self> {
        let _maybe_there = std::fs::create_dir(&path);
        let there: Vec<_> = limits.iter().filter(|(name, _)| path.join(name).is_file()).collect();
        let set = !there.is_empty()
            && there.iter().all(|(name, limit)| std::fs::write(path.join(name), limit).is_ok());
        if !set {
            remove(&path);
        }
        set.then_some(Self(path))
    }

    /// Reads a counter: the whole file, or the value after `name`.
    #[must_use]
    pub fn count(&self, file: &str, name: &str) -> u64 {
        let text = std::fs::read_to_string(self.0.join(file)).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|count| count.trim().parse().ok()).unwrap_or_default()
    }

    /// Returns the bytes that its processes have read from a device, such as `254:0`.
    #[must_use]
    pub fn read_bytes(&self, device: &str) -> u64 {
        let stat = std::fs::read_to_string(self.0.join("io.stat")).unwrap_or_default();
        let of_version_2 = stat.lines().find_map(|line| {
            line.strip_prefix(&format!("{device} rbytes="))?.split(' ').next()?.parse().ok()
        });
        of_version_2
            .unwrap_or_else(|| self.count("blkio.throttle.io_service_bytes", &format!("{device} Read")))
    }

    /// Moves the processes out of the group and deletes it.
    ///
    /// # Errors
    /// If they cannot be moved.
    pub fn release(self) -> anyhow::Result<()> {
        self.move_out()
    }

    fn move_out(&self) -> anyhow::Result<()> {
        if !self.0.exists() {
            return Ok(());
        }
        let above = self.0.parent().context("a control group has a parent")?.join("cgroup.procs");
        // A process that is ending cannot be moved, and stays in the group until it has ended.
        let deadline = Moment::now() + RELEASE_TIMEOUT;
        while Moment::now() < deadline {
            let inside = std::fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default();
            inside.lines().for_each(|pid| drop(std::fs::write(&above, pid)));
            remove(&self.0);
            if !self.0.exists() {
                return Ok(());
            }
            std::thread::yield_now();
        }
        anyhow::bail!("{} still has processes", self.0.display())
    }
}

impl Drop for LimitedCgroup {
    /// Releases the processes even if the fault did not take effect.
    fn drop(&mut self) {
        let _best_effort = self.move_out();
    }
}

#[allow(clippy::disallowed_methods, reason = "a control group, nothing of a data directory")]
fn remove(group: &Path) {
    let _best_effort = std::fs::remove_dir(group);
}
