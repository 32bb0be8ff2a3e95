//! Promotes a standby whose node holds the lease. The store must confirm the lease first, and no
//! other member may have acknowledged commits that this standby lacks. After a store outage,
//! `after_store_outage.rs` can continue the old timeline.

use alloc::string::ToString;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::Epoch;

use crate::decision::Decision;
use crate::leader::may_promote::PromotionCheck;
use crate::leader::{after_store_outage, may_promote};
use crate::memory::{Memory, ReplacedSyncRecord, StopIntent};
use crate::observation::Observation;
use crate::obstacle::Obstacle;
use crate::postgres::ProcessState;
use crate::reason::Reason;
use crate::step::Step;
use crate::task::{StopMode, Task};
use crate::{failsafe, peers, replica, step_down, timeline};

/// First pause before a member is asked again if it now replicates from this node. The pause grows
/// with time.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A member that has not switched by then may not reach the store, so this node asks it directly.
const DETACH_REQUEST_DELAY: Duration = Duration::from_millis(100);

/// A promotion failed and the lease is lost. Stops the server, because Postgres may still complete
/// the promotion while another member leads.
pub fn stop_failed_promotion(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let ended = seen.jobs.ended.as_ref()?;
    let failed = matches!(ended.task, Task::Promote { .. }) && ended.failure.is_some();
    let is_running = seen.postgres.process != ProcessState::Gone;
    let stops = failed && is_running && !seen.holds_lease() && !seen.settings.pause;
    let stop = [Step::Begin(Task::Stop(StopMode::Immediate))];
    stops.then(|| Decision::act(seen, memory.clone(), Reason::CancelJob, stop))
}

/// Records a restore whose data are in place here, if the store does not have it. They must not be promoted
/// before, because a member with the replaced data could take over later.
pub fn record_restore(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let replaced = seen.replaces()?;
    if seen.view().last_restore.as_ref().is_some_and(|last| last.replaced == replaced) {
        return None;
    }
    let because = Reason::Busy(Task::RecordRestore.to_string());
    // After a success, the view soon shows the record.
    let has_ended = seen.jobs.ended.as_ref().is_some_and(|ended| ended.failure.is_none());
    let failure = memory.failure_in_backoff(seen.now, |task| *task == Task::RecordRestore);
    if has_ended || failure.is_some() || !seen.store.reachable {
        let again = failure.map_or(seen.now + Duration::from_secs(1), |failure| failure.again);
        return Some(Decision::wait(seen, memory.clone(), because).wake_by(again));
    }
    Some(Decision::act(seen, memory.clone(), because, [Step::Begin(Task::RecordRestore)]))
}

/// Promotes a standby under the lease, after the store has confirmed the lease.
pub fn promote(seen: &Observation, mut memory: Memory, epoch: Epoch) -> Decision {
    if let Some(failure) = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Promote { .. })) {
        // Postgres may still complete a failed promotion. Stop it before the lease is released.
        let because = Reason::CannotStart(failure.what.clone());
        return step_down::give_up(seen, memory, because);
    }
    if !seen.store.reachable {
        // Postgres must not take writes until the store has confirmed the lease.
        return Decision::wait(seen, memory, Reason::StoreAwayLeaseHolds);
    }
    if let Some(decision) = crate::fitness::pass_on_wal(seen, &memory) {
        return decision;
    }
    match failsafe::is_in_record(seen) {
        Some(true) => {}
        Some(false) => {
            return step_down::release(
                seen,
                memory,
                Reason::LeaseWithoutRight(Obstacle::OutsideFailsafe),
                None,
            );
        }
        None => return Decision::wait(seen, memory, Reason::PromoteWithLease),
    }
    memory.intent = memory.intent.filter(|intent| matches!(intent, StopIntent::Resume(_)));
    memory.leader.checkpoint_epoch = None;
    promote_if_allowed(seen, memory, epoch)
}

/// Promotes a standby under the lease, unless others may have acknowledged commits that it lacks.
pub fn promote_if_allowed(seen: &Observation, mut memory: Memory, epoch: Epoch) -> Decision {
    if let Some(decision) = record_restore(seen, &memory) {
        return decision;
    }
    if seen.postgres.running.as_ref().is_some_and(|running| running.settings_too_low) {
        return replica::restart_standby(seen, &memory, Reason::SettingsTooLow);
    }
    let view = seen.view();
    let check = may_promote::check(seen, &memory, &view);
    if matches!(check, PromotionCheck::Allowed | PromotionCheck::AllowedAfter(_))
        && let Some(decision) = after_store_outage::stop_standby(seen, &memory, epoch)
    {
        return decision;
    }
    let promote = timeline::promotion(seen, &memory, epoch);
    match check {
        PromotionCheck::Allowed => Decision::act(seen, memory, Reason::PromoteWithLease, promote),
        PromotionCheck::AllowedAfter(step) => {
            memory.sync.replaced_record = ReplacedSyncRecord::note(seen, &memory, &view);
            let steps = [step].into_iter().chain(promote);
            Decision::act(seen, memory, Reason::PromoteWithLease, steps)
        }
        PromotionCheck::Wait => Decision::wait(seen, memory, Reason::PromoteWithLease),
        PromotionCheck::AskMembers => {
            let ask_step = peers::ask_again(seen, Duration::from_secs(1));
            Decision::act(seen, memory, Reason::PromoteWithLease, ask_step)
                .wake_by(seen.now + Duration::from_millis(500))
        }
        PromotionCheck::WaitForVoters(mut voters) => {
            let held_for = memory.lease.held_since.map_or(Duration::ZERO, |since| seen.now.since(since));
            let pause = (held_for / 5).max(FIRST_POLL_INTERVAL);
            let is_recent =
                |name: &NodeName| seen.peers.get(name).is_some_and(|peer| seen.now.since(peer.asked) < pause);
            voters.retain(|name| !is_recent(name));
            let ask_step = match peers::ask(seen, voters) {
                Some(Step::Ask(names)) if held_for >= DETACH_REQUEST_DELAY => Some(Step::AskToDetach(names)),
                ask_step => ask_step,
            };
            Decision::act(seen, memory, Reason::PromoteWithLease, ask_step).wake_by(seen.now + pause)
        }
        PromotionCheck::Refused(obstacle) => {
            step_down::release(seen, memory, Reason::LeaseWithoutRight(obstacle), None)
        }
    }
}
