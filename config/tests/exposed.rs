//! Tests the warnings about settings that give access without a password.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// A node that only its users can change.
const CLOSED: &str = "\
scope: demo
name: n1
restapi:
  listen: 10.0.0.1:8008
  authentication: {username: admin, password: 0123456789abcdef}
etcd3:
  hosts: 10.0.0.1:2379
bootstrap:
  initdb: [{auth: scram-sha-256}]
postgresql:
  listen: 10.0.0.1:5432
  data_dir: DATA
  authentication:
    superuser: {username: postgres, password: hunter2}
    replication: {username: replicator, password: hunter2}
";

fn said(text: &str, directory: &Path) -> String {
    let file = directory.join("n1.yml");
    std::fs::write(&file, text.replace("DATA", directory.join("data").to_str().unwrap())).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    matriarch_config::unprotected_settings(Some(&file), std::iter::empty()).to_string()
}

#[test]
fn unprotected_interfaces_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let said = |text: &str| said(text, directory.path());
    assert_eq!(said(CLOSED), "");
    let initdb = "  initdb: [{auth: scram-sha-256}]\n";
    let login = "  authentication: {username: admin, password: 0123456789abcdef}\n";
    for (from, to, warning) in [
        // Without options, initdb writes "local all all trust".
        (initdb, "  pg_hba: [host all all 10.0.0.0/8 scram-sha-256]\n", "bootstrap.initdb lets every user"),
        (initdb, "  initdb: [{auth-host: scram-sha-256}]\n", "bootstrap.initdb lets every user"),
        (initdb, "  initdb: [{auth-local: peer}, {auth-host: scram-sha-256}]\n", ""),
        (initdb, "  method: other\n  other: {command: other}\n", ""),
        ("postgresql:\n", "postgresql:\n  pg_hba_replica: [host all all all trust]\n", "pg_hba_replica"),
        ("0123456789abcdef", "secret5", "restapi.authentication.password has 7 characters"),
        // Without certfile, REST is plain HTTP, and no client shows a certificate.
        (login, "  verify_client: required\n", "restapi.authentication is not set"),
        (login, "  certfile: a\n  cafile: b\n  verify_client: required\nctl: {cacert: c}\n", ""),
        (login, &format!("{login}  certfile: a\n  cafile: b\n"), "ctl.cacert is not set"),
    ] {
        assert!(CLOSED.contains(from), "{from}");
        let found = said(&CLOSED.replacen(from, to, 1));
        assert!(found.contains(warning) && found.is_empty() == warning.is_empty(), "{to}: {found}");
    }
}

/// If matriarch does not write `pg_hba.conf`, the existing file counts.
#[test]
fn an_existing_file_of_rules_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("pg_hba.conf"), "# local all all trust\nlocal all all trust\n").unwrap();
    let found = said(CLOSED, directory.path());
    assert!(found.contains("pg_hba.conf") && found.matches("trust lets").count() == 1, "{found}");
}

#[test]
fn a_password_file_that_others_can_read_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("restapi");
    std::fs::write(&file, "0123456789abcdef").unwrap();
    std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let text = CLOSED.replace("password: 0123456789abcdef", &format!("password_file: {}", file.display()));
    for (mode, is_reported) in [(0o600, false), (0o644, true)] {
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(said(&text, directory.path()).contains(file.to_str().unwrap()), is_reported, "{mode:o}");
    }
}
