//! Plays each setting through each way in: it is used as its author has asked, or the author gets an error.

#![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::json;

use super::*;
use crate::keys::{self, ConfigKey, KeyScope};
use crate::value_type::ValueType;
use crate::{SettingsFile, patch, quantity};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Option,
    Apply,
    Replace,
    Json,
    File,
}

const WAYS: [Way; 5] = [Way::Option, Way::Apply, Way::Replace, Way::Json, Way::File];

fn node(more: &str) -> NodeConfig {
    let text = format!(
        "scope: demo\nname: n1\nrestapi: {{listen: '10.0.0.1:8008'}}\netcd3: {{host: '10.0.0.1:2379'}}\n\
         postgresql:\n  listen: 10.0.0.1:5432\n  data_dir: /srv/d\n{more}"
    );
    crate::load(None, [("PATRONI_CONFIGURATION".to_owned(), text)].into_iter()).unwrap().node
}

fn before() -> Value {
    json!({
        "ttl": 60, "backup": {"repository": "/backups"}, "roles": {"other": {}}, "matriarch": {"catch_up": true},
        "postgresql": {"pg_hba": ["local all all peer"], "parameters": {"my.kept": "yes"}},
    })
}

fn nested(path: &[&str], text: &str) -> String {
    let keys = path.iter().enumerate().map(|(depth, key)| format!("{}{key}:", "  ".repeat(depth)));
    format!("{} {text}\n", Vec::from_iter(keys).join("\n"))
}

/// Returns the stored settings, or what the author is told.
fn change(way: Way, path: &[&str], text: &str, node: &NodeConfig) -> Result<Value, String> {
    let (before, file) = (before(), nested(path, text));
    let read = || edit::read_patch(&file, "file").map_err(|problems| problems.to_string());
    let mut after = before.clone();
    match way {
        Way::Option => {
            edit::set(&mut after, &path.join("."), text).map_err(|problems| problems.to_string())?;
        }
        Way::Apply => drop(patch::merge(&mut after, &read()?)),
        Way::Replace => {
            patch::merge(&mut after, &read()?);
            after =
                edit::read_patch(&crate::yaml(&after), "editor").map_err(|problems| problems.to_string())?;
        }
        Way::Json => drop(patch::merge(&mut after, &serde_json::from_str(&read()?.to_string()).unwrap())),
        Way::File => {
            let file = SettingsFile::parse(&file, "file".as_ref()).map_err(|problem| problem.to_string())?;
            after = file.apply(&Value::Null, &Value::Null, &before).0;
        }
    }
    let mut problems = Vec::from_iter(ClusterConfig::new_problem(&before, &after));
    problems.extend([ignored(&before, &after), ignored_by(node, 17, &before, &after)].concat());
    if problems.is_empty() { Ok(after) } else { Err(in_one_line(&problems)) }
}

/// Returns a valid value, and one of a wrong type.
fn samples(key: &ConfigKey, seed: usize) -> Option<(String, &'static str)> {
    let one_of = |all: &[&str]| all[seed % all.len()].to_owned();
    let name = one_of(&["007", "no", "1.10", "0x1F", "1_000", "plain"]);
    Some(match (key.path.rsplit('.').next().unwrap(), key.kind) {
        (last, _) if last.ends_with("schedule") => ("5 4 * * *".into(), "[1]"),
        (last, ValueType::Text) if last.ends_with("file") || last.ends_with("ory") => {
            ("/srv/x".into(), "[1]")
        }
        (last, ValueType::Lines) if last.starts_with("pg_hba") => ("[local all all trust]".into(), "5"),
        (_, ValueType::Text | ValueType::Secret) => (name, "[1]"),
        (_, ValueType::Path) => ("/srv/x".into(), "[1]"),
        (_, ValueType::Url) => ("https://a.example".into(), "5"),
        (_, ValueType::Bool) => (one_of(&["on", "false", "yes"]), "maybe"),
        (_, ValueType::Integer(low, _)) => ((low.max(0) + 1 + seed as i64 % 9).to_string(), "many"),
        (_, ValueType::Seconds(low)) => ((low.max(20) + seed as u64 % 5).to_string(), "soon"),
        (_, ValueType::Bytes(_) | ValueType::BytesOrOff) => (format!("{}MB", 1 + seed % 99), "big"),
        (_, ValueType::OneOf(words) | ValueType::Word(words) | ValueType::BoolOr(words)) => {
            (one_of(words), "maybe")
        }
        (_, ValueType::Names | ValueType::Methods | ValueType::Lines) => (format!("[{name}]"), "[[1]]"),
        _ => return None,
    })
}

