//! Creates a first configuration for a new node or a running server (`--generate-sample-config`,
//! `--generate-config`). Settings from environment variables are included.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::Secret;
use crate::environment::{self, Environment};
use crate::managed_parameters;
use crate::problem::ValueOrigin;
use crate::tree::{YamlNode, YamlValue};
use crate::write;

/// The placeholder for values that the operator must write, as in Patroni.
pub const PLACEHOLDER: &str = "#FIXME";

/// Commands and paths of this machine. They are not written to the shared settings.
const NODE_PARAMETERS: [&str; 6] = [
    "archive_command",
    "restore_command",
    "archive_cleanup_command",
    "recovery_end_command",
    "ssl_passphrase_command",
    "unix_socket_directories",
];

/// Settings that have their own keys, or that matriarch sets itself.
const SKIPPED_PARAMETERS: [&str; 10] = [
    "data_directory",
    "external_pid_file",
    "config_file",
    "hba_file",
    "ident_file",
    "listen_addresses",
    "port",
    "cluster_name",
    "hot_standby",
    "restart_after_crash",
];

/// The comment in a configuration for a running server.
const RUNNING_COMMENT: &str = "The server of this node, which is already running: each password is the one that \
    the role has now; a missing role is created with it.";

/// What is known about the machine and its server.
#[derive(Debug, Clone, PartialEq)]
pub struct SampleInput {
    /// The name of the node.
    pub name: String,
    /// The host name or address for other members.
    pub host: String,
    /// The directory of the PostgreSQL programs, if they are not in `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// The running server.
    pub server: Option<RunningServer>,
    /// New random passwords. `None`: placeholders are written.
    pub passwords: Option<Passwords>,
}

/// New passwords for a configuration file that only its owner can read.
#[derive(Debug, Clone, PartialEq)]
pub struct Passwords {
    /// For changes over REST.
    pub rest: Secret,
    /// For the superuser of a new server.
    pub superuser: Secret,
    /// For the replication role of a new server.
    pub replication: Secret,
}

/// The settings of a running server.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RunningServer {
    /// The settings that differ from Postgres's defaults, with `data_directory`, `config_file`,
    /// `hba_file` and `ident_file`.
    pub settings: BTreeMap<String, String>,
    /// The rules of its `pg_hba.conf`.
    pub hba: Vec<String>,
    /// The maps of its `pg_ident.conf`.
    pub ident: Vec<String>,
    /// The login of the operator: libpq keywords, with `username` instead of `user`.
    pub login: BTreeMap<String, String>,
    /// The password of that login.
    pub password: Option<Secret>,
}

/// The new configuration, and the settings that are not in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SampleConfig {
    /// The YAML text.
    pub text: String,
    /// Settings of the server that were left out, with the reasons.
    pub left_out: Vec<String>,
}

impl SampleInput {
    /// Returns the configuration as YAML. With `with_secrets`, known passwords are included, otherwise
    /// placeholders.
    #[must_use]
    pub fn write(
        &self,
        variables: impl Iterator<Item = (String, String)>,
        with_secrets: bool,
    ) -> SampleConfig {
        let Environment { tree: given, .. } = environment::read(variables);
        let mut tree = YamlNode::empty();
        put(&mut tree, "scope", PLACEHOLDER);
        put(&mut tree, "name", &self.name);
        put(&mut tree, "restapi.listen", "0.0.0.0:8008");
        put(&mut tree, "restapi.connect_address", &format!("{}:8008", self.host));
        put(&mut tree, "restapi.authentication.username", "matriarch");
        let rest = self.passwords.as_ref().map_or(PLACEHOLDER, |passwords| passwords.rest.reveal());
        put(&mut tree, "restapi.authentication.password", rest);
        if !["etcd", "etcd3", "raft"].iter().any(|store| given.get(store).is_some()) {
            tree.put("etcd3.hosts", list(&[format!("{}:2379", self.host)]));
        }
        put(&mut tree, "bootstrap.dcs.synchronous_mode", "quorum");
        put(&mut tree, "bootstrap.dcs.postgresql.use_pg_rewind", "true");
        tree.put("bootstrap.initdb", list(&["data-checksums".to_owned()]));
        let mut left_out = Vec::new();
        match &self.server {
            Some(server) => self.adopt(server, &mut tree, &mut left_out),
            None => self.sample(&mut tree),
        }
        if let Some(dir) = &self.bin_dir {
            put(&mut tree, "postgresql.bin_dir", &dir.display().to_string());
        }
        tree.merge(given);
        if !with_secrets {
            write::hide_secrets(&mut tree, PLACEHOLDER);
        }
        SampleConfig { text: lines(&tree, self.server.is_some()), left_out }
    }

