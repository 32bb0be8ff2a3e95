//! Tests new settings of the cluster before they are written, because a bad value could stop all members.

use std::collections::BTreeMap;
use std::sync::Arc;

use matriarch_config::{ClusterConfig, SettingsFile};
use matriarch_dcs::ClusterView;
use matriarch_postgres::conf::Conf;
use matriarch_postgres::parameters::ParameterCatalog;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{parameters, start_check};
use serde_json::Value;

use crate::settings::source::ConfigSource;
use crate::settings::{Settings, hba_refusal};

/// The parts for a test.
#[derive(Clone)]
pub struct ConfigTrial {
    /// Source of this node's own settings.
    pub source: Arc<ConfigSource>,
}

/// Returns why the changed settings cannot work. Without a `trial`, the installed server is not asked.
pub async fn refusal(
    trial: Option<&ConfigTrial>,
    view: &ClusterView,
    before: &Value,
    after: &Value,
) -> Option<String> {
    let problem =
        ClusterConfig::new_problem(before, after).or_else(|| matriarch_api::exceeds_pgbouncer(view, after));
    if let Some(problem) = problem.or_else(|| matriarch_api::exceeds_memory(view, after)) {
        return Some(problem);
    }
    trial?.refusal(before, after, view.members.len() < 2).await
}

impl ConfigTrial {
    /// Returns why a server could not start with the settings of `after`, or why the daemon could
    /// not log in, if `before` works. With `alone`, the cluster has one member and needs no access
    /// for standbys. Without a data directory, nothing is tested.
    async fn refusal(&self, before: &Value, after: &Value, alone: bool) -> Option<String> {
        let node = Arc::new(self.source.load().ok()?.node);
        if let Some(Ok(file)) = node.matriarch.settings_file.as_deref().map(SettingsFile::read)
            && let Some(key) = file.contradiction(before, after)
        {
            let path = file.path.display().to_string();
            let place = matriarch_config::advice(&path, "the values of the Helm chart");
            return Some(format!("{key} is set in {place}: change it there; nothing was changed"));
        }
        if let Some(why) = super::owned::original_overwritten(after, &node.scope) {
            return Some(format!("{why}; nothing was changed"));
        }
        let paths = crate::settings::paths(&node);
        let installed = parameters::installed_version(&paths).await.ok()?;
        let settings = |document: &Value| {
            let cluster = Arc::new(ClusterConfig::from_document(document).0);
            Settings::new(Arc::clone(&node), cluster, installed)
        };
        let (before, after) = (settings(before), settings(after));
        let catalog = ParameterCatalog::read(&paths).await.ok()?;
        let primary = [&before, &after].map(Settings::primary_conf);
        let standby = [&before, &after].map(|settings| settings.standby_conf(None, &BTreeMap::new()).0);
        let same = |one: &Conf, other: &Conf| {
            (&one.parameters, &one.hba, &one.ident) == (&other.parameters, &other.hba, &other.ident)
        };
        let ([_, one], [_, other]) = (&primary, &standby);
        let roles_are_same = same(one, other);
        for [old, new] in [primary, standby].into_iter().take(if roles_are_same { 1 } else { 2 }) {
            if same(&old, &new) {
                continue;
            }
            if let Some(why) =
                hba_refusal(&after, &new, alone).filter(|_| hba_refusal(&before, &old, alone).is_none())
            {
                return Some(format!("{why}; nothing was changed"));
            }
            let validated = async |mut conf: Conf| {
                let validated = catalog.make_valid(&paths, &mut conf.parameters).await;
                validated.map(|_| conf)
            };
            let new = match validated(new).await {
                Ok(new) => new,
                Err(error) => {
                    return Some(format!("the parameters cannot be checked: {error}; nothing was changed"));
                }
            };
            let old = validated(old).await.ok()?;
            let refusal = match too_low_for_the_data(&after, &old, &new).await {
                None => start_check::refusal(&paths, &old, &new).await,
                found => found,
            };
            if let Some(why) = refusal {
                return Some(format!(
                    "Postgres would not start with these settings: {why}; nothing was changed"
                ));
            }
        }
        None
    }
}

/// Returns a parameter that is enough for the data of the local server in `old`, and too low in `new`.
async fn too_low_for_the_data(settings: &Settings, old: &Conf, new: &Conf) -> Option<String> {
    let session = PostgresSession::open(&settings.local(), SessionTimeouts::default()).await.ok()?;
    let why = start_check::too_low_for_the_data(&session, &new.parameters).await?;
    start_check::too_low_for_the_data(&session, &old.parameters).await.is_none().then_some(why)
}
