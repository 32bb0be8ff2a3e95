//! Reads configuration from environment variables: `PATRONI_…` for Patroni's keys, `MATRIARCH_…`
//! for matriarch's own (with `__` between the parts of a path). Known variables are listed, so that
//! they can be hidden from child processes.

use std::sync::Arc;

use crate::keys::{self, KeyScope};
use crate::problem::{Problem, ValueOrigin};
use crate::tree::{YamlNode, YamlValue};
use crate::value_type::ValueType;
use crate::yaml::{self, YamlSource};

/// The settings from the environment.
pub(crate) struct Environment {
    pub(crate) tree: YamlNode,
    /// `PATRONI_CONFIGURATION`, used if there is no file.
    pub(crate) whole: Option<String>,
    pub(crate) consumed: Vec<String>,
    pub(crate) problems: Vec<Problem>,
    pub(crate) home: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) host: Option<String>,
    /// `CREDENTIALS_DIRECTORY`, which systemd sets for a service with `LoadCredential=`.
    pub(crate) credentials: Option<String>,
}

const TOP_LEVEL: &[&str] = &["name", "namespace", "scope", "site", "thread_pool_size", "thread_stack_size"];

const SECTIONS: &[(&str, &[&str])] = &[
    (
        "restapi",
        &[
            "listen",
            "connect_address",
            "certfile",
            "keyfile",
            "keyfile_password",
            "cafile",
            "ciphers",
            "verify_client",
            "http_extra_headers",
            "https_extra_headers",
            "allowlist",
            "allowlist_include_members",
            "request_queue_size",
            "thread_pool_size",
            "server_tokens",
        ],
    ),
    ("ctl", &["insecure", "cacert", "certfile", "keyfile", "keyfile_password"]),
    (
        "postgresql",
        &["listen", "connect_address", "proxy_address", "config_dir", "data_dir", "pgpass", "bin_dir"],
    ),
    (
        "log",
        &[
            "type",
            "level",
            "traceback_level",
            "format",
            "dateformat",
            "static_fields",
            "max_queue_size",
            "dir",
            "mode",
            "file_size",
            "file_num",
            "loggers",
            "deduplicate_heartbeat_logs",
        ],
    ),
    (
        "raft",
        &[
            "data_dir",
            "self_addr",
            "partner_addrs",
            "password",
            "bind_addr",
            "min_timeout",
            "max_timeout",
            "connection_timeout",
            "append_entries_period",
            "connection_retry_time",
            "leader_fallback_timeout",
        ],
    ),
];

const BINARIES: &[&str] =
    &["pg_ctl", "initdb", "pg_controldata", "pg_basebackup", "postgres", "pg_isready", "pg_rewind"];

const CREDENTIALS: &[&str] = &[
    "username",
    "password",
    "sslmode",
    "sslcert",
    "sslkey",
    "sslpassword",
    "sslrootcert",
    "sslcrl",
    "sslcrldir",
    "gssencmode",
    "channel_binding",
    "sslnegotiation",
];

/// Suffixes of variables for any store (as in Patroni).
const STORE: &[&str] = &[
    "HOST",
    "HOSTS",
    "PORT",
    "USE_PROXIES",
    "PROTOCOL",
    "SRV",
    "SRV_SUFFIX",
    "URL",
    "PROXY",
    "CACERT",
    "CERT",
    "KEY",
    "VERIFY",
    "TOKEN",
    "CHECKS",
    "DC",
    "CONSISTENCY",
    "REGISTER_SERVICE",
    "SERVICE_CHECK_INTERVAL",
    "SERVICE_CHECK_TLS_SERVER_NAME",
    "SERVICE_TAGS",
    "NAMESPACE",
    "CONTEXT",
    "USE_ENDPOINTS",
    "SCOPE_LABEL",
    "ROLE_LABEL",
    "POD_IP",
    "PORTS",
    "LABELS",
    "BYPASS_API_SERVICE",
    "RETRIABLE_HTTP_CODES",
    "KEY_PASSWORD",
    "USE_SSL",
    "SET_ACLS",
    "GROUP",
    "DATABASE",
    "LEADER_LABEL_VALUE",
    "FOLLOWER_LABEL_VALUE",
    "STANDBY_LEADER_LABEL_VALUE",
    "TMP_ROLE_LABEL",
    "AUTH_DATA",
    "BOOTSTRAP_LABELS",
];

