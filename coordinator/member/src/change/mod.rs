//! The one way of a change on a member: all members check it, one writes it, and each confirms it
//! (docs/src/design.md#settings).

pub mod file;
pub mod lock_out;
mod parameters;
pub mod promotion;
pub mod trial;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use matriarch_api::change::check::{self, Remarks, settings_of};
use matriarch_api::change::log::{self, Author};
use matriarch_api::change::promotion::record_promotion;
use matriarch_api::change::verdict::{ChangeState, ChangeVerdict, StoredChange, goes_silent};
use matriarch_api::change::{ChangeError, IfIgnored};
use matriarch_api::client::RestClient;
use matriarch_api::command::config::{MemberFindings, TRY_SETTINGS};
use matriarch_api::command::switchover::{CHECK_SWITCHOVER, SwitchoverCheck};
use matriarch_api::member_list::MemberList;
use matriarch_config::{ClusterConfig, SettingsFile, SettingsRole, change, patch};
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Dcs, RecordKey};
use matriarch_postgres::run_blocking;
use serde_json::{Value, json};

use crate::settings::{Settings, owned};

/// Time limit for the check on a member that answers.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(40);
/// Time limit for the question of what holds a restart back.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The sections whose effect depends on the host and on its file.
const OF_HOSTS: [&str; 7] = ["postgresql", "matriarch", "pgbouncer", "backup", "roles", "databases", "slots"];

/// Makes changes.
#[derive(Clone)]
pub struct Changer {
    /// The store.
    pub dcs: Dcs,
    /// HTTP client for the other members.
    pub client: RestClient,
    /// The settings in force on this member. Without them, no server is asked.
    pub settings: Option<Arc<Settings>>,
}

/// Who begins the restart that a change needs, if there is no maintenance window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartBy {
    /// The author.
    Person,
    /// The leader.
    Leader,
}

/// Settings that have passed the check.
#[derive(Debug, Clone)]
pub struct Checked {
    /// The document to store.
    pub document: Value,
    /// What its author is told.
    pub remarks: Remarks,
    /// The parameters of Postgres that it changes.
    pub parameters: BTreeSet<String>,
}

impl Changer {
    /// Checks a change that does not come from the settings file. The file would undo it a second later.
    ///
    /// # Errors
    /// Why it must not be stored.
    pub async fn check_edit(
        &self,
        view: &ClusterView,
        after: Value,
        rule: IfIgnored,
    ) -> Result<Checked, ChangeError> {
        if let Some(path) = self.settings.as_ref().and_then(|it| it.node.matriarch.settings_file.clone())
            && let Ok(Ok(file)) = run_blocking(move || Ok(SettingsFile::read(&path))).await
            && let Some(key) = file.contradiction(settings_of(view), &after)
        {
            let path = file.path.display().to_string();
            let place = matriarch_config::advice(&path, "the values of the Helm chart");
            return Err(ChangeError::Refused(format!("{key} is set in {place}: change it there")));
        }
        self.check(view, after, rule).await
    }

    async fn check(
        &self,
        view: &ClusterView,
        mut after: Value,
        rule: IfIgnored,
    ) -> Result<Checked, ChangeError> {
        let (before, mut remarks) = (settings_of(view), check::check(view, &after, rule)?);
        record_promotion(view, &mut after);
        let Some(own) = &self.settings else {
            return Ok(Checked { document: after, remarks, parameters: BTreeSet::new() });
        };
        if let Some(why) = owned::original_overwritten(&after, &own.node.scope) {
            return Err(ChangeError::Refused(why));
        }
        let depends_on_host = OF_HOSTS.iter().any(|section| before.get(section) != after.get(section));
        let others =
            async { if depends_on_host { self.ask_others(own, view, &after).await } else { Vec::new() } };
        let (found, others) = tokio::join!(trial::findings(own, view, &after), others);
        let others = if found.refusal.is_none() { others } else { Vec::new() };
        let all: Vec<_> = [(own.node.name.to_string(), found)].into_iter().chain(others).collect();
        let refusals = by_members(&all, |found| found.refusal.as_slice());
        if !refusals.is_empty() {
            return Err(ChangeError::Refused(change::in_one_line(&refusals)));
        }
        remarks.add_ignored(by_members(&all, |found| &found.ignored), rule)?;
        let missing = by_members(&all, |found| &found.missing);
        if rule == IfIgnored::Refuse && !missing.is_empty() {
            return Err(ChangeError::NotYet(change::in_one_line(&missing)));
        }
        remarks.ignored.extend(missing);
        let [old, new] = [before, &after].map(|document| with_document(own, document));
        let mut parameters = BTreeSet::new();
        for role in [SettingsRole::Primary, SettingsRole::Replica] {
            let (old, new) = (old.parameters(role), new.parameters(role));
            parameters
                .extend(old.keys().chain(new.keys()).filter(|it| old.get(*it) != new.get(*it)).cloned());
        }
        remarks.warnings.extend(promotion::ask_source(own, view, &mut after).await.map(str::to_owned));
        Ok(Checked { document: after, remarks, parameters })
    }

