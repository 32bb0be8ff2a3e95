//! Work of a healthy leader: repairs the shared records, maintains the slots, and runs the
//! checkpoint that `pg_rewind` on other members needs.

use alloc::vec::Vec;
use core::time::Duration;

use matriarch_dcs::{ClusterView, Epoch, Initialize};

use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::RunningPostgres;
use crate::slots;
use crate::step::Step;
use crate::sync::database_members;
use crate::task::Task;

/// Pause before `history` is written again if the view does not show the last write.
const HISTORY_RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Repairs shared records, maintains slots, and runs the checkpoint that `pg_rewind` on other
/// members needs.
pub fn maintain(
    seen: &Observation,
    memory: &mut Memory,
    epoch: Epoch,
    view: &ClusterView,
    running: &RunningPostgres,
) -> Vec<Step> {
    let mut steps = Vec::new();
    if !matches!(view.initialize, Initialize::Done(_)) {
        steps.push(Step::WriteInitialize(running.system_id));
    }
    if !view.config.as_ref().is_some_and(|config| config.value.is_object()) {
        steps.push(Step::RestoreConfig);
    }
    // Timeline 1 has no history to write.
    let first = running.timeline.0 <= 1 && view.history.is_none();
    let is_recent = memory.leader.history_written.is_some_and(|(timeline, at)| {
        timeline == running.timeline && seen.now.since(at) < HISTORY_RETRY_PAUSE
    });
    // The leader of a standby cluster may have a new copy of its partner, with another timeline of the same number.
    let is_replaced = seen.settings.standby_cluster.is_some()
        && !crate::replica::history::is_in_cluster_history(
            view,
            running.timeline,
            &seen.storage.timelines.own,
        );
    let is_outdated = view.timeline() != running.timeline || is_replaced;
    if is_outdated && running.timeline.0 > 0 && !first && !is_recent {
        memory.leader.history_written = Some((running.timeline, seen.now));
        steps.push(Step::WriteHistory);
    }
    let failed = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Checkpoint)).is_some();
    if memory.leader.checkpoint_epoch != Some(epoch) && seen.jobs.running.is_none() && !failed {
        steps.push(Step::Begin(Task::Checkpoint));
    }
    steps.extend(database_members::update(seen, view, running));
    // Slots come last, so that a slot that cannot be created does not block the other steps.
    steps.extend(slots::due_changes(seen, memory));
    steps
}
