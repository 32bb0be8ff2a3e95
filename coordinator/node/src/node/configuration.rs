//! The configuration in force on this node: its reload, the files of Postgres, and pending restarts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_config::{NodeConfig, SettingsRole, StoreConfig};
use matriarch_core::Task;
use matriarch_core::sync::standby_names;
use matriarch_dcs::{AppliedSettings, Moment, Revision};
use matriarch_member::settings::source::ConfigSource;
use matriarch_member::settings::{Settings, role_of_standby, source};
use matriarch_os::systemd::{
    SystemdState, {self},
};
use matriarch_postgres::conninfo::write_pgpass;
use matriarch_postgres::parameters::{
    ParameterCatalog, PendingParameter, {self},
};
use matriarch_postgres::{conf, controldata, run_blocking, start_stop};
use serde_json::Value;

use crate::jobs::archive::standby_conf;
use crate::node::Node;

/// How often the configuration files are compared with the running server.
const PENDING_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long Postgres usually needs to reload. If it is busy, the next checks follow at longer
/// intervals.
const RELOAD_TIME: Duration = Duration::from_millis(500);
/// Delay before the parameters are checked against the server again.
const PARAMETER_CHECK_DELAY: Duration = Duration::from_secs(2);
/// The reason for a pending restart after new programs were installed.
const NEW_PROGRAMS: &str = "server_version";

/// The configuration in force.
pub struct Configuration {
    /// The merged settings of the node's file and of the cluster.
    pub settings: Arc<Settings>,
    /// Where the node's file is read from.
    pub source: ConfigSource,
    /// The cluster settings, as last read from the store.
    pub document: Option<Value>,
    /// Their mod revision.
    pub revision: Revision,
    /// What the record of this member says about them.
    pub applied: AppliedSettings,
    /// The last warnings about the cluster settings.
    pub warnings: Vec<matriarch_config::Problem>,
    /// The settings changed: update the configuration files and the lease.
    pub must_apply: bool,
    /// Postgres must reload even if our files did not change.
    pub must_reload: bool,
    /// Parameters that wait for a restart of Postgres.
    pub pending_restart: BTreeMap<String, PendingParameter>,
    /// When these parameters are read again.
    pub pending_check_at: Moment,
    /// The last load of the configuration files that this check has seen.
    conf_load_time: String,
    /// When Postgres was last told to reload.
    pub reloaded_at: Moment,
    /// Parameters that the installed server knows.
    pub catalog: ParameterCatalog,
    /// The `postgres` from which the catalog and the version were read.
    program: PathBuf,
    /// The settings must be checked against the catalog.
    pub unchecked: bool,
    /// When a failed check is tried again.
    pub check_at: Moment,
}

impl Configuration {
    /// Starts with these settings. `warnings` were already logged.
    pub fn new(
        settings: Arc<Settings>,
        source: ConfigSource,
        catalog: ParameterCatalog,
        warnings: Vec<matriarch_config::Problem>,
    ) -> Self {
        let document = source::cached_document(&settings.paths);
        Self {
            // Postgres may run already, and the file of the node may have changed since its start.
            // Without the settings of the cluster, this waits until the store has them.
            must_apply: document.is_some(),
            document,
            revision: Revision::default(),
            applied: AppliedSettings::default(),
            program: settings.paths.program("postgres"),
            settings,
            source,
            warnings,
            must_reload: false,
            pending_restart: BTreeMap::new(),
            pending_check_at: Moment::default(),
            conf_load_time: String::new(),
            reloaded_at: Moment::default(),
            catalog,
            unchecked: true,
            check_at: Moment::default(),
        }
    }

    /// Returns the running and the installed version. The installed one is read once, because that starts a program.
    async fn new_programs(&self, running: u32) -> PendingParameter {
        if let Some(known) = self.pending_restart.get(NEW_PROGRAMS) {
            return known.clone();
        }
        let text = |version: u32| format!("{}.{}", version / 10_000, version % 10_000);
        let installed =
            parameters::installed_version(&self.settings.paths).await.ok().filter(|new| *new != running);
        PendingParameter { old: text(running), new: installed.map_or("a new build".to_owned(), text) }
    }

