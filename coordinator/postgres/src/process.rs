//! Finds and kills the processes of the local Postgres instance, and proves that none is left.
//! After the postmaster has ended, a backend can still acknowledge commits. A process is identified
//! before it gets a signal, because PIDs are reused (F30).

pub use matriarch_fencing::kill::ProcessError;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_fencing::process_table::{
    DataDirIdentity, DirectoryMatch, ProcessScan, ProcessStat, is_exiting, is_frozen,
};
use matriarch_os::pidfd::Pidfd;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::process::Signal;
use tokio::net::unix::pipe;

use crate::Paths;
use crate::progress::ReplayRate;

/// Proof that no process of the instance existed at one moment. It is needed to start a server or
/// to move its directory, and can be used only once.
#[derive(Debug)]
pub struct Stopped {
    data_dir: PathBuf,
    seen: Moment,
}

impl Stopped {
    /// The data directory of the instance.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Time of the proof.
    pub fn seen(&self) -> Moment {
        self.seen
    }
}

/// The running postmaster of this instance.
#[derive(Debug)]
pub struct Postmaster {
    pid: u32,
    started: u64,
    pidfd: Pidfd,
    /// Its file `/proc/PID/stat`, kept open. It is read every second and never refers to a new
    /// process with the same PID.
    stat_file: fs::File,
    /// Size of the log before this server was started, in bytes.
    log_from: u64,
    /// Speed of its crash recovery, if it was started here.
    recovered: OnceLock<ReplayRate>,
}

impl Postmaster {
    /// Sets the size of the log before the start.
    pub(super) fn logging_from(self, log_from: u64) -> Self {
        Self { log_from, ..self }
    }

    /// Returns the position in the log, in bytes, after which its own lines begin.
    pub fn log_from(&self) -> u64 {
        self.log_from
    }

    /// Sets the speed of its crash recovery.
    pub fn note_recovery(&self, rate: ReplayRate) {
        // Only the first value is from a recovery.
        let _ = self.recovered.set(rate);
    }

    /// Returns the speed of its crash recovery, if it was measured.
    pub fn recovery_rate(&self) -> Option<ReplayRate> {
        self.recovered.get().copied()
    }

    /// Returns its PID.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns true if its program was replaced since its start, as by a new package.
    pub fn has_old_program(&self) -> bool {
        let program = std::fs::read_link(format!("/proc/{}/exe", self.pid()));
        program.is_ok_and(|program| program.as_os_str().as_encoded_bytes().ends_with(b" (deleted)"))
    }

    /// Returns its start time, in clock ticks since boot. Together with the PID it identifies the
    /// process.
    pub fn start_ticks(&self) -> u64 {
        self.started
    }

    /// Waits until it has ended. Returns within a millisecond of that.
    pub async fn exited(&self) {
        self.pidfd.exited().await;
    }

    /// Returns true if it is suspended by a signal. Then it accepts no connections and only reacts
    /// to SIGKILL and SIGCONT.
    pub fn is_frozen(&self) -> bool {
        let mut head = [0; 64];
        self.stat_file.read_at(&mut head, 0).is_ok_and(|length| head.get(..length).is_some_and(is_frozen))
    }

    /// Waits until it begins to exit. Its backends notice that at the same moment, and [`Self::exited`] returns only
    /// later: after 25 ms on a host with 2 cores and 20 sessions. Without [`Self::alive_pipe`] it waits for the end.
    pub async fn begins_to_exit(&self) {
        let pipe_is_closed = async {
            let Some(pipe) = self.alive_pipe() else { return false };
            pipe.readable().await.is_ok() && self.is_exiting()
        };
        tokio::select! {
            biased;
            () = self.exited() => {}
            true = pipe_is_closed => {}
        }
    }

    /// Opens the pipe by which its backends notice its end (`postmaster_alive_fds` in `postmaster.c`). The pipe
    /// becomes readable when the postmaster exits. It is the only one of which the postmaster keeps both ends, except
    /// that of its log. Returns `None` early in its start, and if `/proc` does not show its files.
    pub fn alive_pipe(&self) -> Option<pipe::Receiver> {
        let folder = PathBuf::from(format!("/proc/{}/fd", self.pid));
        let mut seen = BTreeSet::new();
        let log = fs::read_link(folder.join("2")).ok();
        let second_end =
            fs::read_dir(&folder).ok()?.filter_map(|entry| Some(entry.ok()?.path())).find(|link| {
                let target = fs::read_link(link).ok().filter(|target| Some(target) != log.as_ref());
                target.is_some_and(|target| {
                    target.to_string_lossy().starts_with("pipe:") && !seen.insert(target)
                })
            });
        // This makes a new reading end, also from the link of the writing end.
        pipe::OpenOptions::new().open_receiver(second_end?).ok()
    }

