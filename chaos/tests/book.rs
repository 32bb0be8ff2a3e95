//! Checks the book and the README: every page is listed, links work, files and tests named by a
//! page exist, and the README is short.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use matriarch_chaos::cluster::packages::{self, RequiredProgram};

/// The folders with the source code.
const CRATES: [&str; 5] = ["config/", "dcs/", "api/", "coordinator/", "chaos/"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns all files with this extension in a folder and its subfolders.
fn files(below: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(below).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|is| is == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns the targets of a page's links, without those in code blocks and those to other sites.
fn links(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for line in outside_code(text) {
        for part in line.split("](").skip(1) {
            let target = part.split(')').next().unwrap_or_default();
            if !target.contains("://") {
                found.push(target.to_owned());
            }
        }
    }
    found
}

fn outside_code(text: &str) -> impl Iterator<Item = &str> {
    let mut inside = false;
    text.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        inside ^= fence;
        !inside && !fence
    })
}

/// Returns the anchors that mdBook gives to the headings.
fn anchors(text: &str) -> Vec<String> {
    let headings = outside_code(text).filter(|line| line.starts_with('#'));
    let words = headings.map(|line| line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-"));
    words.map(|title| title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")).collect()
}

/// Returns the links of a page whose file or heading does not exist.
fn dead_links(page: &Path, text: &str, content: &dyn Fn(&Path) -> Option<String>) -> Vec<String> {
    let folder = page.parent().unwrap();
    let dead = |target: &String| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let linked = if file.is_empty() { Some(text.to_owned()) } else { content(&folder.join(file)) };
        linked.is_none_or(|linked| !anchor.is_empty() && !anchors(&linked).iter().any(|it| it == anchor))
    };
    links(text).into_iter().filter(dead).collect()
}

/// Returns the texts in backticks, without code blocks.
fn quoted(text: &str) -> Vec<String> {
    let spans = outside_code(text).flat_map(|line| line.split('`').skip(1).step_by(2));
    spans.map(str::to_owned).collect()
}

fn pages() -> Vec<PathBuf> {
    let mut pages = files(&root().join("docs/src"), "md");
    pages.extend(files(&root().join("chaos/tests/indexes"), "md"));
    pages.extend(
        ["README.md", "SECURITY.md", "CONTRIBUTING.md", "CHANGELOG.md"].map(|name| root().join(name)),
    );
    pages
}

#[test]
fn every_link_leads_somewhere() {
    for page in pages() {
        let text = read(&page);
        let content = |path: &Path| Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned());
        let dead = dead_links(&page, &text, &content);
        assert!(dead.is_empty(), "{}: {dead:?}", page.display());
        for line in text.lines().filter(|line| line.starts_with("{{#include ")) {
            let named = line["{{#include ".len()..].trim_end_matches("}}");
            assert!(page.parent().unwrap().join(named).is_file(), "{}: {line}", page.display());
        }
    }
}

/// Returns the path without `..`, so that its end can be compared.
fn normal(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            std::path::Component::ParentDir => {
                plain.pop();
            }
            other => plain.push(other),
        }
    }
    plain
}

#[test]
fn every_page_is_listed_once() {
    let source = root().join("docs/src");
    let listed = links(&read(&source.join("SUMMARY.md")));
    let once: BTreeSet<&String> = listed.iter().collect();
    assert_eq!(once.len(), listed.len(), "a page is listed twice");
    for page in files(&source, "md") {
        let name = page.strip_prefix(&source).unwrap().to_string_lossy().into_owned();
        assert!(name == "SUMMARY.md" || once.contains(&name), "{name} is not in SUMMARY.md");
    }
}

/// Files named in the book must exist. So must the tests that the page of guarantees names.
#[test]
fn what_pages_name_exists() {
    let sources: String =
        CRATES.iter().flat_map(|name| files(&root().join(name), "rs")).map(|path| read(&path)).collect();
    for page in pages() {
        for name in quoted(&read(&page)) {
            let is_path =
                CRATES.iter().any(|folder| name.starts_with(folder)) && !name.contains(['…', '*', ' ']);
            let file = name.split("::").next().unwrap_or_default();
            assert!(!is_path || root().join(file).exists(), "{}: there is no {name}", page.display());
            let is_test = page.ends_with("guarantees.md") && name.matches('_').count() >= 4;
            let is_there = || sources.contains(&format!("fn {name}("));
            assert!(!is_test || is_there(), "{}: there is no {name}", page.display());
        }
    }
}

