//! The settings in force: the node's file, the cluster settings, and the result for the local
//! Postgres. A reload replaces all of them.

pub mod owned;
pub mod programs;
pub mod sandbox;
pub mod source;

use matriarch_config::SwitchoverOffer;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use matriarch_config::{
    Address, BootstrapMethod, ClusterConfig, Credentials, Listen, MemberMemory, MergedSettings, NodeConfig,
    NodeName, RestApiConfig, SettingsRole, StandbyCluster, TlsMode,
};
use matriarch_core::slots::STANDBY_SLOTS;
use matriarch_core::{AllowedRepairs, BootstrapPermission, ThisNode, Upstream};
use matriarch_dcs::ClusterView;
use matriarch_postgres::conf::{
    Conf, STANDBY_NAMES, {self},
};
use matriarch_postgres::hba_lockout::{
    AllowedRoles, {self},
};
use matriarch_postgres::process::PidFile;
use matriarch_postgres::{ConnectTarget, Conninfo, Paths, PostgresLogin, ServerProof};
use rustix::process::geteuid;

/// The parameter in which the partner cluster reads the generations, as JSON. A standby cluster does not set it.
pub const GENERATIONS: &str = "matriarch.generations";
/// The parameter that is on if the takeover of a follower would stop this cluster.
pub const HAS_FOLLOWERS: &str = "matriarch.has_followers";
/// The parameter in which it reads [`Settings::hosts`], separated by commas.
pub const HOSTS: &str = "matriarch.hosts";
/// The parameter in which it reads a [`SwitchoverOffer`], as JSON.
pub const SWITCHOVER: &str = "matriarch.switchover";
/// The parameter in which it reads the revision of the keyring.
pub const KEYRING_REVISION: &str = "matriarch.keyring_revision";
/// The same for the path of that file.
pub const KEYRING_FILE: &str = "matriarch.keyring_file";

/// All settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The node's own file.
    pub node: Arc<NodeConfig>,
    /// The shared settings of the cluster.
    pub cluster: Arc<ClusterConfig>,
    /// The merged settings for the local Postgres.
    pub postgres: MergedSettings,
    /// The paths of the instance.
    pub paths: Paths,
    /// How to connect to the server. Changes are applied at its next start.
    pub server: LocalConnection,
    /// `server_version_num` of the local programs.
    pub version: u32,
    /// `synchronized_standby_slots` for this member, if the operator has set it.
    pub standby_slots: Option<String>,
    /// True while the leader has logical slots that their consumers have created.
    pub has_consumer_slots: bool,
    /// The hosts of the members, this one first. Those of removed members begin with `-`. Empty without a partner
    /// cluster.
    pub hosts: Vec<String>,
    /// True while an operation keeps this member read-only (`Upgrade::holds_writes`).
    pub holds_writes: bool,
    /// The memory of this host or container, if it can be read.
    pub memory: Option<MemberMemory>,
}

/// How to connect to the local server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalConnection {
    /// Address or socket directory for local connections.
    pub host: String,
    /// Port for local connections.
    pub port: u16,
    /// Address for other members.
    pub address: Address,
    /// The listen settings when the server was started.
    listen: Listen,
    /// The first listen address of the running server, if the settings do not have it.
    unlisted: Option<String>,
    /// The server's user, if another user could listen at `host`. Postgres starts if it can bind any of its addresses.
    owner: Option<u32>,
}

