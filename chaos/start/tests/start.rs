//! `cargo demo` without a network or a C compiler: one sentence says so, before anything is built.

#![allow(clippy::unwrap_used, reason = "a panic is a failed test")]

use std::path::PathBuf;
use std::process::Command;

#[test]
fn a_missing_network_or_compiler_is_said_before_the_build() {
    // Nothing listens on port 1, and no library is there yet.
    let proxy = "http://127.0.0.1:1";
    let variables = [
        ("HTTP_PROXY", proxy),
        ("HTTPS_PROXY", proxy),
        ("CARGO_HTTP_PROXY", proxy),
        ("CARGO_NET_RETRY", "0"),
    ];
    fails_with("Error: the libraries cannot be downloaded (", &variables);
    fails_with("Error: there is no working C compiler: install", &[("CC", "/nonexistent")]);
}

#[allow(clippy::disallowed_methods, reason = "a folder that only this test uses")]
fn fails_with(message: &str, variables: &[(&str, &str)]) {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("no-network");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    let done = Command::new(env!("CARGO_BIN_EXE_matriarch-start"))
        .arg("--once")
        .envs(variables.iter().copied())
        .env("CARGO_HOME", dir.join("home"))
        .env("CARGO_TARGET_DIR", dir.join("target"))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert_eq!(done.status.code(), Some(1), "{said}");
    assert!(said.starts_with(message) && said.lines().count() == 1, "{said}");
    assert!(!dir.join("target").exists(), "something was built");
}
