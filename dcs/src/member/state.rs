//! The states and roles of a member, in Patroni's words.

use std::fmt;

use crate::Keyword;

/// The state of a member's PostgreSQL server, in Patroni's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PostgresState {
    /// initdb is running.
    Initializing,
    /// initdb failed.
    InitdbFailed,
    /// A custom bootstrap script is running.
    CustomBootstrap,
    /// The custom bootstrap script failed.
    CustomBootstrapFailed,
    /// The data directory is being copied from another server.
    CreatingReplica,
    /// PostgreSQL answers queries.
    Running,
    /// PostgreSQL was started, but does not answer yet.
    Starting,
    /// PostgreSQL is starting after a custom bootstrap.
    BootstrapStarting,
    /// The last start failed.
    StartFailed,
    /// PostgreSQL is restarting.
    Restarting,
    /// The last restart failed.
    RestartFailed,
    /// PostgreSQL is stopping.
    Stopping,
    /// PostgreSQL was stopped on purpose.
    Stopped,
    /// The last stop failed.
    StopFailed,
    /// PostgreSQL ended unexpectedly.
    Crashed,
    /// PostgreSQL runs but no longer answers, or it was not checked yet.
    Unknown,
}

impl PostgresState {
    /// Returns Patroni's text.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Initializing => "initializing new cluster",
            Self::InitdbFailed => "initdb failed",
            Self::CustomBootstrap => "running custom bootstrap script",
            Self::CustomBootstrapFailed => "custom bootstrap failed",
            Self::CreatingReplica => "creating replica",
            Self::Running => "running",
            Self::Starting => "starting",
            Self::BootstrapStarting => "starting after custom bootstrap",
            Self::StartFailed => "start failed",
            Self::Restarting => "restarting",
            Self::RestartFailed => "restart failed",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::StopFailed => "stop failed",
            Self::Crashed => "crashed",
            Self::Unknown => "unknown",
        }
    }

    /// Returns Patroni's number in `patroni_postgres_state`.
    #[must_use]
    pub fn number(self) -> i32 {
        match self {
            Self::Initializing => 0,
            Self::InitdbFailed => 1,
            Self::CustomBootstrap => 2,
            Self::CustomBootstrapFailed => 3,
            Self::CreatingReplica => 4,
            Self::Running => 5,
            Self::Starting => 6,
            Self::BootstrapStarting => 7,
            Self::StartFailed => 8,
            Self::Restarting => 9,
            Self::RestartFailed => 10,
            Self::Stopping => 11,
            Self::Stopped => 12,
            Self::StopFailed => 13,
            Self::Crashed => 14,
            Self::Unknown => -1,
        }
    }
}

impl fmt::Display for PostgresState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// The role of a member's PostgreSQL server, in Patroni's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PostgresRole {
    /// Accepts writes.
    Primary,
    /// Was asked to promote, but has not finished recovery.
    Promoted,
    /// Replicates from a primary of this cluster.
    Replica,
    /// The leader of a standby cluster.
    StandbyLeader,
    /// The old primary, which is stopping or stopped.
    Demoted,
    /// Has no data directory yet.
    Uninitialized,
}

impl PostgresRole {
    /// Returns Patroni's text.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Promoted => "promoted",
            Self::Replica => "replica",
            Self::StandbyLeader => "standby_leader",
            Self::Demoted => "demoted",
            Self::Uninitialized => "uninitialized",
        }
    }
}

impl fmt::Display for PostgresRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// How a standby gets its WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicationState {
    /// From its WAL receiver.
    Streaming,
    /// From `restore_command`.
    ArchiveRecovery,
}

impl ReplicationState {
    /// Returns Patroni's text.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Streaming => "streaming",
            Self::ArchiveRecovery => "in archive recovery",
        }
    }
}

/// The role of a member in its cluster, as `matriarchctl list` shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// Holds the leader key.
    Leader,
    /// Holds the leader key of a standby cluster.
    StandbyLeader,
    /// Is in the sync record, with `synchronous_mode: on`.
    SyncStandby,
    /// Is in the sync record, with `synchronous_mode: quorum`.
    QuorumStandby,
    /// Any other member.
    Replica,
}

impl MemberRole {
    /// Returns Patroni's text.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::StandbyLeader => "standby_leader",
            Self::SyncStandby => "sync_standby",
            Self::QuorumStandby => "quorum_standby",
            Self::Replica => "replica",
        }
    }
}

impl Keyword for PostgresState {
    fn parse(text: &str) -> Option<Self> {
        let all = [
            Self::Initializing,
            Self::InitdbFailed,
            Self::CustomBootstrap,
            Self::CustomBootstrapFailed,
            Self::CreatingReplica,
            Self::Running,
            Self::Starting,
            Self::BootstrapStarting,
            Self::StartFailed,
            Self::Restarting,
            Self::RestartFailed,
            Self::Stopping,
            Self::Stopped,
            Self::StopFailed,
            Self::Crashed,
            Self::Unknown,
        ];
        all.into_iter().find(|known| known.text() == text)
    }

    fn keyword(self) -> &'static str {
        self.text()
    }
}

impl Keyword for PostgresRole {
    fn parse(text: &str) -> Option<Self> {
        // Patroni wrote this before version 4.
        if text == "master" {
            return Some(Self::Primary);
        }
        let all = [
            Self::Primary,
            Self::Promoted,
            Self::Replica,
            Self::StandbyLeader,
            Self::Demoted,
            Self::Uninitialized,
        ];
        all.into_iter().find(|known| known.text() == text)
    }

    fn keyword(self) -> &'static str {
        self.text()
    }
}

impl Keyword for ReplicationState {
    fn parse(text: &str) -> Option<Self> {
        let all = [Self::Streaming, Self::ArchiveRecovery];
        all.into_iter().find(|known| known.text() == text)
    }

    fn keyword(self) -> &'static str {
        self.text()
    }
}

impl Keyword for MemberRole {
    fn parse(text: &str) -> Option<Self> {
        let all = [Self::Leader, Self::StandbyLeader, Self::SyncStandby, Self::QuorumStandby, Self::Replica];
        all.into_iter().find(|known| known.text() == text)
    }

    fn keyword(self) -> &'static str {
        self.text()
    }
}

/// The state that `matriarchctl list` shows: how a standby gets its WAL, or else the state of its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListedState {
    /// A standby that gets WAL.
    Replication(ReplicationState),
    /// Any other member.
    Postgres(PostgresState),
}

impl Keyword for ListedState {
    fn parse(text: &str) -> Option<Self> {
        ReplicationState::parse(text)
            .map(Self::Replication)
            .or_else(|| PostgresState::parse(text).map(Self::Postgres))
    }

    fn keyword(self) -> &'static str {
        match self {
            Self::Replication(state) => state.text(),
            Self::Postgres(state) => state.text(),
        }
    }
}
