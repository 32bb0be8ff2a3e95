//! The specification of a test cluster, and the configuration file of each node.
//! The usual cluster has generated files. The other kind has a file that Patroni can run too.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::cluster::canary::Canary;
use crate::cluster::disk::{self, FileSystem};
use crate::cluster::embedded::bind_address;
use crate::cluster::generated;
use crate::cluster::haproxy::HaproxyTimes;
use crate::cluster::hosts::{Host, HostKind};
use crate::cluster::net::{ETCD, POSTGRES, RAFT, REST, Subnet};

/// Password of the superuser `postgres` in every test cluster.
pub const SUPERUSER_PASSWORD: &str = "super-secret";
/// Password of the user `replicator` in every test cluster.
pub const REPLICATION_PASSWORD: &str = "stream-secret";
/// Password of the user `rewinder` in a cluster like Patroni's.
pub const REWIND_PASSWORD: &str = "rewind-secret";

/// User name and password of the REST API in every test cluster.
pub const REST_LOGIN: (&str, &str) = ("matriarch", "rest-secret");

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
    /// The coordinator of [`Spec::like_patroni`]: matriarch, unless `MATRIARCH_TEST_PROGRAM` is `patroni`.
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

    /// The settings of [`Spec::like_patroni`]. On a busy machine a leader would lose a shorter lease.
    fn test_settings(self) -> Value {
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
#[derive(Debug, Clone, PartialEq)]
pub struct Spec {
    /// True if the nodes' files come from `--generate-config`.
    pub is_generated: bool,
    /// The coordinator of each node. The names are n1, n2 and so on.
    pub nodes: Vec<HaProgram>,
    /// Number of etcd members: 1 or 3. 0 means the embedded store.
    pub etcd: u8,
    /// The site of each node of a generated cluster. Empty for a cluster without sites.
    pub sites: &'static [&'static str],
    /// True if a generated cluster has a witness. It runs on the first host of the store, in the site [`WITNESS`].
    pub witness: bool,
    /// True if the last node of a generated cluster is only a host, which can join later.
    pub vacant_host: bool,
    /// True if the members of a generated cluster keep their PgBouncers. `MATRIARCH_TEST_POOL` sets it for all tests.
    pub pool: bool,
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
    /// True if a test gets a copy of what `initdb` made for an earlier one, with the same system identifier.
    pub cached_initdb: bool,
    /// The directory of the Postgres programs, if it is not the default.
    pub postgres: Option<PathBuf>,
    /// The `scope`: the cluster's name in the store.
    pub scope: String,
    /// Settings that are merged into `bootstrap.dcs`. A null removes a setting.
    pub dcs: Value,
    /// Settings that are merged into each node's file, in order. A null removes a setting.
    pub local: Vec<Value>,
    /// Why a test builds this cluster, and does not borrow a standing one.
    pub why_own: Option<&'static str>,
}

impl Spec {
    /// `count` nodes as a new user gets them: the embedded store, quorum commits, TLS, failsafe mode and remote
    /// fencing. Only addresses, paths, passwords, memory and [`Spec::pool`] differ. Two nodes get a witness, as the
    /// generator advises.
    #[must_use]
    pub fn generated(count: usize) -> Self {
        Self {
            is_generated: true,
            nodes: vec![HaProgram::Matriarch; count],
            etcd: 0,
            sites: &[],
            witness: count == 2,
            vacant_host: false,
            pool: std::env::var_os("MATRIARCH_TEST_POOL").is_some(),
            relay: false,
            hosts: HostKind::Plain,
            volumes: None,
            volume_size: disk::SIZE,
            store_on_volume: false,
            clocks: false,
            canary: None,
            older: None,
            haproxy: None,
            cached_initdb: true,
            postgres: None,
            scope: "demo".to_owned(),
            dcs: json!({}),
            local: Vec::new(),
            why_own: None,
        }
    }

