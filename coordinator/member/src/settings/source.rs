//! Reads the configuration of the node from a file or directory, and from the environment.
//! After a reload, settings that cannot change while the daemon runs keep their old values. The
//! last valid cluster settings are cached in the data directory.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::server::{ServerError, ServerReload};
use matriarch_config::{Invitation, LoadedConfig, LogConfig, NodeConfig, Problems, RaftConfig, StoreConfig};
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{Paths, files};
use serde_json::Value;

use crate::log;

/// The source of the node's configuration.
pub struct ConfigSource {
    path: Option<PathBuf>,
    environment: Vec<(String, String)>,
    server: Option<(ServerReload, RestClient)>,
}

impl ConfigSource {
    /// Uses this file or directory, and the environment of the process.
    pub fn new(path: Option<&Path>) -> Self {
        Self {
            path: path.map(Path::to_owned),
            environment: matriarch_config::process_environment().collect(),
            server: None,
        }
    }

    /// The file or directory. `None` if only the environment configures the node.
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Loads the configuration.
    ///
    /// # Errors
    /// All problems, if one of them is an error.
    pub fn load(&self) -> Result<LoadedConfig, Problems> {
        matriarch_config::load(self.path.as_deref(), self.environment.iter().cloned())
    }

    /// Loads the configuration again for a running daemon. Settings that need a restart keep their
    /// value in `before`.
    ///
    /// # Errors
    /// Why the configuration in force stays.
    pub fn reload(&self, before: &NodeConfig) -> Result<NodeConfig, String> {
        let loaded = self.load().map_err(|problems| {
            let why =
                format!("the configuration was not reloaded, the running one stays in force: {problems}");
            tracing::error!("{why}");
            why
        })?;
        for warning in &loaded.warnings {
            tracing::warn!("{warning:#}");
        }
        let mut node = loaded.node;
        for refused in keep_fixed_settings(before, &mut node) {
            tracing::error!("{refused}");
        }
        log::change_level(node.log.level);
        Ok(node)
    }

    /// Returns the configuration for a new member with this name and host.
    ///
    /// # Errors
    /// If the configuration of this node has an error now.
    pub fn invitation(
        &self,
        member: (&str, &str, Option<&str>),
        voters: &[String],
    ) -> Result<Invitation, Problems> {
        Ok(Invitation::new(
            member,
            &self.load()?.node,
            voters,
            self.path(),
            self.environment.iter().cloned(),
        )?)
    }

    /// A copy of the source without the REST server.
    pub fn without_server(&self) -> Self {
        Self { path: self.path.clone(), environment: self.environment.clone(), server: None }
    }

    /// Sets the REST server and the HTTP client that must apply reloaded settings.
    pub fn serve_with(&mut self, server: ServerReload, client: RestClient) {
        self.server = Some((server, client));
    }

    /// Applies reloaded settings, passwords and certificates to the REST server and the HTTP
    /// client. Returns the new socket of the server if its address has changed.
    ///
    /// # Errors
    /// Why the old settings stay.
    pub fn reloaded(&self, node: &NodeConfig) -> Result<Option<OwnedFd>, ServerError> {
        let Some((server, client)) = &self.server else { return Ok(None) };
        client.change(&ClientSettings::for_peers(&node.ctl))?;
        server.reload(&matriarch_api::server::ServerSettings::from(&node.restapi))
    }
}

/// The last valid dynamic configuration, used if the key is lost (P124).
pub const CACHE: &str = "patroni.dynamic.json";

/// Suffix of the file beside the data directory that has the rest of it: the backups, pools and alerts of the cluster.
/// So a snapshot or a backup of the directory does not take them over.
const OWNED_CACHE: &str = ".settings";

/// Reads the cached dynamic configuration. During a bootstrap there is none: the file is that of the cluster which has
/// made the backup.
pub fn cached_document(paths: &Paths) -> Option<Value> {
    if !matches!(UnfinishedWork::Bootstrap.read(paths), Ok(None)) {
        return None;
    }
    let read =
        |file| serde_json::from_slice::<Value>(&std::fs::read(file).ok()?).ok().filter(Value::is_object);
    let mut document = read(paths.data_dir.join(CACHE))?;
    if let Some(owned) = read(paths.beside(OWNED_CACHE)) {
        matriarch_config::patch::merge(&mut document, &owned);
    }
    Some(document)
}

