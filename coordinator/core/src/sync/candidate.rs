//! Decides if this node may lead according to the sync record of the last leader. A candidate that
//! breaks these rules may lack acknowledged commits (see `resolver.rs`).

use alloc::string::String;
use alloc::vec::Vec;

use matriarch_config::{ClusterConfig, CrossSite, NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, Failover, FlushedWal, PeerAnswer, SyncState, WalEnd};

use crate::memory::{Memory, ReplacedSyncRecord};
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::postgres::{ControlData, DataDirState, ProcessState};
use crate::step::Step;
use crate::sync::primary;
use crate::{peers, timeline};

/// Returns the sync record if it restricts who may lead: a synchronous mode is on and a leader has
/// written it. An old record from a store restore does not restrict the node that led last.
#[must_use]
pub fn sync_record<'a>(seen: &Observation, view: &'a ClusterView) -> Option<&'a SyncState> {
    let record = view.sync.as_ref().map(|sync| &sync.value);
    let led_last = seen.store.restored.as_ref().is_some_and(|restored| restored.led_last);
    let counts = primary::mode(seen) != SynchronousMode::Off && !led_last;
    record.filter(|record| record.leader.is_some() && counts)
}

/// True if the record names this member as leader or standby.
#[must_use]
pub fn is_in_record(record: &SyncState, name: &str) -> bool {
    is_leader_in_record(record, name)
        || record.standbys.iter().any(|standby| standby.eq_ignore_ascii_case(name))
}

/// Returns true if the sync record names this member as the leader.
pub fn is_leader_in_record(record: &SyncState, name: &str) -> bool {
    record.leader.as_deref().is_some_and(|leader| leader.eq_ignore_ascii_case(name))
}

/// True if the record allows only this member to lead.
#[must_use]
pub fn is_only_candidate(record: &SyncState, name: &str) -> bool {
    is_leader_in_record(record, name) && record.standbys.is_empty() && record.quorum == 0
}

/// True if the operator asked for a manual failover to this member and so accepts data loss (P092,
/// P255). Such a request names no leader. A switchover must not lose data.
pub fn loss_accepted(view: &ClusterView, name: &str) -> bool {
    let asked =
        |failover: &Failover| failover.leader.is_none() && failover.candidate.as_deref() == Some(name);
    view.failover.as_ref().is_some_and(|failover| asked(&failover.value))
}

/// Returns an obstacle if the sync record does not allow this member to lead, or if the member cannot replay the
/// commits that the record counts on.
#[must_use]
pub fn membership_obstacle(seen: &Observation, view: &ClusterView, name: &NodeName) -> Option<Obstacle> {
    let record = sync_record(seen, view).filter(|_| !loss_accepted(view, name.as_str()))?;
    let is_damaged = match *name == seen.me.name {
        true => seen.standby().is_some_and(|(_, standby)| standby.wal_damaged),
        false => {
            peers::answered_recently(seen, name) && answer(seen, name).is_some_and(|it| it.replay.wal_damaged)
        }
    };
    if is_damaged {
        return Some(Obstacle::DamagedWal);
    }
    // A former leader is a standby in the record. It leads again only by a promotion, which needs votes.
    // With restored data, it lacks commits that the record counts on.
    let is_listed = match *name == seen.me.name
        && (leads_without_promotion(seen) || seen.replaces().is_some())
    {
        true => is_leader_in_record(record, name.as_str()),
        false => {
            is_in_record(record, name.as_str())
                || (seen.store.restored.is_none() && may_lead_by_votes(&seen.settings, view, name.as_str()))
        }
    };
    (!is_listed).then(|| Obstacle::NotSynchronous { leader: record.leader.clone().unwrap_or_default() })
}

/// True if this member may lead although the sync record does not name it, because `synchronous_cross_site` may be the
/// only reason for that. It needs one vote more than a member of the record, in place of its own: one of these voters
/// has every acknowledged commit.
#[must_use]
pub fn may_lead_by_votes(settings: &ClusterConfig, view: &ClusterView, name: &str) -> bool {
    settings.synchronous.cross_site != CrossSite::Any
        && view.sync.as_ref().is_some_and(|sync| !sync.value.standbys.is_empty())
        && view.members.get(name).is_some_and(|it| it.site.is_some() && it.tags.may_confirm())
        && view.patroni_members().next().is_none()
}

