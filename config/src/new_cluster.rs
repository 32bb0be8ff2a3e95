//! Creates the first configuration of a node in a new cluster on the embedded store
//! (`--generate-config`). It can be used as it is written.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::environment::{self, Environment};
use crate::problem::{Problem, ValueOrigin};
use crate::sample_config::{PLACEHOLDER, RunningServer, list, put, with_comments};
use crate::tree::YamlNode;
use crate::tuning::{self, HostSize};
use crate::yaml::{self, YamlSource};

/// The settings with which every new cluster begins.
const COMMON: &str = "
bootstrap:
  dcs:
    synchronous_mode: quorum
    matriarch: {catch_up: true}
    postgresql: {use_pg_rewind: true, parameters: {password_encryption: scram-sha-256}}
  initdb: [data-checksums, {encoding: UTF8}, {auth: scram-sha-256}]
";

pub(crate) const COMMENTS: [(&str, &str); 11] = [
    ("scope", "The name of the cluster, and of this node in it."),
    ("restapi", "The other members and HAProxy connect to this address."),
    ("raft", "The members keep the records of the cluster themselves, in this store."),
    ("bootstrap", "Read only when the cluster is created. Afterwards, use matriarchctl edit-config."),
    (MEMBERS, "With three or more, a commit always waits for a second host. The leader keeps this list."),
    ("bootstrap.dcs.pgbouncer", "Each member runs a PgBouncer on this port, which routes to the primary."),
    ("bootstrap.dcs.databases", "The leader creates these databases and their extensions."),
    (
        "bootstrap.dcs.postgresql.parameters.max_worker_processes",
        "One for each core, and some for replication. It must be the same on all members.",
    ),
    ("bootstrap.dcs.postgresql.pg_hba", "Who may log in, on all members. Other hosts need TLS."),
    ("postgresql", "The Postgres server of this node."),
    (
        tuning::DEFAULTS,
        "These are sized for this host. The settings of the cluster (matriarchctl edit-config) override them.",
    ),
];

/// With this many database members, a generated cluster is strict. With two, the loss of one would stop all commits.
pub const STRICT_MEMBERS: usize = 3;
/// The setting that lists them.
pub const DATABASE_MEMBERS: &str = "database_members";
const MEMBERS: &str = "bootstrap.dcs.database_members";
const STRICT: &str = "bootstrap.dcs.synchronous_mode_strict";

/// The settings with the access rules.
const RULES: [&str; 2] = ["postgresql.pg_hba", "postgresql.pg_ident"];

/// The ports that a new node uses.
pub const PORTS: [(&str, u16); 3] = [("restapi", 8008), ("postgresql", 5432), ("raft", 2222)];

/// The port of the PgBouncer of a new node.
const POOL_PORT: u16 = 6432;

/// The name of a witness begins like this.
pub const WITNESS: &str = "witness";
/// Where a witness keeps the store. The package creates it, also on a host without Postgres.
const STATE_DIR: &str = "/var/lib/matriarch";

/// A node of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewNode {
    /// The name of the cluster.
    pub scope: String,
    /// The name of the node.
    pub name: String,
    /// Its site. The members of a cluster with sites confirm commits across them.
    pub site: Option<String>,
    /// Its host name or address. An IPv6 address is in brackets.
    pub host: String,
    /// The host names or addresses of the other members.
    pub others: Vec<String>,
    /// The names of the members with Postgres, also this one.
    pub database_members: Vec<String>,
    /// The directory of the PostgreSQL programs, if they are not in `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// The data directory. It does not exist yet.
    pub data_dir: PathBuf,
    /// The directory for the sockets and the password file of libpq, if not the usual ones.
    pub own_dir: Option<PathBuf>,
    /// The directory of the password files. `None`: placeholders are written.
    pub passwords: Option<PathBuf>,
    /// The system's user `postgres` runs the server and may log in through the socket.
    pub peer: bool,
    /// For a cluster that is restored from its backups: the section `bootstrap`, and changes of other sections.
    pub restored: Option<serde_json::Value>,
    /// Settings that replace the usual ones, for a cluster that begins with a running server.
    pub changes: Option<serde_json::Value>,
    /// The node is only a voter of the embedded store.
    pub is_witness: bool,
    /// The size of its host. `None` for a cluster that begins with a running server, which keeps its settings.
    pub size: Option<HostSize>,
    /// True if the members run PgBouncer, unless the restored settings say something else.
    pub has_pool: bool,
}

