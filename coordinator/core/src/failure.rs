//! The last failed task, its number of failures in a row, and the time of the next try.

use alloc::string::String;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::Moment;
use serde::{Deserialize, Serialize};

use crate::observation::JobOutcome;
use crate::task::Task;

/// A failure, and when to try again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// What failed.
    pub task: Task,
    /// The error, in one sentence.
    pub what: String,
    /// Number of failures of this kind of task in a row.
    pub times: u32,
    /// Number of rewinds among them.
    #[serde(default)]
    pub rewinds: u32,
    /// Time of the next try.
    pub again: Moment,
}

/// The longest pause between two tries of the same task.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

impl Failure {
    /// Creates the failure of this task. Continues the count if the last failure was of the same
    /// kind.
    #[must_use]
    pub fn new(ended: &JobOutcome, what: &str, before: Option<&Self>) -> Self {
        let previous = before.filter(|before| is_same_kind(&before.task, &ended.task));
        let times = previous.map_or(0, |before| before.times).saturating_add(1);
        let rewound = u32::from(matches!(ended.task, Task::Rewind { .. }));
        let rewinds = previous.map_or(0, |before| before.rewinds).saturating_add(rewound);
        let pause = match ended.task {
            // Retry soon: until these tasks succeed, old processes may still write.
            Task::Stop(_) | Task::KillRemnants => {
                (Duration::from_millis(250) * times).min(Duration::from_secs(2))
            }
            // Retry rarely: each try may restart the standby, and only a later failover needs these
            // slots.
            Task::CopySlots { .. } => LONGEST_PAUSE * times.min(6),
            // The first tries may only have met the repair of another member. Later ones restart the standby.
            Task::RepairPages { .. } => Duration::from_secs(1 << times.min(9)),
            _ => Duration::from_secs(1u64 << times.min(4)).min(LONGEST_PAUSE),
        };
        Self { task: ended.task.clone(), what: what.into(), times, rewinds, again: ended.at + pause }
    }

    /// Returns true if the success of this task cancels the failure.
    #[must_use]
    pub fn is_settled_by(&self, done: &Task) -> bool {
        is_same_kind(&self.task, done) || (is_start(&self.task) && is_start(done))
    }

    /// Returns true if a rewind or clone from this leader failed.
    #[must_use]
    pub fn is_of_joining(&self, leader: &NodeName) -> bool {
        match &self.task {
            Task::Rewind { from } | Task::Clone { from, .. } => from == leader,
            Task::Reclone { leader: source, .. } | Task::CatchUp { leader: source, .. } => source == leader,
            _ => false,
        }
    }

    /// Returns true if all failures in the row were rewinds.
    #[must_use]
    pub fn is_of_rewinds_only(&self) -> bool {
        self.times == self.rewinds
    }
}

/// Returns true if the task starts a server. A successful start cancels the failure of any other
/// start.
fn is_start(task: &Task) -> bool {
    matches!(
        task,
        Task::StartStandby { .. }
            | Task::RestartInPlace { .. }
            | Task::FirstStart { .. }
            | Task::Restart { .. }
    )
}

/// Returns true for a rewind, a catch-up or a clone: they make the data directory match the leader. They share
/// one failure count, because the same problem usually stops all of them.
#[must_use]
pub fn is_rejoin(task: &Task) -> bool {
    matches!(task, Task::Rewind { .. } | Task::CatchUp { .. } | Task::Clone { .. } | Task::Reclone { .. })
}

fn is_same_kind(one: &Task, other: &Task) -> bool {
    core::mem::discriminant(one) == core::mem::discriminant(other) || (is_rejoin(one) && is_rejoin(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::RemovalReason;

    #[test]
    fn the_pause_grows_whichever_way_is_tried() {
        let leader = NodeName::new("n2").expect("a good name");
        let rewind = Task::Rewind { from: leader.clone() };
        let clone = Task::Reclone {
            removal_reason: RemovalReason::FailedRewind,
            leader: leader.clone(),
            from: leader.clone(),
            plain: false,
            entry: None,
        };
        let (mut last, mut pauses) = (None, alloc::vec![]);
        for task in [&rewind, &clone, &rewind, &clone, &rewind] {
            let ended =
                JobOutcome { task: task.clone(), at: Moment::default(), failure: None, stop_refused: None };
            let next = Failure::new(&ended, "refused", last.as_ref());
            pauses.push(next.again.since(Moment::default()).as_secs());
            last = Some(next);
        }
        assert_eq!(pauses, [2, 4, 8, 10, 10]);
        let last = last.expect("it failed");
        assert_eq!((last.times, last.rewinds, last.is_of_joining(&leader)), (5, 3, true));
        let stop =
            JobOutcome { task: Task::KillRemnants, at: Moment::default(), failure: None, stop_refused: None };
        assert_eq!(Failure::new(&stop, "", Some(&last)).times, 1, "another kind is another row");
    }
}
