//! The settings of a node's Postgres: the dynamic configuration merged with the node's own settings
//! (as in Patroni). Some parameters must be the same on every member.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::custom_methods::ReplicaMethod;
use crate::hooks::Hooks;
use crate::maintenance::MaintenanceWindow;
use crate::managed_parameters;
use crate::pgbouncer::{PgBouncerConfig, PoolConfig};
use crate::problem::{Problem, Severity, ValueOrigin};
use crate::program_arguments::{PostgresTool, ToolArguments};
use crate::quantity;
use crate::read;
use crate::role::{SettingsByRole, SettingsRole};
use crate::standby;
use crate::tree::{YamlNode, YamlValue};
use crate::version_features::VersionFeature;
use crate::{
    BackupConfig, ClusterConfig, Declarations, MatriarchConfig, NodeConfig, PermanentSlot, TlsMode, hba,
    unsafe_parameters,
};

/// The merged settings of a node's Postgres.
#[derive(Debug, Clone, PartialEq)]
pub struct MergedSettings {
    /// All parameters for postgresql.conf. Names are in lower case, values are text.
    pub parameters: BTreeMap<String, String>,
    /// The setting with which the operator controls the TLS of Postgres. The keyring is then not used for it.
    pub own_tls: Option<String>,
    /// The content of pg_hba.conf, if matriarch writes it.
    pub pg_hba: Option<Vec<String>>,
    /// The content of pg_ident.conf, if matriarch writes it.
    pub pg_ident: Option<Vec<String>>,
    /// Different settings for each role of the server.
    pub overlays: SettingsByRole,
    /// The recovery parameters.
    pub recovery: RecoverySettings,
    /// What happens to a data directory that has diverged.
    pub repair: RepairSettings,
    /// Members replicate through slots.
    pub use_slots: bool,
    /// How a new replica gets its data.
    pub cloning: CloneSettings,
    /// The operator's own commands.
    pub commands: OperatorCommands,
    /// Timeout for starting and stopping Postgres.
    pub pg_ctl_timeout: Duration,
    /// Settings that Patroni does not have. The node's file takes precedence.
    pub matriarch: MatriarchConfig,
    /// What the daemon calls when something happens.
    pub hooks: Hooks,
    /// The section `pgbouncer` of the node's file, or else that of the cluster.
    pub pgbouncer: Option<PgBouncerConfig>,
    /// The PgBouncer that this daemon runs.
    pub pool: Option<PoolConfig>,
    /// The roles and databases that the leader creates.
    pub declared: Declarations,
    /// When pending restarts are done.
    pub maintenance: Option<MaintenanceWindow>,
    /// The backups, if they are configured.
    pub backup: Option<BackupConfig>,
    /// Warnings about ignored settings.
    pub warnings: Vec<Problem>,
}

/// The recovery parameters.
#[derive(Debug, Clone, PartialEq)]
pub struct RecoverySettings {
    /// Recovery parameters of a standby, without the connection to its upstream.
    pub standby: BTreeMap<String, String>,
    /// Additional recovery parameters for the leader of a standby cluster.
    pub standby_leader: BTreeMap<String, String>,
}

/// What happens to a data directory that has diverged.
#[derive(Debug, Clone, PartialEq)]
pub struct RepairSettings {
    /// A former leader may be rewound.
    pub use_pg_rewind: bool,
    /// Additional arguments for pg_rewind.
    pub rewind: ToolArguments,
    /// After a failed rewind, the data directory may be moved to the quarantine and cloned again.
    pub remove_data_directory_on_rewind_failure: bool,
    /// A diverged data directory may be moved to the quarantine and cloned again.
    pub remove_data_directory_on_diverged_timelines: bool,
}

/// How a new replica gets its data.
#[derive(Debug, Clone, PartialEq)]
pub struct CloneSettings {
    /// Additional arguments for pg_basebackup.
    pub basebackup: ToolArguments,
    /// Methods to create a replica, in order of preference. Never empty.
    pub create_replica_methods: Vec<ReplicaMethod>,
    /// Methods to create the first member of a standby cluster from the other cluster, in order of
    /// preference. Never empty.
    pub first_standby_methods: Vec<ReplicaMethod>,
}

/// The operator's own commands.
#[derive(Debug, Clone, PartialEq)]
pub struct OperatorCommands {
    /// Commands that run on events (`on_start`, `on_role_change`, …).
    pub callbacks: BTreeMap<String, String>,
    /// A command that must succeed before a promotion.
    pub pre_promote: Option<String>,
    /// A command that runs before Postgres is stopped.
    pub before_stop: Option<String>,
}

