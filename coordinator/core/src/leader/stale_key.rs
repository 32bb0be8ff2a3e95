//! The leader key names this node, but this daemon does not hold the lease. The key is from before
//! a restart, was written by hand, or came back with a store backup. This file decides if the node
//! leads with it or releases it.

use alloc::collections::BTreeSet;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Moment};

use crate::decision::Decision;
use crate::election::candidates::lag_obstacle;
use crate::election::old_copy::{self, WalComparison};
use crate::memory::Memory;
use crate::observation::Observation;
use crate::obstacle::Obstacle;
use crate::postgres::{ControlData, DataDirState};
use crate::reason::Reason;
use crate::step::Step;
use crate::step_down::release;
use crate::sync::{candidate, primary, replaced_leader};
use crate::{peers, step_down, store_rollback, system_id, timeline};

/// How long silent members are asked again before a recovered key is trusted. After a store
/// restore, operators restart all daemons, and one of them may soon report a later leader.
const SILENT_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between these questions.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Takes over the lease if the leader key names this node, unless another member has led since. A
/// running primary also does so if this node must not lead: it then hands leadership over, and loses
/// no commit.
pub fn adopt(seen: &Observation, mut memory: Memory) -> Decision {
    let view = seen.view();
    if let Some(why) = seen.me.leader_obstacles.first().filter(|_| !seen.may_write()) {
        return release_key(seen, memory, &view, Reason::NotEligible(Obstacle::UnsafeToLead(why.clone())));
    }
    let (Some(leader), DataDirState::Present(control)) = (&view.leader, &seen.storage.data) else {
        return Decision::wait(seen, memory, Reason::NoLeaderAndNoData);
    };
    if let Some(because) = system_id::mismatch(&view, control) {
        return Decision::act(seen, memory, because, [Step::Exit { code: 1 }]);
    }
    if let Some(obstacle) = key_obstacle(seen, &view, control) {
        // The key can be wrong: it was written by hand, or an old backup of the store was restored.
        if seen.may_write() && seen.settings.pause {
            return Decision::wait(seen, memory, Reason::NotEligible(obstacle));
        }
        if seen.may_write() {
            return step_down::step_down(seen, memory, Reason::LeaseLost);
        }
        let because = Reason::LeaseWithoutRight(obstacle);
        return Decision::act(seen, memory, because, [Step::Adopt { revision: leader.revision }]);
    }
    if seen.lease.is_none() && !seen.settings.pause {
        if let Some(decision) = ask_members_as_primary(seen, &memory) {
            return decision;
        }
        memory.lease.adopted_before_status = seen.may_write() && seen.postgres.running.is_none();
    }
    // If this node checkpointed in this epoch before the daemon restarted, do not repeat it.
    let record = view.members.get(&seen.me.name).filter(|_| seen.is_primary());
    let settled = record.is_some_and(|record| record.takes_writes() && !record.checkpoint_pending);
    let checkpointed = if settled { Some(leader.epoch) } else { memory.leader.checkpoint_epoch };
    memory.leader.checkpoint_epoch = checkpointed;
    memory.lease.old_key_adopted_at = Some(seen.now);
    Decision::act(seen, memory, Reason::TakeBackOwnKey, [Step::Adopt { revision: leader.revision }])
}

/// Asks the members if a running primary with a recovered key lacks its standbys. Stops it if one of them
/// knows a later timeline, or has more WAL. They may have elected another leader, and the key may come from a
/// backup of the store. A primary with its standbys does not wait, because `/primary` fails without the lease.
pub fn ask_members_as_primary(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let running = seen.postgres.running.as_ref().filter(|_| seen.is_primary())?;
    if primary::has_its_standbys(seen, running) {
        return None;
    }
    let view = seen.view();
    let ours = timeline::highest_known(memory, &view).max(running.timeline);
    let old_copy = || match old_copy::compare(seen, &view, seen.now) {
        WalComparison::Incomplete(obstacle) => Some(obstacle),
        _ => None,
    };
    if let Some(obstacle) = timeline::member_with_later_leader(seen, ours).or_else(old_copy) {
        return Some(step_down::give_up(seen, memory.clone(), Reason::LeaseWithoutRight(obstacle)));
    }
    let to_ask = peers::without_recent_answer(seen, &view, Moment::default());
    (!to_ask.is_empty()).then(|| {
        Decision::act(seen, memory.clone(), Reason::TakeBackOwnKey, peers::ask(seen, to_ask))
            .wake_by(seen.now + POLL_INTERVAL)
    })
}

/// Releases a key that this node must not use. The node's own session may keep the key alive, so it
/// might never expire.
pub fn release_key(seen: &Observation, memory: Memory, view: &ClusterView, because: Reason) -> Decision {
    let Some(leader) = &view.leader else { return Decision::wait(seen, memory, because) };
    let mut decision = release(seen, memory, because, None);
    if !decision.steps.is_empty() {
        decision.steps.insert(0, Step::Adopt { revision: leader.revision });
    }
    decision
}

