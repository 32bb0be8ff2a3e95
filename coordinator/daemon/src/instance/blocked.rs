//! Notices a primary whose disk hangs: no WAL is flushed, and a process that waits for the disk does not run.
//! A disk that is only slow lets the process run between two requests.

use std::collections::BTreeMap;

use matriarch_dcs::{Lsn, Moment};
use matriarch_postgres::process::Scheduling;
use matriarch_postgres::status_query::ServerStatus;

/// The processes that wait for the disk.
#[derive(Debug, Default)]
pub(super) struct BlockedProcesses {
    flushed: Lsn,
    /// By PID: how often the process has left a CPU, and since when that number is the same.
    waiting: BTreeMap<u32, (u64, Moment)>,
}

impl BlockedProcesses {
    /// Looks at the processes of a new status.
    pub fn update(&mut self, status: &ServerStatus, now: Moment) {
        let before = std::mem::take(&mut self.waiting);
        let is_unchanged = std::mem::replace(&mut self.flushed, status.flush) == status.flush;
        if status.in_recovery {
            return;
        }
        let activity = &status.activity;
        for pid in activity.writing_wal.iter().chain(&activity.working) {
            // A backend may have left its request since the status.
            let waits = |found: &Scheduling| found.state == 'D' || activity.writing_wal.contains(pid);
            let Some(found) = Scheduling::read(*pid).filter(waits) else { continue };
            let known = before.get(pid).filter(|(switches, _)| is_unchanged && *switches == found.switches);
            self.waiting.insert(*pid, known.copied().unwrap_or((found.switches, now)));
        }
    }

    /// Returns since when a process has waited.
    pub fn since(&self) -> Option<Moment> {
        self.waiting.values().map(|(_, since)| *since).min()
    }
}
