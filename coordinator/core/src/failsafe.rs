//! Failsafe mode: a leader that lost the store continues while a majority of the members agrees.
//! One writer remains: the leader stops in [`keep_primary`] before it loses its majority, and the next
//! leader needs the votes of so many members in [`ask_for_votes`] that one of them is in each majority.
//! No member gives both at a time (docs/src/protocol.md#failsafe-mode).

pub mod voter;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch, Member, Moment};

use crate::decision::Decision;
use crate::election::other_primary;
use crate::memory::Memory;
use crate::observation::{
    FailsafeAnswer, FailsafeReply, FailsafeVoters, MemberPromise, Observation, OwnPromise,
};
use crate::obstacle::Obstacle;
use crate::reason::Reason;
use crate::step::Step;
use crate::task::StopMode;
use crate::{slots, step_down};

/// Returns how often each member is asked: several times before its promise ends.
fn request_interval(seen: &Observation) -> Duration {
    let (min, max) = (Duration::from_millis(200), Duration::from_secs(2));
    (seen.settings.ttl / 10).min(max_promise_time(seen) / 4).clamp(min, max)
}

/// Returns how long a leader continues after the question, at most.
fn max_promise_time(seen: &Observation) -> Duration {
    seen.settings.loop_wait + seen.settings.retry_timeout
}

/// Keeps a primary running without the store while enough members agree. Returns `None` if the mode
/// is off, the record is not known for certain, or this node must not lead. Then the lease decides.
pub fn keep_primary(seen: &Observation, memory: &Memory, epoch: Epoch) -> Option<Decision> {
    let held = seen.lease?;
    let view = seen.store.view.as_ref()?;
    let records = possible_records(seen, view)?;
    let is_known_voter =
        view.revision >= held.revision && records.iter().all(|record| record.names.contains(&seen.me.name));
    // Without a fencer, for example, nothing would stop the server when the promises end.
    if seen.store.is_available()
        || !seen.settings.failsafe_mode
        || !is_known_voter
        || !seen.me.leader_obstacles.is_empty()
    {
        return None;
    }
    // Members that cannot lead are asked too, because their answers keep the slots moving.
    let to_ask: BTreeSet<&NodeName> = (view.failsafe.members.iter().flat_map(|record| record.keys()))
        .chain(records.iter().flat_map(|record| &record.names))
        .filter(|name| **name != seen.me.name)
        .collect();
    let answers = &seen.failsafe.answers;

    // A Patroni member that agreed and now refuses has forgotten its answer, and may lead itself.
    // Then stop at once.
    let forgot = |name: &&NodeName| {
        answers.get(*name).is_some_and(|answer| {
            let given = answer.given.is_some_and(|given| given.epoch == epoch && given.forgetful);
            given && matches!(answer.reply, FailsafeReply::Refused(_))
        })
    };
    let must_agree =
        |name: &&NodeName| records.iter().any(|record| !record.majority && record.names.contains(*name));
    if let Some(name) = to_ask.iter().copied().filter(must_agree).find(forgot) {
        let because = Reason::FailsafeForgotten(name.clone());
        return Some(step_down::stop(seen, memory.clone(), because, StopMode::Fast));
    }

    let ask: BTreeSet<NodeName> =
        to_ask.iter().filter(|name| is_due(seen, answers.get(**name))).copied().cloned().collect();
    let mut memory = memory.clone();
    let mut steps = Vec::new();
    let needs_no_promise = records.iter().all(|record| record.promises_needed() == 0);
    let pause = if needs_no_promise { request_interval(seen) } else { Duration::ZERO };
    if let Some((sent, span)) = sufficient_promises(seen, &records, epoch)
        && seen.now < sent + span
        && is_newer(memory.lease.promises, (epoch, sent), pause)
    {
        memory.lease.promises = Some((epoch, sent));
        // Step down `loop_wait` + `retry_timeout` after the oldest question, so that the loss of a
        // majority is noticed soon.
        let until = sent + max_promise_time(seen);
        steps.push(Step::ExtendLease { epoch, sent, span, until });
    }
    if !ask.is_empty() {
        steps.push(Step::RequestPromises(ask));
    }
    steps.extend(slots::advance_without_store(seen, &mut memory));
    let agrees = |name: &&NodeName| {
        to_ask.contains(*name) && missing_promise(seen, name, answers.get(*name), epoch).is_none()
    };
    let because = match records
        .iter()
        .all(|record| record.names.iter().filter(agrees).count() >= record.promises_needed())
    {
        true => Reason::FailsafeLeads,
        false => {
            let open =
                to_ask.iter().filter_map(|name| missing_promise(seen, name, answers.get(*name), epoch));
            let open = open.collect::<Vec<_>>().join("; ");
            Reason::FailsafeAsks { all: records.iter().any(|record| !record.majority), open }
        }
    };
    Some(Decision::act(seen, memory, because, steps).wake_by(seen.now + request_interval(seen)))
}

