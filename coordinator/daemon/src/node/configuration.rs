//! The configuration in force on this node, and what Postgres has not taken over yet.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use matriarch_dcs::Moment;
use matriarch_postgres::parameters::{self, ParameterCatalog, PendingParameter};
use serde_json::Value;

use crate::settings::source::ConfigSource;
use crate::settings::{Settings, source};

/// The configuration in force.
pub struct Configuration {
    /// The merged settings of the node's file and of the cluster.
    pub settings: Arc<Settings>,
    /// Where the node's file is read from.
    pub source: ConfigSource,
    /// The cluster settings, as last read from the store.
    pub document: Option<Value>,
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
            program: settings.paths.program("postgres"),
            settings,
            source,
            warnings,
            must_reload: false,
            pending_restart: BTreeMap::new(),
            pending_check_at: Moment::default(),
            reloaded_at: Moment::default(),
            catalog,
            unchecked: true,
            check_at: Moment::default(),
        }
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