/// True if the key of an epoch that this node released is back for longer than `ttl`. Then a store
/// backup was restored, and this node's own session keeps the key alive.
pub fn is_released_key_back(seen: &Observation, memory: &Memory) -> bool {
    let key = seen.store.view.as_ref().and_then(|view| view.leader.as_ref());
    let own =
        key.is_some_and(|leader| leader.name == seen.me.name && Some(leader.epoch) == seen.store.released);
    own && memory.lease.released_at.is_some_and(|at| seen.now.since(at) > seen.settings.ttl)
}

/// Returns why this node must not use its leader key: another member was promoted since, or this
/// node is not in the sync record.
pub fn key_obstacle(seen: &Observation, view: &ClusterView, control: &ControlData) -> Option<Obstacle> {
    let own = seen.timeline();
    let cluster = view.timeline();
    let key = view.leader.as_ref().map(|leader| leader.epoch);
    if let Some(obstacle) = store_rollback::obstacle(seen, view, key) {
        return Some(obstacle);
    }
    // A server promoted a moment ago may not have a checkpoint on its new timeline yet.
    let last_leader = view.history.as_ref().and_then(|rows| rows.last()?.leader.as_deref());
    // A restored backup may be older than the last failover. This was checked before the node took
    // the lease (see `restored_backup::without_leader`).
    let restored = control.recovery_signal && seen.holds_lease();
    let behind =
        !restored && !control.ran_as_standby() && own < cluster && last_leader != Some(seen.me.name.as_str());
    behind
        .then_some(Obstacle::OldTimeline { own, cluster })
        .or_else(|| candidate::membership_obstacle(seen, view, &seen.me.name))
}

/// Asks all members, also those no longer listed, before a recovered key makes this server
/// writable. A restored store may name an old leader, and a restored disk lacks WAL. A key written by hand
/// does not promote a standby that lags too far; a manual failover does.
pub fn ask_members_first(seen: &Observation, memory: &mut Memory) -> Option<Decision> {
    let since = memory.lease.old_key_adopted_at?;
    let later = timeline::member_with_later_leader(seen, timeline::highest_known(memory, &seen.view()));
    if let (Some(Obstacle::LaterTimeline { member, timeline }), Some(held)) = (later.clone(), seen.lease) {
        replaced_leader::give_way(seen, memory, held.epoch, member, timeline);
        // Do not restore the sync record from before, because its members may lack the later commits.
        memory.sync.replaced_record = None;
    }
    let (old_copy, starting) = match old_copy::compare(seen, &seen.view(), since) {
        WalComparison::Complete => (None, None),
        WalComparison::Waiting(member) => (None, Some(member)),
        WalComparison::Incomplete(obstacle) => (Some(obstacle), None),
    };
    let is_named = candidate::loss_accepted(&seen.view(), seen.me.name.as_str());
    let lag = lag_obstacle(seen, &seen.view()).filter(|_| !is_named);
    let objection = later.or(old_copy).or(lag).map(Reason::LeaseWithoutRight);
    let mut to_ask = peers::without_recent_answer(seen, &seen.view(), since);
    to_ask.extend(peers::unlisted(seen, memory, &seen.view(), since));
    let silent =
        if seen.now.since(since) < SILENT_MEMBER_TIMEOUT { peers::silent(seen) } else { BTreeSet::new() };
    if let Some(member) = starting.filter(|_| objection.is_none()) {
        let decision =
            Decision::act(seen, memory.clone(), Reason::CompareWal(member), peers::ask(seen, to_ask));
        return Some(decision.wake_by(seen.now + POLL_INTERVAL));
    }
    match (to_ask.is_empty(), objection) {
        (true, None) if !silent.is_empty() => {
            let is_due = |name: &NodeName| {
                seen.peers.get(name).is_some_and(|peer| seen.now.since(peer.asked) >= POLL_INTERVAL)
            };
            let due = silent.into_iter().filter(is_due).collect();
            let ask_step = peers::ask(seen, due);
            Some(
                Decision::act(seen, memory.clone(), Reason::TakeBackOwnKey, ask_step)
                    .wake_by(seen.now + POLL_INTERVAL),
            )
        }
        (true, None) => {
            // Keep the check until Postgres runs, because only then its lag is known.
            memory.lease.old_key_adopted_at =
                memory.lease.old_key_adopted_at.filter(|_| seen.postgres.running.is_none());
            None
        }
        (true, Some(because)) => Some(release(seen, memory.clone(), because, None)),
        (false, objection) => {
            let because = objection.unwrap_or(Reason::TakeBackOwnKey);
            let again = seen.now + Duration::from_secs(1);
            Some(Decision::act(seen, memory.clone(), because, peers::ask(seen, to_ask)).wake_by(again))
        }
    }
}
