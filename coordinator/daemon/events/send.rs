//! Sends one event to the operator's command or webhook.

use std::time::Duration;

use api::client::{ClientSettings, RestClient};
use config::Hooks;

use crate::events::queue::{ClusterEvent, EventReceiver};
use crate::os::operator_command;

/// How long the command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the webhook may take to answer.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends an event. It has arrived if the command returns 0, or the webhook answers with a code from
/// 200 to 299.
///
/// # Errors
/// Returns the cause as text. The receiver may have the event all the same.
pub(super) async fn send(
    hooks: &Hooks,
    destination: EventReceiver,
    event: &ClusterEvent,
) -> Result<(), String> {
    let body = serde_json::to_value(event).map_err(|error| error.to_string())?;
    match (destination, &hooks.event_command, &hooks.event_webhook) {
        (EventReceiver::Command, Some(line), _) => {
            let program = operator_command::program("matriarch.event_command", line);
            let program = program.map_err(|error| format!("{error:#}"))?.input(format!("{body}\n"));
            let program = program.env("EVENT", &event.event).env("EVENT_CLUSTER", &event.cluster);
            let program = program.env("EVENT_TEXT", &event.text);
            program.succeed(COMMAND_TIMEOUT).await.map(drop).map_err(|error| error.to_string())
        }
        (EventReceiver::Webhook, _, Some(url)) => {
            // This client has no login: the address does not belong to a member.
            let client = RestClient::new(&ClientSettings::default()).map_err(|error| error.to_string())?;
            // An error has the URL, which may contain a secret.
            let hide_url = |text: String| text.replace(url.as_str(), "matriarch.event_webhook");
            let answer = client.ask("POST", url, Some(&body), WEBHOOK_TIMEOUT).await;
            let answer = answer.map_err(|error| hide_url(error.to_string()))?;
            match answer.code {
                200..=299 => Ok(()),
                code => Err(format!("matriarch.event_webhook answered {code}")),
            }
        }
        _ => Ok(()),
    }
}
