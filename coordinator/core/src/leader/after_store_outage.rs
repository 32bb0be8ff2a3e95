//! Continues an epoch after a store outage: the primary became a standby in time, and the store
//! still has this node's leader key. If nothing changed since, the server takes writes again on the
//! same timeline, as after a crash (F72,
//! docs/src/design.md#progress).

use matriarch_dcs::Epoch;

use crate::decision::Decision;
use crate::leader::crash;
use crate::memory::{Memory, StopIntent};
use crate::observation::{Observation, PeerReply};
use crate::postgres::DataDirState;
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::{client_gate, primary};
use crate::task::{StopMode, Task};
use crate::{step_down, timeline};

/// Stops a standby that can continue as primary without a promotion. Returns `None` if it must be
/// promoted.
pub fn stop_standby(seen: &Observation, memory: &Memory, epoch: Epoch) -> Option<Decision> {
    let (running, _) = seen.standby()?;
    let view = seen.view();
    // Not for the leader of a standby cluster, which replicated from another server. If the sync
    // record was replaced for a promotion, promote: without a new timeline the old record could be
    // restored later. The data of a restore of the cluster were never the primary of this epoch.
    let is_unchanged = seen.postgres.upstream.is_none()
        && seen.replaces().is_none()
        && seen.store.restored.is_none()
        && memory.sync.replaced_record.is_none();
    // In pause, a stopped server would not be started again.
    let may_resume = memory.store.known.led == Some(epoch)
        && !seen.settings.pause
        && memory.intent != resume_intent(epoch);
    let latest = view.claim.timeline == running.timeline
        && timeline::highest_used(seen, memory, Some(epoch)) <= running.timeline;
    // A data directory restored from an old copy lacks WAL that others have on the same timeline.
    let answers = seen.peers.values().filter_map(|peer| match &peer.answer {
        PeerReply::Answered(_, answer) => Some(answer.wal_at_least()),
        _ => None,
    });
    let complete = answers.chain(view.status.optime).all(|position| position <= running.wal_end.at_least());
    // The restart repeats recovery from the last redo point, so it must be short. A promotion needs
    // none.
    let quick = matches!(&seen.storage.data, DataDirState::Present(control) if crash::estimated_recovery_time(control) <= crash::MAX_RESTART_TIME);
    (may_resume && is_unchanged && latest && complete && quick).then(|| {
        let mut memory = memory.clone();
        memory.intent = resume_intent(epoch);
        let mut decision = step_down::stop(seen, memory, Reason::ContinueAsPrimary, StopMode::Fast);
        decision.steps.splice(0..0, primary::cancel_unknown_write(seen, &view));
        decision
    })
}

const fn resume_intent(epoch: Epoch) -> Option<StopIntent> {
    Some(StopIntent::Resume(epoch))
}

/// Starts the stopped server as primary. If that fails, starts it as a standby, which is then
/// promoted.
pub fn start_primary(seen: &Observation, memory: Memory, epoch: Epoch) -> Decision {
    if !seen.store.reachable {
        // Postgres must not take writes until the store has confirmed the lease.
        return Decision::wait(seen, memory, Reason::StoreAwayLeaseHolds);
    }
    let Some(failure) = memory.last_failure(is_starting) else {
        let task = Task::RestartInPlace { epoch, closed: client_gate::must_close(seen) };
        return Decision::act(seen, memory, Reason::ContinueAsPrimary, [Step::Begin(task)]);
    };
    let (again, what) = (failure.again, failure.what.clone());
    match failure.task {
        Task::RestartInPlace { .. } => {
            let standby = Step::Begin(Task::StartStandby { upstream: None });
            Decision::act(seen, memory, Reason::RejoinFailed(what), [standby])
        }
        _ if seen.settings.pause => Decision::wait(seen, memory, Reason::RejoinFailed(what)).wake_by(again),
        _ => step_down::give_up(seen, memory, Reason::CannotStart(what)),
    }
}

fn is_starting(task: &Task) -> bool {
    matches!(task, Task::RestartInPlace { .. } | Task::StartStandby { .. })
}
