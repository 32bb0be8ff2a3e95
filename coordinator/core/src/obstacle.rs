//! The reasons why a member must not become leader.

use alloc::string::String;
use core::fmt;

use matriarch_config::NodeName;
use matriarch_dcs::{Defect, Lsn, PostgresState, Reported, Timeline, Unfit};
use serde::{Deserialize, Serialize};

/// A reason why a member must not become leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// Its tags forbid it (`nofailover`, or `failover_priority: 0`).
    Nofailover,
    /// A safety setting of the cluster does not work on this node yet.
    UnsafeToLead(String),
    /// It does not answer.
    Unreachable,
    /// The record `failsafe` does not name it.
    OutsideFailsafe,
    /// The store does not answer, so no member can take the lease.
    NoStore,
    /// It was not asked yet.
    NotAsked,
    /// Its server does not run.
    NotRunning(Reported<PostgresState>),
    /// It lacks more than `maximum_lag_on_failover`.
    Lag {
        /// Missing bytes.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// Its timeline is older than the cluster's, and `check_timeline` is on.
    OldTimeline {
        /// Its own.
        own: Timeline,
        /// The cluster's.
        cluster: Timeline,
    },
    /// It still has the data that a restore of the cluster has replaced on this member.
    BeforeRestore(String),
    /// Another member is on a later timeline, so its history is longer.
    LaterTimeline {
        /// Who.
        member: NodeName,
        /// Its timeline.
        timeline: Timeline,
    },
    /// Another member has more WAL.
    Behind {
        /// Who.
        member: NodeName,
        /// How many bytes more.
        bytes: u64,
    },
    /// It was the last primary, and lacks WAL that it has written itself.
    OldCopy {
        /// A member that has that WAL, or may have it.
        member: NodeName,
        /// Missing bytes. 0 if the end of the local WAL was not found.
        bytes: u64,
    },
    /// Another member has the same WAL position and a higher `failover_priority`.
    LowerPriority {
        /// Who.
        member: NodeName,
        /// Its priority.
        theirs: i64,
        /// This node's.
        own: i64,
    },
    /// Another member has the same WAL position and less WAL left to replay, so it can take writes
    /// sooner.
    SlowerReplay {
        /// Who.
        member: NodeName,
        /// How many bytes are left to replay here.
        bytes: u64,
    },
    /// Another member is as good, and is in the site of the last leader or of a switchover.
    OtherSite {
        /// Who.
        member: NodeName,
        /// Its site.
        site: String,
    },
    /// Its settings, such as `max_connections`, are lower than the primary's. Postgres would end at
    /// a promotion.
    LowSettings,
    /// It has confirmed WAL that it cannot replay.
    DamagedWal,
    /// Another member answers as a primary.
    PrimaryAlive(NodeName),
    /// Another member answered as a primary, is silent now, and still sends WAL.
    PrimarySilent(NodeName),
    /// Replication is synchronous, and this member is not a synchronous standby.
    NotSynchronous {
        /// The leader of the synchronous standbys.
        leader: String,
    },
    /// The store was restored from an old backup, and this node was not the last leader.
    OldRecords,
    /// The store lost its data, and this member may have been leader after this node.
    PossibleLeader(NodeName),
    /// Too few synchronous standbys have confirmed that they have no more WAL than this node.
    TooFewVotes {
        /// Number of confirmations.
        votes: u32,
        /// Number of required confirmations.
        quorum: u32,
        /// The members of the `sync` record that have not confirmed it, separated by commas.
        #[serde(default)]
        missing: String,
    },
    /// After a rewind the server has not reached its old WAL position yet.
    CatchingUp(Lsn),
    /// It has no usable data.
    NoData,
    /// Its disk is full.
    DiskFull,
    /// Its disk does not answer.
    DiskHangs,
    /// Its watchdog or its lease firewall is required and does not work.
    Watchdog,
    /// Its last promotion failed lately.
    PromotionFailed(String),
    /// It has a defect, so a fit member is preferred.
    Unfit(Unfit),
    /// It must replay WAL before it can take writes.
    Replaying {
        /// How many bytes.
        bytes: u64,
        /// How long that takes at its measured speed. `None` if that is not known.
        seconds: Option<u64>,
    },
    /// Too few members would vote for it in failsafe mode, for this many seconds.
    NoVotesYet(u64),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nofailover => f.write_str("I am not allowed to promote (nofailover)"),
            Self::UnsafeToLead(why) => write!(f, "this node only follows: {why}"),
            Self::Unreachable => f.write_str("it does not answer"),
            Self::NoStore => f.write_str("the store does not answer, so no member can take the leader lease"),
            Self::NotAsked => f.write_str("it was not asked yet"),
            Self::OutsideFailsafe => f.write_str(
                "the key failsafe does not name it, so a leader without the store may continue without its promise (failsafe_mode); when you are sure that this leader has stopped, turn the mode off and name this member: matriarchctl failover",
            ),
            Self::NotRunning(state) => write!(f, "its Postgres is {state}"),
            Self::Lag { bytes, limit } => {
                write!(f, "it lacks {bytes} bytes of WAL, maximum_lag_on_failover is {limit}")
            }
            Self::BeforeRestore(member) => write!(
                f,
                "it still has the data from before the restore on {member}; if that host is lost for good, name this member with matriarchctl failover, and restore again"
            ),
            Self::OldTimeline { own, cluster } => {
                write!(f, "its timeline {own} is older than the cluster's {cluster} (check_timeline)")
            }
            Self::LaterTimeline { member, timeline } => {
                write!(f, "{member} is on the later timeline {timeline}")
            }
            Self::Behind { member, bytes } => {
                write!(f, "Wal position of {member} is ahead of my wal position ({bytes} bytes)")
            }
            Self::OldCopy { member, bytes: 0 } => write!(
                f,
                "the end of its WAL was not found, so it may be damaged, and {member} may have more; start Postgres there, or name a member and accept the loss (matriarchctl failover)"
            ),
            Self::OldCopy { member, bytes } => write!(
                f,
                "its disk is an old copy, such as a snapshot, or is damaged: it lacks {bytes} bytes of its own WAL, which {member} may have; start Postgres there, or name a member and accept the loss (matriarchctl failover)"
            ),
            Self::LowerPriority { member, theirs, own } => write!(
                f,
                "{member} has equally tolerable WAL position and priority {theirs}, while this node has priority {own}"
            ),
            Self::SlowerReplay { member, bytes } => write!(
                f,
                "{member} has as much WAL and can take writes sooner, while this node must replay {bytes} bytes first"
            ),
            Self::OtherSite { member, site } => {
                write!(f, "the leader should be in the site {site}, and {member} can lead there")
            }
            Self::LowSettings => f.write_str(
                "its settings, such as max_connections, are lower than the primary's, so Postgres would exit on promotion: restart it first (matriarchctl restart)",
            ),
            Self::DamagedWal => f.write_str(
                "its WAL is damaged, and a promotion would lose the commits after the damage; to accept their loss, fail over to it by name (matriarchctl failover)",
            ),
            Self::PrimaryAlive(member) => write!(f, "{member} answers as a primary"),
            Self::PrimarySilent(member) => {
                write!(f, "{member} answered as a primary a moment ago and still sends WAL")
            }
            Self::NotSynchronous { leader } => write!(
                f,
                "it is not a synchronous standby of {leader} and may lack commits; to accept their loss, fail over to it by name (matriarchctl failover)"
            ),
            Self::OldRecords => f.write_str(
                "the store has outdated records (it was restored from a backup), so only the last leader is sure to have every commit: start that member, or name another one and accept the loss (matriarchctl failover)",
            ),
            Self::PossibleLeader(member) => write!(
                f,
                "the store has lost its records, and {member} may have led after this node and have commits that are not here: start {member}, or if it is gone name a member and accept the loss (matriarchctl failover)"
            ),
            Self::TooFewVotes { votes, quorum, missing } => write!(
                f,
                "only {votes} of the synchronous standbys report that they have no newer WAL, and {quorum} must (quorum): waiting for {missing}; if none of them returns, name a member and accept the loss (matriarchctl failover)"
            ),
            Self::CatchingUp(to) => write!(f, "it was repaired and has not passed its old position {to} yet"),
            Self::NoData => f.write_str("it has no usable data directory"),
            Self::DiskFull => f.write_str("its Postgres is out of disk space"),
            Self::DiskHangs => f.write_str("its disk does not answer"),
            Self::Watchdog => f.write_str("its watchdog or lease firewall is required and does not work"),
            Self::PromotionFailed(why) => write!(f, "its last promotion failed: {why}"),
            Self::Unfit(unfit) if unfit.defect == Defect::Collation => write!(
                f,
                "it is unfit: {unfit}; its writes could damage indexes, so it leads only if you name it (matriarchctl reindex --candidate, or matriarchctl failover)"
            ),
            Self::Unfit(unfit) if unfit.defect == Defect::LostData => write!(
                f,
                "it is unfit: {unfit}; its writes could destroy the good copies, so it leads only if you name it (matriarchctl failover)"
            ),
            Self::Unfit(unfit) => write!(f, "it is unfit: {unfit}; it leads only if no fit member can"),
            Self::Replaying { bytes, seconds } => {
                write!(f, "it must replay {bytes} bytes of WAL before it can take writes")?;
                seconds.map_or(Ok(()), |seconds| write!(f, ", which takes about {seconds} s"))?;
                // The alternate form is for a caller that waits already.
f.write_str(if f.alternate() { "" } else { "; wait for that, or use matriarchctl failover" })
            }
            Self::NoVotesYet(seconds) => write!(
                f,
                "newly started daemons do not vote at first (failsafe_mode), so it could not lead for {seconds} s"
            ),
        }
    }
}
