//! Invariant: no member finds damage. No fault of a run changes a file that was synced.

use crate::check::CheckVerdict;
use crate::check::history::RunHistory;

/// Words in the causes of the alarms.
const ALARMS: [&str; 2] = ["its files differ", "damaged page"];

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let is_alarm = |line: &&str| line.contains("is unfit") && ALARMS.iter().any(|alarm| line.contains(alarm));
    let alarms = (history.logs.iter())
        .flat_map(|(file, text)| text.lines().filter(is_alarm).map(move |line| format!("{file}: {line}")));
    CheckVerdict::of("no member finds damage", alarms.collect(), format!("{} logs", history.logs.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};

    #[test]
    fn an_alarm_in_a_log_is_found() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept);
        history
            .logs
            .insert("n1.log".into(), "this member is unfit, because its files differ from those".into());
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