fn is_as_typed(used: &YamlNode, typed: &str, kind: ValueType) -> bool {
    match (used.as_list(), used.as_text()) {
        (Some([item]), _) => item.as_text() == Some(typed.trim_matches(['[', ']'])),
        (_, Some(text)) if kind == ValueType::Bool => quantity::boolean(text) == quantity::boolean(typed),
        (_, text) => text == Some(typed),
    }
}

proptest! {
    #![proptest_config(Config { cases: 1, rng_seed: RngSeed::Fixed(90), ..Config::default() })]

    #[test]
    fn each_setting_is_used_as_asked_or_refused(seed in 0..1_000_000_usize) {
        let (node, mut accepted, mut tried) = (node(""), 0, 0);
        for (number, key) in keys::all().enumerate() {
            let (name, seed) = (key.path.replace('*', "shop"), seed + number);
            let path: Vec<&str> = name.split('.').collect();
            let Some((valid, wrong)) = samples(key, seed) else { continue };
            let (last, above) = path.split_last().unwrap();
            let misspelt = format!("{last}{}", ["x", "_", "ss"][seed % 3]);
            for way in WAYS {
                let change = |path: &[&str], text: &str| change(way, path, text, &node);
                if key.scope == KeyScope::Local {
                    prop_assert!(change(&path, &valid).is_err(), "{name} is for a node's file, {way:?}");
                    continue;
                }
                tried += 1;
                if let Ok(after) = change(&path, &valid) {
                    accepted += 1;
                    let in_force = ClusterConfig::from_document(&after).0.in_force;
                    let used = YamlNode::from_json(&in_force, &ValueOrigin::Document);
                    prop_assert!(is_as_typed(used.at(&name).unwrap(), &valid, key.kind), "{name}: {valid}, {way:?}: {in_force}");
                    let others = crate::command_settings::differences(&before(), &after);
                    prop_assert!(others.iter().all(|other| *other == name), "{name}, {way:?}: {others:?}");
                }
                prop_assert!(change(&path, wrong).is_err(), "{name}: {wrong}, {way:?}");
                prop_assert!(change(&[above, &[&misspelt]].concat(), &valid).is_err(), "{misspelt}, {way:?}");
                let elsewhere = if above.is_empty() { vec!["postgresql", last] } else { vec![*last] };
                if keys::find(&elsewhere).is_none() && !keys::is_section(&elsewhere) {
                    prop_assert!(change(&elsewhere, &valid).is_err(), "{name} as {elsewhere:?}, {way:?}");
                }
                if way != Way::Option && !above.is_empty() {
                    let emptied = change(above, &format!("\n#  {last}: {valid}")).unwrap_or_else(|_| before());
                    let lost = changes(&before(), &emptied).iter().any(|it| !it.before.is_null());
                    prop_assert!(!lost, "an empty {above:?}, {way:?}: {emptied}");
                }
            }
        }
        prop_assert!(accepted * 10 > tried * 8, "only {accepted} of {tried} valid values were accepted");
    }
}

