//! The specification of a test cluster, and the configuration file of each node.
//! matriarch and Patroni use the same file. The tests prove that this works.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::cluster::canary::Canary;
use crate::cluster::disk::{self, FileSystem};
use crate::cluster::embedded::bind_address;
use crate::cluster::haproxy::HaproxyTimes;
use crate::cluster::hosts::{Host, HostKind};
use crate::cluster::net::{ETCD, POSTGRES, RAFT, REST, Subnet};

/// Password of the superuser `postgres` in every test cluster.
pub const SUPERUSER_PASSWORD: &str = "super-secret";
/// Password of the user `replicator` in every test cluster.
pub const REPLICATION_PASSWORD: &str = "stream-secret";
/// Password of the user `rewinder` in every test cluster.
pub const REWIND_PASSWORD: &str = "rewind-secret";

/// User name and password of the REST API in every test cluster.
pub const REST_LOGIN: (&str, &str) = ("operator", "rest-secret");

/// Password of the embedded store in every test cluster.
pub const STORE_PASSWORD: &str = "store-secret";

/// The name of a witness, and of its site.
pub const WITNESS: &str = "witness";

/// The store of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreSpec {
    /// The embedded store of the nodes.
    Embedded,
    /// One etcd server.
    Etcd,
}

impl StoreSpec {
    /// The store for this test run: etcd, unless `MATRIARCH_TEST_STORE` is `embedded`.
    #[must_use]
    pub fn tested() -> Self {
        Self::named().unwrap_or(Self::Etcd)
    }

    /// The store that `MATRIARCH_TEST_STORE` names. etcd if it is not set.
    ///
    /// # Errors
    /// If the value is invalid.
    pub fn named() -> anyhow::Result<Self> {
        match std::env::var("MATRIARCH_TEST_STORE").as_deref() {
            Err(_) | Ok("etcd") => Ok(Self::Etcd),
            Ok("embedded") => Ok(Self::Embedded),
            Ok(other) => anyhow::bail!("MATRIARCH_TEST_STORE is {other:?}: set it to etcd or embedded"),
        }
    }
}

impl std::fmt::Display for StoreSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Embedded => "the embedded store",
            Self::Etcd => "etcd",
        })
    }
}

/// The coordinator of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum HaProgram {
    /// This workspace's daemon.
    Matriarch,
    /// Patroni 4.1.5.
    Patroni,
}

impl HaProgram {
    /// The coordinator for this test run: matriarch, unless `MATRIARCH_TEST_PROGRAM` is `patroni`.
    /// With Patroni a run shows if a test describes Patroni's behaviour too.
    #[must_use]
    pub fn tested() -> Self {
        match std::env::var("MATRIARCH_TEST_PROGRAM").as_deref() {
            Ok("patroni") => Self::Patroni,
            _ => Self::Matriarch,
        }
    }

    /// The settings with the fastest failover. Patroni does not accept a `ttl` below 20.
    #[must_use]
    pub fn fastest(self) -> Value {
        match self {
            Self::Matriarch => json!({"ttl": 5, "loop_wait": 1, "retry_timeout": 2}),
            Self::Patroni => json!({"ttl": 20, "loop_wait": 1, "retry_timeout": 3}),
        }
    }
}

impl HaProgram {
    /// The settings for tests. On a busy machine a leader would lose a shorter lease. Without failsafe
    /// mode, tests can see what the lease does.
    #[must_use]
    pub fn test_settings(self) -> Value {
        match self {
            Self::Matriarch => {
                json!({"ttl": 10, "loop_wait": 1, "retry_timeout": 3, "failsafe_mode": false})
            }
            Self::Patroni => self.fastest(),
        }
    }
}

impl std::fmt::Display for HaProgram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Matriarch => "matriarch",
            Self::Patroni => "Patroni",
        })
    }
}