    /// `count` nodes as they come from Patroni: etcd, asynchronous commits, no TLS, no failsafe mode and no remote
    /// fencing. For tests of parity, of migration, of etcd, and of what the lease alone does.
    #[must_use]
    pub fn like_patroni(count: usize) -> Self {
        let spec = Self { is_generated: false, cached_initdb: false, ..Self::generated(count) };
        spec.on_etcd("Patroni's usual store").run_by(HaProgram::tested())
    }

    /// Sets the coordinator of all nodes of [`Spec::like_patroni`], and replaces `dcs` with its settings for tests.
    #[must_use]
    pub fn run_by(self, program: HaProgram) -> Self {
        Self { nodes: vec![program; self.nodes.len()], dcs: program.test_settings(), ..self }
    }

    /// Lets a test build this cluster for itself. Only a first start or a change for good is a reason.
    #[must_use]
    pub fn own(self, why: &'static str) -> Self {
        Self { why_own: Some(why), ..self }
    }

    /// Uses one etcd server instead of the embedded store.
    #[must_use]
    pub fn on_etcd(self, _why: &str) -> Self {
        Self { etcd: 1, witness: false, ..self }
    }

    /// Turns synchronous commits off. It keeps the `ttl`, which would then be too short for a busy machine.
    #[must_use]
    pub fn asynchronous(self, _why: &str) -> Self {
        self.dcs(&json!({"synchronous_mode": false, "ttl": 10}))
    }

    /// Turns off all that replaces a leader before its lease ends, or keeps it afterwards: synchronous commits, remote
    /// fencing and failsafe mode.
    #[must_use]
    pub fn lease_only(self, why: &str) -> Self {
        let spec = self.asynchronous(why).dcs(&json!({"failsafe_mode": false}));
        spec.local(&json!({"matriarch": {"remote_fencing": false}}))
    }

    /// Runs the real `initdb`: for tests of the bootstrap, of upgrades, and of two clusters.
    #[must_use]
    pub fn with_real_initdb(self) -> Self {
        Self { cached_initdb: false, ..self }
    }