    /// A member that is down, or runs Patroni, finds nothing.
    async fn ask_others(
        &self,
        own: &Settings,
        view: &ClusterView,
        after: &Value,
    ) -> Vec<(String, MemberFindings)> {
        let body = &json!({"settings": after});
        let others =
            view.members.iter().filter(|(name, it)| **name != own.node.name && it.settings.is_some());
        let answers = others.map(|(name, member)| async move {
            let url = member.api_url.as_deref()?;
            let call = call_url(url, TRY_SETTINGS.route.path.trim_start_matches('/'));
            let answer = tokio::select! {
                answer = self.client.ask("POST", &call, Some(body), TRIAL_TIMEOUT) => answer.ok()?,
                () = goes_silent(&self.client, url) => return None,
            };
            Some((
                name.to_string(),
                serde_json::from_value(answer.json().filter(|_| answer.code == 200)?).ok()?,
            ))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Stores checked settings, with the `other` records.
    ///
    /// # Errors
    /// If the settings are no longer those of the view, or the store fails.
    pub async fn write(
        &self,
        view: &ClusterView,
        (by, checked): (&Author, &Checked),
        other: Vec<(RecordKey, String)>,
    ) -> Result<StoredChange, ChangeError> {
        let Checked { document, parameters, .. } = checked;
        let declares = ["roles", "databases"].iter().any(|it| settings_of(view).get(it) != document.get(it));
        let revision = log::write(&self.dcs, view, (by, document), other).await?;
        Ok(StoredChange { revision, parameters: parameters.clone(), declares })
    }

    /// Checks and stores a patch on top of the present settings.
    ///
    /// # Errors
    /// Why it was not stored.
    pub async fn merge(&self, by: &Author, change: &Value) -> Result<StoredChange, ChangeError> {
        let view = self.dcs.load().await?;
        let mut document = settings_of(&view).clone();
        patch::merge(&mut document, change);
        let checked = self.check_edit(&view, document, IfIgnored::Refuse).await?;
        self.write(&view, (by, &checked), Vec::new()).await
    }

    /// Waits for the members, at most `limit`, and says what a restart waits for.
    pub async fn verdict(
        &self,
        view: &ClusterView,
        stored: &StoredChange,
        (restart, limit): (RestartBy, Duration),
    ) -> ChangeVerdict {
        let mut verdict = stored.verdict(&self.dcs, &self.client, view, limit).await;
        let Some(own) = self.settings.as_ref().filter(|_| verdict.state == ChangeState::NeedsRestart) else {
            return verdict;
        };
        let view = self.dcs.load().await.unwrap_or_else(|_| view.clone());
        let has_window = with_document(own, settings_of(&view)).postgres.maintenance.is_some();
        let command = format!("matriarchctl restart {}", own.node.scope);
        let plan = match (self.objection(&view).await, has_window, restart) {
            (Some(why), false, RestartBy::Person) => format!("Before you run {command}, note: {why}."),
            (None, false, RestartBy::Person) => format!("Run {command}."),
            (Some(why), ..) => format!("It waits, because {why}. Correct that, or run {command}."),
            (None, true, _) => "It waits for the maintenance window.".to_owned(),
            (None, false, RestartBy::Leader) => {
                verdict.state = ChangeState::Restarting;
                "The members restart one by one.".to_owned()
            }
        };
        verdict.text = format!("{} {plan}", verdict.text);
        verdict
    }

    /// Returns what keeps the leader from beginning a rolling restart.
    async fn objection(&self, view: &ClusterView) -> Option<String> {
        if view.open_operation().is_some() || view.members.len() < 2 {
            return None;
        }
        let stopped = view.members.iter().find(|(_, it)| !it.is_running()).map(|(name, _)| name.to_string());
        if let Some(name) = MemberList::from_view(view).gone.pop().or(stopped) {
            return Some(format!("{name} is down"));
        }
        let path = CHECK_SWITCHOVER.route.path.trim_start_matches('/');
        let url = call_url(view.leader_member()?.api_url.as_deref()?, path);
        let answer = self.client.ask("GET", &url, None, OBJECTION_TIMEOUT).await.ok()?;
        serde_json::from_value::<SwitchoverCheck>(answer.json()?).ok()?.losses.pop()
    }
}

/// Returns the settings that this member would have with another document of the cluster.
fn with_document(own: &Settings, document: &Value) -> Settings {
    Settings::new(Arc::clone(&own.node), Arc::new(ClusterConfig::from_document(document).0), own.version)
}

/// Returns each sentence once. It names its members, unless all have found it.
fn by_members(all: &[(String, MemberFindings)], of: impl Fn(&MemberFindings) -> &[String]) -> Vec<String> {
    let found: Vec<(&str, BTreeSet<&String>)> =
        all.iter().map(|(name, it)| (&**name, of(it).iter().collect())).collect();
    let sentences: BTreeSet<&String> = found.iter().flat_map(|(_, own)| own).copied().collect();
    let with_names = |sentence: &String| {
        let names: Vec<&str> =
            found.iter().filter(|(_, own)| own.contains(sentence)).map(|(name, _)| *name).collect();
        if names.len() == all.len() {
            sentence.clone()
        } else {
            format!("on {}, {sentence}", names.join(" and "))
        }
    };
    sentences.into_iter().map(with_names).collect()
}
