//! The invariants: conditions that every run must meet. Each has its own file with the reason and a test
//! that breaks it.
//! An invariant reads only the recorded history, so old reports can be judged again.

use serde::{Deserialize, Serialize};

use crate::check::history::RunHistory;

pub mod bank;
pub mod daemon_growth;
pub mod data_dir_kept;
pub mod failover_has_cause;
pub mod fault_worked;
pub mod history;
pub mod isolation;
pub mod max_loss;
pub mod monotonic_reads;
pub mod no_false_damage;
pub mod no_lost_commit;
pub mod no_panic;
pub mod one_history;
pub mod recovery_time;
pub mod register;
pub mod rounds;
pub mod shown_state;
pub mod single_writer;

#[cfg(test)]
pub(crate) mod bad_history;

/// The result of an invariant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckOutcome {
    /// The run kept the invariant.
    Kept,
    /// The run broke the invariant.
    Broken,
    /// The invariant does not apply to this run, or there is no data to judge.
    Silent,
}

/// The verdict of an invariant on one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckVerdict {
    /// The invariant, in words.
    pub invariant: String,
    /// The result.
    pub finding: CheckOutcome,
    /// The details, one sentence each.
    pub words: Vec<String>,
}

impl CheckVerdict {
    fn kept(invariant: &str, words: impl Into<String>) -> Self {
        Self { invariant: invariant.to_owned(), finding: CheckOutcome::Kept, words: vec![words.into()] }
    }

    fn not_checked(invariant: &str, why: impl Into<String>) -> Self {
        Self { invariant: invariant.to_owned(), finding: CheckOutcome::Silent, words: vec![why.into()] }
    }

    /// Broken if there are complaints. Otherwise kept, with the text `kept`.
    fn of(invariant: &str, complaints: Vec<String>, kept: impl Into<String>) -> Self {
        if complaints.is_empty() {
            return Self::kept(invariant, kept);
        }
        let more = complaints.len().saturating_sub(SHOWN);
        let mut words: Vec<String> = complaints.into_iter().take(SHOWN).collect();
        if more > 0 {
            words.push(format!("and {more} more"));
        }
        Self { invariant: invariant.to_owned(), finding: CheckOutcome::Broken, words }
    }
}

/// Maximum number of complaints that are shown for one invariant.
const SHOWN: usize = 8;

/// Judges a run by every invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> Vec<CheckVerdict> {
    let mut verdicts = vec![
        fault_worked::judge(history),
        no_lost_commit::judge(history),
        max_loss::judge(history),
        single_writer::judge(history),
        one_history::judge(history),
        data_dir_kept::judge(history),
        failover_has_cause::judge(history),
        recovery_time::judge(history),
        bank::judge(history),
        register::judge(history),
        isolation::judge(history),
        monotonic_reads::judge(history),
        no_panic::judge(history),
        no_false_damage::judge(history),
        daemon_growth::judge(history),
    ];
    verdicts.extend(rounds::judge(history));
    verdicts
}

/// Formats microseconds as seconds with three decimals.
fn at(micros: u64) -> String {
    format!("{:.3} s", crate::check::history::seconds(micros))
}

/// The name of a node.
fn name(node: u8) -> String {
    format!("n{}", node + 1)
}
