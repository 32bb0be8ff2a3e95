//! The configuration of one node, from its file and environment. [`load`](crate::load) creates and
//! checks it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::address::{Address, Listen};
use crate::bootstrap::BootstrapConfig;
use crate::hooks::Hooks;
use crate::keyring::{self, KeyringConfig, PasswordStage, TlsMode};
use crate::log::LogConfig;
use crate::pgbouncer::{PgBouncerConfig, PoolConfig};
use crate::postgres::{PostgresConfig, PostgresLocations};
use crate::problem::{Problem, ValueOrigin};
use crate::quantity;
use crate::read;
use crate::rest::{ClusterCertificate, CtlSection, RestApiConfig};
use crate::rules;
use crate::tree::YamlNode;
use crate::{NodeName, StoreConfig, Tags};

/// The configuration of one node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeConfig {
    /// The name of this node, unique in its cluster.
    pub name: NodeName,
    /// The name of the cluster.
    pub scope: String,
    /// The data center of this node.
    pub site: Option<String>,
    /// The path above the cluster's keys in the store, as written (default `service`).
    pub namespace: String,
    /// The store.
    pub store: Option<StoreConfig>,
    /// True if the store is written as `etcd:`, which means API v2 to Patroni.
    pub has_old_etcd_section: bool,
    /// The REST interface.
    pub restapi: RestApiConfig,
    /// Settings for REST requests to other members.
    pub ctl: CtlSection,
    /// How a new cluster is created.
    pub bootstrap: BootstrapConfig,
    /// Postgres on this machine.
    pub postgresql: PostgresConfig,
    /// PgBouncer in front of the cluster, if there is one.
    pub pgbouncer: Option<PgBouncerConfig>,
    /// The keys of the section `pgbouncer` that are about the pool of this member.
    pub(crate) pool_section: YamlNode,
    /// What may override the settings of the cluster.
    pub(crate) own_settings: crate::change::overrides::OwnSettings,
    /// The parameters of Postgres that apply if no other setting has them. Names are in lower case.
    pub default_parameters: std::collections::BTreeMap<String, String>,
    /// The watchdog.
    pub watchdog: WatchdogConfig,
    /// Tags.
    pub tags: Tags,
    /// Logging.
    pub log: LogConfig,
    /// Settings that Patroni does not have.
    pub matriarch: MatriarchConfig,
    /// What the daemon calls when something happens.
    pub hooks: Hooks,
    /// The certificate authority and the passwords that the members change together.
    pub keyring: KeyringConfig,
    /// The files of this configuration, and those with its passwords and keys.
    pub secret_files: Vec<std::path::PathBuf>,
}

/// Whether a watchdog is used (`watchdog.mode`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WatchdogMode {
    /// No watchdog is used.
    Off,
    /// A watchdog is used if the device exists.
    #[default]
    Automatic,
    /// The node becomes leader only with a watchdog.
    Required,
}

/// The settings of the watchdog (`watchdog`).
#[derive(Debug, Clone, PartialEq)]
pub struct WatchdogConfig {
    /// Whether a watchdog is used.
    pub mode: WatchdogMode,
    /// The device.
    pub device: PathBuf,
    /// How many seconds before the end of the lease the watchdog fires. -1: half of `ttl`.
    pub safety_margin: i64,
    /// The device is a named pipe for tests (`driver: testing`).
    pub testing: bool,
}

/// The default of `matriarch.recorder.size`, in bytes.
const RECORDER_SIZE: u64 = 16 << 20;
/// The default of `matriarch.min_copies`.
const MIN_COPIES: u32 = 2;
/// The default of `matriarch.max_backup_age`.
const MAX_BACKUP_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// The default of `matriarch.quarantine_retention`.
const QUARANTINE_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// The default of `matriarch.verify_interval`.
const VERIFY_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// The default of `matriarch.min_free_space`.
const MIN_FREE_SPACE: u64 = 256 << 20;

/// If a former leader may be rewound (`matriarch.rewind`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RewindPolicy {
    /// Yes, after a backup of the WAL that it would lose.
    #[default]
    WalBackup,
    /// Yes, after that backup and a snapshot of the data directory.
    Snapshot,
    /// No.
    Never,
}

