//! The leader's part of synchronous replication: makes the next change to the sync record or
//! `synchronous_standby_names`. `resolver.rs` has the rules for these changes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::SynchronousMode;
use matriarch_dcs::{ClusterView, Epoch, Lsn, Member, Moment, Revision, SyncState, Timeline, Versioned};

use crate::memory::{ActiveNames, Memory, Placeholder};
use crate::observation::Observation;
use crate::postgres::{ProcessState, RunningPostgres, WalSender};
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::replaced_leader::ReplacementCheck;
use crate::sync::resolver::{RequiredAcks, SyncChange, SyncSituation, SyncVoters};
use crate::sync::standbys::EligibleStandby;
use crate::sync::{replaced_leader, resolver, standby_names, standbys};
use crate::{peers, site, slot_name};

/// Time until all Postgres processes use a new list (as in Patroni): each reads it between two
/// tasks. The checkpointer can be busy for longer, so it must also be seen idle.
pub const RELOAD_TIME: Duration = Duration::from_secs(2);
/// Pause before a list is set again if Postgres does not use it yet.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Pause between checks while the leader waits for a standby to be confirmed.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(200);
/// First pause between checks while commits wait for the first standby. The pause grows with time.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Pause between checks that the synchronous standbys are still connected, because commits wait for
/// a lost one.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// Pause before a leader without standbys asks the members again if it was replaced.
const ASK_AGAIN_INTERVAL: Duration = Duration::from_secs(2);
/// How long an unknown server that uses a member's name is watched before it counts as foreign.
/// Postgres does not report its WAL senders and slots at the same moment.
const FOREIGN_WALSENDER_DELAY: Duration = Duration::from_millis(300);

/// The steps to do now, and when to check again.
#[derive(Debug, Default)]
pub struct SyncSteps {
    /// Steps, in this order.
    pub steps: Vec<Step>,
    /// Latest time of the next check.
    pub wake: Option<Moment>,
    /// Why commits wait although no standby can acknowledge them.
    pub blocked: Option<Reason>,
}

/// Returns the synchronous mode. It is always off in a standby cluster.
#[must_use]
pub fn mode(seen: &Observation) -> SynchronousMode {
    match seen.settings.standby_cluster {
        Some(_) => SynchronousMode::Off,
        None => seen.settings.synchronous.mode,
    }
}

/// Returns the next step of a leader whose Postgres takes writes.
pub fn next_steps(
    seen: &Observation,
    memory: &mut Memory,
    view: &ClusterView,
    epoch: Epoch,
    running: &RunningPostgres,
) -> SyncSteps {
    let mut sync_steps = advance(seen, memory, view, epoch, running);
    if mode(seen) != SynchronousMode::Off {
        let next_check = seen.now + CONNECTION_CHECK_INTERVAL;
        let waits_since = memory.sync.no_standby_since;
        let poll = waits_since.map(|since| seen.now + (seen.now.since(since) / 8).max(FIRST_POLL_INTERVAL));
        sync_steps.wake = [sync_steps.wake, poll, Some(next_check)].into_iter().flatten().min();
    }
    sync_steps
}

