//! Tests how the status page is served. A browser gets it at `/`, all other clients get the health
//! check.

use crate::fixture::RestFixture;

const BROWSER: &str = "Accept: text/html,application/xhtml+xml;q=0.9,*/*;q=0.8\r\n";

#[test]
fn a_browser_gets_the_page_and_a_load_balancer_the_health_check() {
    let served = RestFixture::plain();
    let (code, head, body) = served.call("GET", "/", BROWSER, "");
    assert_eq!(code, 200);
    assert!(head.to_lowercase().contains("content-type: text/html"), "{head}");
    assert!(body.starts_with("<!DOCTYPE html>") && body.contains("<table>"), "{body}");
    for other in ["", "Accept: */*\r\n", "Accept: application/json\r\n"] {
        let (_, _, body) = served.call("GET", "/", other, "");
        assert!(body.starts_with("{\"state\""), "{other}: {body}");
    }
}

#[test]
fn a_path_of_a_proxy_is_explained_only_to_a_browser() {
    let served = RestFixture::plain();
    let (code, _, body) = served.call("GET", "/postgres/", BROWSER, "");
    assert!(code == 503 && body.contains("remove its own part of the path"), "{code} {body}");
    for (path, headers) in [("/postgres/", ""), ("/replica/", BROWSER)] {
        let (_, _, body) = served.call("GET", path, headers, "");
        assert!(body.starts_with("{\"state\""), "{path}: {body}");
    }
}

/// The page works without any other file, and the policy forbids to load one.
#[test]
fn the_page_is_small_and_complete() {
    let (_, head, page) = RestFixture::plain().call("GET", "/", BROWSER, "");
    assert!(page.len() < 60_000, "{} bytes", page.len());
    for outside in ["{{", "src=", "//cdn", "http://", "https://", "innerHTML", "eval("] {
        assert!(!page.contains(outside), "the page contains {outside}");
    }
    let policy = head.lines().find(|line| line.to_lowercase().starts_with("content-security-policy"));
    let policy = policy.unwrap();
    for rule in ["default-src 'none'", "script-src 'sha256-", "style-src 'sha256-", "frame-ancestors 'none'"]
    {
        assert!(policy.contains(rule), "{rule} is missing: {policy}");
    }
}
