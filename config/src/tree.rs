//! A configuration as written: text, lists and maps with their places. Values are not interpreted,
//! so `0755`, `1.10` and `on` stay exact.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::problem::ValueOrigin;
use crate::quantity;

/// A value with its place.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct YamlNode {
    pub(crate) place: ValueOrigin,
    pub(crate) shape: YamlValue,
}

/// The kind of a value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum YamlValue {
    Null,
    /// A scalar as written. `plain` means that it may be read as a number or boolean.
    Text {
        text: String,
        plain: bool,
    },
    List(Vec<YamlNode>),
    /// Entries in the order of the file, with unique keys.
    Map(Vec<YamlEntry>),
}

/// A key of a map with its value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct YamlEntry {
    pub(crate) key: String,
    pub(crate) place: ValueOrigin,
    pub(crate) node: YamlNode,
}

impl YamlNode {
    pub(crate) fn empty() -> Self {
        Self { place: ValueOrigin::Missing, shape: YamlValue::Map(Vec::new()) }
    }

    pub(crate) fn text(place: &ValueOrigin, text: &str) -> Self {
        Self { place: place.clone(), shape: YamlValue::Text { text: text.to_owned(), plain: true } }
    }

    /// Converts a JSON document. All values get the same place.
    pub(crate) fn from_json(value: &Value, place: &ValueOrigin) -> Self {
        let shape = match value {
            Value::Null => YamlValue::Null,
            Value::Bool(on) => YamlValue::Text { text: on.to_string(), plain: true },
            Value::Number(number) => YamlValue::Text { text: number.to_string(), plain: true },
            Value::String(text) => YamlValue::Text { text: text.clone(), plain: false },
            Value::Array(list) => YamlValue::List(list.iter().map(|v| Self::from_json(v, place)).collect()),
            Value::Object(map) => YamlValue::Map(
                map.iter()
                    .map(|(key, v)| YamlEntry {
                        key: key.clone(),
                        place: place.clone(),
                        node: Self::from_json(v, place),
                    })
                    .collect(),
            ),
        };
        Self { place: place.clone(), shape }
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.shape {
            YamlValue::Text { text, .. } => Some(text),
            _ => None,
        }
    }

    pub(crate) fn is_section(&self) -> bool {
        matches!(self.shape, YamlValue::Map(_))
    }

    pub(crate) fn as_list(&self) -> Option<&[Self]> {
        match &self.shape {
            YamlValue::List(list) => Some(list),
            _ => None,
        }
    }

    /// The entries of a map. Empty for other values.
    pub(crate) fn entries(&self) -> &[YamlEntry] {
        match &self.shape {
            YamlValue::Map(entries) => entries,
            _ => &[],
        }
    }

