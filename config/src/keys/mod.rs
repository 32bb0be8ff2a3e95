//! The table of all keys with type, default, description and effect. The check for unknown keys and
//! the reference page both use it.

mod applications;
mod drills;
mod dynamic;
mod node_file;
mod sites;

use crate::value_type::ValueType;

/// Where a key is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyScope {
    /// Only in the node's file.
    Local,
    /// Only in the dynamic configuration (and `bootstrap.dcs`).
    Dynamic,
    /// In both. The node's file takes precedence.
    Both,
}

/// The effect of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyEffect {
    /// It works as described.
    Now,
    /// It has no effect yet. A warning is printed.
    Later,
    /// It never has an effect. A warning with the reason is printed.
    Never(&'static str),
}

/// One key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConfigKey {
    /// The path with dots. `*` stands for any name.
    pub(crate) path: &'static str,
    pub(crate) kind: ValueType,
    /// The default as an operator would write it. Empty if there is none.
    pub(crate) default: &'static str,
    /// The description, one sentence.
    pub(crate) description: &'static str,
    pub(crate) scope: KeyScope,
    pub(crate) effect: KeyEffect,
}

impl ConfigKey {
    const fn new(
        scope: KeyScope,
        path: &'static str,
        kind: ValueType,
        default: &'static str,
        description: &'static str,
    ) -> Self {
        Self { path, kind, default, description, scope, effect: KeyEffect::Now }
    }

    const fn later(self) -> Self {
        Self { effect: KeyEffect::Later, ..self }
    }

    const fn never(self, why: &'static str) -> Self {
        Self { effect: KeyEffect::Never(why), ..self }
    }

    pub(crate) fn matches(&self, path: &[&str]) -> bool {
        let mut own = self.path.split('.');
        path.iter().all(|part| own.next().is_some_and(|p| p == "*" || p == *part)) && own.next().is_none()
    }

    pub(crate) fn is_below(&self, path: &[&str]) -> bool {
        let mut own = self.path.split('.');
        path.iter().all(|part| own.next().is_some_and(|p| p == "*" || p == *part)) && own.next().is_some()
    }
}

/// All keys, in the order of the reference page.
pub(crate) fn all() -> impl Iterator<Item = &'static ConfigKey> {
    node_file::KEYS
        .iter()
        .chain(dynamic::KEYS)
        .chain(drills::KEYS)
        .chain(applications::KEYS)
        .chain(sites::KEYS)
}

/// Finds the key at a path. Exact names take precedence over `*`.
pub(crate) fn find(path: &[&str]) -> Option<&'static ConfigKey> {
    let found = |wild: bool| all().find(move |key| key.path.contains('*') == wild && key.matches(path));
    found(false).or_else(|| found(true))
}

/// Returns true if there are keys below a path.
pub(crate) fn is_section(path: &[&str]) -> bool {
    all().any(|key| key.is_below(path))
}

/// The known key that is most similar to `path`, if it is similar enough.
pub(crate) fn nearest(path: &[&str]) -> Option<String> {
    let (wrong, parent) = path.split_last()?;
    let depth = parent.len();
    let mut names: Vec<&str> = all()
        .filter(|key| parent.is_empty() || key.is_below(parent))
        .filter_map(|key| key.path.split('.').nth(depth))
        .filter(|name| *name != "*")
        .collect();
    names.sort_unstable();
    names.dedup();
    let name = near(wrong, names.into_iter())?;
    Some(parent.iter().copied().chain([name]).collect::<Vec<_>>().join("."))
}

/// The most similar of these names, if it is similar enough.
pub(crate) fn near<'a>(wrong: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let wrong = wrong.to_ascii_lowercase();
    let distance = |name: &str| match wrong.len() > 2 && name.starts_with(&wrong) {
        true => 1,
        false => strsim::damerau_levenshtein(&wrong, name),
    };
    let near = names.map(|name| (distance(name), name));
    near.filter(|(distance, name)| *distance <= 1 + name.len() / 4).min().map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_key_stands_in_the_table_twice() {
        let mut seen = BTreeSet::new();
        for key in all() {
            assert!(seen.insert(key.path), "{}", key.path);
        }
    }

    #[test]
    fn every_key_has_one_sentence() {
        for key in all() {
            assert!(key.description.ends_with('.') && key.description.len() > 10, "{}", key.path);
        }
    }

    #[test]
    fn a_misspelt_key_finds_its_neighbour() {
        assert_eq!(nearest(&["postgresql", "lisen"]).as_deref(), Some("postgresql.listen"));
        assert_eq!(nearest(&["restap"]).as_deref(), Some("restapi"));
        assert_eq!(nearest(&["RestAPI"]).as_deref(), Some("restapi"));
        assert_eq!(
            nearest(&["restapi", "authentication", "user"]).as_deref(),
            Some("restapi.authentication.username")
        );
        assert_eq!(nearest(&["zzzzzzzz"]), None);
    }
}