impl LocalConnection {
    /// Reads the address from the configuration. The values of a running server (`postmaster.pid`)
    /// take precedence.
    fn of(node: &NodeConfig, postgres: &MergedSettings, paths: &Paths) -> Self {
        let (postgresql, running) = (&node.postgresql, PidFile::read(&paths.pid_file()));
        let listen = &postgresql.listen;
        let port = running.as_ref().and_then(|file| file.port).unwrap_or(listen.port);
        let is_unlisted = |host: &String| !listen.addresses.contains(host);
        let unlisted = running.as_ref().and_then(|file| file.listen.clone()).filter(is_unlisted);
        let bound =
            unlisted.clone().map_or_else(|| listen.clone(), |host| Listen { addresses: vec![host], port });
        // A certificate that is checked may have only the name.
        let checks_name =
            postgresql.roles.superuser.options.get("sslmode").is_some_and(|mode| mode == "verify-full");
        let host = match bound.local_host() {
            "127.0.0.1" if checks_name => "localhost",
            host => host,
        };
        let socket_dir = running.and_then(|file| file.socket_dir).filter(|dir| dir.starts_with('/'));
        let socket = socket_dir.or_else(|| socket_directory(postgres)).filter(|_| postgresql.use_unix_socket);
        let mut address = postgresql.connect_address.clone();
        if address.port == listen.port {
            address.port = port;
        }
        let host = socket.unwrap_or_else(|| host.to_owned());
        let owner = match bound.addresses.as_slice() {
            [only] if only.parse::<IpAddr>().is_ok() => None,
            _ => Some(paths.data_dir.metadata().map_or_else(|_| geteuid().as_raw(), |dir| dir.uid())),
        };
        Self { host, port, address, listen: listen.clone(), unlisted, owner }
    }

    /// The listen addresses and the port of the server.
    pub fn listens(&self) -> (Vec<String>, u16) {
        (self.listen.addresses.iter().chain(&self.unlisted).cloned().collect(), self.port)
    }
}

/// The first absolute path in `unix_socket_directories` (P137). Without this parameter, the default
/// of Debian or Postgres.
fn socket_directory(postgres: &MergedSettings) -> Option<String> {
    match postgres.parameters.get("unix_socket_directories") {
        Some(_) => postgres.socket_dir().map(|dir| dir.display().to_string()),
        None => {
            let [debian, plain] = matriarch_postgres::paths::DEFAULT_SOCKET_DIRS;
            Some(if Path::new(debian).is_dir() { debian } else { plain }.to_owned())
        }
    }
}

impl Settings {
    /// Merges the cluster settings with the node's file.
    pub fn new(node: Arc<NodeConfig>, cluster: Arc<ClusterConfig>, version: u32) -> Self {
        let postgres = MergedSettings::of(&node, &cluster, version / 10_000);
        let paths = paths(&node);
        let server = LocalConnection::of(&node, &postgres, &paths);
        let memory = matriarch_os::memory::read().ok().map(|memory| MemberMemory::new(memory.total, &node));
        Self {
            memory,
            node,
            cluster,
            postgres,
            paths,
            server,
            version,
            standby_slots: None,
            has_consumer_slots: false,
            hosts: Vec::new(),
            holds_writes: false,
        }
    }

    /// Keeps the old address, because a running server changes it only when it is restarted.
    pub fn keep_address(&mut self, before: &Self) {
        if self.node.postgresql.listen != before.server.listen {
            self.server = before.server.clone();
        }
    }

    /// The directory of the local server's Unix socket.
    pub fn socket_directory(&self) -> Option<String> {
        socket_directory(&self.postgres)
    }

    /// Reads the address of a new server.
    pub fn read_address(&mut self) {
        self.server = LocalConnection::of(&self.node, &self.postgres, &self.paths);
    }

    /// The properties of this node for decisions.
    pub fn myself(&self) -> ThisNode {
        let partners = match &self.node.store {
            Some(matriarch_config::StoreConfig::Raft(raft)) => {
                raft.partner_addrs.iter().filter(|other| Some(*other) != raft.self_addr.as_ref()).count()
            }
            _ => 0,
        };
        ThisNode {
            name: self.node.name.clone(),
            site: self.node.site.clone(),
            tags: self.node.tags.clone(),
            leader_obstacles: matriarch_config::leader_obstacles(&self.cluster),
            fitness: matriarch_dcs::Fitness::Measuring,
            bootstrap: match (&self.node.bootstrap.dcs, &self.node.bootstrap.method) {
                (None, _) => BootstrapPermission::Never,
                (_, BootstrapMethod::Initdb) => BootstrapPermission::Initdb,
                (_, BootstrapMethod::Custom(_)) => BootstrapPermission::Custom,
            },
            membership_file: None,
            partners,
            restores: self
                .postgres
                .cloning
                .create_replica_methods
                .iter()
                .any(matriarch_config::ReplicaMethod::needs_no_leader),
            repair: AllowedRepairs {
                rewind: self.postgres.repair.use_pg_rewind
                    && self.postgres.matriarch.rewind != matriarch_config::RewindPolicy::Never,
                after_failed_rewind: self.postgres.repair.remove_data_directory_on_rewind_failure,
                by_pages: self.postgres.matriarch.catch_up,
                when_diverged: self.postgres.repair.remove_data_directory_on_diverged_timelines,
            },
        }
    }

