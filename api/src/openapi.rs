//! Creates the OpenAPI document and the reference page of the book from the tables of calls. The
//! schemas come from the types of the calls, and their descriptions from the doc comments.

use http::StatusCode;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::MATRIARCH_VERSION;
use crate::call::AnyCall;
use crate::routes::{self, BodyRule, ErrorBody, Route};

/// Returns the OpenAPI document.
#[must_use]
pub fn openapi() -> String {
    let mut settings = SchemaSettings::draft2020_12().with_transform(RecursiveTransform(remove_rust_details));
    settings.definitions_path = "/components/schemas".into();
    // A field with a default may be missing in a request, but is always in an answer.
    let mut requests = settings.clone().for_deserialize().into_generator();
    let mut answers = settings.for_serialize().into_generator();
    let mut paths: Map<String, Value> = Map::new();
    for call in routes::calls() {
        let route = call.route();
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        if let Some(methods) = methods.as_object_mut() {
            methods
                .insert(route.method.as_str().to_lowercase(), operation(call, &mut requests, &mut answers));
        }
    }
    // A type that is used in both directions gets the schema that requires less.
    let mut schemas = answers.take_definitions(true);
    schemas.extend(requests.take_definitions(true));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "matriarch",
            "version": MATRIARCH_VERSION,
            "description": "The REST interface of one node, that of Patroni 4.1 and a little more.",
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"basic": {"type": "http", "scheme": "basic"}},
        },
    })
    .to_string()
}

/// Removes formats such as `uint64`, which OpenAPI does not define, and the values of `Default`, which a
/// generated client would send.
fn remove_rust_details(schema: &mut Schema) {
    schema.remove("format");
    schema.remove("default");
}

fn operation(call: &dyn AnyCall, requests: &mut SchemaGenerator, answers: &mut SchemaGenerator) -> Value {
    let route = call.route();
    let content = call.answer_schema(answers);
    let answers =
        codes(route).into_iter().map(|code| (code.to_string(), answer(route, content.as_ref(), code)));
    let name = route.path.replace(['/', '-', '.'], "_").replace(['{', '}'], "");
    let name = format!("{}{name}", route.method.as_str().to_lowercase());
    let mut operation = json!({
        "operationId": name.trim_end_matches('_'),
        "summary": route.summary,
        "responses": answers.collect::<Map<_, _>>(),
    });
    let query = route.query.iter().map(|(name, kind, description)| {
        json!({"name": name, "in": "query", "schema": {"type": kind}, "description": description})
    });
    let path = route.path.split_once('{').and_then(|(_, rest)| rest.strip_suffix('}'));
    let path =
        path.map(|name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}));
    let parameters: Vec<Value> = query.chain(path).collect();
    if let Some(operation) = operation.as_object_mut() {
        if !parameters.is_empty() {
            operation.insert("parameters".to_owned(), json!(parameters));
        }
        if let Some(schema) = call.request_schema(requests) {
            let content = json!({"application/json": {"schema": schema}});
            let is_required = route.body == BodyRule::Required;
            operation.insert("requestBody".to_owned(), json!({"required": is_required, "content": content}));
        }
        if route.is_protected() {
            operation.insert("security".to_owned(), json!([{"basic": []}]));
        }
    }
    operation
}

/// Describes the answer with this status code. `success` has the media type and the schema of a success.
fn answer(route: &Route, success: Option<&(&str, Schema)>, code: u16) -> Value {
    let status = StatusCode::from_u16(code).ok().and_then(|status| status.canonical_reason());
    let description = status.unwrap_or("Answer");
    let Some((media_type, schema)) = success else { return json!({"description": description}) };
    let text = |media_type: &str| json!({media_type: {"schema": {"type": "string"}}});
    let content = match route.errors {
        ErrorBody::Html if code >= 400 => text("text/html"),
        ErrorBody::PlainText if code >= 400 => text("text/plain"),
        _ => json!({*media_type: {"schema": schema}}),
    };
    json!({"description": description, "content": content})
}

/// Returns the status codes of a route. Protected routes can also return 401, 403 and 429.
fn codes(route: &Route) -> Vec<u16> {
    let mut codes = route.codes.to_vec();
    if route.is_protected() {
        codes.extend([401, 403, 429]);
    }
    codes.sort_unstable();
    codes
}

/// Returns the reference page of the book.
#[must_use]
pub fn reference() -> String {
    let mut page = "# REST\n\n\
        <!-- generated from api/src/get.rs and api/src/command; run the tests with MATRIARCH_BLESS=1 to rewrite -->\n\n\
        Every node answers on `restapi.listen`. HEAD and OPTIONS answer like GET, without a body.\n\n\
        A health check can be any part of the path, so `/primary/x` is the same as `/primary`. Each other GET answers 503 with\n\
        the status document.\n\n\
        A protected call must pass the allowlist, then the client certificate, then the login\n\
        ([who may call what](callers.md)). After 20 wrong passwords in a minute, the answer is 429.\n\n\
        `GET /openapi.json` has the bodies and answers of all calls, for programs that generate a client:\n\n\
        ```sh\nopenapi-python-client generate --url http://10.0.0.11:8008/openapi.json\n```\n\n\
        | method | path | protected | codes | what it does |\n|---|---|---|---|---|\n"
        .to_owned();
    for route in routes::all() {
        let codes: Vec<String> = codes(route).iter().map(u16::to_string).collect();
        let protected = if route.is_protected() { "yes" } else { "no" };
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
