//! Checks the style rules of docs/src/style.md that Clippy cannot check.
//!
//! Each rule is a function that returns the problems of a text. Each is tested with a planted
//! fault. Words that no file may contain are written here in two halves.

#![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The packages in the order of their dependencies, with the folder of each manifest.
const PACKAGES: [(&str, &str); 14] = [
    ("matriarch-config", "config"),
    ("matriarch-dcs", "dcs"),
    ("matriarch-api", "api"),
    ("matriarch-core", "coordinator/core"),
    ("matriarch-fencing", "coordinator/fencing"),
    ("matriarch-os", "coordinator/os"),
    ("matriarch-page", "coordinator/page"),
    ("matriarch-postgres", "coordinator/postgres"),
    ("matriarch-data-dir", "coordinator/data-dir"),
    ("matriarch-member", "coordinator/member"),
    ("matriarch-node", "coordinator/node"),
    ("matriarch-services", "coordinator/services"),
    ("matriarch", "coordinator/daemon"),
    ("matriarch-chaos", "chaos"),
];
/// The source folders whose subfolders must not import each other in a circle.
const SOURCES: [&str; 11] = [
    "coordinator/daemon/src/bin/matriarchctl",
    "api/src",
    "chaos/sim/src",
    "chaos/src",
    "config/src",
    "coordinator/core/src",
    "coordinator/daemon/src",
    "coordinator/member/src",
    "coordinator/node/src",
    "coordinator/services/src",
    "dcs/src",
];
const FOLDERS: [&str; 10] =
    [".cargo", ".ci", ".github", "api", "chaos", "config", "coordinator", "dcs", "docs", "packaging"];
/// Maximum number of lines of a file before its tests. Divide a file by subject before it reaches
/// this.
const FILE_LINES: usize = 600;
/// Maximum width of a line of text in the book.
const COLUMNS: usize = 120;

/// Words that are not allowed, and what to do instead.
const WORDS: [(&str, &str); 3] = [
    (concat!("TO", "DO"), "do it now or open an issue"),
    (concat!("FIX", "ME"), "fix it"),
    (concat!("macro_", "rules!"), "write a function"),
];

/// Paths that exist on a single machine only.
const PLACES: [&str; 4] =
    [concat!("/wo", "rk/"), concat!("/tmp/", "wt"), concat!("/opt/", "patroni"), concat!("/ro", "ot/")];

/// Parts of other packages that the pure library must not use, because they do I/O.
const IMPURE: [&str; 9] =
    ["client", "server", "etcd", "store", "backend", "lease", "memory", "faulty", "routes"];

fn opens_with_purpose(text: &str) -> Vec<String> {
    let lines = text.lines().take_while(|line| line.starts_with("//!")).count();
    if lines == 0 {
        vec!["open the file with //!: what it does, in one short sentence".to_owned()]
    } else {
        vec![]
    }
}

/// Returns the part of a file before its tests. A line such as `mod tests;` does not end that part.
fn before_tests(text: &str) -> &str {
    let opens_module =
        |line: &str| line.trim_start_matches("pub(crate) ").starts_with("mod ") && line.contains('{');
    let mut marks = text.match_indices("#[cfg(test)]\n").map(|(at, _)| at);
    marks.find(|at| text[*at..].lines().nth(1).is_some_and(opens_module)).map_or(text, |at| &text[..at])
}

fn is_short(text: &str) -> Vec<String> {
    let lines = before_tests(text).lines().count();
    if lines >= FILE_LINES {
        vec![format!("{lines} lines: split it, the limit is {FILE_LINES}")]
    } else {
        vec![]
    }
}

/// A quoted word is allowed, because it can be a text of another program, such as a placeholder of
/// Patroni.
fn uses_no_banned_word(text: &str) -> Vec<String> {
    let is_said = |word: &str| text.match_indices(word).any(|(at, _)| !text[..at].ends_with(['"', '#', '`']));
    let found = WORDS.iter().filter(|(word, _)| is_said(word));
    found.map(|(word, instead)| format!("{word}: {instead}")).collect()
}

/// rustfmt does not wrap comments.
fn comments_are_wrapped(text: &str) -> Vec<String> {
    let long =
        text.lines().filter(|line| line.trim_start().starts_with("//") && line.chars().count() > COLUMNS);
    long.map(|line| format!("wrap at {COLUMNS} columns: {}", line.trim_start())).collect()
}

fn ignores_no_test(text: &str) -> Vec<String> {
    let ignored = text.lines().any(|line| line.trim_start().starts_with("#[ignore"));
    if ignored { vec!["a test is ignored: make it pass or remove it".to_owned()] } else { vec![] }
}

