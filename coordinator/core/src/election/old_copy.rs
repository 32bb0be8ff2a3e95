//! Notices that the disk of the last leader was put back from a snapshot. The last leader needs no votes,
//! because it has all WAL. So before it takes writes again, it compares its WAL with that of the members: one
//! that has more of its timeline proves that this is an old copy
//! (docs/src/decisions/0152-compare-wal-before-a-start.md).

use core::time::Duration;

use matriarch_api::peer::PeerAnswer;
use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Lsn, Moment};

use crate::observation::Observation;
use crate::obstacle::Obstacle;
use crate::postgres::{ControlState, DataDirState};
use crate::sync::candidate;
use crate::tags::{forbids_leading, is_true};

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
        let theirs = if seen.standby().is_some() { answer.replayed } else { answer.position }?;
        (!answer.primary && answer.timeline == Some(own) && theirs > end).then(|| (name.clone(), theirs))
    });
    let waited = seen.now.since(since);
    match ahead {
        Some((member, _)) if !is_exact && waited < READ_TIMEOUT => WalComparison::Waiting(member),
        Some((member, at)) => WalComparison::Incomplete(Obstacle::Behind { member, bytes: at.ahead_of(end) }),
        // `/primary` fails while a running primary waits.
        None if seen.is_primary() => WalComparison::Complete,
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
            let wrote_last =
                candidate::has_led(seen, view, &seen.me.name) && view.timeline() >= view.claim.timeline;
            (running.standby.is_none() || wrote_last).then_some((running.position, true))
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

/// Returns how long to wait for a member that cannot tell the end of its WAL yet. After a power cut, each
/// standby replays its WAL first.
fn time_to_start(seen: &Observation, view: &ClusterView, name: &NodeName, answer: &PeerAnswer) -> Duration {
    let is_starting = answer.state == "starting" || (answer.replay.has_more_wal && !answer.replay.delayed);
    // A rewound standby needs a primary to finish its start.
    let is_rewound = forbids_leading(&answer.tags) && is_true(answer.tags.get("nosync"));
    let settings = &seen.settings;
    match candidate::sync_record(seen, view) {
        _ if is_rewound || answer.system_id.is_none() => Duration::ZERO,
        Some(record) if !candidate::is_in_record(record, name.as_str()) => Duration::ZERO,
        Some(_) if is_starting => settings.failover.primary_start_timeout.max(settings.ttl),
        None if is_starting => settings.ttl,
        _ if answer.state == "stopped" => READ_TIMEOUT,
        _ => Duration::ZERO,
    }
}
