//! Replication slots in the cluster settings: permanent slots, and slots that matriarch must not
//! drop (as in Patroni). Invalid entries are left out and reported.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::problem::Problem;
use crate::tree::{YamlNode, YamlValue};
use crate::{keys, read};

/// A replication slot on every node that can become leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermanentSlot {
    /// A physical slot.
    Physical {
        /// Create the slot only in this kind of cluster. `None`: always.
        only: Option<ClusterKind>,
    },
    /// A logical slot.
    Logical {
        /// The database.
        database: String,
        /// The output plugin.
        plugin: String,
    },
}

/// The kind of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterKind {
    /// It takes writes.
    Primary,
    /// It is a standby cluster.
    Standby,
}

/// Describes slots that matriarch must not drop. A slot must match all given fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotMatcher {
    /// Its name.
    pub name: Option<String>,
    /// `physical` or `logical`.
    pub kind: Option<String>,
    /// Its database.
    pub database: Option<String>,
    /// Its output plugin.
    pub plugin: Option<String>,
}

/// The current and old names of the section. The first one with entries is used.
const SECTIONS: [&str; 3] = ["permanent_replication_slots", "permanent_slots", "slots"];

/// The maximum length of a slot name in bytes (NAMEDATALEN - 1).
const LONGEST: usize = 63;

/// Reads the permanent slots, and the problems of invalid ones.
pub(crate) fn permanent(tree: &YamlNode) -> (BTreeMap<String, PermanentSlot>, Vec<Problem>) {
    let (mut slots, mut problems) = (BTreeMap::new(), Vec::new());
    let section = SECTIONS.iter().find_map(|name| {
        let node = tree.get(name)?;
        (!node.entries().is_empty()).then_some((*name, node))
    });
    let Some((section, node)) = section else { return (slots, problems) };
    for entry in node.entries() {
        let path = format!("{section}.{}", entry.key);
        match slot(&entry.key, &entry.node) {
            Ok(slot) => drop(slots.insert(entry.key.clone(), slot)),
            Err((found, advice)) => problems.push(Problem::error(&entry.place, &path, found, advice)),
        }
    }
    (slots, problems)
}

fn slot(name: &str, node: &YamlNode) -> Result<PermanentSlot, (&'static str, &'static str)> {
    let legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    if name.is_empty() || name.len() > LONGEST || !name.chars().all(legal) {
        let advice = "use lower-case letters, digits and underscores, at most 63";
        return Err(("is not a valid replication slot name", advice));
    }
    match &node.shape {
        YamlValue::Null | YamlValue::Map(_) => {}
        // As in Patroni, an empty value means a physical slot.
        YamlValue::Text { text, .. } if matches!(text.as_str(), "" | "0" | "false") => {}
        YamlValue::Text { .. } | YamlValue::List(_) => {
            let advice = "write a section such as {type: physical}, or {type: logical, database: app, plugin: pgoutput}";
            return Err(("does not describe a replication slot", advice));
        }
    }
    let (database, plugin) = (read::text(node, "database"), read::text(node, "plugin"));
    let only = match read::text(node, "cluster_type").as_deref() {
        None => None,
        Some("primary") => Some(ClusterKind::Primary),
        Some("standby") => Some(ClusterKind::Standby),
        Some(_) => return Err(("has a cluster_type that does not exist", "write primary or standby")),
    };
    match (read::text(node, "type").as_deref(), database, plugin) {
        (None | Some("logical"), Some(database), Some(plugin)) => {
            Ok(PermanentSlot::Logical { database, plugin })
        }
        (Some("logical"), ..) => Err(("is a logical slot without a database or a plugin", "write both")),
        (None | Some("physical"), ..) => Ok(PermanentSlot::Physical { only }),
        (Some(_), ..) => Err(("has a type that does not exist", "write physical or logical")),
    }
}

/// Reads the slots that must not be dropped. An empty or unreadable entry matches all slots.
/// Invalid permanent slots are not dropped either.
pub(crate) fn ignored(tree: &YamlNode) -> (Vec<SlotMatcher>, Vec<Problem>) {
    let mut problems = Vec::new();
    let mut matchers: Vec<SlotMatcher> = permanent(tree).1.into_iter().map(|bad| named(&bad.path)).collect();
    let Some(node) = tree.get("ignore_slots") else { return (matchers, problems) };
    let list = match &node.shape {
        YamlValue::List(list) => list.as_slice(),
        YamlValue::Text { text, .. } if text.is_empty() => &[],
        _ => std::slice::from_ref(node),
    };
    for item in list {
        if !item.is_section() || node.as_list().is_none() {
            let advice = "write a list such as [{name: theirs}, {type: logical, plugin: pgoutput}]; until then no slot is dropped";
            problems.push(Problem::error(
                &item.place,
                "ignore_slots",
                "does not say which slots to match",
                advice,
            ));
            matchers.push(SlotMatcher::default());
            continue;
        }
        problems.extend(unclear(item));
        matchers.push(SlotMatcher {
            name: read::text(item, "name"),
            kind: read::text(item, "type"),
            database: read::text(item, "database"),
            plugin: read::text(item, "plugin"),
        });
    }
    (matchers, problems)
}

/// Reports unclear entries. They are still used, because an entry that matches more slots only
/// prevents more drops.
fn unclear(item: &YamlNode) -> Vec<Problem> {
    let (path, fields) = ("ignore_slots", ["name", "type", "database", "plugin"]);
    let mut problems = Vec::new();
    for entry in item.entries().iter().filter(|entry| !fields.contains(&&*entry.key)) {
        let advice = match keys::near(&entry.key, fields.into_iter()) {
            Some(suggestion) => format!("did you mean {suggestion}?"),
            None => format!("slots are matched by {}", fields.join(", ")),
        };
        let found = format!("names {:?}, which is not a slot attribute", entry.key);
        problems.push(Problem::warning(&entry.place, path, found, advice));
    }
    if !item.entries().iter().any(|entry| fields.contains(&&*entry.key)) {
        let advice = "write at least one of name, type, database and plugin, unless another program manages every slot";
        problems.push(Problem::warning(
            &item.place,
            path,
            "has an entry that every slot matches, so none is dropped",
            advice,
        ));
    }
    let kind = read::text(item, "type").filter(|kind| !["physical", "logical"].contains(&&**kind));
    if let Some(kind) = kind {
        let found = format!("has the type {kind:?}, which no slot has");
        problems.push(Problem::warning(&item.place, path, found, "write physical or logical"));
    }
    problems
}

fn named(path: &str) -> SlotMatcher {
    let name = path.split_once('.').map(|(_, name)| name.to_owned());
    SlotMatcher { name, ..SlotMatcher::default() }
}

/// All problems of both sections.
pub(crate) fn problems(tree: &YamlNode) -> Vec<Problem> {
    [permanent(tree).1, ignored(tree).1].concat()
}