    /// Uses this store and coordinator with the fastest settings. The embedded store allows a shorter `ttl`.
    #[must_use]
    pub fn fastest(self, store: StoreSpec, program: HaProgram) -> Self {
        let spec = self.run_by(program);
        match store {
            StoreSpec::Embedded => {
                Self { etcd: 0, ..spec }.dcs(&json!({"ttl": 3, "loop_wait": 1, "retry_timeout": 1}))
            }
            StoreSpec::Etcd => spec.on_etcd("it was asked for").dcs(&program.fastest()),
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

    /// Adds remote fencing to [`Spec::like_patroni`].
    #[must_use]
    pub fn with_remote_fencing(self) -> Self {
        self.local(&json!({"matriarch": {"remote_fencing": null}}))
    }

    /// Lets each member run its PgBouncer.
    #[must_use]
    pub fn with_pool(self) -> Self {
        Self { pool: true, ..self }
    }

    /// Adds HAProxy.
    #[must_use]
    pub fn with_haproxy(mut self) -> Self {
        self.haproxy = Some(HaproxyTimes::Fast);
        self
    }

    /// The number of nodes with which the cluster begins.
    #[must_use]
    pub fn founders(&self) -> usize {
        self.nodes.len() - usize::from(self.vacant_host)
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

    /// The configuration of node `index` as JSON. Index 0 is n1. `dir` is its directory in that of the cluster.
    ///
    /// # Errors
    /// If the file cannot be generated.
    pub async fn node(&self, index: u8, net: &Subnet, dir: &Path, bin_dir: &Path) -> anyhow::Result<Value> {
        let host = Host::Node(index);
        let mut tree = match self.is_generated {
            true if usize::from(index) == self.founders() => json!({"name": host.dir()}),
            true => generated::file(self, &host.dir(), net, dir).await?,
            false => self.patroni_file(index, net),
        };
        merge(&mut tree, &json!({"bootstrap": {"dcs": self.dcs}, "postgresql": {"bin_dir": bin_dir}}));
        merge(&mut tree, &self.places(index, net, dir));
        self.local.iter().for_each(|patch| merge(&mut tree, patch));
        Ok(tree)
    }

    /// The addresses and paths of node `index` on this machine.
    #[must_use]
    pub fn places(&self, index: u8, net: &Subnet, dir: &Path) -> Value {
        let host = Host::Node(index);
        let listen = |port| SocketAddr::from((net.address(host.number()), port));
        let mut tree = json!({
            "restapi": {"listen": listen(REST)},
            "postgresql": {
                "listen": listen(POSTGRES),
                "data_dir": if self.volumes.is_some() { dir.join("disk/data") } else { dir.join("data") },
                "pgpass": dir.join("pgpass"),
                "parameters": {"unix_socket_directories": dir, "shared_buffers": "32MB"},
            },
        });
        if self.etcd == 0 {
            merge(&mut tree, &self.store_places(host, net, dir));
        }
        tree
    }

    /// The configuration of the witness.
    pub(super) async fn witness_file(&self, net: &Subnet, dir: &Path) -> anyhow::Result<Value> {
        let mut tree = generated::file(self, WITNESS, net, dir).await?;
        merge(&mut tree, &self.store_places(Host::Store(0), net, dir));
        Ok(tree)
    }

    /// A file as users of Patroni write it, without the places on its host.
    fn patroni_file(&self, index: u8, net: &Subnet) -> Value {
        let host = Host::Node(index);
        let front = |port| SocketAddr::from((net.front(host.number()), port));
        let mut tree = json!({
            "scope": self.scope,
            "name": host.dir(),
            "restapi": {
                "connect_address": front(REST),
                "authentication": {"username": REST_LOGIN.0, "password": REST_LOGIN.1},
            },
            "bootstrap": {
                "dcs": {
                    "maximum_lag_on_failover": 1_048_576,
                    "postgresql": {
                        "use_pg_rewind": true,
                        "use_slots": true,
                        "parameters": {"max_connections": "50", "wal_keep_size": "64MB"},
                    },
                },
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            },
            "postgresql": {
                "connect_address": front(POSTGRES),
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
            },
        });
        merge(&mut tree, &self.patroni_store(index, net));
        if self.nodes.get(usize::from(index)) == Some(&HaProgram::Matriarch) {
            merge(&mut tree, &json!({"matriarch": {"remote_fencing": false}}));
        }
        tree
    }

    /// The section for the store in such a file.
    fn patroni_store(&self, index: u8, net: &Subnet) -> Value {
        if self.etcd > 0 {
            return json!({"etcd3": {"hosts": self.etcd_hosts(net)}});
        }
        let count = u8::try_from(self.nodes.len()).unwrap_or(u8::MAX);
        let others = (0..count).filter(|other| *other != index).map(|other| store_address(other, net));
        json!({"raft": {
            "self_addr": store_address(index, net),
            "partner_addrs": others.collect::<Vec<_>>(),
            "password": STORE_PASSWORD,
        }})
    }

    /// The client addresses of etcd.
    pub(super) fn etcd_hosts(&self, net: &Subnet) -> Vec<String> {
        (1..=self.etcd).map(|n| format!("{}:{ETCD}", net.front(n))).collect()
    }

    /// Where a member of the embedded store listens and keeps its files.
    fn store_places(&self, host: Host, net: &Subnet, dir: &Path) -> Value {
        let bind = match (host, self.hosts) {
            (Host::Node(index), _) if self.relay => Some(bind_address(index, net)),
            (_, HostKind::Loopback) => Some(format!("{}:{RAFT}", net.address(host.number()))),
            (_, HostKind::Namespaces | HostKind::Plain) => None,
        };
        let is_on_volume = self.store_on_volume && matches!(host, Host::Node(_));
        json!({"raft": {"data_dir": dir.join(if is_on_volume { "disk/raft" } else { "raft" }), "bind_addr": bind}})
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
        let tree = Spec::like_patroni(3).patroni_file(0, &net);
        let text = serde_saphyr::to_string(&tree).unwrap();
        let back: Value = serde_saphyr::from_str(&text).unwrap();
        assert_eq!(back, tree, "{text}");
    }
}
