//! Parses YAML text into a tree with places. Scalars are copied from the source text, so that no
//! detail is lost.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::options::{DuplicateKeyPolicy, NonFiniteFloatPolicy};
use serde_saphyr::{Location, Spanned};

use crate::problem::{Problem, Problems, ValueOrigin};
use crate::tree::{YamlEntry, YamlNode, YamlValue};

/// The source of a document.
#[derive(Debug, Clone)]
pub(crate) enum YamlSource {
    File(Arc<PathBuf>),
    Variable(Arc<str>),
}

impl YamlSource {
    fn place(&self, location: Location) -> ValueOrigin {
        self.at(location.line(), location.column())
    }

    fn at(&self, line: u64, column: u64) -> ValueOrigin {
        match self {
            Self::File(file) => ValueOrigin::File { file: file.clone(), line, column },
            Self::Variable(name) => ValueOrigin::InVariable { name: name.clone(), line, column },
        }
    }

    fn whole(&self) -> ValueOrigin {
        match self {
            Self::File(file) => ValueOrigin::Whole(file.clone()),
            Self::Variable(name) => ValueOrigin::Variable(name.clone()),
        }
    }
}

/// Parses one document. A repeated key gives a warning, and the last one is used, as in Patroni.
///
/// # Errors
/// Why the text cannot be read.
pub(crate) fn parse(text: &str, source: &YamlSource) -> Result<(YamlNode, Vec<Problem>), Problem> {
    let options = serde_saphyr::options! {
        strict_booleans: true,
        with_snippet: false,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
    };
    let found: Spanned<RawYaml> = serde_saphyr::from_str_with_options(text, options)
        .map_err(|error| unreadable(text, source, &error))?;
    let mut tree = to_node(found, text, source);
    let mut duplicates = Vec::new();
    keep_the_last(&mut tree, &mut duplicates);
    Ok((tree, duplicates))
}

/// Reads YAML for `edit-config` by the rules of YAML 1.1, as Patroni does: `y` and `12e3` are text.
///
/// # Errors
/// Why the text cannot be read, or which key is written twice.
pub fn yaml_value(text: &str) -> Result<Value, Problems> {
    let (tree, duplicates) = parse(text, &YamlSource::File(Arc::new(PathBuf::from("text"))))?;
    if duplicates.is_empty() { Ok(json(&tree)) } else { Err(Problems(duplicates)) }
}

/// Unlike `YamlNode::to_json`, it converts Postgres parameters too.
fn json(node: &YamlNode) -> Value {
    match &node.shape {
        YamlValue::List(list) => Value::Array(list.iter().map(json).collect()),
        YamlValue::Map(entries) => {
            Value::Object(entries.iter().map(|e| (e.key.clone(), json(&e.node))).collect())
        }
        YamlValue::Null | YamlValue::Text { .. } => node.to_json(),
    }
}

/// Keeps only the last of repeated keys in a section.
fn keep_the_last(tree: &mut YamlNode, duplicates: &mut Vec<Problem>) {
    match &mut tree.shape {
        YamlValue::Map(entries) => {
            let mut earlier = BTreeSet::new();
            for entry in entries.iter().filter(|entry| !earlier.insert(&entry.key)) {
                let (found, advice) =
                    ("appears twice in the same section", "the last one counts: remove the other");
                duplicates.push(Problem::warning(&entry.place, &entry.key, found, advice));
            }
            let mut seen = BTreeSet::new();
            entries.reverse();
            entries.retain(|entry| seen.insert(entry.key.clone()));
            entries.reverse();
            entries.iter_mut().for_each(|entry| keep_the_last(&mut entry.node, duplicates));
        }
        YamlValue::List(list) => list.iter_mut().for_each(|item| keep_the_last(item, duplicates)),
        _ => {}
    }
}

fn unreadable(text: &str, source: &YamlSource, error: &serde_saphyr::Error) -> Problem {
    let message = error.to_string();
    let message = message.split(" at line ").next().unwrap_or_default();
    let mut place = error.location().map_or_else(|| source.whole(), |l| source.place(l));
    let number = error.location().and_then(|l| usize::try_from(l.line()).ok()).unwrap_or(1);
    let line = text.lines().nth(number.saturating_sub(1)).unwrap_or_default();
    // The YAML library may report the line before the tab.
    let near = text.lines().enumerate().skip(number.saturating_sub(1)).take(2);
    let tab = near
        .map(|(index, line)| (index + 1, line.len() - line.trim_start_matches(' ').len(), line))
        .find(|(_, spaces, line)| line.as_bytes().get(*spaces) == Some(&b'\t'));
    let advice = if let Some((number, spaces, _)) = tab {
        place = source.at(number as u64, spaces as u64 + 1);
        format!("YAML is indented with spaces: replace the tab at the beginning of line {number}")
    } else if message.starts_with("multiple YAML documents") {
        "keep one document per file: remove everything from the second --- on".to_owned()
    } else if let Some((key, _)) = line.trim().split_once(':').filter(|(key, _)| key.len() <= 40) {
        // Repeat only the key, because the line may contain a password.
        format!("look at {key:?} and the line above it: quotes, brackets and indentation")
    } else {
        "look at this line and the one above it: quotes, brackets and indentation".to_owned()
    };
    Problem::error(&place, "", format!("this is not YAML: {}", simplify_message(message)), advice)
}

