//! Which safety the daemons of a test build lack (`coordinator/fencing/src/test_faults.rs`).

use serde::{Deserialize, Serialize};

/// The environment variable that tells a canary build which safety it lacks.
pub const VARIABLE: &str = "MATRIARCH_CANARY";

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
}