/// Whether the kernel closes the port of Postgres at the end of the lease
/// (`matriarch.lease_firewall`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LeaseFirewall {
    /// No.
    Off,
    /// Yes, if the daemon may write the rules.
    #[default]
    Automatic,
    /// The node becomes leader only with it.
    Required,
}

/// The settings of the decision recorder (`matriarch.recorder`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecorderConfig {
    /// The directory of the files. It must not be inside the data directory.
    pub dir: PathBuf,
    /// The maximum size of all files, in bytes. 0: nothing is recorded.
    pub size: u64,
}

/// Settings that Patroni does not have (`matriarch`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MatriarchConfig {
    /// If a former leader may be rewound.
    pub rewind: RewindPolicy,
    /// A member may catch up by pages, get a new copy if that fails, and have its damaged pages replaced.
    pub catch_up: bool,
    /// Time between two verifications of all pages. Zero: none.
    pub verify_interval: Duration,
    /// How fast a standby reads the leader's working set, in bytes per second. Zero: not at all.
    pub warm_rate: u64,
    /// The cluster intentionally has only one member.
    pub single: bool,
    /// How many verified copies, including the leader, must remain when a quarantine entry is
    /// deleted.
    pub min_copies: u32,
    /// How long a tested backup counts as a copy.
    pub max_backup_age: Duration,
    /// How long the quarantine keeps data that other members also have.
    pub quarantine_retention: Duration,
    /// Free space that must remain when a copy is made, in bytes.
    pub min_free_space: u64,
    /// The data directory must not be moved until two people have approved it.
    pub deletion_protection: bool,
    /// The directory for old data directories.
    pub quarantine_dir: PathBuf,
    /// The operator's command for snapshots of the data directory.
    pub snapshot_command: Option<String>,
    /// The settings of the decision recorder.
    pub recorder: RecorderConfig,
    /// Whether the kernel closes the port of Postgres at the end of the lease.
    pub lease_firewall: LeaseFirewall,
    /// Whether standbys may have Postgres killed by the fencer of a leader whose daemon is stopped or
    /// gone.
    pub remote_fencing: bool,
    /// Whether callbacks keep the daemon's `CAP_NET_ADMIN`.
    pub callbacks_net_admin: bool,
    /// The StatefulSet of this pod.
    pub statefulset: Option<String>,
    /// The file with the settings that the leader applies to the cluster.
    pub settings_file: Option<PathBuf>,
    /// The directory with the passwords that the leader gives to the cluster.
    pub password_dir: Option<PathBuf>,
    /// The keys of [`SHARED`] that the node's file sets.
    local: [bool; SHARED.len()],
}

/// The default of `warm_rate`, in bytes per second. A basic cloud volume reads 125 MB a second.
const WARM_RATE: u64 = 50 << 20;

/// Keys that are also allowed in the cluster settings. The node's file takes precedence.
const SHARED: [&str; 10] = [
    "warm_rate",
    "catch_up",
    "verify_interval",
    "rewind",
    "single",
    "min_copies",
    "max_backup_age",
    "min_free_space",
    "deletion_protection",
    "quarantine_retention",
];

/// Properties of the machine.
pub(crate) struct MachineInfo {
    /// The host name, for addresses that other members use.
    pub(crate) host: String,
    /// The home directory of the user, if known.
    pub(crate) home: Option<PathBuf>,
    /// The name of the system user. The default is `postgres`.
    pub(crate) user: String,
}

impl NodeConfig {
    /// The settings with which this node would create a cluster.
    #[must_use]
    pub fn first_document(&self) -> serde_json::Value {
        let is_embedded = self.store.as_ref().is_some_and(StoreConfig::is_embedded);
        crate::ClusterConfig::default_document(self.bootstrap.dcs.as_ref(), is_embedded)
    }

