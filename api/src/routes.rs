//! The routes of all REST calls, and the search for the call of a request. The calls are declared in
//! [`crate::get`] and [`crate::command`].

use http::Method;

use crate::call::AnyCall;
use crate::command::{self, CommandReply};
use crate::get;
pub use crate::openapi::{openapi, reference};
use crate::state::ApiState;

/// Who may make a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedCallers {
    /// All clients.
    Anyone,
    /// Clients that pass the allowlist, the client certificate and the login.
    Users,
    /// Clients that sign with the secret of the members.
    Members,
    /// The same, and clients with the shared login, because Patroni cannot sign.
    MembersAndPatroni,
}

impl AllowedCallers {
    /// True for calls between members. `allowlist_include_members` does not limit them, and those of members are not
    /// logged.
    #[must_use]
    pub fn is_for_members(self) -> bool {
        matches!(self, Self::Members | Self::MembersAndPatroni)
    }
}

/// Whether a call reads a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyRule {
    /// It reads none.
    Ignored,
    /// A JSON object, or no body.
    Optional,
    /// A JSON object that is not empty.
    Required,
}

/// The body of an answer with a status code from 400.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorBody {
    /// A sentence or an error page, as `text/html`.
    Html,
    /// A sentence, as `text/plain`.
    PlainText,
    /// The same as for a success.
    Answer,
}

/// A parameter after the `?` in the URL: its name, its JSON type and one sentence.
pub(crate) type QueryParameter = (&'static str, &'static str, &'static str);

type Precondition = fn(&ApiState) -> Result<(), CommandReply>;

/// The part of a call that does not depend on its types.
#[derive(Debug)]
pub struct Route {
    /// The HTTP method. HEAD and OPTIONS are answered like GET, without a body.
    pub method: Method,
    /// The path. It may end with a parameter, such as `/{entry}`.
    pub path: &'static str,
    /// Who may make the call.
    pub callers: AllowedCallers,
    /// True for a health check. All of them have one handler, which looks at each part of the path.
    pub is_health_check: bool,
    /// One sentence for the reference page.
    pub summary: &'static str,
    /// The possible status codes, without those of the access check.
    pub codes: &'static [u16],
    pub(crate) body: BodyRule,
    /// What a client with an invalid body should send.
    pub(crate) hint: &'static str,
    pub(crate) query: &'static [QueryParameter],
    pub(crate) errors: ErrorBody,
    pub(crate) precondition: Option<Precondition>,
}

impl Route {
    pub(crate) const fn new(
        method: Method,
        path: &'static str,
        callers: AllowedCallers,
        body: BodyRule,
        codes: &'static [u16],
        summary: &'static str,
    ) -> Self {
        Self {
            method,
            path,
            callers,
            is_health_check: false,
            summary,
            codes,
            body,
            hint: r#"send a JSON object, {"KEY": VALUE}"#,
            query: &[],
            errors: ErrorBody::Html,
            precondition: None,
        }
    }

    /// True if clients are checked (allowlist, client certificate, password).
    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.callers != AllowedCallers::Anyone
    }
}

/// Returns all calls, in the order of the reference page.
pub(crate) fn calls() -> impl Iterator<Item = &'static dyn AnyCall> + Clone {
    get::CALLS.iter().chain(command::CALLS).copied()
}

/// Returns the routes of all calls.
pub fn all() -> impl Iterator<Item = &'static Route> + Clone {
    calls().map(AnyCall::route)
}

/// Returns the route for `method` and `path`. `None` for health checks and unsupported methods.
#[must_use]
pub fn find(method: &Method, path: &str) -> Option<&'static Route> {
    find_call(method, path).map(AnyCall::route)
}

/// Finds a call like Patroni: the first segment decides (`/config/anything` is `/config`). Our own
/// paths with two segments must match completely, and are preferred.
pub(crate) fn find_call(method: &Method, path: &str) -> Option<&'static dyn AnyCall> {
    let path = path.trim_start_matches('/');
    let segment = path.split('/').next().unwrap_or_default();
    let mut by_segment = None;
    for call in calls() {
        let route = call.route();
        if route.is_health_check || route.method != *method {
            continue;
        }
        match route.path.get(1..) {
            Some(known) if known == path => return Some(call),
            Some(known) if known == segment => by_segment = Some(call),
            _ => {}
        }
    }
    by_segment
}