/// True if the local server is a primary, or would start as one. In a pause the operator may have promoted it.
fn leads_without_promotion(seen: &Observation) -> bool {
    let was_primary = matches!(&seen.storage.data, DataDirState::Present(control)
        if !control.ran_as_standby() && !control.recovery_signal);
    !seen.settings.pause && (seen.may_write() || (was_primary && seen.standby().is_none()))
}

/// True if a candidate must compare its position with this member, because the sync record names
/// it. With `quorum` 0 the old leader is skipped: WAL that only it has was never acknowledged
/// (F141).
#[must_use]
pub fn must_compare_with(seen: &Observation, view: &ClusterView, name: &NodeName) -> bool {
    match sync_record(seen, view) {
        Some(record) if record.quorum == 0 => {
            is_in_record(record, name.as_str()) && !is_leader_in_record(record, name.as_str())
        }
        Some(record) => is_in_record(record, name.as_str()),
        None => true,
    }
}

/// Returns an obstacle if too few members of the sync record confirmed that they have no newer WAL
/// than this node.
#[must_use]
pub fn quorum_obstacle(seen: &Observation, view: &ClusterView) -> Option<Obstacle> {
    let quorum = votes_needed(seen, view);
    (voters(seen, view).count() < quorum as usize).then(|| too_few_votes(seen, view, voters(seen, view)))
}

/// Returns the obstacle of a node that has only the votes of these members.
pub fn too_few_votes<'a>(
    seen: &Observation,
    view: &ClusterView,
    voters: impl Iterator<Item = &'a NodeName>,
) -> Obstacle {
    let voters: Vec<&NodeName> = voters.collect();
    let has_voted = |name: &str| {
        voters.iter().copied().chain([&seen.me.name]).any(|voter| voter.as_str().eq_ignore_ascii_case(name))
    };
    let members =
        sync_record(seen, view).into_iter().flat_map(|sync| sync.leader.iter().chain(&sync.standbys));
    let missing: Vec<&str> = members.map(String::as_str).filter(|name| !has_voted(name)).collect();
    let votes = u32::try_from(voters.len()).unwrap_or(u32::MAX);
    Obstacle::TooFewVotes { votes, quorum: votes_needed(seen, view), missing: missing.join(", ") }
}

/// Number of other members that must confirm this before the node may lead.
pub fn votes_needed(seen: &Observation, view: &ClusterView) -> u32 {
    let me = seen.me.name.as_str();
    let exempt = |record: &&SyncState| is_leader_in_record(record, me) || loss_accepted(view, me);
    let running = seen.postgres.running.is_some();
    let record = sync_record(seen, view).filter(|record| running && !exempt(record));
    record.map_or(0, |record| record.quorum.saturating_add(u32::from(!is_in_record(record, me))))
}

/// Returns the members of the sync record that have no newer WAL than this node.
pub fn voters<'a>(seen: &'a Observation, view: &'a ClusterView) -> impl Iterator<Item = &'a NodeName> {
    let (record, running) = (sync_record(seen, view), seen.postgres.running.as_ref());
    let votes = move |name: &&NodeName| {
        let (Some(own), Some(answer)) = (running, answer(seen, name)) else { return false };
        let (Some(end), Some(timeline)) = (answer.wal_end, answer.timeline) else { return false };
        // The WAL that it has not read yet may also be of a later timeline.
        let is_older = end.known().is_some() && timeline < own.timeline;
        // The later timeline of a node outside the record may have left that of the voter too early.
        let is_listed = record.is_some_and(|record| is_in_record(record, seen.me.name.as_str()));
        let nothing_more = (is_listed && is_older) || (timeline == own.timeline && own.wal_end.covers(end));
        nothing_more && answer.tags.has_confirmed_commits() && !is_old_copy(seen, view, name)
    };
    let others = view.members.keys().filter(|name| **name != seen.me.name);
    others.filter(move |name| record.is_some_and(|record| is_in_record(record, name.as_str()))).filter(votes)
}

