//! Removes shared memory of killed Postgres servers. After SIGKILL one System V segment and some
//! POSIX segments remain. Only the next start in the same directory would remove them, and the
//! kernel allows only 4096 System V segments.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::cluster::process;
use crate::cluster::test_slot::MEMORY;

/// The path prefix of Postgres's segments. A number follows, the handle (`dsm_impl.c`).
const NAMED: &str = "/dev/shm/PostgreSQL.";
/// Only control segments are smaller. They list the handles of the other segments (`dsm.c`).
const SMALL: u64 = 1 << 20;
/// Minimum age of a segment before it is removed. A new segment may not be in its server's list
/// yet. Without it the server accepts no new sessions.
const MIN_AGE: Duration = Duration::from_secs(10);

/// Selects the segments of a cluster: those that its users created since `since`, and those with
/// these handles.
#[derive(Debug)]
pub struct SegmentFilter {
    users: BTreeSet<u32>,
    since: SystemTime,
    handles: BTreeSet<u32>,
}

impl SegmentFilter {
    /// Finds the users by the owners of the cluster's files, and the handles by its running
    /// servers. Call it before they are killed. Skips root, because Postgres never runs as root.
    #[must_use]
    pub fn in_cluster(dir: &Path, started: SystemTime) -> Self {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let users = entries.filter_map(|entry| entry.metadata().ok()).map(|found| found.uid());
        Self {
            users: users.filter(|uid| *uid != 0).collect(),
            since: started,
            handles: used_by(process::within(dir)),
        }
    }

