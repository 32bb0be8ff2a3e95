//! Invariant: transactions are strictly serializable, as on one Postgres server, also across failovers. There is one
//! order of all transactions, and one that has ended comes before one that begins later.
//! Clients append to lists and read them. The checker (adya, after Elle) finds old reads, lost commits, and reads of
//! rows that are lost later.

use std::collections::BTreeSet;

use adya::history::{Interner, Mop, Op, OpType, ReadValue, Scalar};
use adya::{Anomaly, History as Operations, Opts, Valid, Workload};
use serde_json::Value;

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, at, name};
use crate::workload::history::{AttemptOutcome, ListStep, ListTransaction};

/// The invariant, in words.
pub const INVARIANT: &str = "transactions are strictly serializable";
/// The model that is checked.
const MODEL: &str = "strict-serializable";
/// Maximum number of dependencies and transactions that are shown for one anomaly.
const SHOWN: usize = 4;

/// Judges a run by this invariant. Without synchronous replication a failover may lose rows that were
/// read.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    if !history.schedule.commits.are_kept() {
        return CheckVerdict::not_checked(
            INVARIANT,
            "commits wait for no standby in this run: what was read may be lost",
        );
    }
    let journal = &history.journal;
    if journal.lists.is_empty() {
        return CheckVerdict::not_checked(INVARIANT, "no transaction was recorded");
    }
    let all: Vec<&ListTransaction> = journal.lists.iter().chain(&journal.last_read).collect();
    let options = Opts { models: vec![MODEL.into()], ..Opts::default() };
    let report = adya::check(&operations(history, &all), Workload::ListAppend, &options);
    let anomalies = report.anomalies.values().flatten().filter(|_| report.valid == Valid::False);
    let mut complaints: Vec<String> = anomalies.map(|anomaly| describe(anomaly, &all)).collect();
    if history.end.leader.is_some() && journal.last_read.is_none() {
        complaints.push("at the end, the lists could not be read through the printed URI".to_owned());
    }
    let committed = || journal.lists.iter().filter(|it| it.outcome == AttemptOutcome::Ok);
    let writes =
        committed().filter(|it| it.steps.iter().any(|step| matches!(step, ListStep::Append(..)))).count();
    if complaints.is_empty() && (report.valid == Valid::Unknown || writes == 0) {
        return CheckVerdict::not_checked(INVARIANT, "nothing could be inferred from what was read");
    }
    let (reads, cancelled) = (committed().count() - writes, all.iter().filter(|it| it.was_cancelled).count());
    CheckVerdict::of(
        INVARIANT,
        complaints,
        format!("{writes} have written, {reads} only read; {cancelled} cancel requests"),
    )
}

/// The start and the end of each transaction, in the order of time. Its number is its position in `all`.
fn operations(history: &RunHistory, all: &[&ListTransaction]) -> Operations {
    let (mut interner, mut ops) = (Interner::default(), Vec::new());
    let mut id = |number: &i64| interner.intern(Scalar::Int(*number));
    for (number, transaction) in (0u32..).zip(all) {
        let ListTransaction { node, when, outcome, .. } = transaction;
        let is_by_hand = history.is_by_hand(*node, when.from) || history.is_by_hand(*node, when.to);
        let end = match outcome {
            AttemptOutcome::Failed => OpType::Fail,
            AttemptOutcome::Ok if !is_by_hand => OpType::Ok,
            AttemptOutcome::Ok | AttemptOutcome::Unknown => OpType::Info,
        };
        for (kind, time) in [(OpType::Invoke, when.from), (end, when.to)] {
            let steps = transaction.steps.iter().filter_map(|step| match step {
                ListStep::Append(key, value) => Some(Mop::Append { key: id(key), value: id(value) }),
                ListStep::Read(key, values) => (kind == OpType::Ok).then(|| Mop::Read {
                    key: id(key),
                    value: ReadValue::List(values.iter().map(&mut id).collect()),
                }),
            });
            let (index, process) = (number.into(), Some(number.into()));
            ops.push(Op {
                index,
                kind,
                process,
                value: steps.collect(),
                time: i64::try_from(time * 1000).ok(),
            });
        }
    }
    // Within one microsecond, no transaction is known to have ended before another began.
    ops.sort_by_key(|op| (op.time, op.kind != OpType::Invoke));
    Operations::from_ops(ops, interner)
}