/// True if the sync record names this member as the leader.
#[must_use]
pub fn has_led(seen: &Observation, view: &ClusterView, name: &NodeName) -> bool {
    sync_record(seen, view).is_some_and(|record| is_leader_in_record(record, name.as_str()))
}

/// True if this member is the last leader, and has less of its own WAL than a standby has replayed,
/// or than it has published. Its vote then proves nothing.
#[must_use]
pub fn is_old_copy(seen: &Observation, view: &ClusterView, name: &NodeName) -> bool {
    let (Some((running, standby)), Some(answer)) = (seen.standby(), answer(seen, name)) else {
        return false;
    };
    // A leader that was never promoted has reserved a later timeline, and may have less WAL than others.
    let reserved = timeline::highest_in_view(view, seen.lease.map(|held| held.epoch));
    let is_its_wal = has_led(seen, view, name) && running.timeline >= reserved;
    let theirs = answer.timeline.zip(answer.wal_end.and_then(WalEnd::known));
    let others = seen.peers.keys().filter_map(|other| self::answer(seen, other));
    let others = others.filter(|other| other.timeline == Some(running.timeline));
    let replayed = others.filter_map(|other| other.replayed).fold(standby.replayed, Ord::max);
    let replayed = is_its_wal.then_some((running.timeline, replayed));
    let written = replayed.max(published_by(view, name).map(|wal| (wal.timeline, wal.lsn)));
    theirs.is_some() && theirs < written
}

/// Returns the WAL that this member has published as flushed, if it was the last primary.
#[must_use]
pub fn published_by<'a>(view: &'a ClusterView, name: &NodeName) -> Option<&'a FlushedWal> {
    view.status.flushed.as_ref().filter(|wal| wal.member == name.as_str() && wal.timeline >= view.timeline())
}

/// Returns the last answer of this member.
pub fn answer<'a>(seen: &'a Observation, name: &NodeName) -> Option<&'a PeerAnswer> {
    match seen.peers.get(name).map(|peer| &peer.answer) {
        Some(PeerReply::Answered(_, answer)) => Some(answer),
        _ => None,
    }
}

impl ReplacedSyncRecord {
    /// Returns the record that is replaced now. If an earlier one was not restored yet, keeps that
    /// one.
    #[must_use]
    pub fn note(seen: &Observation, memory: &Memory, view: &ClusterView) -> Option<Self> {
        let timeline = seen.postgres.running.as_ref()?.timeline;
        let kept = memory.sync.replaced_record.clone().filter(|before| before.timeline == timeline);
        // Without a record any member may lead; an empty record allows the same.
        let record = || view.sync.as_ref().map_or_else(SyncState::default, |sync| sync.value.clone());
        kept.or_else(|| Some(Self { record: record(), timeline }))
    }

    /// True if the old record may still have to be restored, because no other record was written
    /// since.
    #[must_use]
    pub fn may_need_restore(&self, seen: &Observation) -> bool {
        let Some(view) = seen.store.view.as_ref().filter(|view| !primary::is_view_stale(seen, view)) else {
            return true;
        };
        let me = seen.me.name.as_str();
        view.sync
            .as_ref()
            .is_some_and(|sync| sync.value == self.record || is_leader_in_record(&sync.value, me))
    }
}

/// Restores the sync record that this node replaced. Its server was never promoted and acknowledged
/// no commits, so the members of the old record may still lead.
#[must_use]
pub fn restore_record(seen: &Observation, memory: &Memory) -> Option<Step> {
    let (before, view) = (memory.sync.replaced_record.as_ref()?, seen.view());
    // Before its first write, a promoted Postgres removes `standby.signal` and records the new
    // timeline.
    let reached = |control: &ControlData| {
        control.minimum_recovery.map_or(control.timeline, |(timeline, _)| timeline.max(control.timeline))
    };
    let unpromoted = matches!(&seen.storage.data, DataDirState::Present(control) if control.standby_signal && reached(control) <= before.timeline);
    if !unpromoted || seen.postgres.process != ProcessState::Gone || primary::is_view_stale(seen, &view) {
        return None;
    }
    let own_record = primary::own_record(seen, &view)?;
    let differs = own_record.value != before.record;
    differs.then(|| Step::WriteSync { sync: before.record.clone(), guard: Some(own_record.revision) })
}