    /// The local server, with the superuser.
    pub fn local(&self) -> ConnectTarget {
        self.local_at(&self.server.host)
    }

    /// The same at another socket directory, or at another of its listen addresses.
    pub fn local_at(&self, host: &str) -> ConnectTarget {
        let postgresql = &self.node.postgresql;
        let mut login = login(&postgresql.roles.superuser);
        // The daemon must get in whatever the clock and the certificate say.
        if self.tls() != TlsMode::Off {
            login.options.entry("sslmode".to_owned()).or_insert_with(|| "prefer".to_owned());
        }
        let proof = ServerProof::Local { owner: self.server.owner };
        ConnectTarget::new((host, self.server.port), &postgresql.database, login, proof)
    }

    /// How Postgres and its clients use the authority of the cluster.
    pub fn tls(&self) -> TlsMode {
        if self.postgres.own_tls.is_some() { TlsMode::Off } else { self.node.keyring.saved.tls }
    }

    /// Roles that may still log in while clients may not.
    pub fn always_allowed_roles(&self) -> AllowedRoles {
        let postgresql = &self.node.postgresql;
        AllowedRoles {
            superuser: postgresql.roles.superuser.username.clone(),
            rewind: postgresql.roles.rewind.as_ref().map(|rewind| rewind.username.clone()),
        }
    }

    /// Another server, with the rewind role or the superuser.
    pub fn remote(&self, host: &str, port: u16) -> ConnectTarget {
        self.other_server(host, port, self.node.postgresql.rewind_login())
    }

    /// Another server, with the replication role.
    pub fn source(&self, host: &str, port: u16) -> ConnectTarget {
        self.other_server(host, port, &self.node.postgresql.roles.replication)
    }

    /// Another server, with the superuser.
    pub fn remote_superuser(&self, host: &str, port: u16) -> ConnectTarget {
        self.other_server(host, port, &self.node.postgresql.roles.superuser)
    }

    /// The servers of the partner cluster, each with this login. A member of this cluster is never one of them.
    pub fn partner_servers(
        &self,
        view: &ClusterView,
        login: fn(&Self, &str, u16) -> ConnectTarget,
    ) -> Vec<ConnectTarget> {
        let partner = self.cluster.partner_cluster.as_ref();
        partner.map(|partner| self.servers_of(partner, view, login)).unwrap_or_default()
    }

    /// The same for any other cluster.
    pub fn servers_of(
        &self,
        other: &StandbyCluster,
        view: &ClusterView,
        login: fn(&Self, &str, u16) -> ConnectTarget,
    ) -> Vec<ConnectTarget> {
        let members: Vec<_> = view.members.values().filter_map(|it| it.postgres_address()).collect();
        let hosts = other.hosts().filter(|host| !members.contains(&((*host).to_owned(), other.port)));
        hosts.map(|host| login(self, host, other.port)).collect()
    }

    /// A member proves who it is with its certificate. A server of another cluster may have another authority, so it
    /// proves with SCRAM that it knows the password.
    fn other_server(&self, host: &str, port: u16, credentials: &Credentials) -> ConnectTarget {
        let postgresql = &self.node.postgresql;
        let is_ordinary = credentials.username != postgresql.roles.superuser.username;
        let is_in = |other: &Option<StandbyCluster>| {
            other.as_ref().is_some_and(|other| {
                other.port == port
                    && (other.host.as_deref() == Some(host) || other.hosts().any(|one| one == host.trim()))
            })
        };
        let has_tls = self.tls() == TlsMode::Required;
        let is_follower = self.cluster.followers.values().any(|follower| is_in(&Some(follower.servers())));
        let proof = if is_in(&self.cluster.partner_cluster) || is_follower {
            ServerProof::Partner { has_tls }
        } else if !has_tls {
            ServerProof::AsConfigured
        } else if is_in(&self.cluster.standby_cluster) {
            ServerProof::ChannelBinding
        } else {
            ServerProof::Certificate(self.node.keyring.root_file())
        };
        let login = PostgresLogin { is_ordinary, ..login(credentials) };
        ConnectTarget::new((host, port), &postgresql.database, login, proof)
    }

