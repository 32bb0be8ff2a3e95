//! Tests servers with the configuration of another server, and logins that lack something.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use matriarch_data_dir as data_dir;
use matriarch_member::relation;
use matriarch_member::settings::Settings;
use matriarch_postgres::start_stop::{ShutdownMode, StartRole};
use matriarch_postgres::{
    FoundProcesses, conf, controldata, initdb, process, small_files, start_check, start_stop,
};
use rustix::process::Signal;

use super::{LONG, TestDir, TestInstance, install, real, working_in};
use crate::jobs::rewind;
use crate::node::takeover;

/// A server always runs in its own directory, even if a file names another one. This includes
/// single-user mode.
#[test]
fn no_file_decides_where_a_server_runs() {
    real(async |bench: &TestDir| {
        let theirs = bench.node("package");
        let none = matriarch_config::ToolArguments::default();
        initdb::initdb(&theirs.paths, &theirs.paths.data_dir, &none, &theirs.login()).await.unwrap();
        let untouched = fs::read(theirs.paths.data_dir.join("global/pg_control")).unwrap();

        let (node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        postmaster.signal(Signal::KILL).unwrap();
        process::kill_all(&node.paths, LONG).await.unwrap();
        let named = format!("data_directory = '{}'\n", theirs.paths.data_dir.display());
        fs::write(node.paths.data_dir.join("more.conf"), named).unwrap();
        fs::write(node.paths.base_conf(), "include 'more.conf'\n").unwrap();
        fs::write(node.paths.data_dir.join("postgresql.auto.conf"), "hba_file = '/none'\n").unwrap();
        conf::write(&node.paths, &node.conf(None)).unwrap();

        let (postmaster, session) = node.start(StartRole::Primary).await;
        let shown = session.simple("SHOW data_directory").await.unwrap();
        assert_eq!(shown, [[Some(node.paths.data_dir.display().to_string())]]);
        drop(session);
        postmaster.signal(Signal::KILL).unwrap();
        let stopped = process::kill_all(&node.paths, LONG).await.unwrap();
        let control = controldata::read(&node.paths).await.unwrap();
        let quarantine = node.paths.beside(".quarantine");
        let saved_wal = data_dir::save(&node.paths, &stopped, &quarantine, &control, control.redo).unwrap();
        rewind::run_crash_recovery(&node.paths, &stopped, &saved_wal, LONG).await.unwrap();
        assert_eq!(fs::read(theirs.paths.data_dir.join("global/pg_control")).unwrap(), untouched);
    });
}

/// The configuration of a node for this server, with this superuser password.
fn settings(bench: &TestDir, node: &TestInstance, password: &str) -> Settings {
    let text = format!(
        "scope: demo\nname: n1\nrestapi: {{listen: '127.0.0.1:8008', connect_address: '127.0.0.1:8008'}}\n\
         etcd3: {{host: '127.0.0.1:2379'}}\npostgresql:\n  listen: 127.0.0.1:5432\n  connect_address: 127.0.0.1:9\n  \
         use_unix_socket: true\n  data_dir: {}\n  parameters: {{unix_socket_directories: {}}}\n  authentication:\n    \
         superuser: {{username: admin, password: {password}}}\n    replication: {{username: replicator, password: x}}\n    \
         rewind: {{username: rewinder, password: x}}\n",
        node.paths.data_dir.display(),
        node.sockets(),
    );
    let file = bench.path("n1.yml");
    fs::write(&file, text).unwrap();
    let node = matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node;
    let (cluster, _) = matriarch_config::ClusterConfig::from_document(&serde_json::json!({}));
    Settings::new(Arc::new(node), Arc::new(cluster), 0)
}

/// Before a takeover, a wrong password or a missing right is reported, and a missing role is
/// created.
#[test]
fn logins_are_tried_before_a_takeover() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        let right = settings(bench, &node, "right");
        let found = takeover::check_logins(&right).await;
        assert_eq!(found.obstacles, [] as [&str; 0]);
        assert!(
            found.missing_roles.iter().any(|advice| advice.contains("replicator is missing")),
            "{found:?}"
        );

        let rules = serde_json::json!({"postgresql": {"pg_hba": ["host app app 10.0.0.0/8 md5"]}});
        let closed = Settings::new(
            Arc::clone(&right.node),
            Arc::new(matriarch_config::ClusterConfig::from_document(&rules).0),
            0,
        );
        let found = takeover::check_logins(&closed).await.obstacles;
        assert!(
            found.iter().any(|one| one.contains("pg_hba does not allow connections by admin")),
            "{found:?}"
        );

        session.simple("CREATE ROLE replicator LOGIN").await.unwrap();
        let found = takeover::check_logins(&right).await;
        assert!(matches!(&found.obstacles[..], [one] if one.contains("LOGIN REPLICATION")), "{found:?}");
        session.simple("DROP ROLE replicator").await.unwrap();
        takeover::create_missing_roles(&right).await;
        let made = "SELECT 1 FROM pg_roles WHERE rolname IN ('replicator', 'rewinder') AND rolcanlogin";
        assert_eq!(session.simple(made).await.unwrap().len(), 2);

        session.simple("ALTER ROLE admin PASSWORD 'right'").await.unwrap();
        fs::write(node.paths.hba(), "local all all scram-sha-256\n").unwrap();
        postmaster.signal(Signal::HUP).unwrap();
        let refused = async |password: &str| {
            let settings = settings(bench, &node, password);
            takeover::check_logins(&settings)
                .await
                .obstacles
                .iter()
                .any(|one| one.contains("ALTER ROLE \"admin\""))
        };
        super::until("the wrong password is refused", async || refused("wrong").await).await;
        assert!(!refused("right").await);

        // These refusals are not about the password, so the advice is another one.
        let advises = async |words: &str| {
            let found = takeover::check_logins(&right).await.obstacles;
            found.iter().any(|one| one.contains(words) && !one.contains("PASSWORD"))
        };
        fs::write(node.paths.hba(), "local all rewinder trust\n").unwrap();
        postmaster.signal(Signal::HUP).unwrap();
        super::until("a line is missing", async || advises("add a line for this role").await).await;
        fs::write(node.paths.hba(), "local all all trust\n").unwrap();
        postmaster.signal(Signal::HUP).unwrap();
        session.simple("ALTER ROLE admin NOLOGIN").await.unwrap();
        super::until("the role may not log in", async || advises("let this role log in").await).await;
    });
}