/// Returns the records that the store may hold: the last one that was read, and those that this
/// leader tried to write since. `None` if there is none.
fn possible_records(seen: &Observation, view: &ClusterView) -> Option<Vec<FailsafeVoters>> {
    let last = FailsafeVoters::of(view)?;
    Some(core::iter::once(last).chain(seen.failsafe.unconfirmed.iter().cloned()).collect())
}

/// Returns the time of the oldest question and the shortest promised time, if there are enough
/// promises for each record. Among more promises than needed, the newest count.
fn sufficient_promises(
    seen: &Observation,
    records: &[FailsafeVoters],
    epoch: Epoch,
) -> Option<(Moment, Duration)> {
    let mut counted = Vec::new();
    for record in records {
        let others = record.names.iter().filter(|name| **name != seen.me.name);
        let given = others.filter_map(|name| seen.failsafe.answers.get(name)?.given);
        // Patroni forgets its answer in a restart, so a majority must not rely on it.
        let is_usable = |given: &MemberPromise| given.epoch == epoch && !(record.majority && given.forgetful);
        let mut given: Vec<MemberPromise> = given.filter(is_usable).collect();
        // Without voters a candidate needs no votes, so a member that has lost its promise could lead. Only
        // beside Patroni is that accepted. Otherwise a new leader just has not written the voters yet.
        if !record.majority && !given.is_empty() && !given.iter().any(|given| given.forgetful) {
            return None;
        }
        given.sort_by_key(|given| core::cmp::Reverse(given.sent));
        counted.extend_from_slice(given.get(..record.promises_needed())?);
    }
    let sent = counted.iter().map(|given| given.sent).min().unwrap_or(seen.now);
    let span = counted.iter().map(|given| given.span).min().unwrap_or(seen.settings.ttl);
    Some((sent, span))
}

/// True if this leader may continue without the store now, because enough members have promised.
pub fn may_continue(seen: &Observation) -> bool {
    let view = seen.view();
    let promised = || sufficient_promises(seen, &possible_records(seen, &view)?, seen.lease?.epoch);
    // Members can vote when their promises end. The last third is left for errors of the clocks and for a stop.
    let is_valid =
        |(sent, span): (Moment, Duration)| seen.now < sent + max_promise_time(seen).min(span * 2 / 3);
    seen.settings.failsafe_mode && promised().is_some_and(is_valid)
}

/// True if this member must be asked now.
fn is_due(seen: &Observation, answer: Option<&FailsafeAnswer>) -> bool {
    answer.is_none_or(|answer| !answer.open && seen.now.since(answer.asked) >= request_interval(seen))
}

/// Returns true if the deadline must move: the promises belong to a new epoch, or are newer than the
/// last ones by at least `pause`.
fn is_newer(last: Option<(Epoch, Moment)>, (epoch, sent): (Epoch, Moment), pause: Duration) -> bool {
    last.is_none_or(|(last_epoch, at)| last_epoch != epoch || (sent > at && sent.since(at) >= pause))
}

/// Returns what is missing from this member: a refusal or no answer. A promise that has ended, for
/// example from an earlier outage of the store, is not an answer.
fn missing_promise(
    seen: &Observation,
    name: &NodeName,
    answer: Option<&FailsafeAnswer>,
    epoch: Epoch,
) -> Option<String> {
    let is_valid = |given: MemberPromise| given.epoch == epoch && seen.now < given.sent + given.span;
    let given = answer.and_then(|answer| answer.given).is_some_and(is_valid);
    match answer.map(|answer| &answer.reply) {
        Some(FailsafeReply::Refused(why)) => Some(alloc::format!("{name} does not ({why})")),
        Some(FailsafeReply::Promised) if given => None,
        _ => Some(alloc::format!("{name} has not answered")),
    }
}

