//! Decides what an unfit member may do (docs/src/design.md#fitness).
//!
//! Among members with the same WAL, a fit one leads. An unfit one with more WAL leads, and then hands over. With
//! another collation or lost data it must not write, so it holds the lease as a standby until a fit member has its WAL.

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Defect, Fitness, PeerAnswer, Unfit, UpgradePhase};

use crate::decision::Decision;
use crate::election::candidates;
use crate::memory::{FitnessMemory, Memory};
use crate::observation::Observation;
use crate::reason::Reason;
use crate::{peers, step_down};

/// How long an unfit leader waits before it hands over. Its standbys may find the same defect meanwhile.
const HANDOVER_DELAY: Duration = Duration::from_secs(5);
/// How long statements wait for a check of the files. An unverified leader looks for a successor only meanwhile.
pub const CHECK_WAIT: Duration = Duration::from_secs(15);
/// Pause before a member is asked again if it has the WAL.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Updates the memory from a new observation.
pub fn update(memory: &mut FitnessMemory, seen: &Observation) {
    let own = match &seen.me.fitness {
        Fitness::Measuring => return,
        Fitness::Fit => return *memory = FitnessMemory::default(),
        Fitness::Unfit(own) => own,
    };
    memory.unfit_since.get_or_insert(seen.now);
    let view = seen.view();
    // The leader of a standby cluster writes nothing, and only an operator promotes it.
    let is_standby_cluster = seen.settings.standby_cluster.is_some();
    if seen.holds_lease() {
        // It rebuilds the indexes. For a moment afterwards, a member with the former library still looks fit.
        memory.is_accepted |= own.defect == Defect::Collation
            && view.open_upgrade().is_some_and(|work| work.phase == UpgradePhase::Analyze);
        if seen.is_primary() || is_standby_cluster {
            memory.in_use = Some(own.clone());
        } else if own.defect == Defect::Collation && memory.in_use.as_ref() == Some(own) {
            memory.is_accepted = true;
        }
    } else if view.leader.as_ref().is_some_and(|leader| leader.name != seen.me.name)
        && let Some(leader) =
            view.leader_member().filter(|leader| leader.takes_writes() || is_standby_cluster)
    {
        memory.is_accepted = false;
        memory.in_use.clone_from(&leader.unfit);
    }
}

/// Returns the defect of this standby if only an operator may promote it. That is not needed if the last primary has
/// written with the same collation, or if an operator has begun the upgrade, reindex or restore that promotes it.
pub fn needs_operator<'a>(seen: &'a Observation, memory: &Memory) -> Option<&'a Unfit> {
    let (own, view) = (seen.me.fitness.unfit()?, seen.view());
    let is_accepted = memory.fitness.is_accepted
        || memory.fitness.in_use.as_ref() == Some(own)
        || view.open_upgrade().is_some_and(|work| work.phase >= UpgradePhase::Start)
        || candidates::has_restored_data(seen, &view, &seen.me.name);
    let writes = seen.settings.standby_cluster.is_none();
    (own.defect.needs_operator() && writes && !is_accepted).then_some(own)
}

/// Returns the member that could lead in place of this standby if it had its WAL. `None` if one has it already.
pub fn member_to_catch_up(seen: &Observation, view: &ClusterView) -> Option<NodeName> {
    let (running, _) = seen.standby()?;
    let end = running.wal_end.at_least();
    let mut successors = candidates::successors(seen, view, running.timeline, end);
    successors.retain(|(_, answer)| !defect(answer).is_some_and(Defect::needs_operator));
    if successors.iter().any(|(_, answer)| answer.wal_at_least() >= end) {
        return None;
    }
    successors.into_iter().next().map(|(name, _)| name)
}

/// Returns the reason to wait if the server has just started, and may turn out to need an operator.
pub fn first_reading(seen: &Observation) -> Option<Reason> {
    (seen.me.fitness == Fitness::Measuring).then(|| Reason::Busy("checking that this member is fit".into()))
}

/// Decides for a standby that holds the lease and must not be promoted. The others stream from it for at most `ttl`.
pub fn pass_on_wal(seen: &Observation, memory: &Memory) -> Option<Decision> {
    if let Some(because) = first_reading(seen) {
        return Some(Decision::wait(seen, memory.clone(), because).wake_by(seen.now + peers::MAX_ANSWER_AGE));
    }
    let own = needs_operator(seen, memory)?.clone();
    let is_early = memory.lease.held_since.is_none_or(|since| seen.now.since(since) < seen.settings.ttl);
    Some(match member_to_catch_up(seen, &seen.view()) {
        Some(name) if is_early => Decision::act(
            seen,
            memory.clone(),
            Reason::PassOnWal(name),
            peers::ask_again(seen, POLL_INTERVAL),
        )
        .wake_by(seen.now + POLL_INTERVAL),
        _ => step_down::release(seen, memory.clone(), Reason::UnfitHandOver(own.cause), None),
    })
}

/// Returns the defect for which this leader looks for a fit successor. One that was accepted stays.
pub fn must_hand_over<'a>(seen: &'a Observation, memory: &Memory) -> Option<&'a Unfit> {
    let (own, since) = (seen.me.fitness.unfit()?, memory.fitness.unfit_since?);
    let is_due = match own.defect {
        Defect::Unverified => seen.now.since(memory.lease.held_since?.max(since)) < CHECK_WAIT,
        // Each write to a file that has lost rows could overwrite them on the standbys.
        _ => seen.now.since(since) >= HANDOVER_DELAY || seen.storage.disk.has_damaged_files,
    };
    // An operation relies on its leader.
    let is_busy = seen.view().open_operation().is_some_and(|open| open.waits_until().is_none());
    (is_due && !is_busy && !memory.fitness.is_accepted).then_some(own)
}

/// True if this standby is known to lack the defect of the leader. A delayed one may not have replayed its cause, and
/// Patroni does not look for one that is in the data.
pub fn is_fit_successor(seen: &Observation, answer: &PeerAnswer) -> bool {
    let is_in_host = seen.me.fitness.unfit().is_some_and(|own| own.defect != Defect::Collation);
    let is_measured = !answer.limits.is_measuring && (answer.matriarch || is_in_host);
    answer.limits.unfit.is_none() && is_measured && answer.streaming && !answer.replay.delayed
}

/// Returns the kind of a member's defect. Less is better.
pub fn defect(answer: &PeerAnswer) -> Option<Defect> {
    answer.limits.unfit.as_ref().map(|unfit| unfit.defect)
}
