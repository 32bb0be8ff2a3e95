//! Finds a primary that still runs while the lease is free, and the request of an operator for another one.

use matriarch_dcs::{ClusterView, Failover, Timeline};

use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::peers::MAX_ANSWER_AGE;
use crate::sync::candidate;

/// Returns an obstacle if the server of a member is on a later timeline than `own`: the cluster continued
/// without this primary.
pub fn server_on_later_timeline(seen: &Observation, own: Timeline) -> Option<Obstacle> {
    seen.peers.keys().find_map(|member| {
        let timeline = candidate::answer(seen, member)?.timeline.filter(|theirs| *theirs > own)?;
        Some(Obstacle::LaterTimeline { member: member.clone(), timeline })
    })
}

/// Returns the operator's failover or switchover request, if it is due now.
pub fn immediate_request<'a>(seen: &Observation, view: &'a ClusterView) -> Option<&'a Failover> {
    let failover = view.failover.as_ref().map(|versioned| &versioned.value)?;
    (failover.scheduled_at.is_none() || seen.store.failover_due.is_some_and(|due| due <= 0))
        .then_some(failover)
}

/// Returns an obstacle if a member has just answered as a primary.
pub fn primary_alive(seen: &Observation) -> Option<Obstacle> {
    let (name, _) = seen.peers.iter().find(|(_, peer)| {
        matches!(&peer.answer, PeerReply::Answered(at, answer) if answer.primary && *at >= seen.now - MAX_ANSWER_AGE)
    })?;
    Some(Obstacle::PrimaryAlive(name.clone()))
}

/// Returns an obstacle if a primary does not answer any more but still sends WAL. Perhaps only its
/// daemon restarts, to use this store. The wait ends one `ttl` after the last answer.
pub fn primary_silent(seen: &Observation, memory: &Memory) -> Option<Obstacle> {
    let (name, at) = memory.election.last_primary.as_ref()?;
    let streams = seen.standby().is_some_and(|(_, standby)| standby.streaming);
    (streams && seen.now < *at + seen.settings.ttl).then(|| Obstacle::PrimarySilent(name.clone()))
}