/// Returns the members whose promise a leader releases with its lease: those that have given one, and all others that
/// run matriarch, because they may have promised to the daemon before this one.
#[must_use]
pub fn may_have_promised(
    view: &ClusterView,
    me: &NodeName,
    answers: &BTreeMap<NodeName, FailsafeAnswer>,
) -> BTreeSet<NodeName> {
    let known = answers.iter().filter(|(_, answer)| answer.given.is_some()).map(|(name, _)| name);
    let members = view.members.iter().filter(|(_, member)| member.matriarch.is_some()).map(|(name, _)| name);
    known.chain(members).filter(|name| *name != me).cloned().collect()
}

/// Returns the voters that the leader `me` writes: the members that can become leader. A majority of them is enough for
/// a leader without the store. Empty if a member runs Patroni: it forgets its promise in a restart, so all must agree.
pub fn wanted_voters<'a>(view: &'a ClusterView, me: &'a NodeName) -> BTreeSet<&'a NodeName> {
    if view.patroni_members().next().is_some() {
        return BTreeSet::new();
    }
    // A member that has just started may not know of its removal yet.
    let votes = |(name, member): &(&NodeName, &Member)| {
        member.api_url.is_some() && member.tags.may_lead() && !view.is_withdrawn(name)
    };
    view.members.iter().filter(votes).map(|(name, _)| name).chain([me]).collect()
}

/// Returns this node's promise while it is valid.
pub fn own_promise(seen: &Observation) -> Option<&OwnPromise> {
    seen.failsafe.promise.as_ref().filter(|promise| seen.now < promise.until)
}

/// Drops a decision that could create a second writer while this node's promise is valid. If the
/// node has received the lease in the meantime, it releases it. For a free lease, see `election/checks.rs`.
pub fn keep_promise(seen: &Observation, decision: Decision) -> Decision {
    let Some(promise) = own_promise(seen) else { return decision };
    let breaks_promise = |step: &Step| match step {
        Step::Adopt { .. } => true,
        Step::Begin(task) => task.makes_writable(),
        _ => false,
    };
    if !decision.steps.iter().any(breaks_promise) {
        return decision;
    }
    let because = Reason::Promised(promise.leader.clone());
    let decision = match seen.holds_lease() {
        true => step_down::release(seen, decision.memory, because, None),
        false => Decision::wait(seen, decision.memory, because),
    };
    decision.wake_by(promise.until)
}

/// Returns the decision to ask for votes, if this node needs more of them to lead.
pub fn ask_for_votes(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let view = seen.view();
    let voters = FailsafeVoters::of(&view).filter(|voters| voters.majority)?;
    let epoch = view.epoch();
    let votes = &seen.failsafe.votes;
    let open: Vec<&NodeName> = voters.names.iter().filter(|name| !votes_for(seen, name, epoch)).collect();
    if voters.names.len() - open.len() >= voters.votes_needed() || operator_vouches_for(seen, memory, &open) {
        return None;
    }
    let due = open.iter().filter(|name| is_due(seen, votes.get(**name)));
    let names: BTreeSet<NodeName> = due.copied().cloned().collect();
    let open: Vec<String> =
        open.iter().filter_map(|name| missing_promise(seen, name, votes.get(*name), epoch)).collect();
    let because = Reason::NeedVotes { needed: voters.votes_needed(), open: open.join("; ") };
    let ask = (!names.is_empty()).then_some(Step::RequestVotes { names, epoch });
    let mut memory = memory.clone();
    memory.election.why_not_taken = Some(because.clone());
    Some(Decision::act(seen, memory, because, ask).wake_by(seen.now + request_interval(seen)))
}

/// True if this member does not let the leader of `epoch` continue without the store. Its promise to
/// this node counts too: a leader that lost its key takes the lease again with it.
fn votes_for(seen: &Observation, name: &NodeName, epoch: Epoch) -> bool {
    // A running primary promises nothing to others.
    if *name == seen.me.name && seen.is_primary() {
        return true;
    }
    // A vote is valid for longer: see `voter::vote_span`.
    let vote = seen.failsafe.votes.get(name).and_then(|vote| vote.given);
    let vote =
        vote.is_some_and(|vote| vote.epoch >= epoch && seen.now.since(vote.sent) < seen.settings.ttl / 2);
    let promise = seen.failsafe.answers.get(name).and_then(|answer| answer.given);
    vote || promise.is_some_and(|given| {
        given.epoch == epoch && !given.forgetful && seen.now.since(given.sent) < given.span / 2
    })
}

