//! One quick action of a decision, such as a write to the store. Long work is a [`Task`].

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{
    Epoch, Failover, Leader, Lsn, Moment, Operation, Revision, SyncState, SystemId, TimelineClaim,
    UpgradeChange, Versioned,
};
use serde::{Deserialize, Serialize};

use crate::postgres::Upstream;
use crate::reply::RequestReply;
use crate::task::Task;

/// One quick action. Long work is a [`Task`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Create the empty `initialize` key under this node's lease, if the key does not exist.
    ClaimInitialize,
    /// Write the system identifier into `initialize`.
    WriteInitialize(SystemId),
    /// Delete this node's `initialize` key after a failed bootstrap.
    GiveUpInitialize,
    /// Write the node's own copy of the dynamic configuration into `config`.
    RestoreConfig,
    /// Take the leader lease if it is free. The same write reserves a timeline number, so that no
    /// other leader uses it.
    Acquire(TimelineClaim),
    /// Ask the fencer of this leader to kill Postgres, because its daemon is stopped or gone.
    Fence(NodeName),
    /// Delete the key of a silent or fenced leader before its lease ends.
    RemoveLeader {
        /// The leader key that must still be there.
        leader: Leader,
        /// The sync record that must still be there. The same write keeps the old leader from changing
        /// it. `None` if the Postgres of the old leader has ended.
        sync: Option<Versioned<SyncState>>,
    },
    /// Reserve another timeline number in the same epoch, because the first one is already used.
    ClaimTimeline(TimelineClaim),
    /// Attach the leader key to this node's new lease. The key already names this node.
    Adopt {
        /// The mod revision that the key must still have.
        revision: Revision,
    },
    /// Release the leader lease and publish the WAL position at which this server stopped.
    Release {
        /// End of the shutdown checkpoint, or the last known position.
        position: Option<Lsn>,
    },
    /// Empty the `failover` key, if it still has this revision.
    ClearFailover {
        /// The revision at which it was read.
        revision: Revision,
    },
    /// Write the next phase or the result of the operation.
    WriteOperation {
        /// The record.
        operation: Box<Operation>,
        /// The revision that the key must still have.
        guard: Revision,
        /// A request for the `failover` key, in the same transaction.
        switchover: Option<Failover>,
    },
    /// Write the next phase of the operation, and the record of the major upgrade.
    WriteUpgrade {
        /// The record of the operation.
        operation: Box<Operation>,
        /// The revision that its key must still have.
        guard: Revision,
        /// What is written in the same transaction.
        change: Box<UpgradeChange>,
    },
    /// Ask these members for their status.
    Ask(BTreeSet<NodeName>),
    /// Ask these standbys to stop replicating from the old leader, and to report their status then.
    AskToDetach(BTreeSet<NodeName>),
    /// Ask the servers of the partner cluster for their role.
    AskPartner,
    /// Make this cluster a standby cluster of its partner.
    FollowPartner,
    /// Add the new members of the partner cluster to the settings. In a standby cluster, also take its generations.
    UpdatePartner,
    /// Add a generation for the promotion of this standby cluster to the settings.
    RecordPromotion,
    /// Read the timeline history of this member's server.
    ReadLeaderHistory(NodeName),
    /// Set the upstream of the standby; `None` stops streaming. Reloads instead of a restart if the
    /// server can.
    Follow(Option<Upstream>),
    /// Create, advance or drop replication slots.
    Slots(Vec<SlotChange>),
    /// Update the `history` key from the local timeline history file.
    WriteHistory,
    /// Write the `sync` key: the synchronous standbys, which have every commit and may lead.
    WriteSync {
        /// The record.
        sync: SyncState,
        /// Expected revision of the key; `None`: the key must not exist.
        guard: Option<Revision>,
    },
    /// Delete the `sync` key, because commits no longer wait for standbys.
    DeleteSync {
        /// The revision that it must still have.
        guard: Revision,
    },
    /// Replace `database_members` in the settings.
    WriteDatabaseMembers {
        /// The members.
        names: BTreeSet<String>,
        /// The revision that the settings must still have.
        guard: Revision,
    },
    /// Set `synchronous_standby_names` of the local server.
    SetStandbyNames(String),
    /// Failsafe mode: ask these members if this node may stay leader without the store.
    RequestPromises(BTreeSet<NodeName>),
    /// Failsafe mode: ask these members, and this node, not to let the leader of this epoch continue
    /// without the store.
    RequestVotes {
        /// The members to ask.
        names: BTreeSet<NodeName>,
        /// The last epoch.
        epoch: Epoch,
    },
    /// Failsafe mode: enough members agreed. Stay leader until the first promise expires.
    ExtendLease {
        /// The epoch in which the members were asked.
        epoch: Epoch,
        /// Time just before the first question was sent.
        sent: Moment,
        /// The shortest promised time.
        span: Duration,
        /// Step down at this time, unless new promises arrive.
        until: Moment,
    },
    /// Terminate these walsenders: their clients use a member's name but are not that member.
    TerminateWalSenders(Vec<i32>),
    /// Make the standby unable to receive WAL, and read its position. It must be killed next.
    NoteFinalPosition,
    /// End what blocks the local server. It never waits, and runs even if an earlier step fails.
    Unblock(Unblock),
    /// Take the lock for overwriting or replacing the local data.
    LockOverwrite {
        /// True if the old data stay intact.
        keeps_data: bool,
        /// The revision that its key must still have.
        guard: Revision,
    },
    /// Release that lock.
    UnlockOverwrite {
        /// The revision that its key must still have.
        guard: Revision,
    },
    /// Start a job.
    Begin(Task),
    /// End the running job at once.
    Cancel,
    /// Check if the local data directory may be replaced, for the request with this number.
    CheckReinit(u64),
    /// Answer the request with this number.
    Answer(u64, RequestReply),
    /// End the daemon.
    Exit {
        /// Exit status.
        code: i32,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClaimInitialize => f.write_str("claim initialize"),
            Self::WriteInitialize(id) => write!(f, "write initialize {id}"),
            Self::GiveUpInitialize => f.write_str("give up initialize"),
            Self::RestoreConfig => f.write_str("write config"),
            Self::AskPartner => f.write_str("ask the partner cluster"),
            Self::FollowPartner => f.write_str("set standby_cluster"),
            Self::UpdatePartner => f.write_str("record what the partner cluster has said"),
            Self::RecordPromotion => f.write_str("write generations"),
            Self::Acquire(_) => f.write_str("acquire lease"),
            Self::Fence(leader) => write!(f, "ask the fencer of {leader} to kill Postgres"),
            Self::RemoveLeader { leader, .. } => write!(f, "delete the leader key of {}", leader.name),
            Self::ClaimTimeline(claim) => write!(f, "claim timeline {}", claim.timeline),
            Self::Adopt { .. } => f.write_str("adopt lease"),
            Self::Release { position: Some(at) } => write!(f, "release lease at {at}"),
            Self::Release { position: None } => f.write_str("release lease"),
            Self::ClearFailover { .. } => f.write_str("clear failover"),
            Self::WriteOperation { operation, .. } => write!(f, "write operation ({operation})"),
            Self::WriteUpgrade { operation, .. } => write!(f, "write upgrade ({operation})"),
            Self::Ask(names) => {
                f.write_str("ask")?;
                names.iter().try_for_each(|name| write!(f, " {name}"))
            }
            Self::AskToDetach(names) => {
                f.write_str("ask to detach")?;
                names.iter().try_for_each(|name| write!(f, " {name}"))
            }
            Self::RequestVotes { names, .. } => {
                f.write_str("ask for votes:")?;
                names.iter().try_for_each(|name| write!(f, " {name}"))
            }
            Self::RequestPromises(names) => {
                f.write_str("ask for promises:")?;
                names.iter().try_for_each(|name| write!(f, " {name}"))
            }
            Self::ExtendLease { .. } => f.write_str("extend lease by promises"),
            Self::ReadLeaderHistory(of) => write!(f, "read history of {of}"),
            Self::Follow(Some(Upstream { member: Some(member), .. })) => write!(f, "follow {member}"),
            Self::Follow(Some(upstream)) => write!(f, "follow the other cluster at {}", upstream.host),
            Self::Follow(None) => f.write_str("follow no server"),
            Self::Slots(changes) => {
                f.write_str("slots")?;
                changes.iter().try_for_each(|change| write!(f, " {change}"))
            }
            Self::WriteHistory => f.write_str("write history"),
            Self::WriteSync { sync, .. } => {
                f.write_str("write sync:")?;
                match sync.standbys.is_empty() {
                    true => f.write_str(" no standby")?,
                    false => sync.standbys.iter().try_for_each(|name| write!(f, " {name}"))?,
                }
                if sync.quorum > 0 { write!(f, ", quorum {}", sync.quorum) } else { Ok(()) }
            }
            Self::DeleteSync { .. } => f.write_str("delete sync"),
            Self::WriteDatabaseMembers { names, .. } => {
                f.write_str("write database_members:")?;
                names.iter().try_for_each(|name| write!(f, " {name}"))
            }
            Self::SetStandbyNames(names) => write!(f, "synchronous_standby_names '{names}'"),
            Self::Unblock(Unblock::FastShutdown) => f.write_str("make the shutdown a fast one"),
            Self::Unblock(Unblock::EndFormerReceiver) => f.write_str("end the former WAL receiver"),
            Self::Unblock(Unblock::SkipHungArchive) => f.write_str("skip restore_command if it hangs"),
            Self::Unblock(Unblock::EndBlockingReaders) => f.write_str("end the sessions that block replay"),
            Self::NoteFinalPosition => f.write_str("note the final position"),
            Self::TerminateWalSenders(pids) => {
                f.write_str("end WAL senders of unknown standbys")?;
                pids.iter().try_for_each(|pid| write!(f, " {pid}"))
            }
            Self::LockOverwrite { .. } => f.write_str("lock"),
            Self::UnlockOverwrite { .. } => f.write_str("unlock"),
            Self::Begin(task) => write!(f, "begin {task}"),
            Self::Cancel => f.write_str("cancel job"),
            Self::CheckReinit(id) => write!(f, "check approval of request {id}"),
            Self::Answer(id, reply) => write!(f, "answer request {id}: {reply}"),
            Self::Exit { code } => write!(f, "exit {code}"),
        }
    }
}