fn advance(
    seen: &Observation,
    memory: &mut Memory,
    view: &ClusterView,
    epoch: Epoch,
    running: &RunningPostgres,
) -> SyncSteps {
    let mut sync_steps = SyncSteps::default();
    let asking_since = memory.sync.asking_since.take();
    if is_view_stale(seen, view) {
        // Wait until the view shows this node's own last write.
        return sync_steps;
    }
    if mode(seen) == SynchronousMode::Off {
        (memory.sync.active_names, memory.sync.no_standby_since) = (None, None);
        sync_steps.steps.extend(view.sync.as_ref().map(|sync| Step::DeleteSync { guard: sync.revision }));
        return sync_steps;
    }
    let in_force = track_active_names(seen, memory, epoch, running);
    if let Some(terminate) = terminate_foreign_walsenders(seen, memory, view, running) {
        sync_steps.steps.push(terminate);
        sync_steps.wake = Some(seen.now + CONFIRM_INTERVAL);
    }
    // The standbys of a record from a backup may lack the commits that were confirmed after it.
    let in_backup = seen.store.restored.as_ref().and_then(|restored| restored.old.sync);
    let Some(record) = own_record(seen, view).filter(|record| Some(record.revision) != in_backup) else {
        let guard = view.sync.as_ref().map(|sync| sync.revision);
        sync_steps.steps.push(record_without_standbys(seen, guard, Some(running.timeline)));
        return sync_steps;
    };
    if is_write_pending(seen, view) {
        // A write with an unknown result could still arrive. A new write changes the revision, so
        // the old write then fails.
        sync_steps.steps.push(Step::WriteSync { sync: record.value.clone(), guard: Some(record.revision) });
        return sync_steps;
    }
    standbys::track_confirmations(seen, &mut memory.sync, running);
    sync_steps.steps.extend(standbys::ask_late_ones(seen, &memory.sync, view, running));
    let mut situation = situation(seen, memory, view, running, &in_force, record);
    // The last list may be in the configuration file but not loaded; the next start would load it.
    // Until the list is certain, no standby counts as confirmed.
    let not_loaded = match &in_force.asked {
        Some((text, _)) => *text != in_force.text,
        None => matches!(situation.wait, RequiredAcks::For { .. }),
    };
    if not_loaded {
        situation.settled = false;
        situation.confirmed.clear();
    }
    let is_blocked = situation.strict && situation.wanted.is_empty();
    sync_steps.blocked = is_blocked.then_some(Reason::NoSynchronousStandby);
    if awaits_standby(seen, memory, view, running, &situation) && !is_blocked {
        situation.wanted.clear();
        (situation.strict, sync_steps.blocked) = (true, Some(Reason::WaitForStandbys));
        sync_steps
            .steps
            .extend(peers::ask(seen, peers::without_recent_answer(seen, view, Moment::default())));
    }
    let any = situation.any;
    let wanted = match resolver::next_change(&situation) {
        Some(SyncChange::Record(voters)) => {
            let sync = SyncState {
                leader: Some(seen.me.name.to_string()),
                quorum: u32::try_from(voters.quorum).unwrap_or(u32::MAX),
                standbys: voters.names,
                // Commits of this epoch are on its own timeline, whatever was lost before.
                whole: record.value.whole.or(Some(running.timeline)),
            };
            memory.sync.unseen_record = Some(sync.clone()).filter(|sync| !sync.standbys.is_empty());
            sync_steps.steps.push(Step::WriteSync { sync, guard: Some(record.revision) });
            return sync_steps;
        }
        Some(SyncChange::Names(_))
            if situation.wait != RequiredAcks::NoStandby && may_have_unknown_write(seen, record) =>
        {
            // That write relies on the present list. A new revision lets it fail.
            sync_steps
                .steps
                .push(Step::WriteSync { sync: record.value.clone(), guard: Some(record.revision) });
            return sync_steps;
        }
        Some(SyncChange::Names(wait)) => standby_names::text(&wait, any),
        // The mode changed: write the same list in the syntax of the new mode.
        None if situation.wait != RequiredAcks::Foreign => standby_names::text(&situation.wait, any),
        None => in_force.text.clone(),
    };
    let changes = wanted != in_force.text || not_loaded;
    if let Some(standbys) = possible_successors(seen, memory, &situation.wait, &in_force)
        .filter(|_| changes || sync_steps.blocked.is_some())
    {
        // The list does not change while commits wait for a lost standby, so repeat the question.
        let since = asking_since.filter(|since| changes || seen.now.since(*since) < ASK_AGAIN_INTERVAL);
        let since = *memory.sync.asking_since.insert(since.unwrap_or(seen.now));
        if let ReplacementCheck::Wait(ask_step, until) =
            replaced_leader::check(seen, memory, epoch, &standbys, since)
        {
            sync_steps.steps.extend(ask_step);
            sync_steps.wake = Some(until);
            return sync_steps;
        }
    }
    if changes {
        set_standby_names(seen, memory, &mut sync_steps, wanted);
    } else if !situation.settled {
        sync_steps.wake = Some((in_force.since + RELOAD_TIME).max(seen.now + CONFIRM_INTERVAL));
    } else if situation.wanted.iter().any(|name| !situation.confirmed.contains(name)) {
        sync_steps.wake = Some(seen.now + CONFIRM_INTERVAL);
    }
    sync_steps
}

/// True if commits go on waiting although no standby can confirm them, or none in a preferred site, because one may
/// connect in a moment. Notes since when they wait.
fn awaits_standby(
    seen: &Observation,
    memory: &mut Memory,
    view: &ClusterView,
    running: &RunningPostgres,
    situation: &SyncSituation<String>,
) -> bool {
    let has_standby = situation.wanted.iter().any(|name| site::is_preferred_standby(seen, view, name));
    let is_blocked = match &situation.wait {
        RequiredAcks::Forever => true,
        RequiredAcks::For { names, .. } => !has_standby && names.is_disjoint(&situation.wanted),
        RequiredAcks::NoStandby | RequiredAcks::Foreign => false,
    };
    let since = memory.sync.no_standby_since.or(Some(seen.now)).filter(|_| is_blocked);
    memory.sync.no_standby_since = since;
    let has_other = !situation.wanted.is_empty();
    !has_standby
        && since.is_some_and(|since| {
            standbys::is_one_expected(seen, &memory.sync, view, running, since, has_other)
        })
}