    /// Reads the version and the parameters of Postgres again, if a reload has changed `bin_dir`.
    ///
    /// # Errors
    /// If the new programs do not run, or do not fit the data. The old version then stays.
    pub async fn read_new_programs(&mut self) -> anyhow::Result<()> {
        let before = &self.settings;
        let program = before.paths.program("postgres");
        if program == self.program {
            return Ok(());
        }
        let version = parameters::installed_version(&before.paths).await?;
        if let Some(mismatch) = parameters::version_mismatch(&before.paths, version) {
            anyhow::bail!("{mismatch}, or reload again after the upgrade");
        }
        self.catalog = ParameterCatalog::read(&before.paths).await?;
        let postgres = matriarch_config::MergedSettings::of(&before.node, &before.cluster, version / 10_000);
        self.settings = Arc::new(Settings { version, postgres, ..Settings::clone(before) });
        self.program = program;
        tracing::info!("the next start uses PostgreSQL {}.{}", version / 10_000, version % 10_000);
        Ok(())
    }
}

impl Node {
    /// Reloads the node's configuration file.
    ///
    /// # Errors
    ///
    /// If the file has errors, the running configuration stays.
    pub(crate) fn reload(&mut self) -> Result<(), String> {
        systemd::notify(SystemdState::Reloading);
        let done = self.read_again();
        systemd::notify(SystemdState::Ready);
        done
    }

    fn read_again(&mut self) -> Result<(), String> {
        let node = self.config.source.reload(&self.config.settings.node)?;
        self.use_configuration(node);
        self.keyring.check_at = Moment::now();
        tracing::info!("configuration reloaded");
        Ok(())
    }

    /// Puts a configuration of the node in force, and reads its certificates again.
    pub(crate) fn use_configuration(&mut self, mut node: NodeConfig) {
        let before = &self.config.settings.node;
        if let (Some(StoreConfig::Etcd(before)), Some(StoreConfig::Etcd(now))) = (&before.store, &node.store)
        {
            matriarch_dcs::change_etcd(before, now);
            if before != now {
                tracing::info!("etcd's settings have changed: new connections use them");
            }
        }
        let (old, new) = (&before.postgresql.roles, &node.postgresql.roles);
        for (old, new) in [(&old.superuser, &new.superuser), (&old.replication, &new.replication)] {
            if old.username == new.username && ![&new.password, &new.other_password].contains(&&old.password)
            {
                tracing::warn!(
                    "this node now logs in as {} with a new password. If that role does not have it yet, set it on the primary: \\password {0}",
                    new.username
                );
            }
        }
        if let Err(error) = self.store.connection.reload(&node) {
            tracing::error!("the embedded store keeps its old password and certificates: {error}");
        }
        match self.config.source.reloaded(&node) {
            Ok(None) => {}
            Ok(port) => self.lease.flags.fencer.keep_rest_port(port),
            Err(error) => {
                tracing::error!("the REST interface keeps its old settings: {error}");
                node.restapi = self.config.settings.node.restapi.clone();
            }
        }
        let settings = Settings::new(
            Arc::new(node),
            Arc::clone(&self.config.settings.cluster),
            self.config.settings.version,
        );
        self.replace_settings(settings);
        self.config.must_reload = true;
    }

    /// Replaces the settings. The files, the server and the lease are updated in the next cycle.
    pub(crate) fn replace_settings(&mut self, mut settings: Settings) {
        if self.postgres.instance.postmaster().is_some() {
            settings.keep_address(&self.config.settings);
        }
        // The next cycle checks if the operator has changed the list.
        settings.standby_slots.clone_from(&self.config.settings.standby_slots);
        settings.has_consumer_slots = self.config.settings.has_consumer_slots;
        settings.hosts.clone_from(&self.config.settings.hosts);
        settings.holds_writes = self.config.settings.holds_writes;
        for warning in &settings.postgres.warnings {
            tracing::warn!("{warning:#}");
        }
        self.store.dcs.set_timeout(settings.cluster.retry_timeout);
        self.config.settings = Arc::new(settings);
        self.config.must_apply = true;
        self.config.unchecked = true;
        self.postgres.takeover.restart_checks();
    }