    /// Removes the segments that no process uses, as the next start of their server would.
    #[allow(clippy::disallowed_methods, reason = "memory of dead servers, nothing of a data directory")]
    pub fn remove_unused(&self) {
        for id in self.unused_system_v(&fs::read_to_string("/proc/sysvipc/shm").unwrap_or_default()) {
            let mut command = Command::new("ipcrm");
            command.args(["-m", &id]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            let _best_effort = command.status();
        }
        for path in self.unused_posix() {
            let _best_effort = fs::remove_file(path);
        }
    }

    /// System V segments without attached processes. Skips those whose creator still runs, because
    /// it may attach soon.
    fn unused_system_v(&self, table: &str) -> Vec<String> {
        let mut rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
        let Some(names) = rows.next() else { return Vec::new() };
        let since = self.since.duration_since(UNIX_EPOCH).map_or(0, |past| past.as_secs());
        let column = |name: &str| names.iter().position(|other| *other == name);
        let (Some(id), Some(maker), Some(attached), Some(user), Some(made)) =
            (column("shmid"), column("cpid"), column("nattch"), column("uid"), column("ctime"))
        else {
            return Vec::new();
        };
        let unused = rows.filter(|row| {
            let number = |at: usize| row.get(at).and_then(|text| text.parse::<i64>().ok());
            number(attached) == Some(0)
                && number(user)
                    .and_then(|uid| u32::try_from(uid).ok())
                    .is_some_and(|uid| self.users.contains(&uid))
                && number(made).is_some_and(|at| u64::try_from(at).is_ok_and(|at| at >= since))
                && number(maker).and_then(|pid| i32::try_from(pid).ok()).is_some_and(process::is_over)
        });
        unused.filter_map(|row| row.get(id).map(|id| (*id).to_owned())).collect()
    }

    /// POSIX segments that no server uses. They belong to this cluster's servers, or are older than
    /// [`MIN_AGE`].
    #[allow(clippy::disallowed_methods, reason = "files tell their age by the wall clock")]
    fn unused_posix(&self) -> Vec<PathBuf> {
        let aged = SystemTime::now().checked_sub(MIN_AGE);
        let used = used_by(process::all());
        let entries = fs::read_dir(MEMORY).into_iter().flatten().flatten();
        let unused = entries.filter(|entry| {
            let Some(handle) = handle(&entry.path().to_string_lossy()) else { return false };
            let left = entry.metadata().is_ok_and(|found| {
                let made = found.modified().ok();
                self.users.contains(&found.uid()) && made >= Some(self.since) && made <= aged
            });
            !used.contains(&handle) && (left || self.handles.contains(&handle))
        });
        unused.map(|entry| entry.path()).collect()
    }
}

/// Returns the file in which the daemon of this data directory saves its deadline while the fencer is armed.
#[must_use]
pub fn saved_deadline(data_dir: &Path) -> PathBuf {
    Path::new(MEMORY).join(format!("matriarch.deadline{}", data_dir.to_string_lossy().replace('/', "%")))
}

/// Removes the deadlines and the pages of read leases that killed daemons of a cluster have left.
pub fn remove_saved_deadlines(dir: &Path) {
    let deadlines = format!("{}%", saved_deadline(dir).display());
    let prefixes = [deadlines.replace("matriarch.deadline", "matriarch.reads"), deadlines];
    let files = fs::read_dir(MEMORY).into_iter().flatten().flatten().map(|entry| entry.path());
    for file in files.filter(|file| prefixes.iter().any(|prefix| file.to_string_lossy().starts_with(prefix)))
    {
        let _best_effort = fs::remove_file(file);
    }
}

/// The files of the POSIX segments that the servers in a directory use.
#[must_use]
pub fn of(dir: &Path) -> Vec<PathBuf> {
    let handles = used_by(process::within(dir)).into_iter();
    handles.map(|handle| PathBuf::from(format!("{NAMED}{handle}"))).filter(|path| path.exists()).collect()
}

/// The handles of the segments that these processes have mapped or that their servers list. A
/// listed segment may be needed by the next session although no process maps it now.
fn used_by(processes: Vec<i32>) -> BTreeSet<u32> {
    let maps = processes.into_iter().flat_map(|pid| fs::read_to_string(format!("/proc/{pid}/maps")));
    let mapped: BTreeSet<u32> =
        maps.flat_map(|text| text.lines().filter_map(handle).collect::<Vec<_>>()).collect();
    let files = mapped.iter().map(|handle| PathBuf::from(format!("{NAMED}{handle}")));
    let small = files.filter(|path| fs::metadata(path).is_ok_and(|found| found.len() < SMALL));
    let listed = small.flat_map(fs::read).flat_map(|bytes| {
        let (words, _) = bytes.as_chunks();
        words.iter().copied().map(u32::from_ne_bytes).collect::<Vec<_>>()
    });
    listed.chain(mapped.iter().copied()).collect()
}

/// The handle at the end of a segment's path.
fn handle(text: &str) -> Option<u32> {
    text.rsplit_once(NAMED)?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
       key      shmid perms                  size  cpid  lpid nattch   uid   gid  cuid  cgid      atime      dtime      ctime                   rss                  swap
  10027175          7   600                    56 999999999 999999999      0   104   107   104   107          0          0       1000                  4096                     0
  10027176          8   600                    56 999999999 999999999      6   104   107   104   107          0          0       1000                  4096                     0
  10027177          9   600                    56 999999999 999999999      0   105   107   104   107          0          0       1000                  4096                     0
  10027178         10   600                    56 999999999 999999999      0   104   107   104   107          0          0        999                  4096                     0
  10027179         11   600                    56     1     1      0   104   107   104   107          0          0       1000                  4096                     0
";

    #[test]
    fn only_what_our_dead_servers_left_is_unused() {
        let made = SegmentFilter {
            users: BTreeSet::from([104]),
            since: UNIX_EPOCH + Duration::from_secs(1000),
            handles: BTreeSet::new(),
        };
        assert_eq!(
            made.unused_system_v(TABLE),
            ["7"],
            "not one in use, another user's, an older one, one being made"
        );
    }

    #[test]
    fn a_table_that_cannot_be_read_names_nothing() {
        let made = SegmentFilter {
            users: BTreeSet::from([104]),
            since: UNIX_EPOCH + Duration::from_secs(1000),
            handles: BTreeSet::new(),
        };
        assert!(made.unused_system_v("").is_empty());
        assert!(made.unused_system_v("key shmid\n1 2\n").is_empty());
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "files tell their age by the wall clock")]
    fn what_another_server_may_be_about_to_use_stays() {
        let own = u32::MAX - std::process::id();
        let segment = tempfile::Builder::new()
            .prefix("PostgreSQL.")
            .suffix(&own.to_string())
            .rand_bytes(0)
            .tempfile_in(MEMORY)
            .unwrap();
        let user = segment.as_file().metadata().unwrap().uid();
        let mut made =
            SegmentFilter { users: BTreeSet::from([user]), since: UNIX_EPOCH, handles: BTreeSet::new() };
        let unused = |made: &SegmentFilter| made.unused_posix().iter().any(|path| path == segment.path());
        assert!(!unused(&made), "it was made a moment ago, by an unknown process");
        made.handles.insert(own);
        assert!(unused(&made), "a server of this cluster had it");
        made.handles.clear();
        segment.as_file().set_modified(SystemTime::now() - MIN_AGE * 2).unwrap();
        assert!(unused(&made), "it has been unused for long");
    }
}