/// The specification of a cluster: its nodes, and changes to the default configuration.
#[derive(Debug, Clone)]
pub struct Spec {
    /// The coordinator of each node. The names are n1, n2 and so on.
    pub nodes: Vec<HaProgram>,
    /// Number of etcd members: 1 or 3. 0 means the embedded store.
    pub etcd: u8,
    /// The site of each node. Empty for a cluster without sites.
    pub sites: &'static [&'static str],
    /// True if the embedded store has a witness. It runs on the first host of the store, in the site [`WITNESS`].
    pub witness: bool,
    /// True if a relay stands between the members of an embedded store, to freeze their network.
    pub relay: bool,
    /// The kind of hosts.
    pub hosts: HostKind,
    /// The file system of the data directories' own volumes. `None` for no such volumes.
    pub volumes: Option<FileSystem>,
    /// The size of each of these volumes, in bytes.
    pub volume_size: u64,
    /// True if the embedded store has its files on these volumes too.
    pub store_on_volume: bool,
    /// True if tests can change the wall clock of the hosts.
    pub clocks: bool,
    /// The safety that the daemons lack on purpose. They are a separate build.
    pub canary: Option<Canary>,
    /// Programs of another build. The nodes run them until they are upgraded.
    pub older: Option<PathBuf>,
    /// The timeouts of HAProxy, if the cluster has one.
    pub haproxy: Option<HaproxyTimes>,
    /// True if the nodes get an authority from `--generate-config`, and HAProxy checks their certificates.
    pub tls: bool,
    /// The directory of the Postgres programs, if it is not the default.
    pub postgres: Option<PathBuf>,
    /// The `scope`: the cluster's name in the store.
    pub scope: String,
    /// Settings that are merged into `bootstrap.dcs`. A null removes a setting.
    pub dcs: Value,
    /// Settings that are merged into each node's file, in order. A null removes a setting.
    pub local: Vec<Value>,
}

impl Spec {
    /// `count` nodes with one etcd member and the settings for tests.
    #[must_use]
    pub fn new(program: HaProgram, count: usize) -> Self {
        Self {
            nodes: vec![program; count],
            etcd: 1,
            sites: &[],
            witness: false,
            relay: false,
            hosts: HostKind::Plain,
            volumes: None,
            volume_size: disk::SIZE,
            store_on_volume: false,
            clocks: false,
            canary: None,
            older: None,
            haproxy: None,
            tls: false,
            postgres: None,
            scope: "demo".to_owned(),
            dcs: program.test_settings(),
            local: Vec::new(),
        }
    }

    /// `count` nodes of matriarch with the embedded store.
    #[must_use]
    pub fn embedded(count: usize) -> Self {
        Self { etcd: 0, ..Self::new(HaProgram::Matriarch, count) }
    }

    /// `count` nodes with the coordinator and store of this test run. Tests that need a certain
    /// coordinator, or etcd, use [`Spec::new`].
    #[must_use]
    pub fn tested(count: usize) -> Self {
        match HaProgram::tested() {
            HaProgram::Matriarch => Self::matriarch(count),
            HaProgram::Patroni => Self::new(HaProgram::Patroni, count),
        }
    }

    /// `count` nodes of matriarch with the store of this test run. The store can be frozen.
    #[must_use]
    pub fn matriarch(count: usize) -> Self {
        let spec = match StoreSpec::tested() {
            StoreSpec::Embedded => Self::embedded(count),
            StoreSpec::Etcd => Self::new(HaProgram::Matriarch, count),
        };
        Self { relay: true, ..spec }
    }

    /// `count` nodes with this store and the fastest settings. The embedded store allows a shorter
    /// `ttl`.
    #[must_use]
    pub fn on(store: StoreSpec, program: HaProgram, count: usize) -> Self {
        match store {
            StoreSpec::Embedded => Self { nodes: vec![program; count], ..Self::embedded(count) }
                .dcs(&json!({"ttl": 3, "loop_wait": 1, "retry_timeout": 1})),
            StoreSpec::Etcd => Self::new(program, count).dcs(&program.fastest()),
        }
    }