/// True if failsafe mode was turned off and a manual failover names this node. The operator then says
/// that the last leader is stopped. A switchover says nothing of the kind.
pub fn is_named_with_mode_off(seen: &Observation) -> bool {
    let view = seen.view();
    let failover = other_primary::immediate_request(seen, &view).filter(|request| request.leader.is_none());
    !seen.settings.failsafe_mode
        && failover.is_some_and(|request| request.candidate.as_deref() == Some(seen.me.name.as_str()))
}

/// True if the word of an operator replaces the votes of these members. They were asked for one `ttl`
/// since, and none refuses: a refusal can mean that the last leader still runs.
fn operator_vouches_for(seen: &Observation, memory: &Memory, members: &[&NodeName]) -> bool {
    let refuses = |name: &&NodeName| {
        seen.failsafe.votes.get(*name).is_some_and(|vote| matches!(vote.reply, FailsafeReply::Refused(_)))
    };
    memory.election.named_since.is_some_and(|since| seen.now.since(since) >= seen.settings.ttl)
        && !members.iter().any(refuses)
}

/// Returns true if all members of the `failsafe` record must agree, and it names other members but
/// not this one. A leader without the store does not ask this member, so it must not lead.
pub fn is_outside_record(view: &ClusterView, name: &NodeName) -> bool {
    FailsafeVoters::of(view).is_some_and(|voters| !voters.majority && !voters.names.contains(name))
}

/// Returns an obstacle if the `failsafe` record does not name this member.
pub fn obstacle(seen: &Observation, view: &ClusterView, name: &NodeName) -> Option<Obstacle> {
    (seen.settings.failsafe_mode && is_outside_record(view, name)).then_some(Obstacle::OutsideFailsafe)
}

/// Returns until when a member outside the old record must not take the free lease, after
/// `failsafe_mode` was turned off. The old leader may continue, so an operator must name the next one.
/// A record with several members that Patroni left blocks for one `ttl` only.
pub fn outsider_wait(seen: &Observation, memory: &Memory, view: &ClusterView) -> Option<(Moment, Reason)> {
    if seen.settings.failsafe_mode || !is_outside_record(view, &seen.me.name) {
        return None;
    }
    let because = Reason::NotEligible(Obstacle::OutsideFailsafe);
    // A leader that is alone in the record needs no promise, so it may continue without an end.
    let has_one_member = view.failsafe.members.as_ref().is_some_and(|record| record.len() == 1);
    let written_in_epoch = view.epoch.is_some_and(|epoch| !epoch.began_after(view.failsafe.revision));
    if !is_named_with_mode_off(seen) && (has_one_member || written_in_epoch) {
        return Some((seen.now + seen.settings.loop_wait, because));
    }
    let until = memory.election.lease_free_since.unwrap_or(seen.now) + seen.settings.ttl;
    (seen.now < until).then_some((until, because))
}

/// Before a promotion: returns true if the `failsafe` record of this epoch names this node. `None`:
/// not known yet. Only the leader of the current epoch writes the record.
pub fn is_in_record(seen: &Observation) -> Option<bool> {
    if !seen.settings.failsafe_mode {
        return Some(true);
    }
    let (held, view) = (seen.lease?, seen.store.view.as_ref()?);
    (view.revision >= held.revision).then(|| !is_outside_record(view, &seen.me.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_epoch_needs_its_own_deadline_at_once() {
        let (at, pause) = (Moment::default() + Duration::from_secs(60), Duration::from_secs(2));
        let last = Some((Epoch(7), at));
        assert!(is_newer(None, (Epoch(7), at), pause));
        assert!(!is_newer(last, (Epoch(7), at), Duration::ZERO), "these promises count already");
        assert!(!is_newer(last, (Epoch(7), at + pause / 2), pause));
        assert!(is_newer(last, (Epoch(7), at + pause), pause));
        assert!(is_newer(last, (Epoch(9), at + pause / 2), pause), "the last deadline was of another epoch");
    }
}
