//! Finds the standbys that can acknowledge commits: they stream, and their confirmations advance. If there is
//! none, a leader without strict mode gives them a moment to connect before it goes on alone
//! (docs/src/protocol.md#who-may-confirm-a-commit).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::{CrossSite, NodeName};
use matriarch_dcs::{ClusterView, Lsn, Member, Moment, PostgresRole, PostgresState};

use crate::memory::SyncMemory;
use crate::observation::{Observation, PeerReply};
use crate::postgres::{RunningPostgres, WalSender};
use crate::step::Step;
use crate::sync::primary::is_members_walsender;
use crate::{peers, site};

/// How long commits wait for a standby that confirms nothing, or that may connect.
pub const STANDBY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a standby owes a confirmation before the leader asks if its host answers.
const ASK_DELAY: Duration = Duration::from_millis(150);

/// A standby that can acknowledge commits.
#[derive(Debug)]
pub(super) struct EligibleStandby {
    pub name: String,
    pub flushed: Lsn,
    /// Position that commits wait for. It can stand still while WAL is still written to disk.
    awaited: Lsn,
    rank: (bool, bool, i64, bool),
    /// 0 for the first choice of `synchronous_cross_site`, and higher for later ones.
    pub choice: usize,
}

impl EligibleStandby {
    pub fn never_leads(&self) -> bool {
        self.rank.0
    }
}

/// Returns the standbys that can acknowledge commits, the preferred first, and the connected
/// standbys that must not (as in Patroni). Order: site, `nofailover`, `sync_priority`, already
/// chosen, position, name.
pub(super) fn usable(
    seen: &Observation,
    memory: &SyncMemory,
    view: &ClusterView,
    running: &RunningPostgres,
    present: &BTreeSet<String>,
) -> (Vec<EligibleStandby>, BTreeSet<String>) {
    let (mut able, mut barred, policy) = (Vec::new(), BTreeSet::new(), site::policy(seen));
    for (name, member) in view.members.iter().filter(|(name, _)| **name != seen.me.name) {
        // A member that has just started may not know of its removal yet.
        let may_confirm = member.tags.may_confirm() && !view.is_withdrawn(name);
        let name = name.to_string();
        let alike = view.members.keys().filter(|other| other.as_str().eq_ignore_ascii_case(&name)).count();

        let senders = || running.senders.iter().filter(|sender| sender.is_for(&name));
        // A foreign server that uses a member's name will be disconnected. Meanwhile the member
        // itself keeps its place.
        let foreign = senders().any(|sender| !is_members_walsender(seen, &name, sender))
            && !senders().any(|sender| is_members_walsender(seen, &name, sender));
        let is_remote = site::is_remote(seen, view, &name);
        if alike > 1 || !may_confirm || foreign || !policy.allows(is_remote) {
            barred.insert(name);
            continue;
        }
        let behind_another = member.tags.replicates_from().is_some_and(|from| {
            from != seen.me.name.as_str() && running.senders.iter().any(|sender| sender.is_for(from))
        });
        let mut streaming =
            senders().filter(|sender| sender.streaming && is_members_walsender(seen, &name, sender));
        let (Some(sender), None) = (streaming.next(), streaming.next()) else { continue };
        let works = member.is_running() && !behind_another && !is_stalled(memory, running, sender);
        let Some(flushed) = sender.flushed.filter(|_| works) else { continue };
        let is_unfit = seen.view().handicap(member.unfit.as_ref()).is_some();
        let rank =
            (!member.tags.may_lead(), is_unfit, -member.tags.sync_priority(), !present.contains(&name));
        let (awaited, choice) = (sender.awaited.unwrap_or(flushed), usize::from(!policy.prefers(is_remote)));
        able.push(EligibleStandby { name, flushed, awaited, rank, choice });
    }
    if let Some(limit) = seen.settings.synchronous.maximum_lag {
        // A single standby is compared with the leader.
        let best = match able.as_slice() {
            [_] => running.wal_end.at_least(),
            _ => able.iter().map(|able| able.awaited).max().unwrap_or_default(),
        };
        let behind = |able: &EligibleStandby| best.ahead_of(able.awaited) > limit;
        // In strict mode a slow standby is better than none.
        let keep_all = seen.settings.synchronous.strict && able.iter().all(behind);
        let lags = |able: &EligibleStandby| !keep_all && behind(able);
        barred.extend(able.iter().filter(|able| lags(able)).map(|able| able.name.clone()));
        able.retain(|able| !lags(able));
    }
    able.sort_by(|one, other| {
        let by_rank = one.rank.cmp(&other.rank);
        by_rank.then(other.awaited.cmp(&one.awaited)).then_with(|| one.name.cmp(&other.name))
    });
    if policy == CrossSite::Balanced {
        let mut taken: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        for standby in &mut able {
            let count = taken.entry(site::of(seen, view, &standby.name)).or_default();
            (standby.choice, *count) = (*count, *count + 1);
        }
        able.sort_by_key(|standby| !site::is_remote(seen, view, &standby.name));
    }
    // A standby on an old timeline may have diverged, although it streams. It must not replace one that works.
    if policy != CrossSite::Any && able.iter().any(|standby| present.contains(&standby.name)) {
        let timeline = |name: &str| view.members.get(name).and_then(|member| member.wal.timeline);
        let is_unproven = |name: &String| !present.contains(name) && timeline(name) != Some(running.timeline);
        able.iter_mut().filter(|it| is_unproven(&it.name)).for_each(|standby| standby.choice = usize::MAX);
    }
    able.sort_by_key(|standby| standby.choice);
    (able, barred)
}

