//! Finds the parts of a change of the cluster's settings that the members would not use as they are written
//! (docs/src/design.md#settings).

pub mod difference;
pub mod edit;
pub mod move_rules;
pub(crate) mod overrides;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde_json::Value;

use self::difference::{ChangedSetting, changes};
use crate::problem::{Problem, ValueOrigin};
use crate::public_settings::has_parameters;
use crate::tree::YamlNode;
use crate::{
    ClusterConfig, MergedSettings, NodeConfig, SynchronousMode, managed_parameters, postgres_parameters,
    read, unsafe_parameters,
};

/// The size of the largest settings, in bytes of JSON.
pub const SIZE_LIMIT: usize = 256 << 10;
/// The most parameters of Postgres, and the most among them that no version has. Each of those costs a process.
const MAX_PARAMETERS: usize = 2000;
const MAX_UNKNOWN: usize = 50;
/// The most problems in one message.
const MAX_NAMED: usize = 5;

/// The warning for a copy that becomes the original.
const STILL_OFF: &str = "the copy's subscriptions, foreign servers and jobs of pg_cron stay off: the log of its first \
                         leader says how to allow them";

const OF_TRANSACTIONS: [&str; 3] =
    ["transaction_isolation", "transaction_read_only", "transaction_deferrable"];

/// The settings that commands change. A file or a way back would undo a pause or a promotion.
pub const SET_BY_COMMANDS: [(&str, &str); 7] = [
    ("copy_of", "matriarchctl edit-config"),
    (crate::DATABASE_MEMBERS, "matriarchctl member"),
    ("followers", "matriarchctl edit-config"),
    ("pause", "matriarchctl pause"),
    ("standby_cluster", "matriarchctl demote-cluster"),
    ("cluster_switchover", "matriarchctl switchover --to-cluster"),
    ("generations", "matriarchctl promote-cluster"),
];

/// Gives settings that come from a file or replace all others the present `database_members`. An older list, or none,
/// would end strict mode.
pub fn keep_database_members(present: &Value, new: &mut Value) {
    if let Some(names) = present.get(crate::DATABASE_MEMBERS)
        && let Some(settings) = new.as_object_mut()
    {
        settings.insert(crate::DATABASE_MEMBERS.to_owned(), names.clone());
    }
}

/// Joins problems to one message.
#[must_use]
pub fn in_one_line(problems: &[String]) -> String {
    let named = problems.iter().take(MAX_NAMED).cloned();
    let more = problems.len().checked_sub(MAX_NAMED).filter(|more| *more > 0);
    named.chain(more.map(|more| format!("and {more} more"))).collect::<Vec<_>>().join("; ")
}

/// Returns why the settings are too large. Those that are so already may stay.
#[must_use]
pub fn too_large(before: &Value, after: &Value) -> Option<String> {
    let sizes = |document: &Value| {
        let sections = document.get("postgresql").and_then(Value::as_object).into_iter().flatten();
        let sections = sections.filter(|(name, _)| has_parameters(&["postgresql", name]));
        let names: Vec<&String> =
            sections.filter_map(|(_, all)| all.as_object()).flat_map(|all| all.keys()).collect();
        let unknown =
            names.iter().filter(|name| !name.contains('.') && !postgres_parameters::is_parameter(name));
        [names.len(), unknown.count(), document.to_string().len()]
    };
    let limits = [
        (MAX_PARAMETERS, "parameters"),
        (MAX_UNKNOWN, "parameters that Postgres does not know"),
        (SIZE_LIMIT, "bytes"),
    ];
    let mut all = sizes(before).into_iter().zip(sizes(after)).zip(limits);
    let ((_, size), (limit, what)) = all.find(|((old, new), (limit, _))| new > limit && old <= limit)?;
    Some(format!("the settings are too large: they have {size} {what}, and the limit is {limit}"))
}

/// Returns the changed settings that no member would use: unknown ones, those at the wrong level, and values that
/// would be replaced.
#[must_use]
pub fn ignored(before: &Value, after: &Value) -> Vec<String> {
    let (config, mut problems) = ClusterConfig::from_document(after);
    let tree = YamlNode::from_json(after, &ValueOrigin::Document);
    let changed = set_by(before, after);
    // Other times are fitted into a new `ttl`. That is a fault only if this change has asked for them.
    let is_replaced = |(key, used): (&str, _)| {
        changed.iter().any(|it| it.path == key)
            && read::seconds(&tree, key).is_some_and(|asked| asked != used)
    };
    let times = [("loop_wait", config.loop_wait), ("retry_timeout", config.retry_timeout)];
    let timing = problems.extract_if(.., |problem| problem.path == "ttl").last();
    let timing = timing.filter(|_| times.into_iter().any(is_replaced));
    let mut names = BTreeSet::new();
    for entry in tree.at("postgresql.parameters").map(YamlNode::entries).unwrap_or_default() {
        let (name, path) = (entry.key.to_lowercase(), format!("postgresql.parameters.{}", entry.key));
        let Some(value) = entry.node.as_text() else { continue };
        let warning = |found: &str, advice: &str| Problem::warning(&entry.place, &path, found, advice);
        problems.extend(match managed_parameters::find(&name) {
            _ if !names.insert(name.clone()) => Some(warning("is there twice, in other letters", "keep one")),
            Some(managed) if !managed.accepts.accepts(value) => {
                Some(managed.refusal(&entry.place, &path, value))
            }
            None if ["data_directory", "config_file"].contains(&name.as_str()) => {
                Some(warning("is ignored", "set postgresql.data_dir or config_dir in each node's file"))
            }
            None if OF_TRANSACTIONS.contains(&name.as_str()) => {
                Some(warning("is set anew by each transaction", &format!("set default_{name}")))
            }
            None if name == "synchronous_standby_names"
                && config.synchronous.mode != SynchronousMode::Off =>
            {
                Some(warning(
                    "is ignored, because synchronous_mode is on",
                    "set synchronous_node_count instead",
                ))
            }
            _ => postgres_parameters::mistyped(&entry.place, &path, &name),
        });
    }
    if read::integer(&tree, "synchronous_node_count").is_some_and(|count| count < 1) {
        let (found, advice) = ("is at least 1", "to wait for no standby, set synchronous_mode to off");
        problems.push(Problem::warning(&ValueOrigin::Document, "synchronous_node_count", found, advice));
    }
    let mut found = about(&changed, problems);
    found.extend(timing.iter().map(sentence));
    found
}

