//! The calls that change the settings, or ask about a change. Each checks that the user may make it.

use http::Method;
use matriarch_config::change::keep_database_members;
use matriarch_config::patch::merge;
use matriarch_config::{command_settings, public_settings};
use matriarch_dcs::Revision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{CommandReply, RestCommand};
use crate::admission::ChangedSettings;
use crate::call::{CallContext, NoBody, RestCall};
use crate::change::log::Change;
use crate::change::verdict::ChangeVerdict;
use crate::documents::SettingsDocument;
use crate::routes::AllowedCallers;
use crate::state::ApiState;

const HINT: &str = r#"send settings, such as {"ttl": 20}"#;

/// `PATCH /config`.
pub static PATCH_CONFIG: RestCall<SettingsDocument, SettingsDocument> = RestCall::command(
    Method::PATCH,
    "/config",
    &[200, 400, 409, 411, 503],
    "Merges the body into the shared configuration; null removes a key. The headers matriarch-verdict, \
     matriarch-message and matriarch-ignored say what has become of it.",
    |context, SettingsDocument(change)| {
        let (before, mut change) = (shared_settings(&context.node), Value::Object(change));
        public_settings::restore(&before, &mut change);
        let mut after = before.clone();
        merge(&mut after, &change);
        permitted(context, &before, &after)?;
        Ok(RestCommand::ChangeSettings { by: context.author("PATCH /config"), edit: Edit::Patch(change) })
    },
)
.hint(HINT);

/// `PUT /config`.
pub static PUT_CONFIG: RestCall<SettingsDocument, SettingsDocument> = RestCall::command(
    Method::PUT,
    "/config",
    &[200, 400, 411, 502],
    "Replaces the shared configuration. The headers are those of PATCH.",
    |context, SettingsDocument(after)| {
        let (before, mut after) = (shared_settings(&context.node), Value::Object(after));
        public_settings::restore(&before, &mut after);
        keep_database_members(&before, &mut after);
        permitted(context, &before, &after)?;
        Ok(RestCommand::ChangeSettings { by: context.author("PUT /config"), edit: Edit::Put(after) })
    },
)
.hint(HINT);

/// `POST /config/change`.
pub static CHANGE_CONFIG: RestCall<NewSettings, ChangeVerdict> = RestCall::command(
    Method::POST,
    "/config/change",
    &[200, 400, 403, 409, 411, 503],
    "Replaces the shared configuration, and answers with the verdict. Refuses what would have no effect.",
    |context, NewSettings { settings, revision, command }| {
        let after = Value::Object(settings);
        permitted(context, &shared_settings(&context.node), &after)?;
        let by = context.author(command.as_deref().unwrap_or("POST /config/change"));
        Ok(RestCommand::ChangeSettings { by, edit: Edit::Exact(after, Revision(revision)) })
    },
)
.hint(r#"send {"settings": {"ttl": 20}, "revision": 7}"#);

/// `POST /config/file`.
pub static JUDGE_FILE: RestCall<FileSettings, ChangeVerdict> = RestCall::command(
    Method::POST,
    "/config/file",
    &[200, 400, 411, 503],
    "Says what has become, or would become, of a settings file with this content. Changes nothing.",
    |context, FileSettings { settings }| {
        // The check starts a server with them.
        context.require_approver("the check of a settings file")?;
        Ok(RestCommand::JudgeFile(Value::Object(settings)))
    },
)
.hint(r#"send {"settings": {"ttl": 20}}"#);

/// `POST /matriarch/settings`.
pub static TRY_SETTINGS: RestCall<FileSettings, MemberFindings> = RestCall::command(
    Method::POST,
    "/matriarch/settings",
    &[200, 400, 411, 503],
    "A member asks whether this one could use new settings of the cluster. Changes nothing.",
    |_, FileSettings { settings }| Ok(RestCommand::TrySettings(Value::Object(settings))),
)
.callers(AllowedCallers::Members)
.hint("only a member can make this call");

/// `GET /changes`.
pub static LIST_CHANGES: RestCall<NoBody, Vec<Change>> = RestCall::command(
    Method::GET,
    "/changes",
    &[200, 503],
    "The last changes of the cluster: time, user, command, and the difference of the settings.",
    |_, _| Ok(RestCommand::ListChanges),
);

/// How a request gives the new settings.
#[derive(Debug, Clone, PartialEq)]
pub enum Edit {
    /// Objects are merged, and null deletes a setting.
    Patch(Value),
    /// The whole document, whatever the store has.
    Put(Value),
    /// The whole document, if the settings still have this revision.
    Exact(Value, Revision),
}

/// New settings of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewSettings {
    /// All of them.
    pub settings: Map<String, Value>,
    /// The mod revision of the key config that they were made from.
    pub revision: i64,
    /// The command, for the list of changes.
    #[serde(default)]
    pub command: Option<String>,
}

/// Settings that are only checked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FileSettings {
    /// The settings.
    pub settings: Map<String, Value>,
}

/// What one member finds in new settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberFindings {
    /// Why its server would not start, or would lock matriarch out.
    pub refusal: Option<String>,
    /// What it would not use.
    pub ignored: Vec<String>,
    /// The files that it lacks.
    pub missing: Vec<String>,
}

/// The cluster's settings, as last read from the store.
fn shared_settings(node: &ApiState) -> Value {
    let config = node.view().and_then(|view| view.config.clone());
    config.map(|config| config.value).filter(Value::is_object).unwrap_or_else(|| Value::Object(Map::new()))
}

/// Checks if the user may change these settings, and notes them for the log. Many settings can
/// run commands as the server's OS user, so the role `operate` may change only those of a list.
fn permitted(context: &CallContext, before: &Value, after: &Value) -> Result<(), CommandReply> {
    if let Some(ChangedSettings(changed)) = context.head.extensions.get() {
        // Each call has its own value, so it is still empty.
        let _ = changed.set(command_settings::differences(before, after).join(", "));
    }
    let privileged = command_settings::privileged_change(before, after);
    privileged
        .map_or(Ok(()), |path| context.require_approver(&format!("a change of {}", path.escape_debug())))
}