/// True if this standby streams, and its confirmations advance.
pub(super) fn confirms(
    seen: &Observation,
    memory: &SyncMemory,
    running: &RunningPostgres,
    name: &str,
) -> bool {
    running.senders.iter().any(|sender| {
        sender.is_for(name)
            && sender.streaming
            && is_members_walsender(seen, name, sender)
            && !is_stalled(memory, running, sender)
    })
}

/// Notes since when each standby has owed a confirmation without sending one. A standby that has stalled
/// stays so until it confirms more, even if commits no longer wait for it.
pub(super) fn track_confirmations(seen: &Observation, memory: &mut SyncMemory, running: &RunningPostgres) {
    // Without a login, the positions are those of an earlier query.
    let senders = running.senders.iter().filter(|_| seen.postgres.locked_out.is_none());
    let progress = running.progress;
    let owed = senders.filter_map(|sender| {
        let (flushed, confirmed) = (sender.flushed?, sender.awaited.or(sender.flushed)?);
        // An idle standby cannot replay a record of which only the first part is flushed.
        let owes = flushed < progress.flushed || (progress.waits_for_standby && confirmed < progress.flushed);
        let known = memory.unconfirmed.get(&sender.pid).copied().filter(|(before, _)| *before == confirmed);
        let is_open = owes || (known.is_some() && is_stalled(memory, running, sender));
        let (_, since) = known.unwrap_or((confirmed, running.at));
        let since =
            if is_gone(seen, sender, since) { since.min(running.at - STANDBY_TIMEOUT) } else { since };
        is_open.then_some((sender.pid, (confirmed, since)))
    });
    memory.unconfirmed = owed.collect();
}

/// True if the standby has confirmed nothing for `failure_timeout`, and its daemon did not answer either.
fn is_gone(seen: &Observation, sender: &WalSender, since: Moment) -> bool {
    let timeout = seen.settings.failover.failure_timeout;
    let mut silent =
        seen.peers.iter().filter(|(_, peer)| peer.answer == PeerReply::Nothing && peer.asked >= since);
    site::policy(seen) != CrossSite::Any
        && !timeout.is_zero()
        && seen.now.since(since) >= timeout
        && silent.any(|(name, _)| sender.is_for(name.as_str()))
}

/// Asks the standbys that are late with a confirmation. All that commits wait for may be in a site that was just lost,
/// so the leader must notice that as soon as standbys notice a lost leader.
pub(super) fn ask_late_ones(
    seen: &Observation,
    memory: &SyncMemory,
    view: &ClusterView,
    running: &RunningPostgres,
) -> Option<Step> {
    if site::policy(seen) == CrossSite::Any {
        return None;
    }
    let is_late = |name: &&NodeName| {
        let senders = running.senders.iter().filter(|sender| sender.is_for(name.as_str()));
        senders.filter_map(|sender| memory.unconfirmed.get(&sender.pid)).any(|(_, since)| {
            (ASK_DELAY..STANDBY_TIMEOUT).contains(&running.at.since(*since))
                && seen.peers.get(*name).is_none_or(|peer| peer.asked < *since)
        })
    };
    peers::ask(seen, view.members.keys().filter(is_late).cloned().collect())
}

fn is_stalled(memory: &SyncMemory, running: &RunningPostgres, sender: &WalSender) -> bool {
    memory.unconfirmed.get(&sender.pid).is_some_and(|(_, since)| running.at.since(*since) >= STANDBY_TIMEOUT)
}

/// True if a standby may still connect, and has had less than [`STANDBY_TIMEOUT`] for that since `since`. With
/// `preferred_only`, it must be in a site that `synchronous_cross_site` prefers.
pub(super) fn is_one_expected(
    seen: &Observation,
    memory: &SyncMemory,
    view: &ClusterView,
    running: &RunningPostgres,
    since: Moment,
    preferred_only: bool,
) -> bool {
    let is_expected = |(name, member): (&NodeName, &Member)| {
        let is_silent = seen.peers.get(name).is_some_and(|peer| peer.answer == PeerReply::Nothing)
            && peers::has_recent_answer(seen, name, Moment::default());
        let has_failed = running
            .senders
            .iter()
            .any(|sender| sender.is_for(name.as_str()) && is_stalled(memory, running, sender));
        let has_data = member.state.is_any_of(&[
            PostgresState::Running,
            PostgresState::Starting,
            PostgresState::Restarting,
            PostgresState::Stopping,
            PostgresState::Stopped,
            PostgresState::Crashed,
        ]);
        let (policy, is_remote) = (site::policy(seen), site::is_remote(seen, view, name.as_str()));
        let is_wanted = member.tags.may_confirm()
            && if preferred_only { policy.prefers(is_remote) } else { policy.allows(is_remote) };
        *name != seen.me.name
            && member.role != PostgresRole::Uninitialized
            && has_data
            && is_wanted
            && !is_silent
            && !has_failed
    };
    seen.now.since(since) < STANDBY_TIMEOUT && view.members.iter().any(is_expected)
}
