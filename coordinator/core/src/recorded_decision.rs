//! One decision as the flight recorder stores it: the observation, the memory and the result. It
//! can be replayed later.

use serde::{Deserialize, Serialize};

use crate::decide::decide;
use crate::decision::Decision;
use crate::memory::Memory;
use crate::observation::Observation;

/// A recorded decision. It contains no password, because the cluster configuration document is not
/// serialized.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecordedDecision {
    /// The observation.
    pub observation: Observation,
    /// The memory before the decision.
    pub memory: Memory,
    /// The result.
    pub decision: Decision,
}

impl RecordedDecision {
    /// Decides again with the current code, from the recorded observation and memory.
    #[must_use]
    pub fn decide_again(&self) -> Decision {
        decide(&self.observation, self.memory.clone())
    }
}
