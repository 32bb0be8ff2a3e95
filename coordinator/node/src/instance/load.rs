//! Tells a server that is too busy to answer from one that hangs. When a thousand sessions wait for one row, their
//! checks for deadlocks keep every other statement from its locks for a minute.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_postgres::{Postmaster, progress};

/// The shortest time between two samples.
const INTERVAL: Duration = Duration::from_secs(3);
/// A quarter of a core counts as work, because the processes may get no more on a crowded host. A tick is 10 ms.
const BUSY_TICKS_PER_SECOND: u64 = 25;

#[derive(Debug, Default)]
pub(super) struct Load {
    /// The CPU ticks of each child of the postmaster.
    sample: Option<(Moment, BTreeMap<u32, u64>)>,
    /// True if they have worked since the sample before.
    pub is_high: bool,
}

impl Load {
    pub fn measure(&mut self, postmaster: &Postmaster) {
        let now = Moment::now();
        if self.sample.as_ref().is_some_and(|(at, _)| now.since(*at) < INTERVAL) {
            return;
        }
        let ticks: BTreeMap<u32, u64> =
            postmaster.children().into_iter().map(|pid| (pid, progress::cpu_ticks(pid))).collect();
        if let Some((at, before)) = &self.sample {
            let used: u64 = ticks.iter().filter_map(|(pid, now)| now.checked_sub(*before.get(pid)?)).sum();
            self.is_high = used >= BUSY_TICKS_PER_SECOND * now.since(*at).as_secs();
        }
        self.sample = Some((now, ticks));
    }
}
