//! Scans the process table for the processes of the local instance.
//!
//! A server process is identified by its program and working directory, the others by their parent
//! or session, never by a process ID alone (F30).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use matriarch_dcs::Moment;

use super::kill::ProcessError;

/// The last argument with which the daemon starts a server. Postgres overwrites its arguments, but
/// a wrapper script keeps them.
pub const STARTED: &str = "--restart_after_crash=off";
/// The program name of a server, even if a wrapper script starts it.
const POSTGRES: &[u8] = b"postgres";

/// Buffer size for `/proc/<pid>/stat`, in bytes. It is larger than all fields that are read, so one
/// read is enough.
const STAT: usize = 1024;

/// The fields of `/proc/<pid>/stat` that identify a process and its relatives.
#[derive(Debug, Clone, Copy)]
pub struct ProcessStat {
    /// Process ID of the parent.
    pub parent: u32,
    /// Process ID of the session leader.
    pub session: u32,
    /// Start time in clock ticks since boot. Together with the process ID, it identifies a process.
    pub started: u64,
    /// A signal has stopped the process (state T). A stop by a debugger does not count.
    pub frozen: bool,
}

impl ProcessStat {
    /// Reads the fields. `None` if the process does not exist or is a zombie.
    pub fn read(pid: u32) -> Option<Self> {
        let mut line = [0; STAT];
        let length = fs::File::open(format!("/proc/{pid}/stat")).ok()?.read(&mut line).ok()?;
        let text = line.get(..length)?;
        // The program name in parentheses can contain any character.
        let after_name = text.iter().rposition(|byte| *byte == b')')? + 2;
        let text = String::from_utf8_lossy(text.get(after_name..)?).into_owned();
        let fields: Vec<&str> = text.split(' ').collect();
        if matches!(*fields.first()?, "Z" | "X") {
            return None;
        }
        Some(Self {
            parent: fields.get(1)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            started: fields.get(19)?.parse().ok()?,
            frozen: *fields.first()? == "T",
        })
    }
}

/// Returns true if the start of such a line shows a process stopped by a signal.
pub fn is_frozen(line: &[u8]) -> bool {
    let name = line.iter().rposition(|byte| *byte == b')');
    name.and_then(|end| line.get(end + 2)) == Some(&b'T')
}

/// Returns true if the start of such a line shows a process that has begun to exit (`PF_EXITING` in its flags).
pub fn is_exiting(line: &[u8]) -> bool {
    const PF_EXITING: u32 = 0x4;
    let after_name = line.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    let flags = String::from_utf8_lossy(after_name).split_whitespace().nth(6).map(str::parse::<u32>);
    matches!(flags, Some(Ok(flags)) if flags & PF_EXITING != 0)
}

/// The result of one scan of the process table.
pub struct ProcessScan {
    /// When the scan started.
    pub seen: Moment,
    /// All processes. Empty if none belongs to the instance.
    pub all: BTreeMap<u32, ProcessStat>,
    /// Server processes that work in the data directory.
    pub servers: BTreeSet<u32>,
    /// All processes of the instance: the servers, their descendants, and their sessions.
    pub members: BTreeSet<u32>,
}

impl ProcessScan {
    /// Scans the process table. `led_before` are killed processes: other processes in their
    /// sessions belong to the instance too.
    ///
    /// # Errors
    /// If the process table cannot be read.
    pub fn of(
        data_dir: &DataDirIdentity,
        by: DirectoryMatch,
        led_before: &BTreeSet<u32>,
    ) -> Result<Self, ProcessError> {
        // Read the time before the scan, so that the result is not claimed for a later time.
        let seen = Moment::now();
        let mut pids = Vec::new();
        let (mut servers, mut scripts) = (BTreeSet::new(), BTreeSet::new());
        for entry in fs::read_dir("/proc").map_err(ProcessError::Scan)? {
            let name = entry.map_err(ProcessError::Scan)?.file_name();
            // Safety rule: this process and init never belong to the instance.
            let pid = name.to_str().and_then(|name| name.parse::<u32>().ok());
            let Some(pid) = pid.filter(|pid| *pid != 1 && *pid != std::process::id()) else { continue };
            match data_dir.work_of(pid, by) {
                ProcessKind::Server => drop(servers.insert(pid)),
                ProcessKind::Script => drop(scripts.insert(pid)),
                ProcessKind::Other => {}
            }
            pids.push(pid);
        }
        let mut all = BTreeMap::new();
        // Other processes are needed only to find relatives of a server or of killed processes.
        if !servers.is_empty() || !scripts.is_empty() || !led_before.is_empty() {
            all.extend(pids.into_iter().filter_map(|pid| Some((pid, ProcessStat::read(pid)?))));
        }
        servers.retain(|pid| all.contains_key(pid));
        scripts.retain(|pid| all.contains_key(pid));
        let mut scan = Self { seen, all, members: &servers | &scripts, servers };
        scan.add_descendants(led_before);
        Ok(scan)
    }

