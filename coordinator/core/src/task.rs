//! Long work, such as a promotion or a clone. The daemon runs one task at a time.

use alloc::collections::BTreeSet;
use alloc::string::String;
use core::fmt;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Lsn, RestoreSource, Timeline};
use serde::{Deserialize, Serialize};

use crate::postgres::Upstream;

/// Long work. The daemon runs one task at a time and reports the result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Task {
    /// Create a new database cluster.
    Initdb,
    /// Start the newly created cluster as primary and set up its roles.
    FirstStart {
        /// The epoch in which it may take writes.
        epoch: Epoch,
    },
    /// Start as a standby.
    StartStandby {
        /// The server to stream from; `None`: run read-only without streaming.
        upstream: Option<Upstream>,
    },
    /// Start the crashed primary again as primary, under the lease that it still holds.
    RestartInPlace {
        /// The epoch in which it may take writes.
        epoch: Epoch,
        /// Reject clients: the synchronous standbys may still lack commits that clients could read.
        #[serde(default)]
        closed: bool,
    },
    /// End recovery and take writes.
    Promote {
        /// The epoch in which it may take writes.
        epoch: Epoch,
        /// The highest timeline number in use. The new timeline must be higher.
        above: Timeline,
    },
    /// Stop Postgres.
    Stop(StopMode),
    /// Kill the remaining processes of the instance and wait until they are gone.
    KillRemnants,
    /// Send a standby the WAL of the crashed primary that it lacks, and wait until it has replayed that.
    SendWal {
        /// The standby.
        to: NodeName,
        /// The end of its WAL.
        start: Lsn,
        /// The end of the last complete record here.
        end: Lsn,
    },
    /// Run a checkpoint while clients stay connected.
    Checkpoint,
    /// Clone the primary of the remote cluster into the empty data directory (standby cluster).
    CloneRemote,
    /// Create a replica with the configured methods that need no running leader (`no_leader`).
    CloneFromBackup,
    /// Clone this member's server into the empty data directory.
    Clone {
        /// The source.
        from: NodeName,
        /// By `pg_basebackup`, whatever `create_replica_methods` says.
        #[serde(default)]
        plain: bool,
    },
    /// Stop this standby, copy these logical slots from the leader, and start it again. Postgres
    /// offers no other way to create a slot at the same position on a standby.
    CopySlots {
        /// The leader.
        from: NodeName,
        /// Their names.
        slots: BTreeSet<String>,
        /// The server to stream from afterwards.
        upstream: Option<Upstream>,
    },
    /// Run crash recovery in single-user mode, so that the WAL ends cleanly.
    RecoverCrash,
    /// Run `pg_rewind` with this member's server as the source.
    Rewind {
        /// The source.
        from: NodeName,
    },
    /// Fetch the pages that differ from this member's server, in place.
    CatchUp {
        /// The leader that proves another copy.
        leader: NodeName,
        /// The source.
        from: NodeName,
    },
    /// Stop this standby, replace its damaged pages with those of other members, and start it again.
    RepairPages {
        /// The leader that proves another copy.
        leader: NodeName,
        /// The server to stream from afterwards.
        upstream: Option<Upstream>,
    },
    /// Clone a member beside the old data directory, verify the copy, then exchange the two. With
    /// `entry`, restore a directory from the quarantine instead. Runs only if the old one may be
    /// removed.
    Reclone {
        /// The reason, which is recorded in the quarantine.
        removal_reason: RemovalReason,
        /// The leader that proves another copy.
        leader: NodeName,
        /// The source.
        from: NodeName,
        /// By `pg_basebackup`, whatever `create_replica_methods` says.
        #[serde(default)]
        plain: bool,
        /// The quarantine entry to restore instead of a clone.
        #[serde(default)]
        entry: Option<String>,
    },
    /// Move the data directory to the quarantine. Runs only if the directory may be removed.
    Retire {
        /// The reason, which is recorded in the quarantine.
        removal_reason: RemovalReason,
        /// The leader that proves another copy. `None` only after a failed bootstrap of this node.
        leader: Option<NodeName>,
    },
    /// Restart Postgres in its current role.
    Restart {
        /// The request to answer; `None` if the restart was not requested.
        request: Option<u64>,
        /// `Some`: start as a standby with this upstream. `None`: start as primary under the lease.
        standby: Option<Option<Upstream>>,
        /// How long to wait for the start; `None`: as configured. The server continues to start
        /// afterwards.
        timeout: Option<Duration>,
        /// Keep rejecting clients after the restart.
        #[serde(default)]
        closed: bool,
    },
    /// Stop the primary, exchange its data directory, record the restore in the store, and start the
    /// restored data as a standby.
    ReplaceData {
        /// What takes the place of the data directory.
        source: RestoreSource,
    },
    /// Record a restore in the store, because its job has ended right after the exchange.
    RecordRestore,
    /// Record this member as removed, and take it out of the embedded store.
    RemoveMember(NodeName),
    /// Stop the primary, and build a data directory of the new major version beside its own, which stays usable.
    UpgradePrimary,
    /// End the servers of a `pg_upgrade` that was cancelled, so that the old data can start.
    AbortUpgrade,
    /// Put the data directory of the new major version in the place of the old one.
    InstallUpgrade,
}