    /// Applies changed settings to the configuration files and the lease. Some parameters wait for
    /// a restart.
    pub(crate) async fn apply_settings(&mut self) {
        self.config.pending_check_at = Moment::default();
        self.lease.set_ttl(self.config.settings.cluster.ttl).await;
        if self.jobs.running().is_some_and(|job| job.task != Task::Checkpoint) {
            // The job started with the old settings: apply them again after it.
            self.config.must_apply = true;
            return;
        }
        let Some(postmaster) = self.postgres.instance.postmaster() else { return };
        // Write the files even without a login: the correction may be what lets us log in.
        let standby = match self.postgres.instance.last_status() {
            Some((_, server_status)) => server_status.in_recovery,
            None => self.config.settings.paths.standby_signal().exists(),
        };
        let names = self.postgres.instance.last_status().map(|(_, status)| status.standby_names.as_str());
        let (settings, view) = (&self.config.settings, self.store.watched.borrow().view.clone());
        let me = &settings.node.name;
        if !standby
            && standby_names::must_stay(&settings.cluster, view.as_deref(), me, names.unwrap_or_default())
        {
            self.config.must_apply = true;
            return;
        }
        let written = if standby {
            let following = self.upstream();
            if let Some(upstream) = &following {
                // New connections use a new password.
                let (file, logins) =
                    (self.config.settings.paths.pgpass.clone(), self.config.settings.logins(upstream));
                let written = run_blocking(move || write_pgpass(&file, &logins.iter().collect::<Vec<_>>()));
                if let Err(error) = written.await {
                    tracing::error!("the password file was not written: {error}");
                }
            }
            let limits = self.limits().await;
            let mut conf = standby_conf(&self.config.settings, following.as_ref(), &limits).await;
            // The store may not list the upstream server yet. New settings must not stop its WAL.
            conf.keeps_upstream = following.is_none();
            conf::write_async(&self.config.settings.paths, &conf).await
        } else {
            conf::write_async(&self.config.settings.paths, &self.config.settings.primary_conf()).await
        };
        // The operator may have used ALTER SYSTEM, so reload even if our files did not change
        // (P151).
        let must_reload = std::mem::take(&mut self.config.must_reload);
        if written.is_ok() {
            self.problems.clear(Kind::WriteConfiguration);
        }
        match written {
            Ok(written) if written.needs_reload() || must_reload => {
                // Postgres shows pending restarts only after it has reloaded.
                self.config.reloaded_at = Moment::now();
                self.config.pending_check_at = self.config.reloaded_at + RELOAD_TIME;
                match start_stop::reload(&postmaster) {
                    Ok(()) => self.call_back_reloaded(),
                    Err(error) => tracing::warn!("Postgres could not be reloaded: {error}"),
                }
            }
            Ok(_) => {}
            Err(error) => {
                // The next cycle tries again.
                (self.config.must_apply, self.config.must_reload) = (true, must_reload);
                let way_out = "free up space on its disk, or make matriarch's user the owner of the files";
                if self.problems.note(Kind::WriteConfiguration, Some(&error), way_out) {
                    tracing::error!("the configuration of Postgres was not written: {error}; {way_out}");
                }
            }
        }
    }

    /// The role whose settings the server uses.
    fn role_of_settings(&mut self) -> SettingsRole {
        match self.postgres.instance.last_status().is_some_and(|(_, server_status)| server_status.in_recovery)
        {
            true => role_of_standby(self.upstream().as_ref()),
            false => SettingsRole::Primary,
        }
    }

