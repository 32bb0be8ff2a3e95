//! The keys that prepare a cluster for its applications: declared roles, databases and settings, tuning and the cache.

use super::dynamic::{both, dynamic};
use super::{ConfigKey, KeyScope};
use crate::value_type::ValueType;

pub(super) const KEYS: &[ConfigKey] = &[
    dynamic(
        "roles.*.password_file",
        ValueType::Text,
        "",
        "The leader creates this role, with the password or its hash in this file of each host. Without a file, write {}.",
    ),
    dynamic(
        "roles.*.member_of",
        ValueType::Names,
        "",
        "The roles of which it is a member, such as pg_read_all_data.",
    ),
    dynamic(
        "roles.*.connection_limit",
        ValueType::Integer(-1, 2_147_483_647),
        "",
        "How many sessions this role may have on each server; -1 is no limit.",
    ),
    dynamic(
        "databases.*.owner",
        ValueType::Text,
        "the superuser",
        "The leader creates this database, with this role as its owner.",
    ),
    dynamic("databases.*.extensions", ValueType::Names, "", "The extensions to create in this database."),
    dynamic(
        "databases.*.roles",
        ValueType::Names,
        "",
        "The roles that may connect besides the owner. If set, even to [], a database that matriarch did not create is closed to others too.",
    ),
    dynamic(
        "databases.*.pool",
        ValueType::OneOf(&crate::PoolMode::NAMES),
        "pgbouncer.pool_mode",
        "For how long a client of the members' pools keeps its connection to this database; transaction needs \
         PgBouncer 1.21.",
    ),
    dynamic(
        "pgbouncer.pool_mode",
        ValueType::OneOf(&crate::PoolMode::NAMES),
        "session",
        "The mode of the members' pools for each database that sets no pool.",
    ),
    ConfigKey::new(
        KeyScope::Local,
        crate::tuning::DEFAULTS,
        ValueType::Texts,
        "",
        "Postgres parameters sized for this host, from --generate-config. Any other setting overrides them.",
    ),
    ConfigKey::new(
        KeyScope::Local,
        "matriarch.settings_file",
        ValueType::Path,
        "",
        "A YAML file with settings of the cluster, the same on all members. The leader applies it, with a rolling restart if needed.",
    ),
    ConfigKey::new(
        KeyScope::Local,
        "matriarch.password_dir",
        ValueType::Path,
        "",
        "A directory in which another program keeps the files superuser, replication, rewind, restapi and raft. The leader changes the passwords of the cluster to these.",
    ),
    dynamic(
        "matriarch.per_member",
        ValueType::Names,
        "",
        "The settings and parameters that the files of the nodes may override. A change of any other one is refused if a file does.",
    ),
    dynamic(
        "copy_of",
        ValueType::Lines,
        "",
        "In a copy from --restore-from: the repositories of the original, each with its stanza. The copy cannot archive there.",
    ),
    both(
        "matriarch.warm_rate",
        ValueType::Bytes(0),
        "50MB",
        "How much of the leader's working set a standby reads into its cache per second; 0 reads nothing.",
    ),
];
