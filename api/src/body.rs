//! Reads the JSON bodies of requests, with limits for size and time. As in Patroni, the content
//! type is ignored.

use std::time::Duration;

use axum::extract::{FromRequest, Request};
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use serde_json::{Map, Value};

use crate::command::CommandReply;

/// Maximum size of a body, in bytes.
const LIMIT: usize = 1024 * 1024;
/// Timeout for receiving a body.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A JSON object that is not empty.
pub(crate) struct RequiredBody(pub(crate) Map<String, Value>);

/// A JSON object; empty if the request has no body.
pub(crate) struct OptionalBody(pub(crate) Map<String, Value>);

impl<S: Sync> FromRequest<S> for RequiredBody {
    type Rejection = CommandReply;

    async fn from_request(request: Request, _: &S) -> Result<Self, CommandReply> {
        object(request, false).await.map(Self)
    }
}

impl<S: Sync> FromRequest<S> for OptionalBody {
    type Rejection = CommandReply;

    async fn from_request(request: Request, _: &S) -> Result<Self, CommandReply> {
        object(request, true).await.map(Self)
    }
}

/// Reads a JSON object with Patroni's status codes: 411 if the length is missing, 400 if the body
/// is invalid or empty. Unlike Patroni, the answer explains what to send.
async fn object(request: Request, optional: bool) -> Result<Map<String, Value>, CommandReply> {
    let refuse = |code: u16| Err(CommandReply::text(code, ""));
    let length = match request.headers().get(CONTENT_LENGTH) {
        // A body in chunks has no length, but it must not count as empty.
        None if optional && !request.headers().contains_key(TRANSFER_ENCODING) => return Ok(Map::new()),
        None => return refuse(411),
        Some(length) => length.to_str().ok().and_then(|length| length.trim().parse::<usize>().ok()),
    };
    match length {
        None => return refuse(400),
        Some(0) if optional => return Ok(Map::new()),
        Some(length) if length > LIMIT => return refuse(413),
        Some(_) => {}
    }
    let wanted = wanted(request.uri().path());
    let reading = axum::body::to_bytes(request.into_body(), LIMIT);
    let bytes = match tokio::time::timeout(TIMEOUT, reading).await {
        Err(_) => return refuse(408),
        Ok(Err(_)) => return refuse(400),
        Ok(Ok(bytes)) => bytes,
    };
    match serde_json::from_slice(&bytes) {
        Ok(Value::Object(object)) if optional || !object.is_empty() => Ok(object),
        Ok(Value::Object(_)) => Err(CommandReply::text(400, format!("the body is empty: {wanted}"))),
        Ok(_) => Err(CommandReply::text(400, format!("the body is no JSON object: {wanted}"))),
        Err(error) => Err(CommandReply::text(400, format!("the body is no JSON ({error}): {wanted}"))),
    }
}

/// Describes the body that an endpoint needs.
fn wanted(path: &str) -> &'static str {
    match path {
        "/switchover" => {
            r#"send the current leader, {"leader": "NAME"}, and optionally "candidate" and "scheduled_at""#
        }
        "/failover" => r#"send who shall lead, {"candidate": "NAME"}"#,
        "/config" => r#"send settings, such as {"ttl": 20}"#,
        _ => r#"send a JSON object, {"KEY": VALUE}"#,
    }
}
