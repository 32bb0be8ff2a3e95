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

/// The programs note who runs them. For root, the files are root's first, and then another user's.
#[test]
fn root_runs_no_program_that_a_file_names() {
    use std::os::unix::fs::{PermissionsExt as _, chown};
    let owners = if rustix::process::geteuid().is_root() { vec![None, Some(4711)] } else { vec![None] };
    for owner in owners {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name).display().to_string();
        let script =
            format!("#!/bin/sh\ntouch {}$(id -u)\necho 'postgres (PostgreSQL) 15.1'\n", at("ran-as-"));
        std::fs::write(at("script"), script).unwrap();
        for name in ["postgres", "initdb", "pg_rewind", "pgbackrest"] {
            assert!(
                Command::new("install").args(["-m755", &at("script"), &at(name)]).status().unwrap().success()
            );
        }
        let yaml = format!(
            "scope: demo\nname: n1\nrestapi: {{listen: '127.0.0.1:1'}}\netcd3: {{host: '127.0.0.1:1'}}\n\
             postgresql: {{listen: '127.0.0.1:2', data_dir: {}, bin_dir: {}, \
             authentication: {{superuser: {{username: p}}, replication: {{username: r}}}}}}\n",
            at("data"),
            at("")
        );
        let (file, new, copy, repository) = (at("n1.yml"), at("new.yml"), at("copy.yml"), at("repository"));
        std::fs::write(&file, yaml).unwrap();
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o777)).unwrap();
        [&file, &at("")].iter().for_each(|path| chown(path, owner, owner).unwrap());
        let generate = ["--generate-config", "--members", "n1=127.0.0.1"];
        let mut commands = vec![
            vec!["check", &file],
            vec!["doctor", &file],
            vec!["inspect", "-c", &file, "entry"],
            [&generate[..], &[&new]].concat(),
        ];
        commands.extend(owner.map(|_| [&generate[..], &["--restore-from", &repository, &copy]].concat()));
        for arguments in commands {
            let mut command = Command::new(env!("CARGO_BIN_EXE_matriarch"));
            command.args(&arguments).env_clear().env("PATH", format!("{}:/usr/bin:/bin", at("")));
            let said = command.env("PATRONI_POSTGRESQL_BIN_DIR", at("")).output().unwrap();
            let mut users = Vec::new();
            for entry in std::fs::read_dir(&dir).unwrap().flatten() {
                if let Some(user) = entry.file_name().to_str().unwrap().strip_prefix("ran-as-") {
                    users.push(user.parse::<u32>().unwrap());
                    std::fs::remove_file(entry.path()).unwrap();
                }
            }
            assert!(!users.is_empty() && !users.contains(&0), "{arguments:?} as {users:?}: {said:?}");
        }
    }
}
