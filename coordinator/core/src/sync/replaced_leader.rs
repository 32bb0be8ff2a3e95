//! Lets a leader notice that its standbys have replaced it, although the store shows its key. The key
//! then came back with a backup of the store (docs/src/protocol.md#after-a-rollback-of-the-store).
//!
//! Such a leader confirms no commit while it keeps its `synchronous_standby_names`, because these
//! standbys have left it. So it asks the members before it changes that list. It asks after it has
//! changed the sync record: from then on, a standby that the record no longer names cannot replace it.

use alloc::collections::BTreeSet;
use alloc::string::String;
use core::time::Duration;

use matriarch_config::{CrossSite, NodeName, SynchronousMode};
use matriarch_dcs::{Epoch, Moment, Timeline};

use crate::memory::{KnownStore, Memory, StopIntent};
use crate::observation::{Observation, OldRecords};
use crate::obstacle::Obstacle;
use crate::reason::Reason;
use crate::site;
use crate::step::Step;
use crate::sync::{candidate, primary};
use crate::timeline::{LaterLeader, later_leader};
use crate::{peers, timeline};

/// How long a leader waits for the other answers when enough members have answered. It is short,
/// because commits wait, and the host of a lost standby may be dead.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_millis(100);

/// What the members have said so far.
#[derive(Debug)]
pub enum ReplacementCheck {
    /// No member reports a later leader.
    Passed,
    /// Keep the list. Execute this step, and decide again at this time.
    Wait(Option<Step>, Moment),
}

/// Asks the members if they know a later leader. Only questions after `since` count. If a member knows
/// one, the next decision stops Postgres and releases the lease.
pub fn check(
    seen: &Observation,
    memory: &mut Memory,
    epoch: Epoch,
    standbys: &BTreeSet<String>,
    since: Moment,
) -> ReplacementCheck {
    let view = seen.view();
    // A backup of the store may not list the standbys.
    let standbys: BTreeSet<NodeName> = standbys.iter().filter_map(|name| NodeName::new(name).ok()).collect();
    let mut members = standbys.clone();
    members.extend(view.members.keys().filter(|name| **name != seen.me.name).cloned());
    let highest = timeline::highest_in_view(&view, None).max(seen.timeline());
    let follows = |name: &NodeName| {
        candidate::answer(seen, name)
            .is_some_and(|answer| answer.streaming && answer.epochs.replicates_from == Some(epoch))
    };
    let was_silent = |name: &NodeName| {
        later_leader(seen, name, highest, since - peers::MAX_DECISIVE_ANSWER_AGE) == LaterLeader::Silent
    };
    let report = |name: &NodeName| match later_leader(seen, name, highest, since) {
        // A standby that streams from this leader has not replaced it.
        LaterLeader::Known(_) if follows(name) => LaterLeader::None,
        // The standbys of a lost site are half of the members. Commits must not wait for their timeout twice.
        LaterLeader::NotAsked if site::policy(seen) != CrossSite::Any && was_silent(name) => {
            LaterLeader::Silent
        }
        report => report,
    };
    let knows_no_later = |name: &NodeName| matches!(report(name), LaterLeader::None | LaterLeader::Unaware);
    if !standbys.is_empty() && standbys.iter().all(knows_no_later) {
        return ReplacementCheck::Passed;
    }
    let is_open = |name: &&NodeName| report(name) == LaterLeader::NotAsked;
    let open: BTreeSet<NodeName> = members.iter().filter(is_open).cloned().collect();
    // Half of all members, and at least two, must find a leader silent. So this many others include one of them.
    let needed = if members.len() > 1 { members.len().div_ceil(2) } else { 0 };
    let enough = members.iter().filter(|name| knows_no_later(name)).count() >= needed;
    let deadline = since + LATE_ANSWER_TIMEOUT;
    if !open.is_empty() && (seen.now < deadline || !enough) {
        let again = if seen.now < deadline { deadline } else { seen.now + peers::MAX_ANSWER_AGE };
        return ReplacementCheck::Wait(peers::ask(seen, open), again);
    }
    let later = members.iter().find_map(|name| match report(name) {
        LaterLeader::Known(timeline) => Some((name.clone(), timeline)),
        _ => None,
    });
    let Some((member, timeline)) = later else { return ReplacementCheck::Passed };
    give_way(seen, memory, epoch, member, timeline);
    ReplacementCheck::Wait(None, seen.now)
}

/// Decides to give up the leader key of `epoch`, because `member` knows a leader on a later timeline. Remembers
/// that leader: the sync record names this node, the release can fail, and the member may not answer again.
pub fn give_way(seen: &Observation, memory: &mut Memory, epoch: Epoch, member: NodeName, timeline: Timeline) {
    let view = seen.view();
    let sync = view.sync.as_ref().map(|sync| sync.revision);
    let operation = view.operation.as_ref().map(|record| record.value.id);
    let old = Some(OldRecords { epoch: Some(epoch), sync, asked: view.revision, operation });
    if needs_protection(seen) {
        memory.store.known = KnownStore { timeline, epoch: None, old, ..memory.store.known };
    }
    let because = Reason::LeaseWithoutRight(Obstacle::LaterTimeline { member, timeline });
    memory.intent = Some(StopIntent::GiveUp(because));
}

/// True if an old record could cause harm: a leader without all acknowledged commits, or two
/// leaders.
#[must_use]
pub fn needs_protection(seen: &Observation) -> bool {
    primary::mode(seen) != SynchronousMode::Off || seen.settings.failsafe_mode
}