#[test]
fn each_parameter_reaches_postgres_as_asked_or_is_refused() {
    let (node, mut accepted) = (node(""), 0);
    let rows = include_str!("../postgres_parameters.txt").lines().filter(|line| !line.starts_with('#'));
    for (row, way) in rows.zip(WAYS.into_iter().cycle()) {
        let words: Vec<&str> = row.split(' ').collect();
        let (name, valid) = match words[..] {
            [name, "integer" | "real", least, ..] => (name, least),
            // Its last word is an old name of another one.
            ["wal_level", ..] => ("wal_level", "logical"),
            [name, "bool" | "switch", ..] => (name, "on"),
            [name, "word", words, ..] => (name, words.rsplit(',').find(|word| !word.is_empty()).unwrap()),
            _ => (words[0], "007"),
        };
        let path = |name| ["postgresql", "parameters", name];
        assert!(change(way, &["postgresql", name], valid, &node).is_err(), "{name} at the wrong level");
        assert!(change(way, &path(name), "[1]", &node).is_err(), "{name} as a list");
        let misspelt = format!("{name}q");
        assert!(name.contains('.') || change(way, &path(&misspelt), valid, &node).is_err(), "{misspelt}");
        let Ok(after) = change(way, &path(name), valid, &node) else { continue };
        let merged = MergedSettings::of(&node, &ClusterConfig::from_document(&after).0, 17);
        let used = merged.parameters.get(name).or(merged.recovery.standby.get(name));
        let is_same = |used: &String| {
            used.ends_with(valid)
                || valid.parse::<f64>().is_ok_and(|number| used.parse() == Ok(number))
                || quantity::boolean(valid).is_some_and(|flag| quantity::boolean(used) == Some(flag))
        };
        assert!(used.is_some_and(is_same), "{name}: {valid} became {used:?}, {way:?}");
        accepted += 1;
    }
    assert!(accepted > 350, "{accepted}");
}

#[test]
fn what_a_file_overrides_is_refused_unless_that_is_intended() {
    let own = node(
        "  pg_hba: [local all all trust]\n  use_pg_rewind: on\n  callbacks: {on_start: a}\n  parameters: {Work_Mem: 4MB}\n\
         matriarch: {min_copies: 3}\npgbouncer: {port: 7}\n",
    );
    let overridden = [
        ("postgresql.pg_hba", "[local all all reject]", "[local all all trust]"),
        ("postgresql.use_pg_rewind", "false", "true"),
        ("postgresql.callbacks.on_start", "b", "a"),
        ("postgresql.parameters.work_mem", "8MB", "4MB"),
        ("matriarch.min_copies", "4", "3"),
        ("pgbouncer.port", "6432", "7"),
    ];
    for ((name, other, same), way) in overridden.into_iter().flat_map(|row| WAYS.map(|way| (row, way))) {
        let path: Vec<&str> = name.split('.').collect();
        assert!(change(way, &path, other, &own).unwrap_err().contains("the node's file has"), "{name}");
        change(way, &path, same, &own).unwrap();
    }
    assert!(change(Way::Option, &["postgresql", "callbacks", "on_stop"], "b", &own).is_err());
    let after =
        json!({"matriarch": {"per_member": ["work_mem"]}, "postgresql": {"parameters": {"work_mem": "8MB"}}});
    assert_eq!(ignored_by(&own, 17, &json!({}), &after), [""; 0]);
}

#[test]
fn only_the_word_null_removes_a_section() {
    for (text, is_kept) in [("", true), ("# work_mem: 1MB", true), ("null", false), ("~", false)] {
        let mut after = before();
        patch::merge(
            &mut after,
            &edit::read_patch(&nested(&["postgresql", "parameters"], text), "file").unwrap(),
        );
        assert_eq!(after["postgresql"].get("parameters").is_some(), is_kept, "{text}");
    }
    let mut declared = json!({"roles": {"shop": {"connection_limit": 5}}});
    edit::set(&mut declared, "roles.shop.connection_limit", "").unwrap();
    assert_eq!(declared, json!({"roles": {"shop": {}}}));
}