/// One change to the local replication slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotChange {
    /// Create a physical slot that reserves WAL at once.
    Create(String),
    /// Create a logical slot on a primary; from Postgres 17 on with `failover`.
    CreateLogical {
        /// Slot name.
        name: String,
        /// Database of the slot.
        database: String,
        /// Output plugin.
        plugin: String,
    },
    /// Advance a physical slot to this position.
    Advance(String, Lsn),
    /// Advance a logical slot to this position. Postgres must decode all WAL up to there.
    AdvanceLogical {
        /// Slot name.
        name: String,
        /// Database of the slot.
        database: String,
        /// The new position.
        to: Lsn,
    },
    /// Drop the slot.
    Drop(String, SlotDropReason),
    /// Drop a slot whose WAL is filling the disk, even if it is in use, and remove that WAL.
    GiveUp(String),
}

/// Why a slot is dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotDropReason {
    /// Neither a member nor the settings need it.
    Unknown,
    /// It is a copy, and the leader's slot was dropped or invalidated.
    OriginalGone,
    /// It is a copy that stays far behind the leader's slot.
    Behind,
    /// WAL that it needs was removed.
    Lost,
    /// Its type, database or plugin differs from the settings.
    Different,
    /// It is no longer used and holds back vacuum (`xmin`).
    Stale,
    /// It does not reserve any WAL.
    Empty,
    /// Postgres cannot synchronize the leader's slot of the same name while this one exists.
    Blocks,
}

