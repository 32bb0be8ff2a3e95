//! Every user of a host can read the arguments of a program, so they hold no keys.

use std::collections::BTreeMap;
use std::process::Command;

use matriarch_postgres::clone::{self, CloneOptions};
use matriarch_postgres::parameters::ParameterCatalog;
use matriarch_postgres::start_stop::{self, ShutdownMode, StartRole};
use matriarch_postgres::{ConnectTarget, Paths, ServerProof, conf, files, preload};

use super::{LONG, TestDir, install, real};

const KEY: &str = "Key-7 '#=x";

/// Returns `paths` with programs that add their arguments to the file `arguments`.
fn watched(bench: &TestDir, paths: &Paths) -> Paths {
    std::fs::create_dir(bench.path("bin")).unwrap();
    for name in ["postgres", "pg_basebackup", "pg_verifybackup", "pg_controldata"] {
        let (log, real) = (bench.path("arguments"), paths.program(name));
        let script =
            format!("#!/bin/sh\necho {name} \"$@\" >> {}\nexec {} \"$@\"\n", log.display(), real.display());
        std::fs::write(bench.path("script"), script).unwrap();
        install(&bench.path("script"), &bench.path("bin").join(name));
    }
    Paths { bin_dir: Some(bench.path("bin")), ..paths.clone() }
}

fn assert_hidden(bench: &TestDir, program: &str) {
    let seen = std::fs::read_to_string(bench.path("arguments")).unwrap();
    assert!(seen.contains(program) && !seen.contains("Key-7"), "{seen}");
}

#[test]
fn parameters_are_checked_without_arguments() {
    real(async |bench| {
        let (mut node, ..) = bench.primary("n1").await;
        let paths = watched(bench, &node.paths);
        let names = ["app.jwt_secret", "archive_command", "ssl_passphrase_command", "no$name.x", "work_mem"];
        let mut parameters: BTreeMap<_, _> = names.map(|name| (name.to_owned(), KEY.to_owned())).into();
        node.parameters.insert("work_mem".to_owned(), KEY.to_owned());
        // It would hide the errors.
        parameters.insert("log_min_messages".to_owned(), "panic".to_owned());
        ParameterCatalog::read(&paths).await.unwrap().make_valid(&paths, &mut parameters).await.unwrap();
        let left = Vec::from_iter(parameters.keys());
        assert_eq!(left, ["app.jwt_secret", "archive_command", "log_min_messages", "ssl_passphrase_command"]);

        conf::write(&paths, &node.conf(None)).unwrap();
        let line = preload::add_to(&paths, &conf::command_line(&node.parameters)).await;
        assert!(!format!("{line:?}").contains("Key-7"), "{line:?}");
        assert_hidden(bench, "postgres -C port");
    });
}

#[test]
fn a_clone_unlocks_its_key_without_an_argument() {
    real(async |bench| {
        let (mut node, postmaster, session) = bench.primary("n1").await;
        let version = session.version();
        let at = |name: &str| bench.path(name).display().to_string();
        let openssl = |words: &str| {
            let mut command = Command::new("openssl");
            command.args(words.split(' ')).env("KEY", KEY).current_dir(at(""));
            assert!(command.output().expect("install openssl").status.success());
        };
        openssl("req -x509 -newkey rsa:2048 -subj /CN=admin -passout env:KEY -keyout locked -out crt");
        openssl("pkey -in locked -passin env:KEY -out key");
        let port = matriarch_dcs::test_ports::free_address("127.0.0.1").unwrap().port();
        let (crt, key, number) = (at("crt"), at("key"), port.to_string());
        let tls = [("ssl", "on"), ("ssl_cert_file", &crt), ("ssl_ca_file", &crt), ("ssl_key_file", &key)];
        let listens = [("listen_addresses", "127.0.0.1"), ("port", &number)];
        node.parameters.extend(tls.iter().chain(&listens).map(|(k, v)| ((*k).to_owned(), (*v).to_owned())));
        let halted = start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        conf::write(&node.paths, &node.conf(None)).unwrap();
        files::write(&node.paths.hba(), b"hostssl replication all 127.0.0.1/32 cert\n", 0o600).unwrap();
        let line = conf::command_line(&node.parameters);
        let postmaster =
            start_stop::start(&node.paths, halted.proof, StartRole::Primary, &line, || true).await;
        start_stop::wait_ready(&node.paths, &postmaster.unwrap(), LONG).await.unwrap();

        let mut login = node.login();
        let options =
            [("sslmode", "require"), ("sslcert", &crt), ("sslkey", &at("locked")), ("sslpassword", KEY)];
        login.options = options.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let source = ConnectTarget::new(("127.0.0.1", port), "postgres", login, ServerProof::AsConfigured);
        let paths = watched(bench, &bench.node("n2").paths);
        let options = CloneOptions {
            source,
            system_id: None,
            options: matriarch_config::ToolArguments::default(),
            version,
        };
        clone::clone(&paths, &paths.data_dir, &options, &tokio::sync::watch::Sender::default())
            .await
            .unwrap();
        assert_hidden(bench, "pg_basebackup");
    });
}