/// The environment of this process. Letters that are not UTF-8 are replaced, because a variable of
/// another program must not end the daemon.
pub fn process_environment() -> impl Iterator<Item = (String, String)> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

/// Reads the environment. Unknown variables are ignored.
pub(crate) fn read(variables: impl Iterator<Item = (String, String)>) -> Environment {
    let mut found = Environment {
        tree: YamlNode::empty(),
        whole: None,
        consumed: Vec::new(),
        problems: Vec::new(),
        home: None,
        user: None,
        host: None,
        credentials: None,
    };
    let mut variables: Vec<_> = variables.collect();
    variables.sort();
    for (name, value) in variables {
        match name.as_str() {
            "HOME" => found.home = Some(value).filter(|v| !v.is_empty()),
            "USER" => found.user = Some(value).filter(|v| !v.is_empty()),
            "HOSTNAME" => found.host = Some(value).filter(|v| !v.is_empty()),
            "CREDENTIALS_DIRECTORY" => found.credentials = Some(value).filter(|v| !v.is_empty()),
            "PATRONI_CONFIGURATION" | "MATRIARCH_CONFIGURATION" => {
                found.consumed.push(name);
                found.whole = Some(value);
            }
            _ => found.variable(name, &value),
        }
    }
    found
}

impl Environment {
    fn variable(&mut self, name: String, value: &str) {
        let Some(path) = path_of(&name) else { return };
        // In a pod, Kubernetes sets `PATRONI_ETCD_PORT=tcp://…` if a service is named patroni-etcd.
        let service = name.ends_with("_PORT") && value.starts_with("tcp://");
        // An empty variable is ignored, as in Patroni.
        if !value.is_empty() && !service {
            let place = ValueOrigin::Variable(Arc::from(name.as_str()));
            match self.node(&path, value, &place) {
                Ok(node) => self.tree.put(&path, node),
                Err(problem) => self.problems.push(problem),
            }
        }
        self.consumed.push(name);
    }

    fn node(&self, path: &str, value: &str, place: &ValueOrigin) -> Result<YamlNode, Problem> {
        let parts: Vec<&str> = path.split('.').collect();
        let canonical: Vec<&str> = match parts.split_first() {
            Some((&"etcd", rest)) => [&["etcd3"], rest].concat(),
            _ => parts,
        };
        let kind = keys::find(&canonical).map(|key| key.kind);
        match kind {
            Some(ValueType::Texts | ValueType::Section) => inline(value, '{', '}', path, place),
            // "%(message)s" is a template. Everything else is a list of fields.
            Some(ValueType::Format) if !value.contains("%(") => inline(value, '[', ']', path, place),
            // Lists may have quotes and brackets. If the text is not a YAML list, it is split at
            // commas.
            Some(ValueType::Names | ValueType::Lines) if value.contains(['[', '\n', '\'', '"']) => {
                Ok(inline(value, '[', ']', path, place).unwrap_or_else(|_| YamlNode::text(place, value)))
            }
            _ => Ok(YamlNode::text(place, value)),
        }
    }
}

/// Parses YAML in a variable, with or without brackets.
fn inline(
    value: &str,
    open: char,
    close: char,
    path: &str,
    place: &ValueOrigin,
) -> Result<YamlNode, Problem> {
    let trimmed = value.trim();
    let block = open == '[' && trimmed.starts_with('-');
    let text = if block || trimmed.starts_with(open) || (open == '[' && trimmed.contains(open)) {
        trimmed.to_owned()
    } else {
        format!("{open}{trimmed}{close}")
    };
    let ValueOrigin::Variable(name) = place else { return Ok(YamlNode::text(place, value)) };
    let unreadable = || {
        let found = format!("cannot be read from {name}");
        let advice = if open == '{' { "write {name: value, name: value}" } else { "write [one, two]" };
        Problem::error(place, path, found, advice)
    };
    let (node, _) = yaml::parse(&text, &YamlSource::Variable(name.clone())).map_err(|_| unreadable())?;
    match node.shape {
        YamlValue::Map(_) | YamlValue::List(_) => Ok(node),
        _ => Err(unreadable()),
    }
}

