//! The settings of the cluster that a node's own file overrides.

use std::fmt;

use serde_json::Value;

use super::difference::ChangedSetting;
use crate::problem::ValueOrigin;
use crate::tree::{YamlNode, YamlValue};
use crate::{managed_parameters, quantity, read};

/// The keys of `pgbouncer` that a node's file overrides one by one.
const POOL_KEYS: [&str; 5] = ["port", "default_pool_size", "max_client_conn", "max_lag", "pool_mode"];

/// The sections of a node's file that the settings of the cluster have too.
#[derive(Clone, PartialEq)]
pub(crate) struct OwnSettings(Value);

/// They may have passwords.
impl fmt::Debug for OwnSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnSettings")
    }
}

impl OwnSettings {
    pub(crate) fn read(file: &YamlNode) -> Self {
        let section = |name: &str| Some((name.to_owned(), file.get(name)?.exact_json()));
        Self(["postgresql", "matriarch", "pgbouncer"].into_iter().filter_map(section).collect())
    }

    /// Returns the key of the file that keeps this member from using the new value. `document` has the new settings.
    pub(super) fn overriding(&self, change: &ChangedSetting<'_>, document: &YamlNode) -> Option<String> {
        let at = |keys: &[&str]| keys.iter().try_fold(&self.0, |section, key| section.get(key));
        let is_set = |keys: &[&str]| at(keys).is_some_and(|value| !value.is_null());
        let differs = |own: Option<&Value>| own.is_none_or(|own| !is_same(own, change.after));
        let key = match change.keys[..] {
            ["postgresql", section, name] if section.starts_with("parameters") => {
                let mut all = at(&["postgresql", section])?.as_object()?.iter();
                let (_, own) = all.rfind(|(own, _)| own.eq_ignore_ascii_case(name))?;
                let is_overridden =
                    !managed_parameters::is_managed(&name.to_lowercase()) && differs(Some(own));
                is_overridden.then(|| change.path.clone())?
            }
            ["postgresql", section] if section.starts_with("parameters") => return None,
            ["postgresql", "use_slots"] | ["matriarch", "per_member"] | ["pgbouncer", "pool_mode"] => {
                return None;
            }
            [section, key, ..] if is_set(&[section, key]) => {
                differs(at(&change.keys)).then(|| format!("{section}.{key}"))?
            }
            ["postgresql", file @ ("pg_hba" | "pg_ident")] => {
                let mut for_roles = ["primary", "replica"].map(|role| format!("{file}_{role}")).into_iter();
                format!("postgresql.{}", for_roles.find(|key| is_set(&["postgresql", key]))?)
            }
            ["pgbouncer", key, ..] if is_set(&["pgbouncer", "consoles"]) && !POOL_KEYS.contains(&key) => {
                "pgbouncer.consoles".to_owned()
            }
            _ => return None,
        };
        let is_meant = |name: &String| key == *name || key.ends_with(&format!(".{name}"));
        (!read::names(document, "matriarch.per_member").iter().any(is_meant)).then_some(key)
    }
}

/// True if both are the same setting. `on` is true, and `"8"` is 8.
fn is_same(one: &Value, other: &Value) -> bool {
    let [one, other] = [one, other].map(|value| YamlNode::from_json(value, &ValueOrigin::Document).shape);
    match (&one, &other) {
        (YamlValue::Text { text: one, .. }, YamlValue::Text { text: other, .. }) => {
            one == other || quantity::boolean(one).is_some_and(|flag| quantity::boolean(other) == Some(flag))
        }
        _ => one == other,
    }
}
