//! Why a member is useless or harmful although it has all WAL (docs/src/design.md#fitness).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ClusterView, UpgradeAction, UpgradePhase, Writers};

/// What makes a member unfit, from the least to the most harmful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Defect {
    /// Its pages may have changed while the server was down, and the scan has not ended.
    Unverified,
    /// A page is damaged, or a query has met one with a wrong checksum.
    DamagedPage,
    /// The library of an extension in use is missing.
    Library,
    /// New sessions fail for a cause in the host.
    Sessions,
    /// Its files lack what another member has. Writes would destroy that there too.
    LostData,
    /// A collation has another version than the one that built the indexes. Writes would damage them.
    Collation,
}

impl Defect {
    /// True if the member is promoted only when an operator names it, because its writes would do harm.
    #[must_use]
    pub const fn needs_operator(self) -> bool {
        matches!(self, Self::LostData | Self::Collation)
    }

    /// True if a copy of the member would be damaged.
    #[must_use]
    pub const fn is_damage(self) -> bool {
        matches!(self, Self::DamagedPage | Self::LostData)
    }

    /// What the operator can do.
    #[must_use]
    pub const fn way_out(self) -> &'static str {
        match self {
            Self::Unverified => {
                "wait until it has read them all; to serve unverified rows instead, set matriarch.verify_interval to 0"
            }
            Self::DamagedPage => {
                "check its disk; with matriarch.catch_up, the pages are replaced automatically"
            }
            Self::LostData => "check its disk; it is promoted only if a manual failover names it",
            Self::Library => "install the extension on this host",
            Self::Sessions => "correct the cause on this host, and restart Postgres",
            Self::Collation => {
                "install the same library on all hosts, and see the page \"Upgrade the operating system\""
            }
        }
    }
}

/// The worst defect of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfit {
    /// Its kind.
    pub defect: Defect,
    /// One sentence. Members with the same defect have the same one.
    pub cause: String,
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}

/// What a member knows about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Fitness {
    /// Its server has just started, and is being examined.
    Measuring,
    /// No defect is known.
    #[default]
    Fit,
    /// It has a defect.
    Unfit(Unfit),
}

impl Fitness {
    /// Returns the defect, if one is known.
    #[must_use]
    pub const fn unfit(&self) -> Option<&Unfit> {
        match self {
            Self::Unfit(unfit) => Some(unfit),
            Self::Measuring | Self::Fit => None,
        }
    }
}

impl ClusterView {
    /// True while the leader may take no writes, because it must rebuild unique indexes first.
    #[must_use]
    pub fn holds_writes(&self) -> bool {
        self.open_upgrade().is_some_and(|work| match &self.leader {
            Some(leader) => work.holds_writes(&leader.name),
            None => work.writers != Writers::Any,
        })
    }

    /// Judges the defect of a standby: returns it if the member must make way for others. One that the leader shares
    /// does not count, because that would only leave the cluster without standbys. Nor does a collation while `reindex`
    /// switches over to it.
    #[must_use]
    pub fn handicap<'a>(&self, unfit: Option<&'a Unfit>) -> Option<&'a Unfit> {
        let of_leader = self.leader_member().and_then(|leader| leader.unfit.as_ref());
        let changes_collation = self
            .open_upgrade()
            .is_some_and(|work| (work.action, work.phase) == (UpgradeAction::Reindex, UpgradePhase::Start));
        let is_wanted = changes_collation && unfit?.defect == Defect::Collation;
        if unfit == of_leader || is_wanted { None } else { unfit }
    }
}
