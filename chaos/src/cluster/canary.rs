//! Which safety the daemons of a test build lack (`coordinator/fencing/src/test_faults.rs`).

use serde::{Deserialize, Serialize};

/// The environment variable that tells a canary build which safety it lacks.
pub const VARIABLE: &str = "MATRIARCH_CANARY";

/// The parameter of Postgres that tells the preloaded library the same.
pub const PARAMETER: &str = "canary.lacks";

/// What the daemons lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Canary {
    /// The fencer does not kill at the deadline.
    Fencer,
    /// Commits wait for no standby, whatever the sync record in the store says.
    Gate,
    /// Data directories are removed without proofs, and no part of them is kept.
    Proofs,
    /// A cancel ends the wait of a commit for its standby.
    Cancel,
    /// A primary answers without its read lease.
    ReadLease,
}

impl Canary {
    /// True if the firewall and remote fencing stay on. For the others they would stand in for the missing safety.
    #[must_use]
    pub fn keeps_fencing(self) -> bool {
        matches!(self, Self::Cancel | Self::ReadLease)
    }
}
