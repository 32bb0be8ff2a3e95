//! For how long a client of a member's pool keeps its connection to Postgres, and which PgBouncer that needs.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::problem::ValueOrigin;
use crate::read;
use crate::tree::YamlNode;

/// For how long a client of the pool keeps its connection to Postgres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PoolMode {
    /// Until it disconnects.
    #[default]
    Session,
    /// For one transaction.
    Transaction,
}

impl PoolMode {
    /// The words for the modes, in the settings and in PgBouncer.
    pub const NAMES: [&str; 2] = ["session", "transaction"];
}

impl fmt::Display for PoolMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [session, transaction] = Self::NAMES;
        f.write_str(if *self == Self::Session { session } else { transaction })
    }
}

impl FromStr for PoolMode {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_meant = |mode: &Self| mode.to_string().eq_ignore_ascii_case(text);
        [Self::Session, Self::Transaction].into_iter().find(is_meant).ok_or("write session or transaction")
    }
}

/// The mode of each database, from the cluster's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PoolModes {
    /// `pgbouncer.pool_mode`.
    pub default: PoolMode,
    /// `databases.*.pool`.
    chosen: BTreeMap<String, PoolMode>,
}

impl PoolModes {
    /// Reads the document in the store.
    #[must_use]
    pub fn from_document(document: &Value) -> Self {
        Self::read(&YamlNode::from_json(document, &ValueOrigin::Document))
    }

    pub(crate) fn read(document: &YamlNode) -> Self {
        let mode = |node: &YamlNode, key| read::text(node, key)?.parse().ok();
        let databases = document.get("databases").map(YamlNode::entries).unwrap_or_default();
        let named = databases.iter().filter(|it| has_plain_name(&it.key));
        Self {
            default: mode(document, "pgbouncer.pool_mode").unwrap_or_default(),
            chosen: named.filter_map(|it| Some((it.key.clone(), mode(&it.node, "pool")?))).collect(),
        }
    }

    /// Returns the mode of this database.
    #[must_use]
    pub fn of(&self, database: &str) -> PoolMode {
        self.chosen.get(database).copied().unwrap_or(self.default)
    }

    /// True if some database has transaction pooling.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.adds_transactions_to(&Self::default())
    }

    /// True if some database has transaction pooling that does not have it in `before`.
    #[must_use]
    pub fn adds_transactions_to(&self, before: &Self) -> bool {
        let names = self.chosen.keys().chain(before.chosen.keys());
        let mut changes =
            names.map(|name| (before.of(name), self.of(name))).chain([(before.default, self.default)]);
        changes.any(|change| change == (PoolMode::Session, PoolMode::Transaction))
    }
}

/// True if PgBouncer can have settings for this database. Version 1.18 cannot quote a name there.
#[must_use]
pub fn has_plain_name(database: &str) -> bool {
    database.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-.".contains(letter))
        && !["pgbouncer", "template1"].contains(&database)
}

/// A version of PgBouncer: its first two numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PgBouncerVersion(pub u32, pub u32);

impl PgBouncerVersion {
    /// The first one that may pool transactions. Older ones run one client's prepared statement for another.
    pub const FOR_TRANSACTIONS: Self = Self(1, 21);

    /// Reads a text such as `1.18` or `PgBouncer 1.18.0`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let word = text.trim_start_matches("PgBouncer").split_whitespace().next()?;
        let mut numbers = word.split('.').map(str::parse);
        Some(Self(numbers.next()?.ok()?, numbers.next()?.ok()?))
    }
}

impl fmt::Display for PgBouncerVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_database_has_sessions_unless_transactions_are_chosen() {
        let modes = |document: Value| PoolModes::from_document(&document);
        let none = modes(json!({"databases": {"shop": {}}}));
        let one = modes(json!({"databases": {"shop": {"pool": "transaction"}}}));
        let most = modes(
            json!({"pgbouncer": {"pool_mode": "transaction"}, "databases": {"shop": {"pool": "session"}}}),
        );
        let all = modes(json!({"pgbouncer": {"pool_mode": "transaction"}}));
        let shown = [&none, &one, &most].map(|it| format!("{} {}", it.of("shop"), it.of("blog")));
        assert_eq!(shown, ["session session", "transaction session", "session transaction"]);
        assert!(!none.has_transactions() && one.has_transactions() && most.has_transactions());
        assert!(all.adds_transactions_to(&most) && all.adds_transactions_to(&one));
        assert!(!one.adds_transactions_to(&all) && !one.adds_transactions_to(&one));
    }
}
