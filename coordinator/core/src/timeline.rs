//! Chooses the timeline number for the next promotion. It is higher than all known numbers, and
//! reserved together with the leader key, so that two leaders never create the same timeline
//! (docs/src/protocol.md#who-may-lead).
//!
//! The number works like a term of Raft: it only grows, it is written with the leader key, each node
//! keeps the highest on its disk, and each answer carries it. So a member that reports a higher number
//! knows of a later leader, even if the store has lost it. [`later_leader`] asks this.

use alloc::vec::Vec;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, Epoch, Moment, Timeline, TimelineClaim};

use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::postgres::{ControlState, DataDirState, ProcessState};
use crate::step::Step;
use crate::sync::{candidate, primary};
use crate::task::Task;

/// What a member knows of leaders after a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaterLeader {
    /// It was not asked, or its answer is still due.
    NotAsked,
    /// It did not answer in time.
    Silent,
    /// It knows this timeline and no later one.
    None,
    /// It cannot tell: it does not even know this timeline, or it runs Patroni, which remembers none.
    Unaware,
    /// A leader has reserved this later timeline.
    Known(Timeline),
}

/// Returns what the member knows of leaders after the timeline `ours`. Only a question at `since` or
/// later counts.
pub fn later_leader(seen: &Observation, member: &NodeName, ours: Timeline, since: Moment) -> LaterLeader {
    match seen.peers.get(member).filter(|peer| peer.asked >= since).map(|peer| &peer.answer) {
        None | Some(PeerReply::Waiting) => LaterLeader::NotAsked,
        Some(PeerReply::Nothing) => LaterLeader::Silent,
        Some(PeerReply::Answered(_, answer)) => match answer.known {
            Some(known) if known > ours => LaterLeader::Known(known),
            Some(known) if known == ours => LaterLeader::None,
            // The server of a Patroni member shows that it has not led since.
            None if answer.timeline.is_some_and(|theirs| theirs <= ours) => LaterLeader::None,
            _ => LaterLeader::Unaware,
        },
    }
}

/// Returns the first member that knows a leader after the timeline `ours`. An answer of any age counts,
/// because the number only grows.
pub fn member_with_later_leader(seen: &Observation, ours: Timeline) -> Option<Obstacle> {
    seen.peers.keys().find_map(|member| match later_leader(seen, member, ours, Moment::default()) {
        LaterLeader::Known(timeline) => Some(Obstacle::LaterTimeline { member: member.clone(), timeline }),
        _ => None,
    })
}

/// Returns the highest number that the store shows, or showed to this node before it lost its records.
pub fn highest_known(memory: &Memory, view: &ClusterView) -> Timeline {
    highest_in_view(view, None).max(memory.store.known.timeline)
}

/// Returns the steps to promote this standby to an unused timeline (F05, F102). If no number is
/// reserved in this epoch, or it is already used, the first step reserves one.
pub fn promotion(seen: &Observation, memory: &Memory, epoch: Epoch) -> Vec<Step> {
    let view = seen.view();
    // The view is older than the lease, so it does not show the number that was reserved with it.
    let is_view_older = view.is_older_than(epoch);
    let above = match is_view_older {
        true => skip_timelines(seen, highest_before_claim(seen, memory)),
        false => highest_used(seen, memory, Some(epoch)),
    };
    let above = above.max(Timeline(seen.settings.generations.first_timeline().saturating_sub(1)));
    let next = next_timeline(seen, above);
    let above = Timeline(next.0.saturating_sub(1));
    let claimed = is_view_older || (view.epoch == Some(epoch) && view.claim.timeline >= next);
    let claim = Step::ClaimTimeline(TimelineClaim { after: view.claim.revision, timeline: next });
    let promote = Step::Begin(Task::Promote { epoch, above });
    (!claimed).then_some(claim).into_iter().chain([promote]).collect()
}

/// Returns the steps to take the free lease. If the `sync` record is lost or outdated, first writes
/// one that allows only this node to lead. Otherwise a member without the latest commits could take
/// over if this node fails.
pub fn acquire_steps(seen: &Observation, memory: &Memory) -> Vec<Step> {
    let view = seen.view();
    let is_record_trusted = seen.store.restored.is_none()
        || candidate::sync_record(seen, &view).is_some()
        || view
            .sync
            .as_ref()
            .is_some_and(|sync| candidate::is_only_candidate(&sync.value, seen.me.name.as_str()));
    let must_write_sync = !is_record_trusted && primary::mode(seen) != SynchronousMode::Off;
    let guard = view.sync.as_ref().map(|sync| sync.revision);
    let write_sync = must_write_sync.then(|| primary::record_without_standbys(seen, guard, None));
    write_sync.into_iter().chain([acquire_step(seen, memory)]).collect()
}

