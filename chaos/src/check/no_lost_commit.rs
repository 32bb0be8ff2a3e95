//! Invariant (S1): with synchronous replication every acknowledged row exists, and no row exists that no
//! client wrote.
//! Only a standby that has flushed the commit may lead next. A cancelled wait gives a warning, so
//! the row's fate is unknown. Rows written to a server that was promoted by hand may be lost.

use std::collections::BTreeSet;

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name};
use crate::workload::history::{AttemptOutcome, Insert};

/// The invariant, in words.
pub const INVARIANT: &str = "every acknowledged row is there";

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    if !history.schedule.commits.are_kept() {
        return CheckVerdict::not_checked(
            INVARIANT,
            "commits wait for no standby in this run: see the bound of the loss",
        );
    }
    if history.end.leader.is_none() {
        return CheckVerdict::not_checked(
            INVARIANT,
            "there is no leader at the end: there are no rows to look at",
        );
    }
    let complaints = lost(history).into_iter().map(describe).chain(phantoms(history)).collect();
    let is_there =
        |insert: &&Insert| insert.outcome == AttemptOutcome::Ok && history.end.present.contains(&insert.id);
    let acked = history.journal.inserts.iter().filter(is_there).count();
    let unknown =
        history.journal.inserts.iter().filter(|insert| insert.outcome == AttemptOutcome::Unknown).count();
    CheckVerdict::of(
        INVARIANT,
        complaints,
        format!("{acked} acknowledged rows are there; {unknown} had no confirmation"),
    )
}

/// Acknowledged rows that are missing at the end.
#[must_use]
pub fn lost(history: &RunHistory) -> Vec<&Insert> {
    let missing = |insert: &&Insert| {
        insert.outcome == AttemptOutcome::Ok
            && !history.end.present.contains(&insert.id)
            && !history.journal.may_be_discarded(insert)
            && !history.is_by_hand(insert.node, insert.when.from)
    };
    history.journal.inserts.iter().filter(missing).collect()
}

fn describe(insert: &Insert) -> String {
    let node = insert.node.map_or_else(|| "an unknown node".to_owned(), name);
    format!("row {} was acknowledged by {node} at {} and is missing", insert.id, at(insert.when.to))
}

/// Rows that exist although no client wrote them, their insert was refused, or an operator has discarded them.
pub(super) fn phantoms(history: &RunHistory) -> Vec<String> {
    let possible: BTreeSet<i64> = history
        .journal
        .inserts
        .iter()
        .filter(|insert| insert.outcome != AttemptOutcome::Failed)
        .map(|insert| insert.id)
        .collect();
    let present = &history.end.present;
    let is_discarded = |row: &&Insert| history.journal.discarded.iter().any(|rows| rows.includes(row));
    let back = history.journal.inserts.iter().filter(is_discarded).filter(|row| present.contains(&row.id));
    let back =
        back.map(|row| format!("row {} is there, although a restore or an undo has discarded it", row.id));
    present
        .difference(&possible)
        .map(|id| format!("row {id} is there, and was never written"))
        .chain(back)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};
    use crate::workload::history::{DiscardedRows, Span};

    #[test]
    fn a_restore_discards_the_rows_after_its_target_and_no_others() {
        let finding = |missing: std::ops::RangeInclusive<i64>| {
            let mut history = bad_history::valid_history();
            let after = Span { from: 2_000_000, to: 3_000_000 };
            history.journal.discarded.push(DiscardedRows { timelines: 1..=1, after });
            history.end.present.retain(|id| !missing.contains(id));
            judge(&history).finding
        };
        assert_eq!(finding(25..=40), CheckOutcome::Kept);
        for wrong in [19..=40, 25..=41, 35..=40] {
            assert_eq!(finding(wrong.clone()), CheckOutcome::Broken, "{wrong:?}");
        }
    }

    #[test]
    fn a_lost_row_and_a_phantom_are_found() {
        let honest = bad_history::valid_history();
        assert_eq!(judge(&honest).finding, CheckOutcome::Kept, "{:?}", judge(&honest));
        let mut lossy = bad_history::valid_history();
        lossy.end.present.remove(&7);
        let verdict = judge(&lossy);
        assert_eq!(verdict.finding, CheckOutcome::Broken);
        assert!(verdict.words[0].contains("row 7"), "{verdict:?}");
        let mut haunted = bad_history::valid_history();
        haunted.end.present.insert(4_711);
        assert_eq!(judge(&haunted).finding, CheckOutcome::Broken);
    }

    #[test]
    fn a_row_with_an_unknown_result_may_be_missing() {
        let mut history = bad_history::valid_history();
        history.journal.inserts[5].outcome = AttemptOutcome::Unknown;
        let id = history.journal.inserts[5].id;
        history.end.present.remove(&id);
        assert_eq!(judge(&history).finding, CheckOutcome::Kept);
    }
}
