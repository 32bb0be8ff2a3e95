//! Turns what a person has typed into settings. Names stay as they were typed, and a section without content is
//! nothing.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::problem::{Problem, Problems, ValueOrigin};
use crate::public_settings::has_parameters;
use crate::tree::{YamlEntry, YamlNode, YamlValue};
use crate::value_type::ValueType;
use crate::yaml::{self, YamlSource};
use crate::{keys, postgres_parameters, quantity};

/// How the value of a parameter of Postgres is stored. The server gets the same either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spelling {
    AsWritten,
    /// `on` becomes true.
    AsPatronictl,
}

/// The parameters in which double quotes keep the capitals of a name.
const LISTS_OF_NAMES: [&str; 2] = ["search_path", "temp_tablespaces"];

/// Reads the value of an option such as `--set`, and puts it at `path`. An empty text removes the setting.
///
/// # Errors
/// If the text is not YAML, or a mistyped parameter is to be removed.
pub fn set(document: &mut Value, path: &str, text: &str) -> Result<(), Problems> {
    let mut keys: Vec<&str> = path.split('.').collect();
    let stored: Option<String>;
    let mut parameter = None;
    if let [section, parameters, ..] = keys[..]
        && has_parameters(&[section, parameters])
        && let Some(name) = path.splitn(3, '.').nth(2)
    {
        // The name of a parameter can have dots, and its case does not matter.
        let all = document.get(section).and_then(|it| it.get(parameters)?.as_object());
        let mut names = all.filter(|all| !all.contains_key(name)).into_iter().flat_map(Map::keys);
        stored = names.find(|it| it.eq_ignore_ascii_case(name)).cloned();
        keys = vec![section, parameters, stored.as_deref().unwrap_or(name)];
        parameter = Some(name.to_lowercase());
    }
    let value = typed_value(text, &keys, parameter.as_deref())?;
    let is_absent = keys.iter().try_fold(&*document, |section, key| section.get(key)).is_none();
    if !(value.is_null() && is_absent) {
        put(document, &keys, value);
        return Ok(());
    }
    let error =
        |found: &str, advice: String| Err(Problem::error(&ValueOrigin::Document, path, found, advice).into());
    match parameter.as_deref().and_then(postgres_parameters::similar_name) {
        Some(name) => error("is not a Postgres parameter", format!("did you mean {name}?")),
        None if postgres_parameters::is_parameter(path) => {
            error("is not a known setting", format!("write it as postgresql.parameters.{path}"))
        }
        None => Ok(()),
    }
}

/// Reads a value from a command line. It has no comments, and a parameter is text unless it is quoted.
fn typed_value(text: &str, keys: &[&str], parameter: Option<&str>) -> Result<Value, Problems> {
    let typed = text.trim();
    if typed.is_empty() {
        return Ok(Value::Null);
    }
    let parsed = parse(text, "text");
    let is_literal = match parsed.as_ref().map(|node| &node.shape) {
        Ok(YamlValue::Text { plain: true, .. }) => true,
        Ok(YamlValue::Text { text: inner, .. }) => {
            parameter.is_some_and(|name| LISTS_OF_NAMES.contains(&name))
                && typed.starts_with('"')
                && !inner.contains([',', '"'])
                && !inner.is_empty()
        }
        Ok(YamlValue::Null) => typed.starts_with('#'),
        Ok(YamlValue::List(_)) => false,
        Ok(YamlValue::Map(_)) | Err(_) => parameter.is_some() && !typed.starts_with(['\'', '{']),
    };
    if !is_literal {
        return Ok(settings_json(&parsed?, keys, Spelling::AsPatronictl));
    }
    let literal = if parameter == Some("log_line_prefix") { text } else { typed };
    Ok(scalar(literal, keys, Spelling::AsPatronictl))
}

/// Reads the text of a file as a patch. Only the word null removes a section, as in `patronictl`.
///
/// # Errors
/// If the text is not YAML, or has a role or a database with nothing below it.
pub fn read_patch(text: &str, name: &str) -> Result<Value, Problems> {
    let (mut tree, lines) = (parse(text, name)?, text.lines().collect::<Vec<_>>());
    let is_blank = |entry: &YamlEntry| {
        let ValueOrigin::File { line, column, .. } = entry.node.place else { return true };
        let line = lines.get((line as usize).saturating_sub(1)).copied().unwrap_or_default();
        let written: String = line.chars().skip((column as usize).saturating_sub(1)).take(4).collect();
        !written.eq_ignore_ascii_case("null") && !written.starts_with('~')
    };
    drop_empty_sections(&mut tree, &[], &is_blank)?;
    Ok(settings_json(&tree, &[], Spelling::AsPatronictl))
}