/// Returns the step that takes the free lease and reserves a timeline number. If the leader dies
/// right after its promotion, the others still know the number.
fn acquire_step(seen: &Observation, memory: &Memory) -> Step {
    let used = highest_before_claim(seen, memory);
    // The leader of a standby cluster creates no timeline. It reserves one when it is promoted.
    let creates_timeline = !seen.is_primary() && seen.settings.standby_cluster.is_none();
    let timeline = if creates_timeline {
        next_timeline(seen, skip_timelines(seen, used))
    } else if seen.is_primary() && seen.view().claim.timeline > seen.timeline() {
        // Reserve a number above that of a member that was never promoted. Otherwise a backup of the store
        // from that member's epoch would not look old.
        Timeline(used.0.saturating_add(1))
    } else {
        used
    };
    let timeline = timeline.max(first_timeline(seen, memory));
    Step::Acquire(TimelineClaim { after: seen.view().claim.revision, timeline })
}

/// Returns the number that a claim with the leader key must exceed. This includes the numbers seen before a
/// store reset. Otherwise other members would take the claim for old data.
pub fn highest_before_claim(seen: &Observation, memory: &Memory) -> Timeline {
    highest_used(seen, memory, None).max(memory.store.known.timeline)
}

/// Returns the first timeline of a cluster that this node has just created: that of its data, or
/// the next one if a backup must still recover. A lower claim would look like old data.
fn first_timeline(seen: &Observation, memory: &Memory) -> Timeline {
    match &seen.storage.data {
        DataDirState::Present(control) if memory.bootstrap.running || control.recovery_signal => {
            let recovers = control.backup_label || control.state != ControlState::ShutDown;
            Timeline(control.wal_end_timeline().0.saturating_add(u32::from(recovers)))
        }
        _ => Timeline(0),
    }
}

/// Returns the number after `used`. A cluster that was promoted beside its partner stays with the even or the odd
/// numbers of its generation, because the partner has the others.
fn next_timeline(seen: &Observation, used: Timeline) -> Timeline {
    let (next, generations) = (used.0.saturating_add(1), &seen.settings.generations);
    let is_shared = seen.settings.partner_cluster.is_some() && !generations.is_empty();
    Timeline(next.saturating_add(u32::from(is_shared && next % 2 != generations.first_timeline() % 2)))
}

/// After a store reset, skips some timeline numbers, because silent members may have used them. The
/// gap depends on the node name, so that two nodes choose different numbers.
fn skip_timelines(seen: &Observation, used: Timeline) -> Timeline {
    let sum: u32 = seen.me.name.as_str().bytes().map(u32::from).sum();
    // The gap is 8 to 36. The factor spreads similar names, such as `n1` and `n2`.
    let gap = if seen.store.restored.is_some() { 8 + sum.wrapping_mul(7) % 29 } else { 0 };
    Timeline(used.0.saturating_add(gap))
}

/// Returns the highest timeline number that is used or reserved, without the reservation of
/// `epoch`.
pub fn highest_used(seen: &Observation, memory: &Memory, epoch: Option<Epoch>) -> Timeline {
    let view = seen.view();
    let own = (seen.postgres.process == ProcessState::Postmaster).then(|| seen.timeline());
    let records = view.members.values().filter_map(|member| member.wal.timeline);
    let answers = seen.peers.values().filter_map(|peer| match &peer.answer {
        PeerReply::Answered(_, answer) => answer.timeline,
        _ => None,
    });
    let known = [highest_in_view(&view, epoch), memory.election.highest_timeline];
    records.chain(answers).chain(own).chain(known).fold(Timeline(0), Timeline::max)
}

/// Returns the highest number that this view shows as used or reserved, without the reservation of
/// `epoch`.
pub fn highest_in_view(view: &ClusterView, epoch: Option<Epoch>) -> Timeline {
    let ours = epoch.is_some() && view.epoch == epoch;
    let claimed = if ours { Timeline(view.claim.timeline.0.saturating_sub(1)) } else { view.claim.timeline };
    claimed.max(view.timeline())
}