/// Caches the dynamic configuration. Only settings in force are written, so that an invalid value is not used after a
/// restart.
pub fn cache_document(paths: &Paths, document: &Value) {
    if !paths.data_dir.join("PG_VERSION").exists() {
        return;
    }
    for (file, text, mode) in cache_files(paths, document) {
        if let Err(error) = files::replace_if_changed(&file, text.as_bytes(), mode) {
            tracing::warn!("{} was not written: {error}", file.display());
        }
    }
}

/// Returns the path, content and mode of both files of the cache.
fn cache_files(paths: &Paths, document: &Value) -> [(PathBuf, String, u32); 2] {
    let mut rest = document.clone();
    let owned = super::owned::take_owned(&mut rest);
    [
        (paths.beside(OWNED_CACHE), owned.to_string(), 0o600),
        (paths.data_dir.join(CACHE), rest.to_string(), files::mode_for(&paths.data_dir)),
    ]
}

/// Returns true if Patroni or matriarch has managed this data directory. Both write this file.
pub fn is_managed(paths: &Paths) -> bool {
    paths.data_dir.join(CACHE).exists()
}

/// Writes the dynamic configuration durably. From now on the directory counts as managed.
pub fn mark_managed(paths: &Paths, document: &Value) -> std::io::Result<()> {
    for (file, text, mode) in cache_files(paths, document) {
        files::write_if_changed(&file, text.as_bytes(), mode)?;
    }
    Ok(())
}

/// Removes the file again, because another node became leader.
pub fn unmark_managed(paths: &Paths) -> std::io::Result<()> {
    files::remove(&paths.data_dir.join(CACHE)).map(drop)
}

/// Restores the fixed settings in `node`. Returns one sentence for each refused change.
pub fn keep_fixed_settings(before: &NodeConfig, node: &mut NodeConfig) -> Vec<String> {
    let mut refused = Vec::new();
    if node.name != before.name || node.scope != before.scope || node.namespace != before.namespace {
        refused.push(
            "name, scope and namespace cannot change while the daemon runs: the old ones stay in force"
                .to_owned(),
        );
        node.name = before.name.clone();
        node.scope.clone_from(&before.scope);
        node.namespace.clone_from(&before.namespace);
    }
    let (old, new) = (&before.postgresql, &mut node.postgresql);
    let moved = new.data_dir != old.data_dir;
    let mut changed_keys = Vec::new();
    if moved {
        changed_keys.push("data_dir");
        new.data_dir.clone_from(&old.data_dir);
        // The defaults of these paths depend on the data directory.
        new.pgpass.clone_from(&old.pgpass);
        node.matriarch.quarantine_dir.clone_from(&before.matriarch.quarantine_dir);
        node.matriarch.recorder.dir.clone_from(&before.matriarch.recorder.dir);
    } else if new.conf.config_dir != old.conf.config_dir {
        changed_keys.push("config_dir");
    }
    if new.conf.config_base_name != old.conf.config_base_name {
        changed_keys.push("config_base_name");
    }
    new.conf.config_dir.clone_from(&old.conf.config_dir);
    new.conf.config_base_name.clone_from(&old.conf.config_base_name);
    refused.extend(changed_keys.into_iter().map(|key| {
        format!(
            "postgresql.{key} cannot change while the daemon runs: the old one stays in force until the daemon is restarted"
        )
    }));
    refused.extend(keep_folders(before, node));
    refused.extend(keep_log(before, node));
    refused.extend(keep_store(before, node));
    refused
}

/// Keeps the quarantine and the recorder. The REST API and the recorder read them only at the start.
fn keep_folders(before: &NodeConfig, node: &mut NodeConfig) -> Option<String> {
    let (old, new) = (&before.matriarch, &mut node.matriarch);
    let is_refused = (&new.quarantine_dir, &new.recorder) != (&old.quarantine_dir, &old.recorder);
    (new.quarantine_dir, new.recorder) = (old.quarantine_dir.clone(), old.recorder.clone());
    is_refused.then(|| {
        "matriarch.quarantine_dir and matriarch.recorder cannot change while the daemon runs: the old values stay in \
         force until the daemon is restarted"
            .to_owned()
    })
}

/// Keeps the log that is open. Only `level` and `deduplicate_heartbeat_logs` can change.
fn keep_log(before: &NodeConfig, node: &mut NodeConfig) -> Option<String> {
    let (level, deduplicate_heartbeats) = (node.log.level, node.log.deduplicate_heartbeats);
    let kept = LogConfig { level, deduplicate_heartbeats, ..before.log.clone() };
    let is_refused = std::mem::replace(&mut node.log, kept.clone()) != kept;
    is_refused.then(|| {
        "in the log section, only level and deduplicate_heartbeat_logs can change while the daemon runs: the \
         rest stays as it is until the daemon is restarted"
            .to_owned()
    })
}

