//! A decision: the steps to run, the reason, and what to remember. The daemon runs the steps in
//! order and stops at the first failure. Then it takes a new observation and decides again.

use alloc::vec::Vec;
use core::time::Duration;

use matriarch_dcs::Moment;
use serde::{Deserialize, Serialize};

use crate::memory::Memory;
use crate::observation::Observation;
use crate::reason::Reason;
use crate::step::Step;

/// The result of one call of `decide`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Decision {
    /// The steps, in this order.
    pub steps: Vec<Step>,
    /// The reason, shown in the log.
    pub because: Reason,
    /// When to decide again, at the latest.
    pub wake: Moment,
    /// The memory for the next decision.
    pub memory: Memory,
}

/// Shortest interval between decisions while nothing changes. Important events wake the node anyway, and
/// idle decisions cost CPU time.
const MIN_IDLE_INTERVAL: Duration = Duration::from_secs(5);

impl Decision {
    /// Runs no steps. Decides again after `loop_wait`, or after 5 s if `loop_wait` is shorter.
    #[must_use]
    pub fn wait(seen: &Observation, memory: Memory, because: Reason) -> Self {
        Self {
            steps: Vec::new(),
            because,
            wake: seen.now + seen.settings.loop_wait.max(MIN_IDLE_INTERVAL),
            memory,
        }
    }

    /// Runs these steps.
    #[must_use]
    pub fn act(
        seen: &Observation,
        memory: Memory,
        because: Reason,
        steps: impl IntoIterator<Item = Step>,
    ) -> Self {
        let mut decision = Self::wait(seen, memory, because);
        decision.steps.extend(steps);
        decision
    }

    /// Returns true if this node cannot join the cluster: the daemon exits with an error, or waits
    /// beside a server of another cluster.
    #[must_use]
    pub fn cannot_join(&self) -> bool {
        matches!(self.because, Reason::WrongCluster { .. })
            || self.steps.iter().any(|step| matches!(step, Step::Exit { code } if *code != 0))
    }

    /// Decides again at this moment, if that is sooner.
    #[must_use]
    pub fn wake_by(mut self, moment: Moment) -> Self {
        self.wake = self.wake.min(moment);
        self
    }
}
