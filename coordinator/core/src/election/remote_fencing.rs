//! Replaces a leader whose daemon is stopped or gone, without waiting for the end of its lease. Its
//! fencer kills Postgres and confirms this. Then the leader key is deleted, and an election follows
//! (docs/src/protocol.md#what-stops-an-old-primary).

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::ClusterView;

use crate::decision::Decision;
use crate::election::candidacy::Candidacy;
use crate::election::checks;
use crate::failsafe;
use crate::memory::Memory;
use crate::observation::{HeldLease, Observation};
use crate::peers::{MAX_ANSWER_AGE, ask, without_recent_answer};
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::candidate;
use crate::task::Task;

/// Pause before the request to the fencer is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Returns the lease about which the fencer of this node may answer standbys, and how long the daemon
/// may be absent before they can have Postgres killed. `None` unless this node leads with a running
/// primary: a job could start a server after the answer that all have ended.
#[must_use]
pub fn fencer_permission(seen: &Observation) -> Option<(HeldLease, Option<Duration>)> {
    let starts_nothing = seen.jobs.running.as_ref().is_none_or(|job| job.task == Task::Checkpoint);
    let is_on = !seen.settings.pause && !seen.settings.failover.failure_timeout.is_zero();
    let held = seen.lease.filter(|_| is_on && starts_nothing && seen.holds_lease() && seen.is_primary())?;
    // After `matriarchctl handover`, the next daemon has time until the end of the lease.
    Some((held, seen.requests.shutdown.is_none().then_some(seen.settings.failover.failure_timeout)))
}

/// Has the Postgres of the leader `name` killed, and then deletes its key. Returns `None` if the
/// leader must be followed.
pub fn fence_and_replace(seen: &Observation, memory: &Memory, name: &NodeName) -> Option<Decision> {
    let answer = seen.leader_host.fencer.as_ref().filter(|answer| answer.leader == *name)?;
    let view = seen.view();
    let key = view.leader.as_ref().filter(|key| key.epoch == answer.epoch && key.lease != 0)?;
    if seen.standby().is_none() || seen.store.restored.is_some() {
        return None;
    }
    if let Some(revision) = answer.fenced {
        // The leader writes its key again before it starts Postgres. The answer is then outdated.
        let remove =
            (revision == key.revision).then(|| Step::RemoveLeader { leader: key.clone(), sync: None })?;
        return Some(Decision::act(seen, memory.clone(), Reason::LeaderFenced(name.clone()), [remove]));
    }
    // Postgres still serves its clients. Leave it running if no election could follow.
    if !checks::may_stand(seen, memory, Candidacy::Standby) {
        return None;
    }
    let because = Reason::LeaderDaemonAbsent(name.clone());
    if candidate::votes_needed(seen, &view) > 0 {
        let to_ask = without_recent_answer(seen, &view, seen.now - MAX_ANSWER_AGE * 4);
        if !to_ask.is_empty() {
            return Some(Decision::act(seen, memory.clone(), because, ask(seen, to_ask)));
        }
        if !has_quorum(seen, &view) {
            return None;
        }
    }
    let fence = || {
        Decision::act(seen, memory.clone(), because, [Step::Fence(name.clone())])
            .wake_by(seen.now + RETRY_DELAY)
    };
    Some(failsafe::ask_for_votes(seen, memory).unwrap_or_else(fence))
}

/// True if enough synchronous standbys answer for an election. Their positions still change, so
/// they are compared only after the kill.
fn has_quorum(seen: &Observation, view: &ClusterView) -> bool {
    let Some(record) = candidate::sync_record(seen, view) else { return true };
    let runs = |name: &NodeName| candidate::answer(seen, name).is_some_and(|answer| answer.wal_end.is_some());
    let others = view.members.keys().filter(|name| **name != seen.me.name);
    let answering =
        others.filter(|name| candidate::is_in_record(record, name.as_str()) && runs(name)).count();
    u32::try_from(answering).unwrap_or(u32::MAX) >= record.quorum
}
