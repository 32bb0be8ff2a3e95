//! The checks around each protected call: who makes it, and what the log says about it. The rules themselves are in
//! [`crate::access`].

use std::sync::{Arc, OnceLock, PoisonError};

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use http::header::{AUTHORIZATION, HOST};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};
use matriarch_config::{Secret, UserRight, private_text};
use matriarch_dcs::{ClusterView, Moment};

use crate::access::{AccessDenied, AllowedCaller, CallCredentials, is_member};
use crate::body;
use crate::response::HttpResponse;
use crate::routes::AllowedCallers;
use crate::signature::{self, SIGNATURE};
use crate::state::{ApiState, Caller};

/// The header of an answer that has more for a caller with a login.
pub(crate) const WITHHELD: &str = "matriarch-withheld";

/// The settings that a call changes, for the log. The handler of the call writes them before it
/// changes anything.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangedSettings(pub(crate) Arc<OnceLock<String>>);

/// The body that a caller without a login gets instead. A handler adds it to its response.
#[derive(Debug, Clone)]
pub(crate) struct PublicBody(pub(crate) String);

/// Checks a protected call before it is executed, and signs the answer to a signed one. Refused calls are logged, and
/// calls that change something, with client, address and status code.
///
/// # Errors
/// Why the call was refused.
pub(crate) async fn guard(
    State((node, callers)): State<(Arc<ApiState>, AllowedCallers)>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Result<HttpResponse, AccessDenied> {
    let (mut head, mut body) = request.into_parts();
    let (what, address) = (format!("{} {}", head.method, head.uri.path()), caller.address.to_canonical());
    let secret = signing_secret(&node, &head);
    let passed = admit(&node, callers, caller, &head, secret.is_some()).await;
    let AllowedCaller { identity, how } = passed.inspect_err(|why| {
        let mut refusals = node.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(line) = refusals.line_to_log(&format!("a REST call was refused: {why}"), Moment::now()) {
            tracing::warn!("{line}. It was {what} from {address}");
        }
    })?;
    let signed = secret.zip(head.headers.get(SIGNATURE).cloned());
    if let Some((_, call)) = &signed {
        body = match body::bytes(body).await {
            Ok(bytes) if signature::is_of_body(call, &bytes) => bytes.into(),
            Ok(_) => return Err(AccessDenied::WrongPassword),
            Err(refusal) => return Ok(refusal.into_response()),
        };
    }
    let is_of_member = callers.is_for_members() && (signed.is_some() || is_of_patroni(&node, caller).await);
    let who = format!(
        "{}{address} {how}",
        identity.name.as_ref().map(|name| format!("{name}, ")).unwrap_or_default()
    );
    let changed = ChangedSettings::default();
    head.extensions.insert(identity);
    head.extensions.insert(changed.clone());
    let mut call = (!is_read_only(&head.method) && !is_of_member).then(|| LoggedCall {
        what,
        who,
        changed,
        answered: None,
    });
    let answer = next.run(Request::from_parts(head, body)).await;
    call.iter_mut().for_each(|call| call.answered = Some(answer.status().as_u16()));
    let Some((secret, call)) = signed else { return Ok(answer) };
    let (mut head, body) = split(answer).await;
    let signature = signature::sign_answer(&secret, &call, head.status.as_u16(), &head.headers, &body);
    head.headers.extend(
        HeaderValue::try_from(signature).map(|value| (http::HeaderName::from_static(SIGNATURE), value)),
    );
    Ok(HttpResponse::from_parts(head, body.into()))
}

/// Removes the output of programs and the secret settings from the answer to a call that needs no login, unless the
/// caller has one.
pub(crate) async fn withhold(node: &ApiState, call: &Parts, answer: HttpResponse) -> HttpResponse {
    let (mut head, body) = split(answer).await;
    let marked = std::str::from_utf8(&body).ok().filter(|text| private_text::is_marked(text));
    let public = head
        .extensions
        .remove()
        .map(|PublicBody(public)| public)
        .or_else(|| marked.map(private_text::withhold));
    let has_login = async || match call.extensions.get::<Caller>() {
        Some(caller) => {
            admit(node, AllowedCallers::Users, *caller, call, signing_secret(node, call).is_some())
                .await
                .is_ok()
        }
        None => false,
    };
    match public {
        Some(public) if !has_login().await => {
            head.headers.insert(WITHHELD, HeaderValue::from_static("true"));
            HttpResponse::from_parts(head, Body::from(public))
        }
        _ => HttpResponse::from_parts(head, body.into()),
    }
}

/// Returns the head and the body of an answer. All answers are in memory, so this neither waits nor fails.
async fn split(answer: HttpResponse) -> (http::response::Parts, Bytes) {
    let (head, body) = answer.into_parts();
    (head, axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default())
}

async fn admit(
    node: &ApiState,
    callers: AllowedCallers,
    caller: Caller,
    head: &Parts,
    is_signed: bool,
) -> Result<AllowedCaller, AccessDenied> {
    let (policy, view, only_reads) = (node.policy.load_full(), node.view(), is_read_only(&head.method));
    if !only_reads && is_of_another_site(&head.headers) {
        return Err(AccessDenied::OtherSite);
    }
    let authorization = head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
    // Count only passwords. The secret is too long to be guessed, and members must always get through.
    let failed_logins = (authorization.is_some() && !is_signed).then_some(&node.failed_logins);
    let is_blocked = failed_logins.is_some_and(|failed_logins| {
        failed_logins
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .are_too_many(caller.address, Moment::now())
    });
    // A member that runs Patroni has only the password, and needs this answer to stay the leader.
    if is_blocked
        && !(callers.is_for_members() && is_member(caller.address.to_canonical(), view.as_deref()).await)
    {
        return Err(AccessDenied::Guessing);
    }
    let credentials = CallCredentials { authorization, is_signed };
    let passed = policy.access.check(callers, caller, credentials, view.as_deref()).await;
    if let (Some(failed_logins), Err(AccessDenied::WrongPassword)) = (failed_logins, &passed) {
        failed_logins.lock().unwrap_or_else(PoisonError::into_inner).add(caller.address, Moment::now());
    }
    let passed = passed?;
    let is_let_in = match callers {
        _ if is_signed => true,
        AllowedCallers::Members => false,
        AllowedCallers::MembersAndPatroni => {
            passed.identity.name.is_none() || is_of_patroni(node, caller).await
        }
        AllowedCallers::Anyone | AllowedCallers::Users => true,
    };
    match passed {
        _ if !is_let_in => Err(AccessDenied::OnlyMembers),
        passed if !only_reads && passed.identity.right < UserRight::Operate => Err(AccessDenied::MayOnlyLook),
        passed => Ok(passed),
    }
}

/// Returns the secret of the members, if the call is signed with it.
fn signing_secret(node: &ApiState, head: &Parts) -> Option<Secret> {
    head.headers.get(SIGNATURE)?;
    let view = node.view();
    let in_store = view.as_ref().and_then(|view| view.protection.secret.clone());
    let secret = in_store.or_else(|| node.policy.load().saved_secret.clone())?;
    let is_misdirected = view.is_some_and(|view| is_for_another_member(node, &view, head));
    (!is_misdirected && node.signatures.accepts(&secret, head, Moment::now())).then_some(secret)
}

/// Returns true if the caller has signed for the address of another member. A program at that address may have passed
/// the call on.
fn is_for_another_member(node: &ApiState, view: &ClusterView, head: &Parts) -> bool {
    let receiver = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    let listed = view.members.iter().filter_map(|(name, member)| Some((name, member.api_url.as_ref()?)));
    let all = listed.chain(view.failsafe.members.iter().flatten());
    let names: Vec<_> =
        all.filter(|(_, url)| matriarch_dcs::url::authority(url) == receiver).map(|(name, _)| name).collect();
    !names.is_empty() && !names.contains(&&node.status.borrow().name)
}

/// Returns true if the call comes from the host of a member, while a member runs Patroni.
async fn is_of_patroni(node: &ApiState, caller: Caller) -> bool {
    let view = node.view().filter(|view| view.patroni_members().next().is_some());
    is_member(caller.address.to_canonical(), view.as_deref()).await
}

fn is_read_only(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// A call that changes something. It is logged when this is dropped: also if the client closes the
/// connection before the answer.
struct LoggedCall {
    what: String,
    who: String,
    changed: ChangedSettings,
    /// The status code, if there was an answer.
    answered: Option<u16>,
}

impl Drop for LoggedCall {
    fn drop(&mut self) {
        let Self { what, who, changed, answered } = self;
        let changed = changed.0.get().map(|keys| format!(" ({keys})")).unwrap_or_default();
        let answer = match answered {
            Some(code) => format!("answered {code}"),
            None => {
                "the client disconnected before the response; the request may have been executed".to_owned()
            }
        };
        tracing::info!("{what}{changed} was requested by {who}: {answer}");
    }
}

/// True if a browser sent the call for a page of another site. Other programs do not send these
/// headers.
fn is_of_another_site(headers: &HeaderMap) -> bool {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    // The browser itself compares the sites. A proxy may have changed `Host`, so `Origin` counts only for
    // browsers that do not say it.
    if let Some(site) = header("sec-fetch-site") {
        return !matches!(site, "same-origin" | "none");
    }
    let origin = header("origin").map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host));
    origin.is_some_and(|origin| Some(origin) != header("host"))
}