    /// The value of `key`. Null counts as missing, as in Patroni.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.entries().iter().find(|e| e.key == key).map(|e| &e.node).filter(|n| n.shape != YamlValue::Null)
    }

    /// The value at a path with dots.
    pub(crate) fn at(&self, path: &str) -> Option<&Self> {
        path.split('.').try_fold(self, |node, key| node.get(key))
    }

    /// The place of the value at `path`, or of the nearest section above it.
    pub(crate) fn place_of(&self, path: &str) -> ValueOrigin {
        let mut node = self;
        for key in path.split('.') {
            match node.get(key) {
                Some(next) => node = next,
                None => break,
            }
        }
        node.place.clone()
    }

    /// Sets the value at a path, and creates missing sections.
    pub(crate) fn put(&mut self, path: &str, value: Self) {
        let parts: Vec<&str> = path.split('.').collect();
        self.put_at(&parts, value);
    }

    fn put_at(&mut self, path: &[&str], value: Self) {
        let Some((key, rest)) = path.split_first() else {
            *self = value;
            return;
        };
        if !matches!(self.shape, YamlValue::Map(_)) {
            self.shape = YamlValue::Map(Vec::new());
        }
        let YamlValue::Map(entries) = &mut self.shape else { return };
        if !entries.iter().any(|e| e.key == *key) {
            let place = value.place.clone();
            let node = Self { place: place.clone(), shape: YamlValue::Null };
            entries.push(YamlEntry { key: (*key).to_owned(), place, node });
        }
        if let Some(entry) = entries.iter_mut().find(|e| e.key == *key) {
            entry.node.put_at(rest, value);
        }
    }

    /// Replaces the value at `path` by that of `good`, or by null.
    pub(crate) fn replace_invalid(&mut self, path: &[String], good: &Self) {
        let parts: Vec<&str> = path.iter().map(String::as_str).collect();
        let replacement = parts.iter().try_fold(good, |node, key| node.get(key)).cloned();
        let place = self.place.clone();
        self.put_at(&parts, replacement.unwrap_or(Self { place, shape: YamlValue::Null }));
    }

    /// Sets the value of one key, which may contain dots.
    pub(crate) fn set(&mut self, key: &str, value: Self) {
        self.take(key);
        if let YamlValue::Map(entries) = &mut self.shape {
            entries.push(YamlEntry { key: key.to_owned(), place: value.place.clone(), node: value });
        }
    }

    /// Removes a key from a map and returns its value.
    pub(crate) fn take(&mut self, key: &str) -> Option<Self> {
        let YamlValue::Map(entries) = &mut self.shape else { return None };
        let index = entries.iter().position(|e| e.key == key)?;
        Some(entries.remove(index).node)
    }

    /// Removes the value at a path with dots, and returns it.
    pub(crate) fn take_at(&mut self, path: &str) -> Option<Self> {
        let Some((key, rest)) = path.split_once('.') else { return self.take(path) };
        let YamlValue::Map(entries) = &mut self.shape else { return None };
        entries.iter_mut().find(|entry| entry.key == key)?.node.take_at(rest)
    }

    /// Merges `over` into this map: maps are merged, other values replace, null removes.
    pub(crate) fn merge(&mut self, over: Self) {
        let over_entries = match over.shape {
            YamlValue::Map(entries) => entries,
            shape => {
                *self = Self { place: over.place, shape };
                return;
            }
        };
        if !matches!(self.shape, YamlValue::Map(_)) {
            *self = Self { place: over.place, shape: YamlValue::Map(Vec::new()) };
        }
        let YamlValue::Map(entries) = &mut self.shape else { return };
        let mut over: BTreeMap<String, YamlEntry> = BTreeMap::new();
        let order: Vec<String> = over_entries.iter().map(|entry| entry.key.clone()).collect();
        over.extend(over_entries.into_iter().map(|entry| (entry.key.clone(), entry)));
        entries.retain_mut(|old| {
            let Some(new) = over.remove(&old.key) else { return true };
            match new.node.shape {
                YamlValue::Null => return false,
                YamlValue::Map(_) if old.node.is_section() => old.node.merge(new.node),
                _ => *old = new,
            }
            true
        });
        entries.extend(order.iter().filter_map(|key| over.remove(key)));
    }

    /// Converts the value to JSON by the rules of YAML 1.1. Postgres parameters keep their text.
    pub(crate) fn to_json(&self) -> Value {
        self.json(false)
    }

    /// Like `to_json`, but values stay text if their spelling would change.
    pub(crate) fn exact_json(&self) -> Value {
        self.json(true)
    }

    fn json(&self, exact: bool) -> Value {
        match &self.shape {
            YamlValue::Null => Value::Null,
            YamlValue::Text { text, plain: false } => Value::String(text.clone()),
            YamlValue::Text { text, plain: true } if exact => quantity::exact_json(text),
            YamlValue::Text { text, plain: true } => quantity::yaml_json(text),
            YamlValue::List(list) => Value::Array(list.iter().map(|n| n.json(exact)).collect()),
            YamlValue::Map(entries) => Value::Object(
                entries
                    .iter()
                    .map(|e| {
                        let exact = exact || e.key == "parameters" || e.key.starts_with("parameters_");
                        (e.key.clone(), e.node.json(exact))
                    })
                    .collect(),
            ),
        }
    }

    /// Describes the value for a message.
    pub(crate) fn shown(&self) -> String {
        match &self.shape {
            YamlValue::Null => "empty".to_owned(),
            YamlValue::Text { text, .. } if text.chars().count() > 60 => {
                format!("\"{}…\"", text.chars().take(60).collect::<String>())
            }
            YamlValue::Text { text, .. } => format!("{text:?}"),
            YamlValue::List(_) => "a list".to_owned(),
            YamlValue::Map(_) => "a section".to_owned(),
        }
    }
}
