//! Writes the configuration of the pool: one file for each member as the primary, the users and the access rules.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use matriarch_config::{
    Address, NodeName, PgBouncerVersion, PoolConfig, PoolMode, Secret, SettingsRole, TlsMode, has_plain_name,
    quantity,
};
use matriarch_member::pgbouncer::pools::CONSOLE_USER;
use matriarch_member::settings::Settings;
use matriarch_postgres::files;
use ring::digest;

use super::catalog::Catalog;
use super::process;

/// A setting of PgBouncer that the pool does not use. It holds two digests, so the console tells what was loaded: one
/// of all that decides about logins, and one of all files.
pub const VERSION_SETTING: &str = "syslog_ident";
const USERS: &str = "users.txt";
const ACCESS_RULES: &str = "hba.conf";
/// The files have the secrets of all roles.
const MODE: u32 = 0o600;
/// The default of `max_client_conn`, unless Postgres takes more.
const CLIENTS: i64 = 1000;
/// For how long transactions share a connection to Postgres, in seconds.
const SHARED_LIFETIME: u32 = 3600;
/// How long a new session waits for its connection, in seconds. PgBouncer answers a login from its memory, and does not
/// tell the client if Postgres then refuses it.
const SESSION_WAIT: u64 = 15;
/// From this version on, each database can have its own `server_lifetime`.
const OWN_LIFETIMES: PgBouncerVersion = PgBouncerVersion(1, 23);
/// From this version on, PgBouncer passes on the startup parameters that Postgres does not report.
const ALL_PARAMETERS: PgBouncerVersion = PgBouncerVersion(1, 26);
/// Ends a new connection for writers if it has arrived at a standby. PgBouncer would ignore a mere error.
const ONLY_PRIMARY: &str = "connect_query='SELECT pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid()) \
     WHERE pg_catalog.pg_is_in_recovery()'";
/// Standbys get this too: PgBouncer 1.26 gives each server the value that the client has seen on its first one.
const ONLY_READS: &str = "connect_query='SET default_transaction_read_only = on'";

/// Returns the name of the file that leads to this member.
pub fn name(primary: &NodeName) -> String {
    format!("to-{primary}.ini")
}

/// Returns the first digest in a value of [`VERSION_SETTING`].
pub fn logins_digest(version: &str) -> Option<&str> {
    Some(version.split_once('-')?.0)
}

/// Servers are checked as the replication checks them.
fn server_sslmode(settings: &Settings) -> &str {
    let configured = settings.node.postgresql.roles.replication.options.get("sslmode");
    if settings.tls() == TlsMode::Required {
        "verify-ca"
    } else {
        configured.map_or("prefer", String::as_str)
    }
}

/// All that the files are made from.
pub struct PoolInput<'a> {
    pub settings: &'a Settings,
    pub pool: &'a PoolConfig,
    pub catalog: &'a Catalog,
    /// The servers of all members.
    pub servers: &'a BTreeMap<NodeName, Address>,
    /// The members that get reads.
    pub replicas: &'a [NodeName],
    /// The password of the console, and its SCRAM secret.
    pub console_login: &'a (Secret, Secret),
    /// The version of the PgBouncer that reads the files.
    pub version: PgBouncerVersion,
}

/// The texts of the files.
#[derive(Clone, PartialEq, Eq)]
pub struct PoolFiles {
    users: String,
    console_login: (Secret, Secret),
    access_rules: String,
    login_state: String,
    /// The configuration for each primary, without the digest.
    configurations: BTreeMap<NodeName, String>,
    /// The certificates that these name.
    certificates: Vec<PathBuf>,
}

