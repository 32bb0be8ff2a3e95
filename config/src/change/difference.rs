//! The difference between two documents of settings: for checks, for people, and for the way back.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::public_settings;

/// The most lines of a description, and the most characters in one.
const MAX_LINES: usize = 20;
const MAX_LINE: usize = 300;
/// The texts that a description shows besides the public ones. They are names, not secrets.
const NAMES: [&str; 6] = ["owner", "roles", "member_of", "connection_limit", "password_file", "repository"];

/// A setting that differs between two documents.
pub(crate) struct ChangedSetting<'a> {
    /// Its path, for example `postgresql.parameters.work_mem`.
    pub path: String,
    /// The parts of the path. A name may have dots.
    pub keys: Vec<&'a str>,
    pub before: &'a Value,
    pub after: &'a Value,
}

/// Returns the settings that differ, sorted by their paths.
pub(crate) fn changes<'a>(before: &'a Value, after: &'a Value) -> Vec<ChangedSetting<'a>> {
    let mut found = Vec::new();
    collect(before, after, &[], &mut found);
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

fn keys_of<'a>(before: &'a Value, after: &'a Value) -> BTreeSet<&'a String> {
    [before, after].into_iter().filter_map(Value::as_object).flat_map(Map::keys).collect()
}

fn collect<'a>(before: &'a Value, after: &'a Value, path: &[&'a str], found: &mut Vec<ChangedSetting<'a>>) {
    if before == after {
        return;
    }
    // List the settings of a section also if it is new, was removed, or replaces another value.
    let keys = keys_of(before, after);
    // A value that replaces a section, or is replaced by one, is a change of its own.
    let is_value = |value: &Value| !value.is_object() && !value.is_null();
    if keys.is_empty() || is_value(before) || is_value(after) {
        found.push(ChangedSetting { path: path.join("."), keys: path.to_vec(), before, after });
    }
    for key in keys {
        let value = |section: &'a Value| section.get(key).unwrap_or(&Value::Null);
        collect(value(before), value(after), &[path, &[key.as_str()]].concat(), found);
    }
}

/// Returns the patch that leads from `after` back to `before`.
#[must_use]
pub fn way_back(before: &Value, after: &Value) -> Value {
    if !before.is_object() || !after.is_object() {
        return before.clone();
    }
    let differing = keys_of(before, after).into_iter().filter(|key| before.get(key) != after.get(key));
    differing
        .map(|key| {
            let [before, after] = [before, after].map(|section| section.get(key).unwrap_or(&Value::Null));
            (key.clone(), way_back(before, after))
        })
        .collect()
}

/// Returns one line for each difference, without secrets.
#[must_use]
pub fn describe(before: &Value, after: &Value) -> Vec<String> {
    let mut lines: Vec<String> = changes(before, after).iter().flat_map(lines_of).collect();
    lines.dedup();
    if let more @ 1.. = lines.len().saturating_sub(MAX_LINES) {
        lines.truncate(MAX_LINES);
        lines.push(format!("and {more} more"));
    }
    let printable = |line: &String| line.replace(char::is_control, " ").chars().take(MAX_LINE).collect();
    lines.iter().map(printable).collect()
}

fn lines_of(change: &ChangedSetting<'_>) -> Vec<String> {
    let ChangedSetting { path, keys, before, after } = change;
    let is_name =
        matches!(keys[..], ["roles" | "databases", _, key] | ["backup", key] if NAMES.contains(&key));
    let shown =
        |value: &Value| match if is_name { value.clone() } else { public_settings::reduce(keys, value) } {
            Value::Null => "(none)".to_owned(),
            Value::String(text) => text,
            other => other.to_string(),
        };
    let (old, new) = (items(before), items(after));
    match keys[..] {
        // These names are SQL.
        ["drill", "queries", _] => vec!["drill.queries has changed".to_owned()],
        _ if (before.is_array() || after.is_array()) && old != new => {
            let only_in = |list: &'_ Value, other: &BTreeSet<String>, sign: char| -> Vec<String> {
                let own =
                    list.as_array().into_iter().flatten().filter(|item| !other.contains(&item.to_string()));
                own.map(|item| format!("{path}: {sign} {}", shown(item))).collect()
            };
            [only_in(before, &new, '-'), only_in(after, &old, '+')].concat()
        }
        _ => vec![format!("{path}: {} -> {}", shown(before), shown(after))],
    }
}

fn items(list: &Value) -> BTreeSet<String> {
    list.as_array().into_iter().flatten().map(Value::to_string).collect()
}
