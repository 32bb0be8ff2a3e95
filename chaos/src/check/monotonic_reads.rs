//! Invariant (S6): in strict mode a row that was read on a primary is never lost. In every mode the position of a
//! standby never goes back within one connection.
//! A primary shows a row only after it was confirmed. A standby shows it before, so another one may lead without it.
//! A position goes back only if the server was rewound while clients were connected.

use std::collections::BTreeMap;

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name};

const INVARIANT: &str = "what was read does not vanish";

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let looks = &history.journal.looks;
    let mut complaints = Vec::new();
    let mut newest: BTreeMap<(u8, u32), u64> = BTreeMap::new();
    for look in looks {
        let before = newest.entry((look.node, look.session)).or_default();
        if look.recovery && look.lsn < *before {
            complaints.push(format!(
                "{} went back from {:X} to {:X} at {} under one connection",
                name(look.node),
                before,
                look.lsn,
                at(look.at)
            ));
        }
        *before = look.lsn.max(*before);
    }
    let is_strict = history.schedule.is_strict() && history.end.leader.is_some();
    if is_strict {
        let mut told = std::collections::BTreeSet::new();
        for look in looks.iter().filter(|look| !look.recovery) {
            let gone = look.seen.iter().filter(|id| !history.end.present.contains(id));
            for id in gone.filter(|id| told.insert(**id)) {
                complaints.push(format!(
                    "row {id} was read on {} at {}, and is not there",
                    name(look.node),
                    at(look.at)
                ));
            }
        }
    }
    let rows = if is_strict {
        "all rows read on a primary are there"
    } else {
        "rows are judged in strict mode only"
    };
    CheckVerdict::of(
        INVARIANT,
        complaints,
        format!("{} looks on {} connections; {rows}", looks.len(), newest.len()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};
    use crate::scenarios::schedule::CommitMode;
    use crate::workload::history::RowsRead;

    #[test]
    fn a_row_that_vanishes_and_a_step_back_are_found() {
        let mut history = bad_history::valid_history();
        history.schedule.commits = CommitMode::Strict;
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        let look =
            RowsRead { node: 1, session: 1, at: 9, seen: vec![31_337], recovery: true, lsn: 1_000_000 };
        history.journal.looks.push(look.clone());
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "an unconfirmed row on a standby");
        history.journal.looks.push(RowsRead { node: 0, recovery: false, ..look.clone() });
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        let mut history = bad_history::valid_history();
        history.journal.looks.push(look.clone());
        history.journal.looks.push(RowsRead { lsn: 999_999, at: 10, ..look });
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