    fn sample(&self, tree: &mut YamlNode) {
        put(tree, "postgresql.listen", "0.0.0.0:5432");
        put(tree, "postgresql.connect_address", &format!("{}:5432", self.host));
        put(tree, "postgresql.data_dir", "/var/lib/postgresql/matriarch");
        let superuser = BTreeMap::from([("username".to_owned(), "postgres".to_owned())]);
        let fresh = self.passwords.as_ref();
        logins(tree, &superuser, fresh.map(|passwords| &passwords.superuser));
        if let Some(passwords) = fresh {
            put(tree, "postgresql.authentication.replication.password", passwords.replication.reveal());
        }
        let rules = [
            "local all postgres peer",
            "local all all scram-sha-256",
            "host all all all scram-sha-256",
            "host replication replicator all scram-sha-256",
        ];
        tree.put("postgresql.pg_hba", list(&rules.map(str::to_owned)));
        put(tree, "postgresql.parameters.password_encryption", "scram-sha-256");
    }

    fn adopt(&self, server: &RunningServer, tree: &mut YamlNode, left_out: &mut Vec<String>) {
        if let Some(name) = server.setting("cluster_name") {
            put(tree, "scope", name);
        }
        let port = server.setting("port").unwrap_or("5432");
        let listen = server.setting("listen_addresses").unwrap_or("localhost").replace(' ', "");
        put(tree, "postgresql.listen", &format!("{listen}:{port}"));
        put(tree, "postgresql.connect_address", &format!("{}:{port}", self.host));
        logins(tree, &server.login, server.password.as_ref());
        server.add_settings(tree, left_out);
    }
}

impl RunningServer {
    pub(crate) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(String::as_str).filter(|text| !text.is_empty())
    }

    /// Adds its directories, access rules and parameters to the configuration of a node.
    pub(crate) fn add_settings(&self, tree: &mut YamlNode, left_out: &mut Vec<String>) {
        let data_dir = self.setting("data_directory").unwrap_or(PLACEHOLDER);
        put(tree, "postgresql.data_dir", data_dir);
        let config_dir = self.setting("config_file").and_then(|file| Path::new(file).parent());
        let config_dir = config_dir.unwrap_or(Path::new(data_dir));
        if config_dir != Path::new(data_dir) {
            put(tree, "postgresql.config_dir", &config_dir.display().to_string());
        }
        for (parameter, file, key, rules) in [
            ("hba_file", "pg_hba.conf", "postgresql.pg_hba", &self.hba),
            ("ident_file", "pg_ident.conf", "postgresql.pg_ident", &self.ident),
        ] {
            match self.setting(parameter) {
                // The file stays under the operator's control.
                Some(place) if Path::new(place) != config_dir.join(file) => {
                    put(tree, &format!("postgresql.parameters.{parameter}"), place);
                }
                _ if !rules.is_empty() => tree.put(key, list(rules)),
                _ => {}
            }
        }
        for (name, value) in &self.settings {
            if SKIPPED_PARAMETERS.contains(&name.as_str())
                || managed_parameters::UPSTREAM.contains(&name.as_str())
            {
                continue;
            }
            let definition = managed_parameters::find(name);
            if let Some(managed) = definition.filter(|managed| !managed.accepts.accepts(value)) {
                left_out.push(managed.refusal(&ValueOrigin::Missing, name, value).to_string());
                continue;
            }
            let local = NODE_PARAMETERS.contains(&name.as_str());
            let section = if local { "postgresql" } else { "bootstrap.dcs.postgresql" };
            // Parameter names of extensions contain dots.
            let section = format!("{section}.parameters");
            let mut all = tree.at(&section).cloned().unwrap_or_else(YamlNode::empty);
            all.set(name, exact_text(value));
            tree.put(&section, all);
        }
    }
}

