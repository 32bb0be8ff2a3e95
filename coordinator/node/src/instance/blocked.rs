//! Notices a primary whose disk hangs: a process that waits for the disk does not run, and no WAL is flushed.
//! A disk that is only slow lets the process run between two requests. If WAL is still flushed, only a tablespace may
//! hang, and a probe of the disks decides.
//!
//! Postgres has no wait event for some system calls, such as the one that creates a file. A backend that hangs in
//! one may use a volume that commits do not need. A commit of the daemon then shows whether WAL reaches the disk.
//! Nor has it one for the log, which each statement may need.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_dcs::{Lsn, Moment};
use matriarch_postgres::process::{Postmaster, Scheduling};
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::status_query::{ServerActivity, ServerStatus};

/// Writes a commit record. The WAL writer flushes it, so the monitoring session does not wait for the disk.
const EMPTY_COMMIT: &str = "SET LOCAL synchronous_commit = off; SELECT txid_current()";

/// The processes that wait for the disk.
#[derive(Debug, Default)]
pub struct BlockedProcesses {
    /// The flushed position, and since when it is the same.
    flushed: (Lsn, Moment),
    /// By PID: how often the process has left a CPU, and since when that number is the same.
    waiting: BTreeMap<u32, (u64, Moment)>,
    /// True if one of them waits for the WAL, a data file or the log.
    holds_up_commits: bool,
    /// True if one of them has not run since the status before.
    is_stuck: bool,
}

impl BlockedProcesses {
    /// Looks at the processes of a new status. Returns true if one of them waits for a disk.
    pub async fn update(
        &mut self,
        status: &ServerStatus,
        postmaster: Option<&Postmaster>,
        session: Option<&PostgresSession>,
        now: Moment,
    ) -> bool {
        let before = std::mem::take(self);
        let is_unchanged = before.flushed.0 == status.flush;
        self.flushed = if is_unchanged { before.flushed } else { (status.flush, now) };
        if status.in_recovery {
            return false;
        }
        let ServerActivity { writing_wal, working, without_wait_event, .. } = &status.activity;
        let is_log_full = !without_wait_event.is_empty() && postmaster.is_some_and(Postmaster::is_log_full);
        for pid in writing_wal.iter().chain(working).chain(without_wait_event) {
            // A backend may have left its request since the status.
            let waits = |found: &Scheduling| found.state == 'D' || writing_wal.contains(pid) || is_log_full;
            let Some(found) = Scheduling::read(*pid).filter(waits) else { continue };
            let known = before.waiting.get(pid).filter(|(switches, _)| *switches == found.switches);
            self.waiting.insert(*pid, known.copied().unwrap_or((found.switches, now)));
            self.holds_up_commits |= is_log_full || !without_wait_event.contains(pid);
            self.is_stuck |= known.is_some();
        }
        let waits = !self.waiting.is_empty();
        if let Some(session) = session.filter(|_| waits && is_unchanged && !self.holds_up_commits) {
            // The next status query notices a session that has failed.
            let _ = session.simple(EMPTY_COMMIT).await;
        }
        waits
    }

    /// Returns true if the disks should be probed.
    pub fn needs_probe(&self) -> bool {
        self.is_stuck
    }

    /// Returns since when commits count as blocked. While others still return, a volume whose probe hangs gets twice
    /// the time: the `fsync` of a checkpoint can hold up a file system for seconds.
    pub fn since(&self, probe_hangs: bool, ttl: Duration) -> Option<Moment> {
        let since = self.waiting.values().map(|(_, since)| *since).min()?;
        let all = self.holds_up_commits.then(|| since.max(self.flushed.1));
        all.into_iter().chain(probe_hangs.then(|| since + matriarch_core::disk_timeout(ttl))).min()
    }
}
