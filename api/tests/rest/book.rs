//! Checks that the OpenAPI document and the reference page match the table of routes.

use std::path::Path;

use http::Method;
use matriarch_api::routes;
use serde_json::Value;

use crate::fixture::RestFixture;

/// Checks the page. If MATRIARCH_BLESS is set, it is written again.
#[test]
fn the_reference_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/src/reference/rest.md");
    let page = routes::reference();
    if std::env::var_os("MATRIARCH_BLESS").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &page).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "{} is not what the table says: run the tests with MATRIARCH_BLESS=1",
        path.display()
    );
}

#[test]
fn openapi_describes_every_route() {
    let served = RestFixture::plain();
    let (code, _, body) = served.get("/openapi.json");
    assert_eq!(code, 200);
    let document: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(document["openapi"], "3.1.0");
    for route in routes::all() {
        let operation = &document["paths"][route.path][route.method.as_str().to_lowercase()];
        assert_eq!(operation["summary"], route.summary, "{} {}", route.method, route.path);
        assert_eq!(operation["security"].is_array(), route.is_protected(), "{} {}", route.method, route.path);
        // The answer after too many wrong passwords.
        assert_eq!(operation["responses"]["429"].is_object(), route.is_protected(), "{}", route.path);
        for code in route.codes {
            assert!(operation["responses"][code.to_string()].is_object(), "{} {code}", route.path);
        }
    }
}

/// Every route can be reached. Routes that change something, or show people or the quarantine, need
/// a login.
#[test]
fn the_table_steers_the_server() {
    for route in routes::all() {
        let found = routes::find(&route.method, route.path).map(|found| (&found.method, found.path));
        assert_eq!(found, (!route.is_health_check).then_some((&route.method, route.path)));
        let is_private = [
            "/activity",
            "/quarantine",
            "/audit",
            "/changes",
            "/approvals",
            "/login",
            "/operation",
            "/verify",
        ]
        .iter()
        .any(|path| route.path.starts_with(path));
        let needs_login = route.method != Method::GET || is_private;
        assert_eq!(
            route.is_protected(),
            needs_login,
            "{} {}: what Patroni lets read is open",
            route.method,
            route.path
        );
    }
    let get = |path| routes::find(&Method::GET, path).map(|route| route.path);
    assert_eq!(get("/config/anything"), Some("/config"));
    assert_eq!(get("/quarantine/entry"), Some("/quarantine"));
    assert_eq!(get("/api/other"), None);
    assert_eq!(get("/matriarch/handover"), None);
}
