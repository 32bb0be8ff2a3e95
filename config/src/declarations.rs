//! The sections `roles` and `databases` of the cluster's settings: what the leader creates.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::problem::Problem;
use crate::read;
use crate::tree::{YamlEntry, YamlNode};

/// Postgres cuts longer names, in bytes (`NAMEDATALEN`).
const MAX_NAME: usize = 63;

/// The declared roles and databases.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Declarations {
    /// Each role.
    pub roles: BTreeMap<String, DeclaredRole>,
    /// Each database.
    pub databases: BTreeMap<String, DeclaredDatabase>,
}

/// A declared role.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeclaredRole {
    /// The file that has its password.
    pub password_file: Option<PathBuf>,
    /// The roles whose privileges it has.
    pub member_of: Vec<String>,
    /// How many sessions it may have on each server.
    pub connection_limit: Option<i64>,
}

/// A declared database.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeclaredDatabase {
    /// The role that owns it when it is created. `None`: the superuser.
    pub owner: Option<String>,
    /// The extensions that it has.
    pub extensions: Vec<String>,
    /// The roles that it admits besides its owner. `None` leaves a database open that was open.
    pub roles: Option<Vec<String>>,
}

impl Declarations {
    /// Reads a checked document. Names that Postgres would refuse or cut are left out.
    pub(crate) fn read(document: &YamlNode) -> Self {
        let valid =
            |section| entries(document, section).iter().filter(move |it| refusal(section, it).is_none());
        let database = |node: &YamlNode| DeclaredDatabase {
            owner: read::text(node, "owner"),
            extensions: read::names(node, "extensions"),
            roles: node.get("roles").map(|_| read::names(node, "roles")),
        };
        let role = |node: &YamlNode| DeclaredRole {
            password_file: read::path(node, "password_file"),
            member_of: read::names(node, "member_of"),
            connection_limit: read::integer(node, "connection_limit"),
        };
        Self {
            roles: valid("roles").map(|it| (it.key.clone(), role(&it.node))).collect(),
            databases: valid("databases").map(|it| (it.key.clone(), database(&it.node))).collect(),
        }
    }
}

fn entries<'a>(document: &'a YamlNode, section: &str) -> &'a [YamlEntry] {
    document.get(section).map(YamlNode::entries).unwrap_or_default()
}

/// Returns what is wrong with an entry of a section, and what to do.
fn refusal(section: &str, entry: &YamlEntry) -> Option<(&'static str, &'static str)> {
    let name = entry.key.as_str();
    let is_reserved = match section {
        "roles" => name.starts_with("pg_") || ["public", "none"].contains(&name),
        _ => ["pgbouncer", "template0"].contains(&name) || name.ends_with(crate::REPLICA_SUFFIX),
    };
    if name.is_empty() || name.len() > MAX_NAME {
        Some(("is not a name of 1 to 63 bytes", "choose another one"))
    } else if is_reserved {
        Some(("is a reserved name", "choose another one"))
    } else if !entry.node.is_section() {
        Some(("is not a section", "write {} if it has no settings"))
    } else if read::path(&entry.node, "password_file").is_some_and(|file| file.is_relative()) {
        Some(("has a password_file with a relative path", "write the absolute path"))
    } else if entry.node.get("pool").is_some() && !crate::has_plain_name(name) {
        Some((
            "has a name for which PgBouncer takes no pool mode",
            "use only ASCII letters, digits, _, - and .",
        ))
    } else if read::text(&entry.node, "pool").is_some_and(|mode| mode == "transaction")
        && read::text(&entry.node, "owner").is_some_and(|owner| owner.contains(['\\', '"']))
    {
        Some((
            "has an owner whose name PgBouncer cannot read",
            "choose one without \\ and \", or use no pool",
        ))
    } else {
        None
    }
}

/// Returns the errors in both sections.
pub(crate) fn problems(document: &YamlNode) -> Vec<Problem> {
    let mut problems = Vec::new();
    for section in ["roles", "databases"] {
        for entry in entries(document, section) {
            if let Some((found, advice)) = refusal(section, entry) {
                problems.push(Problem::error(
                    &entry.place,
                    &format!("{section}.{}", entry.key),
                    found,
                    advice,
                ));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::problem::ValueOrigin;

    #[test]
    fn a_name_that_postgres_would_refuse_or_cut_is_an_error() {
        let document = json!({
            "roles": {"a.b": {"password_file": "/p"}, "pg_x": {}, "x".repeat(64): {}, "c": {"password_file": "p"}},
            "databases": {"shop": {"owner": "a.b", "extensions": ["citext"]}, "pgbouncer": {}, "d": null},
        });
        let tree = YamlNode::from_json(&document, &ValueOrigin::Document);
        assert_eq!(problems(&tree).len(), 5);
        let shop = DeclaredDatabase {
            owner: Some("a.b".to_owned()),
            extensions: vec!["citext".to_owned()],
            ..Default::default()
        };
        let wanted = Declarations {
            roles: [(
                "a.b".to_owned(),
                DeclaredRole { password_file: Some("/p".into()), ..Default::default() },
            )]
            .into(),
            databases: [("shop".to_owned(), shop)].into(),
        };
        assert_eq!(Declarations::read(&tree), wanted);
    }
}
