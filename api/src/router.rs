//! Creates the HTTP router from the tables of calls. Protected calls get an access check. For all
//! other paths, Patroni's general rules apply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler as _;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::IntoResponse as _;
use axum::routing::{MethodFilter, MethodRouter, any, on};
use http::{Method, Uri};
use matriarch_dcs::Moment;

use crate::call::{AnyCall, CallContext};
use crate::response::{self, HttpResponse};
use crate::state::ApiState;
use crate::{admission, body, get, health, routes};

type RouterState = Arc<ApiState>;
type Methods = MethodRouter<RouterState>;

/// HEAD and OPTIONS are handled like GET.
const READING: MethodFilter = MethodFilter::GET.or(MethodFilter::HEAD).or(MethodFilter::OPTIONS);

/// Creates the router of a node.
pub(crate) fn router(node: &RouterState) -> Router {
    let mut paths: BTreeMap<&str, Methods> = BTreeMap::new();
    for call in routes::calls() {
        let path = call.route().path;
        let methods = paths.remove(path).unwrap_or_else(|| any(generic));
        paths.insert(path, methods.merge(methods_of(call, node)));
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
            path if routes::find(&Method::GET, path).is_some() => health::UNAVAILABLE,
            path => health::check(path, query, &status, Moment::now()),
        })
    };
    Router::new().fallback(check).layer(from_fn_with_state(node.clone(), finish)).with_state(node.clone())
}

/// Creates the handler of a call, with an access check if it is protected.
fn methods_of(call: &'static dyn AnyCall, node: &RouterState) -> Methods {
    let route = call.route();
    let filter = match route.method {
        Method::POST => MethodFilter::POST,
        Method::PUT => MethodFilter::PUT,
        Method::PATCH => MethodFilter::PATCH,
        Method::DELETE => MethodFilter::DELETE,
        _ => READING,
    };
    let methods =
        on(filter, move |State(node): State<RouterState>, request: Request| serve(call, node, request));
    if route.is_protected() {
        methods.route_layer(from_fn_with_state((node.clone(), route.callers), admission::guard))
    } else {
        methods
    }
}

/// Reads the body of a request, and runs the handler of its call.
async fn serve(call: &'static dyn AnyCall, node: RouterState, request: Request) -> HttpResponse {
    let route = call.route();
    if let Some(Err(refusal)) = route.precondition.map(|check| check(&node)) {
        return refusal.into_response();
    }
    let (head, body) = request.into_parts();
    match body::read(route, &head.headers, body).await {
        Ok(body) if route.is_protected() => call.handle(CallContext { node, head }, body).await,
        Ok(body) => {
            let answer = call.handle(CallContext { node: node.clone(), head: head.clone() }, body).await;
            admission::withhold(&node, &head, answer).await
        }
        Err(refusal) => refusal.into_response(),
    }
}

/// Handles all other paths, as in Patroni: the first part of the path selects the call.
/// Otherwise GET is a health check, and other methods are not supported.
async fn generic(State(node): State<RouterState>, request: Request) -> HttpResponse {
    let (method, path) = (request.method(), request.uri().path());
    let call = match *method {
        Method::GET | Method::HEAD | Method::OPTIONS => {
            routes::find_call(&Method::GET, path).unwrap_or(&get::ROOT)
        }
        _ => match routes::find_call(method, path) {
            Some(call) => call,
            None => return response::error(501, Some(&format!("Unsupported method ('{method}')"))),
        },
    };
    if call.route().is_protected() {
        methods_of(call, &node).call(request, node).await
    } else {
        serve(call, node, request).await
    }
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