/// Finds errors that print their cause and also return it as their source. `{error:#}` would print it twice.
fn causes_appear_once(text: &str) -> Vec<String> {
    let variants = before_tests(text).split("#[error(").skip(1).filter_map(|rest| rest.split_once(")]\n"));
    let twice = variants.filter(|(message, rest)| {
        let variant = rest.lines().next().unwrap_or_default();
        let is_source = variant.contains("#[source]") || variant.contains("#[from]");
        message.contains("{source") || (is_source && message.contains("{0"))
    });
    twice.map(|(message, _)| format!("{message}: call the field `cause`, and do not mark it")).collect()
}

fn names_no_place(text: &str) -> Vec<String> {
    let found = PLACES.iter().filter(|place| text.contains(**place));
    found.map(|place| format!("{place} exists on one machine only")).collect()
}

/// Rows of tables and code blocks cannot be wrapped.
fn text_is_wrapped(page: &str) -> Vec<String> {
    let lines = page.split("```").step_by(2).flat_map(str::lines);
    let long = lines.filter(|line| line.chars().count() > COLUMNS && !line.trim_start().starts_with('|'));
    long.map(|line| format!("wrap at {COLUMNS} columns: {line}")).collect()
}

fn folders_are_planned<'a>(found: impl Iterator<Item = &'a str>) -> Vec<String> {
    let stray = found.filter(|name| !FOLDERS.contains(name));
    stray.map(|name| format!("{name}/ is not in the plan: put it into one of {FOLDERS:?}")).collect()
}

/// Each package may use only those before it in `PACKAGES`.
fn depends_leftwards(krate: &str, manifest: &str) -> Vec<String> {
    let place = |name: &str| PACKAGES.iter().position(|(known, _)| *known == name);
    let used = manifest.lines().filter_map(|line| {
        let name: String = line.chars().take_while(|c| c.is_alphanumeric() || *c == '-').collect();
        (line.contains('=') || line.contains(".workspace")).then_some(name)
    });
    let wrong = used.filter(|name| place(name).is_some_and(|at| place(krate).is_some_and(|own| at > own)));
    wrong.map(|name| format!("{krate} must not use {name}, which stands right of it")).collect()
}

fn library_is_pure(text: &str, is_root: bool) -> Vec<String> {
    let mut complaints = Vec::new();
    if is_root && !text.contains("#![no_std]") {
        complaints.push("the deciding library must be #![no_std]".to_owned());
    }
    let code = before_tests(text);
    if code
        .lines()
        .any(|line| line.trim_start().starts_with("use std::") || line.contains("extern crate std"))
    {
        complaints.push("the deciding library must not use std".to_owned());
    }
    for krate in ["config::", "dcs::", "api::"] {
        for (at, _) in code.match_indices(krate) {
            let rest = code.get(at + krate.len()..).unwrap_or_default();
            let path: String =
                rest.chars().take_while(|c| c.is_alphanumeric() || "_:".contains(*c)).collect();
            let impure = path.split("::").find(|part| IMPURE.contains(part));
            complaints
                .extend(impure.map(|part| format!("{krate}{path}: {part} can act; take plain types only")));
        }
    }
    complaints
}

/// Returns the first name of each path after `crate::`: one, or several in braces.
fn first_names(paths: &str) -> Vec<String> {
    let is_part = |letter: &char| letter.is_alphanumeric() || *letter == '_';
    let name = |text: &str| text.trim_start().chars().take_while(is_part).collect::<String>();
    if !paths.starts_with('{') {
        return vec![name(paths)];
    }
    let (mut depth, mut names) = (0, Vec::new());
    for (at, letter) in paths.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            break;
        }
        if depth == 1 && matches!(letter, '{' | ',') {
            names.push(name(&paths[at + 1..]));
        }
    }
    names
}

/// Returns the names that follow `crate::` in the code of a file, without its tests.
fn modules_used(text: &str) -> BTreeSet<String> {
    let code = before_tests(text).lines().filter(|line| !line.trim_start().starts_with("//"));
    let code = code.collect::<Vec<_>>().join(" ");
    code.match_indices("crate::").flat_map(|(at, path)| first_names(&code[at + path.len()..])).collect()
}

