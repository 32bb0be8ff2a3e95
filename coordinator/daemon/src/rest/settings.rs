//! Executes the REST commands that change the settings of the cluster, or ask about a change.

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::change::check::settings_of;
use matriarch_api::change::log::{Author, ChangeLog};
use matriarch_api::change::promotion::record_promotion;
use matriarch_api::change::verdict::{ChangeVerdict, StoredChange};
use matriarch_api::change::{ChangeError, IfIgnored, MERGE_TRIES};
use matriarch_api::command::CommandReply;
use matriarch_api::command::config::{CHANGE_CONFIG, Edit, JUDGE_FILE, LIST_CHANGES, TRY_SETTINGS};
use matriarch_config::{SettingsFile, change, patch};
use matriarch_dcs::{ClusterView, WatchedView};
use matriarch_member::change::{Changer, RestartBy, trial};
use serde_json::{Value, json};

use super::{CommandRunner, unreachable_store};

/// How long `matriarchctl` waits for a member that runs, and how long the tools for Patroni do.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(30);
const SHORT_VERDICT_TIMEOUT: Duration = Duration::from_secs(3);

/// A change that is in the store.
struct Outcome {
    document: Value,
    verdict: ChangeVerdict,
    ignored: Vec<String>,
}

impl CommandRunner {
    fn changer(&self) -> Changer {
        let settings = self.local.as_ref().map(|local| Arc::clone(&local.snapshot.borrow().settings));
        Changer { dcs: self.dcs.clone(), client: self.client.clone(), settings }
    }

    /// `PATCH /config`, `PUT /config` and `POST /config/change`. The first two answer as Patroni does.
    pub(super) async fn change_settings(&self, view: ClusterView, by: &Author, edit: &Edit) -> CommandReply {
        if matches!(edit, Edit::Patch(_)) && !settings_of(&view).is_object() {
            return CommandReply::text(503, "");
        }
        let mut done = self.change(&view, by, edit).await;
        // These calls have no revision, so another change is no reason to refuse them.
        for _ in 1..MERGE_TRIES {
            let (Edit::Put(_) | Edit::Patch(_), Err(ChangeError::Conflict)) = (edit, &done) else { break };
            let Ok(view) = self.dcs.load().await else { break };
            done = self.change(&view, by, edit).await;
        }
        match (done, edit) {
            (Ok(outcome), Edit::Exact(..)) => CHANGE_CONFIG.reply(200, &outcome.verdict),
            (Ok(Outcome { document, verdict, ignored }), _) => {
                let state = json!(verdict.state).as_str().unwrap_or_default().to_owned();
                let mut headers = vec![("matriarch-verdict", state), ("matriarch-message", verdict.text)];
                headers.extend(
                    (!ignored.is_empty()).then(|| ("matriarch-ignored", change::in_one_line(&ignored))),
                );
                CommandReply { headers, ..CommandReply::json(200, document) }
            }
            (Err(ChangeError::Conflict), Edit::Patch(_)) => CommandReply::text(409, ""),
            (Err(ChangeError::Store(error)), Edit::Put(_)) => {
                CommandReply::text(502, format!("the configuration was not written: {error}"))
            }
            (Err(ChangeError::Store(error)), _) => unreachable_store(&error),
            (Err(error @ ChangeError::Conflict), _) => CommandReply::text(409, error.to_string()),
            (Err(error @ ChangeError::Protected(_)), _) => CommandReply::text(403, error.to_string()),
            (Err(error), _) => CommandReply::text(400, error.to_string()),
        }
    }

    async fn change(&self, view: &ClusterView, by: &Author, edit: &Edit) -> Result<Outcome, ChangeError> {
        let (changer, before) = (self.changer(), settings_of(view));
        let revision = view.config.as_ref().map(|config| config.revision).unwrap_or_default();
        let (mut document, rule, limit) = match edit {
            Edit::Patch(_) => (before.clone(), IfIgnored::Report, SHORT_VERDICT_TIMEOUT),
            Edit::Put(after) => (after.clone(), IfIgnored::Report, SHORT_VERDICT_TIMEOUT),
            Edit::Exact(after, _) => (after.clone(), IfIgnored::Refuse, VERDICT_TIMEOUT),
        };
        if let Edit::Patch(change) = edit {
            patch::merge(&mut document, change);
        }
        if let Some(why) = change::too_large(before, &document) {
            return Err(ChangeError::Refused(why));
        }
        let mut recorded = document.clone();
        record_promotion(view, &mut recorded);
        // The member that a client has asked first may have written it, and died before its answer.
        if patch::same(before, &recorded) || patch::same(before, &document) {
            let parameters = matriarch_member::change::file::pending(view);
            let stored = StoredChange { revision, parameters, declares: false };
            let verdict = changer.verdict(view, &stored, (RestartBy::Person, limit)).await;
            return Ok(Outcome { document: before.clone(), verdict, ignored: Vec::new() });
        }
        if matches!(edit, Edit::Exact(_, seen) if *seen != revision) {
            return Err(ChangeError::Conflict);
        }
        let checked = changer.check_edit(view, document, rule).await?;
        let stored = changer.write(view, (by, &checked), Vec::new()).await?;
        let verdict = changer.verdict(view, &stored, (RestartBy::Person, limit)).await;
        // The next `GET` must return it.
        let shows =
            |seen: &WatchedView| seen.view.as_ref().is_some_and(|view| view.revision >= stored.revision);
        let _ = tokio::time::timeout(Duration::from_secs(1), self.seen.clone().wait_for(shows)).await;
        let verdict = ChangeVerdict { warnings: checked.remarks.warnings, ..verdict };
        Ok(Outcome { document: checked.document, verdict, ignored: checked.remarks.ignored })
    }

    /// `POST /matriarch/settings`.
    pub(super) async fn try_settings(&self, view: &ClusterView, after: &Value) -> CommandReply {
        let Some(own) = self.changer().settings else { return CommandReply::text(503, "") };
        TRY_SETTINGS.reply(200, &trial::findings(&own, view, after).await)
    }

    /// `POST /config/file`.
    pub(super) async fn judge_file(&self, settings: &Value) -> CommandReply {
        let file = match SettingsFile::parse(&settings.to_string(), "settings".as_ref()) {
            Ok(file) => file,
            Err(problem) => return CommandReply::text(400, format!("{problem:#}")),
        };
        match self.changer().judge_file(&file, None).await {
            Ok(verdict) => JUDGE_FILE.reply(200, &verdict),
            Err(error) => CommandReply::text(503, error.to_string()),
        }
    }

    /// `GET /changes`.
    pub(super) async fn list_changes(&self) -> CommandReply {
        match ChangeLog::read(&self.dcs).await {
            Ok(log) => LIST_CHANGES.reply(200, &log.changes()),
            Err(error) => CommandReply::text(503, error.to_string()),
        }
    }
}
