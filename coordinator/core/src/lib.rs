//! Decides what this node does next. [`decide`] takes an [`Observation`] and the [`Memory`] of the
//! last decision, and returns a [`Decision`]. It does no I/O, so the daemon, the simulator and the
//! replayer run the same code. Start in `decide.rs`: it shows which module handles which case.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod bootstrap;
mod cluster_promotion;
pub mod cluster_switchover;
pub mod data_dir;
mod decide;
mod decision;
mod election;
mod failsafe;
mod failure;
mod fitness;
mod followers;
mod hung_standby;
mod leader;
mod memory;
mod observation;
mod obsolete_data;
mod obstacle;
pub mod operation;
mod operator;
mod overwrite;
mod partner;
mod peers;
mod postgres;
pub mod read_lease;
mod reason;
mod recorded_decision;
mod replica;
mod reply;
mod request;
mod site;
mod slot_name;
pub mod slots;
mod step;
mod step_down;
mod store_rollback;
pub mod sync;
mod system_id;
mod task;
mod timeline;
mod unblock;
mod update_memory;
mod without_store;

pub use decide::decide;
pub use decision::Decision;
pub use election::candidacy::Candidacy;
pub use election::checks::{LEASE_CHECKS, LeaseCheck};
pub use election::obstacles;
pub use election::remote_fencing::fencer_permission;
pub use election::silent_leader::is_replaceable;
pub use failsafe::{may_have_promised, voter, wanted_voters};
pub use failure::{Failure, is_rejoin};
pub use fitness::CHECK_WAIT;
pub use leader::last_wal::LAST_WAL_TIMEOUT;
pub use leader::planned::{STANDSTILL, planned_obstacle};
pub use leader::stall::disk_timeout;
pub use memory::{
    ActiveNames, BootstrapMemory, ClosedServer, ElectionMemory, FitnessMemory, KnownStore, LeaderMemory,
    LeaseMemory, LeavingStandby, Memory, OperationMemory, OverwriteMemory, PartnerMemory, PhaseMemory,
    PossibleLeaders, ReplacedSyncRecord, ReplicaMemory, SlotMemory, StopIntent, StoreMemory,
    SwitchoverCheckpoints, SyncMemory, TaskState,
};
pub use observation::{
    AllowedRepairs, BootstrapPermission, DetachRequest, DiskState, FailsafeAnswer, FailsafeReply,
    FailsafeState, FailsafeVoters, FencerAnswer, FollowerAnswer, FollowerAnswers, HeldLease, Job, JobOutcome,
    JobsState, LeaderHistory, LeaderHost, LeaderKeyState, LeaderSilence, MemberPromise, Observation,
    OldRecords, OpenRequests, OperatorRequest, OwnPromise, PartnerAnswer, PartnerPrimary, PartnerState, Peer,
    PeerReply, ReinitCheck, RemovedWal, RequestedAction, RestoredStore, Storage, StoreState, SyncWrites,
    TakeoverState, ThisNode, Timelines, WalSpace,
};
pub use obstacle::Obstacle;
pub use partner::{CHOOSE_CLUSTER, PARTNER};
pub use postgres::{
    Blockers, CommitProgress, ControlData, ControlState, DataDirState, Postgres, ProcessState,
    ReplicationSlot, RunningPostgres, Standby, Unfinished, Upstream, WalSender, WritesEnded,
};
pub use reason::{MemberProgress, Reason};
pub use recorded_decision::RecordedDecision;
pub use replica::history::{HistoryComparison, compare_histories};
pub use reply::RequestReply;
pub use slot_name::slot_name;
pub use step::{SlotChange, SlotDropReason, Step, Unblock};
pub use task::{RemovalReason, StopMode, Task};

#[cfg(test)]
mod sample;