/// Returns folders that import each other in a circle, if there are any. `files` are the files of
/// one package with their paths in it.
fn circle(files: &[(&str, &str)]) -> Option<String> {
    let mut left: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (path, text) in files {
        if let Some((folder, _)) = path.split_once('/') {
            left.entry(folder).or_default().extend(modules_used(text));
        }
    }
    let next = |left: &BTreeMap<&str, BTreeSet<String>>, own: &str| {
        left[own].iter().find(|used| *used != own && left.contains_key(used.as_str())).cloned()
    };
    // A folder that uses no other one is in no circle.
    while let Some(free) = left.keys().copied().find(|own| next(&left, own).is_none()) {
        left.remove(free);
    }
    let mut path = vec![left.keys().next()?.to_string()];
    while path.iter().filter(|folder| Some(*folder) == path.last()).count() < 2 {
        path.push(next(&left, path.last()?)?);
    }
    let start = path.iter().position(|folder| Some(folder) == path.last())?;
    Some(path.split_off(start).join(" uses "))
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

/// Returns every text file of the project, with its path from the root.
fn files() -> BTreeMap<String, String> {
    let (root, mut found) = (workspace(), BTreeMap::new());
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap().flatten() {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if [".git", "target", "book"].contains(&name.as_str()) {
                continue;
            } else if path.is_dir() {
                folders.push(path);
            } else if let Ok(text) = std::fs::read_to_string(&path) {
                found.insert(path.strip_prefix(&root).unwrap().to_string_lossy().into_owned(), text);
            }
        }
    }
    found
}

fn complain(rule: impl Fn(&str, &str) -> Vec<String>) {
    let files = files();
    assert!(files.len() > 20, "this does not look like the workspace: {:?}", files.keys());
    let complaints = files.iter().flat_map(|(path, text)| {
        rule(path, text).into_iter().map(move |complaint| format!("{path}: {complaint}"))
    });
    let complaints: Vec<String> = complaints.collect();
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
}

fn is_rust(path: &str) -> bool {
    path.ends_with(".rs")
}

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.contains("tests.rs") || is_declared_for_tests(path)
}

/// True if the `mod` line of this file stands below `#[cfg(test)]`.
fn is_declared_for_tests(path: &str) -> bool {
    let path = workspace().join(path);
    let (Some(dir), Some(name)) = (path.parent(), path.file_stem()) else { return false };
    let name = name.to_string_lossy();
    let declarations = ["", "pub(crate) "].map(|visible| format!("#[cfg(test)]\n{visible}mod {name};"));
    ["main.rs", "lib.rs", "mod.rs"].iter().any(|parent| {
        let text = std::fs::read_to_string(dir.join(parent)).unwrap_or_default();
        declarations.iter().any(|declaration| text.contains(declaration))
    })
}

#[test]
fn every_file_opens_with_its_purpose() {
    complain(|path, text| if is_rust(path) { opens_with_purpose(text) } else { vec![] });
    assert!(!opens_with_purpose("use std::fmt;\n//! late").is_empty());
}

#[test]
fn files_are_short() {
    complain(|path, text| if is_rust(path) && !is_test(path) { is_short(text) } else { vec![] });
    assert!(!is_short(&"x\n".repeat(FILE_LINES)).is_empty());
    assert!(is_short(&format!("#[cfg(test)]\nmod tests {{}}\n{}", "x\n".repeat(FILE_LINES))).is_empty());
    assert!(!is_short(&format!("#[cfg(test)]\nmod tests;\n{}", "x\n".repeat(FILE_LINES))).is_empty());
}

#[test]
fn no_banned_word_is_used() {
    let said = |text: &str| [uses_no_banned_word(text), ignores_no_test(text)].concat();
    complain(|path, text| if is_rust(path) { said(text) } else { vec![] });
    for (word, _) in WORDS {
        assert_eq!(uses_no_banned_word(&format!("a {word} b")).len(), 1, "{word}");
    }
    assert_eq!(ignores_no_test("#[test]\n#[ignore]\nfn a() {}").len(), 1);
}

/// The files that may make a command themselves. The first keeps root's rights from programs. The others start only
/// programs with a fixed name, or those that the caller's shell names.
const MAKE_COMMANDS: [&str; 8] = [
    "coordinator/os/src/root.rs",
    "coordinator/daemon/src/commands/container.rs",
    "coordinator/daemon/src/main.rs",
    "coordinator/daemon/src/startup/pid1.rs",
    "coordinator/daemon/src/bin/matriarch-guard/shell.rs",
    "coordinator/daemon/src/bin/matriarch-guard/shim.rs",
    "coordinator/postgres/build.rs",
    "coordinator/daemon/src/bin/matriarchctl/commands/edit_config.rs",
];

fn makes_no_command(text: &str) -> Vec<String> {
    let lines = before_tests(text).lines().filter(|line| line.contains("Command::new"));
    lines
        .map(|line| format!("this could run as root: use Program or root::command: {}", line.trim()))
        .collect()
}

