//! Frees the replay of a standby that the cluster waits for: one that is being promoted, or has no stream from the
//! leader. Postgres does both only after it has replayed the WAL that it has, and has asked the archive for more
//! (docs/src/decisions/0151-judge-by-progress.md).

use std::time::Duration;

use matriarch_config::SynchronousMode;
use matriarch_core::Task;
use matriarch_dcs::{Member, Moment};
use matriarch_postgres::process::{Postmaster, Scheduling};
use matriarch_postgres::promote;
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::jobs::{JobContext, skip_restore_command};
use crate::node::Node;

/// A standby usually streams from a new leader within this time. The leader waits 3 s for it.
const USUAL_RECONNECT_TIME: Duration = Duration::from_millis(500);
/// Pause between two checks for sessions that block replay.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Node {
    /// Resumes a stopped startup process, and the WAL receiver, which that waits for. For a standby without a stream it
    /// also ends what blocks replay, as the job of a promotion does.
    pub(crate) fn unblock_replay(&mut self) {
        let (settings, instance) = (&self.config.settings, &self.postgres.instance);
        let is_late = |(since, _): (Moment, Moment)| Moment::now().since(since) >= USUAL_RECONNECT_TIME;
        let is_starting =
            instance.postmaster().is_some() && !instance.has_answered() && self.other_leader_runs();
        let lacks_stream = (is_starting || self.postgres.reconnecting.is_some_and(is_late))
            && settings.node.tags.may_stream()
            && !settings.cluster.pause;
        let is_promoting = self.jobs.running().is_some_and(|job| matches!(job.task, Task::Promote { .. }));
        if let Some(((_, status), postmaster)) = instance.last_status().zip(instance.postmaster())
            && (lacks_stream || is_promoting)
        {
            resume(&postmaster, "startup process", status.activity.startup);
            resume(&postmaster, "WAL receiver", status.activity.receiver);
        }
        if !lacks_stream {
            self.postgres.unblocking = JoinSet::new();
        } else if self.postgres.unblocking.is_empty() {
            let context = self.context();
            self.postgres.unblocking.spawn(async move {
                let skip = skip_restore_command::skip_until_streaming(&context.settings.paths, !is_starting);
                tokio::join!(skip, end_readers(&context));
            });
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

/// Ends the sessions that block replay, but only while commits need this standby: a report may run for hours, and
/// `max_standby_streaming_delay` allows that on purpose.
async fn end_readers(context: &JobContext) {
    let Some(session) = &context.session else { return };
    while session.is_usable() {
        if is_needed_for_commits(context) {
            let ended = promote::end_readers(session).await;
            if ended > 0 {
                tracing::warn!("terminated {ended} sessions that blocked replay: commits need this standby");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// True if this member may be a synchronous standby, and too few others stream from the leader.
fn is_needed_for_commits(context: &JobContext) -> bool {
    let (me, synchronous) = (&context.settings.node, &context.settings.cluster.synchronous);
    let view = context.dcs.newest_view().unwrap_or_default();
    let timeline = view.leader_member().and_then(|leader| leader.wal.timeline);
    let confirms = |member: &Member| {
        member.is_streaming() && member.wal.timeline == timeline && member.tags.may_confirm()
    };
    let others = view.members.iter().filter(|(name, member)| **name != me.name && confirms(member));
    synchronous.mode != SynchronousMode::Off
        && me.tags.may_confirm()
        && others.count() < synchronous.node_count
}
