//! Invariant: the sum of all accounts stays the same and no balance is negative, on every node and at any
//! time. Each transfer is one transaction, so every snapshot on a primary or replica shows the same
//! sum. A partly applied transaction or mixed histories would change it.

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name};
use crate::workload::bank::{ACCOUNTS, EACH};

const INVARIANT: &str = "the bank's money stays the same";

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let total = i64::try_from(ACCOUNTS * EACH).unwrap_or_default();
    let looks = &history.journal.balances;
    let wrong = looks.iter().filter(|look| look.sum != total || look.least < 0);
    let mut complaints: Vec<String> = wrong
        .map(|look| {
            format!(
                "{} counted {} at {} (the poorest has {}); it must be {total}",
                name(look.node),
                look.sum,
                at(look.at),
                look.least
            )
        })
        .collect();
    if let Some(money) = history.end.money.filter(|money| *money != total) {
        complaints.push(format!("in the end there is {money}; it must be {total}"));
    }
    let [ok, failed, unknown] = history.journal.transfers;
    let words = format!("{} looks; transfers: {ok} done, {failed} refused, {unknown} unknown", looks.len());
    CheckVerdict::of(INVARIANT, complaints, words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};
    use crate::workload::history::Balance;

    #[test]
    fn money_from_nowhere_and_debts_are_found() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        history.journal.balances.push(Balance { node: 1, at: 5, sum: 810, least: 3 });
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        let mut history = bad_history::valid_history();
        history.journal.balances.push(Balance { node: 1, at: 5, sum: 800, least: -1 });
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        let mut history = bad_history::valid_history();
        history.end.money = Some(790);
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
