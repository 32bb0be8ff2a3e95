//! The section `pgbouncer`: the pool that each daemon runs, the admin consoles of outside ones, and how these learn
//! the address of the primary.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::address::Address;
use crate::problem::Problem;
use crate::tree::{YamlNode, YamlValue};
use crate::{PoolModes, Secret, quantity, read};

/// The default of `transaction_timeout`.
const DEFAULT_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of `pause_timeout`: longer than a failover with the default `ttl` of 30 s.
const DEFAULT_PAUSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The member's name in `config_file`.
const NAME: &str = "{name}";
/// The lag above which a replica gets no reads: the default of `max_lag`, and of the file for HAProxy.
pub const MAX_READ_LAG: &str = "16MB";
/// In the pool of a member, a database with this at the end of its name leads to the replicas.
pub const REPLICA_SUFFIX: &str = "-replica";
/// The keys that are only about an outside PgBouncer.
const OUTSIDE_KEYS: [&str; 9] = [
    "username",
    "password",
    "databases",
    "sslmode",
    "sslrootcert",
    "require_auth",
    "address_file",
    "config_file",
    "command",
];

/// The PgBouncer that each daemon runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolConfig {
    /// Its port.
    pub port: u16,
    /// The mode of each database.
    pub modes: PoolModes,
    /// The most server connections for one role and database with transaction pooling. `None`: this member's share of a
    /// third of `max_connections`.
    pub default_pool_size: Option<i64>,
    /// The most clients. `None`: at least as many as Postgres takes.
    pub max_client_conn: Option<i64>,
    /// The lag above which a replica gets no reads, in bytes.
    pub max_lag: u64,
    /// Its times. The daemon adds the consoles and their login.
    pub control: PgBouncerConfig,
}

impl PoolConfig {
    /// Reads the section of the cluster's settings, with the keys of the node's section in `own` over it. `None`
    /// without a port.
    pub(crate) fn read(document: &YamlNode, own: &YamlNode) -> Option<Self> {
        let mut section = document.get("pgbouncer").cloned().unwrap_or_else(YamlNode::empty);
        section.merge(own.clone());
        let port = u16::try_from(read::integer(&section, "port")?).ok()?;
        let section = without_outside_keys(section);
        (port > 0).then(|| Self {
            port,
            modes: PoolModes::read(document),
            default_pool_size: read::integer(&section, "default_pool_size"),
            max_client_conn: read::integer(&section, "max_client_conn"),
            max_lag: read::bytes(&section, "max_lag").or(quantity::bytes(MAX_READ_LAG)).unwrap_or_default(),
            control: Self::control(&section),
        })
    }

    /// Returns [`Self::control`] for a member that runs no pool itself.
    #[must_use]
    pub fn default_control() -> PgBouncerConfig {
        Self::control(&YamlNode::empty())
    }

    fn control(section: &YamlNode) -> PgBouncerConfig {
        PgBouncerConfig {
            consoles: Vec::new(),
            address: NewAddress::Managed,
            ..PgBouncerConfig::from_section(section)
        }
    }

    /// Returns the part of a node's file that [`Self::read`] needs.
    pub(crate) fn own_section(tree: &YamlNode) -> YamlNode {
        let section = tree.get("pgbouncer").filter(|section| section.is_section());
        without_outside_keys(section.cloned().unwrap_or_else(YamlNode::empty))
    }
}

fn without_outside_keys(mut section: YamlNode) -> YamlNode {
    OUTSIDE_KEYS.iter().for_each(|key| drop(section.take(key)));
    section
}

