//! Creates the OpenAPI document and the reference page of the book from the tables of routes and
//! schemas.

use http::StatusCode;
use serde_json::{Map, Value, json};

use crate::MATRIARCH_VERSION;
use crate::routes::{Endpoint, ROUTES, Route};
use crate::schemas::{self, EndpointBodies};

/// Returns the OpenAPI document.
#[must_use]
pub fn openapi() -> String {
    // Add /quarantine/{entry}: it is part of the route /quarantine, but has another answer.
    let entry = ROUTES.iter().find(|route| route.endpoint == Endpoint::Quarantine).cloned();
    let entry = entry.map(|route| Route { path: "/quarantine/{entry}", ..route });
    let mut paths: Map<String, Value> = Map::new();
    for route in ROUTES.iter().chain(&entry) {
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        if let Some(methods) = methods.as_object_mut() {
            methods.insert(route.method.as_str().to_lowercase(), operation(route));
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "matriarch",
            "version": MATRIARCH_VERSION,
            "description": "The REST interface of one node, that of Patroni 4.1 and a little more.",
        },
        "paths": paths,
        "components": {
            "schemas": schemas::named(),
            "securitySchemes": {"basic": {"type": "http", "scheme": "basic"}},
        },
    })
    .to_string()
}

fn operation(route: &Route) -> Value {
    let bodies = schemas::bodies(route.endpoint, route.path);
    let answers = codes(route).into_iter().map(|code| (code.to_string(), answer(route, &bodies, code)));
    let name = route.path.replace(['/', '-', '.'], "_").replace(['{', '}'], "");
    let name = format!("{}{name}", route.method.as_str().to_lowercase());
    let mut operation = json!({
        "operationId": name.trim_end_matches('_'),
        "summary": route.summary,
        "responses": answers.collect::<Map<_, _>>(),
    });
    let query = bodies.query.iter().map(|(name, kind, description)| {
        json!({"name": name, "in": "query", "schema": schemas::schema(kind), "description": description})
    });
    let path = route.path.split_once('{').and_then(|(_, rest)| rest.strip_suffix('}'));
    let path =
        path.map(|name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}));
    let parameters: Vec<Value> = query.chain(path).collect();
    if let Some(operation) = operation.as_object_mut() {
        if !parameters.is_empty() {
            operation.insert("parameters".to_owned(), json!(parameters));
        }
        if !bodies.request.is_empty() {
            let content = json!({"application/json": {"schema": schemas::schema(bodies.request)}});
            // These two can be asked without a body.
            let is_required = !matches!(route.endpoint, Endpoint::Restart | Endpoint::Reinitialize);
            operation.insert("requestBody".to_owned(), json!({"required": is_required, "content": content}));
        }
        if route.protected {
            operation.insert("security".to_owned(), json!([{"basic": []}]));
        }
    }
    operation
}

/// An answer with this status code. Errors are sent as text, which Patroni calls HTML.
fn answer(route: &Route, bodies: &EndpointBodies, code: u16) -> Value {
    let status = StatusCode::from_u16(code).ok().and_then(|status| status.canonical_reason());
    let mut answer = json!({"description": status.unwrap_or("Answer")});
    let text = |kind: &str| json!({kind: {"schema": {"type": "string"}}});
    let content = match bodies.answer {
        "" => return answer,
        _ if code == 400 && route.endpoint == Endpoint::Why => text("text/plain"),
        _ if code >= 400 && !bodies.also_errors => text("text/html"),
        "text" if route.endpoint == Endpoint::Metrics => text("text/plain"),
        "text" => text("text/html"),
        kind => json!({"application/json": {"schema": schemas::schema(kind)}}),
    };
    if let Some(answer) = answer.as_object_mut() {
        answer.insert("content".to_owned(), content);
    }
    answer
}

/// Returns the status codes of a route. Protected routes can also return 401, 403 and 429.
fn codes(route: &Route) -> Vec<u16> {
    let mut codes = route.codes.to_vec();
    if route.protected {
        codes.extend([401, 403, 429]);
    }
    codes.sort_unstable();
    codes
}

/// Returns the reference page of the book.
#[must_use]
pub fn reference() -> String {
    let mut page = "# REST\n\n\
        <!-- generated from api/src/routes.rs; run the tests with MATRIARCH_BLESS=1 to rewrite -->\n\n\
        Every node answers on `restapi.listen`. HEAD and OPTIONS answer like GET, without a body.\n\n\
        A health check can be any part of the path, so `/primary/x` is the same as `/primary`. Each other GET answers 503 with\n\
        the status document.\n\n\
        A protected call must pass the allowlist, then the client certificate, then the login\n\
        ([who may call what](callers.md)). After 20 wrong passwords in a minute, the answer is 429.\n\n\
        `GET /openapi.json` has the bodies and answers of all calls, for programs that generate a client:\n\n\
        ```sh\nopenapi-python-client generate --url http://10.0.0.11:8008/openapi.json\n```\n\n\
        | method | path | protected | codes | what it does |\n|---|---|---|---|---|\n"
        .to_owned();
    for route in ROUTES {
        let codes: Vec<String> = codes(route).iter().map(u16::to_string).collect();
        let protected = if route.protected { "yes" } else { "no" };
        page.push_str(&format!(
            "| {} | `{}` | {protected} | {} | {} |\n",
            route.method,
            route.path,
            codes.join(" "),
            route.summary
        ));
    }
    page
}