/// The password files of a new cluster: the section that each one is for, and its name.
pub const PASSWORD_FILES: [(&str, &str); 4] = [
    ("restapi.authentication", "restapi"),
    ("raft", "raft"),
    ("postgresql.authentication.superuser", "superuser"),
    ("postgresql.authentication.replication", "replication"),
];

/// The file with the password of the witnesses, beside the password files.
pub const WITNESS_PASSWORD_FILE: &str = "witness";

/// The file with the certificate authority of a new cluster, beside the password files.
pub const AUTHORITY_FILE: &str = "authority.pem";

impl NewNode {
    /// Returns the hosts of all members, and the other names that its certificate gets.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        let names = self.changes.as_ref().and_then(|it| it.pointer("/matriarch/tls/names")?.as_array());
        let names = names.into_iter().flatten().filter_map(serde_json::Value::as_str);
        self.others.iter().chain([&self.host]).map(String::as_str).chain(names)
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    /// Returns true if its address is a loopback address.
    #[must_use]
    pub fn is_on_loopback(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_loopback())
    }

    fn listen(&self) -> &str {
        match self.ip() {
            // Nodes on the loopback addresses of one machine share the ports.
            _ if self.is_on_loopback() => &self.host,
            Some(IpAddr::V4(_)) => "0.0.0.0",
            Some(IpAddr::V6(_)) | None => "*",
        }
    }

    /// The rules of `pg_hba.conf`. In a cluster with a certificate authority, other hosts and the roles of matriarch
    /// need TLS.
    fn access_rules(&self, peer_options: &str) -> Vec<String> {
        let (peer, mut rules) = (format!("local all postgres peer{peer_options}"), Vec::new());
        if self.peer {
            rules.push(peer.as_str());
        }
        rules.push("local all all scram-sha-256");
        if self.passwords.is_some() {
            rules.push("hostnossl all postgres,replicator all reject");
            rules.push("hostssl replication replicator all scram-sha-256");
            rules.push("hostssl all all all scram-sha-256");
            rules.push("host all all 127.0.0.0/8 scram-sha-256");
            rules.push("host all all ::1/128 scram-sha-256");
        } else {
            rules.push("host replication replicator all scram-sha-256");
            rules.push("host all all all scram-sha-256");
        }
        rules.into_iter().map(str::to_owned).collect()
    }

    /// Adds rules for the roles of matriarch. If the server rejects some hosts, only the members come before that rule.
    fn admit_members(&self, superuser: &str, hba: &mut Vec<String>) {
        // The method md5 takes both kinds of stored passwords, and uses SCRAM where it can.
        let rules = |host: &str| {
            let address = match host.trim_matches(['[', ']']).parse() {
                Ok(IpAddr::V4(ip)) => format!("{ip}/32"),
                Ok(IpAddr::V6(ip)) => format!("{ip}/128"),
                Err(_) => host.to_owned(),
            };
            [
                format!("hostssl all \"{superuser}\" {address} md5"),
                format!("hostssl replication replicator {address} md5"),
            ]
        };
        if let Some(at) = hba.iter().position(|rule| rule.split_whitespace().any(|word| word == "reject")) {
            let members = ["samehost", &self.host].into_iter().chain(self.others.iter().map(String::as_str));
            hba.splice(at..at, members.flat_map(rules));
        }
        hba.extend(rules("all"));
    }

    /// Takes the port, access rules, parameters and slots of a running server. Returns the `changes` for the other
    /// members, and the settings that were left out, with the reasons.
    pub fn take_over(
        &mut self,
        mut server: RunningServer,
        slots: &[String],
    ) -> (serde_json::Value, Vec<String>) {
        // No client can verify Debian's default certificate, so that of the cluster replaces it.
        let is_default = server.setting("ssl_cert_file").is_some_and(|file| file.contains("snakeoil"));
        if is_default || server.setting("ssl") != Some("on") {
            server
                .settings
                .retain(|name, _| !["ssl", "ssl_cert_file", "ssl_key_file"].contains(&name.as_str()));
        } else {
            server.settings.entry("ssl_cert_file".to_owned()).or_insert_with(|| "server.crt".to_owned());
        }
        let superuser = server.login.get("username").map_or("postgres", String::as_str);
        self.admit_members(superuser, &mut server.hba);
        let (mut tree, mut left_out) = (YamlNode::empty(), Vec::new());
        put(&mut tree, "postgresql.authentication.superuser.username", superuser);
        server.add_settings(&mut tree, &mut left_out);
        if !slots.is_empty() {
            // The leader drops an idle slot that it does not know.
            let kept: Vec<_> = slots.iter().map(|name| serde_json::json!({"name": name})).collect();
            tree.merge(YamlNode::from_json(
                &serde_json::json!({"bootstrap": {"dcs": {"ignore_slots": kept}}}),
                &ValueOrigin::Document,
            ));
        }
        let mut shared = tree.clone();
        let own = ["postgresql.data_dir", "postgresql.config_dir"];
        own.iter().chain(&RULES).for_each(|path| drop(shared.take_at(path)));
        if self.own_dir.is_some() {
            shared.take_at("postgresql.parameters.unix_socket_directories");
        }
        // Without this section, a member never creates an empty cluster.
        shared.put("bootstrap", YamlNode::from_json(&serde_json::Value::Null, &ValueOrigin::Document));
        let port = server.setting("port").unwrap_or("5432");
        // Other addresses would need a restart.
        let is_reachable =
            |all: &String| all.split(',').any(|one| ["*", self.listen(), &self.host].contains(&one));
        let listen = server.setting("listen_addresses").map(|all| all.replace(' ', "")).filter(is_reachable);
        put(
            &mut tree,
            "postgresql.listen",
            &format!("{}:{port}", listen.as_deref().unwrap_or(self.listen())),
        );
        put(&mut tree, "postgresql.connect_address", &format!("{}:{port}", self.host));
        // The server has clients, whose commits must not wait until the first standby is cloned.
        tree.put(MEMBERS, list(std::slice::from_ref(&self.name)));
        self.changes = Some(tree.exact_json());
        (shared.exact_json(), left_out)
    }

    /// Returns the configuration as YAML. Settings from environment variables take precedence.
    ///
    /// # Errors
    /// If the common settings cannot be read.
    pub fn write(&self, variables: impl Iterator<Item = (String, String)>) -> Result<String, Problem> {
        Ok(with_comments(&self.tree(environment::read(variables).tree)?, &COMMENTS))
    }

    /// Like [`Self::write`], with the YAML of `MATRIARCH_CONFIGURATION` merged in. `user` is the name of the system
    /// user, which the platform may have chosen.
    ///
    /// # Errors
    /// If that variable cannot be read.
    pub fn write_for_container(
        &self,
        user: &str,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<String, Problem> {
        let Environment { tree: given, whole, .. } = environment::read(variables);
        let mut tree = self.tree(given)?;
        tree.take_at("raft.witnesses");
        tree.put("bootstrap.dcs.postgresql.pg_hba", list(&self.access_rules(" map=container")));
        // CRI-O and OpenShift name a user after its ID, and each member may get another one.
        let mut users = vec!["postgres".to_owned(), "/^[0-9]+$".to_owned()];
        if user != "postgres" && user.parse::<u32>().is_err() {
            users.push(format!("\"{user}\""));
        }
        let map: Vec<String> = users.iter().map(|user| format!("container {user} postgres")).collect();
        tree.put("bootstrap.dcs.postgresql.pg_ident", list(&map));
        if let Some(text) = whole {
            let (more, _) = yaml::parse(&text, &YamlSource::Variable("MATRIARCH_CONFIGURATION".into()))?;
            tree.merge(crate::load::require_map(more)?);
        }
        Ok(with_comments(&tree, &COMMENTS))
    }

    fn tree(&self, given: YamlNode) -> Result<YamlNode, Problem> {
        let (mut tree, _) = yaml::parse(COMMON, &YamlSource::Variable("the common settings".into()))?;
        put(&mut tree, "scope", &self.scope);
        put(&mut tree, "name", &self.name);
        // The others do not know a name that the environment gives to this node.
        let own = crate::read::text(&given, "name").unwrap_or_else(|| self.name.clone());
        let rename = |name: &String| if *name == self.name { own.clone() } else { name.clone() };
        let members: Vec<String> = self.database_members.iter().map(rename).collect();
        tree.put(MEMBERS, list(&members));
        // Each copy that is made at the first start takes two senders, and a slot besides that of its member.
        if let count @ 11.. = 2 * self.database_members.len() + 2 {
            for name in ["max_wal_senders", "max_replication_slots"] {
                let path = format!("bootstrap.dcs.postgresql.parameters.{name}");
                tree.put(&path, YamlNode::from_json(&count.into(), &ValueOrigin::Document));
            }
        }
        if let Some(site) = &self.site {
            put(&mut tree, "site", site);
            put(&mut tree, "bootstrap.dcs.synchronous_cross_site", "prefer_remote");
        }
        let [rest, postgres, raft] = PORTS.map(|(_, port)| port);
        let (ip, listen) = (self.ip(), self.listen());
        for (section, port) in [("restapi", rest), ("postgresql", postgres)] {
            put(&mut tree, &format!("{section}.listen"), &format!("{listen}:{port}"));
            put(&mut tree, &format!("{section}.connect_address"), &format!("{}:{port}", self.host));
        }
        put(&mut tree, "restapi.authentication.username", "matriarch");
        let path = |path: &Path| path.display().to_string();
        let data_dir =
            crate::read::path(&given, "postgresql.data_dir").unwrap_or_else(|| self.data_dir.clone());
        let data_dir = path(data_dir.components().as_path());
        put(&mut tree, "postgresql.data_dir", &data_dir);
        if let Some(dir) = &self.bin_dir {
            put(&mut tree, "postgresql.bin_dir", &path(dir));
        }
        if let Some(dir) = &self.own_dir {
            put(&mut tree, "postgresql.pgpass", &path(&dir.join("pgpass")));
            put(&mut tree, "postgresql.parameters.unix_socket_directories", &path(dir));
        } else {
            // The default is the same file for all clusters of this host.
            put(&mut tree, "postgresql.pgpass", &format!("{data_dir}.pgpass"));
        }
        put(&mut tree, "postgresql.authentication.superuser.username", "postgres");
        put(&mut tree, "postgresql.authentication.replication.username", "replicator");
        tree.put("postgresql.pg_hba", list(&self.access_rules("")));
        let other_store = ["etcd", "etcd3"].iter().any(|store| given.get(store).is_some());
        if !other_store {
            put(&mut tree, "raft.data_dir", &format!("{data_dir}.raft"));
            put(&mut tree, "raft.self_addr", &format!("{}:{raft}", self.host));
            if ip.is_none() {
                // On the host itself, its name may stand for a loopback address.
                put(&mut tree, "raft.bind_addr", &format!("*:{raft}"));
            }
            let others = self.others.iter().map(|host| format!("{host}:{raft}"));
            tree.put("raft.partner_addrs", list(&others.collect::<Vec<_>>()));
        }
        for (section, file) in PASSWORD_FILES {
            if given.at(&format!("{section}.password")).is_some() || (other_store && section == "raft") {
                continue;
            }
            match &self.passwords {
                Some(dir) => put(&mut tree, &format!("{section}.password_file"), &path(&dir.join(file))),
                None => put(&mut tree, &format!("{section}.password"), PLACEHOLDER),
            }
        }
        if let Some(dir) = &self.passwords {
            put(&mut tree, "matriarch.tls.authority_file", &path(&dir.join(AUTHORITY_FILE)));
            if !other_store && given.at("raft.witnesses.password").is_none() {
                put(&mut tree, "raft.witnesses.password_file", &path(&dir.join(WITNESS_PASSWORD_FILE)));
            }
        }
        if let Some(restored) = &self.restored {
            tree.take("bootstrap");
            tree.merge(YamlNode::from_json(restored, &ValueOrigin::Document));
            if tree.at("bootstrap.dcs").is_some() {
                // The saved list is that of other hosts. These standbys count once they are cloned.
                tree.put(MEMBERS, list(&[own]));
            }
            if self.database_members.len() <= 1 {
                // No commit would ever return.
                tree.take_at(STRICT);
            }
        }
        self.prepare_for_applications(&mut tree);
        if let Some(changes) = &self.changes {
            tree.merge(YamlNode::from_json(changes, &ValueOrigin::Document));
        }
        // The rules belong to the cluster. A member that cannot create it gets them from the store.
        for path in RULES {
            if let Some(rules) = tree.take_at(path).filter(|_| tree.at("bootstrap.dcs").is_some()) {
                let path = format!("bootstrap.dcs.{path}");
                if tree.at(&path).is_none() {
                    tree.put(&path, rules);
                }
            }
        }
        if self.is_witness {
            ["name", "restapi", "bootstrap", "postgresql", "matriarch"]
                .iter()
                .for_each(|key| drop(tree.take(key)));
            let dir = self.own_dir.clone().unwrap_or_else(|| Path::new(STATE_DIR).join(&self.scope));
            put(&mut tree, "raft.data_dir", &path(&dir.join("raft")));
            put(&mut tree, "raft.witness", "true");
            tree.take_at("raft.password_file");
        }
        tree.merge(given);
        Ok(tree)
    }

    /// Adds the parameters that fit the host, and the pool. The settings of a restored cluster stay.
    fn prepare_for_applications(&self, tree: &mut YamlNode) {
        let Some(size) = &self.size else { return };
        tree.put(tuning::DEFAULTS, size.parameters());
        if tree.at("bootstrap.dcs").is_none() {
            return;
        }
        let mut add = |path: &str, value: serde_json::Value| {
            let path = format!("bootstrap.dcs.{path}");
            if tree.at(&path).is_none() {
                tree.put(&path, YamlNode::from_json(&value, &ValueOrigin::Document));
            }
        };
        if self.has_pool {
            add("pgbouncer", serde_json::json!({"port": POOL_PORT}));
        }
        if self.restored.is_none() {
            add("postgresql.parameters.max_worker_processes", (size.cores + 4).max(8).into());
            add("postgresql.parameters.log_line_prefix", "%m [%p] %q%u@%d %h ".into());
            add("postgresql.parameters.log_lock_waits", "on".into());
            if size.has_statement_statistics {
                add("databases.postgres.extensions", serde_json::json!(["pg_stat_statements"]));
            }
        }
    }
}

