//! Reads how much memory this process and its children may use: that of the host, or the limit of a control group.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The memory of a host or a control group, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// All of it.
    pub total: u64,
    /// The part that is free, or holds cached files.
    pub for_cache: u64,
    /// The cached files that programs have read more than once.
    pub active_cache: u64,
}

/// Returns the memory of the host, or that of the smallest control group around this process. Blocking.
///
/// # Errors
/// If `/proc/meminfo` cannot be read.
pub fn read() -> io::Result<Memory> {
    let text = fs::read_to_string("/proc/meminfo")?;
    let bytes =
        |name| number(&text, name).map(|kilobytes| kilobytes * 1024).ok_or(io::ErrorKind::InvalidData);
    let host = Memory {
        total: bytes("MemTotal:")?,
        for_cache: bytes("MemAvailable:")?,
        active_cache: bytes("Active(file):")?,
    };
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let groups = groups(&own, Path::new("/sys/fs/cgroup"));
    let smallest = groups.iter().filter_map(|group| of_group(group)).min_by_key(|group| group.total);
    Ok(match smallest {
        Some(group) if group.total < host.total => {
            Memory { for_cache: group.for_cache.min(host.for_cache), ..group }
        }
        _ => host,
    })
}

/// Returns the directories of the groups in `/proc/self/cgroup`, and those above them. A container may see its own
/// group as the root.
fn groups(own: &str, root: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for line in own.lines() {
        let (top, path) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => (root.to_owned(), path),
            [_, "memory", path] => (root.join("memory"), path),
            _ => continue,
        };
        all.extend(Path::new(path.trim_start_matches('/')).ancestors().map(|above| top.join(above)));
    }
    all
}

/// Reads a group of cgroup version 2 or 1. `None` if it has no limit.
fn of_group(group: &Path) -> Option<Memory> {
    let value = |names: [&str; 2]| {
        names.iter().find_map(|name| fs::read_to_string(group.join(name)).ok()?.trim().parse::<u64>().ok())
    };
    let total = value(["memory.max", "memory.limit_in_bytes"])?;
    let used = value(["memory.current", "memory.usage_in_bytes"])?;
    let stat = fs::read_to_string(group.join("memory.stat")).unwrap_or_default();
    let count = |name| number(&stat, &format!("total_{name}")).or(number(&stat, name)).unwrap_or_default();
    let active_cache = count("active_file");
    let other = used.saturating_sub(active_cache + count("inactive_file"));
    Some(Memory { total, for_cache: total.saturating_sub(other), active_cache })
}

/// Returns the number after `name` in a text with one name on each line.
#[must_use]
pub fn number(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| if words.next()? == name { words.next()?.parse().ok() } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_group_above_counts() {
        let root = tempfile::tempdir().unwrap();
        let (pod, own) = (root.path().join("pod"), root.path().join("pod/own"));
        fs::create_dir_all(&own).unwrap();
        for (group, limit) in [(&pod, "1000\n"), (&own, "max\n")] {
            fs::write(group.join("memory.max"), limit).unwrap();
            fs::write(group.join("memory.current"), "900\n").unwrap();
            fs::write(group.join("memory.stat"), "inactive_file 400\nactive_file 200\n").unwrap();
        }
        let found: Vec<_> =
            groups("0::/pod/own\n", root.path()).iter().filter_map(|it| of_group(it)).collect();
        assert_eq!(found, [Memory { total: 1000, for_cache: 700, active_cache: 200 }]);
    }
}