/// How to reach PgBouncer, and what to do with it when the primary changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PgBouncerConfig {
    /// The admin consoles.
    pub consoles: Vec<Address>,
    /// The user for the consoles (one of PgBouncer's `admin_users`).
    pub username: String,
    /// The password of this user.
    pub password: Option<Secret>,
    /// The password that is tried next, during a change of the passwords.
    pub other_password: Option<Secret>,
    /// `sslmode`, `sslrootcert` and `require_auth` for the consoles, as in libpq.
    pub tls: BTreeMap<String, String>,
    /// The databases that lead to this cluster, with their other settings. Empty: all.
    pub databases: BTreeMap<String, String>,
    /// How PgBouncer learns the address of the primary.
    pub address: NewAddress,
    /// How long a planned switchover or restart waits for open transactions.
    pub transaction_timeout: Duration,
    /// After this time the switchover or restart is given up, and the transactions go on.
    pub gives_up: bool,
    /// How long clients wait at most for the next primary.
    pub pause_timeout: Duration,
}

/// How PgBouncer learns the address of the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewAddress {
    /// It does not change, for example because it is a DNS name or a virtual address.
    Same,
    /// The daemon on PgBouncer's host writes it into this file, which PgBouncer includes.
    File(PathBuf),
    /// PgBouncer's hosts have one configuration file for each member. `{name}` is the member.
    ConfigFile(String),
    /// This command is run with the console, the host and the port.
    Command(String),
    /// It is the pool of a member, whose daemon writes one configuration file for each member.
    Managed,
}

impl PgBouncerConfig {
    /// Reads the section of a checked tree. `None` if there are no consoles.
    pub(crate) fn from_tree(tree: &YamlNode) -> Option<Self> {
        Some(Self::from_section(tree.get("pgbouncer")?)).filter(|section| !section.consoles.is_empty())
    }

    fn from_section(tree: &YamlNode) -> Self {
        let consoles: Vec<Address> =
            read::names(tree, "consoles").iter().filter_map(|text| Address::parse(text)).collect();
        let text = |key| read::text(tree, key);
        let tls = ["sslmode", "sslrootcert", "require_auth"].into_iter();
        Self {
            consoles,
            username: text("username").unwrap_or_else(|| "pgbouncer".to_owned()),
            password: read::secret(tree, "password"),
            other_password: None,
            tls: tls.filter_map(|key| Some((key.to_owned(), text(key)?))).collect(),
            databases: tree.get("databases").map(databases).unwrap_or_default(),
            address: match (read::path(tree, "address_file"), text("config_file"), text("command")) {
                (Some(file), ..) => NewAddress::File(file),
                (_, Some(file), _) => NewAddress::ConfigFile(file),
                (.., Some(command)) => NewAddress::Command(command),
                _ => NewAddress::Same,
            },
            transaction_timeout: read::seconds(tree, "transaction_timeout")
                .unwrap_or(DEFAULT_TRANSACTION_TIMEOUT),
            gives_up: text("on_transaction_timeout").as_deref() == Some("give_up"),
            pause_timeout: read::seconds(tree, "pause_timeout").unwrap_or(DEFAULT_PAUSE_TIMEOUT),
        }
    }
}

/// A list of names, or names with the rest of their lines in PgBouncer's configuration.
fn databases(node: &YamlNode) -> BTreeMap<String, String> {
    let with_settings = |node: &YamlNode| {
        let texts = node
            .entries()
            .iter()
            .map(|entry| (entry.key.clone(), entry.node.as_text().unwrap_or_default().trim().to_owned()));
        texts.collect::<Vec<_>>()
    };
    match &node.shape {
        YamlValue::List(items) => items
            .iter()
            .flat_map(|item| match item.as_text() {
                Some(name) => vec![(name.to_owned(), String::new())],
                None => with_settings(item),
            })
            .collect(),
        _ => with_settings(node).into_iter().collect(),
    }
}

