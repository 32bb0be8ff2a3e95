//! Checks the page of faults (chaos/tests/indexes/faults.md): every row of the catalogue is there
//! once, its scenarios and tests exist, and a row without any says why.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is a failed test, in its helpers too"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use matriarch_chaos::scenarios;
use matriarch_sim::catalogue;

/// The number of rows of the catalogue.
const ROWS: u16 = 175;

/// Returns the problems of a page. `read` returns the text of a file of the repository.
fn problems(page: &str, last: u16, read: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let known: BTreeMap<&str, &[u16]> = scenarios::all().iter().map(|one| (one.name, one.rows)).collect();
    let (mut problems, mut seen, mut shown) = (Vec::new(), BTreeSet::new(), 0);
    for line in page.lines().filter(|line| line.starts_with("| F")) {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").map(str::trim).collect();
        let number = cells[0].strip_prefix('F').and_then(|number| number.parse::<u16>().ok());
        let (Some(number), [_, _, by]) = (number, cells.as_slice()) else {
            problems.push(format!("this is not a row: {line}"));
            continue;
        };
        if !seen.insert(number) {
            problems.push(format!("F{number:02} has two rows"));
        }
        if let Some(why) = by.strip_prefix("none: ") {
            if why.len() < 10 || why.contains("not tested") {
                problems.push(format!("F{number:02} does not say why it has none"));
            }
            continue;
        }
        if *by == "simulator" {
            if !catalogue::missed(&BTreeMap::new()).contains(&cells[0]) {
                problems.push(format!("F{number:02} is not in the simulator"));
            }
            continue;
        }
        shown += 1;
        for name in by.split('`').skip(1).step_by(2) {
            let is_there = match name.split_once("::") {
                Some((file, test)) => {
                    let keyword = if file.contains(".py") { "def" } else { "fn" };
                    read(file).is_some_and(|text| text.contains(&format!("{keyword} {test}(")))
                }
                None if name.contains(".txt") => read(&format!("chaos/tests/scenarios/{name}")).is_some(),
                None if name == "run --slow" => true,
                None => known.get(name).is_some_and(|rows| rows.contains(&number)),
            };
            if !is_there {
                problems.push(format!("F{number:02} names {name}, which does not show it"));
            }
        }
        if !by.contains('`') {
            problems.push(format!("F{number:02} names nothing, and does not say why"));
        }
    }
    problems.extend((1..=last).filter(|row| !seen.contains(row)).map(|row| format!("F{row:02} has no row")));
    if !page.contains(&format!("{shown} of {} rows", seen.len())) {
        problems.push(format!("the page must say: {shown} of {} rows", seen.len()));
    }
    problems
}

#[test]
fn every_row_of_the_catalogue_has_a_test_or_a_reason() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let page = std::fs::read_to_string(root.join("chaos/tests/indexes/faults.md")).unwrap();
    let mut found = problems(&page, ROWS, &|file| std::fs::read_to_string(root.join(file)).ok());
    for scenario in scenarios::all() {
        for row in scenario.rows {
            let line = page.lines().find(|line| line.starts_with(&format!("| F{row:02} ")));
            if !line.is_some_and(|line| line.contains(&format!("`{}`", scenario.name))) {
                found.push(format!("the row F{row:02} does not name the scenario {}", scenario.name));
            }
        }
    }
    assert!(found.is_empty(), "chaos/tests/indexes/faults.md:\n{}", found.join("\n"));
}

#[test]
fn planted_gaps_are_found() {
    let read = |file: &str| (file == "a.rs").then(|| "fn shown() {}".to_owned());
    let good = "1 of 1 rows\n| F35 | Frozen | scenario `daemon-frozen`, `a.rs::shown` |\n";
    let of_one = |page: &str| problems(page, 0, &read);
    assert_eq!(of_one(good), Vec::<String>::new());
    for (page, complaint) in [
        ("1 of 1 rows\n| F35 | Frozen | scenario `no-such` |\n", "does not show it"),
        ("1 of 1 rows\n| F36 | Frozen | scenario `daemon-frozen` |\n", "does not show it"),
        ("1 of 1 rows\n| F35 | Frozen | `a.rs::gone` |\n", "does not show it"),
        ("1 of 1 rows\n| F35 | Frozen | `a.py::shown` |\n", "does not show it"),
        ("1 of 1 rows\n| F35 | Frozen | `gone.txt` |\n", "does not show it"),
        ("0 of 1 rows\n| F43 | Copied | simulator |\n", "is not in the simulator"),
        ("0 of 1 rows\n| F35 | Frozen | none: not tested yet |\n", "does not say why"),
        ("0 of 1 rows\n| F35 | Frozen | none: hard |\n", "does not say why"),
        ("1 of 1 rows\n| F35 | Frozen | somehow |\n", "names nothing"),
        ("2 of 2 rows\n| F35 | Frozen | scenario `daemon-frozen` |\n", "the page must say"),
        ("1 of 1 rows\n| F35 | scenario `daemon-frozen` |\n", "this is not a row"),
    ] {
        let found = of_one(page);
        assert!(found.iter().any(|problem| problem.contains(complaint)), "{page:?} gave {found:?}");
    }
    assert!(problems(good, 1, &read).iter().any(|problem| problem == "F01 has no row"));
}