/// Returns what the author of a change should know, although the members use it.
#[must_use]
pub fn warnings(before: &Value, after: &Value) -> Vec<String> {
    let mut found = about(&set_by(before, after), risks(after));
    for change in changes(before, after) {
        let is_empty = change.after.is_null() || change.after.as_array().is_some_and(Vec::is_empty);
        match change.keys[..] {
            ["postgresql", file @ ("pg_hba" | "pg_ident")] if is_empty => {
                found
                    .push(format!("without {}, each member keeps its {file}.conf as it is now", change.path));
            }
            ["copy_of"] if is_empty => found.push(STILL_OFF.to_owned()),
            ["postgresql", "parameters", name] => {
                let sections = after.get("postgresql").and_then(Value::as_object).into_iter().flatten();
                for (section, all) in sections.filter(|(section, _)| section.starts_with("parameters_")) {
                    let mut names = all.as_object().into_iter().flat_map(serde_json::Map::keys);
                    if names.any(|other| other.eq_ignore_ascii_case(name)) {
                        found.push(format!(
                            "postgresql.{section} overrides {name} on the members with that role"
                        ));
                    }
                }
            }
            _ => {}
        }
    }
    found
}

/// Returns the changed settings that this node would not use, because of its file or its version of Postgres.
#[must_use]
pub fn ignored_by(node: &NodeConfig, server_major: u32, before: &Value, after: &Value) -> Vec<String> {
    let merged = |document| MergedSettings::of(node, &ClusterConfig::from_document(document).0, server_major);
    let (old, new) = (merged(before), merged(after));
    let (tree, changed) = (YamlNode::from_json(after, &ValueOrigin::Document), set_by(before, after));
    let known: BTreeSet<String> = old.warnings.iter().chain(&risks(after)).map(sentence).collect();
    let mut found: Vec<String> = new.warnings.iter().map(sentence).filter(|it| !known.contains(it)).collect();
    for change in &changed {
        let path = &change.path;
        let file = [("postgresql.pg_hba", "hba_file"), ("postgresql.pg_ident", "ident_file")]
            .into_iter()
            .find(|(rules, file)| path.starts_with(rules) && new.parameters.contains_key(*file));
        if let Some((_, file)) = file {
            found.push(format!("{path} has no effect, because the parameter {file} names another file"));
        } else if let Some(key) = node.own_settings.overriding(change, &tree) {
            let advice = match key.as_str() {
                "postgresql.pg_hba" | "postgresql.pg_ident" => {
                    "make the rules in all files the same, and run matriarchctl move-rules on each member"
                }
                _ => "remove it there and reload, or if that is intended, add it to matriarch.per_member",
            };
            found.push(format!("{path} has no effect, because the node's file has {key}: {advice}"));
        }
    }
    found
}

/// Returns the settings that get a new value.
fn set_by<'a>(before: &'a Value, after: &'a Value) -> Vec<ChangedSetting<'a>> {
    let mut all = changes(before, after);
    all.retain(|change| !change.after.is_null());
    all
}

/// Returns the parameters that can lose data.
fn risks(document: &Value) -> Vec<Problem> {
    let tree = YamlNode::from_json(document, &ValueOrigin::Document);
    let is_synchronous = unsafe_parameters::is_synchronous(&tree, "");
    let risk = |entry: &crate::tree::YamlEntry| {
        let (name, value) = (entry.key.to_lowercase(), crate::merged_settings::value_of(&entry.node)?);
        let path = format!("postgresql.parameters.{name}");
        unsafe_parameters::problem(&entry.place, &path, (&name, &value), is_synchronous)
    };
    tree.at("postgresql.parameters")
        .map(YamlNode::entries)
        .unwrap_or_default()
        .iter()
        .filter_map(risk)
        .collect()
}

/// Returns the problems of the changed settings, and of the sections above them.
fn about(changed: &[ChangedSetting<'_>], problems: Vec<Problem>) -> Vec<String> {
    let above =
        changed.iter().flat_map(|change| (1..=change.keys.len()).filter_map(|end| change.keys.get(..end)));
    let paths: BTreeSet<String> = above.map(|keys| keys.join(".").to_lowercase()).collect();
    problems
        .into_iter()
        .filter(|it| paths.contains(&it.path.to_lowercase()))
        .map(|it| sentence(&it))
        .collect()
}

fn sentence(problem: &Problem) -> String {
    format!("{} {}; {}", problem.path, problem.found, problem.advice)
}
