//! Handles the reading requests of the REST API: health checks, documents and metrics.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Extension;
use axum::extract::{FromRequestParts, State};
use http::request::Parts;
use http::{HeaderMap, Method, Uri};
use matriarch_dcs::{ClusterView, Moment};
use serde_json::json;

use crate::identity::CallerIdentity;
use crate::json_format::spaced;
use crate::overview::{self, MemberReport, OtherMembers};
use crate::response::{self, HttpResponse};
use crate::state::ApiState;
use crate::status::NodeStatus;
use crate::{documents, health, metrics, routes, status_page, wall_clock};

type GetState = State<Arc<ApiState>>;

/// The status and the cluster view at the time of the request.
pub(crate) struct StatusAndView {
    status: Arc<NodeStatus>,
    view: Option<Arc<ClusterView>>,
    now: Moment,
}

impl FromRequestParts<Arc<ApiState>> for StatusAndView {
    type Rejection = Infallible;

    async fn from_request_parts(_: &mut Parts, node: &Arc<ApiState>) -> Result<Self, Infallible> {
        node.refresh_if_primary().await;
        Ok(Self { status: node.status.borrow().clone(), view: node.view(), now: Moment::now() })
    }
}

fn query(uri: &Uri) -> &str {
    uri.query().unwrap_or_default()
}

/// Returns a document, or an error page with `code` if there is none.
fn document(code: u16, text: Option<String>) -> HttpResponse {
    text.map_or_else(|| response::error(code, None), |text| response::json(200, text))
}

pub(crate) async fn health(State(node): GetState, uri: Uri, headers: HeaderMap) -> HttpResponse {
    if status_page::is_wanted(uri.path(), &headers) {
        return status_page::page();
    }
    let check = |status: &NodeStatus| health::check(uri.path(), query(&uri), status, Moment::now());
    node.wait_for_start(|status| check(status) == health::OK).await;
    node.refresh_if_primary().await;
    let (status, now) = (node.status.borrow().clone(), Moment::now());
    let code = check(&status);
    let path_hint = (code != health::OK).then(|| status_page::wrong_path(uri.path(), &headers)).flatten();
    path_hint.unwrap_or_else(|| response::json(code, node.document(status, now)))
}

pub(crate) async fn liveness(current: StatusAndView) -> HttpResponse {
    response::bare(health::liveness(&current.status, current.now))
}

pub(crate) async fn readiness(current: StatusAndView, uri: Uri) -> HttpResponse {
    response::bare(health::readiness(query(&uri), &current.status, current.now))
}

pub(crate) async fn patroni(State(node): GetState, method: Method, uri: Uri) -> HttpResponse {
    // Without a leader, Patroni's members ask for these positions too, and do not write `?fresh`.
    let is_election = query(&uri) == "fresh"
        || node.view().is_none_or(|view| view.leader.is_none() && view.patroni_members().next().is_some());
    match method {
        Method::GET if is_election => node.refresh_now().await,
        Method::GET => node.refresh().await,
        _ => {}
    }
    let status = node.status.borrow().clone();
    response::json(200, node.document(status, Moment::now()))
}

/// While the store is down, returns the last known state with status 503.
pub(crate) async fn cluster(current: StatusAndView) -> HttpResponse {
    let code = if health::store_is_fresh(&current.status, current.now) { 200 } else { 503 };
    match current.view {
        Some(view) => response::json(code, documents::cluster(&view, &current.status.scope)),
        None => document(503, None),
    }
}

pub(crate) async fn members(current: StatusAndView) -> HttpResponse {
    document(503, current.view.as_deref().map(documents::members))
}

pub(crate) async fn history(current: StatusAndView) -> HttpResponse {
    response::json(200, current.view.as_deref().map_or_else(|| "[]".to_owned(), documents::history))
}

pub(crate) async fn config(current: StatusAndView) -> HttpResponse {
    document(502, current.view.as_deref().and_then(documents::config))
}

pub(crate) async fn failsafe(current: StatusAndView) -> HttpResponse {
    document(502, current.view.as_deref().and_then(documents::failsafe))
}

pub(crate) async fn metrics(State(node): GetState, current: StatusAndView) -> HttpResponse {
    let requests = node.requests.load(Ordering::Relaxed);
    response::metrics(metrics::page(&current.status, current.view.as_deref(), requests, current.now))
}

pub(crate) async fn role(State(node): GetState, current: StatusAndView) -> HttpResponse {
    let time = wall_clock::epoch(wall_clock::now());
    response::json(200, documents::role_document(&current.status, &node.hostname, time, current.now))
}

/// With `?last=` or `?since=`, also returns earlier decisions.
pub(crate) async fn why(State(node): GetState, current: StatusAndView, uri: Uri) -> HttpResponse {
    let parameter = |key: &str| health::first(query(&uri), key);
    let last = parameter("last").map(|text| text.parse::<usize>().ok().filter(|last| *last > 0));
    let since = parameter("since").map(|text| wall_clock::schedule(&text).ok().map(|(since, _)| since));
    let history = match (last, since) {
        (None, None) => None,
        (Some(None), _) => return response::text(400, "last must be a number from 1, such as ?last=20"),
        (_, Some(None)) => {
            return response::text(
                400,
                "since must be a time with its zone, such as ?since=2026-11-20T09:04:00Z",
            );
        }
        (last, since) => Some(node.recent_decisions.latest(last.flatten(), since.flatten())),
    };
    response::json(200, documents::why(&current.status, history.as_deref()))
}

/// Returns the last known status, so that an open page causes no query in PostgreSQL.
pub(crate) async fn report(State(node): GetState) -> HttpResponse {
    let status = node.status.borrow().clone();
    response::json(200, MemberReport::of(&status, Moment::now()).json())
}

pub(crate) async fn overview(State(node): GetState) -> HttpResponse {
    let (view, name) = (node.view(), node.status.borrow().name.clone());
    let others = match &view {
        Some(view) => node.reports.others(view, &name).await,
        None => OtherMembers::default(),
    };
    let status = node.status.borrow().clone();
    response::json(200, overview::document(&status, view.as_deref(), others, Moment::now()))
}

pub(crate) async fn backups(current: StatusAndView) -> HttpResponse {
    response::json(200, serde_json::to_string(&*current.status.backups).unwrap_or_default())
}

/// Returns the user who is logged in, for the status page.
pub(crate) async fn login(Extension(caller): Extension<CallerIdentity>) -> HttpResponse {
    response::json(200, spaced(&json!({"name": caller.name, "role": caller.right})))
}

pub(crate) async fn openapi() -> HttpResponse {
    response::json(200, routes::openapi())
}
