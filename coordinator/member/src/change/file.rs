//! Applies a settings file, and says what has become of one (docs/src/design.md#settings).

use std::collections::BTreeSet;
use std::time::Duration;

use matriarch_api::change::check::settings_of;
use matriarch_api::change::log::Author;
use matriarch_api::change::verdict::{ChangeState, ChangeVerdict, StoredChange};
use matriarch_api::change::{ChangeError, IfIgnored};
use matriarch_api::wall_clock;
use matriarch_config::{SettingsFile, patch};
use matriarch_dcs::{ClusterView, Dcs, RecordKey};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Changer, RestartBy};

/// How long one question about a file waits for the members. Its author asks again.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(5);

/// The record `matriarch/settings_file`: the file that was applied last.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedFile {
    settings: Value,
    /// What the cluster had in the place of these settings, before a file set them.
    replaced: Value,
    /// When that file was written, in seconds since 1970.
    written_at: i64,
    /// The member whose file it was.
    member: String,
    /// When it was applied, in milliseconds since 1970.
    pub applied_at: u64,
    /// The parameters that it has changed, and those of earlier files that still wait for a restart.
    pub parameters: BTreeSet<String>,
}

impl AppliedFile {
    /// Reads the record.
    ///
    /// # Errors
    /// If the store does not answer, or the record is damaged. Without it, a setting that leaves the file would stay.
    pub async fn read(dcs: &Dcs) -> Result<Self, ChangeError> {
        let Some(text) = dcs.read_record(&RecordKey::SettingsFile).await? else { return Ok(Self::default()) };
        serde_json::from_str(&text).map_err(|_| {
            let why =
                "the record of the last settings file cannot be read: run matriarchctl settings-file forget";
            ChangeError::Refused(why.to_owned())
        })
    }
}

/// Returns the parameters that wait for a restart on any member.
pub fn pending(view: &ClusterView) -> BTreeSet<String> {
    view.members.values().flat_map(|member| member.restart.parameters.keys().cloned()).collect()
}

impl Changer {
    /// Writes all of the file into the settings of the cluster, or nothing. `written_at` is in seconds since 1970.
    ///
    /// # Errors
    /// Why nothing was written.
    pub async fn apply_file(
        &self,
        file: &SettingsFile,
        written_at: i64,
        member: &str,
    ) -> Result<(), ChangeError> {
        let (view, last) = (self.dcs.load().await?, AppliedFile::read(&self.dcs).await?);
        let (is_new, path) = (last.settings != file.settings, file.path.display());
        // The file of a new leader may not have been updated yet, and must not undo a change.
        if is_new && written_at < last.written_at && last.member != member {
            return Err(ChangeError::NotYet(format!("{path} is older than the file of the previous leader")));
        }
        let (document, replaced) = file.apply(&last.settings, &last.replaced, present(&view)?);
        if !is_new && patch::same(&document, settings_of(&view)) {
            return Ok(());
        }
        let checked = self.check(&view, document, IfIgnored::Refuse).await?;
        let applied = AppliedFile {
            settings: file.settings.clone(),
            replaced,
            written_at: if is_new { written_at.max(last.written_at) } else { last.written_at },
            member: if is_new { member.to_owned() } else { last.member },
            applied_at: wall_clock::now().as_millisecond().cast_unsigned(),
            parameters: last
                .parameters
                .intersection(&pending(&view))
                .chain(&checked.parameters)
                .cloned()
                .collect(),
        };
        let by = Author { user: format!("the leader {member}"), command: format!("settings file {path}") };
        let record = (RecordKey::SettingsFile, serde_json::json!(applied).to_string());
        self.write(&view, (&by, &checked), vec![record]).await?;
        tracing::info!("applied the settings of {path}");
        Ok(())
    }

    /// Says what has become, or would become, of a file. `memory` is that of the containers that come with it, in
    /// bytes.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn judge_file(
        &self,
        file: &SettingsFile,
        memory: Option<u64>,
    ) -> Result<ChangeVerdict, ChangeError> {
        match self.try_file(file, memory).await {
            Err(ChangeError::NotYet(why)) => Ok(ChangeVerdict::new(ChangeState::Pending, why)),
            Err(why @ (ChangeError::Refused(_) | ChangeError::Protected(_))) => {
                Ok(ChangeVerdict::new(ChangeState::Refused, why.to_string()))
            }
            other => other,
        }
    }

    async fn try_file(&self, file: &SettingsFile, memory: Option<u64>) -> Result<ChangeVerdict, ChangeError> {
        let (mut view, last) = (self.dcs.load().await?, AppliedFile::read(&self.dcs).await?);
        let (document, _) = file.apply(&last.settings, &last.replaced, present(&view)?);
        if let Some(bytes) = memory {
            resize(&mut view, bytes, &document)?;
        }
        if last.settings == file.settings && patch::same(&document, settings_of(&view)) {
            let revision = view.config.as_ref().map(|config| config.revision).unwrap_or_default();
            let stored = StoredChange { revision, parameters: last.parameters, declares: true };
            return Ok(self.verdict(&view, &stored, (RestartBy::Leader, VERDICT_TIMEOUT)).await);
        }
        if view.modes().pause {
            return Err(ChangeError::Refused(
                "the cluster is paused: run matriarchctl resume first".to_owned(),
            ));
        }
        let warnings = self.check(&view, document, IfIgnored::Refuse).await?.remarks.warnings;
        let text = match (&view.leader, view.open_operation()) {
            (None, _) => "The settings are valid, and wait for a leader.".to_owned(),
            (_, Some(open)) => format!("The settings are valid, and wait for the open operation: {open}"),
            (Some(leader), None) => {
                format!("The settings are valid. {} applies them when its file has them.", leader.name)
            }
        };
        Ok(ChangeVerdict { state: ChangeState::Pending, text, warnings })
    }
}

fn present(view: &ClusterView) -> Result<&Value, ChangeError> {
    match &view.config {
        None => Err(ChangeError::NotYet("the cluster has no settings yet".to_owned())),
        Some(config) if config.value.is_object() => Ok(&config.value),
        Some(_) => Err(ChangeError::Refused(
            "the settings in the store cannot be read: see matriarchctl list".to_owned(),
        )),
    }
}

/// Gives each member of the view this much memory, unless that is less than it has and too little.
fn resize(view: &mut ClusterView, bytes: u64, document: &Value) -> Result<(), ChangeError> {
    // During an operation, the new containers would start with the present settings.
    let present = view.open_operation().is_some().then(|| settings_of(view).clone());
    for memory in view.members.values_mut().filter_map(|member| member.memory.as_mut()) {
        let resized = memory.resized(bytes);
        let objection = present.iter().chain([document]).find_map(|it| resized.objection("each new pod", it));
        if let Some(why) = objection.filter(|_| bytes < memory.bytes) {
            return Err(ChangeError::Refused(format!("{why}, or raise resources.limits.memory")));
        }
        *memory = resized;
    }
    Ok(())
}