    /// Merges settings into `bootstrap.dcs`.
    #[must_use]
    pub fn dcs(mut self, patch: &Value) -> Self {
        merge(&mut self.dcs, patch);
        self
    }

    /// Merges settings into the nodes' files.
    #[must_use]
    pub fn local(mut self, patch: &Value) -> Self {
        self.local.push(patch.clone());
        self
    }

    /// Uses remote fencing, as nodes do by default.
    #[must_use]
    pub fn with_remote_fencing(self) -> Self {
        self.local(&json!({"matriarch": {"remote_fencing": null}}))
    }

    /// Adds HAProxy.
    #[must_use]
    pub fn with_haproxy(mut self) -> Self {
        self.haproxy = Some(HaproxyTimes::Fast);
        self
    }

    /// Every host of this cluster.
    #[must_use]
    pub fn all_hosts(&self) -> Vec<Host> {
        let nodes = (0..u8::try_from(self.nodes.len()).unwrap_or(u8::MAX)).map(Host::Node);
        let store = (0..self.etcd.max(self.witness.into())).map(Host::Store);
        let proxy = self.haproxy.map(|_| Host::Proxy);
        nodes.chain(store).chain(proxy).chain([Host::Clients]).collect()
    }

    /// Sets the kind of hosts.
    #[must_use]
    pub fn with_hosts(mut self, kind: HostKind) -> Self {
        self.hosts = kind;
        self
    }

