//! Reads the JSON bodies of requests, with limits for size and time. As in Patroni, the content
//! type is ignored.

use std::time::Duration;

use axum::body::{Body, Bytes};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use serde_json::{Map, Value};

use crate::command::CommandReply;
use crate::routes::{BodyRule, Route};

/// Maximum size of a body, in bytes.
const LIMIT: usize = 1024 * 1024;
/// Timeout for receiving a body.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Receives a body within the limits.
pub(crate) async fn bytes(body: Body) -> Result<Bytes, CommandReply> {
    let read = tokio::time::timeout(TIMEOUT, axum::body::to_bytes(body, LIMIT)).await;
    read.map_err(|_| CommandReply::text(408, ""))?.map_err(|_| CommandReply::text(400, ""))
}

/// Reads a JSON object with Patroni's status codes: 411 if the length is missing, 400 if the body
/// is invalid or empty. Unlike Patroni, the answer explains what to send. The object is empty if
/// the call reads no body.
pub(crate) async fn read(
    route: &Route,
    headers: &HeaderMap,
    body: Body,
) -> Result<Map<String, Value>, CommandReply> {
    let optional = match route.body {
        BodyRule::Ignored => return Ok(Map::new()),
        rule => rule == BodyRule::Optional,
    };
    let refuse = |code: u16| Err(CommandReply::text(code, ""));
    let length = match headers.get(CONTENT_LENGTH) {
        // A body in chunks has no length, but it must not count as empty.
        None if optional && !headers.contains_key(TRANSFER_ENCODING) => return Ok(Map::new()),
        None => return refuse(411),
        Some(length) => length.to_str().ok().and_then(|length| length.trim().parse::<usize>().ok()),
    };
    match length {
        None => return refuse(400),
        Some(0) if optional => return Ok(Map::new()),
        Some(length) if length > LIMIT => {
            return Err(CommandReply::text(413, "Entity is too large: the limit is 1 MB"));
        }
        Some(_) => {}
    }
    let wanted = route.hint;
    match serde_json::from_slice(&bytes(body).await?) {
        Ok(Value::Object(object)) if optional || !object.is_empty() => Ok(object),
        Ok(Value::Object(_)) => Err(CommandReply::text(400, format!("the body is empty: {wanted}"))),
        Ok(_) => Err(CommandReply::text(400, format!("the body is not a JSON object: {wanted}"))),
        Err(error) => Err(CommandReply::text(400, format!("the body is not JSON ({error}): {wanted}"))),
    }
}
