//! The ways in which a node comes to want the leader lease.

use matriarch_dcs::ClusterView;

use crate::election::other_primary::immediate_request;
use crate::observation::Observation;
use crate::sync::candidate;

/// Why this node wants the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidacy {
    /// A standby finds the lease free.
    Standby,
    /// A switchover names this standby.
    SwitchoverTarget,
    /// A manual failover names this standby.
    NamedStandby,
    /// A synchronous standby replaces a silent leader before its lease ends.
    ReplacesSilentLeader,
    /// A running primary has lost the leader key.
    RunningPrimary,
    /// A running primary finds the lease free in a pause.
    PausedPrimary,
    /// An operator names a running primary in a pause.
    NamedPrimary,
    /// An operator restarts a stopped primary in a pause.
    StoppedPrimary,
    /// The data directory is a restored backup that has not recovered yet.
    RestoredBackup,
    /// An operator names a node with a restored backup.
    NamedBackup,
    /// This node has just created the cluster.
    NewCluster,
}

impl Candidacy {
    /// Every candidacy, and its description for the book.
    pub const ALL: [(Self, &str); 11] = [
        (Self::Standby, "A standby finds the lease free."),
        (Self::SwitchoverTarget, "A switchover names this standby."),
        (Self::NamedStandby, "A manual failover names this standby."),
        (Self::ReplacesSilentLeader, "A synchronous standby replaces a silent leader before its lease ends."),
        (Self::RunningPrimary, "A running primary has lost the leader key."),
        (Self::PausedPrimary, "A running primary finds the lease free in a pause."),
        (Self::NamedPrimary, "An operator names a running primary in a pause."),
        (Self::StoppedPrimary, "An operator restarts a stopped primary in a pause."),
        (Self::RestoredBackup, "The data directory is a restored backup that has not recovered yet."),
        (Self::NamedBackup, "An operator names a node with a restored backup."),
        (Self::NewCluster, "This node has just created the cluster."),
    ];

    /// Returns the candidacy of a standby for a free lease.
    pub(crate) fn of_standby(seen: &Observation, view: &ClusterView) -> Self {
        match is_named(seen, view) {
            true if candidate::loss_accepted(view, seen.me.name.as_str()) => Self::NamedStandby,
            true => Self::SwitchoverTarget,
            false => Self::Standby,
        }
    }

    /// Returns the candidacy of a running primary for a free lease.
    pub(crate) fn of_primary(seen: &Observation, view: &ClusterView) -> Self {
        match seen.settings.pause {
            true if is_named(seen, view) => Self::NamedPrimary,
            true => Self::PausedPrimary,
            false => Self::RunningPrimary,
        }
    }

    /// Returns the candidacy of a restored backup for a free lease.
    pub(crate) fn of_backup(seen: &Observation, view: &ClusterView) -> Self {
        if is_named(seen, view) { Self::NamedBackup } else { Self::RestoredBackup }
    }

    /// True if the server is a standby, which is promoted under the lease.
    pub(crate) fn is_standby(self) -> bool {
        matches!(
            self,
            Self::Standby | Self::SwitchoverTarget | Self::NamedStandby | Self::ReplacesSilentLeader
        )
    }

    /// True if the server is a primary, or was one when it stopped.
    pub(crate) fn is_primary(self) -> bool {
        matches!(self, Self::RunningPrimary | Self::PausedPrimary | Self::NamedPrimary | Self::StoppedPrimary)
    }
}

/// True if a switchover or failover that is due names this node.
fn is_named(seen: &Observation, view: &ClusterView) -> bool {
    immediate_request(seen, view).and_then(|request| request.candidate.as_deref())
        == Some(seen.me.name.as_str())
}