    /// Returns true if the pipe to its logging collector is full. A process that logs then waits, with no wait event.
    pub fn is_log_full(&self) -> bool {
        let stderr = PathBuf::from(format!("/proc/{}/fd/2", self.pid));
        // A log file is not opened, because its disk may hang.
        if !fs::read_link(&stderr).is_ok_and(|target| target.to_string_lossy().starts_with("pipe:")) {
            return false;
        }
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::open(&stderr, flags, Mode::empty()).is_ok_and(|pipe| {
            poll(&mut [PollFd::new(&pipe, PollFlags::OUT)], Some(&Timespec::default())) == Ok(0)
        })
    }

    /// Returns true if it has begun to exit, or is gone: on a busy host it may be reaped before this is asked.
    fn is_exiting(&self) -> bool {
        let mut head = [0; 128];
        let length = self.stat_file.read_at(&mut head, 0);
        length.map_or_else(is_gone, |length| head.get(..length).is_some_and(is_exiting))
    }

    /// Returns a new pidfd for another process.
    pub fn handle(&self) -> io::Result<OwnedFd> {
        self.pidfd.handle()
    }

    /// Sends it a signal. Returns `NotFound` if it has ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        self.pidfd.signal(signal)
    }

    /// Returns its children. Empty if it has ended.
    pub fn children(&self) -> Vec<u32> {
        children_of(self.pid).unwrap_or_default()
    }

    /// Sends a signal to one of its children. Returns false if the process is gone, or has another parent.
    pub fn signal_child(&self, pid: u32, signal: Signal) -> bool {
        // Read the parent after the pidfd was opened, so that both refer to the same process.
        Pidfd::open(pid).is_ok_and(|child| {
            ProcessStat::read(pid).is_some_and(|stat| stat.parent == self.pid) && child.signal(signal).is_ok()
        })
    }

    /// Asks a child to exit, even if a signal has stopped it. Returns true if the request was sent.
    pub fn terminate_child(&self, pid: u32) -> bool {
        let is_sent = self.signal_child(pid, Signal::TERM);
        self.signal_child(pid, Signal::CONT);
        is_sent
    }

    /// Opens a process that was started or found as the postmaster.
    pub(super) fn open(pid: u32) -> io::Result<Self> {
        let (pidfd, stat_file) = (Pidfd::open(pid)?, fs::File::open(format!("/proc/{pid}/stat"))?);
        // Read this after the pidfd was opened, so that both refer to the same process.
        let stat = ProcessStat::read(pid).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self { pid, started: stat.started, pidfd, stat_file, log_from: 0, recovered: OnceLock::new() })
    }
}

/// What runs on the data directory.
#[derive(Debug)]
pub enum FoundProcesses {
    /// A postmaster. It is taken over (P162).
    Running(Postmaster),
    /// Only processes that a postmaster left.
    Leftovers,
    /// No process.
    Nothing(Stopped),
}

fn scan(paths: &Paths, led_before: &BTreeSet<u32>) -> Result<ProcessScan, ProcessError> {
    ProcessScan::of(
        &DataDirIdentity::of(&paths.data_dir, paths.server_name()),
        DirectoryMatch::Identity,
        led_before,
    )
}

/// Returns the PID of the postmaster: the server that is named in the PID file. Other servers do
/// not count, because Postgres writes this file before it listens, and ends if the file is deleted.
fn postmaster(scan: &ProcessScan, paths: &Paths) -> Option<u32> {
    let named = PidFile::read(&paths.pid_file()).filter(|file| !file.single_user)?.pid;
    scan.is_root(named).then_some(named)
}

/// Finds what runs on this data directory. The PID file may be outdated (F30), so its process must
/// be a Postgres server of our user in this directory. The start time in the file is ignored,
/// because the clock may have changed.
pub fn find(paths: &Paths) -> Result<FoundProcesses, ProcessError> {
    let scan = scan(paths, &BTreeSet::new())?;
    if let Some(pid) = postmaster(&scan, paths) {
        match Postmaster::open(pid) {
            Ok(postmaster) if scan.is_same(pid, postmaster.started) => {
                return Ok(FoundProcesses::Running(postmaster));
            }
            // It ended meanwhile. The next call finds its remaining processes.
            _ => return Ok(FoundProcesses::Leftovers),
        }
    }
    if scan.members.is_empty() {
        return Ok(FoundProcesses::Nothing(Stopped { data_dir: paths.data_dir.clone(), seen: scan.seen }));
    }
    Ok(FoundProcesses::Leftovers)
}

