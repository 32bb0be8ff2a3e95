//! Compares what `matriarchctl` shows with the members that the harness has started, and with the views of Postgres.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The state of a whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActualState {
    /// The primary.
    pub leader: String,
    /// Its timeline.
    pub timeline: u32,
    /// The standbys that stream from it. True for those that confirm commits.
    pub standbys: BTreeMap<String, bool>,
    /// The standby that an upgrade keeps stopped on the old version.
    pub kept: Option<String>,
    /// The addresses that should vote in the embedded store.
    pub voters: BTreeSet<String>,
}

/// The rows that `matriarchctl` prints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownState {
    /// Those of `list`.
    pub list: Vec<Value>,
    /// Those of `why`.
    pub why: Vec<Value>,
    /// Those of `store members`.
    pub store: Vec<Value>,
}

fn cell<'a>(row: &'a Value, column: &str) -> &'a str {
    row.get(column).and_then(Value::as_str).unwrap_or_default()
}

/// Returns one sentence for each difference.
#[must_use]
pub fn differences(actual: &ActualState, shown: &ShownState) -> Vec<String> {
    let ActualState { leader, timeline, standbys, kept, voters } = actual;
    let members: BTreeSet<String> = standbys.keys().chain([leader]).chain(kept).cloned().collect();
    let mut found = Vec::new();
    for (command, rows, wanted) in [
        ("list", &shown.list, &members),
        ("why", &shown.why, &members),
        ("store members", &shown.store, voters),
    ] {
        let rows = rows.iter().filter(|row| cell(row, "Role") != "learner");
        let names: BTreeSet<String> = rows.map(|row| cell(row, "Member").to_owned()).collect();
        if names != *wanted {
            found.push(format!("{command} shows {names:?} instead of {wanted:?}"));
        }
    }
    for row in &shown.list {
        let (name, role, state) = (cell(row, "Member"), cell(row, "Role"), cell(row, "State"));
        let is_current = row.get("TL").is_some_and(|shown| shown == timeline);
        let is_right = match standbys.get(name) {
            Some(true) => is_current && state == "streaming" && role.ends_with(" Standby"),
            Some(false) => is_current && state == "streaming" && role == "Replica",
            None if name == leader => is_current && state == "running" && role == "Leader",
            None => state != "streaming" && role == "Replica",
        };
        found.extend((!is_right).then(|| format!("list shows {row} for {actual:?}")));
    }
    for row in &shown.why {
        let (name, because) = (cell(row, "Member"), cell(row, "Because"));
        let may_lead = cell(row, "Keeps it from leading") == "nothing";
        let is_right = match standbys.get(name) {
            Some(confirms) => because.contains(&format!("({leader})")) && (may_lead || !confirms),
            None if name == leader => because.contains("I am the leader"),
            None => !may_lead,
        };
        found.extend((!is_right).then(|| format!("why shows {row} for {actual:?}")));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_wrong_cell_is_found() {
        let actual = ActualState {
            leader: "n1".into(),
            timeline: 3,
            standbys: [("n2".into(), true)].into(),
            kept: None,
            voters: ["a:2222".into()].into(),
        };
        let right = json!({
            "list": [
                {"Member": "n1", "Role": "Leader", "State": "running", "TL": 3},
                {"Member": "n2", "Role": "Quorum Standby", "State": "streaming", "TL": 3},
            ],
            "why": [
                {"Member": "n1", "Because": "I am the leader with the lock"},
                {"Member": "n2", "Because": "following the leader (n1)", "Keeps it from leading": "nothing"},
            ],
            "store": [{"Member": "a:2222", "Role": "leader"}, {"Member": "b:2222", "Role": "learner"}],
        })
        .to_string();
        let found = |text: &str| differences(&actual, &serde_json::from_str(text).unwrap());
        assert_eq!(found(&right), Vec::<String>::new());
        for (word, wrong) in [
            ("n2", "n4"),
            ("Leader", "Replica"),
            ("Quorum Standby", "Replica"),
            ("streaming", "stopped"),
            (":3", ":2"),
            ("I am the leader", "no answer"),
            ("(n1)", "(n3)"),
            ("nothing", "its lag"),
            ("learner", "voter"),
        ] {
            assert!(!found(&right.replace(word, wrong)).is_empty(), "{wrong}");
        }
    }
}