fn parse(text: &str, name: &str) -> Result<YamlNode, Problems> {
    let (tree, duplicates) = yaml::parse(text, &YamlSource::File(Arc::new(PathBuf::from(name))))?;
    if duplicates.is_empty() { Ok(tree) } else { Err(Problems(duplicates)) }
}

/// Null removes a setting, and the sections that become empty. An empty role or database is still declared.
fn put(document: &mut Value, path: &[&str], value: Value) {
    let Some((key, above)) = path.split_last() else { return };
    let mut section = fields(document);
    for name in above {
        section = section.and_then(|section| fields(section.entry(*name).or_insert(Value::Null)));
    }
    let Some(section) = section else { return };
    if value.is_null() {
        section.remove(*key);
    } else {
        section.insert((*key).to_owned(), value);
    }
    if section.is_empty() && !is_declaration(above) {
        put(document, above, Value::Null);
    }
}

fn fields(section: &mut Value) -> Option<&mut Map<String, Value>> {
    if !section.is_object() {
        *section = Value::Object(Map::new());
    }
    section.as_object_mut()
}

fn is_declaration(path: &[&str]) -> bool {
    matches!(path, ["roles" | "databases", _])
}

/// Removes each section or list that is null and `is_blank`. A comment on its last line leaves one, and that must not
/// remove what others have set there.
pub(crate) fn drop_empty_sections(
    section: &mut YamlNode,
    path: &[&str],
    is_blank: &dyn Fn(&YamlEntry) -> bool,
) -> Result<(), Problem> {
    let YamlValue::Map(entries) = &mut section.shape else { return Ok(()) };
    let mut kept = Vec::new();
    for mut entry in std::mem::take(entries) {
        let name = entry.key.clone();
        let below = [path, &[name.as_str()]].concat();
        drop_empty_sections(&mut entry.node, &below, is_blank)?;
        let is_empty = entry.node.shape == YamlValue::Null && is_blank(&entry);
        if is_empty && is_declaration(&below) {
            let advice = "write {} to declare it, or remove the line";
            return Err(Problem::error(&entry.place, &below.join("."), "has nothing below it", advice));
        }
        if !(is_empty && holds_several(&below)) {
            kept.push(entry);
        }
    }
    *entries = kept;
    Ok(())
}

fn holds_several(path: &[&str]) -> bool {
    use ValueType::{Anything, Lines, Methods, Names, Options, Section, Texts};
    let is_container = |kind| matches!(kind, Anything | Lines | Methods | Names | Options | Section | Texts);
    keys::find(path).map_or_else(|| keys::is_section(path), |key| is_container(key.kind))
}

/// Converts the settings at `path` to JSON. YAML would make the name `007` the number 7, and `no` false.
pub(crate) fn settings_json(node: &YamlNode, path: &[&str], spelling: Spelling) -> Value {
    match &node.shape {
        YamlValue::Map(entries) => entries
            .iter()
            .map(|it| (it.key.clone(), settings_json(&it.node, &[path, &[&it.key]].concat(), spelling)))
            .collect(),
        YamlValue::List(list) => list.iter().map(|item| settings_json(item, path, spelling)).collect(),
        YamlValue::Text { text, plain: true } => scalar(text, path, spelling),
        YamlValue::Text { .. } | YamlValue::Null => node.to_json(),
    }
}

fn scalar(text: &str, path: &[&str], spelling: Spelling) -> Value {
    use ValueType::{Lines, Methods, Names, Path, Secret, Text};
    let read = quantity::yaml_json(text);
    let is_text = match path {
        [section @ .., name] if has_parameters(section) => {
            let is_fixed = postgres_parameters::has_fixed_values(name);
            if spelling == Spelling::AsPatronictl && (is_fixed || ["on", "off"].contains(&text)) {
                return read;
            }
            if is_fixed || !postgres_parameters::is_parameter(name) {
                return quantity::exact_json(text);
            }
            true
        }
        ["slots", _, "database" | "plugin"] | ["ignore_slots", "name" | "database" | "plugin"] => true,
        ["backup", "options", _] | ["drill", "queries", _] | ["pgbouncer", "databases", ..] => {
            !read.is_boolean()
        }
        _ => keys::find(path)
            .is_some_and(|key| matches!(key.kind, Lines | Methods | Names | Path | Secret | Text)),
    };
    let is_unchanged = read.as_number().is_some_and(|number| number.to_string() == text);
    if is_text && !is_unchanged { text.into() } else { read }
}
