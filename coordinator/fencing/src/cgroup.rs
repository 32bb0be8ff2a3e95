//! Puts one Postgres instance into its own control group (cgroup), if this user is allowed to.
//!
//! Writing to `cgroup.kill` (cgroup v2, Linux 5.14) kills all processes of a group at once, even
//! those being forked. The name of each group contains the process ID of its postmaster, so it
//! contains no other processes.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Prefix of a group name. The process ID of the postmaster follows.
const PREFIX: &str = "postgres-";

/// Moves a new postmaster into its own group below that of this process. Processes that it forked
/// before stay outside, so the process table must still be scanned.
///
/// # Errors
/// If this is not permitted: the service manager must delegate the group (systemd: `Delegate=yes`).
pub fn move_into_own_cgroup(postmaster: u32) -> io::Result<()> {
    let here = dir_of("self")?;
    remove_unused(&here);
    let group = here.join(format!("{PREFIX}{postmaster}"));
    fs::create_dir(&group)?;
    fs::write(group.join("cgroup.procs"), postmaster.to_string()).inspect_err(|_| remove(&group))
}

/// The control group of one postmaster.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Finds the group of a postmaster. The group may be created later, or never. `None` without cgroup v2.
    pub fn of(postmaster: u32) -> Option<Self> {
        Some(Self(own_group(dir_of(&postmaster.to_string()).ok()?, postmaster)))
    }

    /// Kills all processes in the group.
    ///
    /// # Errors
    /// If the group does not exist: it was never created, or its processes have ended.
    pub fn kill(&self) -> io::Result<()> {
        fs::write(self.0.join("cgroup.kill"), "1")
    }
}

/// The own group of a postmaster that is in the group `present`. The daemon does not wait for a slow
/// move, so the postmaster may still be in the group above.
fn own_group(present: PathBuf, postmaster: u32) -> PathBuf {
    let name = format!("{PREFIX}{postmaster}");
    if present.ends_with(&name) { present } else { present.join(name) }
}

/// Removes the groups of ended postmasters. The kernel refuses if a group still has processes.
fn remove_unused(here: &Path) {
    for entry in fs::read_dir(here).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let postmaster = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        if postmaster.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            remove(&entry.path());
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "a control group without processes; no data are in one")]
fn remove(group: &Path) {
    let _ = fs::remove_dir(group);
}

/// The directory of a process's group.
fn dir_of(process: &str) -> io::Result<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{process}/cgroup"))?;
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    locate(&groups, &mounts).ok_or_else(|| io::ErrorKind::Unsupported.into())
}

/// Finds the directory from the kernel's files (`man 7 cgroups`, `man 5 proc`, `mountinfo`).
fn locate(groups: &str, mounts: &str) -> Option<PathBuf> {
    let group = Path::new(groups.lines().find_map(|line| line.strip_prefix("0::"))?);
    mounts.lines().find_map(|line| {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let (root, mount) = (place.next()?, place.next()?);
        kind.starts_with("cgroup2 ").then_some(())?;
        Some(Path::new(mount).join(group.strip_prefix(root).ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
        31 24 0:26 / /sys/fs/cgroup ro,nosuid shared:9 - tmpfs tmpfs ro,mode=755\n\
        32 31 0:27 / /sys/fs/cgroup/systemd rw shared:10 - cgroup cgroup rw,name=systemd\n\
        42 31 0:39 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";

    #[test]
    fn a_group_is_found_where_its_file_system_is_mounted() {
        let found = locate("1:name=systemd:/x\n0::/system.slice/matriarch.service\n", HYBRID);
        let place = "/sys/fs/cgroup/unified/system.slice/matriarch.service";
        assert_eq!(found.as_deref(), Some(Path::new(place)));
    }

    #[test]
    fn the_group_is_the_same_before_and_after_the_move() {
        for present in ["/daemon", "/daemon/postgres-7"] {
            assert_eq!(own_group(present.into(), 7), Path::new("/daemon/postgres-7"));
        }
    }

    #[test]
    fn a_container_sees_its_own_part() {
        let mounts = "42 31 0:39 /docker/7 /sys/fs/cgroup rw - cgroup2 cgroup rw\n";
        assert_eq!(locate("0::/docker/7/db\n", mounts).as_deref(), Some(Path::new("/sys/fs/cgroup/db")));
        assert_eq!(locate("0::/elsewhere\n", mounts), None, "it is not seen from here");
    }

    #[test]
    fn without_cgroup_v2_there_is_no_group() {
        assert_eq!(locate("4:memory:/x\n", HYBRID), None);
        assert_eq!(locate("0::/x\n", HYBRID.lines().next().unwrap()), None);
    }
}
