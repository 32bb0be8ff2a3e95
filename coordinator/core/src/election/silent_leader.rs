//! Replaces a leader whose host does not answer, without waiting for the end of its lease. Only
//! with synchronous replication: the old leader can confirm no commit without its standbys, and
//! `leader/may_promote.rs` waits until enough of them have left it
//! (docs/src/protocol.md#what-stops-an-old-primary).

use alloc::borrow::Cow;
use alloc::sync::Arc;
use core::time::Duration;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, Epoch, Moment};

use crate::decision::Decision;
use crate::election::candidacy::Candidacy;
use crate::election::checks::try_to_lead;
use crate::election::other_primary::immediate_request;
use crate::memory::Memory;
use crate::observation::{FailsafeVoters, Observation, Peer, PeerReply};
use crate::peers::MAX_ANSWER_AGE;
use crate::reason::Reason;
use crate::sync::{candidate, primary};
use crate::{failsafe, peers, site, step_down};

/// The smallest cluster in which a standby can ask another one about the leader.
const MIN_MEMBERS: usize = 3;

/// Returns the observation in which a leader counts as asked, without an answer, if its host is
/// silent or its daemon does not act. No decision then waits for it.
pub fn with_silent_leader_unreachable(seen: &Observation) -> Cow<'_, Observation> {
    let timeout = seen.settings.failover.failure_timeout;
    let host = &seen.leader_host;
    let silent = host.silence.as_ref().filter(|silence| silence.has_lasted(seen.now, timeout));
    let absent = host.fencer.as_ref().map(|answer| &answer.leader);
    let Some(leader) = silent.map(|silence| &silence.leader).or(absent) else {
        return Cow::Borrowed(seen);
    };
    let mut changed = seen.clone();
    let peer = Peer { asked: seen.now, answer: PeerReply::Nothing };
    Arc::make_mut(&mut changed.peers).insert(leader.clone(), peer);
    Cow::Owned(changed)
}

/// Returns when the leader has been silent for long enough. `None` if this node hears it.
pub fn timeout_end(seen: &Observation, name: &NodeName) -> Option<Moment> {
    let silence = seen.leader_host.silence.as_ref().filter(|silence| silence.leader == *name)?;
    let timeout = seen.settings.failover.failure_timeout;
    (!timeout.is_zero()).then(|| silence.since + timeout)
}

/// Replaces the leader `name` if its host is silent, enough other members confirm this, and this
/// standby is the best candidate. Returns `None` if the leader must be followed.
pub fn replace_leader(seen: &Observation, memory: &Memory, name: &NodeName) -> Option<Decision> {
    timeout_end(seen, name).filter(|due| seen.now >= *due)?;
    let view = seen.view();
    let has_lease = view.leader.as_ref().is_some_and(|key| key.name == *name && key.lease != 0);
    if !has_lease || seen.standby().is_none() || !cluster_allows_replacement(seen, &view, name) {
        return None;
    }
    try_to_lead(seen, memory, Candidacy::ReplacesSilentLeader).ok()
}

/// True if the leader `name` may be replaced before its lease ends. All of its commits must wait for
/// standbys, and every member must run matriarch.
fn cluster_allows_replacement(seen: &Observation, view: &ClusterView, name: &NodeName) -> bool {
    // Without votes, the old leader may continue for longer than its lease in failsafe mode.
    let may_continue = FailsafeVoters::of(view).is_some_and(|voters| !voters.majority);
    // Only a switchover for later changes nothing in an election. A request without a leader accepts data loss.
    let is_requested = view.failover.as_ref().is_some_and(|request| request.value.leader.is_none())
        || immediate_request(seen, view).is_some();
    primary::mode(seen) != SynchronousMode::Off
        && seen.store.reachable
        && seen.store.restored.is_none()
        && !is_requested
        && view.members.len() >= MIN_MEMBERS
        && !may_continue
        && view.patroni_members().next().is_none()
        && view.sync.as_ref().is_some_and(|sync| candidate::is_leader_in_record(&sync.value, name.as_str()))
}

/// True if at least half of the members hear nothing from the leader of this epoch, and no member that
/// answers hears it. The leader then has no majority, and one of two equal sites is enough.
pub fn is_silence_confirmed(seen: &Observation, view: &ClusterView, name: &NodeName, epoch: Epoch) -> bool {
    let mut silent = 1;
    for other in view.members.keys().filter(|other| **other != seen.me.name && *other != name) {
        match seen.peers.get(other).map(|peer| &peer.answer) {
            Some(PeerReply::Answered(_, answer)) if answer.epochs.silent_leader == Some(epoch) => silent += 1,
            Some(PeerReply::Nothing) => {}
            _ => return false,
        }
    }
    silent * 2 >= view.members.len()
}

/// Sets the wake time of the decision: the end of the leader's timeout, or after that the time to ask
/// the members again. The members in the leader's site are asked at once: they may be lost with it, and their timeout
/// should not begin after that of the leader.
pub fn wake_to_ask_again(seen: &Observation, name: &NodeName, mut decision: Decision) -> Decision {
    match timeout_end(seen, name) {
        Some(due) if seen.now < due => {
            let (view, since) = (seen.view(), due - seen.settings.failover.failure_timeout);
            let lost = site::of(seen, &view, name.as_str());
            let mut names = peers::without_recent_answer(seen, &view, since);
            names.retain(|other| lost.is_some() && site::of(seen, &view, other.as_str()) == lost);
            decision.steps.extend(peers::ask(seen, names));
            decision.wake_by(due)
        }
        Some(_) => decision.wake_by(seen.now + MAX_ANSWER_AGE),
        None => decision,
    }
}

/// True if this node leads, and standbys may replace it before its lease ends. Members that let it go on
/// in failsafe mode do not replace it.
#[must_use]
pub fn is_replaceable(seen: &Observation) -> bool {
    seen.holds_lease()
        && is_switched_on(seen)
        && seen.view().members.len() >= MIN_MEMBERS
        && !failsafe::may_continue(seen)
}

/// True if the settings let standbys replace a silent leader. A leader that is cut off does not know if
/// enough members have joined for that.
pub fn is_switched_on(seen: &Observation) -> bool {
    let settings = &seen.settings;
    primary::mode(seen) != SynchronousMode::Off
        && !settings.failover.failure_timeout.is_zero()
        && !settings.pause
}

/// How long a leader tries to remove all standbys from the sync record, after an operator has changed
/// `synchronous_standby_names`.
const SYNC_RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// Stops a leader whose commits do not wait for the standbys of the sync record, if it cannot change
/// that record. These standbys could replace it while it still confirms commits. Members that let it
/// go on in failsafe mode do not replace it.
pub fn stop_if_commits_do_not_wait(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let is_late =
        seen.now.since(memory.sync.uncovered_since?) >= SYNC_RECORD_TIMEOUT || !seen.store.is_available();
    let may_be_replaced = seen.store.restored.is_none() && !failsafe::may_continue(seen);
    (is_late && may_be_replaced)
        .then(|| step_down::give_up(seen, memory.clone(), Reason::StandbyNamesChanged))
}
