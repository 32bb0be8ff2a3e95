//! Chooses which members to ask for their status, and how long an answer is valid.

use alloc::collections::BTreeSet;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Moment};

use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::step::Step;

/// How long an answer is valid. After that the member is asked again.
pub const MAX_ANSWER_AGE: Duration = Duration::from_secs(1);
/// How long an answer may decide about a promotion or a handover. It is longer than `MAX_ANSWER_AGE`, so
/// that the last answer counts while the member is asked again.
pub const MAX_DECISIVE_ANSWER_AGE: Duration = Duration::from_secs(2);
/// How long `matriarchctl why` shows an answer. After that it shows the member's record in the store.
pub const MAX_SHOWN_ANSWER_AGE: Duration = Duration::from_secs(5);
/// How long to wait before a member that did not answer is asked again.
const SILENT_MEMBER_DELAY: Duration = Duration::from_secs(4);

/// Returns the members that were not asked since that moment, or whose answer is too old. A missing
/// answer is valid for longer, because each try at a dead host takes until its timeout.
pub fn without_recent_answer(seen: &Observation, view: &ClusterView, since: Moment) -> BTreeSet<NodeName> {
    view.members
        .iter()
        .filter(|(name, member)| **name != seen.me.name && member.api_url.is_some())
        .filter(|(name, _)| !has_recent_answer(seen, name, since))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Returns members that this node remembers but the store does not list, if they were not asked
/// since that moment. The store may have old data (F74).
pub fn unlisted(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    since: Moment,
) -> BTreeSet<NodeName> {
    let is_worth_asking = |name: &&NodeName| {
        **name != seen.me.name && !view.members.contains_key(*name) && !has_recent_answer(seen, name, since)
    };
    memory.election.members.union(&memory.election.former_members).filter(is_worth_asking).cloned().collect()
}

/// Returns the members that were asked and did not answer.
pub fn silent(seen: &Observation) -> BTreeSet<NodeName> {
    let peers = seen.peers.iter().filter(|(_, peer)| peer.answer == PeerReply::Nothing);
    peers.map(|(name, _)| name.clone()).collect()
}

/// Returns true if the member was asked since that moment, and its answer or timeout is still
/// valid.
pub fn has_recent_answer(seen: &Observation, name: &NodeName, since: Moment) -> bool {
    seen.peers.get(name).is_some_and(|peer| {
        peer.asked >= since
            && match &peer.answer {
                PeerReply::Waiting => false,
                PeerReply::Nothing => peer.asked >= seen.now - SILENT_MEMBER_DELAY,
                PeerReply::Answered(at, _) => *at >= seen.now - MAX_ANSWER_AGE,
            }
    })
}

/// Returns a step that asks these members, without those that are already being asked.
pub fn ask(seen: &Observation, mut names: BTreeSet<NodeName>) -> Option<Step> {
    let waiting =
        |name: &NodeName| seen.peers.get(name).is_some_and(|peer| peer.answer == PeerReply::Waiting);
    names.retain(|name| !waiting(name));
    (!names.is_empty()).then_some(Step::Ask(names))
}

/// Asks all members whose last answer is old, or older than the stop of this server.
pub fn poll_members(seen: &Observation) -> Option<Step> {
    ask(seen, without_recent_answer(seen, &seen.view(), stopped_at(seen)))
}

/// Asks all members whose last answer is older than `age`.
pub fn ask_again(seen: &Observation, age: Duration) -> Option<Step> {
    ask(seen, without_recent_answer(seen, &seen.view(), seen.now - age))
}

/// True if every other member with an API address was asked within this time. Until then, do not
/// report that no member can lead.
pub fn all_asked(seen: &Observation, within: Duration) -> bool {
    let view = seen.view();
    let mut others =
        view.members.iter().filter(|(name, member)| **name != seen.me.name && member.api_url.is_some());
    others.all(|(name, _)| seen.peers.get(name).is_some_and(|peer| seen.now.since(peer.asked) < within))
}

/// True if a member was not asked recently or has not answered yet.
pub fn has_unasked_member(seen: &Observation) -> bool {
    !without_recent_answer(seen, &seen.view(), stopped_at(seen)).is_empty()
}

/// True if no other member has an API address.
pub fn no_member_to_ask(seen: &Observation) -> bool {
    seen.view().members.iter().all(|(name, member)| *name == seen.me.name || member.api_url.is_none())
}

/// Returns when this server stopped. Older answers do not show the WAL that arrived last.
pub fn stopped_at(seen: &Observation) -> Moment {
    seen.postgres.crashed.max(seen.postgres.down).unwrap_or_default()
}

/// True if the member answered within `MAX_DECISIVE_ANSWER_AGE`, and after the stop of this server.
pub fn answered_recently(seen: &Observation, name: &NodeName) -> bool {
    match seen.peers.get(name).map(|peer| &peer.answer) {
        Some(PeerReply::Answered(at, _)) => *at >= (seen.now - MAX_DECISIVE_ANSWER_AGE).max(stopped_at(seen)),
        _ => false,
    }
}
