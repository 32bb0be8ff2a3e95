//! The questions that a leader asks before it stops for a switchover: is the candidate fit, does it get its votes, and
//! can it take writes at once? A manual failover does not ask them.

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Lsn, Moment, PeerAnswer};

use crate::election::candidates;
use crate::memory::LeaderMemory;
use crate::observation::{FailsafeVoters, Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::sync::candidate;

/// So few bytes of WAL are replayed at once.
const SMALL_BACKLOG: u64 = 128 << 10;
/// How long the rest of the replay may take. A switchover without a backlog takes about as long.
const MAX_REPLAY_TIME: Duration = Duration::from_millis(400);
/// A replay that has not advanced for this time waits for something that a promotion ends, such as a query.
pub const STANDSTILL: Duration = Duration::from_secs(1);

/// Returns when a member has answered, and how far it had replayed.
fn replayed(seen: &Observation, name: &NodeName) -> Option<(Moment, Lsn)> {
    let PeerReply::Answered(at, answer) = &seen.peers.get(name)?.answer else { return None };
    Some((*at, answer.replayed?))
}

/// Remembers the first answer of each member, so that later ones show the speed of its replay.
pub fn note_answers(memory: &mut LeaderMemory, seen: &Observation) {
    for name in seen.peers.keys() {
        if let Some(first) = replayed(seen, name) {
            memory.first_replayed.entry(name.clone()).or_insert(first);
        }
    }
}

/// Returns why a switchover to this member would harm the clients.
pub fn obstacle(seen: &Observation, memory: &LeaderMemory, name: &NodeName) -> Option<Obstacle> {
    let PeerReply::Answered(at, answer) = &seen.peers.get(name)?.answer else { return None };
    let abstains_for = |name: &NodeName| match *name == seen.me.name {
        true => seen.failsafe.abstains_for,
        false => candidate::answer(seen, name)?.limits.abstains_for,
    };
    planned_obstacle(&seen.view(), (*at, answer), memory.first_replayed.get(name).copied(), abstains_for)
}

/// Returns why a switchover to the member with this answer would harm the clients. `earlier` is how far it had replayed
/// before, and `abstains_for` returns for how many seconds a member gives no vote.
pub fn planned_obstacle(
    view: &ClusterView,
    (now, answer): (Moment, &PeerAnswer),
    earlier: Option<(Moment, Lsn)>,
    abstains_for: impl Fn(&NodeName) -> Option<u64>,
) -> Option<Obstacle> {
    let unfit = view.handicap(answer.limits.unfit.as_ref()).cloned().map(Obstacle::Unfit);
    unfit.or_else(|| missing_votes(view, abstains_for)).or_else(|| long_replay(view, (now, answer), earlier))
}

/// Returns an obstacle while so many voters abstain that no candidate can win.
fn missing_votes(view: &ClusterView, abstains_for: impl Fn(&NodeName) -> Option<u64>) -> Option<Obstacle> {
    let voters = FailsafeVoters::of(view).filter(|voters| voters.majority)?;
    let mut waits: alloc::vec::Vec<Option<u64>> = voters.names.iter().map(abstains_for).collect();
    waits.sort_unstable();
    waits.get(voters.votes_needed().saturating_sub(1))?.map(Obstacle::NoVotesYet)
}

/// Returns an obstacle if the promotion would wait for the replay. A standby cluster promotes nothing.
fn long_replay(
    view: &ClusterView,
    (now, answer): (Moment, &PeerAnswer),
    earlier: Option<(Moment, Lsn)>,
) -> Option<Obstacle> {
    let at = answer.replayed?;
    let bytes = answer.wal_at_least().ahead_of(at);
    if bytes <= SMALL_BACKLOG || view.modes().standby_cluster {
        return None;
    }
    let (began, from) = earlier.unwrap_or((now, at));
    let (span, done) = (now.since(began), at.ahead_of(from));
    if answer.replay.delayed || (done == 0 && span >= STANDSTILL) {
        let seconds = candidates::replay_time(answer.wal_at_least(), Some(at));
        return (seconds > 0).then_some(Obstacle::Replaying { bytes, seconds: Some(seconds) });
    }
    let millis = (span.as_millis() * u128::from(bytes)).checked_div(u128::from(done));
    if millis.is_some_and(|millis| millis <= MAX_REPLAY_TIME.as_millis()) {
        return None;
    }
    let seconds = millis.and_then(|millis| u64::try_from(millis.div_ceil(1000)).ok());
    Some(Obstacle::Replaying { bytes, seconds })
}
