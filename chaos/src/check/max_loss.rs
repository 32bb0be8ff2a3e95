//! Invariant (S3): without synchronous replication a failover loses only the last writes of an epoch. The
//! limit is `maximum_lag_on_failover` plus the WAL written since the leader last published its
//! position.
//! That position is at most one lease old, because a leader that cannot publish it loses its lease.

use std::collections::BTreeMap;

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name, no_lost_commit};
use crate::workload::history::{AttemptOutcome, Insert};

const INVARIANT: &str = "a failover loses no more than the bound";
/// `maximum_lag_on_failover` in every cluster of the harness.
const LAG: u64 = 1_048_576;
/// Size of a commit record and its neighbours: a client reads the WAL position before its commit.
const SLACK: u64 = 64 * 1024;

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    if history.schedule.commits.are_kept() {
        return CheckVerdict::not_checked(INVARIANT, "commits are kept in this run");
    }
    if history.end.leader.is_none() {
        return CheckVerdict::not_checked(
            INVARIANT,
            "there is no leader at the end: there are no rows to look at",
        );
    }
    let mut complaints = no_lost_commit::phantoms(history);
    let (mut rows, mut most) = (0, 0);
    for ((node, timeline), epoch) in epochs(history) {
        let is_lost = |insert: &&&Insert| !history.end.present.contains(&insert.id);
        let lost: Vec<&&Insert> = epoch.iter().filter(is_lost).collect();
        let Some(first) = lost.first() else { continue };
        rows += lost.len();
        // A row that was sent after a lost row was acknowledged, and that was kept.
        let later = epoch
            .iter()
            .find(|insert| insert.when.from > first.when.to && history.end.present.contains(&insert.id));
        if let Some(later) = later {
            complaints.push(format!(
                "{} on timeline {timeline}: row {} is lost and the later row {} is not",
                name(node),
                first.id,
                later.id
            ));
        }
        let (bytes, bound) = (span(&lost), allowed_loss(history, &epoch));
        most = most.max(bytes);
        if bytes > bound {
            complaints.push(format!(
                "{} on timeline {timeline} lost {} rows over {bytes} bytes from {} on; the bound is {bound}",
                name(node),
                lost.len(),
                at(first.when.to)
            ));
        }
    }
    CheckVerdict::of(INVARIANT, complaints, format!("{rows} rows lost, over {most} bytes at most"))
}

/// Acknowledged rows by node and timeline, in WAL order.
fn epochs(history: &RunHistory) -> BTreeMap<(u8, u32), Vec<&Insert>> {
    let mut epochs: BTreeMap<(u8, u32), Vec<&Insert>> = BTreeMap::new();
    let acked = history.journal.inserts.iter().filter(|insert| insert.outcome == AttemptOutcome::Ok);
    for insert in acked.filter(|insert| insert.timeline > 0 && !history.journal.may_be_discarded(insert)) {
        if let Some(node) = insert.node {
            epochs.entry((node, insert.timeline)).or_default().push(insert);
        }
    }
    epochs.values_mut().for_each(|epoch| epoch.sort_by_key(|insert| insert.lsn));
    epochs
}

fn span(lost: &[&&Insert]) -> u64 {
    let (first, last) = (lost.first().map(|insert| insert.lsn), lost.last().map(|insert| insert.lsn));
    last.unwrap_or_default().saturating_sub(first.unwrap_or_default())
}

/// The allowed loss of an epoch: the allowed lag, and what it wrote during its last `ttl` and one
/// loop.
fn allowed_loss(history: &RunHistory, epoch: &[&Insert]) -> u64 {
    let end = epoch.iter().map(|insert| insert.when.to).max().unwrap_or_default();
    let age = (history.schedule.ttl + 1) * 1_000_000;
    let recent = epoch.iter().filter(|insert| insert.when.to + age >= end).map(|insert| insert.lsn);
    let (low, high) = (recent.clone().min().unwrap_or_default(), recent.max().unwrap_or_default());
    LAG + SLACK + high.saturating_sub(low)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};
    use crate::scenarios::schedule::CommitMode;

    #[test]
    fn a_hole_and_a_loss_beyond_the_bound_are_found() {
        let mut history = bad_history::valid_history();
        history.schedule.commits = CommitMode::Async;
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        // The last rows of the first epoch may be lost.
        let first: Vec<i64> =
            history.journal.inserts.iter().filter(|one| one.timeline == 1).map(|one| one.id).collect();
        for id in first.iter().rev().take(3) {
            history.end.present.remove(id);
        }
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
        let mut holed = history.clone();
        holed.end.present.remove(&first[1]);
        assert_eq!(judge(&holed).finding, CheckOutcome::Broken, "{:?}", judge(&holed));
        history.schedule.ttl = 1;
        for insert in history.journal.inserts.iter_mut().filter(|one| one.timeline == 1) {
            // One row per gigabyte of WAL. The early ones were written long before the end.
            insert.lsn *= 1 << 30;
        }
        for id in &first {
            history.end.present.remove(id);
        }
        assert_eq!(judge(&history).finding, CheckOutcome::Broken, "{:?}", judge(&history));
    }
}
