//! The configuration of a new member (`matriarchctl member add`). It is that of the leader, with another name and other
//! addresses. So settings that must be equal on all members are equal.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::new_cluster::COMMENTS;
use crate::problem::{Problem, ValueOrigin};
use crate::sample_config::{list, put, with_comments};
use crate::tree::YamlNode;
use crate::tuning::{self, HostSize};
use crate::{
    AUTHORITY_FILE, Address, NodeConfig, Secret, StoreConfig, TlsMode, environment, load, password_file, read,
};

/// Settings that belong to one member.
const NOT_COPIED: [&str; 8] = [
    "site",
    "tags",
    "bootstrap",
    "postgresql.proxy_address",
    "raft.bind_addr",
    "matriarch.single",
    "matriarch.tls.authority_file",
    "matriarch.recorder.dir",
];

/// All that a new host needs. It holds the secrets of the cluster.
#[derive(Serialize, Deserialize)]
pub struct Invitation {
    /// The name of the new member.
    pub name: String,
    /// Its host name or address, without brackets.
    pub host: String,
    /// Its address in the embedded store, if it will be a voter.
    pub store_address: Option<String>,
    /// The certificate authority with its key (PEM), if the cluster has one.
    pub authority: Option<String>,
    /// Its configuration, with passwords, and with the paths of the leader.
    settings: serde_json::Value,
}

impl Invitation {
    /// Makes it from the configuration of `leader`, which is read from `path` and `environment`. `voters` are the
    /// addresses of the embedded store.
    ///
    /// # Errors
    /// If that configuration or one of its passwords cannot be read.
    pub fn new(
        (name, host, site): (&str, &str, Option<&str>),
        leader: &NodeConfig,
        voters: &[String],
        path: Option<&Path>,
        environment: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, Problem> {
        let mut problems = Vec::new();
        let mut tree = load::merge_sources(path, environment::read(environment), &mut problems)?;
        if let Some(error) = problems.into_iter().find(|problem| problem.severity == crate::Severity::Error) {
            return Err(error);
        }
        NOT_COPIED.iter().for_each(|key| drop(tree.take_at(key)));
        put(&mut tree, "name", name);
        if let Some(site) = site {
            put(&mut tree, "site", site);
        }
        let at = |port| Address { host: host.to_owned(), port };
        let (rest, postgres) = (&leader.restapi, &leader.postgresql);
        let is_ipv4 = host.parse::<std::net::Ipv4Addr>().is_ok();
        // An address of the leader's host becomes that of the new one. A name may stand for a loopback address there.
        let listen = |hosts: &[String], port| {
            let own = |other: &String| match (Address { host: other.clone(), port }) {
                other if other.is_any() => {
                    if is_ipv4 {
                        other.host
                    } else {
                        "*".to_owned()
                    }
                }
                other if other.is_loopback() && !at(port).is_loopback() => other.host,
                _ => host.to_owned(),
            };
            let mut hosts: Vec<String> = hosts.iter().map(own).collect();
            hosts.dedup();
            format!("{}:{port}", hosts.join(","))
        };
        put(&mut tree, "restapi.listen", &listen(std::slice::from_ref(&rest.listen.host), rest.listen.port));
        put(&mut tree, "restapi.connect_address", &at(rest.connect_address.port).to_string());
        put(&mut tree, "postgresql.listen", &listen(&postgres.listen.addresses, postgres.listen.port));
        put(&mut tree, "postgresql.connect_address", &at(postgres.connect_address.port).to_string());
        let mut store_address = None;
        if let Some(StoreConfig::Raft(raft)) = &leader.store {
            tree.put("raft.partner_addrs", list(voters));
            if let Some(own) = &raft.self_addr {
                put(&mut tree, "raft.self_addr", store_address.insert(at(own.port).to_string()));
                if host.parse::<std::net::IpAddr>().is_err() {
                    put(&mut tree, "raft.bind_addr", &format!("*:{}", own.port));
                }
            }
        }
        let keyring = &leader.keyring.saved;
        let authority = (keyring.tls != TlsMode::Off).then(|| keyring.authority.clone());
        Ok(Self {
            name: name.to_owned(),
            host: host.to_owned(),
            store_address,
            authority,
            settings: tree.exact_json(),
        })
    }

    /// Returns the directory of the leader's Postgres programs, if its file names one.
    #[must_use]
    pub fn bin_dir(&self) -> Option<PathBuf> {
        Some(self.settings.pointer("/postgresql/bin_dir")?.as_str()?.into())
    }

    /// Returns the configuration as YAML, and the password files that it names in the folder `passwords`.
    ///
    /// The member has the paths of the leader. It has `data_dir` instead if the leader's server was one of Debian's
    /// clusters, or with an `own_dir` for a host that the members share. Its default parameters are for a host of this
    /// `size`, if the leader has any.
    #[must_use]
    pub fn files(
        &self,
        passwords: &Path,
        data_dir: &Path,
        own_dir: Option<&Path>,
        size: &HostSize,
    ) -> (String, BTreeMap<PathBuf, Secret>) {
        let mut tree = YamlNode::from_json(&self.settings, &ValueOrigin::Document);
        let text = |path: &Path| path.display().to_string();
        if tree.take_at("postgresql.config_dir").is_some() || own_dir.is_some() {
            let data_dir = text(data_dir);
            put(&mut tree, "postgresql.data_dir", &data_dir);
            put(&mut tree, "postgresql.pgpass", &format!("{data_dir}.pgpass"));
            tree.take_at("matriarch.quarantine_dir");
            if self.store_address.is_some() {
                put(&mut tree, "raft.data_dir", &format!("{data_dir}.raft"));
            }
        }
        if let Some(dir) = own_dir {
            put(&mut tree, "postgresql.parameters.unix_socket_directories", &text(dir));
        }
        if tree.at(tuning::DEFAULTS).is_some() {
            tree.put(tuning::DEFAULTS, size.parameters());
        }
        let mut files = BTreeMap::new();
        for section in password_file::SECTIONS {
            let key = format!("{section}.password");
            let Some(password) = read::secret(&tree, &key) else { continue };
            let name =
                section.trim_start_matches("postgresql.authentication.").trim_end_matches(".authentication");
            tree.take_at(&key);
            put(&mut tree, &format!("{key}_file"), &text(&passwords.join(name)));
            files.insert(passwords.join(name), password);
        }
        if self.authority.is_some() {
            put(&mut tree, "matriarch.tls.authority_file", &text(&passwords.join(AUTHORITY_FILE)));
        }
        (with_comments(&tree, &COMMENTS), files)
    }
}