/// Splits `NAME=ADDRESS`. Returns `None` if it is not a name and address.
#[must_use]
pub fn named_address(text: &str) -> Option<(String, String)> {
    let (name, host) = text.split_once('=')?;
    let name = crate::NodeName::new(name.trim()).ok()?;
    let address = crate::Address::parse(&format!("{}:1", host.trim())).filter(|address| !address.is_any())?;
    let host = address.to_string();
    Some((name.to_string(), host.strip_suffix(":1")?.to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use super::*;

    fn names(count: usize) -> Vec<String> {
        (1..=count).map(|number| format!("n{number}")).collect()
    }

    fn node() -> NewNode {
        NewNode {
            scope: "demo".to_owned(),
            name: "n1".to_owned(),
            site: None,
            host: "10.0.0.1".to_owned(),
            others: vec!["10.0.0.2".to_owned(), "db3".to_owned()],
            database_members: names(3),
            bin_dir: None,
            data_dir: "/var/lib/postgresql/matriarch".into(),
            own_dir: None,
            passwords: Some("/etc/matriarch/passwords".into()),
            peer: true,
            restored: None,
            changes: None,
            is_witness: false,
            size: Some(HostSize {
                memory: 16 << 30,
                cores: 8,
                disk: 200 << 30,
                has_statement_statistics: true,
                has_lz4: true,
            }),
            has_pool: true,
        }
    }

    #[test]
    fn a_new_node_has_every_section() {
        insta::assert_snapshot!(node().write(std::iter::empty()).unwrap());
    }

    fn loaded(node: NewNode) -> crate::LoadedConfig {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("n1.yml");
        for name in PASSWORD_FILES.map(|(_, name)| name).into_iter().chain([AUTHORITY_FILE]) {
            std::fs::write(dir.path().join(name), "0123456789abcdef").unwrap();
        }
        std::fs::write(dir.path().join(WITNESS_PASSWORD_FILE), "fedcba9876543210").unwrap();
        let node = NewNode { passwords: Some(dir.path().to_owned()), ..node };
        std::fs::write(&file, node.write(std::iter::empty()).unwrap()).unwrap();
        crate::load(Some(&file), std::iter::empty()).unwrap()
    }

    #[test]
    fn all_members_can_be_copied_at_once() {
        let of =
            |count| NewNode { database_members: names(count), ..node() }.write(std::iter::empty()).unwrap();
        assert!(of(9).contains("max_wal_senders: 20") && !of(4).contains("max_wal_senders"));
    }

    #[test]
    fn a_cluster_is_strict_if_it_can_lose_a_member_and_still_commit() {
        let is_strict = |node: NewNode| {
            let first = node.tree(YamlNode::empty()).unwrap().at("bootstrap.dcs").unwrap().to_json();
            let settings = crate::ClusterConfig::from_document(&first).0.synchronous;
            assert!(settings.database_members.is_some_and(|names| names.contains("n1")), "{first}");
            settings.strict
        };
        let of = |count| NewNode { database_members: names(count), ..node() };
        assert_eq!([1, 2, 3, 7].map(|count| is_strict(of(count))), [false, false, true, true]);
        let saved = serde_json::json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
        let restored =
            |count| NewNode { restored: Some(serde_json::json!({"bootstrap": {"dcs": saved}})), ..of(count) };
        assert_eq!([1, 2, 3].map(|count| is_strict(restored(count))), [false, true, true]);
        let saved = serde_json::json!({"bootstrap": {"dcs": {"database_members": ["a", "b", "c"]}}});
        assert!(!is_strict(NewNode { restored: Some(saved), ..node() }));
        let mut running = node();
        running.take_over(RunningServer::default(), &[]);
        assert!(!is_strict(running));
    }

    #[test]
    fn the_file_loads_without_a_warning() {
        let loaded = loaded(node());
        assert_eq!(loaded.warnings, Vec::new());
        assert_eq!(loaded.node.postgresql.roles.superuser.password.unwrap().reveal(), "0123456789abcdef");
    }

    #[test]
    fn the_settings_of_the_cluster_override_those_for_the_host() {
        let node = loaded(node()).node;
        let merged = |document: serde_json::Value| {
            crate::MergedSettings::of(&node, &crate::ClusterConfig::from_document(&document).0, 17)
        };
        let with = |parameters: serde_json::Value| {
            merged(serde_json::json!({"postgresql": {"parameters": parameters}}))
        };
        let plain = with(serde_json::json!({"work_mem": "7MB"}));
        assert_eq!([&plain.parameters["shared_buffers"], &plain.parameters["work_mem"]], ["4GB", "7MB"]);
        assert!(plain.parameters["archive_mode"] == "on" && !plain.has_archive());
        let backups = merged(serde_json::json!({"backup": {"repository": "/srv/backups"}}));
        assert!(backups.parameters["archive_command"].contains("archive-push"));
        let library = with(serde_json::json!({"archive_library": "basic_archive"}));
        assert!(library.has_archive() && !library.parameters.contains_key("archive_command"));
    }

    #[test]
    fn the_environment_takes_precedence() {
        let variables =
            [("PATRONI_ETCD3_HOSTS", "10.0.0.9:2379"), ("PATRONI_SUPERUSER_PASSWORD", "hidden-word")];
        let text =
            node().write(variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into_iter());
        let text = text.unwrap();
        assert!(text.contains("10.0.0.9:2379") && !text.contains("raft"), "{text}");
        assert!(text.contains("hidden-word") && !text.contains("passwords/superuser"), "{text}");
    }

    #[test]
    fn a_member_is_a_name_and_an_address() {
        let found = |text: &str| named_address(text).map(|(name, host)| format!("{name} {host}"));
        assert_eq!(found("n1=10.0.0.1").as_deref(), Some("n1 10.0.0.1"));
        assert_eq!(found("n1=fd00::1").as_deref(), Some("n1 [fd00::1]"));
        assert_eq!(found("n1=[fd00::1]").as_deref(), Some("n1 [fd00::1]"));
        for wrong in ["10.0.0.1", "=10.0.0.1", "n1=", "n1=10.0.0.1:5432", "n1=0.0.0.0", "a/b=10.0.0.1"] {
            assert_eq!(found(wrong), None, "{wrong}");
        }
    }

    /// Debian resolves the name of the own host to 127.0.1.1, where no other member can connect.
    #[test]
    fn the_other_members_reach_each_port() {
        for (host, listen, bind) in
            [("[fd00::1]", "*", None), ("db1", "*", Some("*")), ("10.0.0.1", "0.0.0.0", None)]
        {
            let node = loaded(NewNode { host: host.to_owned(), ..node() }).node;
            assert_eq!([&node.restapi.listen.host, &node.postgresql.listen.addresses[0]], [listen; 2]);
            let Some(crate::StoreConfig::Raft(raft)) = node.store else { panic!("another store") };
            assert_eq!(raft.bind_addr.map(|address| address.host).as_deref(), bind);
        }
    }

    /// Each daemon replaces the whole file.
    #[test]
    fn two_clusters_of_a_host_do_not_share_their_pgpass() {
        let pgpass = |dir: &str| loaded(NewNode { data_dir: dir.into(), ..node() }).node.postgresql.pgpass;
        assert_ne!(pgpass("/srv/orders"), pgpass("/srv/shop"));
    }

    #[test]
    fn a_takeover_lets_only_members_past_a_reject_rule() {
        let (own, reject) = ("local all all peer", "host all all 0.0.0.0/0 reject");
        let mut hba = vec![own.to_owned(), reject.to_owned()];
        NewNode { others: vec!["10.0.0.2".to_owned()], ..node() }.admit_members("postgres", &mut hba);
        let at = |rule: &str| hba.iter().position(|line| line == rule).unwrap();
        let order =
            [own, "hostssl all \"postgres\" 10.0.0.2/32 md5", reject, "hostssl all \"postgres\" all md5"];
        assert!(order.map(at).is_sorted(), "{hba:?}");
    }
}