/// Returns the standbys of the list if this leader may have been replaced. A new leader that still has its
/// first list cannot have been, so a failover does not wait for the members.
fn possible_successors(
    seen: &Observation,
    memory: &Memory,
    wait: &RequiredAcks<String>,
    in_force: &ActiveNames,
) -> Option<BTreeSet<String>> {
    let is_new = in_force.asked.is_none()
        && seen.lease.is_some_and(|held| !held.is_adopted())
        && memory.lease.held_since.is_some_and(|since| seen.now.since(since) < seen.settings.ttl);
    match wait {
        _ if seen.settings.pause || seen.settings.failover.failure_timeout.is_zero() => None,
        RequiredAcks::For { names, .. } => Some(names.clone()),
        RequiredAcks::Forever if !is_new => Some(BTreeSet::new()),
        _ => None,
    }
}

/// Sets the list, unless the same list was set a moment ago.
fn set_standby_names(seen: &Observation, memory: &mut Memory, sync_steps: &mut SyncSteps, wanted: String) {
    let Some(active) = &mut memory.sync.active_names else { return };
    let recent = active.asked.as_ref().filter(|(text, at)| *text == wanted && seen.now < *at + RETRY_DELAY);
    if let Some((_, at)) = recent {
        sync_steps.wake = Some(*at + RETRY_DELAY);
        return;
    }
    if active.asked.as_ref().is_some_and(|(text, _)| *text != active.text && *text != wanted) {
        // Some processes may have loaded that other list.
        (active.since, active.barrier, memory.sync.placeholder) = (seen.now, None, None);
    }
    active.asked = Some((wanted.clone(), seen.now));
    sync_steps.steps.push(Step::SetStandbyNames(wanted));
}

/// True if the view is older than the last sync record that this node wrote, or than a revision
/// known to exist.
pub fn is_view_stale(seen: &Observation, view: &ClusterView) -> bool {
    seen.sync.written.max(seen.sync.refused).is_some_and(|revision| view.revision < revision)
}

/// True if a write of the sync record with an unknown result may still arrive. If the record has
/// changed since, the write has arrived or can no longer succeed.
pub fn is_write_pending(seen: &Observation, view: &ClusterView) -> bool {
    let stored = view.sync.as_ref().map(|sync| sync.revision).unwrap_or_default();
    seen.sync.uncertain && stored == seen.sync.replaces
}

/// True if an earlier daemon of this node may have sent a write of the sync record that can still arrive.
fn may_have_unknown_write(seen: &Observation, record: &Versioned<SyncState>) -> bool {
    seen.sync.written.is_none() && seen.lease.is_some_and(|held| record.revision < held.revision)
}

/// Returns a step that writes this node's sync record again, if an earlier write may still arrive. That write
/// then fails. It relies on a list that a server loses when it runs as a standby.
pub fn cancel_unknown_write(seen: &Observation, view: &ClusterView) -> Option<Step> {
    let record = own_record(seen, view).filter(|_| mode(seen) != SynchronousMode::Off)?;
    (is_write_pending(seen, view) || may_have_unknown_write(seen, record))
        .then(|| Step::WriteSync { sync: record.value.clone(), guard: Some(record.revision) })
}

/// Returns the sync record if it names this node as leader.
pub fn own_record<'a>(seen: &Observation, view: &'a ClusterView) -> Option<&'a Versioned<SyncState>> {
    let me = seen.me.name.as_str();
    view.sync
        .as_ref()
        .filter(|sync| sync.value.leader.as_deref().is_some_and(|leader| leader.eq_ignore_ascii_case(me)))
}

/// Returns a step that allows only this node to lead, because it will have commits that no other
/// member has. `whole` is the first timeline since which no acknowledged commit was lost.
pub fn record_without_standbys(seen: &Observation, guard: Option<Revision>, whole: Option<Timeline>) -> Step {
    let leader = Some(seen.me.name.to_string());
    Step::WriteSync { sync: SyncState { leader, quorum: 0, standbys: BTreeSet::new(), whole }, guard }
}

