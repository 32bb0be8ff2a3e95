//! Kills the instance at its hard deadline, without an async runtime and without access to its
//! disk.
//!
//! It never signals a process by its ID alone, but always identifies it first (F30). If one process
//! cannot be killed, the others still are.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use matriarch_dcs::Moment;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::process_table::{DataDirIdentity, DirectoryMatch, ProcessScan, ProcessStat};

/// Errors of finding or ending the processes.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The process table could not be read.
    #[error("the process table could not be read: {0}")]
    Scan(io::Error),
    /// A process of the instance could not be killed.
    #[error("process {pid} of the instance could not be killed: {cause}")]
    Kill {
        /// The process ID.
        pid: u32,
        /// The cause.
        cause: io::Error,
    },
    /// Some processes still run.
    #[error(
        "processes {pids:?} of the instance are still alive; look at them with ps, a process in state D waits for its disk"
    )]
    Alive {
        /// The process IDs.
        pids: Vec<u32>,
    },
}

/// The result of killing the instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Killed {
    /// Number of killed processes.
    pub processes: u64,
    /// When all processes of the first scan had been signalled. After that, the instance confirms
    /// no more commits.
    pub signalled: Moment,
    /// When no process was left.
    pub gone: Moment,
}

/// Kills all processes of the instance, and returns when they have ended.
///
/// Postmasters are killed first, because they fork other processes. Scans repeat until they find
/// nothing: first by path, which needs no disk, then by device and inode.
///
/// # Errors
/// If processes are left after `limit`, or cannot be found or killed. The caller must then try
/// again.
pub fn kill(data_dir: &DataDirIdentity, limit: Duration) -> Result<Killed, ProcessError> {
    let end = Moment::now() + limit;
    let mut killed = Killed::default();
    let mut sessions = BTreeSet::new();
    for by in [DirectoryMatch::Path, DirectoryMatch::Identity] {
        loop {
            let scan = ProcessScan::of(data_dir, by, &sessions)?;
            sessions.extend(scan.members.iter().copied());
            let (roots, others): (Vec<u32>, Vec<u32>) =
                scan.members.iter().partition(|pid| scan.is_root(**pid));
            let done: Vec<_> =
                roots.into_iter().chain(others).map(|pid| (pid, kill_one(&scan, pid))).collect();
            if killed.signalled == Moment::default() {
                killed.signalled = Moment::now();
            }
            if done.is_empty() {
                break;
            }
            let before = killed.processes;
            for (pid, done) in done {
                if let Some(pidfd) = done? {
                    killed.processes += 1;
                    if !wait_for_end(&pidfd, end)? {
                        return Err(ProcessError::Alive { pids: vec![pid] });
                    }
                }
            }
            // Stop at the limit, even if scans keep finding processes that cannot be signalled.
            if killed.processes == before && Moment::now() >= end {
                return Err(ProcessError::Alive { pids: scan.members.iter().copied().collect() });
            }
        }
    }
    killed.gone = Moment::now();
    Ok(killed)
}

/// Kills a process from a scan, if it is still the same one. Returns a pidfd to wait for its end.
fn kill_one(scan: &ProcessScan, pid: u32) -> Result<Option<OwnedFd>, ProcessError> {
    let Some(number) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return Ok(None) };
    let failed = |error: rustix::io::Errno| match error {
        rustix::io::Errno::SRCH => Ok(None),
        other => Err(ProcessError::Kill { pid, cause: other.into() }),
    };
    let pidfd = match pidfd_open(number, PidfdFlags::empty()) {
        Ok(pidfd) => pidfd,
        Err(error) => return failed(error),
    };
    if !ProcessStat::read(pid).is_some_and(|stat| scan.is_same(pid, stat.started)) {
        return Ok(None);
    }
    match pidfd_send_signal(&pidfd, Signal::KILL) {
        Ok(()) => Ok(Some(pidfd)),
        Err(error) => failed(error),
    }
}

/// Waits until a process has ended, at most until `end`. Returns false if it still runs. A zombie
/// has ended.
fn wait_for_end(pidfd: &OwnedFd, end: Moment) -> Result<bool, ProcessError> {
    loop {
        let left = Moment::now().until(end);
        let left = Timespec {
            tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: left.subsec_nanos().into(),
        };
        match poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&left)) {
            Ok(ready) => return Ok(ready > 0),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(ProcessError::Scan(error.into())),
        }
    }
}