/// Says what the transactions of an anomaly have seen, and where and when they ran. The times explain the rest.
fn describe(anomaly: &Anomaly, all: &[&ListTransaction]) -> String {
    let cycle = anomaly.detail.get("steps").and_then(Value::as_array).into_iter().flatten();
    let data: Vec<&Value> =
        cycle.filter(|step| step.get("rel").is_some_and(|rel| rel != "realtime")).take(SHOWN).collect();
    let mut words: Vec<&str> = data.iter().filter_map(|step| step.get("why")?.as_str()).collect();
    let ends = data.iter().flat_map(|step| ["from", "to"].map(|end| step.get(end)?.as_u64()));
    let mut numbers: BTreeSet<u64> = ends.flatten().collect();
    if data.is_empty() {
        words.push(&anomaly.explanation);
        numbers.extend(anomaly.ops.iter().take(SHOWN));
    }
    let places = numbers.into_iter().filter_map(|number| {
        let ListTransaction { node, when, outcome, was_cancelled, .. } =
            all.get(usize::try_from(number).ok()?)?;
        let node = node.map_or_else(|| "an unknown node".to_owned(), name);
        let outcome = format!("{outcome:?}").to_lowercase();
        let cancelled = if *was_cancelled { " after a cancel request" } else { "" };
        Some(format!(
            ". T{number} ran on {node} from {} to {}: {outcome}{cancelled}",
            at(when.from),
            at(when.to)
        ))
    });
    format!("{}: {}{}", anomaly.kind, words.join("; "), places.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::CheckOutcome::{Broken, Kept};
    use crate::check::bad_history::{self, transaction};
    use crate::check::history::FaultRecord;
    use crate::workload::history::AttemptOutcome::{Failed, Unknown};
    use crate::workload::history::ListStep::{Append, Read};

    /// A run with these transactions on list 1, which has the values `last` at the end.
    fn run(lists: &[ListTransaction], last: &[i64]) -> RunHistory {
        let mut history = bad_history::valid_history();
        history.journal.lists = lists.to_vec();
        history.journal.last_read = Some(read(29_000, last));
        history
    }

    fn append(ms: u64, value: i64) -> ListTransaction {
        transaction(ms, vec![Append(1, value)])
    }

    fn read(ms: u64, values: &[i64]) -> ListTransaction {
        transaction(ms, vec![Read(1, values.to_vec())])
    }

    #[test]
    fn honest_transactions_pass() {
        let verdict = judge(&bad_history::valid_history());
        assert_eq!(verdict.finding, Kept, "{verdict:?}");
    }

    #[test]
    fn an_old_read_is_found_unless_it_began_before_the_write_ended() {
        let new = ListTransaction { node: Some(1), ..append(100, 2) };
        let verdict = |ms| judge(&run(&[append(0, 1), new.clone(), read(ms, &[1])], &[1, 2]));
        assert_eq!((verdict(105).finding, verdict(110).finding), (Kept, Kept));
        assert_eq!(
            verdict(111).words,
            ["G-single-item-realtime: T2 did not observe T1's append of 2 to 1. \
              T1 ran on n2 from 0.100 s to 0.110 s: ok. T2 ran on n1 from 0.111 s to 0.121 s: ok"]
        );
    }

    #[test]
    fn a_confirmed_write_that_is_lost_is_found_although_nobody_has_read_it() {
        let lost = ListTransaction { was_cancelled: true, ..append(100, 2) };
        let verdict = judge(&run(&[append(0, 1), lost.clone()], &[1]));
        assert_eq!(verdict.finding, Broken);
        assert!(verdict.words[0].contains("ok after a cancel request"), "{verdict:?}");
        assert_eq!(judge(&run(&[append(0, 1), lost, append(200, 3)], &[1, 3])).finding, Broken);
    }

    #[test]
    fn an_unconfirmed_write_may_be_lost_until_somebody_has_read_it() {
        let mut lists = vec![append(0, 1), ListTransaction { outcome: Unknown, ..append(100, 2) }];
        assert_eq!((judge(&run(&lists, &[1])).finding, judge(&run(&lists, &[1, 2])).finding), (Kept, Kept));
        lists.push(read(200, &[1, 2]));
        assert_eq!((judge(&run(&lists, &[1])).finding, judge(&run(&lists, &[1, 2])).finding), (Broken, Kept));
        lists.push(append(300, 3));
        assert_eq!(judge(&run(&lists, &[1, 3])).finding, Broken);
    }

    #[test]
    fn a_duplicate_and_a_write_that_was_refused_are_found() {
        assert_eq!(judge(&run(&[append(0, 1)], &[1, 1])).finding, Broken);
        let lists = [append(0, 1), ListTransaction { outcome: Failed, ..append(100, 2) }];
        assert_eq!((judge(&run(&lists, &[1])).finding, judge(&run(&lists, &[1, 2])).finding), (Kept, Broken));
    }

    #[test]
    fn a_lost_update_and_write_skew_are_found() {
        let after_reading = |key, value| transaction(0, vec![Read(key, Vec::new()), Append(3 - key, value)]);
        assert_eq!(judge(&run(&[after_reading(2, 1), after_reading(1, 2)], &[1])).finding, Broken);
        let update = |value| transaction(0, vec![Read(1, Vec::new()), Append(1, value)]);
        assert_eq!(judge(&run(&[update(1), update(2)], &[1, 2])).finding, Broken);
    }

    #[test]
    fn a_uri_that_fails_at_the_end_is_found() {
        let mut history = bad_history::valid_history();
        history.journal.last_read = None;
        assert_eq!(judge(&history).finding, Broken);
    }

    #[test]
    fn a_server_that_was_promoted_by_hand_does_not_count() {
        let on_n3 = |transaction| ListTransaction { node: Some(2), ..transaction };
        let mut history = run(&[append(0, 1), on_n3(append(100, 2)), on_n3(read(200, &[1, 2]))], &[1]);
        assert_eq!(judge(&history).finding, Broken);
        let fault = "operator promote on replica".to_owned();
        history.happenings.push(FaultRecord {
            fault,
            node: Some(2),
            from: 0,
            to: 1,
            words: String::new(),
            took: true,
        });
        assert_eq!(judge(&history).finding, Kept);
    }
}