    /// Reads a tree and adds errors to `problems`. Returns `None` if a required setting is missing.
    pub(crate) fn from_tree(
        tree: &YamlNode,
        machine: &MachineInfo,
        problems: &mut Vec<Problem>,
    ) -> Option<Self> {
        let name = name(tree, problems);
        let scope = required(tree, "scope", "the name of the cluster, such as scope: orders", problems);
        let namespace = read::text(tree, "namespace").unwrap_or_else(|| "service".to_owned());
        for (key, text) in [("scope", scope.as_deref()), ("namespace", Some(namespace.as_str()))] {
            if text.is_some_and(|t| t.trim_matches('/').is_empty() || t.chars().any(char::is_control)) {
                let found = "cannot be part of a key in the store";
                problems.push(Problem::error(&tree.place_of(key), key, found, "write a plain word"));
            }
        }
        let site = crate::site::read(tree, problems);
        let store = StoreConfig::from_tree(tree, problems);
        if store.is_none() && !StoreConfig::is_unsupported(tree) {
            problems.push(Problem::warning(
                &tree.place,
                "raft",
                "is missing, and so is etcd3: a node without a store does nothing but wait for one",
                "write raft: with data_dir, self_addr and partner_addrs, or etcd3: with hosts; or matriarch: {single: true} \
                 for a cluster of one member",
            ));
        }
        let bootstrap = BootstrapConfig::from_tree(tree, problems);
        let rest = rest_addresses(tree, machine, problems);
        let places = places(tree, machine, problems);
        rules::check(tree, problems);
        let ((listen, connect_address), places) = (rest?, places?);
        let matriarch = MatriarchConfig::from_tree(tree, &places.data_dir);
        let keyring = KeyringConfig::from_tree(tree, &places.data_dir, problems);
        let node = Self {
            name: name?,
            scope: scope?,
            site,
            namespace,
            store,
            has_old_etcd_section: false,
            restapi: RestApiConfig::from_tree(tree, listen, connect_address),
            ctl: CtlSection::from_tree(tree),
            bootstrap,
            postgresql: PostgresConfig::from_tree(tree, places),
            pgbouncer: PgBouncerConfig::from_tree(tree),
            pool_section: PoolConfig::own_section(tree),
            own_settings: crate::change::overrides::OwnSettings::read(tree),
            default_parameters: read::texts(tree, crate::tuning::DEFAULTS)
                .into_iter()
                .map(|(name, value)| (name.to_ascii_lowercase(), value))
                .collect(),
            watchdog: WatchdogConfig::from_tree(tree),
            tags: Tags::from_tree(tree),
            log: LogConfig::from_tree(tree),
            matriarch,
            hooks: Hooks::read(tree),
            keyring,
            secret_files: crate::password_file::secret_files(tree),
        };
        Some(node.with_keyring())
    }

    /// Adds the certificate of the keyring, and the second passwords that are valid during a change.
    fn with_keyring(mut self) -> Self {
        let (keyring, tls) = (&self.keyring, self.keyring.saved.tls);
        if tls != TlsMode::Off && self.restapi.certfile.is_none() {
            let (file, is_required) = (keyring.server_file(), tls == TlsMode::Required);
            self.restapi.cluster_certificate = Some(ClusterCertificate { file, is_required });
        }
        if let Some(StoreConfig::Raft(raft)) = &mut self.store
            && keyring.saved.password_stage != PasswordStage::Retired
        {
            raft.old_password = keyring.other_password("raft").or(raft.old_password.take());
        }
        for (section, role) in self.postgresql.roles.by_section_mut() {
            role.other_password = keyring.other_password(section);
            role.password_file = keyring.passwords.get(section).and_then(|own| own.file.clone());
        }
        self
    }
}

impl WatchdogConfig {
    fn from_tree(tree: &YamlNode) -> Self {
        let mode = read::text(tree, "watchdog.mode").map(|mode| mode.to_ascii_lowercase());
        let mode = match mode.as_deref() {
            Some("required" | "require") => WatchdogMode::Required,
            Some("disable" | "disabled") => WatchdogMode::Off,
            Some(word) if quantity::boolean(word) == Some(false) => WatchdogMode::Off,
            _ => WatchdogMode::Automatic,
        };
        let device = read::path(tree, "watchdog.device").unwrap_or_else(|| "/dev/watchdog".into());
        let safety_margin = read::integer(tree, "watchdog.safety_margin").unwrap_or(5);
        let testing = read::text(tree, "watchdog.driver").as_deref() == Some("testing");
        Self { mode, device, safety_margin, testing }
    }
}

