//! The single things that declarations say, and the SQL that tests each one and makes it true.

use std::collections::BTreeSet;
use std::fmt;

use matriarch_config::Declarations;
use matriarch_config::quoting::{identifier, literal};
use serde::{Deserialize, Serialize};

use super::UNFINISHED;

/// One thing that a declaration says. The first name is that of its role or database. They are applied in this order,
/// and the record has their JSON.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// The role exists.
    Role(String),
    /// It has the password in its file.
    Password(String),
    /// It has this connection limit.
    Limit(String, i64),
    /// It is a member of this group.
    Member(String, String),
    /// The database exists.
    Database(String),
    /// It belongs to this role.
    Owner(String, String),
    /// It has this extension.
    Extension(String, String),
    /// This role has its own `CONNECT` privilege there.
    Admits(String, String),
    /// `PUBLIC` has none.
    Closed(String),
}

impl Fact {
    /// Returns all that the declarations say.
    #[must_use]
    pub fn all_of(declared: &Declarations) -> BTreeSet<Self> {
        let mut facts = BTreeSet::new();
        for (name, role) in &declared.roles {
            facts.insert(Self::Role(name.clone()));
            facts.extend(role.password_file.as_ref().map(|_| Self::Password(name.clone())));
            facts.extend(role.connection_limit.map(|limit| Self::Limit(name.clone(), limit)));
            facts.extend(role.member_of.iter().map(|group| Self::Member(name.clone(), group.clone())));
        }
        for (name, database) in &declared.databases {
            facts.insert(Self::Database(name.clone()));
            facts.extend(database.owner.clone().map(|owner| Self::Owner(name.clone(), owner)));
            facts.extend(database.extensions.iter().map(|it| Self::Extension(name.clone(), it.clone())));
            let admitted = database.roles.iter().flatten().chain(&database.owner);
            facts.extend(admitted.map(|role| Self::Admits(name.clone(), role.clone())));
            // Unknown applications may use a database that matriarch did not create.
            facts.extend(database.roles.as_ref().map(|_| Self::Closed(name.clone())));
        }
        facts
    }

    /// Returns the fact that its role or database exists.
    #[must_use]
    pub fn object(&self) -> Self {
        match self {
            Self::Role(role) | Self::Password(role) | Self::Limit(role, _) | Self::Member(role, _) => {
                Self::Role(role.clone())
            }
            Self::Database(name)
            | Self::Owner(name, _)
            | Self::Extension(name, _)
            | Self::Admits(name, _)
            | Self::Closed(name) => Self::Database(name.clone()),
        }
    }

    /// Returns a query that says whether it is true. It has no row if the object is missing. Of a password and an
    /// extension, it tests only that.
    pub(super) fn query(&self) -> String {
        let of_role =
            |role, test: &str| format!("SELECT {test} FROM pg_authid AS r WHERE rolname = {}", literal(role));
        let of_database =
            |name, test: &str| format!("SELECT {test} FROM pg_database WHERE datname = {}", literal(name));
        let id = |role| format!("(SELECT oid FROM pg_authid WHERE rolname = {})", literal(role));
        let admits = |id: &str| {
            format!(
                "EXISTS (SELECT FROM aclexplode(coalesce(datacl, acldefault('d', datdba))) \
                 WHERE privilege_type = 'CONNECT' AND grantee = {id})"
            )
        };
        match self {
            Self::Role(role) | Self::Password(role) => of_role(role, "true"),
            Self::Limit(role, limit) => of_role(role, &format!("rolconnlimit = {limit}")),
            Self::Member(role, group) => of_role(
                role,
                &format!(
                    "EXISTS (SELECT FROM pg_auth_members WHERE member = r.oid AND roleid = {})",
                    id(group)
                ),
            ),
            Self::Database(name) => {
                of_database(name, &format!("datallowconn OR datconnlimit <> {UNFINISHED}"))
            }
            Self::Owner(name, owner) => of_database(name, &format!("datdba = {}", id(owner))),
            Self::Extension(name, _) => of_database(name, "true"),
            Self::Admits(name, role) => of_database(name, &admits(&id(role))),
            Self::Closed(name) => of_database(name, &format!("NOT {}", admits("0"))),
        }
    }

    /// Returns the statement that makes it true. A password has none that may be shown.
    #[must_use]
    pub fn statement(&self) -> Option<String> {
        let name = identifier;
        Some(match self {
            Self::Role(role) => format!("CREATE ROLE {} LOGIN", name(role)),
            Self::Password(_) => return None,
            Self::Limit(role, limit) => format!("ALTER ROLE {} CONNECTION LIMIT {limit}", name(role)),
            Self::Member(role, group) => format!("GRANT {} TO {}", name(group), name(role)),
            Self::Database(database) => format!("CREATE DATABASE {}", name(database)),
            Self::Owner(database, role) => {
                format!("ALTER DATABASE {} OWNER TO {}", name(database), name(role))
            }
            Self::Extension(_, extension) => format!("CREATE EXTENSION {} CASCADE", name(extension)),
            Self::Admits(database, role) => {
                format!("GRANT CONNECT ON DATABASE {} TO {}", name(database), name(role))
            }
            Self::Closed(database) => format!("REVOKE CONNECT ON DATABASE {} FROM PUBLIC", name(database)),
        })
    }
}

/// Says what is the case if the fact is not true.
impl fmt::Display for Fact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role(role) => write!(f, "the role {role} does not exist"),
            Self::Password(role) => write!(f, "the role {role} does not have the password in its file"),
            Self::Limit(role, limit) => write!(f, "the connection limit of {role} is not {limit}"),
            Self::Member(role, group) => write!(f, "the role {role} is not a member of {group}"),
            Self::Database(name) => write!(f, "the database {name} does not exist"),
            Self::Owner(name, role) => write!(f, "the database {name} does not belong to {role}"),
            Self::Extension(name, extension) => {
                write!(f, "the database {name} lacks the extension {extension}")
            }
            Self::Admits(name, role) => write!(f, "the role {role} lacks CONNECT on the database {name}"),
            Self::Closed(name) => write!(f, "the database {name} is open to all roles"),
        }
    }
}
