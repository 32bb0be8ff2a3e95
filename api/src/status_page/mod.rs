//! Creates the status page: one HTML page without other files, which a browser gets at `/`. The
//! page reads the same documents as other clients.

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd, html};
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY, VARY};
use http::header::{X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS};

use crate::response::{self, HttpResponse};
use crate::routes;

/// The style sheet of the page.
pub const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// The page, and the policy that allows only its own style and script.
static PAGE: LazyLock<(String, String)> = LazyLock::new(|| {
    let page = include_str!("page.html").replace("{{style}}", STYLE).replace("{{script}}", SCRIPT);
    let policy = format!(
        "default-src 'none'; script-src '{}'; style-src '{}'; img-src data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        digest(SCRIPT),
        digest(STYLE)
    );
    (page, policy)
});

/// The page Troubleshooting of the manual, with an anchor for each heading. Its samples of output would look like the
/// state of this cluster, and its links lead to pages that the member does not have. So both are left out.
static TROUBLESHOOTING: LazyLock<String> = LazyLock::new(|| {
    let mut source =
        Parser::new_ext(include_str!("../../../docs/src/operate/symptoms.md"), Options::ENABLE_TABLES)
            .peekable();
    let mut events = Vec::new();
    while let Some(mut event) = source.next() {
        match (&mut event, source.peek()) {
            (Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(kind))), _) if **kind == *"output" => {
                source.find(|event| *event == Event::End(TagEnd::CodeBlock));
                continue;
            }
            (Event::Start(Tag::Link { .. }) | Event::End(TagEnd::Link), _) => continue,
            (Event::Start(Tag::Heading { id, .. }), Some(Event::Text(title))) => {
                *id = Some(title.replace(|c: char| !c.is_ascii_alphabetic(), "").into());
            }
            _ => {}
        }
        events.push(event);
    }
    let mut page = format!(
        "<!DOCTYPE html><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>Troubleshooting</title><style>{STYLE} h2 {{ margin-top: 2rem; }}</style>"
    );
    html::push_html(&mut page, events.into_iter());
    page
});

/// Returns the page to which advice links. The member serves it, because a database network may reach no other site.
pub(crate) fn troubleshooting() -> HttpResponse {
    response::page(TROUBLESHOOTING.as_str())
}

fn digest(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    format!("sha256-{}", STANDARD.encode(digest))
}

/// Returns true if a browser opens `/`. Load balancers do not ask for HTML, so for them `/` stays a
/// health check, as in Patroni.
pub(crate) fn is_wanted(path: &str, headers: &HeaderMap) -> bool {
    path == "/" && is_browser(headers)
}

fn is_browser(headers: &HeaderMap) -> bool {
    headers
        .get(ACCEPT)
        .and_then(|accept| accept.to_str().ok())
        .is_some_and(|accept| accept.contains("text/html"))
}

/// Returns a sentence for a browser that opens a folder such as `/postgres/`. Then a proxy has not
/// removed its own part of the path. The status code is that of the failed health check.
pub(crate) fn wrong_path(path: &str, headers: &HeaderMap) -> Option<HttpResponse> {
    let is_known = || routes::all().any(|route| route.path == path.trim_end_matches('/'));
    let text = "The status page is at /, but this request has another path. If a proxy is in front, \
                it must remove its own part of the path before it sends a request to this member.";
    (path.ends_with('/') && is_browser(headers) && !is_known()).then(|| response::text(503, text))
}

/// Returns the page. It may not be shown in a frame of another site.
pub(crate) fn page() -> HttpResponse {
    let (page, policy) = &*PAGE;
    let mut answer = response::page(page.as_str());
    let policy = HeaderValue::from_str(policy).unwrap_or(HeaderValue::from_static("default-src 'none'"));
    let headers: [(HeaderName, HeaderValue); 5] = [
        (CONTENT_SECURITY_POLICY, policy),
        (X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
        (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        (VARY, HeaderValue::from_static("Accept")),
    ];
    answer.headers_mut().extend(headers);
    answer
}
