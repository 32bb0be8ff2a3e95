//! Applies `matriarch.settings_file` to the cluster (docs/src/decisions/0174-settings-file.md).

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_api::problem::{Kind, Problem, Topic};
use matriarch_api::wall_clock;
use matriarch_config::{ClusterConfig, SettingsFile, SettingsRole, patch};
use matriarch_dcs::{ClusterView, Dcs, RecordKey, Revision};
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;
use matriarch_member::settings::trial::{
    ConfigTrial, {self},
};
use matriarch_postgres::parameters::ParameterCatalog;
use matriarch_postgres::{declared, run_blocking};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::background::Background;
use crate::runner::{Outcome, Service};

/// How often the file is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The record `matriarch/settings_file`: the file that was applied last.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Applied {
    settings: Value,
    /// What the cluster had in the place of these settings, before a file set them.
    replaced: Value,
    /// When that file was written, in seconds since 1970.
    written_at: i64,
    /// When it was applied, in milliseconds since 1970.
    applied_at: u64,
    /// The parameters that it has changed, and those of earlier files that still wait for a restart.
    parameters: BTreeSet<String>,
}

impl Applied {
    async fn read(dcs: &Dcs) -> anyhow::Result<Self> {
        let text = dcs.read_record(&RecordKey::SettingsFile).await?;
        Ok(text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }
}

/// A cause that usually passes within seconds, so it is reported only if it lasts.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NotYet(String);

/// Only the leader reads the file. A refused one is tested again, because the cause may pass.
pub struct SettingsFileWatch {
    trial: ConfigTrial,
    /// The file that was applied last, and the revision of the cluster's settings then.
    done: Option<(Value, Option<Revision>)>,
    /// Why the last try has failed.
    refusal: Option<Problem>,
}

impl SettingsFileWatch {
    pub const fn new(trial: ConfigTrial) -> Self {
        Self { trial, done: None, refusal: None }
    }

    async fn compare(&mut self, background: &Background, path: PathBuf) -> anyhow::Result<()> {
        let (done, revision) =
            (self.done.take(), background.view().config.as_ref().map(|config| config.revision));
        let (file, written_at) = run_blocking(move || Ok(read(&path))).await??;
        let state = Some((file.settings.clone(), revision));
        if state != done {
            apply(background, &self.trial, &file, written_at).await?;
        }
        self.done = state;
        Ok(())
    }
}

impl Service for SettingsFileWatch {
    const NAME: ServiceName = ServiceName::SettingsFile;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let settings = background.settings();
        let (Some(path), Some(_)) =
            (settings.node.matriarch.settings_file.clone(), background.status().lease)
        else {
            (self.done, self.refusal) = (None, None);
            return Ok(POLL_INTERVAL);
        };
        // An operator or an operation controls the cluster.
        let is_busy = background.view().open_operation().is_some_and(|open| open.waits_until().is_none());
        if !(settings.cluster.pause || settings.holds_writes || is_busy) {
            self.refusal = self.compare(background, path).await.err().map(|error| {
                let passes = error.is::<NotYet>() || error.is::<matriarch_dcs::StoreError>();
                let kind = if passes { Kind::AwaitSettingsFile } else { Kind::ApplySettingsFile };
                let remedy = matriarch_config::advice(
                    "correct the file on all members",
                    "correct the values of the chart, and run helm upgrade",
                );
                Topic::from(kind).because(format!("{error:#}"), remedy)
            });
        }
        self.refusal.clone().map_or(Ok(POLL_INTERVAL), Err)
    }
}

/// Returns the file, and when it was written. Tools can set the time of modification, but not that of the change.
fn read(path: &Path) -> anyhow::Result<(SettingsFile, i64)> {
    let file = SettingsFile::read(path).map_err(|problem| anyhow!("{problem:#}"))?;
    Ok((file, path.metadata()?.ctime()))
}