/// Tracks the list that Postgres uses.
fn track_active_names(
    seen: &Observation,
    memory: &mut Memory,
    epoch: Epoch,
    running: &RunningPostgres,
) -> ActiveNames {
    let known = memory.sync.active_names.take().filter(|known| known.epoch == epoch);
    let asked = known.as_ref().and_then(|known| known.asked.clone());
    // Processes that still use the placeholder confirm nothing, so the list after it counts at once.
    let was_blocked = known.as_ref().is_some_and(|known| {
        known.barrier.is_some()
            && standby_names::read(&known.text) == RequiredAcks::Forever
            && known.asked.as_ref().is_some_and(|(text, _)| *text == running.standby_names)
    });
    let mut active = known.filter(|known| known.text == running.standby_names).unwrap_or_else(|| {
        ActiveNames { epoch, text: running.standby_names.clone(), since: seen.now, barrier: None, asked }
    });
    let is_blocked = memory.sync.placeholder.is_some_and(|placeholder| placeholder.is_in_force);
    if active.barrier.is_none() && (was_blocked || is_blocked || is_loaded(running, active.since)) {
        active.barrier = Some(running.wal_end.at_least());
    }
    memory.sync.active_names = Some(active.clone());
    active
}

/// True if every process uses the list that the server has shown since that moment.
fn is_loaded(running: &RunningPostgres, since: Moment) -> bool {
    running.is_checkpointer_idle && running.at >= since + RELOAD_TIME
}

impl Placeholder {
    /// Returns the state of the placeholder after this observation. `None` if the server has another value.
    pub(crate) fn track(seen: &Observation, before: Option<Self>) -> Option<Self> {
        let Some(running) = &seen.postgres.running else {
            return before.filter(|_| seen.postgres.process == ProcessState::Postmaster);
        };
        let Self { since, is_in_force } = before.unwrap_or(Self { since: seen.now, is_in_force: false });
        (running.standby_names.contains(standby_names::PLACEHOLDER)
            && standby_names::read(&running.standby_names) == RequiredAcks::Forever)
            .then(|| Self { since, is_in_force: is_in_force || is_loaded(running, since) })
    }
}

fn situation(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    running: &RunningPostgres,
    in_force: &ActiveNames,
    record: &Versioned<SyncState>,
) -> SyncSituation<String> {
    let any = mode(seen) == SynchronousMode::Quorum;
    let wait = awaited_standbys(view, &in_force.text);
    let present = match &wait {
        RequiredAcks::For { names, .. } => names.clone(),
        _ => BTreeSet::new(),
    };
    let (able, barred) = standbys::usable(seen, &memory.sync, view, running, &present);
    let confirmed = match in_force.barrier {
        Some(barrier) => {
            able.iter().filter(|able| able.flushed >= barrier).map(|able| able.name.clone()).collect()
        }
        None => BTreeSet::new(),
    };
    let count = seen.settings.synchronous.node_count.max(1);
    // In quorum mode, a member that can never lead may have WAL that no candidate has. Use it only
    // if too few others exist. The same holds for a site that is not the first choice.
    let first = able.first().map(|able| able.choice);
    let chosen = |(place, able): &(usize, EligibleStandby)| {
        *place < count || (any && !able.never_leads() && Some(able.choice) == first)
    };
    let mut wanted: BTreeSet<String> =
        able.into_iter().enumerate().filter(chosen).map(|(_, able)| able.name).collect();
    let voters = voters(view, &record.value);
    // A standby that still confirms stays until its successor may lead, so that the record is never empty. Without a
    // successor it stays only in strict mode, where no commit would return.
    let strict = seen.settings.synchronous.strict;
    let lacks_successor = if wanted.is_empty() { strict } else { !any && wanted.is_disjoint(&voters.names) };
    if lacks_successor {
        let stays = |name: &&String| {
            let is_allowed = |member: &Member| member.tags.is_leaving() || !barred.contains(*name);
            view.members.get(name.as_str()).is_some_and(is_allowed)
                && standbys::confirms(seen, &memory.sync, running, name)
        };
        wanted.extend(voters.names.intersection(&present).filter(stays).cloned());
    }
    SyncSituation {
        voters,
        wait,
        settled: in_force.barrier.is_some(),
        confirmed,
        wanted,
        count,
        barred,
        any,
        strict,
    }
}