/// Keys of `postgresql` that are allowed only in the node's file.
const LOCAL_ONLY: &[&str] =
    &["connect_address", "proxy_address", "listen", "config_dir", "data_dir", "pgpass", "authentication"];

impl MergedSettings {
    /// Merges the settings of the cluster and the node for a major version of the server, for
    /// example 15.
    #[must_use]
    pub fn of(node: &NodeConfig, cluster: &ClusterConfig, server_major: u32) -> Self {
        let mut warnings = Vec::new();
        let document = YamlNode::from_json(&cluster.in_force, &ValueOrigin::Document);
        let mut given = dynamic_parameters(&document, &mut warnings);
        overlay_local(&mut given, &node.postgresql.section);
        let mut recovery_conf = take_recovery(&mut given, &mut warnings);
        let mut parameters = complete(given, node, server_major, &mut warnings);
        logical_slots(&mut parameters, node, cluster, server_major, &mut warnings);
        let merged = merged(&document, node);
        for (name, value) in read::texts(&merged, "postgresql.recovery_conf") {
            if !managed_parameters::UPSTREAM.contains(&name.to_ascii_lowercase().as_str()) {
                recovery_conf.insert(name.to_ascii_lowercase(), value);
            }
        }
        let backup = BackupConfig::read(&document, &node.scope);
        if let Some(backup) = &backup {
            backup.add_parameters(&node.postgresql.data_dir, &mut parameters, &mut recovery_conf);
        }
        add_defaults(&mut parameters, node);
        let (create_replica_methods, first_standby_methods) = replica_methods(&merged, &document);
        let mut arguments = |key: &str, tool: PostgresTool| {
            let path = format!("postgresql.{key}");
            let Some(section) = merged.at(&path) else { return ToolArguments::default() };
            let (arguments, refused) = ToolArguments::read(section, &path, tool);
            warnings.extend(refused.into_iter().map(|p| Problem { severity: Severity::Warning, ..p }));
            arguments
        };
        let mut basebackup = arguments("basebackup", PostgresTool::Basebackup);
        let rewind = arguments("rewind", PostgresTool::Rewind);
        remove_client_compression(&mut basebackup, server_major, &mut warnings);
        let flag = |key: &str| read::boolean(&merged, &format!("postgresql.{key}"), false);
        let mut overlays = SettingsByRole::read(&document, &node.postgresql.section, &mut warnings);
        let own_tls = own_tls(node, &parameters, &overlays);
        if own_tls.is_none() && node.keyring.saved.tls != TlsMode::Off {
            let file = node.keyring.server_file().display().to_string();
            let tls = [("ssl", "on".to_owned()), ("ssl_cert_file", file.clone()), ("ssl_key_file", file)];
            parameters.extend(tls.map(|(name, value)| (name.to_owned(), value)));
        }
        let mut pg_hba =
            unless_file_is_set(&parameters, "hba_file", read::lines(&merged, "postgresql.pg_hba"));
        for rules in std::iter::once(&mut pg_hba).chain(overlays.rules_mut()) {
            clear_if_unreadable(rules, &mut warnings);
        }
        Self {
            own_tls,
            pg_hba,
            pg_ident: unless_file_is_set(
                &parameters,
                "ident_file",
                read::lines(&merged, "postgresql.pg_ident"),
            ),
            overlays,
            recovery: RecoverySettings {
                standby_leader: standby_recovery(&document),
                standby: recovery_conf,
            },
            parameters,
            repair: RepairSettings {
                use_pg_rewind: flag("use_pg_rewind"),
                rewind,
                remove_data_directory_on_rewind_failure: flag("remove_data_directory_on_rewind_failure"),
                remove_data_directory_on_diverged_timelines: flag(
                    "remove_data_directory_on_diverged_timelines",
                ),
            },
            use_slots: cluster.slots.enabled,
            cloning: CloneSettings { basebackup, create_replica_methods, first_standby_methods },
            commands: OperatorCommands {
                callbacks: read::texts(&merged, "postgresql.callbacks"),
                pre_promote: read::text(&merged, "postgresql.pre_promote"),
                before_stop: read::text(&merged, "postgresql.before_stop"),
            },
            pg_ctl_timeout: read::seconds(&merged, "postgresql.pg_ctl_timeout")
                .unwrap_or(Duration::from_secs(60)),
            matriarch: node.matriarch.over(&document),
            hooks: node.hooks.merged_with(&document),
            pgbouncer: node.pgbouncer.clone().or_else(|| PgBouncerConfig::from_tree(&document)),
            pool: PoolConfig::read(&document, &node.pool_section),
            declared: Declarations::read(&document),
            maintenance: MaintenanceWindow::read(&document),
            backup,
            warnings,
        }
    }