/// All variables for single keys, for the reference page.
pub(crate) fn variables() -> Vec<(String, String)> {
    let top_level = TOP_LEVEL.iter().map(|key| (*key).to_owned());
    let sections = SECTIONS.iter().flat_map(|(s, keys)| keys.iter().map(move |key| format!("{s}_{key}")));
    let logins = ["restapi", "ctl", "etcd3"];
    let logins = logins.into_iter().flat_map(|s| [format!("{s}_username"), format!("{s}_password")]);
    let roles = ["superuser", "replication", "rewind"].into_iter();
    let roles = roles.flat_map(|role| CREDENTIALS.iter().map(move |key| format!("{role}_{key}")));
    let binaries = BINARIES.iter().map(|name| format!("postgresql_bin_{name}"));
    let store = STORE.iter().map(|suffix| format!("etcd3_{}", suffix.to_ascii_lowercase()));
    let patroni = top_level.chain(sections).chain(logins).chain(roles).chain(binaries).chain(store);
    let own = keys::all().filter_map(|key| key.path.strip_prefix("matriarch."));
    let own = own.filter(|path| !path.contains('*'));
    patroni
        .map(|name| format!("PATRONI_{}", name.to_ascii_uppercase()))
        .chain(own.map(|name| format!("MATRIARCH_{}", name.to_ascii_uppercase().replace('.', "__"))))
        .filter_map(|name| path_of(&name).map(|path| (name, path)))
        .filter(|(_, path)| keys::find(&path.split('.').collect::<Vec<_>>()).is_some())
        .collect()
}

/// The path of the key for a variable.
fn path_of(name: &str) -> Option<String> {
    if let Some(own) = name.strip_prefix("MATRIARCH_") {
        let path = format!("matriarch.{}", own.to_ascii_lowercase().replace("__", "."));
        let parts: Vec<&str> = path.split('.').collect();
        return keys::find(&parts).filter(|key| key.scope != KeyScope::Dynamic).map(|_| path);
    }
    let rest = name.strip_prefix("PATRONI_")?;
    match rest {
        "LOGLEVEL" => return Some("log.level".to_owned()),
        "LOGFORMAT" => return Some("log.format".to_owned()),
        "LOG_DATEFMT" => return Some("log.dateformat".to_owned()),
        _ => {}
    }
    let lower = rest.to_ascii_lowercase();
    if TOP_LEVEL.contains(&lower.as_str()) {
        return Some(lower);
    }
    section_path(&lower).or_else(|| store_path(rest))
}

fn section_path(lower: &str) -> Option<String> {
    for role in ["superuser", "replication", "rewind"] {
        let key = lower.strip_prefix(role).and_then(|r| r.strip_prefix('_'));
        if let Some(key) = key.filter(|key| CREDENTIALS.contains(key)) {
            return Some(format!("postgresql.authentication.{role}.{key}"));
        }
    }
    for section in ["restapi", "ctl"] {
        let key = lower.strip_prefix(section).and_then(|r| r.strip_prefix('_'));
        if let Some(key) = key.filter(|key| matches!(*key, "username" | "password")) {
            return Some(format!("{section}.authentication.{key}"));
        }
    }
    let binary = lower.strip_prefix("postgresql_bin_");
    if let Some(binary) = binary.map(|b| if b == "is_ready" { "pg_isready" } else { b })
        && BINARIES.contains(&binary)
    {
        return Some(format!("postgresql.bin_name.{binary}"));
    }
    SECTIONS.iter().find_map(|(section, keys)| {
        let key = lower.strip_prefix(section)?.strip_prefix('_')?;
        keys.contains(&key).then(|| format!("{section}.{key}"))
    })
}

fn store_path(rest: &str) -> Option<String> {
    let (store, suffix) = rest.split_once('_')?;
    let login = matches!(store, "ETCD" | "ETCD3") && matches!(suffix, "USERNAME" | "PASSWORD");
    let known =
        matches!(store, "ETCD" | "ETCD3" | "CONSUL" | "ZOOKEEPER" | "EXHIBITOR" | "KUBERNETES" | "CITUS");
    (known && (login || STORE.contains(&suffix)))
        .then(|| format!("{}.{}", store.to_ascii_lowercase(), suffix.to_ascii_lowercase()))
}