/// Returns the standbys that commits wait for under this `synchronous_standby_names`.
fn awaited_standbys(view: &ClusterView, text: &str) -> RequiredAcks<String> {
    match standby_names::read(text) {
        RequiredAcks::For { names, count } => {
            RequiredAcks::of(names.iter().map(|name| member_spelling(view, name)).collect(), count)
        }
        other => other,
    }
}

fn voters(view: &ClusterView, record: &SyncState) -> SyncVoters<String> {
    let names = record.standbys.iter().map(|name| member_spelling(view, name)).collect();
    SyncVoters { quorum: usize::try_from(record.quorum).unwrap_or(usize::MAX), names }
}

/// True if this leader confirms commits without the standbys that its sync record names. An operator
/// has changed `synchronous_standby_names` then (F132). The store may have the record `unseen` instead of
/// the one in the view.
pub fn is_uncovered(seen: &Observation, unseen: Option<&SyncState>) -> bool {
    let Some(running) = seen.postgres.running.as_ref().filter(|_| seen.is_primary()) else { return false };
    let view = seen.view();
    let awaited = awaited_standbys(&view, &running.standby_names);
    let mut records = own_record(seen, &view).map(|record| &record.value).into_iter().chain(unseen);
    records.any(|record| !voters(&view, record).covers(&awaited))
}

/// Returns the name as its member spells it. Patroni and Postgres compare names without regard to
/// case.
fn member_spelling(view: &ClusterView, name: &str) -> String {
    let member = view.members.keys().find(|member| member.as_str().eq_ignore_ascii_case(name));
    member.map_or_else(|| name.to_string(), ToString::to_string)
}

/// True if a WAL sender with a member's name really serves that member (F133): it uses the member's
/// slot. Without slots, only the name can be checked.
pub(super) fn is_members_walsender(seen: &Observation, name: &str, sender: &WalSender) -> bool {
    !seen.settings.slots.enabled || sender.slot.as_deref() == Some(&*slot_name(name))
}

/// Returns the position up to which a streaming member has flushed WAL. `None` if it may be another
/// server with that name.
pub fn flush_position(seen: &Observation, running: &RunningPostgres, name: &str) -> Option<Lsn> {
    let mut senders = running
        .senders
        .iter()
        .filter(|sender| sender.is_for(name) && is_members_walsender(seen, name, sender));
    let (Some(sender), None) = (senders.next(), senders.next()) else { return None };
    sender.flushed.filter(|_| sender.streaming)
}

/// True if as many standbys stream as a commit waits for, and at least one.
pub fn has_its_standbys(seen: &Observation, running: &RunningPostgres) -> bool {
    match awaited_standbys(&seen.view(), &running.standby_names) {
        RequiredAcks::For { names, count } => {
            names.iter().filter_map(|name| flush_position(seen, running, name)).count() >= count
        }
        _ => running.senders.iter().any(|sender| sender.streaming),
    }
}

/// Ends WAL senders for servers outside the cluster that use a member's name, because Postgres
/// would count their acknowledgements. Works without the store. Waits a moment unless the real
/// member is connected too.
pub fn terminate_foreign_walsenders(
    seen: &Observation,
    memory: &mut Memory,
    view: &ClusterView,
    running: &RunningPostgres,
) -> Option<Step> {
    if mode(seen) == SynchronousMode::Off {
        return None;
    }
    let others = view.members.keys().filter(|name| **name != seen.me.name);
    let found: BTreeMap<i32, bool> = others
        .flat_map(|name| {
            let of_name = running.senders.iter().filter(move |sender| sender.is_for(name.as_str()));
            let (own, foreign): (Vec<&WalSender>, Vec<&WalSender>) =
                of_name.partition(|sender| is_members_walsender(seen, name.as_str(), sender));
            let member_streams = own.iter().any(|sender| sender.streaming);
            foreign.into_iter().map(move |sender| (sender.pid, member_streams))
        })
        .collect();
    memory.sync.foreign_walsenders.retain(|pid, _| found.contains_key(pid));
    for pid in found.keys() {
        memory.sync.foreign_walsenders.entry(*pid).or_insert(seen.now);
    }
    let certain = |pid: &i32, since: &Moment| {
        found.get(pid).is_some_and(|at_once| *at_once) || seen.now.since(*since) >= FOREIGN_WALSENDER_DELAY
    };
    let pids: Vec<i32> = memory
        .sync
        .foreign_walsenders
        .iter()
        .filter(|(pid, since)| certain(pid, since))
        .map(|(pid, _)| *pid)
        .collect();
    (!pids.is_empty()).then_some(Step::TerminateWalSenders(pids))
}