impl Task {
    /// Returns true if the task starts a server that takes writes. Such a task needs the lease.
    #[must_use]
    pub fn makes_writable(&self) -> bool {
        matches!(
            self,
            Self::FirstStart { .. }
                | Self::RestartInPlace { .. }
                | Self::Promote { .. }
                | Self::Restart { standby: None, .. }
        )
    }
}

/// How to stop Postgres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopMode {
    /// Checkpoint while clients stay connected, then a fast shutdown. This is the shortest outage.
    Handover,
    /// Fast shutdown: end the sessions, flush the WAL and send it to the standbys.
    Fast,
    /// Immediate shutdown: needs crash recovery at the next start. Flushed WAL is not lost.
    Immediate,
    /// For a primary whose files were deleted: it writes nothing more, sends its WAL, and is killed. A shutdown would
    /// create the deleted segment again, and the standbys would get zeros from the old file.
    Drain,
}

/// Why a data directory is moved aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemovalReason {
    /// A bootstrap by this node did not finish.
    UnfinishedBootstrap,
    /// A rewind failed, and the configuration allows a new clone.
    FailedRewind,
    /// A catch-up by pages has failed several times.
    FailedCatchUp,
    /// The data need a repair, but are the last copy beside the leader's, and there is no backup.
    LastCopy,
    /// The history diverged, and the configuration allows a new clone.
    Diverged,
    /// An operator asked to reinitialize this node.
    Reinitialize,
    /// An operator restores the cluster to another time. Then the other members follow this one.
    PointInTime,
    /// A restore has put these data in place, and another member was promoted without them. The data from before
    /// the restore come back, and these return to the quarantine.
    FailedRestore,
    /// The data are of a major version that the cluster has left, by an upgrade or its undo.
    OtherVersion,
    /// The data have WAL that the partner cluster lacks, and no rewind lets them follow it.
    PartnerLeads,
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Initdb => f.write_str("bootstrap"),
            Self::FirstStart { .. } => f.write_str("first start of the new cluster"),
            Self::StartStandby { .. } => f.write_str("starting as a standby"),
            Self::RestartInPlace { closed: true, .. } => {
                f.write_str("starting as primary, closed to clients")
            }
            Self::RestartInPlace { .. } => f.write_str("starting as primary"),
            Self::Promote { .. } => f.write_str("promote"),
            Self::Stop(_) => f.write_str("stopping Postgres"),
            Self::KillRemnants => f.write_str("killing what is left of the instance"),
            Self::SendWal { to, .. } => write!(f, "sending the last WAL to {to}"),
            Self::Checkpoint => f.write_str("checkpoint"),
            Self::CloneRemote => f.write_str("bootstrap from the other cluster"),
            Self::CloneFromBackup => f.write_str("bootstrap from a backup"),
            Self::Clone { from, .. } => write!(f, "bootstrap from {from}"),
            Self::CopySlots { from, slots, .. } => {
                write!(f, "copying logical slots of {from}:")?;
                slots.iter().try_for_each(|slot| write!(f, " {slot}"))
            }
            Self::RecoverCrash => f.write_str("crash recovery"),
            Self::Rewind { from } => write!(f, "running pg_rewind from {from}"),
            Self::CatchUp { from, .. } => write!(f, "catching up by pages from {from}"),
            Self::RepairPages { .. } => f.write_str("repairing damaged pages"),
            Self::Reclone { entry: Some(entry), .. } => write!(f, "putting {entry} back from the quarantine"),
            Self::Reclone { removal_reason: RemovalReason::FailedRestore, .. } => {
                f.write_str("putting the data from before the restore back")
            }
            Self::Reclone { from, .. } => write!(f, "cloning {from} again, beside the data directory"),
            Self::Retire { .. } => f.write_str("moving the data directory aside"),
            Self::Restart { .. } => f.write_str("restart"),
            Self::RemoveMember(name) => write!(f, "removal of {name}"),
            Self::ReplaceData { .. } | Self::RecordRestore => f.write_str("restore"),
            Self::UpgradePrimary => f.write_str("pg_upgrade"),
            Self::AbortUpgrade => f.write_str("aborting pg_upgrade"),
            Self::InstallUpgrade => f.write_str("installing the upgraded data directory"),
        }
    }
}
