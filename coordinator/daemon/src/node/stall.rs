//! Finds out if a standby is held up by its own files: its recovery fails, or it gets the same WAL again and again.
//! `matriarch_core::replica::stall` decides what follows.

use std::fs;
use std::time::{Duration, SystemTime};

use matriarch_core::Task;
use matriarch_dcs::{Lsn, Moment};
use matriarch_postgres::{Paths, run_blocking, start_stop};

use crate::node::Node;

/// Time limit for a look at the disk.
const READ_TIMEOUT: Duration = Duration::from_millis(300);
/// Time between two looks at the WAL of a standby that stands still.
const INTERVAL: Duration = Duration::from_secs(3);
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
    "recovery target",
];

/// What is known about the progress of the local standby.
#[derive(Debug, Default)]
pub struct StallWatch {
    /// How many recoveries in a row have failed, for another cause than a fault of the operator.
    pub failed_recoveries: u32,
    /// True if its WAL is written again and again, while its positions stay.
    pub repeats_wal: bool,
    /// The replayed and the received position, and when the WAL is looked at next.
    standing: Option<((Lsn, Lsn), Moment)>,
    /// When the WAL was last written, at the last look.
    written_at: Option<SystemTime>,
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
    pub(super) async fn watch_replay(&mut self) {
        let (now, watch) = (Moment::now(), &mut self.postgres.stall);
        let Some((_, status)) = self.postgres.instance.last_status() else { return };
        let (standby, positions) = (&status.standby, (status.standby.replayed, status.standby.received));
        if !status.in_recovery || (standby.is_streaming() && standby.replayed >= standby.received) {
            *watch = StallWatch::default();
            return;
        }
        let Some((_, look_at)) = watch.standing.as_mut().filter(|(before, _)| *before == positions) else {
            watch.repeats_wal &=
                watch.standing.is_some_and(|((replayed, _), _)| replayed == standby.replayed);
            (watch.standing, watch.written_at) = (Some((positions, now + INTERVAL)), None);
            return;
        };
        if now < *look_at || standby.is_streaming() || standby.received <= standby.replayed {
            return;
        }
        *look_at = now + INTERVAL;
        let paths = self.config.settings.paths.clone();
        if let Ok(Ok(at)) = tokio::time::timeout(READ_TIMEOUT, run_blocking(move || last_write(&paths))).await
        {
            watch.repeats_wal |= watch.written_at.replace(at).is_some_and(|before| before < at);
        }
    }
}

/// Returns when a segment was last written. Blocking.
fn last_write(paths: &Paths) -> std::io::Result<SystemTime> {
    let files = fs::read_dir(paths.wal())?.flatten().filter(|entry| entry.file_name().len() == 24);
    Ok(files
        .filter_map(|entry| entry.metadata().ok()?.modified().ok())
        .max()
        .unwrap_or(SystemTime::UNIX_EPOCH))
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