impl fmt::Display for SlotDropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "it belongs to no member and is not in the cluster's settings",
            Self::OriginalGone => "it is a copy of a slot that the leader no longer has",
            Self::Behind => {
                "it does not follow the leader's slot and is filling the disk, so it is copied again"
            }
            Self::Lost => "WAL that it needs is gone",
            Self::Different => "it is not of the type, database or plugin that the cluster's settings say",
            Self::Stale => "it is not used here, and it holds back vacuum",
            Self::Empty => "it keeps no WAL",
            Self::Blocks => {
                "it conflicts with the leader's slot of that name, which Postgres synchronizes itself"
            }
        })
    }
}

impl fmt::Display for SlotChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(name) | Self::CreateLogical { name, .. } => write!(f, "+{name}"),
            Self::Advance(name, to) | Self::AdvanceLogical { name, to, .. } => write!(f, "{name}→{to}"),
            Self::GiveUp(name) => write!(f, "give up {name}"),
            Self::Drop(name, _) => write!(f, "-{name}"),
        }
    }
}

/// How to end what blocks the local server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unblock {
    /// Turn the present shutdown into a fast one.
    FastShutdown,
    /// Terminate the WAL receiver of a former upstream.
    EndFormerReceiver,
    /// Skip a `restore_command` that hangs, until a decision lacks this step.
    SkipHungArchive,
    /// Terminate the sessions that replay waits for.
    EndBlockingReaders,
}