/// Installs a script that starts the server of a stopped instance.
pub(super) fn wrap(bench: &TestDir, node: &mut TestInstance, before: &str) {
    let (text, script) = (bench.path("numa"), bench.path("numa.sh"));
    let real = node.paths.program("postgres");
    std::fs::write(&text, format!("#!/bin/sh\n{before}\nexec {} \"$@\"\n", real.display())).unwrap();
    install(&text, &script);
    node.paths.bin_names.insert("postgres".into(), script.display().to_string());
}

/// P132, F26: a server that is not recognised could not be killed when the lease is lost.
#[test]
fn a_server_behind_a_script_is_recognised_and_killed() {
    real(async |bench: &TestDir| {
        let (mut node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        wrap(bench, &mut node, "");
        let (postmaster, _session) = node.start(StartRole::Primary).await;
        let FoundProcesses::Running(found) = process::find(&node.paths).unwrap() else { panic!("not found") };
        assert_eq!(found.pid(), postmaster.pid());
        process::kill_all(&node.paths, LONG).await.unwrap();
        assert_eq!(working_in(&node.paths.data_dir), Vec::<u32>::new());
    });
}

/// The script hangs. It could start the server later, when another node is the leader.
#[test]
fn a_script_that_has_not_started_the_server_yet_is_killed() {
    real(async |bench: &TestDir| {
        let (mut node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        let proof = start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap().proof;
        // Only the server itself begins in the data directory. The checks before it would wait for their time limit.
        wrap(bench, &mut node, "[ ! -e PG_VERSION ] || sleep 600");
        let line = conf::command_line(&node.parameters);
        start_stop::start(&node.paths, proof, StartRole::Primary, &line, || true).await.unwrap();
        assert!(matches!(process::find(&node.paths).unwrap(), FoundProcesses::Leftovers));
        process::kill_all(&node.paths, LONG).await.unwrap();
        assert_eq!(working_in(&node.paths.data_dir), Vec::<u32>::new());
    });
}

/// Only settings with which the server cannot start are refused. The running server is not
/// affected.
#[test]
fn settings_with_which_no_server_starts_are_found() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, session) = bench.primary("n1").await;
        conf::save_copies(&node.paths).unwrap();
        let old = conf::Conf { hba: vec!["local all all trust".into()], ..node.conf(None) };
        let with = |name: &str, value: &str| {
            let mut new = old.clone();
            new.parameters.insert(name.to_owned(), value.to_owned());
            new
        };
        for (name, value, told) in [
            ("shared_preload_libraries", "not_there", "not_there"),
            ("session_preload_libraries", "not_there", "not_there"),
            ("local_preload_libraries", "not_there", "plugins/not_there"),
            ("unix_socket_directories", "/tmp, /usr/not-there", "/usr/not-there"),
            ("pre_auth_delay", "60", "each login"),
            ("ssl", "on", "server.crt"),
            ("shared_buffers", "900GB", "memory"),
            ("wal_level", "minimal", "wal_level"),
            ("superuser_reserved_connections", "200", "must be less than"),
        ] {
            let why = start_check::trial(&node.paths, &old, &with(name, value)).await.refusal;
            assert!(why.as_ref().is_some_and(|why| why.contains(told)), "{name}: {why:?}");
        }
        let mut collector = with("logging_collector", "on");
        collector.parameters.insert("log_filename".into(), "postgres/%d.log".into());
        assert!(start_check::trial(&node.paths, &old, &collector).await.refusal.is_some());
        collector.parameters.remove("log_filename");
        collector.parameters.insert("log_directory".into(), "/proc/none".into());
        assert!(start_check::trial(&node.paths, &old, &collector).await.refusal.is_some());
        let ldap = "host all all 10.0.0.0/8 ldap".to_owned();
        let rules = conf::Conf { hba: vec!["local all all trust".into(), ldap], ..old.clone() };
        let why = start_check::trial(&node.paths, &old, &rules).await.refusal;
        assert!(why.as_ref().is_some_and(|why| why.contains("ldap")), "{why:?}");
        for (name, value) in [
            ("work_mem", "8MB"),
            ("shared_buffers", "32MB"),
            ("logging_collector", "on"),
            ("max_connections", "50"),
        ] {
            assert_eq!(
                start_check::trial(&node.paths, &old, &with(name, value)).await.refusal,
                None,
                "{name}"
            );
        }
        // An error that already existed does not prevent another change.
        assert_eq!(
            start_check::trial(&node.paths, &with("ssl", "on"), &with("ssl", "on")).await.refusal,
            None
        );
        session.simple("SELECT 1").await.unwrap();
    });
}