fn simplify_message(message: &str) -> &str {
    match message {
        "multiple YAML documents detected; use from_str_multiple or from_str_multiple_with_options" => {
            "the file holds more than one document"
        }
        "cannot deserialize null into string; use Option<String>" => "a key is empty",
        _ => message.split(", set ").next().unwrap_or(message),
    }
}

/// A value from the YAML library. Scalars are then read from the source text.
enum RawYaml {
    Null,
    Text(String),
    /// A number, a boolean or binary data: any scalar that the library does not return as text.
    Number,
    List(Vec<Spanned<RawYaml>>),
    Map(Vec<(Spanned<String>, Spanned<RawYaml>)>),
}

fn to_node(found: Spanned<RawYaml>, source_text: &str, source: &YamlSource) -> YamlNode {
    let place = source.place(found.defined);
    let written = slice(source_text, found.defined);
    let shape = match found.value {
        RawYaml::Null => YamlValue::Null,
        RawYaml::Number => YamlValue::Text { text: written.unwrap_or_default().to_owned(), plain: true },
        RawYaml::Text(text) => {
            let plain = written == Some(text.as_str()) && !written.is_some_and(looks_numeric);
            YamlValue::Text { text, plain }
        }
        RawYaml::List(list) => {
            YamlValue::List(list.into_iter().map(|item| to_node(item, source_text, source)).collect())
        }
        RawYaml::Map(map) => YamlValue::Map(
            map.into_iter()
                .map(|(key, value)| YamlEntry {
                    place: source.place(key.defined),
                    key: key.value,
                    node: to_node(value, source_text, source),
                })
                .collect(),
        ),
    };
    YamlNode { place, shape }
}

/// A number that the library returns as text had the tag `!!str`.
fn looks_numeric(text: &str) -> bool {
    text.parse::<f64>().is_ok()
}

fn slice(text: &str, location: Location) -> Option<&str> {
    let span = location.span();
    let from = usize::try_from(span.byte_offset()?).ok()?;
    let length = usize::try_from(span.byte_len()?).ok()?;
    text.get(from..from.checked_add(length)?)
}

struct RawVisitor;

impl<'de> Visitor<'de> for RawVisitor {
    type Value = RawYaml;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }
    fn visit_bool<E>(self, _: bool) -> Result<RawYaml, E> {
        Ok(RawYaml::Number)
    }
    fn visit_i64<E>(self, _: i64) -> Result<RawYaml, E> {
        Ok(RawYaml::Number)
    }
    fn visit_i128<E>(self, _: i128) -> Result<RawYaml, E> {
        Ok(RawYaml::Number)
    }
    fn visit_u64<E>(self, _: u64) -> Result<RawYaml, E> {
        Ok(RawYaml::Number)
    }
    fn visit_u128<E>(self, _: u128) -> Result<RawYaml, E> {
        Ok(RawYaml::Number)
    }
    fn visit_f64<E>(self, _: f64) -> Result<RawYaml, E> {
        Ok(RawYaml::Number)
    }
    fn visit_bytes<E>(self, _: &[u8]) -> Result<RawYaml, E> {
        Ok(RawYaml::Number)
    }
    fn visit_str<E>(self, text: &str) -> Result<RawYaml, E> {
        Ok(RawYaml::Text(text.to_owned()))
    }
    fn visit_unit<E>(self) -> Result<RawYaml, E> {
        Ok(RawYaml::Null)
    }
    fn visit_none<E>(self) -> Result<RawYaml, E> {
        Ok(RawYaml::Null)
    }
    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<RawYaml, D::Error> {
        RawYaml::deserialize(inner)
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<RawYaml, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(RawYaml::List(list))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<RawYaml, A::Error> {
        let mut map = Vec::new();
        while let Some(key) = entries.next_key()? {
            map.push((key, entries.next_value()?));
        }
        Ok(RawYaml::Map(map))
    }
}

impl<'de> Deserialize<'de> for RawYaml {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RawVisitor)
    }
}
