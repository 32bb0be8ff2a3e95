//! The questions that a leader asks before it stops for a switchover: is the candidate fit, does it get its votes, and
//! can it take writes at once? A manual failover does not ask them.

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Lsn, Moment};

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
const STANDSTILL: Duration = Duration::from_secs(1);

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
    let unfit = seen.view().handicap(candidate::answer(seen, name)?.limits.unfit.as_ref()).cloned();
    unfit.map(Obstacle::Unfit).or_else(|| missing_votes(seen)).or_else(|| long_replay(seen, memory, name))
}

/// Returns an obstacle while so many voters abstain that no candidate can win.
fn missing_votes(seen: &Observation) -> Option<Obstacle> {
    let voters = FailsafeVoters::of(&seen.view()).filter(|voters| voters.majority)?;
    let wait = |name: &NodeName| match *name == seen.me.name {
        true => seen.failsafe.abstains_for,
        false => candidate::answer(seen, name)?.limits.abstains_for,
    };
    let mut waits: alloc::vec::Vec<Option<u64>> = voters.names.iter().map(wait).collect();
    waits.sort_unstable();
    waits.get(voters.votes_needed().saturating_sub(1))?.map(Obstacle::NoVotesYet)
}

/// Returns an obstacle if the promotion would wait for the replay. A standby cluster promotes nothing.
fn long_replay(seen: &Observation, memory: &LeaderMemory, name: &NodeName) -> Option<Obstacle> {
    let (answer, (now, at)) = (candidate::answer(seen, name)?, replayed(seen, name)?);
    let bytes = answer.wal_at_least().ahead_of(at);
    if bytes <= SMALL_BACKLOG || seen.settings.standby_cluster.is_some() {
        return None;
    }
    let (began, from) = memory.first_replayed.get(name).copied().unwrap_or((now, at));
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