/// A server with slots or prepared transactions does not start with every value. Its restart is refused.
#[test]
fn settings_that_are_too_low_for_the_data_are_found() {
    real(async |bench: &TestDir| {
        let (mut node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let enough =
            [("wal_level", "logical"), ("max_replication_slots", "2"), ("max_prepared_transactions", "1")];
        node.parameters.extend(enough.map(|(name, value)| (name.into(), value.into())));
        node.follow(None);
        let (_postmaster, session) = node.start(StartRole::Primary).await;
        for sql in [
            "SELECT pg_create_logical_replication_slot('changes', 'pgoutput')",
            "SELECT pg_create_physical_replication_slot('n2')",
            "BEGIN; CREATE TABLE public.t (); PREPARE TRANSACTION 'open'",
        ] {
            session.simple(sql).await.unwrap();
        }
        let found = takeover::check_logins(&settings(bench, &node, "any")).await.obstacles;
        assert!(
            found.iter().any(|one| one.contains("would not start again") && one.contains("wal_level")),
            "{found:?}"
        );
        let obstacle = async |name: &str, value: &str| {
            let mut line = conf::command_line(&node.parameters);
            line.insert(name.to_owned(), value.to_owned());
            start_check::obstacle(&node.paths, &line, Some(&session), &node.target()).await
        };
        for (name, value) in enough {
            assert_eq!(obstacle(name, value).await, None, "{name}");
        }
        for (name, value) in
            [("wal_level", "replica"), ("max_replication_slots", "1"), ("max_prepared_transactions", "0")]
        {
            let why = obstacle(name, value).await;
            assert!(why.as_ref().is_some_and(|why| why.starts_with(name)), "{name}: {why:?}");
        }
    });
}

#[test]
fn only_the_home_of_a_database_gets_its_version_file_back() {
    real(async |bench: &TestDir| {
        let ((node, _postmaster, session), space) = (bench.primary("n1").await, bench.path("space"));
        fs::create_dir(&space).unwrap();
        let create = format!("CREATE TABLESPACE space LOCATION '{}'", space.display());
        for sql in [
            &create,
            "CREATE DATABASE moved TABLESPACE space",
            "CREATE TABLE public.guest (id int) TABLESPACE space",
        ] {
            session.simple(sql).await.unwrap();
        }
        let files = || {
            let mut find = std::process::Command::new("find");
            find.arg("-L").arg(&node.paths.data_dir).args(["-mindepth", "2", "-name", "PG_VERSION"]);
            let found = String::from_utf8(find.output().unwrap().stdout).unwrap();
            found.lines().map(|file| (file.to_owned(), fs::read(file).unwrap())).collect::<BTreeMap<_, _>>()
        };
        let before = files();
        assert_eq!(before.len(), 4);
        before.keys().for_each(|file| fs::remove_file(file).unwrap());
        let of_other_version = space.join("PG_12_201909212/5");
        fs::create_dir_all(&of_other_version).unwrap();
        fs::write(of_other_version.join("pg_filenode.map"), "").unwrap();
        small_files::complete_databases(&node.paths.data_dir).unwrap();
        assert_eq!(files(), before);
    });
}

#[test]
fn a_refused_login_says_nothing_about_the_files_of_a_database() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, _session) = bench.primary("n1").await;
        let login = matriarch_postgres::PostgresLogin { user: "later".into(), ..node.login() };
        let proof = matriarch_postgres::ServerProof::Local { owner: None };
        let server = matriarch_postgres::ConnectTarget::new((node.sockets(), 5432), "postgres", login, proof);
        let ask = async |file| {
            relation::catalog(&server, matriarch_page::RelationFile::parse(file).unwrap(), &[1247])
                .await
                .unwrap()
        };
        assert!(matches!(ask("base/16400/1247").await, relation::Catalog::NoLogin));
        assert!(matches!(ask("global/1260").await, relation::Catalog::Unreadable));
    });
}
