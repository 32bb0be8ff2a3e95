//! Changes one setting of the dynamic configuration through the leader, or through another member
//! if the leader does not answer.

use std::time::Duration;

use anyhow::bail;
use http::Method;
use serde_json::{Value, json};

use crate::cluster::members::leader_first;
use crate::cluster::{ClusterAccess, ClusterSnapshot, select};
use crate::output::prompt::note;

/// Timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets `key`, or removes it if `value` is null. `what` describes the change in error messages.
///
/// # Errors
/// If nothing was changed.
pub async fn send(
    access: &ClusterAccess,
    seen: &ClusterSnapshot,
    key: &str,
    value: &Value,
    what: &str,
) -> anyhow::Result<()> {
    let body = json!({ key: value });
    for member in leader_first(seen) {
        let url = select::api_url(member)?;
        match access.rest().ask(url, Method::PATCH, "config", Some(&body), REQUEST_TIMEOUT).await {
            Err(error) => note(format!("Member {} is not accessible: {error}", member.name)),
            Ok(answer) if answer.code == 200 => return Ok(()),
            Ok(answer) => {
                let (code, text, advice) = (answer.code, answer.body.trim(), answer.advice());
                bail!("Failed: {what} status code={code}, ({text}){advice}")
            }
        }
    }
    bail!(
        "Can not find accessible cluster member: start one, or run matriarchctl edit-config -s '{key}={value}'"
    )
}
