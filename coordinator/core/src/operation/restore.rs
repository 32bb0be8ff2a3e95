//! Restores the cluster to another time, or takes that back. The leader replaces its data. The ordinary
//! rules then promote them, and the other members follow (docs/src/design.md#backups).

use alloc::format;
use core::time::Duration;

use matriarch_dcs::{Operation, OperationResult, Restore, RestorePhase, Timeline, Work};

use super::{Next, Turn};
use crate::memory::TaskState;
use crate::observation::Observation;
use crate::postgres::DataDirState;
use crate::task::Task;

/// How long a restore that has begun waits for a primary. The job of the exchange has time limits of its own.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the restore waits for the first replica. The rewind of a large one takes longer.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns what comes next on this node.
pub(super) fn next(seen: &Observation, turn: &Turn<'_>, restore: &Restore) -> Next {
    match restore.phase {
        RestorePhase::Requested => begin(seen, turn, restore),
        RestorePhase::Replace => replace(seen, turn, restore),
        RestorePhase::Promote => promote(seen, turn, restore),
        RestorePhase::Follow => follow(seen, turn, restore),
    }
}

/// Notes which timeline is replaced. After a failover it fails, because the copy is on the old leader.
fn begin(seen: &Observation, turn: &Turn<'_>, restore: &Restore) -> Next {
    let view = seen.view();
    if !seen.holds_lease() {
        return Next::WaitFor(view.leader.as_ref().map(|leader| leader.name.clone()));
    }
    match primary_timeline(seen) {
        // The data were exchanged since the request, so this phase comes from a backup of the store.
        _ if view.last_restore.as_ref().is_some_and(|last| last.replaced >= turn.operation.timeline) => {
            turn.fail(Operation::FROM_BACKUP.into())
        }
        _ if seen.replaces().is_some() => turn.wait_until_ready(seen),
        _ if turn.is_cancelled() => turn.end(OperationResult::Cancelled),
        _ if seen.me.name != restore.member || view.claim.timeline != turn.operation.timeline => {
            keep_data(turn, "there was a failover since the request")
        }
        _ if seen.settings.standby_cluster.is_some() => {
            keep_data(turn, "a standby cluster follows its source")
        }
        _ if seen.settings.pause => keep_data(turn, PAUSED),
        Some(replaced) if turn.is_idle(seen) => {
            Next::Phase(Work::Restore(Restore { replaced, phase: RestorePhase::Replace, ..restore.clone() }))
        }
        _ => turn.wait_until_ready(seen),
    }
}

/// Exchanges the data directory. This phase ends with the entry in `matriarch/restores`. Until then another
/// member may take over with the data that were in use, and the restore fails.
fn replace(seen: &Observation, turn: &Turn<'_>, restore: &Restore) -> Next {
    if !seen.holds_lease() {
        return wait_for_primary(turn, restore);
    }
    if seen.view().last_restore.as_ref().is_some_and(|last| last.replaced == restore.replaced) {
        return Next::Phase(in_phase(restore, RestorePhase::Promote));
    }
    let (me, is_mine) = (&seen.me.name, seen.me.name == restore.member);
    let has_old_data = matches!(seen.storage.data, DataDirState::Present(_)) && seen.replaces().is_none();
    match (turn.task, primary_timeline(seen)) {
        (TaskState::Running(_), _) => Next::Wait,
        (_, Some(timeline)) if !is_mine || timeline != restore.replaced => {
            keep_data(turn, &format!("{me} was promoted before the restore was complete"))
        }
        // The ordinary rules record an exchange, and start or replace a server that was only stopped.
        _ if !is_mine || !has_old_data => wait_for_primary(turn, restore),
        (TaskState::Failed(why), _) => keep_data(turn, why),
        _ if seen.settings.pause => keep_data(turn, PAUSED),
        (TaskState::NotBegun, _) => Next::Run(Task::ReplaceData { source: restore.source }),
        (TaskState::Done, _) => wait_for_primary(turn, restore),
    }
}

/// Waits until the restored data take writes. Without their member there is no leader, unless an operator
/// names one.
fn promote(seen: &Observation, turn: &Turn<'_>, restore: &Restore) -> Next {
    if primary_timeline(seen).is_none_or(|timeline| timeline <= restore.replaced) {
        return wait_for_primary(turn, restore);
    }
    promoted_without_restore(seen, turn, restore)
        .unwrap_or_else(|| Next::Phase(in_phase(restore, RestorePhase::Follow)))
}

/// Fails the restore if this primary has the replaced data.
fn promoted_without_restore(seen: &Observation, turn: &Turn<'_>, restore: &Restore) -> Option<Next> {
    // A replica may have followed the restored data before their leader was lost.
    let has_followed = seen.storage.timelines.own.last().is_some_and(|(left, _)| is_restored(seen, *left));
    if seen.me.name == restore.member || has_followed {
        return None;
    }
    Some(
        turn.fail(format!(
            "{} was promoted with the data from before the restore: restore again",
            seen.me.name
        )),
    )
}

/// Waits for the first replica with the restored data, because there is no automatic failover until then.
/// A failover changes nothing. Only a primary with the restored data says that the restore is done.
fn follow(seen: &Observation, turn: &Turn<'_>, restore: &Restore) -> Next {
    if primary_timeline(seen).is_none() {
        return wait_for_primary(turn, restore);
    }
    if let Some(failure) = promoted_without_restore(seen, turn, restore) {
        return failure;
    }
    let view = seen.view();
    let others = || view.members.iter().filter(|(name, _)| **name != restore.member);
    let follower = others()
        .find(|(_, member)| {
            member.is_running() && member.wal.timeline.is_some_and(|own| is_restored(seen, own))
        })
        .map(|(name, _)| name.clone());
    if follower.is_some() || others().next().is_none() || turn.waited >= REPLICA_TIMEOUT {
        return Next::End(Work::Restore(Restore { follower, ..restore.clone() }), OperationResult::Done);
    }
    Next::Wait
}

/// True if this timeline has the data of the last restore.
fn is_restored(seen: &Observation, timeline: Timeline) -> bool {
    seen.view().last_restore.as_ref().is_some_and(|last| !last.has_replaced(timeline))
}

/// Why a restore does not begin in a pause.
const PAUSED: &str = "the cluster is paused: run matriarchctl resume first";

/// Returns the timeline of the local server, if it is the leader and takes writes.
fn primary_timeline(seen: &Observation) -> Option<Timeline> {
    (seen.holds_lease() && seen.is_primary()).then(|| seen.timeline())
}

fn in_phase(restore: &Restore, phase: RestorePhase) -> Work {
    Work::Restore(Restore { phase, ..restore.clone() })
}

/// Fails a restore that has not changed the data of the cluster.
fn keep_data(turn: &Turn<'_>, why: &str) -> Next {
    turn.fail(format!("{why}. {}", Restore::NOT_REPLACED))
}

/// Waits for the next primary, because only its data show how the restore has ended.
fn wait_for_primary(turn: &Turn<'_>, restore: &Restore) -> Next {
    if turn.waited < PRIMARY_TIMEOUT {
        return Next::Wait;
    }
    turn.fail(format!(
        "it did not finish within {} s, and {} may still lead with the restored data: see matriarchctl why",
        PRIMARY_TIMEOUT.as_secs(),
        restore.member
    ))
}
