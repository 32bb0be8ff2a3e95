//! Runs many simulations in parallel threads and adds up their results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::{random_script, run};

/// Results of many simulations.
#[derive(Debug, Default)]
pub struct SimTotals {
    /// Number of simulations.
    pub lives: u64,
    /// Simulated time under faults and load. Each simulation counts once, also if it runs twice.
    pub lived: Duration,
    /// Number of simulated events.
    pub events: u64,
    /// CPU time of all threads.
    pub worked: Duration,
    /// Seeds that broke rules, with the messages.
    pub failed: BTreeMap<u64, Vec<String>>,
    /// Reasons that decisions gave.
    pub shown: BTreeSet<String>,
    /// For each row of the fault catalogue, the number of simulations that covered it.
    pub marks: BTreeMap<&'static str, u64>,
    /// For some faults and kinds of failover, the number of simulations that had them.
    pub counted: BTreeMap<&'static str, u64>,
    /// Number of acknowledged commits.
    pub commits: u64,
    /// Number of commits acknowledged by an older epoch while a test had broken an assumption.
    pub late: u64,
}

impl SimTotals {
    fn add(&mut self, other: Self) {
        self.lives += other.lives;
        self.lived += other.lived;
        self.events += other.events;
        self.worked += other.worked;
        self.failed.extend(other.failed);
        self.shown.extend(other.shown);
        self.commits += other.commits;
        self.late += other.late;
        for (row, times) in other.marks {
            *self.marks.entry(row).or_default() += times;
        }
        for (what, times) in other.counted {
            *self.counted.entry(what).or_default() += times;
        }
    }

    /// Returns the simulated hours per minute of one core.
    #[must_use]
    pub fn rate(&self) -> f64 {
        self.lived.as_secs_f64() / 60.0 / self.worked.as_secs_f64().max(0.001)
    }
}

/// Runs `seeds` simulations, starting with the seed `first`. Each covers `minutes` simulated
/// minutes.
#[must_use]
pub fn play(first: u64, seeds: u64, minutes: u64, threads: usize) -> SimTotals {
    let next = AtomicU64::new(first);
    let work = || {
        let mut tally = SimTotals::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds {
                break;
            }
            let verdict = run::run_seed(seed, &random_script::script(seed, minutes));
            tally.lives += 1;
            tally.lived += verdict.lived;
            tally.events += verdict.events;
            tally.shown.extend(verdict.shown);
            tally.commits += verdict.commits.0;
            tally.late += verdict.commits.1;
            for row in verdict.marks {
                *tally.marks.entry(row).or_default() += 1;
            }
            for what in verdict.counted {
                *tally.counted.entry(what).or_default() += 1;
            }
            if !verdict.violations.is_empty() {
                tally.failed.insert(seed, verdict.violations);
            }
        }
        let worked = clock_gettime(ClockId::ThreadCPUTime);
        tally.worked =
            Duration::new(worked.tv_sec.unsigned_abs(), u32::try_from(worked.tv_nsec).unwrap_or(0));
        tally
    };
    let mut all = SimTotals::default();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        for thread in threads {
            match thread.join() {
                Ok(tally) => all.add(tally),
                Err(cause) => std::panic::resume_unwind(cause),
            }
        }
    });
    all
}
