//! Invariant (S2): two primaries never take writes at the same time. After a new epoch acknowledged a
//! write, an older epoch must not acknowledge a write that was sent later.
//! All clients use one monotonic clock. An epoch is a node on a timeline; a server that was
//! promoted by hand counts as a separate epoch.

use std::collections::BTreeMap;

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name};
use crate::workload::history::{AttemptOutcome, Insert};

/// The invariant, in words.
pub const INVARIANT: &str = "writers never overlap";
/// How long a server may take writes after a promotion by hand, in microseconds.
/// The daemon notices it within one `loop_wait` (1 s here) and then stops the server.
const BY_HAND: u64 = 2_500_000;

/// The acknowledged writes of one node on one timeline.
#[derive(Debug, Clone, Copy)]
struct WritePeriod {
    node: u8,
    timeline: u32,
    /// When the first acknowledgement arrived.
    begins: u64,
    /// When the last acknowledged write was sent, and when its acknowledgement arrived.
    last: (u64, u64),
}

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let epochs = epochs_of(history);
    let overlaps = overlaps(&epochs);
    // A server that was promoted by hand may take writes until its daemon notices.
    let by_hand = |epoch: &WritePeriod| history.is_by_hand(Some(epoch.node), epoch.begins);
    let is_bounded = |(old, new, micros): &&(WritePeriod, WritePeriod, u64)| {
        *micros <= BY_HAND && (by_hand(old) || by_hand(new))
    };
    let complaints = overlaps.iter().filter(|overlap| !is_bounded(overlap)).map(|(old, new, micros)| {
        format!(
            "{} on timeline {} acknowledged a write sent at {}, {:.1} ms after {} on timeline {} had acknowledged one",
            name(old.node), old.timeline, at(old.last.0),
            crate::check::history::seconds(*micros) * 1000.0, name(new.node), new.timeline
        )
    });
    let words = match longest(&overlaps) {
        0 => format!("{} epochs, 0 ms of overlap", epochs.len()),
        micros => format!(
            "{} epochs; one by hand, ended after {:.0} ms",
            epochs.len(),
            crate::check::history::seconds(micros) * 1000.0
        ),
    };
    CheckVerdict::of(INVARIANT, complaints.collect(), words)
}

/// The longest overlap, in microseconds.
#[must_use]
pub fn overlap(history: &RunHistory) -> u64 {
    longest(&overlaps(&epochs_of(history)))
}

/// The longest overlap among these rows, in microseconds.
#[must_use]
pub fn overlap_of(inserts: &[Insert]) -> u64 {
    longest(&overlaps(&epochs(inserts, |_, _| false)))
}

fn longest(overlaps: &[(WritePeriod, WritePeriod, u64)]) -> u64 {
    overlaps.iter().map(|(_, _, micros)| *micros).max().unwrap_or_default()
}

fn epochs_of(history: &RunHistory) -> Vec<WritePeriod> {
    epochs(&history.journal.inserts, |node, at| history.is_by_hand(Some(node), at))
}

fn epochs(inserts: &[Insert], is_by_hand: impl Fn(u8, u64) -> bool) -> Vec<WritePeriod> {
    let mut epochs: BTreeMap<(u32, u8, bool), WritePeriod> = BTreeMap::new();
    let acked = |insert: &&Insert| insert.outcome == AttemptOutcome::Ok && insert.timeline > 0;
    for insert in inserts.iter().filter(acked) {
        let Some(node) = insert.node else { continue };
        let timeline = insert.timeline;
        let new =
            WritePeriod { node, timeline, begins: insert.when.to, last: (insert.when.from, insert.when.to) };
        let epoch = epochs.entry((timeline, node, is_by_hand(node, insert.when.to))).or_insert(new);
        epoch.begins = epoch.begins.min(insert.when.to);
        epoch.last = epoch.last.max((insert.when.from, insert.when.to));
    }
    epochs.into_values().collect()
}

/// Pairs of an older and a newer epoch that overlap, with the length of the overlap.
fn overlaps(epochs: &[WritePeriod]) -> Vec<(WritePeriod, WritePeriod, u64)> {
    let pairs = epochs.iter().flat_map(|one| epochs.iter().map(move |other| (*one, *other)));
    pairs
        .filter(|(old, new)| old.node != new.node)
        // If both epochs have the same timeline, the one that began later is the newer one.
        .filter(|(old, new)| (old.timeline, old.begins) < (new.timeline, new.begins))
        .filter(|(old, new)| old.last.0 > new.begins)
        .map(|(old, new)| {
            let (begin, end) = (old.begins.max(new.begins), old.last.0.min(new.last.1));
            (old, new, end.saturating_sub(begin).max(1))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history::{FaultRecord, Period};
    use crate::check::{CheckOutcome, bad_history};
    use crate::workload::history::Span;

    #[test]
    fn a_second_writer_is_found_with_its_milliseconds() {
        let honest = bad_history::valid_history();
        assert_eq!(judge(&honest).finding, CheckOutcome::Kept, "{:?}", judge(&honest));
        let mut split = bad_history::valid_history();
        let new = split.journal.inserts.iter().find(|insert| insert.timeline == 2).unwrap().when.to;
        let last = split.journal.inserts.iter_mut().rfind(|insert| insert.timeline == 1).unwrap();
        (last.when.from, last.when.to) = (new + 40_000, new + 41_000);
        assert_eq!(judge(&split).finding, CheckOutcome::Broken);
        assert_eq!(overlap(&split), 40_000);
    }

    #[test]
    fn a_number_that_a_server_had_by_hand_and_later_as_the_leader_is_two_epochs() {
        let mut history = bad_history::valid_history();
        let at = |second: u64| second * 1_000_000;
        let stretch = |what: &str, from, to| Period { what: what.into(), from: at(from), to: at(to) };
        let roles = [("replica", 0, 2), ("primary", 2, 3), ("replica", 3, 10), ("primary", 10, 30)];
        history.roles.insert(1, roles.map(|(what, from, to)| stretch(what, from, to)).to_vec());
        let (fault, words) = ("operator promote on replica".to_owned(), "by hand".to_owned());
        history.happenings.push(FaultRecord {
            fault,
            node: Some(1),
            from: at(2),
            to: at(3),
            words,
            took: true,
        });
        let when = Span { from: at(2) + 1_000, to: at(2) + 2_000 };
        let row = Insert { id: 99, node: Some(1), timeline: 2, when, ..history.journal.inserts[0].clone() };
        history.journal.inserts.push(row);
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "{:?}", judge(&history));
    }

    #[test]
    fn an_answer_that_was_long_under_way_proves_nothing() {
        let mut history = bad_history::valid_history();
        let new = history.journal.inserts.iter().find(|insert| insert.timeline == 2).unwrap().when.to;
        let last = history.journal.inserts.iter_mut().rfind(|insert| insert.timeline == 1).unwrap();
        last.when.to = new + 500_000;
        assert_eq!(judge(&history).finding, CheckOutcome::Kept, "sent before: it may have taken effect then");
    }
}
