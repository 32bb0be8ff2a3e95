//! Finds out if a standby is held up by its own files: its recovery fails, or the WAL that it has received is invalid.
//! `matriarch_core::replica::stall` decides what follows.

use std::time::Duration;

use matriarch_core::Task;
use matriarch_dcs::{Lsn, Moment, Timeline};
use matriarch_postgres::last_wal::WalFiles;
use matriarch_postgres::{Paths, controldata, run_blocking, start_stop, waldump};
use tokio::task::JoinSet;

use crate::node::Node;

/// Time limit for a look at the disk.
const READ_TIMEOUT: Duration = Duration::from_millis(300);
/// Time between two looks at the WAL of a standby that stands still.
const INTERVAL: Duration = Duration::from_secs(10);
/// With these words Postgres reports a recovery that an operator must mend. New files would not help.
const OPERATOR_FAULTS: [&str; 10] = [
    "insufficient parameter settings",
    "hot standby is not possible",
    "wal_level",
    "Permission denied",
    "Read-only file system",
    "Too many open files",
    "terminated by signal 9",
    "from archive: ",
    "Create this directory",
    "recovery_target",
];

/// What is known about the progress of the local standby.
#[derive(Debug, Default)]
pub struct StallWatch {
    /// How many recoveries in a row have failed, for another cause than a fault of the operator.
    pub failed_recoveries: u32,
    /// True if it stands before a record that is invalid.
    pub has_invalid_wal: bool,
    /// The replayed position, and when the WAL after it is looked at next.
    standing: Option<(Lsn, Moment)>,
    look: JoinSet<bool>,
}

impl StallWatch {
    /// Notes the result of a job.
    pub fn note_job(&mut self, task: &Task, error: Option<&str>) {
        match (task, error) {
            (Task::CatchUp { .. } | Task::Reclone { .. }, _)
            | (Task::Rewind { .. } | Task::Promote { .. }, None) => {
                *self = Self::default();
            }
            (Task::StartStandby { .. } | Task::RecoverCrash, Some(error)) => self.note_log(error),
            _ => {}
        }
    }

    fn note_log(&mut self, log: &str) {
        let has_failed =
            log.contains("startup process") || log.contains("PANIC:") || log.contains("single-user");
        if has_failed && !OPERATOR_FAULTS.iter().any(|words| log.contains(words)) {
            self.failed_recoveries += 1;
        }
    }
}

impl Node {
    /// Looks why the postmaster has ended by itself. Call it before the instance forgets it.
    pub(super) async fn note_failed_recovery(&mut self) {
        let instance = &self.postgres.instance;
        let is_standby = instance.disk().last_result().is_some_and(|found| found.standby_signal);
        let Some(postmaster) = instance.postmaster().filter(|_| is_standby) else { return };
        let (paths, from) = (self.config.settings.paths.clone(), postmaster.log_from());
        let log = run_blocking(move || Ok(start_stop::log_tail(&paths, from)));
        if let Ok(Ok(log)) = tokio::time::timeout(READ_TIMEOUT, log).await {
            self.postgres.stall.note_log(&log);
        }
    }

    /// Looks at a standby that has WAL which it does not replay.
    pub(super) fn watch_replay(&mut self) {
        let (now, watch) = (Moment::now(), &mut self.postgres.stall);
        let Some((_, status)) = self.postgres.instance.last_status() else { return };
        let (replayed, received) = (status.standby.replayed, status.standby.received);
        if !status.in_recovery || (status.standby.is_streaming() && replayed >= received) {
            *watch = StallWatch::default();
            return;
        }
        let Some((_, look_at)) = watch.standing.as_mut().filter(|(before, _)| *before == replayed) else {
            (watch.standing, watch.has_invalid_wal, watch.look) =
                (Some((replayed, now + INTERVAL)), false, JoinSet::new());
            return;
        };
        if let Some(Ok(is_invalid)) = watch.look.try_join_next() {
            watch.has_invalid_wal = is_invalid;
        }
        if now >= *look_at && watch.look.is_empty() && !status.standby.is_streaming() && received > replayed {
            *look_at = now + INTERVAL;
            let (paths, timeline) = (self.config.settings.paths.clone(), status.timeline);
            watch
                .look
                .spawn(async move { find_damage(&paths, timeline, replayed, received).await.is_some() });
        }
    }
}

/// Returns what `pg_waldump` finds wrong with the next records. `None` if that is not known.
async fn find_damage(paths: &Paths, timeline: Timeline, replayed: Lsn, received: Lsn) -> Option<String> {
    let control = controldata::ControlFile { timeline, ..controldata::read(paths).await.ok()? };
    // A stream that ends with a page may end within a record.
    let end = match received.0.is_multiple_of(control.wal_block_size) {
        true => waldump::complete_until(paths, &control, received).await.filter(|end| *end > replayed)?,
        false => received,
    };
    WalFiles::new(paths, &control, timeline).find_damage(replayed, end).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_of_the_operator_is_no_failed_recovery() {
        let ended = "\nLOG:  startup process (PID 7) exited with exit code 1";
        let mut watch = StallWatch::default();
        watch.note_log("FATAL:  could not create any TCP/IP sockets");
        watch
            .note_log(&format!("FATAL:  recovery aborted because of insufficient parameter settings{ended}"));
        assert_eq!(watch.failed_recoveries, 0);
        watch.note_log(&format!(
            "FATAL:  could not extend file \"base/5/16384\": No space left on device{ended}"
        ));
        assert_eq!(watch.failed_recoveries, 1);
    }
}