fn logins(tree: &mut YamlNode, superuser: &BTreeMap<String, String>, password: Option<&Secret>) {
    for (word, value) in superuser {
        put(tree, &format!("postgresql.authentication.superuser.{word}"), value);
    }
    let known = password.map_or(PLACEHOLDER, Secret::reveal);
    put(tree, "postgresql.authentication.superuser.password", known);
    put(tree, "postgresql.authentication.replication.username", "replicator");
    put(tree, "postgresql.authentication.replication.password", PLACEHOLDER);
}

pub(crate) fn put(tree: &mut YamlNode, path: &str, text: &str) {
    let value = if text == "true" { YamlNode::text(&ValueOrigin::Missing, text) } else { exact_text(text) };
    tree.put(path, value);
}

/// Creates a text value. Only whole numbers are written without quotes.
fn exact_text(text: &str) -> YamlNode {
    let plain = text.parse::<u32>().is_ok_and(|number| number.to_string() == text);
    YamlNode { place: ValueOrigin::Missing, shape: YamlValue::Text { text: text.to_owned(), plain } }
}

pub(crate) fn list(items: &[String]) -> YamlNode {
    YamlNode {
        place: ValueOrigin::Missing,
        shape: YamlValue::List(items.iter().map(|item| exact_text(item)).collect()),
    }
}

/// Writes the draft with its comments.
fn lines(tree: &YamlNode, is_running: bool) -> String {
    let comments = [
        (
            "scope",
            "The cluster, and this node in it: the same scope on every node, a different name on each.",
        ),
        (
            "restapi",
            "Where the other members and HAProxy reach this node. Every client with this login can run commands as \
             the server's user.",
        ),
        ("etcd3", "The store of the cluster: list every etcd member."),
        ("bootstrap", "Read once, when the cluster is created; later changes: matriarchctl edit-config."),
        ("postgresql", if is_running { RUNNING_COMMENT } else { "The server of this node." }),
    ];
    format!(
        "# Replace every {PLACEHOLDER} with the missing value. The passwords are the same on every node of the \
         cluster.\n\n{}",
        with_comments(tree, &comments)
    )
}

/// Writes the sections in their usual order. `comments` has a section and its comment.
pub(crate) fn with_comments(tree: &YamlNode, comments: &[(&str, &str)]) -> String {
    let order = ["scope", "namespace", "name", "log", "restapi", "ctl", "etcd", "etcd3", "raft", "bootstrap"];
    let rest = tree.entries().iter().map(|entry| entry.key.as_str()).filter(|key| !order.contains(key));
    let mut out = String::new();
    for key in order.into_iter().chain(rest) {
        let Some(node) = tree.get(key) else { continue };
        if !out.is_empty() && (comment(comments, key).is_some() || node.is_section()) {
            out.push('\n');
        }
        // The keys above the line, with their indentation.
        let mut above: Vec<(usize, String)> = Vec::new();
        for line in write::emit(&BTreeMap::from([(key, node)])).lines() {
            let indent = line.len() - line.trim_start().len();
            above.retain(|(outer, _)| *outer < indent);
            above.push((indent, line.split(':').next().unwrap_or_default().trim().to_owned()));
            let path = above.iter().map(|(_, key)| key.as_str()).collect::<Vec<_>>().join(".");
            if let Some(comment) = comment(comments, &path) {
                out.push_str(&format!("{:indent$}# {comment}\n", ""));
            }
            out.push_str(&format!("{line}\n"));
        }
    }
    out
}

/// Returns the comment above the setting with this path.
fn comment<'a>(comments: &[(&str, &'a str)], path: &str) -> Option<&'a str> {
    let find = |all: &[(&str, &'a str)], wanted: &str| {
        all.iter().find(|(key, _)| *key == wanted).map(|(_, text)| *text)
    };
    match path.strip_prefix(crate::tuning::DEFAULTS).and_then(|rest| rest.strip_prefix('.')) {
        Some(parameter) => find(&crate::tuning::COMMENTS, parameter),
        None => find(comments, path),
    }
}
