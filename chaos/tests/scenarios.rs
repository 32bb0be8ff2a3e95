//! Runs the files of `scenarios/`: each is a script and a transcript of what the real `decide` made
//! every node do. `MATRIARCH_BLESS=1` writes the transcripts again.

// A test may stop at the first surprise.
#![allow(clippy::expect_used, clippy::indexing_slicing, clippy::unwrap_used, clippy::panic)]

mod reasons;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use matriarch_core::{Candidacy, LEASE_CHECKS};
use matriarch_sim::injected::PLANTED;
use matriarch_sim::reasons::{ELSEWHERE, declared};
use matriarch_sim::{self, World, script};

fn files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the folder of scenarios")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    files
}

/// Runs a script. Then all faults end, and the cluster must recover.
fn play(text: &str) -> World {
    let mut world = World::new(None);
    let outcome = script::run(text, &mut world);
    if let Err(why) = outcome {
        world.outcome.violations.push(why);
    }
    world.transcript.quiet = true;
    if world.checks.stays.is_none() && world.outcome.violations.is_empty() {
        world.converge(Duration::from_secs(120));
    }
    world
}

fn blessing() -> bool {
    std::env::var_os("MATRIARCH_BLESS").is_some_and(|value| value == "1")
}

#[test]
fn every_scenario_reads_as_written() {
    let mut wrong = Vec::new();
    for path in files() {
        let text = std::fs::read_to_string(&path).expect("a readable scenario");
        let (plot, expected) = script::split(&text);
        let world = play(plot);
        let transcript: String =
            world.transcript.lines.iter().map(|line| format!("{}\n", line.trim_end())).collect();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !world.outcome.violations.is_empty() {
            wrong.push(format!("{name}: {:#?}\n{transcript}", world.outcome.violations));
        }
        if transcript != expected {
            if blessing() {
                std::fs::write(&path, format!("{plot}----\n{transcript}")).expect("a writable scenario");
            } else {
                wrong.push(format!(
                    "{name} reads differently now (MATRIARCH_BLESS=1 rewrites it):\n{transcript}"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The scenarios that show each reason.
fn shown() -> &'static BTreeMap<String, Vec<String>> {
    static SHOWN: OnceLock<BTreeMap<String, Vec<String>>> = OnceLock::new();
    SHOWN.get_or_init(|| {
        let mut shown: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for path in files() {
            let text = std::fs::read_to_string(&path).expect("a readable scenario");
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            for reason in play(script::split(&text).0).transcript.reasons {
                shown.entry(reason).or_default().push(name.clone());
            }
        }
        shown
    })
}

fn missing(declared: &[(String, String)], shown: &BTreeMap<String, Vec<String>>) -> Vec<String> {
    declared.iter().map(|(name, _)| name).filter(|name| !shown.contains_key(*name)).cloned().collect()
}

#[test]
fn every_reason_is_shown_by_a_scenario() {
    let missing = missing(&declared(), shown());
    assert!(missing.is_empty(), "no scenario shows {missing:?}");
}

#[test]
fn reasons_that_random_runs_lack_have_a_scenario() {
    for (reason, _, scenario) in ELSEWHERE {
        assert!(shown()[reason].iter().any(|name| name == scenario), "{scenario} does not show {reason}");
    }
}

#[test]
fn a_reason_that_no_scenario_shows_is_found() {
    let mut declared = declared();
    declared.push(("Planted".into(), "Nobody shows it.".into()));
    assert_eq!(missing(&declared, shown()), ["Planted"]);
}

/// `MATRIARCH_SEED=n` runs one seed and prints its transcript. `MATRIARCH_SEEDS=n` runs n seeds.
#[test]
fn the_invariants_hold_under_random_faults() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let one = number("MATRIARCH_SEED");
    let seeds = match one {
        Some(seed) => seed..seed + 1,
        None => 0..number("MATRIARCH_SEEDS").unwrap_or(40),
    };
    let mut wrong = Vec::new();
    for seed in seeds {
        let plot = matriarch_sim::random_script::script(seed, 10);
        let (world, _) = matriarch_sim::run::run_script(seed, &plot, true, None);
        let short: Vec<&str> = plot.lines().take(5).collect();
        let plot = if one.is_some() { plot.clone() } else { short.join("\n") };
        if one.is_some() {
            println!("{plot}\n----\n{}", world.transcript.lines.join("\n"));
        }
        if !world.outcome.violations.is_empty() {
            let tail = world.transcript.lines.len().saturating_sub(60);
            let log = world.transcript.lines[tail..].join("\n");
            wrong.push(format!("seed {seed}: {:#?}\n{plot}\n----\n{log}", world.outcome.violations));
        }
    }
    let first = wrong.first().cloned().unwrap_or_default();
    assert!(wrong.is_empty(), "{} seeds fail (MATRIARCH_SEED=n shows one); the first:\n{first}", wrong.len());
}

/// Each planted fault must be found by its checker. Without it, no invariant may be broken.
#[test]
fn every_checker_fires() {
    let mut uncaught = Vec::new();
    for (fault, plot, says) in PLANTED {
        let plot = match plot.strip_prefix("scenario ") {
            Some(name) => {
                let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/scenarios/{name}.txt"));
                let text = std::fs::read_to_string(path).expect("a readable scenario");
                script::split(&text).0.to_owned()
            }
            None => format!("cluster n1=primary@1/500 n2=replica@1/500 n3=replica@1/500\n{plot}"),
        };
        let broken = |planted| {
            let mut world = World::new(None);
            world.planted = planted;
            if let Err(why) = script::run(&plot, &mut world) {
                world.outcome.violations.push(why);
            }
            if world.outcome.violations.is_empty() && world.checks.stays.is_none() {
                world.converge(Duration::from_secs(120));
            }
            world.outcome.violations
        };
        assert_eq!(broken(None), Vec::<String>::new(), "{fault:?} is not what breaks this script");
        let found = broken(Some(fault));
        if !found.iter().any(|what| what.contains(says)) {
            uncaught.push(format!("{fault:?} goes unnoticed: {found:#?}"));
        }
    }
    let caught = PLANTED.len() - uncaught.len();
    // `println!` would be shown for failed tests only.
    writeln!(std::io::stderr(), "{caught} of {} planted faults are caught", PLANTED.len()).unwrap();
    assert!(uncaught.is_empty(), "{}", uncaught.join("\n"));
}

/// Each row of the book's page names faults that are found, or says what else finds the bug.
#[test]
fn every_known_bug_is_injected_or_has_a_reason() {
    let planted: Vec<String> = PLANTED.iter().map(|(fault, ..)| format!("{fault:?}")).collect();
    let rows = include_str!("indexes/known-bugs.md").lines();
    let rows: Vec<&str> = rows.filter(|line| line.starts_with("| B") && !line.starts_with("| Bug")).collect();
    assert!(rows.len() > 70, "{rows:?}");
    for (index, row) in rows.into_iter().enumerate() {
        assert!(row.starts_with(&format!("| B{:02} | ", index + 1)), "{row}");
        let by = row.trim_end_matches(" |").rsplit(" | ").next().unwrap_or_default();
        let faults: Vec<&str> = by.split('`').skip(1).step_by(2).collect();
        match by.strip_prefix("simulated: ") {
            Some(_) => assert!(
                !faults.is_empty() && faults.iter().all(|name| planted.iter().any(|fault| fault == name)),
                "{row}"
            ),
            None => assert!(!by.is_empty(), "{row}"),
        }
    }
}

#[test]
fn the_book_lists_every_reason() {
    let (page, missing) = reasons::page(&declared(), shown());
    assert!(missing.is_empty(), "the book's samples lack {missing:?}");
    assert_page_is_current("reasons.md", &page);
}

const LEASE_CHECKS_HEAD: &str = "# Checks before a node takes the lease\n\n\
A node takes the free leader lease only if every check on this page passes. The first check that objects decides, and\n\
`matriarchctl why` prints its reason. The page is generated from the table in `coordinator/core/src/election/checks.rs`.\n\n\
## Candidates\n\n| Candidacy | Why the node wants the lease |\n|---|---|\n";

#[test]
fn the_book_lists_every_check_before_the_lease() {
    let mut lines: Vec<String> = Candidacy::ALL
        .iter()
        .map(|(candidacy, meaning)| format!("| `{candidacy:?}` | {meaning} |"))
        .collect();
    lines.push("\n## Checks\n\n| | What must be true | Exceptions, and why |\n|---|---|---|".to_owned());
    for (number, check) in (1..).zip(LEASE_CHECKS) {
        let exception = |(skipped, why): &(&[Candidacy], &str)| {
            let names: Vec<String> = skipped.iter().map(|candidacy| format!("`{candidacy:?}`")).collect();
            format!("{}: {why}", names.join(", "))
        };
        let exceptions: Vec<String> = check.skip.iter().map(exception).collect();
        lines.push(format!("| {number} | {} | {} |", check.rule, exceptions.join(" ")));
    }
    assert_page_is_current("lease-checks.md", &format!("{LEASE_CHECKS_HEAD}{}\n", lines.join("\n")));
}

/// Compares a generated index with its file.
fn assert_page_is_current(name: &str, page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/indexes").join(name);
    if blessing() {
        std::fs::write(&path, page).expect("a writable page");
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        found == page,
        "{} is not what the source says now (MATRIARCH_BLESS=1 rewrites it)",
        path.display()
    );
}