/// The messages in the runbook must be those of the code, apart from names, numbers and shortened
/// sentences.
#[test]
fn the_runbook_quotes_what_the_code_says() {
    let sources = ["api", "coordinator", "dcs"].map(|folder| files(&root().join(folder), "rs")).concat();
    let said: String = sources.iter().map(|path| read(path)).collect();
    let said = said.split("\\\n").map(str::trim_start).collect::<Vec<_>>().concat();
    let page = read(&root().join("docs/src/operate/runbook.md"));
    let mut checked = 0;
    for quote in page.split('"').skip(1).step_by(2) {
        let fixed = quote.split(['…', '(']).flat_map(|part| part.split(") "));
        for part in fixed.flat_map(|part| part.split([':', ';'])).map(str::trim) {
            let variable = ["NAME", "SETTING", " N ", " M", " X", "because", "use_pg_rewind"];
            if part.len() > 14 && !variable.iter().any(|word| part.contains(word)) {
                checked += 1;
                assert!(said.contains(part), "nothing says {part:?} any more");
            }
        }
    }
    assert!(checked > 25, "only {checked} sentences were found");
}

#[test]
fn the_manual_is_short() {
    let pages = files(&root().join("docs/src"), "md");
    let words: usize = pages.iter().map(|page| read(page).split_whitespace().count()).sum();
    assert!(words <= 60_000, "the manual has {words} words");
}

#[test]
fn the_readme_is_short() {
    let lines = read(&root().join("README.md")).lines().count();
    assert!(lines <= 120, "README.md has {lines} lines, 120 are allowed");
}

#[tokio::test]
async fn haproxy_accepts_the_shipped_file() {
    let file = root().join("packaging/haproxy.cfg");
    let haproxy = &matriarch_chaos::cluster::setup::tools().await.unwrap().haproxy;
    let done = std::process::Command::new(haproxy).arg("-c").arg("-f").arg(&file).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn the_alerts_pass_their_tests() {
    let promtool = packages::get("promtool", RequiredProgram::Prometheus).unwrap();
    let tests = root().join("packaging/prometheus/alerts-test.yml");
    let done = std::process::Command::new(promtool).args(["test", "rules"]).arg(tests).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&[done.stdout, done.stderr].concat()));
}

/// The schema for editors must accept correct files and find mistakes. A library for Python judges.
#[tokio::test]
async fn the_schema_of_the_configuration_finds_mistakes() {
    let python = matriarch_chaos::cluster::setup::python_with("jsonschema", "4.26.0").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let schema = directory.path().join("schema.json");
    std::fs::write(&schema, matriarch_config::schema().to_string()).unwrap();
    let judge = |text: &str| {
        let tree = matriarch_config::yaml_value(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        let script = "import json, sys, jsonschema\n\
                      schema = json.load(open(sys.argv[1]))\n\
                      jsonschema.Draft202012Validator.check_schema(schema)\n\
                      for error in jsonschema.Draft202012Validator(schema).iter_errors(json.loads(sys.argv[2])):\n\
                      \x20   print(error.json_path, error.message)";
        let mut command = std::process::Command::new(&python);
        let done = command.args(["-c", script]).arg(&schema).arg(tree.to_string()).output().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8_lossy(&done.stdout).into_owned()
    };
    let mut correct = files(&root().join("config/tests/fixtures"), "yml");
    correct.retain(|file| !read(file).contains("${"));
    assert!(correct.len() > 2, "{correct:?}");
    for file in &correct {
        assert_eq!(judge(&read(file)), "", "{}", file.display());
    }
    let words = "log: {level: warning}\npostgresql: {use_pg_rewind: ON, wal_g: {command: x}}\nbootstrap: {dcs: {ttl: 20s}}\n\
                 restapi: {verify_client: None}\nmatriarch: {quarantine_retention: 3 d}\ntags: {site: east}";
    assert_eq!(judge(words), "");
    for (wrong, place) in [
        ("restapi: {lisen: ':8008'}", "lisen"),
        ("bootstrap: {dcs: {ttl: soon}}", "$.bootstrap.dcs.ttl"),
        ("bootstrap: {dcs: {restapi: {}}}", "restapi"),
        ("postgresql: {use_pg_rewind: maybe}", "$.postgresql.use_pg_rewind"),
        ("matriarch: {min_copies: 0}", "$.matriarch.min_copies"),
        ("matriarch: {event_webhook: chat.example.com}", "$.matriarch.event_webhook"),
        ("log: {level: loud}", "$.log.level"),
    ] {
        assert!(judge(wrong).contains(place), "{wrong}: {}", judge(wrong));
    }
}

/// Tests the checks with planted faults, and with text that is correct.
#[test]
fn planted_faults_are_found() {
    let page = Path::new("docs/src/a/page.md");
    let text = "[good](../b.md#part) [gone](c.md) [here](#part) [old](../b.md#gone) [far](https://x/y.md)\n```\n[code](gone.md)\n```\n";
    let dead = dead_links(page, text, &|path| {
        (normal(path) == Path::new("docs/src/b.md")).then(|| "## Part".to_owned())
    });
    assert_eq!(dead, ["c.md", "#part", "../b.md#gone"]);
    assert_eq!(quoted("a `b/c.rs` d `e`\n```\n`f`\n```\n"), ["b/c.rs", "e"]);
}
