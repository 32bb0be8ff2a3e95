//! Invariant: no daemon panics. The harness starts it again, as systemd would, so no other invariant may notice.

use crate::check::CheckVerdict;
use crate::check::history::RunHistory;

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let panics = history.logs.iter().flat_map(|(file, text)| {
        text.lines().filter(|line| line.contains("panicked at")).map(move |line| format!("{file}: {line}"))
    });
    CheckVerdict::of("no daemon panics", panics.collect(), format!("{} logs", history.logs.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};

    #[test]
    fn a_panic_in_a_log_is_found() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept);
        history.logs.insert("n1.log".into(), "thread 'main' panicked at src/main.rs:1:1:".into());
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