    /// True if the settings have backups, or an archive of the operator.
    #[must_use]
    pub fn has_archive(&self) -> bool {
        let value = |name: &str| self.parameters.get(name).map(String::as_str);
        self.backup.is_some()
            || (matches!(value("archive_mode"), Some("on" | "always"))
                && value("archive_command") != Some(crate::NO_ARCHIVE))
    }

    /// The first absolute path of `unix_socket_directories`, for local connections.
    #[must_use]
    pub fn socket_dir(&self) -> Option<PathBuf> {
        let list = self.parameters.get("unix_socket_directories")?;
        list.split(',').map(str::trim).find(|dir| dir.starts_with('/')).map(PathBuf::from)
    }
}

/// Adds the node's default parameters where no other setting has a value.
fn add_defaults(parameters: &mut BTreeMap<String, String>, node: &NodeConfig) {
    // Postgres 16 and later archive nothing if both a library and a command are set.
    let has_library = parameters.get("archive_library").is_some_and(|library| !library.is_empty());
    for (name, value) in &node.default_parameters {
        let is_reserved =
            managed_parameters::UPSTREAM.contains(&name.as_str()) || managed_parameters::is_managed(name);
        if !(is_reserved || has_library && name == "archive_command") {
            parameters.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
}

/// Returns the first setting that names a certificate or an authority for Postgres, or turns its TLS off.
fn own_tls(
    node: &NodeConfig,
    parameters: &BTreeMap<String, String>,
    overlays: &SettingsByRole,
) -> Option<String> {
    let of_roles = SettingsRole::ALL.into_iter().flat_map(|role| &overlays.of(role).parameters);
    let is_own = |(name, value): &(&String, &String)| {
        ["ssl_cert_file", "ssl_key_file"].contains(&name.as_str())
            || (*name == "ssl" && quantity::boolean(value) == Some(false))
    };
    let parameter = parameters
        .iter()
        .chain(of_roles)
        .find(is_own)
        .map(|(name, _)| format!("postgresql.parameters.{name}"));
    let login = node.postgresql.roles.by_section().find(|(_, role)| role.options.contains_key("sslrootcert"));
    parameter.or(login.map(|(section, _)| format!("{section}.sslrootcert")))
}

/// Returns the methods to create a replica, and those for the first member of a standby cluster. The
/// methods of `standby_cluster` are for all its members, as in Patroni.
fn replica_methods(merged: &YamlNode, document: &YamlNode) -> (Vec<ReplicaMethod>, Vec<ReplicaMethod>) {
    let methods = |names: &[String]| match names {
        [] => vec![ReplicaMethod::Basebackup],
        names => names.iter().map(|name| ReplicaMethod::read(merged, name)).collect(),
    };
    let of_standby = read::names(document, "standby_cluster.create_replica_methods");
    let keys = ["postgresql.create_replica_methods", "postgresql.create_replica_method"];
    let lists = std::iter::once(of_standby.clone()).chain(keys.map(|key| read::names(merged, key)));
    let named = lists.into_iter().find(|names| !names.is_empty()).unwrap_or_default();
    (methods(&named), methods(&of_standby))
}

/// Merges the section `postgresql` of both documents. Except for parameters, a key of the node
/// replaces that of the cluster.
fn merged(document: &YamlNode, node: &NodeConfig) -> YamlNode {
    let mut section = document.at("postgresql").cloned().unwrap_or_else(YamlNode::empty);
    for key in LOCAL_ONLY {
        section.take(key);
    }
    for entry in node.postgresql.section.entries() {
        section.set(&entry.key, entry.node.clone());
    }
    let mut merged = YamlNode::empty();
    merged.put("postgresql", section);
    merged
}

/// Returns `None` if `parameter` names the operator's own file, because matriarch does not write that.
fn unless_file_is_set(
    parameters: &BTreeMap<String, String>,
    parameter: &str,
    lines: Option<Vec<String>>,
) -> Option<Vec<String>> {
    lines.filter(|_| !parameters.contains_key(parameter))
}

/// Clears the rules if Postgres cannot read one of them, so that the file stays as it is. The server
/// would not start with that line, and without it the other lines could allow too much.
fn clear_if_unreadable(rules: &mut Option<Vec<String>>, warnings: &mut Vec<Problem>) {
    let lines = rules.iter().flatten().enumerate();
    let Some((index, wrong)) = lines.filter_map(|(index, line)| Some((index, hba::refusal(line)?))).next()
    else {
        return;
    };
    warnings.push(Problem::warning(
        &ValueOrigin::Missing,
        "postgresql.pg_hba",
        format!("cannot be read by Postgres: line {} {wrong}", index + 1),
        "correct it; until then pg_hba.conf stays as it is",
    ));
    *rules = Some(Vec::new());
}

/// The value of a parameter in the form that Postgres reads.
pub(crate) fn value_of(node: &YamlNode) -> Option<String> {
    match (&node.place, &node.shape) {
        // Write the booleans of the JSON document as on and off.
        (ValueOrigin::Document, YamlValue::Text { text, plain: true }) if text == "true" => {
            Some("on".to_owned())
        }
        (ValueOrigin::Document, YamlValue::Text { text, plain: true }) if text == "false" => {
            Some("off".to_owned())
        }
        // YAML allows numbers such as 6_000, Postgres does not.
        (_, YamlValue::Text { text, plain: true }) => {
            Some(quantity::plain_number(text).unwrap_or_else(|| text.clone()))
        }
        _ => node.as_text().map(str::to_owned),
    }
}

fn dynamic_parameters(document: &YamlNode, warnings: &mut Vec<Problem>) -> BTreeMap<String, String> {
    let mut given = BTreeMap::new();
    let synchronous = unsafe_parameters::is_synchronous(document, "");
    for entry in document.at("postgresql.parameters").map(YamlNode::entries).unwrap_or_default() {
        let name = entry.key.to_ascii_lowercase();
        let Some(value) = value_of(&entry.node) else { continue };
        match managed_parameters::find(&name) {
            Some(managed) if !managed.accepts.accepts(&value) => {
                let path = format!("postgresql.parameters.{name}");
                warnings.push(managed.refusal(&entry.node.place, &path, &value));
            }
            Some(managed) => {
                given.insert(name, managed.accepts.normalize(value));
            }
            None => {
                let path = format!("postgresql.parameters.{name}");
                warnings.extend(unsafe_parameters::problem(
                    &entry.node.place,
                    &path,
                    (&name, &value),
                    synchronous,
                ));
                given.insert(name, value);
            }
        }
    }
    given
}

/// The recovery parameters of the section `standby_cluster`.
fn standby_recovery(document: &YamlNode) -> BTreeMap<String, String> {
    let of =
        |name: &&str| Some(((*name).to_owned(), read::text(document, &format!("standby_cluster.{name}"))?));
    standby::RECOVERY.iter().filter_map(of).collect()
}

/// Applies the parameters of the node's file. Managed ones are skipped; they were already reported.
fn overlay_local(given: &mut BTreeMap<String, String>, local: &YamlNode) {
    for entry in local.at("parameters").map(YamlNode::entries).unwrap_or_default() {
        let name = entry.key.to_ascii_lowercase();
        if managed_parameters::is_managed(&name) {
            continue;
        }
        match value_of(&entry.node) {
            Some(value) => given.insert(name, value),
            None => given.remove(&name),
        };
    }
}

/// Separates recovery parameters from the others. Parameters for the upstream are removed, because
/// matriarch sets them.
fn take_recovery(
    given: &mut BTreeMap<String, String>,
    warnings: &mut Vec<Problem>,
) -> BTreeMap<String, String> {
    for name in managed_parameters::UPSTREAM {
        if given.remove(*name).is_some() {
            warnings.push(Problem::warning(
                &ValueOrigin::Missing,
                &format!("postgresql.parameters.{name}"),
                "is ignored, because matriarch decides which server a standby follows, and when it is promoted",
                "remove it",
            ));
        }
    }
    managed_parameters::RECOVERY
        .iter()
        .filter_map(|name| Some(((*name).to_owned(), given.remove(*name)?)))
        .collect()
}

/// Adds defaults, addresses, and parameters whose names depend on the version.
fn complete(
    mut given: BTreeMap<String, String>,
    node: &NodeConfig,
    server_major: u32,
    warnings: &mut Vec<Problem>,
) -> BTreeMap<String, String> {
    wal_keep(&mut given, server_major);
    for managed in managed_parameters::MANAGED.iter().filter(|o| !o.default.is_empty()) {
        let other_version = matches!(managed.name, "wal_keep_segments" | "wal_keep_size");
        if !other_version {
            given.entry(managed.name.to_owned()).or_insert_with(|| managed.default.to_owned());
        }
    }
    if given.get("wal_level").is_some_and(|level| level == "hot_standby") {
        given.insert("wal_level".to_owned(), "replica".to_owned());
    }
    given.insert("listen_addresses".to_owned(), node.postgresql.listen.listen_addresses());
    given.insert("port".to_owned(), node.postgresql.listen.port.to_string());
    given.insert("cluster_name".to_owned(), node.scope.clone());
    // Postgres must not restart itself after a crash, because the node first needs a valid lease
    // and the fencer.
    let previous = given.insert("restart_after_crash".to_owned(), "off".to_owned());
    if previous.is_some_and(|text| quantity::boolean(&text) == Some(true)) {
        warnings.push(Problem::warning(
            &ValueOrigin::Missing,
            "postgresql.parameters.restart_after_crash",
            "is kept off",
            "matriarch restarts Postgres itself after a crash, once it is sure that this node still leads",
        ));
    }
    for (parameter, default_file) in [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")] {
        let Some(written) = given.remove(parameter) else { continue };
        let (default_file, named) = (
            node.postgresql.conf.config_dir.join(default_file),
            node.postgresql.conf.config_dir.join(written),
        );
        // `patroni --generate-config` also names the default files.
        if named != default_file {
            given.insert(parameter.to_owned(), named.display().to_string());
        }
    }
    given
}

/// Sets the parameters for logical slots on standbys. `hot_standby_feedback` keeps the catalog rows
/// that they need, on each server up to the primary. Postgres 17 can synchronise the slots itself.
fn logical_slots(
    parameters: &mut BTreeMap<String, String>,
    node: &NodeConfig,
    cluster: &ClusterConfig,
    server_major: u32,
    warnings: &mut Vec<Problem>,
) {
    let logical = cluster.slots.permanent.values().any(|slot| matches!(slot, PermanentSlot::Logical { .. }));
    if !logical || !cluster.slots.enabled || cluster.standby_cluster.is_some() || !node.tags.may_stream() {
        return;
    }
    let can_decode = parameters
        .get("wal_level")
        .is_some_and(|level| VersionFeature::has_logical_slots(server_major, level));
    if !can_decode {
        warnings.push(Problem::warning(
            &ValueOrigin::Missing,
            "postgresql.parameters.wal_level",
            "is too low for the logical slots listed in slots, so they cannot be created",
            "set it to logical in the cluster's settings, and restart the members",
        ));
    }
    let syncs = can_decode
        && VersionFeature::SyncsSlots.of_major(server_major)
        && node.tags.replicates_from().is_none();
    let needed = [("hot_standby_feedback", true), ("sync_replication_slots", syncs)];
    for (name, _) in needed.into_iter().filter(|(_, needed)| *needed) {
        let before = parameters.insert(name.to_owned(), "on".to_owned());
        if before.is_some_and(|text| quantity::boolean(&text) == Some(false)) {
            warnings.push(Problem::warning(
                &ValueOrigin::Missing,
                &format!("postgresql.parameters.{name}"),
                "is kept on",
                "the permanent logical slots of the cluster would be of no use after a failover without it",
            ));
        }
    }
}

/// Sets `wal_keep_size` (Postgres 13 and later) or `wal_keep_segments`. One segment counts as 16 MB, as
/// in Patroni.
fn wal_keep(given: &mut BTreeMap<String, String>, server_major: u32) {
    let segments = given.remove("wal_keep_segments");
    let size = given.remove("wal_keep_size");
    if VersionFeature::WalKeepSize.of_major(server_major) {
        let from_segments = segments.as_deref().and_then(quantity::integer).unwrap_or(8).saturating_mul(16);
        given.insert("wal_keep_size".to_owned(), size.unwrap_or_else(|| format!("{from_segments}MB")));
    } else {
        let from_size = (size.as_deref().and_then(quantity::mebibytes).unwrap_or(128) + 8) / 16;
        given.insert("wal_keep_segments".to_owned(), segments.unwrap_or_else(|| from_size.to_string()));
    }
}

/// Removes `--compress`, unless the server does it (Postgres 15 and later), because pg_basebackup
/// must write plain files.
fn remove_client_compression(arguments: &mut ToolArguments, server_major: u32, warnings: &mut Vec<Problem>) {
    let is_supported = VersionFeature::CompressesOnServer.of_major(server_major);
    let refused = arguments.keep_only(|argument| {
        let compresses = argument == "--compress" || argument.starts_with("--compress=");
        !compresses || (is_supported && argument.starts_with("--compress=server"))
    });
    for argument in refused {
        warnings.push(Problem::warning(
            &ValueOrigin::Missing,
            "postgresql.basebackup",
            format!("asks for {argument}, which is left out"),
            "write compress: server-gzip (Postgres 15 and later), or remove it",
        ));
    }
}
