//! Invariant: the acknowledged compare-and-set changes of a row form one chain.
//! Every new value is unique, and a change succeeds only if the row has the expected old value.
//! Two changes from the same value, or a missing one, show that there were two histories.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name};
use crate::workload::history::{AttemptOutcome, CompareAndSet};
use crate::workload::register::ROWS;

const INVARIANT: &str = "compare-and-sets are one chain";

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    if !history.schedule.commits.are_kept() {
        return CheckVerdict::not_checked(
            INVARIANT,
            "commits wait for no standby in this run: a lost change may be made again",
        );
    }
    let changes = &history.journal.changes;
    let is_from_leader = |change: &&CompareAndSet| !history.is_by_hand(change.node, change.when.from);
    let acked =
        || changes.iter().filter(|change| change.outcome == AttemptOutcome::Ok).filter(is_from_leader);
    let mut complaints = Vec::new();
    let mut from: BTreeMap<(u8, i64), &CompareAndSet> = BTreeMap::new();
    for change in acked() {
        if let Some(other) = from.insert((change.row, change.old), change) {
            complaints.push(format!(
                "row {}: both {} (at {}) and {} (at {}) succeeded from {}",
                change.row,
                describe(other),
                at(other.when.to),
                describe(change),
                at(change.when.to),
                change.old
            ));
        }
    }
    for row in (0..ROWS).filter(|_| history.end.leader.is_some()) {
        let Some(last) = history.end.registers.get(&row) else { continue };
        let chain = chain(row, *last, changes);
        let missing = acked().filter(|change| change.row == row && !chain.contains(&change.new));
        complaints.extend(missing.map(|change| {
            format!(
                "row {row}: {} was acknowledged at {} and is not on the way to {last}",
                describe(change),
                at(change.when.to)
            )
        }));
    }
    CheckVerdict::of(INVARIANT, complaints, format!("{} changes, each from the one before", acked().count()))
}

fn describe(change: &CompareAndSet) -> String {
    let node = change.node.map_or_else(|| "an unknown node".to_owned(), name);
    format!("{}→{} on {node}", change.old, change.new)
}

/// All values from the last back to the first, through changes that may have succeeded.
fn chain(row: u8, last: i64, changes: &[CompareAndSet]) -> BTreeSet<i64> {
    let possible =
        changes.iter().filter(|change| change.row == row && change.outcome != AttemptOutcome::Failed);
    let before: BTreeMap<i64, i64> = possible.map(|change| (change.new, change.old)).collect();
    let (mut chain, mut value) = (BTreeSet::from([last]), last);
    while let Some(old) = before.get(&value) {
        if !chain.insert(*old) {
            break;
        }
        value = *old;
    }
    chain
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};

    #[test]
    fn two_successors_and_a_broken_chain_are_found() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        let mut twice = history.journal.changes[1].clone();
        twice.new = 77;
        history.journal.changes.push(twice);
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        let mut history = bad_history::valid_history();
        history.end.registers.insert(0, history.journal.changes[0].new);
        assert_eq!(judge(&history).finding, CheckOutcome::Broken, "the later change is gone");
    }
}