impl PoolInput<'_> {
    /// Returns the files in `dir`.
    pub fn files(&self, dir: &Path) -> PoolFiles {
        let (mut general, mut certificates) = (self.general(dir), Vec::new());
        for (name, value) in self.tls() {
            let _ = writeln!(general, "{name} = {value}");
            if name.ends_with("_file") {
                certificates.push(value.into());
            }
        }
        let configuration = |primary| format!("{}\n[pgbouncer]\n{general}", self.databases(primary));
        PoolFiles {
            users: self.catalog.users(),
            console_login: self.console_login.clone(),
            access_rules: self.catalog.access_rules(),
            login_state: self.catalog.login_state(),
            configurations: self.servers.iter().map(|it| (it.0.clone(), configuration(it))).collect(),
            certificates,
        }
    }

    fn databases(&self, (primary, server): (&NodeName, &Address)) -> String {
        let at_primary = format!("host={} port={}", server.host, server.port);
        let check = if self.settings.cluster.standby_cluster.is_some() { "" } else { ONLY_PRIMARY };
        let others =
            self.replicas.iter().filter(|name| *name != primary).filter_map(|name| self.servers.get(name));
        // A line has several hosts, but only one port.
        let port = others.clone().next().map(|first| first.port);
        let hosts: Vec<&str> = others.filter(|it| Some(it.port) == port).map(|it| it.host.as_str()).collect();
        let reads = port.map_or(at_primary.clone(), |port| format!("host={} port={port}", hosts.join(",")));
        let mut text = format!("; Written by matriarch, for as long as {primary} leads.\n[databases]\n");
        for name in self.catalog.databases.iter().filter(|name| has_plain_name(name)) {
            let pooling = self.pooling(self.pool.modes.of(name));
            let _ = writeln!(text, "{name} = {at_primary} {check} {pooling}");
            if let Some(second) = self.catalog.second_name(name) {
                let _ = writeln!(text, "{second} = {reads} dbname={name} {ONLY_READS} {pooling}");
            }
        }
        text + &format!("* = {at_primary} {check} {}\n", self.pooling(self.pool.modes.default))
    }

    /// True if some database has transaction pooling, and this PgBouncer can do that. Otherwise all have sessions.
    fn pools_transactions(&self) -> bool {
        self.pool.modes.has_transactions() && self.version >= PgBouncerVersion::FOR_TRANSACTIONS
    }

    /// Returns the end of the line of a database with this mode. Only Postgres limits the sessions.
    fn pooling(&self, mode: PoolMode) -> String {
        if mode == PoolMode::Session || !self.pools_transactions() {
            return format!("pool_mode=session pool_size={}", self.max_clients());
        }
        let share = self.catalog.max_connections / 3 / i64::try_from(self.servers.len().max(1)).unwrap_or(1);
        let line = format!(
            "pool_mode=transaction pool_size={}",
            self.pool.default_pool_size.unwrap_or(share.max(2))
        );
        if self.version >= OWN_LIFETIMES { format!("{line} server_lifetime={SHARED_LIFETIME}") } else { line }
    }

    fn max_clients(&self) -> i64 {
        let wanted = self.pool.max_client_conn.unwrap_or(CLIENTS.max(self.catalog.max_connections));
        wanted.min(process::most_clients())
    }

    /// Returns how long a client waits for a connection to Postgres, in seconds. Transactions outlast any pause.
    fn wait_timeout(&self) -> u64 {
        if self.pools_transactions() { self.pool.control.pause_timeout.as_secs() * 2 } else { SESSION_WAIT }
    }

    /// With `server_lifetime = 0`, a session gets a new connection that ends with it, so Postgres decides about each
    /// one. No limit of TCP ends a slow peer: the keepalives only find a host that has restarted or was silent for 20
    /// minutes, and the daemons end the connections to an old primary.
    fn general(&self, dir: &Path) -> String {
        let (pool, place) = (self.pool, dir.display());
        let lifetime =
            if self.pools_transactions() && self.version < OWN_LIFETIMES { SHARED_LIFETIME } else { 0 };
        let mut text = format!(
            "listen_addr = {}\nlisten_port = {}\nlisten_backlog = 4096\nunix_socket_dir = {place}\n\
             auth_type = hba\nauth_file = {place}/{USERS}\nauth_hba_file = {place}/{ACCESS_RULES}\n\
             admin_users = {CONSOLE_USER}\n\
             pool_mode = session\nmax_client_conn = {}\nserver_lifetime = {lifetime}\n\
             ignore_startup_parameters = extra_float_digits\n\
             query_wait_timeout = {wait}\nclient_login_timeout = {wait}\n\
             server_idle_timeout = 30\nserver_connect_timeout = 5\nserver_login_retry = 0.1\ndns_max_ttl = 1\ndns_nxdomain_ttl = 1\n\
             tcp_user_timeout = 0\ntcp_keepidle = 10\ntcp_keepintvl = 10\ntcp_keepcnt = 120\n\
             log_connections = 0\nlog_disconnections = 0\nlog_stats = 0\n",
            listen_addresses(self.settings).join(","),
            pool.port,
            self.max_clients(),
            wait = self.wait_timeout(),
        );
        if self.version >= PgBouncerVersion::FOR_TRANSACTIONS {
            text.push_str("max_prepared_statements = 200\n");
        }
        if self.version >= ALL_PARAMETERS {
            let _ = writeln!(text, "track_extra_parameters = {}", self.catalog.parameters.join(","));
        }
        text
    }

    /// Clients get the certificate and the limits of Postgres.
    fn tls(&self) -> Vec<(&'static str, String)> {
        let (settings, mut all) = (self.settings, Vec::new());
        let parameters = settings.parameters(SettingsRole::Primary);
        if parameters.get("ssl").and_then(|value| quantity::boolean(value)) == Some(true) {
            let file = |name: &str, default: &str| {
                let file = parameters.get(name).map_or(default, String::as_str);
                settings.paths.data_dir.join(file).display().to_string()
            };
            all.push(("client_tls_sslmode", "prefer".to_owned()));
            all.push(("client_tls_cert_file", file("ssl_cert_file", "server.crt")));
            all.push(("client_tls_key_file", file("ssl_key_file", "server.key")));
            all.extend(self.catalog.tls.settings());
        } else {
            all.push(("client_tls_sslmode", "disable".to_owned()));
        }
        let options = &settings.node.postgresql.roles.replication.options;
        all.push(("server_tls_sslmode", server_sslmode(settings).to_owned()));
        if settings.tls() == TlsMode::Required {
            all.push(("server_tls_ca_file", settings.node.keyring.root_file().display().to_string()));
        } else {
            all.extend(options.get("sslrootcert").map(|file| ("server_tls_ca_file", file.clone())));
        }
        all
    }
}

