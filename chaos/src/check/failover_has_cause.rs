//! Invariant: the leader changes only because of a fault.
//! The start and end of every fault are known. If the leader key changes at another time, the
//! failover was needless. Some time after each fault is allowed for its effects.
//! A fault that only slows the cluster down is not a cause.

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at};
use crate::commands::OperatorCommand;
use crate::scenarios::SLOW;

const INVARIANT: &str = "no role changes without a cause";

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    // The effects of a fault may take two leases, a restart and a rejoin.
    let grace = (2 * history.schedule.ttl + 15) * 1_000_000;
    let holders = history.lease.iter().filter(|stretch| stretch.what != "no leader").collect::<Vec<_>>();
    let pairs = holders.iter().zip(holders.iter().skip(1));
    let changes: Vec<_> = pairs.filter(|(one, next)| one.what != next.what).collect();
    let is_needless = |moment| match history.round_at(moment) {
        Some(round) => round.faults.is_empty() && !round.command.is_some_and(OperatorCommand::moves_leader),
        None => history.schedule.name == SLOW || history.is_quiet(moment, grace),
    };
    let complaints = changes.iter().filter(|(_, next)| is_needless(next.from)).map(|(one, next)| {
        format!(
            "at {} the lead went from {} to {}, although no fault made it necessary",
            at(next.from),
            one.what,
            next.what
        )
    });
    CheckVerdict::of(
        INVARIANT,
        complaints.collect(),
        format!("{} changes of the leader, each with its cause", changes.len()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};

    #[test]
    fn only_some_commands_are_a_cause() {
        let mut history = bad_history::with_a_quiet_round();
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
        history.schedule.rounds[0].command = Some(OperatorCommand::Switchover);
        assert_eq!(judge(&history).finding, CheckOutcome::Kept);
    }

    #[test]
    fn a_change_in_quiet_times_is_found() {
        let mut history = bad_history::valid_history();
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        history.happenings.clear();
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }

    #[test]
    fn a_fault_that_only_slows_down_is_no_cause() {
        let mut history = bad_history::valid_history();
        SLOW.clone_into(&mut history.schedule.name);
        assert_eq!(judge(&history).finding, CheckOutcome::Broken);
    }
}