/// Longest pause between two searches of [`kill_all`].
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);

/// Kills all processes of the instance and waits until they have ended. Searches again until it
/// finds none, because a process may fork before the signal arrives. `deadline` limits the whole
/// time.
pub async fn kill_all(paths: &Paths, deadline: Duration) -> Result<Stopped, ProcessError> {
    let mut sessions = BTreeSet::new();
    let killing = tokio::time::timeout(deadline, async {
        loop {
            let scan = scan(paths, &sessions)?;
            sessions.extend(scan.members.iter().copied());
            if scan.members.is_empty() {
                return Ok(Stopped { data_dir: paths.data_dir.clone(), seen: scan.seen });
            }
            let mut pidfds = Vec::new();
            for pid in scan.members.iter().copied() {
                pidfds.extend(kill(&scan, pid)?);
            }
            let exits = async {
                for pidfd in pidfds {
                    pidfd.exited().await;
                }
            };
            // A process that waits for a disk does not end, and a new one must still get its signal.
            let _ = tokio::time::timeout(SEARCH_INTERVAL, exits).await;
        }
    });
    match killing.await {
        Ok(result) => result,
        Err(_) => match scan(paths, &sessions)? {
            last if last.members.is_empty() => {
                Ok(Stopped { data_dir: paths.data_dir.clone(), seen: last.seen })
            }
            last => Err(ProcessError::Alive { pids: last.members.into_iter().collect() }),
        },
    }
}

/// Suspends the postmaster, and kills all other processes but the backend `kept`. That one still answers, and no
/// WAL receiver runs or starts any more. The caller must kill the rest.
pub fn kill_all_but(paths: &Paths, postmaster: &Postmaster, kept: u32) -> Result<(), ProcessError> {
    // The kernel completes no `fork` of a process that has a signal pending.
    postmaster.signal(Signal::STOP).map_err(|cause| ProcessError::Kill { pid: postmaster.pid, cause })?;
    let scan = scan(paths, &BTreeSet::new())?;
    let mut others = scan.members.iter().filter(|pid| ![postmaster.pid, kept].contains(pid));
    others.try_for_each(|pid| kill(&scan, *pid).map(drop))
}

/// Returns true if processes of the instance are left, and each has got `SIGKILL` or is exiting. None of them runs
/// another instruction of Postgres, but one that waits for a disk does not end.
pub fn are_all_killed(paths: &Paths) -> bool {
    // The kernel drops a signal for a process that is exiting.
    let is_killed = |pid: &u32| {
        Scheduling::read(*pid).is_some_and(|found| found.is_pending(Signal::KILL))
            || fs::read(format!("/proc/{pid}/stat")).map_or_else(is_gone, |line| is_exiting(&line))
    };
    scan(paths, &BTreeSet::new())
        .is_ok_and(|scan| !scan.members.is_empty() && scan.members.iter().all(is_killed))
}

/// True if a file of `/proc` could not be read because its process has ended.
#[allow(clippy::needless_pass_by_value, reason = "for map_or_else")]
fn is_gone(error: io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        || rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::SRCH)
}

/// What the kernel's scheduler says about a process, from `/proc/PID/status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scheduling {
    /// Its state: `R` runs, `S` sleeps, `D` waits for a disk, `T` is stopped by a signal.
    pub state: char,
    /// How often it has left a CPU. It does not change while the process is blocked.
    pub switches: u64,
    /// One bit for each signal that it has not handled yet.
    pending: u64,
}

impl Scheduling {
    /// Reads it. `None` if the process is gone.
    pub fn read(pid: u32) -> Option<Self> {
        let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let field = |name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
        let number = |name: &str, radix| u64::from_str_radix(field(name)?, radix).ok();
        Some(Self {
            state: field("State:")?.chars().next()?,
            switches: number("voluntary_ctxt_switches:", 10)? + number("nonvoluntary_ctxt_switches:", 10)?,
            pending: number("SigPnd:", 16)? | number("ShdPnd:", 16)?,
        })
    }

    fn is_pending(self, signal: Signal) -> bool {
        self.pending & (1 << (signal.as_raw() - 1)) != 0
    }

    /// Returns true if it sleeps and has handled each request to reload. A stopped process shows its last wait
    /// event too.
    pub fn has_reloaded(self) -> bool {
        self.state == 'S' && !self.is_pending(Signal::HUP)
    }
}

