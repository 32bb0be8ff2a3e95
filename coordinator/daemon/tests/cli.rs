//! Tests the command line of the daemon: its output and exit status.

#![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

use std::process::{Command, Output, Stdio};

fn matriarch(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_matriarch")).args(arguments).env_clear().output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// P155: `--version` prints the program and the version.
#[test]
fn the_version_is_printed() {
    let said = matriarch(&["--version"]);
    assert_eq!(said.status.code(), Some(0));
    assert!(text(&said.stdout).starts_with(concat!("matriarch ", env!("CARGO_PKG_VERSION"))), "{said:?}");
}

/// P156: the status is 1 for an invalid configuration and 2 for invalid arguments. Status 0 is
/// tested with a normal stop.
#[test]
fn each_way_to_end_has_its_status() {
    let dir = tempfile::tempdir().unwrap();
    let empty = dir.path().join("empty.yml");
    std::fs::write(&empty, "").unwrap();
    for bad in [empty.to_str().unwrap(), "/nowhere/n1.yml"] {
        let said = matriarch(&[bad]);
        assert_eq!(said.status.code(), Some(1), "{said:?}");
        assert!(!said.stderr.is_empty(), "it says why");
    }
    assert_eq!(matriarch(&["--no-such-option"]).status.code(), Some(2));
}

/// P152: `--validate-config` returns 0 or 1 and prints each problem with its place. P153: `-i`
/// allows ports in use.
#[test]
fn a_configuration_is_validated() {
    let dir = tempfile::tempdir().unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap();
    let write = |name: &str, text: String| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let yaml = |rest: &str| {
        format!(
            "scope: demo\nname: n1\nrestapi: {{listen: '{rest}'}}\netcd3: {{host: '127.0.0.1:2379'}}\nbootstrap: {{dcs: {{ttl: 20}}}}\n\
             postgresql: {{listen: '127.0.0.1:5432', data_dir: {}, authentication: {{superuser: {{username: p}}, \
             replication: {{username: r}}}}}}\n",
            dir.path().join("data").display()
        )
    };
    let busy = write("busy.yml", yaml(&taken.to_string()));
    let said = matriarch(&["--validate-config", &busy]);
    assert_eq!(said.status.code(), Some(1), "{said:?}");
    assert!(text(&said.stderr).contains(&format!("restapi.listen: {taken} is already in use")), "{said:?}");
    assert_eq!(matriarch(&["--validate-config", "-i", &busy]).status.code(), Some(0));

    let bad = write("bad.yml", yaml("127.0.0.1:8008").replace("ttl: 20", "ttl: soon"));
    let said = matriarch(&["--validate-config", &bad]);
    assert_eq!(said.status.code(), Some(1));
    assert!(text(&said.stderr).contains("bootstrap.dcs.ttl"), "{said:?}");
}

/// P280: a node of a Citus cluster refuses to start and prints the reason.
#[test]
fn a_node_of_citus_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("n1.yml");
    let yaml = "scope: demo\nname: n1\nrestapi: {listen: '127.0.0.1:8008'}\netcd3: {host: '127.0.0.1:1'}\n\
        citus: {group: 0, database: citus}\npostgresql: {listen: '127.0.0.1:5432', data_dir: /nowhere/data, \
        authentication: {superuser: {username: p}, replication: {username: r}}}\n";
    std::fs::write(&file, yaml).unwrap();
    let said = matriarch(&[file.to_str().unwrap()]);
    assert_eq!(said.status.code(), Some(1), "{said:?}");
    let why = "citus makes this node part of a Citus cluster, which matriarch does not support";
    assert!(text(&said.stderr).contains(why), "{said:?}");
}

#[test]
fn standby_only_leaves_a_running_server_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (data, program) = (dir.path().join("data"), dir.path().join("postgres"));
    std::fs::create_dir(&data).unwrap();
    std::fs::write(dir.path().join("data_dir"), data.to_str().unwrap()).unwrap();
    std::fs::write(data.join("patroni.dynamic.json"), "{}").unwrap();
    // Only the name and the directory of the process count. It ends with its input.
    assert!(Command::new("cp").arg("/bin/cat").arg(&program).status().unwrap().success());
    let mut server = Command::new(program).current_dir(&data).stdin(Stdio::piped()).spawn().unwrap();
    std::fs::write(data.join("postmaster.pid"), format!("{}\n{}\n0\n5432\n", server.id(), data.display()))
        .unwrap();
    let said = matriarch(&["standby-only", dir.path().to_str().unwrap()]);
    server.wait().unwrap();
    assert_eq!(said.status.code(), Some(0), "{said:?}");
    assert!(!data.join("standby.signal").exists());
}