    /// Checks which parameters need a restart: after each start and each reload, also one by an operator, and
    /// regularly.
    pub(crate) async fn check_pending_restart(&mut self) {
        let now = Moment::now();
        let instance = &self.postgres.instance;
        let Some((session, (_, status))) = instance.session().zip(instance.last_status()) else { return };
        // During a reload of this daemon, the session may still show an earlier one.
        let has_reloaded = status.conf_load_time != self.config.conf_load_time
            && now >= self.config.reloaded_at + RELOAD_TIME;
        let is_outdated = self.config.settings.version > session.version()
            || instance.postmaster().is_some_and(|postmaster| postmaster.has_old_program());
        let is_known = is_outdated == self.config.pending_restart.contains_key(NEW_PROGRAMS);
        if !has_reloaded && is_known && now < self.config.pending_check_at {
            return;
        }
        self.config.conf_load_time.clone_from(&status.conf_load_time);
        let role = self.role_of_settings();
        let wanted = self.config.settings.parameters(role);
        match parameters::pending_restart(&session, &wanted).await {
            Ok(mut found) => {
                self.problems.clear(Kind::ReadPendingRestarts);
                if is_outdated {
                    found.insert(NEW_PROGRAMS.to_owned(), self.config.new_programs(session.version()).await);
                }
                if found != self.config.pending_restart {
                    let describe = |(name, waiting): (&String, &PendingParameter)| {
                        format!("{name} {} -> {}", waiting.old, waiting.new)
                    };
                    let names: Vec<_> = found.iter().map(describe).collect();
                    match names.is_empty() {
                        true => tracing::info!("a restart is no longer pending"),
                        false => tracing::info!("a restart is pending: {}", names.join(", ")),
                    }
                }
                self.config.pending_restart = found;
                self.config.pending_check_at =
                    now + now.since(self.config.reloaded_at).clamp(RELOAD_TIME, PENDING_CHECK_INTERVAL);
            }
            Err(error) => {
                let way_out = "fix the error that Postgres reports; it is tried again automatically";
                if self.problems.note(Kind::ReadPendingRestarts, Some(&error), way_out) {
                    tracing::warn!("pending restarts cannot be read: {error}");
                }
                self.config.pending_check_at = now + PENDING_CHECK_INTERVAL;
            }
        }
    }

    /// Returns when the restarts that the last reload needs are read, if that is still to come.
    pub(crate) fn reload_ends(&self) -> Option<Moment> {
        let (end, instance) = (self.config.reloaded_at + RELOAD_TIME, &self.postgres.instance);
        let answers = instance.session().is_some() && instance.last_status().is_some();
        (self.config.pending_check_at == end && answers).then_some(end)
    }

    /// Returns true from a change of the settings until the member record shows which of them wait for a restart.
    pub(crate) fn is_reloading(&self) -> bool {
        let (config, view) = (&self.config, self.store.watched.borrow().view.clone());
        let record = view.as_ref().and_then(|view| view.members.get(&config.settings.node.name));
        config.unchecked
            || config.must_apply
            || config.pending_check_at == config.reloaded_at + RELOAD_TIME
            || record
                .is_some_and(|record| !record.restart.parameters.keys().eq(config.pending_restart.keys()))
    }

    /// Removes parameters that the installed server does not know or cannot read, and limits
    /// numbers to the valid range.
    pub(crate) async fn check_parameters(&mut self) {
        if let Err(error) = self.config.read_new_programs().await
            && self.decisions.log_limit.allows("programs", &error.to_string(), Moment::now())
        {
            tracing::error!("{error:#}");
        }
        let mut settings = Settings::clone(&self.config.settings);
        let postgres = &mut settings.postgres;
        let everywhere =
            [&mut postgres.parameters, &mut postgres.recovery.standby, &mut postgres.recovery.standby_leader];
        for parameters in everywhere.into_iter().chain(postgres.overlays.parameters_mut()) {
            match self.config.catalog.make_valid(&settings.paths, parameters).await {
                Ok(changes) => changes.iter().for_each(|change| tracing::warn!("{change}")),
                Err(error) => {
                    // Do not write the files now, because the server could refuse the parameters.
                    let now = Moment::now();
                    self.config.check_at = now + PARAMETER_CHECK_DELAY;
                    let text = format!("the parameters cannot be checked against the server: {error}");
                    if self.decisions.log_limit.allows("fit", &text, now) {
                        tracing::warn!("{text}");
                    }
                    self.problems.note(
                        Kind::CheckParameters,
                        Some(&error),
                        "fix this error in this host's Postgres (bin_dir)",
                    );
                    return;
                }
            }
        }
        self.config.unchecked = false;
        self.problems.clear(Kind::CheckParameters);
        self.config.settings = Arc::new(settings);
    }

    /// The minimum values of a standby's parameters, from `pg_control`.
    pub(crate) async fn limits(&self) -> BTreeMap<&'static str, i64> {
        match controldata::read(&self.config.settings.paths).await {
            Ok(control) => control.limits,
            Err(error) => {
                tracing::warn!("pg_control cannot be read: {error}");
                BTreeMap::new()
            }
        }
    }
}