/// Returns the addresses of Postgres, and then that of this member. PgBouncer uses those that it can bind. Debian's
/// package starts one of its own on `localhost`, and then only the last one is free.
pub fn listen_addresses(settings: &Settings) -> Vec<String> {
    let mut all = settings.node.postgresql.listen.addresses.clone();
    if all.iter().any(|host| Address { host: host.clone(), port: 0 }.is_any()) {
        all.push(settings.node.postgresql.connect_address.host.clone());
    }
    all
}

impl PoolFiles {
    /// Writes the files that differ, and returns the digest of each configuration by the name of its file. Blocking.
    pub fn write(&self, dir: &Path) -> io::Result<BTreeMap<String, String>> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let (password, secret) = &self.console_login;
        let users = format!("\"{CONSOLE_USER}\" \"{}\"\n{}", secret.reveal(), self.users);
        files::replace_if_changed(&dir.join(USERS), users.as_bytes(), MODE)?;
        files::replace_if_changed(&dir.join(ACCESS_RULES), self.access_rules.as_bytes(), MODE)?;
        let mut shared = digest::Context::new(&digest::SHA256);
        let short = |digest: digest::Context| -> String {
            digest.finish().as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
        };
        [&self.users, &self.access_rules, &self.login_state]
            .iter()
            .for_each(|text| shared.update(text.as_bytes()));
        let logins = short(shared.clone());
        // Each daemon makes another secret for the same password.
        shared.update(password.reveal().as_bytes());
        self.certificates.iter().for_each(|file| shared.update(&std::fs::read(file).unwrap_or_default()));
        let mut versions = BTreeMap::new();
        for (primary, text) in &self.configurations {
            let mut whole = shared.clone();
            whole.update(text.as_bytes());
            let version = format!("{logins}-{}", short(whole));
            let text = format!("{text}{VERSION_SETTING} = {version}\n");
            files::replace_if_changed(&dir.join(name(primary)), text.as_bytes(), MODE)?;
            versions.insert(name(primary), version);
        }
        Ok(versions)
    }
}
