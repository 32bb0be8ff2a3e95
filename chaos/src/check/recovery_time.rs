//! Invariant (L1, L3): after the last fault the cluster becomes healthy within the time limit and without
//! an operator.
//! Healthy means: one leader, every other member streams from it on its timeline, and writes are
//! acknowledged.

use crate::check::history::RunHistory;
use crate::check::{CheckOutcome, CheckVerdict};

const INVARIANT: &str = "well again in time, by itself";

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let limit = history.schedule.converge_ms;
    match history.end.converged_ms {
        Some(took) if took <= limit => CheckVerdict::kept(INVARIANT, format!("after {:.1} s", seconds(took))),
        Some(took) => {
            late(format!("only after {:.1} s, the limit is {:.0} s", seconds(took), seconds(limit)))
        }
        None => {
            let why = history.end.complaint.as_deref().unwrap_or("the cause is unknown");
            let first = why.lines().next().unwrap_or_default();
            late(format!("not within {:.0} s: {first}", seconds(limit)))
        }
    }
}

fn late(words: String) -> CheckVerdict {
    CheckVerdict { invariant: INVARIANT.to_owned(), finding: CheckOutcome::Broken, words: vec![words] }
}

fn seconds(millis: u64) -> f64 {
    crate::check::history::seconds(millis * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::bad_history;

    #[test]
    fn a_late_or_missing_recovery_is_found() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept);
        history.end.converged_ms = Some(history.schedule.converge_ms + 1);
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        history.end.converged_ms = None;
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
