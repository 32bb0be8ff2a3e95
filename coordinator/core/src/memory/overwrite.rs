//! What a node remembers of its copy of the data, and of the lock for overwriting one.

use matriarch_dcs::Moment;
use serde::{Deserialize, Serialize};

/// What this node remembers of its copy of the data, and of the lock for overwriting one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OverwriteMemory {
    /// True if the local data have been consistent since they were last replaced.
    pub is_whole: bool,
    /// True if other members may count on them. The member record shows this.
    pub is_usable: bool,
    /// How many repairs have failed since they were whole.
    pub failures: u32,
    /// Since when this node has held the lock without a running repair.
    pub idle_since: Option<Moment>,
    /// Since when the holder of the lock has had no member record.
    pub holder_absent_since: Option<Moment>,
}

impl OverwriteMemory {
    /// Returns the part that survives a daemon restart.
    #[must_use]
    pub fn persistent(&self) -> Self {
        Self { is_whole: self.is_whole, ..Self::default() }
    }
}