    /// Adds descendants, and processes in the sessions of members and killed processes. An archive
    /// command without a parent is found only by its session.
    fn add_descendants(&mut self, led_before: &BTreeSet<u32>) {
        loop {
            let before = self.members.len();
            for (pid, stat) in &self.all {
                let by_session = *pid != stat.session
                    && (led_before.contains(&stat.session) || self.members.contains(&stat.session));
                if by_session || self.members.contains(&stat.parent) {
                    self.members.insert(*pid);
                }
            }
            if self.members.len() == before {
                return;
            }
        }
    }

    /// Returns true if the parent of this server is not a server: it is a postmaster, or its
    /// postmaster has ended.
    pub fn is_root(&self, pid: u32) -> bool {
        self.servers.contains(&pid)
            && self.all.get(&pid).is_none_or(|stat| !self.servers.contains(&stat.parent))
    }

    /// Returns true if the process with this ID and start time is the scanned one.
    pub fn is_same(&self, pid: u32, started: u64) -> bool {
        self.all.get(&pid).is_some_and(|stat| stat.started == started)
    }
}

/// How to identify the working directory of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryMatch {
    /// By its path. This needs no disk.
    Path,
    /// By its path, or by device and inode. This also finds other names of the directory, and
    /// wrapper scripts that will start a server.
    Identity,
}

/// The data directory, as needed to find its processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDirIdentity {
    /// File name of the server program.
    pub server: Vec<u8>,
    /// The resolved path of the data directory.
    pub path: PathBuf,
    /// Device and inode, if they could be read.
    pub identity: Option<(u64, u64)>,
    /// User ID of the owner.
    pub uid: u32,
}

impl DataDirIdentity {
    /// Reads the data directory. If the disk hangs, this waits.
    pub fn of(data_dir: &Path, server: &str) -> Self {
        let path = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let identity = fs::metadata(&path).ok().map(|meta| (meta.dev(), meta.ino()));
        let server = Path::new(server).file_name().unwrap_or_default();
        Self::known(server.as_bytes().to_vec(), path, identity)
    }

    /// Uses values that another process of the same user has read.
    pub fn known(server: Vec<u8>, path: PathBuf, identity: Option<(u64, u64)>) -> Self {
        Self { server, path, identity, uid: rustix::process::geteuid().as_raw() }
    }

    /// Returns what a process does in the directory. A server is found even if the directory was
    /// renamed or deleted (F31).
    ///
    /// When a process ends, Linux first releases its memory and program name, then its files, then
    /// its working directory. So a process in this directory without a program name is still
    /// ending.
    fn work_of(&self, pid: u32, by: DirectoryMatch) -> ProcessKind {
        let link = |name: &str| fs::read_link(format!("/proc/{pid}/{name}"));
        let runs_server = |exe: PathBuf| {
            let name = without_deleted_suffix(&exe).file_name().unwrap_or_default().as_bytes();
            name == self.server || name == POSTGRES
        };
        let is_other = link("exe").is_ok_and(|exe| !runs_server(exe));
        if is_other && by == DirectoryMatch::Path {
            return ProcessKind::Other;
        }
        if !fs::metadata(format!("/proc/{pid}")).is_ok_and(|meta| meta.uid() == self.uid) {
            return ProcessKind::Other;
        }
        let named = link("cwd").is_ok_and(|cwd| without_deleted_suffix(&cwd) == self.path);
        let same = || {
            let now = fs::metadata(format!("/proc/{pid}/cwd")).ok().map(|meta| (meta.dev(), meta.ino()));
            by == DirectoryMatch::Identity && now.is_some() && now == self.identity
        };
        // In a container, the same path can be another directory. Its server must not be killed.
        let here =
            if named && !is_elsewhere(link("ns/pid").ok()) { true } else { (named || !is_other) && same() };
        if !here {
            return ProcessKind::Other;
        }
        match is_other {
            true if becomes_server(pid) => ProcessKind::Script,
            true => ProcessKind::Other,
            false => ProcessKind::Server,
        }
    }
}

/// What a process does for the instance.
enum ProcessKind {
    /// It is a server in the data directory.
    Server,
    /// It is a wrapper script that starts a server.
    Script,
    /// It is not known to belong to the instance.
    Other,
}

/// Returns true if a process is in another PID namespace.
fn is_elsewhere(theirs: Option<PathBuf>) -> bool {
    static OURS: OnceLock<Option<PathBuf>> = OnceLock::new();
    let ours = OURS.get_or_init(|| fs::read_link("/proc/self/ns/pid").ok());
    matches!((ours, theirs), (Some(ours), Some(theirs)) if *ours != theirs)
}

/// Returns true if this is a wrapper script of a server.
fn becomes_server(pid: u32) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).any(|argument| argument == STARTED.as_bytes())
}

/// Removes the suffix that marks a deleted file in `/proc`.
fn without_deleted_suffix(path: &Path) -> &Path {
    let bytes = path.as_os_str().as_bytes();
    Path::new(OsStr::from_bytes(bytes.strip_suffix(b" (deleted)").unwrap_or(bytes)))
}
