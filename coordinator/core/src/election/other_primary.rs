//! Checks before a node takes the free lease: who must answer first, and does a primary still run?

use alloc::collections::BTreeSet;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Failover, Moment};

use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::peers::{MAX_ANSWER_AGE, unlisted, without_recent_answer};
use crate::sync::candidate;

/// Returns an obstacle if the store shows that the cluster continued without this primary.
pub fn later_leader_in_store(seen: &Observation, view: &ClusterView) -> Option<Obstacle> {
    let own = seen.timeline();
    let cluster = view.timeline();
    let later = (own < cluster).then_some(Obstacle::OldTimeline { own, cluster });
    later.or_else(|| candidate::membership_obstacle(seen, view, &seen.me.name))
}

/// Returns an obstacle if a member reports a later timeline: the cluster continued without this
/// primary.
pub fn later_timeline_of_member(seen: &Observation) -> Option<Obstacle> {
    let own = seen.timeline();
    // After a store reset, the highest timeline that a member remembers counts too, because its
    // server may not run yet.
    let store_restored = seen.store.restored.is_some();
    seen.peers.iter().find_map(|(member, peer)| match &peer.answer {
        PeerReply::Answered(_, answer) => {
            let timeline = answer
                .timeline
                .max(answer.known.filter(|_| store_restored))
                .filter(|theirs| *theirs > own)?;
            Some(Obstacle::LaterTimeline { member: member.clone(), timeline })
        }
        _ => None,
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

/// Returns until when the election waits because this node has just registered. Other members may
/// not be in the list yet, so the comparison would be incomplete.
pub fn wait_after_registration(seen: &Observation, memory: &Memory) -> Option<Moment> {
    let is_listed = |name: &NodeName| seen.view().members.contains_key(name);
    if memory.election.members_complete
        || (!memory.election.members.is_empty() && memory.election.members.iter().all(is_listed))
    {
        return None;
    }
    let since = memory.election.registered_since.unwrap_or(seen.now);
    let until = since + seen.settings.ttl / 10 + Duration::from_secs(1);
    (seen.now < until).then_some(until)
}

/// True if the old primary may still run after a pause, because WAL still arrives. Its daemon gets one
/// `ttl` to return.
pub fn runs_on_after_pause(seen: &Observation, memory: &Memory) -> bool {
    let paused = memory.election.free_in_pause.is_some_and(|at| seen.now < at + seen.settings.ttl);
    paused && seen.standby().is_some_and(|(_, standby)| standby.streaming)
}

/// Returns the members that must still answer, because they may know of a later leader. If the
/// member list may be incomplete, this includes members that the store no longer lists.
pub fn members_to_ask(seen: &Observation, memory: &Memory, view: &ClusterView) -> BTreeSet<NodeName> {
    let since = memory.election.lease_free_since.unwrap_or(seen.now);
    let mut to_ask = without_recent_answer(seen, view, since);
    // A leader key that this node saw for less than `ttl` may be from a backup of the store. The members
    // that the backup lacks may not have registered again yet (F74).
    let is_new = memory.election.registered_since.is_none_or(|at| since < at + seen.settings.ttl);
    // After a pause, a primary that lost the store may still run. The store does not list it.
    if !memory.election.members_complete || is_new || memory.election.free_in_pause.is_some() {
        to_ask.extend(unlisted(seen, memory, view, since));
    }
    to_ask
}
