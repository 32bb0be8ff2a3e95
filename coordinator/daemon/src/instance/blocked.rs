//! Notices a primary whose disk hangs: no WAL is flushed, and a process that waits for the disk does not run.
//! A disk that is only slow lets the process run between two requests.
//!
//! Postgres has no wait event for some system calls, such as the one that creates a file. A backend that hangs in
//! one may use a volume that commits do not need. A commit of the daemon then shows whether WAL reaches the disk.

use std::collections::BTreeMap;

use matriarch_dcs::{Lsn, Moment};
use matriarch_postgres::process::Scheduling;
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::status_query::ServerStatus;

/// Writes a commit record. The WAL writer flushes it, so the monitoring session does not wait for the disk.
const EMPTY_COMMIT: &str = "SET LOCAL synchronous_commit = off; SELECT txid_current()";

/// The processes that wait for the disk.
#[derive(Debug, Default)]
pub(super) struct BlockedProcesses {
    flushed: Lsn,
    /// By PID: how often the process has left a CPU, and since when that number is the same.
    waiting: BTreeMap<u32, (u64, Moment)>,
    /// True if one of them waits for the WAL or a data file.
    holds_up_commits: bool,
}

impl BlockedProcesses {
    /// Looks at the processes of a new status. Returns true if one of them waits for a disk.
    pub async fn update(
        &mut self,
        status: &ServerStatus,
        session: Option<&PostgresSession>,
        now: Moment,
    ) -> bool {
        let before = std::mem::take(&mut self.waiting);
        let is_unchanged = std::mem::replace(&mut self.flushed, status.flush) == status.flush;
        if status.in_recovery {
            return false;
        }
        let activity = &status.activity;
        let needed = || activity.writing_wal.iter().chain(&activity.working);
        for pid in needed().chain(&activity.without_wait_event) {
            // A backend may have left its request since the status.
            let waits = |found: &Scheduling| found.state == 'D' || activity.writing_wal.contains(pid);
            let Some(found) = Scheduling::read(*pid).filter(waits) else { continue };
            let known = before.get(pid).filter(|(switches, _)| is_unchanged && *switches == found.switches);
            self.waiting.insert(*pid, known.copied().unwrap_or((found.switches, now)));
        }
        self.holds_up_commits = needed().any(|pid| self.waiting.contains_key(pid));
        let waits = !self.waiting.is_empty();
        if let Some(session) = session.filter(|_| waits && is_unchanged && !self.holds_up_commits) {
            // The next status query notices a session that has failed.
            let _ = session.simple(EMPTY_COMMIT).await;
        }
        waits
    }

    /// Returns since when a process has waited, if commits wait too.
    pub fn since(&self) -> Option<Moment> {
        self.waiting.values().map(|(_, since)| *since).min().filter(|_| self.holds_up_commits)
    }
}
