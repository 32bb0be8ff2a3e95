//! What a node remembers between two decisions. Each decision returns a new [`Memory`], and the
//! next decision reads it. `update_memory` updates it from each new observation.

mod bootstrap;
mod election;
mod leader;
mod lease;
mod operation;
mod overwrite;
mod partner;
mod replica;
mod slots;
mod store;
mod sync;

use alloc::string::String;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Moment, Revision};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::observation::JobOutcome;
use crate::reason::Reason;
use crate::task::Task;
pub use bootstrap::BootstrapMemory;
pub use election::ElectionMemory;
pub use leader::{LeaderMemory, SentWal, SwitchoverCheckpoints};
pub use lease::LeaseMemory;
pub use operation::{OperationMemory, PhaseMemory, TaskState};
pub use overwrite::OverwriteMemory;
pub use partner::PartnerMemory;
pub use replica::{ReplicaMemory, StallMemory};
pub use slots::SlotMemory;
pub use store::{KnownStore, PossibleLeaders, StoreMemory};
pub use sync::{ActiveNames, ClosedServer, LeavingStandby, Placeholder, ReplacedSyncRecord, SyncMemory};

/// The data that one decision leaves for the next.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Memory {
    /// Why this node stops Postgres, or has stopped it.
    pub intent: Option<StopIntent>,
    /// The last failed task. Cleared when the same kind of task succeeds.
    pub failure: Option<Failure>,
    /// The creation of the cluster.
    pub bootstrap: BootstrapMemory,
    /// Elections, and the members that take part.
    pub election: ElectionMemory,
    /// The leader lease of this node.
    pub lease: LeaseMemory,
    /// What this node did as leader.
    pub leader: LeaderMemory,
    /// What this node did as a standby.
    pub replica: ReplicaMemory,
    /// Synchronous replication.
    pub sync: SyncMemory,
    /// Replication slots.
    pub slots: SlotMemory,
    /// The store.
    pub store: StoreMemory,
    /// The operation of the cluster.
    #[serde(default)]
    pub operation: OperationMemory,
    /// The partner cluster.
    #[serde(default)]
    pub partner: PartnerMemory,
    /// The defect of this node.
    #[serde(default, skip_serializing_if = "FitnessMemory::is_empty")]
    pub fitness: FitnessMemory,
    /// The local copy of the data, and the lock for overwriting one.
    #[serde(default)]
    pub overwrite: OverwriteMemory,
}

/// What an unfit node remembers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FitnessMemory {
    /// Since when it has been unfit.
    pub unfit_since: Option<Moment>,
    /// The defect of the last known leader, this node or another one.
    pub in_use: Option<matriarch_dcs::Unfit>,
    /// True if it may stay the leader: a manual failover has named it, or the leader before it had its collation.
    pub is_accepted: bool,
}

impl FitnessMemory {
    /// True if there is nothing to remember.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the part that survives a daemon restart.
    #[must_use]
    pub fn persistent(&self) -> Self {
        Self { unfit_since: None, ..self.clone() }
    }
}

/// Why Postgres is stopped on purpose.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum StopIntent {
    /// To hand over the leadership.
    HandOver {
        /// The revision of the `failover` key that asked for it; absent on shutdown.
        revision: Option<Revision>,
        /// The requested new leader.
        candidate: Option<String>,
        /// Since when.
        since: Moment,
    },
    /// To become a standby: the lease was lost or handed over, or a new copy is being made.
    Demote,
    /// To take writes again in the same epoch and timeline, because only the store was unavailable.
    Resume(Epoch),
    /// To let another member lead. The lease is released when no process of the instance can write.
    GiveUp(Reason),
    /// To let another member lead with the last WAL of this server, however short a restart would be.
    FailOver,
    /// To start again in pause: an operator asked for a restart of a stopped server.
    RestartInPause {
        /// The request that asked for it.
        request: u64,
        /// Since when.
        since: Moment,
    },
    /// To replace the data directory by a new clone.
    Reinitialize {
        /// The request that asked for it.
        request: u64,
        /// Clone from the leader only.
        from_leader: bool,
        /// Restore this entry of the quarantine instead of a clone.
        #[serde(default)]
        entry: Option<String>,
    },
}

impl Memory {
    /// Returns true if this node knew that member, also before a daemon restart.
    #[must_use]
    pub fn knows_member(&self, name: &NodeName) -> bool {
        let known =
            [&self.election.members, &self.election.former_members, &self.store.possible_leaders.names];
        known.iter().any(|names| names.contains(name))
    }

    /// Returns the part of the memory that survives a daemon restart.
    #[must_use]
    pub fn persistent(&self) -> Memory {
        let former_members = self.election.members.union(&self.election.former_members).cloned().collect();
        let possible_leaders = self.store.possible_leaders.persistent();
        Memory {
            store: StoreMemory { known: self.store.known, possible_leaders, ..StoreMemory::default() },
            election: ElectionMemory { former_members, ..ElectionMemory::default() },
            sync: SyncMemory { replaced_record: self.sync.replaced_record.clone(), ..SyncMemory::default() },
            fitness: self.fitness.persistent(),
            slots: self.slots.persistent(),
            overwrite: self.overwrite.persistent(),
            operation: OperationMemory { ended: self.operation.ended, phase: None },
            ..Memory::default()
        }
    }

    /// Returns true if this daemon is creating the cluster in this directory now. After a failed
    /// bootstrap the directory is a leftover.
    #[must_use]
    pub fn is_bootstrapping(&self, ended: Option<&JobOutcome>) -> bool {
        let creation = |task: &Task| matches!(task, Task::Initdb | Task::FirstStart { .. });
        let failed = ended.is_some_and(|ended| ended.failure.is_some() && creation(&ended.task));
        self.bootstrap.running && !failed
    }

    /// Returns the last failure of such a task, if a new try must wait.
    #[must_use]
    pub fn failure_in_backoff(&self, now: Moment, is_kind: fn(&Task) -> bool) -> Option<&Failure> {
        self.failure.as_ref().filter(|failure| is_kind(&failure.task) && now < failure.again)
    }

    /// Returns the last failure of exactly this task, with the same source, if a new try must wait.
    #[must_use]
    pub fn same_failure_in_backoff(&self, now: Moment, task: &Task) -> Option<&Failure> {
        self.failure.as_ref().filter(|failure| failure.task == *task && now < failure.again)
    }

    /// Returns the last failure of such a task, even if a new try is allowed.
    #[must_use]
    pub fn last_failure(&self, is_kind: fn(&Task) -> bool) -> Option<&Failure> {
        self.failure.as_ref().filter(|failure| is_kind(&failure.task))
    }
}
