//! The invariants of each round of a random run. A later round could hide what an earlier one has broken.

use crate::check::history::{RoundRecord, RunHistory};
use crate::check::{CheckVerdict, shown_state};
use crate::scenarios::random::Round;

/// Returns what a round has broken.
type RoundCheck = fn(&Round, &RoundRecord) -> Vec<String>;

/// An invariant in words, its check, and which rounds put it to the test.
type RoundInvariant = (&'static str, RoundCheck, fn(&Round, &RoundRecord) -> bool);

const INVARIANTS: [RoundInvariant; 5] = [
    ("no round loses a row", lost_rows, |_, record| record.state.is_some()),
    (
        "a majority with the rows has a leader",
        |_, record| Vec::from_iter(record.no_leader.clone()),
        |round, _| round.is_lasting,
    ),
    ("whole after each round", |_, record| Vec::from_iter(record.not_whole.clone()), |_, _| true),
    ("commands do what they say", wrong_command, |_, record| record.command.is_some()),
    ("list and why show what happened", wrong_output, |_, record| record.state.is_some()),
];

fn lost_rows(_: &Round, record: &RoundRecord) -> Vec<String> {
    let count = record.lost.len();
    Vec::from_iter(
        record.lost.first().map(|id| format!("{count} acknowledged rows are missing, from {id} on")),
    )
}

fn wrong_command(round: &Round, record: &RoundRecord) -> Vec<String> {
    let failed = record.command.iter().filter(|typed| match typed.code {
        Some(0) => false,
        // An upgrade may refuse the versions of Postgres and pgBackRest that this machine has.
        Some(1) => round.faults.is_empty() && !typed.words.ends_with("Nothing was changed"),
        // The result is unknown.
        Some(3) => round.faults.is_empty(),
        None => round.faults.is_empty() && round.ctrl_c_ms.is_none(),
        Some(_) => true,
    });
    failed.map(|typed| format!("{}: {typed}", typed.line)).chain(record.command_error.clone()).collect()
}

fn wrong_output(_: &Round, record: &RoundRecord) -> Vec<String> {
    let hidden =
        record.hidden_operation.iter().map(|open| format!("after Ctrl-C, list does not show: {open}"));
    hidden
        .chain(record.state.iter().flat_map(|(actual, shown)| shown_state::differences(actual, shown)))
        .collect()
}

/// All that one round has broken.
#[must_use]
pub fn complaints(history: &RunHistory, record: &RoundRecord) -> Vec<String> {
    let round = history.round_at(record.to).into_iter();
    round.flat_map(|round| INVARIANTS.iter().flat_map(|(_, check, _)| check(round, record))).collect()
}

/// Judges a run by these invariants, if it has rounds.
#[must_use]
pub fn judge(history: &RunHistory) -> Vec<CheckVerdict> {
    let verdict = |(invariant, check, tests): &RoundInvariant| {
        let complaints = history.played().flat_map(|(round, record)| {
            check(round, record).into_iter().map(|words| format!("round {}: {words}", record.number))
        });
        let count = history.played().filter(|(round, record)| tests(round, record)).count();
        CheckVerdict::of(invariant, complaints.collect(), format!("{count} rounds"))
    };
    INVARIANTS.iter().filter(|_| !history.rounds.is_empty()).map(verdict).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history::CommandRecord;
    use crate::check::{CheckOutcome, bad_history};

    #[test]
    fn each_flaw_of_a_round_breaks_its_invariant() {
        let broken = |damage: fn(&mut RoundRecord)| {
            let mut history = bad_history::with_a_quiet_round();
            damage(&mut history.rounds[0]);
            judge(&history).iter().position(|verdict| verdict.finding == CheckOutcome::Broken)
        };
        assert_eq!(broken(|_| ()), None);
        assert_eq!(broken(|round| round.lost = vec![7]), Some(0));
        assert_eq!(broken(|round| round.no_leader = Some("in vain".into())), Some(1));
        assert_eq!(broken(|round| round.not_whole = Some("n2 does not stream".into())), Some(2));
        assert_eq!(broken(|round| round.command_error = Some("n2 is as before".into())), Some(3));
        assert_eq!(
            broken(|round| round.command = Some(CommandRecord { code: Some(1), ..CommandRecord::default() })),
            Some(3)
        );
        assert_eq!(broken(|round| round.hidden_operation = Some("restore".into())), Some(4));
        assert_eq!(broken(|round| round.state = Some(Default::default())), Some(4));
    }
}