#[test]
fn programs_are_started_in_one_place() {
    let is_product =
        |path: &str| ["api/", "config/", "coordinator/", "dcs/"].iter().any(|top| path.starts_with(top));
    let is_checked =
        |path: &str| is_rust(path) && !is_test(path) && is_product(path) && !MAKE_COMMANDS.contains(&path);
    complain(|path, text| if is_checked(path) { makes_no_command(text) } else { vec![] });
    assert_eq!(makes_no_command("Command::new(bin_dir.join(\"postgres\"))").len(), 1);
}

#[test]
fn errors_print_their_cause_once() {
    complain(|path, text| if is_rust(path) && !is_test(path) { causes_appear_once(text) } else { vec![] });
    assert_eq!(causes_appear_once("#[error(\"a: {0}\")]\nA(#[from] B),").len(), 1);
    assert!(causes_appear_once("#[error(\"a: {0}\")]\nA(B),").is_empty());
}

#[test]
fn no_file_names_a_path_of_one_machine() {
    complain(|_, text| names_no_place(text));
    for place in PLACES {
        assert_eq!(names_no_place(&format!("see {place}x")).len(), 1, "{place}");
    }
}

#[test]
fn each_comment_is_wrapped() {
    complain(|path, text| if is_rust(path) { comments_are_wrapped(text) } else { vec![] });
    assert_eq!(comments_are_wrapped(&format!("    // {}", "x".repeat(COLUMNS))).len(), 1);
}

#[test]
fn the_book_is_wrapped() {
    // That page is made from the help texts, which the terminal wraps.
    let is_written = |path: &str| path.ends_with(".md") && path != "docs/src/reference/cli.md";
    complain(|path, text| if is_written(path) { text_is_wrapped(text) } else { vec![] });
    let long = "x".repeat(COLUMNS + 1);
    assert_eq!(text_is_wrapped(&long).len(), 1);
    assert!(text_is_wrapped(&format!("| {long} |\n```\n{long}\n```\n")).is_empty());
}

#[test]
fn folders_and_dependencies_keep_to_the_plan() {
    let entries = std::fs::read_dir(workspace()).unwrap().flatten();
    let folders: Vec<String> = entries
        .filter(|entry| entry.path().is_dir())
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| ![".git", "target", "chaos-reports"].contains(&name.as_str()))
        .collect();
    assert_eq!(folders_are_planned(folders.iter().map(String::as_str)), Vec::<String>::new());
    assert_eq!(folders_are_planned(["api", "misc"].into_iter()).len(), 1);
    for (krate, folder) in PACKAGES {
        let manifest = std::fs::read_to_string(workspace().join(folder).join("Cargo.toml")).unwrap();
        assert_eq!(depends_leftwards(krate, &manifest), Vec::<String>::new());
        assert!(krate != "matriarch-services" || !manifest.contains("matriarch-node"));
    }
    assert_eq!(
        depends_leftwards(
            "matriarch-dcs",
            "matriarch-config.workspace = true\nmatriarch-api = { path = \"../api\" }\n"
        )
        .len(),
        1
    );
}

#[test]
fn the_deciding_library_is_pure() {
    complain(|path, text| match path.strip_prefix("coordinator/core/src/") {
        Some(file) if is_rust(path) => library_is_pure(text, file == "lib.rs"),
        _ => vec![],
    });
    assert_eq!(library_is_pure("mod a;", true).len(), 1);
    assert_eq!(library_is_pure("use std::fs;", false).len(), 1);
    assert_eq!(library_is_pure("let c = api::client::Client::new();", false).len(), 1);
    assert!(library_is_pure("use dcs::{Lsn, Moment};\nuse config::NodeName;", false).is_empty());
}

#[test]
fn folders_import_each_other_in_no_circle() {
    let all = files();
    for source in SOURCES {
        let own = all.iter().filter_map(|(path, text)| {
            let path = path.strip_prefix(source)?.strip_prefix('/')?;
            (is_rust(path) && !is_test(&format!("{source}/{path}"))).then_some((path, text.as_str()))
        });
        let own: Vec<(&str, &str)> = own.collect();
        assert!(!own.is_empty(), "{source} has no files");
        assert_eq!(circle(&own), None, "{source}: move what both need into a third folder");
    }
    let planted = [
        ("a/mod.rs", "use crate::{\n    b::{self, C},\n    d,\n};"),
        ("b/x.rs", "// crate::a\nfn f() {\n    crate::d::g();\n}"),
        ("d/mod.rs", "use crate::e::F;\n#[cfg(test)]\nmod tests {\n    use crate::a::H;\n}"),
        ("e.rs", "use crate::a::H;"),
    ];
    assert_eq!(circle(&planted), None);
    let closed = [planted.as_slice(), &[("d/y.rs", "use crate::a::H;")]].concat();
    assert_eq!(circle(&closed).as_deref(), Some("a uses b uses d uses a"));
}
