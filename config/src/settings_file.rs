//! The file `matriarch.settings_file`: settings of the cluster that Helm, Ansible or a person keeps
//! (docs/src/design.md#settings).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::change::SET_BY_COMMANDS;
use crate::change::edit::{Spelling, drop_empty_sections, settings_json};
use crate::check::{self, DocumentKind};
use crate::problem::{Problem, ValueOrigin};
use crate::yaml::{self, YamlSource};
use crate::{load, patch, text_file};

/// The content of the file.
#[derive(Debug, Clone, PartialEq)]
pub struct SettingsFile {
    /// Its path.
    pub path: PathBuf,
    /// The settings, as an object. Null means that the cluster must not have that setting.
    pub settings: Value,
}

impl SettingsFile {
    /// Reads the file. Blocking.
    ///
    /// # Errors
    /// The first problem. A key that would be ignored is one, because the file must say what is in force.
    pub fn read(path: &Path) -> Result<Self, Problem> {
        let text = text_file::read(path).map_err(|error| {
            let (place, found) =
                (ValueOrigin::Whole(Arc::new(path.to_owned())), format!("the file cannot be read: {error}"));
            Problem::error(&place, "", found, text_file::advice(&error))
        })?;
        Self::parse(&text, path)
    }

    /// Reads the text of the file at `path`.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn parse(text: &str, path: &Path) -> Result<Self, Problem> {
        let file = Arc::new(path.to_owned());
        let whole =
            |found: String, advice| Problem::error(&ValueOrigin::Whole(file.clone()), "", found, advice);
        let (mut tree, mut problems) = yaml::parse(text, &YamlSource::File(file.clone()))?;
        // An interrupted write leaves an empty file, which must not remove all settings.
        if !tree.is_section() {
            return Err(whole(
                "the file is empty, or is not a section".to_owned(),
                "write {} for no settings",
            ));
        }
        for (key, command) in SET_BY_COMMANDS {
            if let Some(entry) = tree.entries().iter().find(|entry| entry.key == key) {
                let advice = format!("remove it, and use {command}");
                return Err(Problem::error(&entry.place, key, "cannot be set in this file", advice));
            }
        }
        // Helm and Ansible write an empty section as null, so that word removes only a single value.
        drop_empty_sections(&mut tree, &[], &|_| true)?;
        problems.extend(check::check(&tree, DocumentKind::Store, &load::methods(&tree)).problems);
        match problems.into_iter().next() {
            Some(problem) => Err(problem),
            None => {
                Ok(Self { path: path.to_owned(), settings: settings_json(&tree, &[], Spelling::AsWritten) })
            }
        }
    }

    /// Returns the settings of the cluster with this file, and the values that it has replaced. The `earlier` file is
    /// undone first, so a setting that only that file had gets back the value that it had `replaced`.
    #[must_use]
    pub fn apply(&self, earlier: &Value, replaced: &Value, document: &Value) -> (Value, Value) {
        let mut document = document.clone();
        undo(&mut document, earlier, replaced);
        let replaced = values_at(&self.settings, &document);
        set(&mut document, &self.settings);
        (document, replaced)
    }

    /// Returns the first setting of this file that a change of the cluster's settings gives another value.
    #[must_use]
    pub fn contradiction(&self, before: &Value, after: &Value) -> Option<String> {
        contradiction(&self.settings, before, after).map(|path| path.join("."))
    }
}

fn undo(document: &mut Value, file: &Value, replaced: &Value) {
    let (Value::Object(document), Value::Object(file)) = (document, file) else { return };
    for (key, given) in file {
        let before = replaced.get(key);
        match (document.get_mut(key), before) {
            // A section keeps the keys that the file never had.
            (Some(section), _) if given.is_object() && section.is_object() => {
                undo(section, given, before.unwrap_or(&Value::Null));
                if before.is_none() && *section == json!({}) {
                    document.remove(key);
                }
            }
            (_, Some(before)) => drop(document.insert(key.clone(), before.clone())),
            (_, None) => drop(document.remove(key)),
        }
    }
}

