//! Creates the first configuration of a node in a new cluster on the embedded store
//! (`--generate-config`). It can be used as it is written.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::environment::{self, Environment};
use crate::problem::{Problem, ValueOrigin};
use crate::sample_config::{PLACEHOLDER, list, put, with_comments};
use crate::tree::YamlNode;
use crate::yaml::{self, YamlSource};

/// The settings that are the same for every new cluster.
const COMMON: &str = "
bootstrap:
  dcs:
    synchronous_mode: quorum
    postgresql: {use_pg_rewind: true, parameters: {password_encryption: scram-sha-256}}
  initdb: [data-checksums, {encoding: UTF8}, {auth: scram-sha-256}]
";

const COMMENTS: [(&str, &str); 5] = [
    ("scope", "The name of the cluster, and of this node in it."),
    ("restapi", "The other members and HAProxy ask this address."),
    ("raft", "The members keep the records of the cluster themselves, in this store."),
    ("bootstrap", "Read only when the cluster begins. Later use: matriarchctl edit-config."),
    ("postgresql", "The Postgres server of this node."),
];

/// The ports that a new node uses.
const PORTS: [(&str, u16); 3] = [("restapi", 8008), ("postgresql", 5432), ("raft", 2222)];

/// A node of a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewNode {
    /// The name of the cluster.
    pub scope: String,
    /// The name of the node.
    pub name: String,
    /// Its host name or address. An IPv6 address is in brackets.
    pub host: String,
    /// The host names or addresses of the other members.
    pub others: Vec<String>,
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
}

/// The password files of a new cluster: the section that each one is for, and its name.
pub const PASSWORD_FILES: [(&str, &str); 4] = [
    ("restapi.authentication", "restapi"),
    ("raft", "raft"),
    ("postgresql.authentication.superuser", "superuser"),
    ("postgresql.authentication.replication", "replication"),
];

/// The file with the certificate authority of a new cluster, beside the password files.
pub const AUTHORITY_FILE: &str = "authority.pem";

impl NewNode {
    /// Returns the configuration as YAML. Settings from environment variables take precedence.
    ///
    /// # Errors
    /// If the common settings cannot be read.
    pub fn write(&self, variables: impl Iterator<Item = (String, String)>) -> Result<String, Problem> {
        let Environment { tree: given, .. } = environment::read(variables);
        let (mut tree, _) = yaml::parse(COMMON, &YamlSource::Variable("the common settings".into()))?;
        put(&mut tree, "scope", &self.scope);
        put(&mut tree, "name", &self.name);
        let [rest, postgres, raft] = PORTS.map(|(_, port)| port);
        let ip = self.host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let listen = match ip {
            // Nodes on the loopback addresses of one machine share the ports.
            Some(ip) if ip.is_loopback() => &self.host,
            Some(IpAddr::V4(_)) => "0.0.0.0",
            Some(IpAddr::V6(_)) | None => "*",
        };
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
        let rules = [
            "local all postgres peer",
            "local all all scram-sha-256",
            "host all all all scram-sha-256",
            "host replication replicator all scram-sha-256",
        ];
        let rules = rules.iter().skip(usize::from(!self.peer)).map(|rule| (*rule).to_owned());
        tree.put("postgresql.pg_hba", list(&rules.collect::<Vec<_>>()));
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
        }
        if let Some(restored) = &self.restored {
            tree.take("bootstrap");
            tree.merge(YamlNode::from_json(restored, &ValueOrigin::Document));
        }
        tree.merge(given);
        Ok(with_comments(&tree, &COMMENTS))
    }
}

/// Splits `NAME=ADDRESS`. Returns `None` if it is no name and address.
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

    fn node() -> NewNode {
        NewNode {
            scope: "demo".to_owned(),
            name: "n1".to_owned(),
            host: "10.0.0.1".to_owned(),
            others: vec!["10.0.0.2".to_owned(), "db3".to_owned()],
            bin_dir: None,
            data_dir: "/var/lib/postgresql/matriarch".into(),
            own_dir: None,
            passwords: Some("/etc/matriarch/passwords".into()),
            peer: true,
            restored: None,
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
        let node = NewNode { passwords: Some(dir.path().to_owned()), ..node };
        std::fs::write(&file, node.write(std::iter::empty()).unwrap()).unwrap();
        crate::load(Some(&file), std::iter::empty()).unwrap()
    }

    #[test]
    fn the_file_loads_without_a_warning() {
        let loaded = loaded(node());
        assert_eq!(loaded.warnings, Vec::new());
        assert_eq!(loaded.node.postgresql.roles.superuser.password.unwrap().reveal(), "0123456789abcdef");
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
}