/// Adds the contradictions in the section to `problems`.
pub(crate) fn check(tree: &YamlNode, problems: &mut Vec<Problem>) {
    let Some(section) = tree.get("pgbouncer") else { return };
    let mut wrong = |key: &str, found: String, advice: &str| {
        let path = if key.is_empty() { "pgbouncer".to_owned() } else { format!("pgbouncer.{key}") };
        problems.push(Problem::error(&tree.place_of(&path), &path, found, advice));
    };
    let consoles = read::names(section, "consoles");
    if consoles.is_empty() && OUTSIDE_KEYS.iter().any(|key| section.get(key).is_some()) {
        wrong("", "names no consoles".to_owned(), "write consoles: [HOST:6432], or remove the section");
    }
    for console in consoles.iter().filter(|text| Address::parse(text).is_none()) {
        wrong(
            "consoles",
            format!("has {console:?}, which is not a host:port"),
            "write for example 10.0.0.21:6432",
        );
    }
    let ways = ["address_file", "config_file", "command"];
    let given: Vec<&str> = ways.into_iter().filter(|key| read::text(section, key).is_some()).collect();
    if let [_, second, ..] = given.as_slice() {
        let found = format!("is set together with {}", given.first().unwrap_or(second));
        wrong(second, found, "keep one of the two: each tells PgBouncer the address of the primary");
    }
    if given.contains(&"address_file")
        && section.get("databases").is_none_or(|node| databases(node).is_empty())
    {
        let advice = "write databases: [NAME], so that the file can contain them";
        wrong("address_file", "is given without databases".to_owned(), advice);
    }
    if read::text(section, "config_file").is_some_and(|file| !file.contains(NAME)) {
        let advice = "write for example /etc/pgbouncer/{name}.ini, and make one such file for each member";
        wrong("config_file", format!("is the same for each member: it has no {NAME}"), advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::ValueOrigin;
    use serde_json::{Value, json};

    fn read(section: &Value) -> (Option<PgBouncerConfig>, Vec<String>) {
        let tree = YamlNode::from_json(&json!({"pgbouncer": section}), &ValueOrigin::Document);
        let mut problems = Vec::new();
        check(&tree, &mut problems);
        (PgBouncerConfig::from_tree(&tree), problems.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn databases_are_names_with_or_without_settings() {
        let list = json!(["app", {"report": "pool_size=5"}]);
        for databases in [list, json!({"app": "", "report": "pool_size=5"})] {
            let (section, problems) = read(&json!({
                "consoles": "10.0.0.21:6432, 10.0.0.22:6432", "databases": databases, "address_file": "/x"
            }));
            assert_eq!(problems, Vec::<String>::new());
            let section = section.unwrap();
            let texts = [("app", ""), ("report", "pool_size=5")].map(|(k, v)| (k.to_owned(), v.to_owned()));
            assert_eq!(section.databases, BTreeMap::from(texts));
            assert_eq!(
                (section.consoles.len(), section.transaction_timeout),
                (2, DEFAULT_TRANSACTION_TIMEOUT)
            );
            assert_eq!(section.address, NewAddress::File("/x".into()));
        }
    }

    #[test]
    fn the_file_of_a_node_changes_single_keys_of_the_pool() {
        let tree =
            |section: Value| YamlNode::from_json(&json!({"pgbouncer": section}), &ValueOrigin::Document);
        let shared =
            tree(json!({"port": 6432, "pause_timeout": 9, "consoles": ["a:1"], "databases": ["shop"]}));
        let pool = |own: Value| PoolConfig::read(&shared, &PoolConfig::own_section(&tree(own)));
        let moved = pool(json!({"port": 7000})).unwrap();
        assert_eq!((moved.port, moved.control.pause_timeout.as_secs()), (7000, 9));
        assert!(moved.control.consoles.is_empty() && moved.control.databases.is_empty());
        assert_eq!(pool(json!({"port": 0})), None);
        assert_eq!(read(&json!({"port": 6432})), (None, Vec::new()));
    }

    #[test]
    fn contradictions_are_named() {
        for (section, said) in [
            (json!({"username": "a"}), "names no consoles"),
            (json!({"consoles": ["db1"]}), "which is not a host:port"),
            (json!({"consoles": ["a:1"], "address_file": "/x"}), "without databases"),
            (json!({"consoles": ["a:1"], "config_file": "/x"}), "has no {name}"),
            (json!({"consoles": ["a:1"], "config_file": "/{name}", "command": "c"}), "with config_file"),
        ] {
            let problems = read(&section).1;
            assert!(problems.len() == 1 && problems[0].contains(said), "{section}: {problems:?}");
        }
    }
}
