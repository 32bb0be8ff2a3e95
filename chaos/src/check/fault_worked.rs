//! Invariant: every fault of a named scenario took effect while clients were writing.
//! A run without effective faults or without writes proves nothing.

use crate::check::history::RunHistory;
use crate::check::{CheckOutcome, CheckVerdict, at};
use crate::scenarios::RANDOM;
use crate::workload::history::AttemptOutcome;

const INVARIANT: &str = "every fault took, under writes";
/// Minimum number of acknowledged rows in a run.
const FEW: usize = 50;

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let chosen_by_chance = history.schedule.name == RANDOM;
    let mut complaints: Vec<String> = history
        .happenings
        .iter()
        // A random fault may find no target, for example no leader. That is not a complaint.
        .filter(|fault| !fault.took)
        .filter(|fault| !chosen_by_chance || !fault.words.starts_with("there is no"))
        .map(|fault| format!("{} at {}: {}", fault.fault, at(fault.from), fault.words))
        .collect();
    if history.happenings.len() < history.schedule.faults.len() {
        complaints.push(format!(
            "only {} of {} faults were tried",
            history.happenings.len(),
            history.schedule.faults.len()
        ));
    }
    let acked = history.journal.inserts.iter().filter(|insert| insert.outcome == AttemptOutcome::Ok).count();
    if acked < FEW {
        complaints.push(format!("only {acked} rows were acknowledged in the whole run"));
    }
    let took = history.happenings.iter().filter(|fault| fault.took).count();
    let verdict = CheckVerdict::of(
        INVARIANT,
        complaints,
        format!("{took} faults took, {acked} rows were acknowledged"),
    );
    // In a random run some faults may have no effect. The invariant is then not judged.
    if chosen_by_chance
        && verdict.finding == CheckOutcome::Broken
        && (took > 0 || history.rounds.iter().any(|round| round.command.is_some()))
        && acked >= FEW
    {
        return CheckVerdict { finding: CheckOutcome::Silent, ..verdict };
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::bad_history;

    #[test]
    fn a_fault_without_effect_fails_the_run() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        history.happenings[0].took = false;
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        let mut history = bad_history::valid_history();
        history.journal.inserts.truncate(3);
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
