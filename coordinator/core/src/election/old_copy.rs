//! Notices that the disk of the last leader was put back from a snapshot. The last leader needs no votes,
//! because it has all WAL. So before it takes writes again, it compares its WAL with that of the members, and with
//! the position that it has published itself. More WAL of its timeline proves that this is an old copy
//! (docs/src/protocol.md#who-may-lead).

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Lsn, Moment, PeerAnswer, PostgresState, Timeline, WalEnd};

use crate::observation::Observation;
use crate::obstacle::Obstacle;
use crate::postgres::{ControlState, DataDirState};
use crate::sync::candidate::{self, published_by};

/// How long the daemon may need to read the end of the WAL, and a member to begin the start of its server.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// A shutdown checkpoint ends within this many bytes, with the header of a page.
const CHECKPOINT_SIZE: u64 = 192;

/// The result of the comparison.
#[derive(Debug)]
pub enum WalComparison {
    /// No member that answers has more WAL, or this node does not claim to have all.
    Complete,
    /// The comparison with this member is not possible yet.
    Waiting(NodeName),
    /// This server lacks WAL that it has written itself.
    Incomplete(Obstacle),
}

/// Compares the local WAL with the answers of the members. The waits count from `since`.
pub fn compare(seen: &Observation, view: &ClusterView, since: Moment) -> WalComparison {
    let Some((end, is_exact)) = own_end(seen, view) else { return WalComparison::Complete };
    let (own, cluster) = (seen.timeline(), view.timeline());
    if !seen.is_primary() && own < cluster {
        return WalComparison::Incomplete(Obstacle::OldTimeline { own, cluster });
    }
    let answers = || seen.peers.keys().filter_map(|name| Some((name, candidate::answer(seen, name)?)));
    let ahead = answers().find_map(|(name, answer)| {
        // A standby may have received a part of a record. This one cannot report that part.
        let theirs = if seen.standby().is_some() { answer.replayed? } else { answer.wal_at_least() };
        (!answer.primary && answer.timeline == Some(own) && theirs > end).then(|| (name.clone(), theirs))
    });
    let published = published_by(view, &seen.me.name).filter(|wal| wal.timeline == own && wal.lsn > end);
    // The last commits may not be published yet.
    let may_be_cut = !is_exact && has_crashed(seen) && candidate::sync_record(seen, view).is_some();
    let expected = published.map(|wal| wal.lsn).or(may_be_cut.then_some(end));
    let missing = ahead.or_else(|| expected.and_then(|lsn| Some((unknown_member(seen, view)?, lsn))));
    let waited = seen.now.since(since);
    match missing {
        Some((member, _)) if !is_exact && waited < READ_TIMEOUT => WalComparison::Waiting(member),
        Some((member, at)) => {
            WalComparison::Incomplete(Obstacle::OldCopy { member, bytes: at.ahead_of(end) })
        }
        // `/primary` fails while a running primary waits.
        None if seen.is_primary() => WalComparison::Complete,
        // Without a synchronous mode, a standby may lack the last commits anyway.
        None if seen.standby().is_some() && !candidate::has_led(seen, view, &seen.me.name) => {
            WalComparison::Complete
        }
        None => answers()
            .find(|(name, answer)| waited < time_to_start(seen, view, name, answer))
            .map_or(WalComparison::Complete, |(name, _)| WalComparison::Waiting(name.clone())),
    }
}

/// Returns the end of the local WAL if this node would lead as the one that has all of it. With `false`, the WAL
/// may go further.
fn own_end(seen: &Observation, view: &ClusterView) -> Option<(Lsn, bool)> {
    match (&seen.postgres.running, &seen.storage.data) {
        // A restore of the cluster has less WAL on purpose.
        (_, DataDirState::Present(control)) if control.replaces.is_some() => None,
        _ if seen.postgres.locked_out.is_some() || seen.settings.standby_cluster.is_some() => None,
        (Some(running), _) => {
            // A cluster has no history on its first timeline.
            let was_promoted = view.timeline().max(Timeline(1)) >= view.claim.timeline;
            let wrote_last = published_by(view, &seen.me.name).is_some()
                || (candidate::has_led(seen, view, &seen.me.name) && was_promoted);
            (running.standby.is_none() || wrote_last)
                .then_some((running.wal_end.at_least(), running.wal_end.known().is_some()))
        }
        (None, DataDirState::Present(control))
            if !control.ran_as_standby() && !control.recovery_signal && !control.backup_label =>
        {
            let clean_end = Lsn(control.checkpoint.0.saturating_add(CHECKPOINT_SIZE));
            let end = control.end.or((control.state == ControlState::ShutDown).then_some(clean_end));
            Some((end.unwrap_or(control.checkpoint), end.is_some()))
        }
        _ => None,
    }
}

fn has_crashed(seen: &Observation) -> bool {
    seen.postgres.running.is_none()
        && matches!(&seen.storage.data, DataDirState::Present(control) if control.state == ControlState::InProduction)
}

/// Returns a member that may have any WAL: it does not answer, or its server does not run. If there is none,
/// no member has better data than an old copy.
fn unknown_member(seen: &Observation, view: &ClusterView) -> Option<NodeName> {
    let known = || seen.peers.keys().chain(view.members.keys());
    let standbys = candidate::sync_record(seen, view).into_iter().flat_map(|record| &record.standbys);
    let unlisted = standbys.filter(|name| !known().any(|known| known.as_str().eq_ignore_ascii_case(name)));
    let mut names = known().cloned().chain(unlisted.filter_map(|name| NodeName::new(name).ok()));
    let may_have_more = |answer: &PeerAnswer| answer.wal_end.and_then(WalEnd::known).is_none();
    names.find(|name| *name != seen.me.name && candidate::answer(seen, name).is_none_or(may_have_more))
}

fn is_starting(answer: &PeerAnswer) -> bool {
    answer.state == PostgresState::Starting || (answer.may_have_more_wal() && !answer.replay.delayed)
}

/// Returns how long to wait for a member that cannot tell the end of its WAL yet. After a power cut, each
/// standby replays its WAL first.
fn time_to_start(seen: &Observation, view: &ClusterView, name: &NodeName, answer: &PeerAnswer) -> Duration {
    // A rewound standby needs a primary to finish its start. One whose fencer has not started yet has these tags too.
    let is_rewound =
        !answer.tags.may_lead() && !answer.tags.has_confirmed_commits() && answer.limits.withheld.is_none();
    // The old standby of an upgrade has no WAL of the new version, and no member has before its first start.
    let is_before_upgrade = view.upgrade.as_ref().is_some_and(|upgrade| {
        upgrade.old_standby() == Some(name)
            || (view.open_upgrade().is_some() && view.timeline() < upgrade.timeline)
    });
    let settings = &seen.settings;
    match candidate::sync_record(seen, view) {
        _ if is_rewound || is_before_upgrade || answer.system_id.is_none() => Duration::ZERO,
        Some(record) if !candidate::is_in_record(record, name.as_str()) => Duration::ZERO,
        Some(_) if is_starting(answer) => settings.failover.primary_start_timeout.max(settings.ttl),
        None if is_starting(answer) => settings.ttl,
        _ if answer.state == PostgresState::Stopped => READ_TIMEOUT,
        _ => Duration::ZERO,
    }
}
