//! What a node remembers about the operation of the cluster.

use alloc::string::String;

use matriarch_dcs::{Moment, Work};
use serde::{Deserialize, Serialize};

use crate::task::Task;

/// What a node remembers about the operation of the cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct OperationMemory {
    /// All operations up to this `id` have ended. If the store shows one of them as open, it was
    /// restored from a backup. This survives a daemon restart.
    pub ended: Option<u64>,
    /// The present phase of the open operation.
    pub phase: Option<PhaseMemory>,
}

/// What a node remembers about one phase. After a daemon restart the phase begins again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PhaseMemory {
    /// The `id` of the operation.
    pub id: u64,
    /// The phase. The revision of the record cannot stand for it, because a cancel changes that too.
    pub work: Work,
    /// Since when this node has seen the phase, and the store has answered.
    pub since: Moment,
    /// Since when the store has not listed the member whose turn it is.
    pub absent_since: Option<Moment>,
    /// The task of this node in this phase.
    pub task: TaskState,
}

/// The state of the task that a node runs for a phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TaskState {
    /// This daemon has not begun a task in this phase.
    NotBegun,
    /// It runs.
    Running(Task),
    /// It has succeeded.
    Done,
    /// It has failed, was refused or was interrupted, for this reason.
    Failed(String),
}

impl OperationMemory {
    /// Returns true if this task runs for the operation.
    #[must_use]
    pub fn runs(&self, task: &Task) -> bool {
        self.phase.as_ref().is_some_and(|phase| matches!(&phase.task, TaskState::Running(own) if own == task))
    }
}