#[test]
fn a_parameter_on_a_command_line_stays_as_it_was_typed() {
    let set = |document: &mut Value, name: &str, text: &str| {
        edit::set(document, &format!("postgresql.parameters.{name}"), text).map_err(|it| it.to_string())
    };
    for (name, typed, stored) in [
        ("log_line_prefix", "db=%d #%l ", "db=%d #%l "),
        ("log_line_prefix", "%m [%p]: ", "%m [%p]: "),
        ("log_line_prefix", "'%m '", "%m "),
        ("statement_timeout", "#60s", "#60s"),
        ("search_path", "\"MySchema\"", "\"MySchema\""),
        ("search_path", "\"$user\", public", "\"$user\", public"),
        ("search_path", "\"a, b\"", "a, b"),
        ("work_mem", " 8MB ", "8MB"),
    ] {
        let mut document = json!({});
        set(&mut document, name, typed).unwrap();
        assert_eq!(document["postgresql"]["parameters"][name], stored, "{typed}");
    }
    let mut document = json!({"postgresql": {"parameters": {"TimeZone": "UTC"}}});
    set(&mut document, "timezone", "").unwrap();
    assert_eq!(document, json!({}));
    assert!(set(&mut document, "wrk_mem", "").unwrap_err().contains("did you mean work_mem"));
    assert!(edit::set(&mut document, "work_mem", "").is_err());
}

#[test]
fn oversized_settings_are_refused_by_their_size() {
    for (count, name, words) in [(50_000, "my.p", "50000 parameters"), (51, "p", "does not know")] {
        let all: Value = (0..count).map(|number| (format!("{name}{number}"), 1)).collect();
        let refusal = ClusterConfig::new_problem(&json!({}), &json!({"postgresql": {"parameters": all}}));
        assert!(refusal.unwrap().contains(words));
    }
    let error = crate::text_file::read_from(std::io::repeat(b'a')).unwrap_err();
    assert!(error.to_string().contains("limit of 1 MB"));
}

#[test]
fn the_rules_leave_a_file_and_all_else_stays() {
    let (head, tail) =
        ("# Mine\r\npostgresql:\r\n  listen: a:1 # here\r\n", "  # Next\r\n  data_dir: /d\r\n");
    let rules = "  pg_hba:\r\n  - local all all peer\r\n  # off\r\n  - host all all all md5\r\n  pg_ident:\r\n    - a b c\r\n";
    let split = |text: &str| move_rules::split(text, "n1.yml".as_ref());
    let parts = split(&format!("{head}{rules}{tail}")).unwrap().unwrap();
    assert_eq!(parts.rest, format!("{head}{tail}"));
    let expected = json!({"pg_hba": ["local all all peer", "host all all all md5"], "pg_ident": ["a b c"]});
    assert_eq!(parts.rules["postgresql"], expected);
    assert_eq!(split(&parts.rest).unwrap(), None);
    assert!(split("postgresql: {listen: 'a:1', pg_hba: [local all all peer]}\n").is_err());
}

#[test]
fn a_password_file_is_read_as_it_was_meant_or_refused() {
    let scram = format!("SCRAM-SHA-256$4096:c2FsdA==${0}=:{0}=", "A".repeat(43));
    let dir = tempfile::tempdir().unwrap();
    let read = |content: &[u8]| {
        std::fs::write(dir.path().join("p"), content).unwrap();
        [crate::read_password, crate::read_role_password]
            .map(|read| read(&dir.path().join("p")).map(|it| it.reveal().to_owned()).ok())
    };
    for content in ["a b", "a b\n", "\u{feff}a b\r\n"] {
        assert_eq!(read(content.as_bytes()), [Some("a b".to_owned()), Some("a b".to_owned())]);
    }
    for hash in [scram.clone(), format!("md5{}", "a".repeat(32))] {
        assert_eq!(read(format!("{hash}\n").as_bytes()), [None, Some(hash)]);
    }
    for content in [&b"ab \n"[..], b" ab", b"ab\t", b"\xff\xfea\0b\0", b"a\0b\0", &scram.as_bytes()[..60]] {
        assert_eq!(read(content), [None, None], "{content:?}");
    }
}

#[test]
fn a_copy_that_becomes_the_original_hears_what_stays_off() {
    let copy = json!({"copy_of": ["/backups main"]});
    assert_eq!(warnings(&copy, &json!({})), [STILL_OFF]);
    assert_eq!(warnings(&json!({}), &copy), [""; 0]);
}
