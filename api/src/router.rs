//! Creates the HTTP router from the table of routes. Protected routes get an access check. For all
//! other paths, Patroni's general rules apply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler as _;
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::{MethodFilter, MethodRouter, any, on};
use http::{Method, Uri};
use matriarch_dcs::Moment;

use crate::response::{self, HttpResponse};
use crate::routes::{self, Endpoint, ROUTES, Route};
use crate::state::ApiState;
use crate::{access, get, health, post};

type RouterState = Arc<ApiState>;
type Methods = MethodRouter<RouterState>;

/// HEAD and OPTIONS are handled like GET.
const READING: MethodFilter = MethodFilter::GET.or(MethodFilter::HEAD).or(MethodFilter::OPTIONS);

/// Creates the router of a node.
pub(crate) fn router(node: &RouterState) -> Router {
    let mut paths: BTreeMap<&str, Methods> = BTreeMap::new();
    for route in ROUTES {
        let methods = paths.remove(route.path).unwrap_or_else(|| any(generic));
        paths.insert(route.path, methods.merge(methods_of(route, node)));
    }
    let table = paths.into_iter().fold(Router::new(), |table, (path, methods)| table.route(path, methods));
    table.fallback(generic).layer(from_fn_with_state(node.clone(), finish)).with_state(node.clone())
}

/// Creates a router that answers health checks with only their status code, and all other requests with 503.
pub(crate) fn only_health_checks(node: &RouterState) -> Router {
    let check = async |State(node): State<RouterState>, method: Method, uri: Uri| {
        let (query, status) = (uri.query().unwrap_or_default(), node.status.borrow());
        response::bare(match uri.path() {
            _ if !method.is_safe() => health::UNAVAILABLE,
            "/readiness" => health::readiness(query, &status, Moment::now()),
            path if routes::acting(&Method::GET, path).is_some() => health::UNAVAILABLE,
            path => health::check(path, query, &status, Moment::now()),
        })
    };
    Router::new().fallback(check).layer(from_fn_with_state(node.clone(), finish)).with_state(node.clone())
}

/// Creates the handler of a route, with an access check if it is protected.
fn methods_of(route: &Route, node: &RouterState) -> Methods {
    let filter = match route.method {
        Method::POST => MethodFilter::POST,
        Method::PUT => MethodFilter::PUT,
        Method::PATCH => MethodFilter::PATCH,
        Method::DELETE => MethodFilter::DELETE,
        _ => READING,
    };
    let methods = handler(route.endpoint, filter);
    if route.protected {
        methods.route_layer(from_fn_with_state((node.clone(), route.endpoint), access::guard))
    } else {
        methods
    }
}

fn handler(endpoint: Endpoint, filter: MethodFilter) -> Methods {
    match endpoint {
        Endpoint::Health => on(filter, get::health),
        Endpoint::Liveness => on(filter, get::liveness),
        Endpoint::Readiness => on(filter, get::readiness),
        Endpoint::Patroni => on(filter, get::patroni),
        Endpoint::Cluster => on(filter, get::cluster),
        Endpoint::Members => on(filter, get::members),
        Endpoint::History => on(filter, get::history),
        Endpoint::Config => on(filter, get::config),
        Endpoint::Metrics => on(filter, get::metrics),
        Endpoint::Failsafe => on(filter, get::failsafe),
        Endpoint::Role => on(filter, get::role),
        Endpoint::Why => on(filter, get::why),
        Endpoint::Report => on(filter, get::report),
        Endpoint::Overview => on(filter, get::overview),
        Endpoint::OpenApi => on(filter, get::openapi),
        Endpoint::Backups => on(filter, get::backups),
        Endpoint::Backup => on(filter, post::backup),
        Endpoint::Login => on(filter, get::login),
        Endpoint::PatchConfig => on(filter, post::patch_config),
        Endpoint::PutConfig => on(filter, post::put_config),
        Endpoint::PostFailsafe => on(filter, post::failsafe),
        Endpoint::Switchover => on(filter, post::switchover),
        Endpoint::CancelSwitchover => on(filter, post::cancel_switchover),
        Endpoint::Failover => on(filter, post::failover),
        Endpoint::Restart => on(filter, post::restart),
        Endpoint::CancelRestart => on(filter, post::cancel_restart),
        Endpoint::Reload => on(filter, post::reload),
        Endpoint::Reinitialize => on(filter, post::reinitialize),
        Endpoint::Sigterm => on(filter, post::sigterm),
        Endpoint::Sharding => on(filter, post::sharding),
        Endpoint::LeaveRunning => on(filter, post::leave_running),
        Endpoint::DetachRequest => on(filter, post::detach_request),
        Endpoint::Quarantine => on(filter, post::quarantine),
        Endpoint::Audit => on(filter, post::audit),
        Endpoint::Approvals => on(filter, post::approvals),
        Endpoint::Ask => on(filter, post::ask),
        Endpoint::Agree => on(filter, post::agree),
    }
}

/// Handles all other paths, as in Patroni: the first part of the path selects the endpoint.
/// Otherwise GET is a health check, and other methods are not supported.
async fn generic(State(node): State<RouterState>, request: Request) -> HttpResponse {
    let (method, path) = (request.method(), request.uri().path());
    let methods = match *method {
        Method::GET | Method::HEAD | Method::OPTIONS => match routes::acting(&Method::GET, path) {
            Some(route) => methods_of(route, &node),
            None => handler(Endpoint::Health, READING),
        },
        _ => match routes::acting(method, path) {
            Some(route) => methods_of(route, &node),
            None => return response::error(501, Some(&format!("Unsupported method ('{method}')"))),
        },
    };
    methods.call(request, node).await
}

/// Runs for every response: counts it, removes the body for OPTIONS, and adds the configured
/// headers.
async fn finish(State(node): State<RouterState>, request: Request, next: Next) -> HttpResponse {
    node.requests.fetch_add(1, Ordering::Relaxed);
    let is_options = *request.method() == Method::OPTIONS;
    let mut answer = next.run(request).await;
    if is_options {
        answer = response::bare(answer.status().as_u16());
    }
    node.policy.load().response_headers.add_to(&mut answer);
    answer
}
