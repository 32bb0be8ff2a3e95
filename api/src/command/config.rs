//! `PATCH /config` and `PUT /config`: checks that the user may change these settings.

use http::Method;
use matriarch_config::patch::merge;
use matriarch_config::{command_settings, public_settings};
use serde_json::{Map, Value};

use super::{CommandReply, RestCommand};
use crate::admission::ChangedSettings;
use crate::call::{CallContext, RestCall};
use crate::documents::SettingsDocument;
use crate::state::ApiState;

const HINT: &str = r#"send settings, such as {"ttl": 20}"#;

/// `PATCH /config`.
pub static PATCH_CONFIG: RestCall<SettingsDocument, SettingsDocument> = RestCall::command(
    Method::PATCH,
    "/config",
    &[200, 400, 409, 411, 503],
    "Merges the body into the shared configuration; null removes a key.",
    |context, SettingsDocument(change)| {
        let (before, mut change) = (shared_settings(&context.node), Value::Object(change));
        public_settings::restore(&before, &mut change);
        let mut after = before.clone();
        merge(&mut after, &change);
        permitted(context, &before, &after)?;
        Ok(RestCommand::PatchConfig(change))
    },
)
.hint(HINT);

/// `PUT /config`.
pub static PUT_CONFIG: RestCall<SettingsDocument, SettingsDocument> = RestCall::command(
    Method::PUT,
    "/config",
    &[200, 400, 411, 502],
    "Replaces the shared configuration.",
    |context, SettingsDocument(after)| {
        let (before, mut after) = (shared_settings(&context.node), Value::Object(after));
        public_settings::restore(&before, &mut after);
        permitted(context, &before, &after)?;
        Ok(RestCommand::PutConfig(after))
    },
)
.hint(HINT);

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
