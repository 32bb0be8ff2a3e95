//! Ends what blocks the local server while the cluster waits for it (docs/src/design.md#progress).
//! These steps come last in a decision, and are also taken while a job runs.

use core::time::Duration;

use matriarch_config::SynchronousMode;
use matriarch_dcs::Member;

use crate::decision::Decision;
use crate::observation::Observation;
use crate::step::{Step, Unblock};
use crate::sync::primary;

/// A standby usually streams from a new leader within this time. The leader waits 3 s for it.
const USUAL_RECONNECT_TIME: Duration = Duration::from_millis(500);
/// Time for Postgres to end its WAL receiver after a change of upstream.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two looks at a blocked standby.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Adds these steps to what the other rules have decided.
pub fn add_steps(seen: &Observation, mut decision: Decision) -> Decision {
    let blockers = seen.postgres.blockers;
    let is_managed = !seen.settings.pause && seen.takeover.is_none();
    // Another program has begun it. A smart shutdown refuses new clients, and lasts until the last old one has left.
    if blockers.is_stopping && is_managed && seen.jobs.running.is_none() {
        decision.steps.push(Step::Unblock(Unblock::FastShutdown));
    }
    // The standby gives no vote while that receiver runs. The startup process should end it, but may hang.
    if let Some(since) = blockers.former_receiver_since {
        if seen.now.since(since) >= LEAVE_TIMEOUT && seen.postgres.running.is_some() {
            decision.steps.push(Step::Unblock(Unblock::EndFormerReceiver));
        }
        decision = decision.wake_by(seen.now + POLL_INTERVAL);
    }
    // Postgres streams only after it has replayed the WAL that it has, and has asked the archive for more.
    let lacks_stream = blockers.is_starting || seen.standby().is_some_and(|(_, standby)| !standby.streaming);
    if !(lacks_stream
        && is_managed
        && seen.me.tags.may_stream()
        && seen.view().has_running_leader_besides(&seen.me.name))
    {
        decision.memory.replica.reconnecting_since = None;
        return decision;
    }
    let since = *decision.memory.replica.reconnecting_since.get_or_insert(seen.now);
    let is_late = seen.now.since(since) >= USUAL_RECONNECT_TIME;
    if blockers.may_read_archive && (is_late || blockers.is_starting) {
        decision.steps.push(Step::Unblock(Unblock::SkipHungArchive));
    }
    // Otherwise a report may run for hours: `max_standby_streaming_delay` allows that on purpose.
    if blockers.has_blocking_readers && commits_need_this_standby(seen) {
        if is_late {
            decision.steps.push(Step::Unblock(Unblock::EndBlockingReaders));
        }
        decision = decision.wake_by(seen.now + POLL_INTERVAL);
    }
    decision
}

/// True if this member may be a synchronous standby, and too few others stream from the leader.
fn commits_need_this_standby(seen: &Observation) -> bool {
    let view = seen.view();
    let timeline = view.leader_member().and_then(|leader| leader.wal.timeline);
    let confirms = |member: &Member| {
        member.is_streaming() && member.wal.timeline == timeline && member.tags.may_confirm()
    };
    let others = view.members.iter().filter(|(name, member)| **name != seen.me.name && confirms(member));
    primary::mode(seen) != SynchronousMode::Off
        && seen.me.tags.may_confirm()
        && others.count() < seen.settings.synchronous.node_count
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::StatusRecord;

    use super::*;
    use crate::{Blockers, Memory, Reason, sample};

    #[test]
    fn a_pause_leaves_the_server_alone_except_for_a_former_receiver() {
        let steps = |pause, waited| {
            let settings = ClusterConfig { pause, ..ClusterConfig::default() };
            let mut seen = sample::standby(settings, sample::view(StatusRecord::default()), Vec::new());
            seen.postgres.blockers = Blockers {
                has_damaged_catalog: false,
                failed_recoveries: 0,
                has_invalid_wal: false,
                is_stopping: true,
                is_starting: true,
                may_read_archive: true,
                has_blocking_readers: false,
                former_receiver_since: Some(seen.now - waited),
            };
            add_steps(&seen, Decision::wait(&seen, Memory::default(), Reason::AskOthers)).steps
        };
        assert_eq!(
            steps(false, Duration::ZERO),
            [Unblock::FastShutdown, Unblock::SkipHungArchive].map(Step::Unblock)
        );
        assert_eq!(steps(true, LEAVE_TIMEOUT), [Step::Unblock(Unblock::EndFormerReceiver)]);
    }
}