    /// All servers of an upstream, each with both roles, for the password file.
    pub fn logins(&self, upstream: &Upstream) -> Vec<ConnectTarget> {
        let hosts = upstream.host.split(',').filter(|host| !host.is_empty());
        hosts.flat_map(|host| [self.source(host, upstream.port), self.remote(host, upstream.port)]).collect()
    }

    /// `synchronous_standby_names` at the start of a server. `None`: the operator's value.
    fn standby_names(&self) -> Option<String> {
        matriarch_core::sync::standby_names::at_start(&self.cluster)
    }

    /// The parameters of a server in this role.
    pub fn parameters(&self, role: SettingsRole) -> BTreeMap<String, String> {
        let mut parameters = self.postgres.parameters.clone();
        parameters.extend(self.postgres.overlays.of(role).parameters.clone());
        if let (Some(listed), Some(names)) = (parameters.get_mut(STANDBY_SLOTS), &self.standby_slots) {
            listed.clone_from(names);
        }
        // The primary must keep the catalog rows that the copies of these slots need.
        if self.has_consumer_slots {
            parameters.insert("hot_standby_feedback".to_owned(), "on".to_owned());
        }
        if self.cluster.standby_cluster.is_none() && !self.cluster.generations.is_empty() {
            parameters
                .insert(GENERATIONS.to_owned(), serde_json::json!(self.cluster.generations).to_string());
        }
        if self.cluster.standby_cluster.is_none() && !self.cluster.followers.is_empty() {
            parameters.insert(HAS_FOLLOWERS.to_owned(), "on".to_owned());
        }
        if let Some(switchover) = self.cluster.switchover() {
            let offer = SwitchoverOffer {
                generations: self.cluster.generations.clone(),
                wal_end: switchover.wal_end,
                timeline: switchover.timeline,
            };
            parameters.insert(SWITCHOVER.to_owned(), serde_json::json!(offer).to_string());
        }
        if self.cluster.partner_cluster.is_some() {
            let keyring = &self.node.keyring;
            parameters.insert(KEYRING_REVISION.to_owned(), keyring.saved.revision.to_string());
            parameters.insert(KEYRING_FILE.to_owned(), keyring.file.display().to_string());
        }
        if self.holds_writes {
            parameters.insert("default_transaction_read_only".to_owned(), "on".to_owned());
        }
        if !self.hosts.is_empty() {
            parameters.insert(HOSTS.to_owned(), self.hosts.join(","));
        }
        parameters
    }

    /// The configuration files of a primary.
    pub fn primary_conf(&self) -> Conf {
        self.conf(SettingsRole::Primary)
    }

    /// The configuration files for this role, without recovery settings.
    fn conf(&self, role: SettingsRole) -> Conf {
        let overlay = self.postgres.overlays.of(role);
        // If the operator names a file, do not write it.
        let lines = |own: &Option<Vec<String>>, all: &Option<Vec<String>>, file: &str| {
            let named = self.postgres.parameters.contains_key(file);
            own.clone().filter(|_| !named).or_else(|| all.clone()).unwrap_or_default()
        };
        let mut hba = lines(&overlay.pg_hba, &self.postgres.pg_hba, "hba_file");
        if self.holds_writes && role == SettingsRole::Primary {
            hba = hba_lockout::without_clients(hba, &self.always_allowed_roles());
        }
        Conf {
            parameters: self.parameters(role),
            kept: self.standby_names().map(|names| (STANDBY_NAMES.to_owned(), names)).into_iter().collect(),
            custom_conf: self
                .node
                .postgresql
                .conf
                .custom_conf
                .as_ref()
                .map(|path| path.display().to_string()),
            hba,
            ident: lines(&overlay.pg_ident, &self.postgres.pg_ident, "ident_file"),
            recovery: None,
            keeps_recovery: false,
            keeps_upstream: false,
        }
    }