/// Writes all of the file into the settings of the cluster, or nothing.
async fn apply(
    background: &Background,
    trial: &ConfigTrial,
    file: &SettingsFile,
    written_at: i64,
) -> anyhow::Result<()> {
    let (settings, view) = (background.settings(), background.dcs.load().await?);
    let config = view.config.as_ref().ok_or_else(|| NotYet("the cluster has no settings yet".to_owned()))?;
    let last = Applied::read(&background.dcs).await?;
    let is_new = last.settings != file.settings;
    // The file of a new leader may not have been updated yet, and must not undo a change.
    if is_new && written_at < last.written_at {
        bail!(NotYet(format!("{} is older than the file of the previous leader", file.path.display())));
    }
    let (document, replaced) = file.apply(&last.settings, &last.replaced, &config.value);
    if !is_new && patch::same(&document, &config.value) {
        return Ok(());
    }
    if let Some(why) = matriarch_api::keeps_protection(&view, &document) {
        bail!("{why}");
    }
    if let Some(why) = trial::refusal(Some(trial), &view, &config.value, &document).await {
        bail!(why);
    }
    let [before, after] = [&config.value, &document].map(|document| {
        Settings::new(
            settings.node.clone(),
            Arc::new(ClusterConfig::from_document(document).0),
            settings.version,
        )
    });
    check_parameters(&before, &after).await?;
    check_declarations(&before, &after).await?;
    let mut parameters: BTreeSet<String> = last.parameters.intersection(&pending(&view)).cloned().collect();
    for role in [SettingsRole::Primary, SettingsRole::Replica] {
        let (old, new) = (before.parameters(role), after.parameters(role));
        parameters
            .extend(old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).cloned());
    }
    let applied = Applied {
        settings: file.settings.clone(),
        replaced,
        written_at: if is_new { written_at } else { last.written_at },
        applied_at: wall_clock::now().as_millisecond().cast_unsigned(),
        parameters,
    };
    if !background
        .dcs
        .write_config_of_file(&document, config.revision, serde_json::to_string(&applied)?)
        .await?
    {
        bail!(NotYet("the settings were changed at the same time".to_owned()));
    }
    tracing::info!("applied the settings of {}", file.path.display());
    Ok(())
}

/// Fails for a new parameter that the members would leave out or correct. `edit-config` accepts it, as in Patroni.
async fn check_parameters(before: &Settings, after: &Settings) -> anyhow::Result<()> {
    let catalog = ParameterCatalog::read(&before.paths).await?;
    for role in [SettingsRole::Primary, SettingsRole::Replica] {
        let known = catalog.make_valid(&before.paths, &mut before.parameters(role)).await?;
        let found = catalog.make_valid(&before.paths, &mut after.parameters(role)).await?;
        if let Some(correction) = found.iter().find(|correction| !known.contains(correction)) {
            bail!("{}", correction.cause);
        }
    }
    Ok(())
}

/// Fails for a new declaration that Postgres would refuse. So no restart begins for a file that cannot work.
async fn check_declarations(before: &Settings, after: &Settings) -> anyhow::Result<()> {
    let (old, new) = (&before.postgres.declared, &after.postgres.declared);
    for (role, file) in new.roles.iter().filter(|(role, file)| old.roles.get(*role) != Some(file)) {
        crate::declared::refuse_own_role(after, role)?;
        // A mounted Secret may follow a moment later.
        if let Some(Err(why)) = file.as_deref().map(crate::declared::read_password) {
            bail!(NotYet(format!("role {role}: {why}")));
        }
    }
    for (name, database) in new.databases.iter().filter(|(name, it)| old.databases.get(*name) != Some(it)) {
        let session = declared::connect(&before.local()).await.map_err(|error| NotYet(error.to_string()))?;
        let roles = database.owner.iter().chain(database.roles.iter().flatten());
        for role in roles.filter(|role| !new.roles.contains_key(*role)) {
            let exists = declared::may_log_in(&session, role).await?.is_some();
            ensure!(exists, "database {name}: the role {role} does not exist, and is not declared");
        }
        if let (Some(wanted), Some(owner)) = (&database.owner, declared::owner(&session, name).await?) {
            ensure!(
                *wanted == owner,
                "database {name} belongs to {owner}, not to {wanted}: change its owner and that of its objects with SQL first"
            );
        }
        for extension in &database.extensions {
            declared::require_extension(&session, extension)
                .await
                .with_context(|| format!("database {name}"))?;
        }
    }
    Ok(())
}

/// Returns the parameters that wait for a restart on any member.
fn pending(view: &ClusterView) -> BTreeSet<String> {
    view.members.values().flat_map(|member| member.restart.parameters.keys().cloned()).collect()
}

/// Returns when the file was applied, in milliseconds since 1970, if one of its parameters waits for a restart, and the
/// servers of all members run. Kubernetes may be restarting the pods at the same time.
pub async fn restart_due_since(background: &Background, view: &ClusterView) -> Option<u64> {
    background.settings().node.matriarch.settings_file.as_ref()?;
    let pending = pending(view);
    if pending.is_empty() || !view.members.values().all(matriarch_dcs::Member::is_running) {
        return None;
    }
    let applied = Applied::read(&background.dcs).await.ok()?;
    (!applied.parameters.is_disjoint(&pending)).then_some(applied.applied_at)
}