/// Returns the part of `document` that has the keys of `file`.
fn values_at(file: &Value, document: &Value) -> Value {
    let (Value::Object(file), true) = (file, document.is_object()) else { return document.clone() };
    file.iter().filter_map(|(key, given)| Some((key.clone(), values_at(given, document.get(key)?)))).collect()
}

/// Like `patch::merge`, but a new section gets no nulls.
fn set(document: &mut Value, settings: &Value) {
    for (key, value) in settings.as_object().into_iter().flatten() {
        match document.get_mut(key) {
            Some(section) if section.is_object() && value.is_object() => set(section, value),
            _ if value.is_object() => {
                let mut section = json!({});
                set(&mut section, value);
                patch::merge(document, &json!({key: section}));
            }
            _ => drop(patch::merge(document, &json!({key: value}))),
        }
    }
}

fn contradiction<'a>(wanted: &'a Value, before: &Value, after: &Value) -> Option<Vec<&'a str>> {
    if patch::same(before, after) {
        return None;
    }
    let Value::Object(section) = wanted else { return (!patch::same(wanted, after)).then(Vec::new) };
    if after.is_null() && section.is_empty() {
        return Some(Vec::new());
    }
    section.iter().find_map(|(key, wanted)| {
        let [before, after] = [before, after].map(|document| document.get(key).unwrap_or(&Value::Null));
        Some([vec![key.as_str()], contradiction(wanted, before, after)?].concat())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use super::*;

    fn read(text: &str) -> Result<SettingsFile, Problem> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("settings.yml");
        std::fs::write(&path, text).unwrap();
        SettingsFile::read(&path)
    }

    #[test]
    fn a_setting_that_leaves_the_file_gets_its_former_value() {
        let first = json!({"synchronous_mode": "quorum", "pgbouncer": {"port": 6432}, "postgresql": {"pg_hba": ["a"]}});
        let text = "{synchronous_mode: quorum, pgbouncer: {port: null}, postgresql: {pg_hba: [local all all trust]}, \
            dump: {directory: /d, schedule: null}}";
        let file = read(text).unwrap();
        let (mut document, replaced) = file.apply(&Value::Null, &Value::Null, &first);
        let wanted = json!({
            "synchronous_mode": "quorum", "pgbouncer": {}, "postgresql": {"pg_hba": ["local all all trust"]},
            "dump": {"directory": "/d"},
        });
        assert_eq!(document, wanted);
        assert_eq!(file.apply(&file.settings, &replaced, &document), (wanted, replaced.clone()));
        let empty = read("{}").unwrap();
        assert_eq!(empty.apply(&file.settings, &replaced, &document).0, first);
        // An operator's setting in the same section stays.
        document["dump"]["retention"] = "3d".into();
        assert_eq!(empty.apply(&file.settings, &replaced, &document).0["dump"], json!({"retention": "3d"}));
    }

    #[test]
    fn a_file_that_is_empty_or_would_be_ignored_in_part_is_refused() {
        for (text, words) in [
            ("", "is empty"),
            ("tll: 20", "did you mean ttl"),
            ("ttl: soon", "not a valid duration"),
            ("databases: {shop: }", "write {} to declare it"),
            ("pause: false", "use matriarchctl pause"),
            ("standby_cluster: null", "cannot be set"),
        ] {
            let problem = read(text).unwrap_err().to_string();
            assert!(problem.contains(words), "{problem}");
        }
        assert_eq!(read("{}").unwrap().settings, json!({}));
    }

    #[test]
    fn only_a_change_away_from_the_file_contradicts_it() {
        let file = read("{postgresql: {parameters: {work_mem: 8MB}}, roles: {shop: {}}}").unwrap();
        let with =
            |size: &str| json!({"postgresql": {"parameters": {"work_mem": size}}, "roles": {"shop": {}}});
        let found = file.contradiction(&with("8MB"), &with("4MB"));
        assert_eq!(found.as_deref(), Some("postgresql.parameters.work_mem"));
        assert_eq!(file.contradiction(&with("4MB"), &with("8MB")), None);
        let mut other = with("4MB");
        other["pause"] = true.into();
        assert_eq!(file.contradiction(&with("4MB"), &other), None);
        other["roles"] = json!({});
        assert_eq!(file.contradiction(&with("4MB"), &other).as_deref(), Some("roles.shop"));
    }
}