impl MatriarchConfig {
    fn from_tree(tree: &YamlNode, data_dir: &Path) -> Self {
        let beside = |suffix: &str| keyring::beside(data_dir, suffix);
        let quarantine_dir =
            read::path(tree, "matriarch.quarantine_dir").unwrap_or_else(|| beside(".quarantine"));
        let recorder = RecorderConfig {
            dir: read::path(tree, "matriarch.recorder.dir").unwrap_or_else(|| beside(".decisions")),
            size: read::bytes(tree, "matriarch.recorder.size").unwrap_or(RECORDER_SIZE),
        };
        let lease_firewall =
            read::text(tree, "matriarch.lease_firewall").map(|mode| mode.to_ascii_lowercase());
        let lease_firewall = match lease_firewall.as_deref() {
            Some("required") => LeaseFirewall::Required,
            Some(word) if quantity::boolean(word) == Some(false) => LeaseFirewall::Off,
            _ => LeaseFirewall::Automatic,
        };
        let local = SHARED.map(|key| tree.at(&format!("matriarch.{key}")).is_some());
        let unset = Self {
            rewind: RewindPolicy::WalBackup,
            catch_up: false,
            verify_interval: VERIFY_INTERVAL,
            warm_rate: WARM_RATE,
            single: false,
            min_copies: MIN_COPIES,
            max_backup_age: MAX_BACKUP_AGE,
            quarantine_retention: QUARANTINE_RETENTION,
            min_free_space: MIN_FREE_SPACE,
            deletion_protection: false,
            quarantine_dir,
            snapshot_command: read::text(tree, "matriarch.snapshot_command"),
            recorder,
            lease_firewall,
            remote_fencing: read::text(tree, "matriarch.remote_fencing")
                .and_then(|word| quantity::boolean(&word))
                != Some(false),
            statefulset: read::text(tree, "matriarch.statefulset"),
            settings_file: read::path(tree, "matriarch.settings_file"),
            password_dir: read::path(tree, "matriarch.password_dir"),
            callbacks_net_admin: read::boolean(tree, "matriarch.callbacks_net_admin", false),
            local,
        };
        unset.with(tree, [false; SHARED.len()])
    }

    /// Merges these settings with those of the cluster. The node's file takes precedence.
    pub(crate) fn over(&self, document: &YamlNode) -> Self {
        self.clone().with(document, self.local)
    }

    fn with(mut self, tree: &YamlNode, keeps: [bool; SHARED.len()]) -> Self {
        let [
            keep_rate,
            keep_catch_up,
            keep_interval,
            keep_rewind,
            keep_single,
            keep_copies,
            keep_age,
            keep_space,
            keep_protection,
            keep_retention,
        ] = keeps;
        if !keep_rate {
            self.warm_rate = read::bytes(tree, "matriarch.warm_rate").unwrap_or(WARM_RATE);
        }
        if !keep_catch_up {
            self.catch_up = read::boolean(tree, "matriarch.catch_up", false);
        }
        if !keep_interval {
            self.verify_interval =
                read::seconds(tree, "matriarch.verify_interval").unwrap_or(VERIFY_INTERVAL);
        }
        match read::text(tree, "matriarch.rewind").as_deref() {
            _ if keep_rewind => {}
            Some("never") => self.rewind = RewindPolicy::Never,
            Some("snapshot") => self.rewind = RewindPolicy::Snapshot,
            _ => self.rewind = RewindPolicy::WalBackup,
        }
        if !keep_single {
            self.single = read::boolean(tree, "matriarch.single", false);
        }
        let copies = read::integer(tree, "matriarch.min_copies").and_then(|count| u32::try_from(count).ok());
        if !keep_copies {
            self.min_copies = copies.unwrap_or(MIN_COPIES);
        }
        if !keep_age {
            self.max_backup_age = read::seconds(tree, "matriarch.max_backup_age").unwrap_or(MAX_BACKUP_AGE);
        }
        if !keep_space {
            self.min_free_space = read::bytes(tree, "matriarch.min_free_space").unwrap_or(MIN_FREE_SPACE);
        }
        if !keep_retention {
            self.quarantine_retention =
                read::seconds(tree, "matriarch.quarantine_retention").unwrap_or(QUARANTINE_RETENTION);
        }
        if !keep_protection {
            self.deletion_protection = read::boolean(tree, "matriarch.deletion_protection", false);
        }
        self
    }
}

fn name(tree: &YamlNode, problems: &mut Vec<Problem>) -> Option<NodeName> {
    let text = required(tree, "name", "the name of this node, such as name: db1", problems)?;
    let place = tree.place_of("name");
    if text == "__patroni_strict_sync_replica_placeholder__" {
        let found = "is a name that Patroni reserves";
        problems.push(Problem::error(&place, "name", found, "choose another"));
        return None;
    }
    match NodeName::new(&text) {
        Ok(name) => {
            problems.extend(standby_name_warning(&place, &name));
            Some(name)
        }
        Err(bad) => {
            problems.push(Problem::error(&place, "name", bad.to_string(), "write a plain word, such as db1"));
            None
        }
    }
}

