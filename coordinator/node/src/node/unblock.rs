//! Observes what blocks the local server, and executes [`Step::Unblock`].

use matriarch_core::{Blockers, Step, Task, Unblock};
use matriarch_dcs::Moment;
use matriarch_postgres::process::{Postmaster, Scheduling};
use matriarch_postgres::promote;
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::jobs::skip_restore_command;
use crate::node::Node;

/// The state of these steps.
#[derive(Debug, Default)]
pub struct Unblocking {
    /// The PID of the WAL receiver that must end because the upstream has changed, and since when.
    former_receiver: Option<(u32, Moment)>,
    skips_archive: JoinSet<()>,
    ends_readers: JoinSet<()>,
}

impl Node {
    fn receiver_pid(&self) -> Option<u32> {
        self.postgres.instance.last_status()?.1.standby.receiver.as_ref().map(|receiver| receiver.pid)
    }

    /// Remembers the WAL receiver that must end, because the upstream changes.
    pub(crate) fn note_former_receiver(&mut self) {
        let pid = self.receiver_pid();
        let former = &mut self.postgres.unblocking.former_receiver;
        if former.map(|(known, _)| known) != pid {
            *former = pid.map(|pid| (pid, Moment::now()));
        }
    }

    /// Returns what may block the server.
    pub(crate) fn observe_blockers(&mut self) -> Blockers {
        let (receiver, instance) = (self.receiver_pid(), &self.postgres.instance);
        let (runs, status) =
            (instance.postmaster().is_some(), instance.last_status().map(|(_, status)| status));
        let former = &mut self.postgres.unblocking.former_receiver;
        former.take_if(|(pid, _)| !runs || (status.is_some() && receiver != Some(*pid)));
        Blockers {
            is_stopping: instance.is_stopping(),
            is_starting: runs && !instance.has_answered(),
            may_read_archive: status.is_none_or(|status| status.standby.restores),
            has_blocking_readers: status.is_some_and(|status| status.activity.has_conflict),
            has_damaged_catalog: runs && instance.has_damaged_catalog(),
            failed_recoveries: self.postgres.stall.failed_recoveries,
            has_invalid_wal: self.postgres.stall.has_invalid_wal,
            former_receiver_since: former.map(|(_, since)| since),
        }
    }

    /// Executes the steps of a decision that unblock the server. It does not wait for them.
    pub(crate) fn unblock(&mut self, steps: &[Step]) {
        let has = |what| steps.contains(&Step::Unblock(what));
        let (instance, work) = (&self.postgres.instance, &mut self.postgres.unblocking);
        if !has(Unblock::SkipHungArchive) {
            work.skips_archive = JoinSet::new();
        } else if work.skips_archive.is_empty() {
            let (paths, at_once) = (self.config.settings.paths.clone(), instance.has_answered());
            work.skips_archive
                .spawn(async move { skip_restore_command::skip_until_streaming(&paths, at_once).await });
        }
        let Some(postmaster) = instance.postmaster() else { return };
        if has(Unblock::FastShutdown) {
            // It fails only if the postmaster has ended, and the main loop notices that.
            let _ = postmaster.signal(Signal::INT);
        }
        if has(Unblock::EndFormerReceiver)
            && let Some((pid, _)) = work.former_receiver
        {
            postmaster.terminate_child(pid);
            // If the receiver itself hangs, the probe shows it.
            self.postgres.disk_probe.begin(&self.config.settings);
        }
        work.ends_readers.try_join_next();
        if has(Unblock::EndBlockingReaders)
            && work.ends_readers.is_empty()
            && let Some(session) = instance.session()
        {
            work.ends_readers.spawn(async move {
                let ended = promote::end_readers(&session).await;
                if ended > 0 {
                    tracing::warn!(
                        "terminated {ended} sessions that blocked replay: commits need this standby"
                    );
                }
            });
        }
    }

    /// Wakes a stopped startup process that the cluster waits for, and the WAL receiver, which that waits for.
    pub(crate) fn resume_replay(&self) {
        let instance = &self.postgres.instance;
        let is_promoting = self.jobs.running().is_some_and(|job| matches!(job.task, Task::Promote { .. }));
        if let Some(((_, status), postmaster)) = instance.last_status().zip(instance.postmaster())
            && (is_promoting || self.decisions.memory.replica.reconnecting_since.is_some())
        {
            resume(&postmaster, "startup process", status.activity.startup);
            resume(&postmaster, "WAL receiver", status.activity.receiver);
        }
    }
}

/// Resumes a child process if a signal has stopped it.
fn resume(postmaster: &Postmaster, name: &str, pid: Option<u32>) {
    let stopped = pid.filter(|pid| Scheduling::read(*pid).is_some_and(|found| found.state == 'T'));
    if stopped.is_some_and(|pid| postmaster.signal_child(pid, Signal::CONT)) {
        tracing::warn!("the {name} was stopped by a signal, and has been resumed");
    }
}