    /// The configuration files of a standby of `upstream`. Parameters lower than those of its last
    /// primary are raised; the second value lists them.
    pub fn standby_conf(
        &self,
        upstream: Option<&Upstream>,
        limits: &BTreeMap<&'static str, i64>,
    ) -> (Conf, BTreeMap<String, (i64, i64)>) {
        let mut conf = self.conf(role_of_standby(upstream));
        conf.kept.clear();
        conf.parameters.extend(self.standby_names().map(|names| (STANDBY_NAMES.to_owned(), names)));
        let raised = conf::raise_to_primary(&mut conf.parameters, limits);
        let source = upstream.filter(|upstream| !upstream.host.is_empty()).map(|upstream| {
            let target = self.source(&upstream.host, upstream.port);
            let krbsrvname = self.node.postgresql.krbsrvname.as_deref();
            let passfile = target.login().password.is_some().then_some(self.paths.pgpass.as_path());
            // The other cluster may have a member with the same name. A slash makes the name
            // unique.
            let configured =
                self.cluster.standby_cluster.as_ref().and_then(|remote| remote.application_name.clone());
            let name = match (&upstream.member, configured) {
                (Some(_), _) => self.node.name.to_string(),
                (None, Some(name)) => name,
                (None, None) => format!("{}/{}", self.node.scope, self.node.name),
            };
            let mut info = Conninfo::primary(&target, &name, passfile, krbsrvname);
            if upstream.host.contains(',') {
                // If there are several servers, connect to the leader (P272).
                info = info.with("target_session_attrs", "read-write");
            }
            (info, upstream.slot.as_deref())
        });
        let followed = source.as_ref().map(|(conninfo, slot)| (conninfo, *slot));
        let mut recovery = self.postgres.recovery.standby.clone();
        if let Some(command) = recovery.get_mut("restore_command").filter(|command| !command.is_empty()) {
            *command = matriarch_config::restore_command::wrap(command, &self.paths.skip_archive());
        }
        // All members use the archive of the other cluster (P271). Only the leader uses its other
        // recovery settings, such as the delay and the cleanup command.
        let leads = upstream.is_some_and(|upstream| upstream.member.is_none());
        let of_leader = self.postgres.recovery.standby_leader.clone();
        recovery.extend(of_leader.into_iter().filter(|(name, _)| leads || name == "restore_command"));
        conf.recovery = Some(conf::recovery_settings(followed, &recovery, self.version));
        (conf, raised)
    }
}

/// A server that follows another cluster is the leader of a standby cluster.
pub fn role_of_standby(upstream: Option<&Upstream>) -> SettingsRole {
    match upstream {
        Some(Upstream { member: None, .. }) => SettingsRole::StandbyLeader,
        _ => SettingsRole::Replica,
    }
}

/// The configured paths of the instance.
pub fn paths(node: &NodeConfig) -> Paths {
    let postgresql = &node.postgresql;
    let mut paths = Paths::new(&postgresql.data_dir);
    paths.bin_dir = postgresql.programs.bin_dir.clone();
    paths.bin_names = postgresql.programs.bin_name.clone();
    if postgresql.conf.config_dir != postgresql.data_dir {
        paths.config_dir = Some(postgresql.conf.config_dir.clone());
    }
    paths.config_base_name = postgresql.conf.config_base_name.clone();
    paths.pgpass = postgresql.pgpass.clone();
    paths
}

/// A role with its connection options, as libpq keywords.
pub fn login(credentials: &Credentials) -> PostgresLogin {
    let mut options = credentials.options.clone();
    if let Some(password) = &credentials.sslpassword {
        options.insert("sslpassword".into(), password.reveal().to_owned());
    }
    PostgresLogin {
        user: credentials.username.clone(),
        password: credentials.password.clone(),
        other_password: credentials.other_password.clone(),
        password_file: credentials.password_file.clone(),
        options,
        is_ordinary: false,
    }
}