/// Keeps the store that is open. Changed etcd settings are applied at once (`matriarch_dcs::change_etcd`).
fn keep_store(before: &NodeConfig, node: &mut NodeConfig) -> Option<String> {
    if let (Some(old), Some(new)) = (&before.store, &node.store)
        && old.section() != new.section()
    {
        let (old, new) = (old.section(), new.section());
        node.store.clone_from(&before.store);
        return Some(format!(
            "the file names the store {new} instead of {old}: the daemon uses {old} until it is restarted"
        ));
    }
    if before.store.is_some() != node.store.is_some() {
        node.store.clone_from(&before.store);
        return Some(
            "the file names another store: the old one is used until the daemon is restarted".to_owned(),
        );
    }
    let (Some(StoreConfig::Raft(old_raft)), Some(StoreConfig::Raft(new_raft))) = (&before.store, &node.store)
    else {
        return None;
    };
    let kept = with_new_password(old_raft, new_raft);
    if kept == *new_raft {
        return None;
    }
    let message = describe_changes(&kept, new_raft);
    node.store = Some(StoreConfig::Raft(kept));
    Some(message)
}

/// The store settings as opened, with the new password and certificates. A running daemon can
/// change these.
fn with_new_password(old: &RaftConfig, new: &RaftConfig) -> RaftConfig {
    RaftConfig {
        password: new.password.clone(),
        old_password: new.old_password.clone(),
        witness_password: new.witness_password.clone(),
        password_file: new.password_file.clone().filter(|_| new.data_dir == old.data_dir),
        tls: new.tls.clone(),
        ..old.clone()
    }
}

