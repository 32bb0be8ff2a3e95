//! Invariant: transactions have snapshot isolation, as REPEATABLE READ of Postgres promises, also across
//! failovers. Clients append to lists and read them. The checker (adya, after Elle) looks for
//! anomalies: G0, G1, G-single, lost or reordered appends. SERIALIZABLE is not checked.

use adya::{History as Operations, Opts, Valid, Workload};

use crate::check::history::RunHistory;
use crate::check::{CheckOutcome, CheckVerdict};

const INVARIANT: &str = "transactions are snapshot-isolated";
/// The isolation level that is checked.
const MODEL: &str = "snapshot-isolation";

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
    let lines = &history.journal.transactions;
    if lines.is_empty() {
        return CheckVerdict::not_checked(INVARIANT, "no transaction was recorded");
    }
    let operations = match Operations::from_json(&lines.join("\n")) {
        Ok(operations) => operations,
        Err(error) => {
            let words = vec![format!("the recorded transactions cannot be read: {error}")];
            return CheckVerdict { invariant: INVARIANT.to_owned(), finding: CheckOutcome::Broken, words };
        }
    };
    let options = Opts { models: vec![MODEL.into()], ..Opts::default() };
    let report = adya::check(&operations, Workload::ListAppend, &options);
    let committed = lines.iter().filter(|line| line.contains("\"type\":\"ok\"")).count();
    match report.valid {
        Valid::True => CheckVerdict::kept(INVARIANT, format!("{committed} committed transactions")),
        Valid::Unknown => {
            CheckVerdict::not_checked(INVARIANT, "nothing could be inferred from what was read")
        }
        Valid::False => {
            let words = vec![format!("found: {}", report.anomaly_types.join(", "))];
            CheckVerdict { invariant: INVARIANT.to_owned(), finding: CheckOutcome::Broken, words }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::bad_history;

    fn with(lines: &[&str]) -> CheckVerdict {
        let mut history = bad_history::valid_history();
        history.journal.transactions = lines.iter().map(|line| (*line).to_owned()).collect();
        judge(&history)
    }

    #[test]
    fn honest_transactions_pass() {
        let verdict = judge(&bad_history::valid_history());
        assert_eq!(verdict.finding, CheckOutcome::Kept, "{verdict:?}");
    }

    #[test]
    fn a_lost_append_a_duplicate_and_an_aborted_read_are_found() {
        let append = r#"{"type":"invoke","process":0,"value":[["append",1,1]]}"#;
        let done = r#"{"type":"ok","process":0,"value":[["append",1,1]]}"#;
        let failed = r#"{"type":"fail","process":0,"value":[["append",1,1]]}"#;
        let ask = r#"{"type":"invoke","process":1,"value":[["r",1,null],["append",1,2]]}"#;
        let sees =
            |list: &str| format!(r#"{{"type":"ok","process":1,"value":[["r",1,{list}],["append",1,2]]}}"#);
        let after = r#"{"type":"invoke","process":2,"value":[["r",1,null]]}"#;
        let shows = |list: &str| format!(r#"{{"type":"ok","process":2,"value":[["r",1,{list}]]}}"#);
        let (one, both, twice, wrong) = (sees("[1]"), shows("[1,2]"), shows("[1,2,2]"), shows("[2]"));
        assert_eq!(with(&[append, done, ask, &one, after, &both]).finding, CheckOutcome::Kept);
        assert_eq!(
            with(&[append, done, ask, &one, after, &twice]).finding,
            CheckOutcome::Broken,
            "a duplicate"
        );
        assert_eq!(
            with(&[append, done, ask, &one, after, &wrong]).finding,
            CheckOutcome::Broken,
            "1 was there and is lost"
        );
        assert_eq!(
            with(&[append, failed, ask, &one]).finding,
            CheckOutcome::Broken,
            "an aborted append was read"
        );
    }

    #[test]
    fn a_lost_update_is_found() {
        // Both transactions read the empty list and both append: one update is lost.
        let lines = [
            r#"{"type":"invoke","process":0,"value":[["r",1,null],["append",1,1]]}"#,
            r#"{"type":"invoke","process":1,"value":[["r",1,null],["append",1,2]]}"#,
            r#"{"type":"ok","process":0,"value":[["r",1,[]],["append",1,1]]}"#,
            r#"{"type":"ok","process":1,"value":[["r",1,[]],["append",1,2]]}"#,
            r#"{"type":"invoke","process":2,"value":[["r",1,null]]}"#,
            r#"{"type":"ok","process":2,"value":[["r",1,[1,2]]]}"#,
        ];
        assert_eq!(with(&lines).finding, CheckOutcome::Broken);
    }
}
