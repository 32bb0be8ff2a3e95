//! Invariant (S4): a data directory that held a cluster is replaced only with a ticket, and the
//! quarantine still has it, unless the audit log records its purge.
//! The observer knows each directory by its inode, which a rename keeps.
//! An operator's `mv` counts as a ticket. A directory that an operator emptied needs none.

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name};
use crate::commands::OperatorCommand;

/// The invariant, in words.
pub const INVARIANT: &str = "no data directory is removed without a ticket";

/// The fault that empties a data directory. After it, nothing is left to retire.
const EMPTIED: &str = "operator remove-data";

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let mut complaints = Vec::new();
    let mut retired = 0;
    for (index, old) in history.directories.iter().enumerate().filter(|(_, old)| old.served) {
        let next = history.directories.iter().skip(index + 1).find(|next| next.node == old.node);
        let Some(next) = next else { continue };
        let emptied = history.happenings.iter().any(|fault| {
            fault.node == Some(old.node) && fault.fault.contains(EMPTIED) && fault.from <= next.from
        });
        // An undo takes the directory out of the quarantine again, and removes its ticket.
        let is_back = history.directories.iter().skip(index + 1).any(|later| {
            (later.node, later.inode) == (old.node, old.inode)
                && history
                    .round_at(later.from)
                    .and_then(|round| round.command)
                    .is_some_and(OperatorCommand::may_discard)
        });
        // An upgrade links the same files into a new directory.
        let is_upgraded = old.major.is_some() && next.major > old.major;
        if is_back || is_upgraded || emptied {
            continue;
        }
        let ticket =
            history.tickets.iter().find(|ticket| (ticket.node, ticket.inode) == (old.node, old.inode));
        match ticket {
            None => complaints.push(format!(
                "the directory of {} was replaced at {}, and no ticket says why",
                name(old.node),
                at(next.from)
            )),
            Some(_) => retired += 1,
        }
    }
    let lost = history.tickets.iter().filter(|ticket| !ticket.is_kept);
    complaints.extend(lost.map(|ticket| {
        format!(
            "{} retired a directory ({}) that is no longer in its quarantine",
            name(ticket.node),
            ticket.why
        )
    }));
    CheckVerdict::of(
        INVARIANT,
        complaints,
        format!("{retired} directories were replaced, each with a ticket"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history::{ObservedDataDir, ObservedTicket};
    use crate::check::{CheckOutcome, bad_history};

    fn ticket(inode: u64) -> ObservedTicket {
        ObservedTicket { node: 1, inode, why: "reinitialize".into(), entry: "old".into(), is_kept: true }
    }

    #[test]
    fn only_an_undo_explains_an_inode_that_comes_back() {
        let mut history = bad_history::with_a_quiet_round();
        let first = history.directories[1].clone();
        history.directories.extend([ObservedDataDir { inode: 99, ..first }, first]);
        history.tickets.push(ticket(99));
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        history.schedule.rounds[0].command = Some(OperatorCommand::RestoreUndo);
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
    }

    #[test]
    fn a_directory_that_goes_without_a_ticket_or_out_of_the_quarantine_is_found() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        history.directories.push(ObservedDataDir {
            node: 1,
            inode: 99,
            from: 5_000_000,
            to: 6_000_000,
            served: true,
            major: Some(16),
        });
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "an upgrade");
        history.directories[3].major = Some(15);
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        let inode = history.directories[1].inode;
        history.tickets.push(ticket(inode));
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        history.tickets[0].is_kept = false;
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