/// Names the changed keys of section `raft`, and how to apply them.
fn describe_changes(old: &RaftConfig, new: &RaftConfig) -> String {
    let keys = [
        ("self_addr", old.self_addr != new.self_addr),
        ("bind_addr", old.bind_addr != new.bind_addr),
        ("partner_addrs", old.partner_addrs != new.partner_addrs),
        ("site", old.site != new.site),
        ("data_dir", old.data_dir != new.data_dir),
        ("password", (&old.password, &old.old_password) != (&new.password, &new.old_password)),
        ("certificates", old.tls != new.tls),
        ("timeouts", (old.min_timeout, old.max_timeout) != (new.min_timeout, new.max_timeout)),
    ];
    let keys: Vec<&str> = keys.into_iter().filter(|(_, differs)| *differs).map(|(key, _)| key).collect();
    let members = match keys.contains(&"partner_addrs") {
        true => "; the store's members change only through matriarchctl store add and store remove",
        false => "",
    };
    format!(
        "raft ({}) has changed: the old values are in force until the daemon is restarted{members}",
        keys.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::settings;

    fn read(data_dir: &str, more: &str) -> NodeConfig {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("n3.yml");
        let text = format!(
            "scope: demo\nname: n3\nrestapi: {{listen: '127.0.0.1:8008', connect_address: '127.0.0.1:8008'}}\n\
             etcd3: {{host: '127.0.0.1:2379'}}\npostgresql:\n  listen: 127.0.0.1:5432\n  connect_address: 127.0.0.1:5432\n  \
             data_dir: {data_dir}\n{more}"
        );
        std::fs::write(&file, text).unwrap();
        matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node
    }

    #[test]
    fn the_quarantine_stays_where_the_rest_api_lists_it() {
        let before = read("/srv/demo/n3", "");
        let mut node = read("/srv/demo/n3", "matriarch: {quarantine_dir: /srv/other}\n");
        let refused = keep_fixed_settings(&before, &mut node);
        assert!(matches!(&refused[..], [one] if one.contains("quarantine_dir")), "{refused:?}");
        assert_eq!(node.matriarch, before.matriarch);
    }

    #[test]
    fn a_refused_data_directory_leaves_every_path_as_it_was() {
        let before = read("/srv/demo/n3", "");
        let mut node = read("/srv/other/n1", "  parameters: {work_mem: 8MB}\n");
        let refused = keep_fixed_settings(&before, &mut node);
        assert!(matches!(&refused[..], [one] if one.contains("postgresql.data_dir")), "{refused:?}");
        assert_eq!(settings::paths(&node), settings::paths(&before));
        assert_eq!(node.matriarch, before.matriarch);
    }

    #[test]
    fn files_are_not_written_where_the_running_server_does_not_read_them() {
        let before = read("/srv/demo/n3", "");
        let mut node = read("/srv/demo/n3", "  config_dir: /etc/other\n  config_base_name: main\n");
        assert_eq!(keep_fixed_settings(&before, &mut node).len(), 2);
        assert_eq!(settings::paths(&node).conf(), Path::new("/srv/demo/n3/postgresql.conf"));
        assert_eq!(keep_fixed_settings(&before, &mut read("/srv/demo/n3", "")), Vec::<String>::new());
    }

    #[test]
    fn of_the_log_only_the_level_changes() {
        let before = read("/srv/demo/n3", "");
        let mut louder = read("/srv/demo/n3", "log: {level: debug}\n");
        assert_eq!(keep_fixed_settings(&before, &mut louder), Vec::<String>::new());
        assert_eq!(louder.log.level, matriarch_config::LogLevel::Debug);
        let mut json = read("/srv/demo/n3", "log: {type: json}\n");
        assert!(keep_fixed_settings(&before, &mut json).concat().contains("restarted"));
        assert_eq!(json.log, before.log);
    }

    fn with_store(section: &str) -> NodeConfig {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("n3.yml");
        let text = format!(
            "scope: demo\nname: n3\nrestapi: {{listen: '127.0.0.1:8008', connect_address: '127.0.0.1:8008'}}\n{section}\n\
             postgresql:\n  listen: 127.0.0.1:5432\n  connect_address: 127.0.0.1:5432\n  data_dir: /srv/demo/n3\n"
        );
        std::fs::write(&file, text).unwrap();
        matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node
    }

    #[test]
    fn a_changed_store_is_in_force_or_named_with_what_it_needs() {
        let raft = |password: &str, partners: &str| {
            with_store(&format!(
                "raft: {{data_dir: /srv/raft, self_addr: '10.0.0.1:2222', partner_addrs: [{partners}], password: {password}}}"
            ))
        };
        let before = raft("one", "'10.0.0.2:2222'");
        let said = |mut now: NodeConfig| {
            let said = keep_fixed_settings(&before, &mut now);
            assert_eq!(now.store, before.store, "what is used stays what is compared with");
            said.join("\n")
        };
        let mut password = raft("two", "'10.0.0.2:2222'");
        assert_eq!(keep_fixed_settings(&before, &mut password), Vec::<String>::new());
        assert_eq!(password.store, raft("two", "'10.0.0.2:2222'").store, "a password counts at once");
        assert_eq!(said(raft("one", "'10.0.0.2:2222'")), "");
        let partners = said(raft("one", "'10.0.0.3:2222'"));
        assert!(partners.contains("partner_addrs") && partners.contains("store add"), "{partners}");
        let another = said(with_store("etcd3: {host: '127.0.0.1:2379'}"));
        assert!(another.contains("etcd3 instead of raft"), "{another}");
        let mut moved = with_store("etcd3: {host: '127.0.0.9:2379'}");
        assert_eq!(
            keep_fixed_settings(&with_store("etcd3: {host: '127.0.0.1:2379'}"), &mut moved),
            Vec::<String>::new()
        );
        assert!(moved.store.unwrap().place().contains("127.0.0.9"), "etcd's settings count at once");
    }

    #[test]
    fn a_copy_of_the_data_directory_takes_over_no_backups() {
        let dir = tempfile::tempdir().unwrap();
        let [own, copy] = ["own", "copy"].map(|name| Paths::new(dir.path().join(name)));
        for paths in [&own, &copy] {
            std::fs::create_dir(&paths.data_dir).unwrap();
        }
        let alerts = serde_json::json!({"event_webhook": "https://alerts", "min_copies": 2});
        let document =
            serde_json::json!({"ttl": 9, "backup": {"repository": "/backups"}, "matriarch": alerts});
        mark_managed(&own, &document).unwrap();
        assert_eq!(cached_document(&own), Some(document));
        std::fs::copy(own.data_dir.join(CACHE), copy.data_dir.join(CACHE)).unwrap();
        assert_eq!(
            cached_document(&copy),
            Some(serde_json::json!({"ttl": 9, "matriarch": {"min_copies": 2}}))
        );
        // A daemon that restarts during `--restore-from` must use the settings of its own file.
        UnfinishedWork::Bootstrap
            .mark(&copy, &matriarch_postgres::unfinished::UnfinishedMark::default())
            .unwrap();
        assert_eq!(cached_document(&copy), None);
    }
}