/// Returns the key and the address of each port that is already in use.
pub fn ports_in_use(node: &NodeConfig) -> Vec<(&'static str, String)> {
    ports_that_fail(node, ErrorKind::AddrInUse)
}

/// Returns the key and the address of each port that cannot be opened because of this error.
pub fn ports_that_fail(node: &NodeConfig, kind: ErrorKind) -> Vec<(&'static str, String)> {
    let rest = &node.restapi.listen;
    let server = &node.postgresql.listen;
    let rest = std::iter::once(("restapi.listen", rest.host.as_str(), rest.port));
    let server = server.addresses.iter().map(|host| ("postgresql.listen", host.as_str(), server.port));
    let store = match &node.store {
        Some(matriarch_config::StoreConfig::Raft(raft)) => {
            let bind = raft.bind_addr.as_ref().map(|address| ("raft.bind_addr", address));
            bind.or(raft.self_addr.as_ref().map(|address| ("raft.self_addr", address)))
        }
        _ => None,
    };
    let wanted =
        rest.chain(server).chain(store.map(|(key, address)| (key, address.host.as_str(), address.port)));
    let wanted = wanted.map(|(key, host, port)| (key, if host == "*" { "0.0.0.0" } else { host }, port));
    wanted
        .filter(|(_, host, port)| TcpListener::bind((*host, *port)).is_err_and(|error| error.kind() == kind))
        .map(|(key, host, port)| (key, shown(host, port)))
        .collect()
}

/// Formats `host:port`, with brackets around an IPv6 address.
pub fn shown(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The advice for a REST API that needs no login.
pub const WAY_OUT: &str = "set restapi.authentication on every member";

/// Why REST accepts changes without a login. `None` if a login is required.
pub fn why_without_login(rest: &RestApiConfig, view: Option<&ClusterView>) -> Option<String> {
    if rest.has_login() {
        return None;
    }
    if rest.without_login {
        return Some("matriarch.rest_without_login is on".to_owned());
    }
    let others: Vec<&str> = view?.patroni_members().map(NodeName::as_str).collect();
    (!others.is_empty()).then(|| format!("no login is configured, and Patroni runs on {}", others.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(tls: TlsMode) -> Settings {
        let dir = tempfile::tempdir().unwrap();
        let text = json!({
                    "scope": "demo", "name": "n1", "etcd3": {"host": "127.0.0.1:2379"},
                    "restapi": {"listen": "127.0.0.1:8008", "connect_address": "127.0.0.1:8008"},
                    "postgresql": {
                        "listen": "0.0.0.0:5432", "connect_address": "127.0.0.1:5432", "data_dir": dir.path().join("data"),
                        "authentication": {"superuser": {"username": "a"}, "replication": {"username": "b"}},
                    },
        });
        let file = dir.path().join("n1.yml");
        std::fs::write(&file, text.to_string()).unwrap();
        let mut node = matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node;
        node.keyring.saved.tls = tls;
        let others = json!({"partner_cluster": {"host": "p1,p2"}, "standby_cluster": {"host": "source"}});
        Settings::new(Arc::new(node), Arc::new(ClusterConfig::from_document(&others).0), 170_000)
    }

    #[test]
    fn the_local_server_has_one_address_and_gets_no_clear_text_password() {
        let local = Conninfo::to(&settings(TlsMode::Required).local(), None);
        assert_eq!((local.get("host"), local.get("require_auth")), (Some("127.0.0.1"), Some("!password")));
    }

    #[test]
    fn a_server_of_another_cluster_must_know_the_password() {
        for (tls, host, binding, method) in [
            (TlsMode::Required, "p2", Some("require"), "scram-sha-256"),
            (TlsMode::Required, "source", Some("require"), "!password"),
            (TlsMode::Off, "p1,p2", None, "scram-sha-256"),
            (TlsMode::Off, "source", None, "!password"),
        ] {
            let login = Conninfo::to(&settings(tls).remote(host, 5432), None);
            assert_eq!(
                (login.get("channel_binding"), login.get("require_auth")),
                (binding, Some(method)),
                "{host}"
            );
        }
    }
}