    /// The configuration of node `index` as JSON. Index 0 is n1.
    #[must_use]
    pub fn node(&self, index: u8, net: &Subnet, dir: &Path, bin_dir: &Path) -> Value {
        let name = format!("n{}", index + 1);
        let host = net.address(11 + index);
        let [postgres, rest] = [POSTGRES, REST].map(|port| SocketAddr::from((host, port)).to_string());
        let front = net.front(11 + index);
        let [pg_front, rest_front] = [POSTGRES, REST].map(|port| SocketAddr::from((front, port)).to_string());
        let mut dcs = json!({
            "maximum_lag_on_failover": 1_048_576,
            "postgresql": {
                "use_pg_rewind": true,
                "use_slots": true,
                "parameters": {"max_connections": "50", "wal_keep_size": "64MB"},
            },
        });
        merge(&mut dcs, &self.dcs);
        let mut tree = json!({
            "scope": self.scope,
            "name": name,
            "restapi": {
                "listen": rest,
                "connect_address": rest_front,
                "authentication": {"username": REST_LOGIN.0, "password": REST_LOGIN.1},
            },
            "bootstrap": {
                "dcs": dcs,
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            },
            "postgresql": {
                "listen": postgres,
                "connect_address": pg_front,
                "data_dir": if self.volumes.is_some() { dir.join("disk/data") } else { dir.join("data") },
                "bin_dir": bin_dir,
                "pgpass": dir.join("pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres", "password": SUPERUSER_PASSWORD},
                    "replication": {"username": "replicator", "password": REPLICATION_PASSWORD},
                    "rewind": {"username": "rewinder", "password": REWIND_PASSWORD},
                },
                "pg_hba": [
                    "local all all trust",
                    "host replication replicator 127.0.0.0/8 scram-sha-256",
                    "host all all 127.0.0.0/8 scram-sha-256",
                    "host replication replicator 198.18.0.0/15 scram-sha-256",
                    "host all all 198.18.0.0/15 scram-sha-256",
                ],
                "parameters": {"unix_socket_directories": dir, "shared_buffers": "32MB"},
            },
        });
        merge(&mut tree, &self.store(index, net, dir));
        merge(&mut tree, &json!({"site": self.sites.get(usize::from(index))}));
        if self.nodes.get(usize::from(index)) == Some(&HaProgram::Matriarch) {
            // Without remote fencing, tests can see what the lease does.
            merge(&mut tree, &json!({"matriarch": {"remote_fencing": false}}));
        }
        if self.tls {
            // The harness speaks plain HTTP, over which the nodes would take no password.
            let tls = json!({"authority_file": dir.with_file_name("passwords").join("authority.pem")});
            let matriarch = json!({"tls": tls, "rest_without_login": true});
            merge(&mut tree, &json!({"restapi": {"authentication": null}, "matriarch": matriarch}));
        }
        self.local.iter().for_each(|patch| merge(&mut tree, patch));
        tree
    }

    /// The configuration of the witness. [`super::node::ClusterNode`] needs the two addresses that it does not use.
    #[must_use]
    pub fn witness_file(&self, net: &Subnet, dir: &Path) -> Value {
        let mut tree = self.store(u8::try_from(self.nodes.len()).unwrap_or_default(), net, dir);
        let own = json!({
            "name": WITNESS,
            "site": self.sites.first().map(|_| WITNESS),
            "restapi": {"listen": "127.0.0.1:0"},
            "postgresql": {"listen": "127.0.0.1:0"},
            "raft": {"self_addr": format!("{}:{RAFT}", net.front(1)), "bind_addr": null},
        });
        merge(&mut tree, &own);
        tree
    }

    /// The section of the configuration for the store.
    fn store(&self, index: u8, net: &Subnet, dir: &Path) -> Value {
        if self.etcd > 0 {
            let hosts: Vec<String> = (1..=self.etcd).map(|n| format!("{}:{ETCD}", net.front(n))).collect();
            return json!({"etcd3": {"hosts": hosts}});
        }
        let count = u8::try_from(self.nodes.len()).unwrap_or(u8::MAX);
        let others = (0..count).filter(|other| *other != index).map(|other| store_address(other, net));
        let others = others.chain(self.witness.then(|| format!("{}:{RAFT}", net.front(1))));
        let bind = match (self.relay, self.hosts) {
            (true, _) => json!(bind_address(index, net)),
            (false, HostKind::Loopback) => json!(format!("{}:{RAFT}", net.address(11 + index))),
            (false, HostKind::Namespaces | HostKind::Plain) => Value::Null,
        };
        json!({"raft": {
            "data_dir": dir.join(if self.store_on_volume { "disk/raft" } else { "raft" }),
            "self_addr": store_address(index, net),
            "bind_addr": bind,
            "partner_addrs": others.collect::<Vec<_>>(),
            "password": STORE_PASSWORD,
        }})
    }
}

/// The address of a node's member of the embedded store.
#[must_use]
pub fn store_address(index: u8, net: &Subnet) -> String {
    format!("{}:{RAFT}", net.front(11 + index))
}

/// Merges as `PATCH /config` does: objects recursively. Null removes a key, other values replace
/// it.
pub fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        target.clone_from(patch);
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    let Some(object) = target.as_object_mut() else { return };
    for (key, change) in changes {
        if change.is_null() {
            object.remove(key);
        } else {
            merge(object.entry(key.clone()).or_insert(Value::Null), change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_adds_replaces_and_removes() {
        let mut tree = json!({"a": {"b": 1, "c": 2}, "d": 3});
        merge(&mut tree, &json!({"a": {"b": null, "e": {"f": 4}}, "d": [5]}));
        assert_eq!(tree, json!({"a": {"c": 2, "e": {"f": 4}}, "d": [5]}));
    }

    #[test]
    fn a_written_file_reads_back_as_the_same_tree() {
        let net = Subnet::take().unwrap();
        let tree = Spec::new(HaProgram::Patroni, 3).node(0, &net, Path::new("/x"), Path::new("/y"));
        let text = serde_saphyr::to_string(&tree).unwrap();
        let back: Value = serde_saphyr::from_str(&text).unwrap();
        assert_eq!(back, tree, "{text}");
    }
}
