//! Creates the HTTP responses: JSON, plain text, and error pages like those of Patroni's web
//! server. Adds the configured headers.

use axum::body::{Body, Bytes};
use axum::response::IntoResponse;
use http::header::{
    CONNECTION, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, SERVER, WWW_AUTHENTICATE,
};
use http::{Response, StatusCode};
use hyper::ext::ReasonPhrase;

use crate::access::AccessDenied;
use crate::command::{self, CommandReply};
use crate::json_format::spaced;

/// A complete response in memory.
pub(crate) type HttpResponse = axum::response::Response;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const PLAIN: HeaderValue = HeaderValue::from_static("text/plain");
const HTML: HeaderValue = HeaderValue::from_static("text/html");
const PAGE: HeaderValue = HeaderValue::from_static("text/html;charset=utf-8");

/// The headers of all responses.
#[derive(Debug, Clone)]
pub(crate) struct ResponseHeaders {
    /// `Server`.
    pub(crate) server: HeaderValue,
    /// `http_extra_headers`, and with TLS also `https_extra_headers`.
    pub(crate) extra: Vec<(HeaderName, HeaderValue)>,
}

impl ResponseHeaders {
    /// Adds the headers to a response.
    pub(crate) fn add_to(&self, answer: &mut HttpResponse) {
        let headers = answer.headers_mut();
        headers.insert(SERVER, self.server.clone());
        for (name, value) in &self.extra {
            headers.insert(name.clone(), value.clone());
        }
    }
}

fn answer(code: u16, kind: HeaderValue, body: impl Into<Bytes>) -> HttpResponse {
    let mut answer = Response::new(Body::from(body.into()));
    *answer.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    answer.headers_mut().insert(CONTENT_TYPE, kind);
    answer
}

/// A status code with headers but no body: for HEAD, OPTIONS and some health checks.
pub(crate) fn bare(code: u16) -> HttpResponse {
    answer(code, JSON, Bytes::new())
}

pub(crate) fn json(code: u16, body: impl Into<Bytes>) -> HttpResponse {
    answer(code, JSON, body)
}

pub(crate) fn text(code: u16, text: &'static str) -> HttpResponse {
    answer(code, PLAIN, text)
}

pub(crate) fn page(page: &'static str) -> HttpResponse {
    answer(200, PAGE, page)
}

pub(crate) fn metrics(body: String) -> HttpResponse {
    answer(200, PLAIN, body)
}

/// An error page. It closes the connection, because the request's body may not have been read.
pub(crate) fn error(code: u16, message: Option<&str>) -> HttpResponse {
    let status = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let phrase = message.unwrap_or(phrase(status)).to_owned();
    let escaped = phrase.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let explanation = explanation(code);
    let body = format!(
        "<!DOCTYPE HTML>\n<html lang=\"en\">\n    <head>\n        <meta charset=\"utf-8\">\n        \
         <title>Error response</title>\n    </head>\n    <body>\n        <h1>Error response</h1>\n        \
         <p>Error code: {code}</p>\n        <p>Message: {escaped}.</p>\n        \
         <p>Error code explanation: {code} - {explanation}.</p>\n    </body>\n</html>\n"
    );
    let mut answer = answer(code, PAGE, body);
    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    if let Ok(phrase) = ReasonPhrase::try_from(Bytes::from(phrase)) {
        answer.extensions_mut().insert(phrase);
    }
    answer
}

/// Converts a node's reply. An error without a text becomes an error page.
impl IntoResponse for CommandReply {
    fn into_response(self) -> HttpResponse {
        let mut answer = match self.body {
            command::ReplyBody::Text(text) if text.is_empty() && self.code >= 400 => {
                return error(self.code, None);
            }
            command::ReplyBody::Text(text) => answer(self.code, HTML, text),
            command::ReplyBody::Json(value) => json(self.code, spaced(&value)),
        };
        if let Some(lsn) = self.lsn {
            answer.headers_mut().insert(HeaderName::from_static("lsn"), HeaderValue::from(lsn.0));
        }
        if let Some(promise) = self.promise.and_then(|header| HeaderValue::try_from(header).ok()) {
            answer.headers_mut().insert(HeaderName::from_static(crate::PROMISE), promise);
        }
        for (name, text) in self.headers {
            let text = text.replace(|letter: char| !letter.is_ascii_graphic(), " ");
            answer
                .headers_mut()
                .extend(HeaderValue::try_from(text).map(|text| (HeaderName::from_static(name), text)));
        }
        answer
    }
}

/// Returns status 403, 429, or 401 with Patroni's realm.
impl IntoResponse for AccessDenied {
    fn into_response(self) -> HttpResponse {
        match self {
            Self::Address
            | Self::Certificate
            | Self::UnknownCertificate
            | Self::NoLogin
            | Self::OtherSite
            | Self::OnlyMembers
            | Self::ClearText
            | Self::MayOnlyLook => answer(403, HTML, self.to_string()),
            Self::Busy => answer(429, HTML, self.to_string()),
            Self::Guessing => {
                let mut answer = answer(429, HTML, self.to_string());
                answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("60"));
                answer
            }
            Self::NoPassword | Self::WrongPassword => {
                let mut answer = answer(401, HTML, self.to_string());
                let realm = HeaderValue::from_static("Basic realm=\"Patroni\"");
                answer.headers_mut().insert(WWW_AUTHENTICATE, realm);
                answer
            }
        }
    }
}

fn phrase(status: StatusCode) -> &'static str {
    match status.as_u16() {
        413 => "Request Entity Too Large",
        408 => "Request Timeout",
        _ => status.canonical_reason().unwrap_or("Error"),
    }
}

fn explanation(code: u16) -> &'static str {
    match code {
        400 => "Bad request syntax or unsupported method",
        408 => "Request timed out; try again later",
        409 => "Request conflict",
        411 => "Client must specify Content-Length",
        413 => "Entity is too large",
        501 => "Server does not support this operation",
        502 => "Invalid responses from another server/proxy",
        503 => "The server cannot process the request due to a high load",
        _ => "Server got itself in trouble",
    }
}