/// Warns about a name that cannot match `synchronous_standby_names`. Postgres truncates the name of a
/// standby to 63 bytes and replaces non-ASCII characters.
fn standby_name_warning(place: &ValueOrigin, name: &NodeName) -> Option<Problem> {
    let found = match name.as_str() {
        text if !text.is_ascii() => {
            "has non-ASCII characters, which Postgres replaces in the names of standbys"
        }
        text if text.len() > 63 => {
            "is longer than 63 bytes, which is all that Postgres keeps of a standby's name"
        }
        _ => return None,
    };
    let found = format!("{found}: this node can never be a synchronous standby");
    Some(Problem::warning(place, "name", found, "choose a shorter name of plain letters, such as db1"))
}

fn required(tree: &YamlNode, path: &str, what: &str, problems: &mut Vec<Problem>) -> Option<String> {
    let found = read::text(tree, path);
    // A value of the wrong type was already reported.
    if found.is_none() && tree.at(path).is_none_or(|node| node.as_text().is_some()) {
        let place = tree.place_of(path);
        problems.push(Problem::error(&place, path, "is missing", format!("write {what}")));
    }
    found
}

fn rest_addresses(
    tree: &YamlNode,
    machine: &MachineInfo,
    problems: &mut Vec<Problem>,
) -> Option<(Address, Address)> {
    let listen = required(tree, "restapi.listen", "for example listen: 0.0.0.0:8008", problems);
    let listen = listen.and_then(|text| Address::parse_own(&text))?;
    let connect_address = published_address(tree, "restapi", &listen, machine, problems);
    Some((listen, connect_address))
}

/// The address for other members: the configured one, otherwise one derived from the listen
/// address.
fn published_address(
    tree: &YamlNode,
    section: &str,
    listen: &Address,
    machine: &MachineInfo,
    problems: &mut Vec<Problem>,
) -> Address {
    let path = format!("{section}.connect_address");
    let written = read::text(tree, &path).and_then(|t| Address::parse_or(&t, listen.port));
    let (wanted, found) = match written {
        Some(address) if !address.is_any() => return address,
        Some(address) => (address, "means every address, so no other member can connect to it"),
        None => (listen.clone(), "is missing"),
    };
    let port = wanted.port;
    let host = if wanted.is_any() { machine.host.clone() } else { wanted.host };
    let address = Address { host, port };
    problems.push(Problem::warning(
        &tree.place_of(&path),
        &path,
        format!("{found}; {address} is used"),
        "write the address that the other members reach this node by",
    ));
    address
}

fn places(tree: &YamlNode, machine: &MachineInfo, problems: &mut Vec<Problem>) -> Option<PostgresLocations> {
    let listen = required(tree, "postgresql.listen", "for example listen: 0.0.0.0:5432", problems);
    let listen = listen.and_then(|text| Listen::parse(&text));
    let what = "where Postgres keeps its data, such as data_dir: /var/lib/postgresql/data";
    let written = required(tree, "postgresql.data_dir", what, problems).map(PathBuf::from);
    let connect_address = listen.as_ref().map(|listen| {
        let from = Address { host: listen.published_host().to_owned(), port: listen.port };
        published_address(tree, "postgresql", &from, machine, problems)
    });
    let data_dir = written.map(|written| {
        let absolute = std::path::absolute(&written).unwrap_or_else(|_| written.clone());
        // Remove a slash at the end, because suffixes are added to this name.
        let absolute: PathBuf = absolute.components().collect();
        if !written.is_absolute() {
            problems.push(Problem::warning(
                &tree.place_of("postgresql.data_dir"),
                "postgresql.data_dir",
                format!("is relative; {} is used", absolute.display()),
                "write the absolute path, so that it does not depend on where the daemon is started",
            ));
        }
        absolute
    });
    Some(PostgresLocations {
        listen: listen?,
        connect_address: connect_address?,
        data_dir: data_dir?,
        home: machine.home.clone(),
        user: machine.user.clone(),
    })
}