/// Returns the shells of the instance whose command contains this word.
fn shells(scan: &ProcessScan, word: &str) -> BTreeSet<u32> {
    let has_word = |pid: &u32| {
        fs::read(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| String::from_utf8_lossy(&line).contains(word))
    };
    scan.members.difference(&scan.servers).copied().filter(has_word).collect()
}

/// Returns the PID of a shell of the instance whose command contains this word.
pub fn find_shell(paths: &Paths, word: &str) -> Result<Option<u32>, ProcessError> {
    Ok(shells(&scan(paths, &BTreeSet::new())?, word).pop_first())
}

/// Kills the programs that a shell of the instance has started, if its command contains this word.
/// The shell goes on, so it decides which status Postgres sees.
pub fn kill_programs_of_shell(paths: &Paths, word: &str) -> Result<(), ProcessError> {
    let scan = scan(paths, &BTreeSet::new())?;
    let shells = shells(&scan, word);
    for pid in scan.members.difference(&shells) {
        let parents = std::iter::successors(Some(*pid), |pid| Some(scan.all.get(pid)?.parent));
        if parents.take(scan.members.len()).any(|parent| shells.contains(&parent)) {
            kill(&scan, *pid)?;
        }
    }
    Ok(())
}

/// Kills a process that was found, if it is still the same one. Returns a handle to wait for its
/// end.
fn kill(scan: &ProcessScan, pid: u32) -> Result<Option<Pidfd>, ProcessError> {
    let gone = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let pidfd = match Pidfd::open(pid) {
        Ok(pidfd) => pidfd,
        Err(error) if gone(&error) => return Ok(None),
        Err(cause) => return Err(ProcessError::Kill { pid, cause }),
    };
    if !ProcessStat::read(pid).is_some_and(|stat| scan.is_same(pid, stat.started)) {
        return Ok(None);
    }
    match pidfd.signal(Signal::KILL) {
        Ok(()) => Ok(Some(pidfd)),
        Err(error) if gone(&error) => Ok(None),
        Err(cause) => Err(ProcessError::Kill { pid, cause }),
    }
}

/// Returns the process in the PID file if it exists but is not part of this instance. Postgres
/// would then refuse to start. It may be an ended postmaster whose parent does not collect it, as
/// in a container without an init process.
pub fn stranger_in_pid_file(paths: &Paths) -> Option<u32> {
    let pid = PidFile::read(&paths.pid_file())?.pid;
    let exists = Path::new("/proc").join(pid.to_string()).exists();
    let ours = scan(paths, &BTreeSet::new()).is_ok_and(|scan| scan.members.contains(&pid));
    (exists && !ours).then_some(pid)
}

/// Removes a PID file without a PID, as a power failure can leave it. Postgres would refuse to start. A server that
/// is still writing the file shows in the scan, so the file is read first.
pub fn remove_damaged_pid_file(paths: &Paths) {
    let file = paths.pid_file();
    let is_damaged = fs::read(&file).is_ok() && PidFile::read(&file).is_none();
    if is_damaged && scan(paths, &BTreeSet::new()).is_ok_and(|scan| scan.members.is_empty()) {
        // Postgres reports a file that stays.
        let _ = fs::remove_file(file);
    }
}

/// The needed lines of `postmaster.pid` (see `miscadmin.h`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PidFile {
    /// PID of the server.
    pub pid: u32,
    /// True for a single-user server.
    pub single_user: bool,
    /// The configured port.
    pub port: Option<u16>,
    /// The first socket directory. `None` without sockets.
    pub socket_dir: Option<String>,
    /// The first listen address, as configured. `None` without TCP, or if the server does not
    /// listen yet.
    pub listen: Option<String>,
    /// The last line: `starting`, `ready`, `standby` or `stopping`.
    pub status: String,
}

impl PidFile {
    /// Reads the file. Returns `None` if it is missing or has no PID yet.
    pub fn read(path: &Path) -> Option<Self> {
        let text = fs::read_to_string(path).ok()?;
        let line = |number: usize| text.lines().nth(number).map(str::trim).filter(|line| !line.is_empty());
        Some(Self {
            pid: line(0)?.trim_start_matches('-').parse().ok()?,
            // A single-user server writes its PID as a negative number.
            single_user: line(0)?.starts_with('-'),
            port: line(3).and_then(|port| port.parse().ok()),
            socket_dir: line(4).map(str::to_owned),
            listen: line(5).map(str::to_owned),
            status: line(7).unwrap_or_default().to_owned(),
        })
    }
}

/// Returns the children of a process that has one thread.
pub(crate) fn children_of(pid: u32) -> io::Result<Vec<u32>> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    Ok(children.split_ascii_whitespace().filter_map(|child| child.parse().ok()).collect())
}
