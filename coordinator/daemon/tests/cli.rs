//! Tests the command line of the daemon: its output and exit status.

#![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

use std::process::{Command, Output};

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

/// P159: as the first process of a container, matriarch forwards signals to the daemon, reaps
/// orphaned processes, and ends with the daemon.
#[test]
fn as_the_first_process_it_reaps_and_passes_signals_on() {
    let own = ["--user", "--map-user=1000", "--map-group=1000", "--pid", "--fork", "--kill-child"];
    if !Command::new("unshare").args(own).arg("true").status().is_ok_and(|status| status.success()) {
        return println!("the first process of a container IS NOT TESTED HERE: no namespaces of our own");
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("n1.yml");
    // No store answers there, so the daemon waits for it.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let yaml = format!(
        "scope: demo\nname: n1\nrestapi: {{listen: '{free}'}}\netcd3: {{host: '127.0.0.1:1'}}\n\
         postgresql: {{listen: '127.0.0.1:5432', data_dir: {}, authentication: {{superuser: {{username: p}}, \
         replication: {{username: r}}}}}}\n",
        dir.path().join("data").display()
    );
    std::fs::write(&file, yaml).unwrap();
    let mut as_root = Command::new("unshare");
    let refused =
        as_root.arg("--map-root-user").arg(env!("CARGO_BIN_EXE_matriarch")).arg(&file).output().unwrap();
    assert!(text(&refused.stderr).contains("does not run as root"), "{refused:?}");
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    let mut outer = Command::new("unshare")
        .args(own)
        .arg(env!("CARGO_BIN_EXE_matriarch"))
        .arg(&file)
        .env("PATH", std::env::var("PATH").unwrap())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap();
    let children = |parent: u32| -> Vec<u32> {
        let list =
            std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
        list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
    };
    let until = |what: &str, holds: &dyn Fn() -> bool| {
        let end = matriarch_dcs::Moment::now() + std::time::Duration::from_secs(30);
        while !holds() {
            let log = std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
            assert!(matriarch_dcs::Moment::now() < end, "waited in vain for {what}\n{log}");
            std::thread::park_timeout(std::time::Duration::from_millis(20));
        }
    };
    until("the daemon", &|| children(outer.id()).first().is_some_and(|first| !children(*first).is_empty()));
    let first = children(outer.id())[0];
    let daemon = children(first)[0];
    // If the parent of a process ends, the first process becomes its parent.
    let orphan = Command::new("nsenter")
        .args([
            "--user",
            "--preserve-credentials",
            "--pid",
            "--target",
            &first.to_string(),
            "sh",
            "-c",
            "(sleep 600 &)",
        ])
        .status()
        .unwrap();
    assert!(orphan.success());
    until("the orphan at the first process", &|| children(first).len() > 1);
    for orphan in children(first).into_iter().filter(|child| *child != daemon) {
        assert!(Command::new("kill").arg(orphan.to_string()).status().unwrap().success());
    }
    until("the orphan's end", &|| children(first) == [daemon]);
    let hears = |pid: u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        caught
            .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
            .is_some_and(|mask| mask >> 14 & 1 == 1)
    };
    until("a daemon that hears SIGTERM", &|| hears(daemon));
    assert!(Command::new("kill").args(["-TERM", &first.to_string()]).status().unwrap().success());
    // Both processes end by themselves. The store was never reached, so there is no handover.
    assert_eq!(outer.wait().unwrap().code(), Some(0));
}
