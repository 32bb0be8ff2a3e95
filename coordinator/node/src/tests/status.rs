//! Tests sessions, status queries, roles and parameters.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_config::Secret;
use matriarch_dcs::Moment;
use matriarch_postgres::parameters::{ParameterCatalog, are_lower, pending_restart};
use matriarch_postgres::query::{QueryError, SessionTimeouts};
use matriarch_postgres::start_stop::{ShutdownMode, StartRole};
use matriarch_postgres::{PostgresSession, controldata, files, initdb, process, start_check, start_stop};

use super::{LONG, TestDir, real, until};

#[test]
fn the_status_query_reads_all_values_of_a_primary() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, session) = bench.primary("n1").await;
        session.simple("SELECT pg_create_physical_replication_slot('n2', true)").await.unwrap();
        let (_standby, _standby_postmaster, standby_session) = bench.standby("n2", &node).await;
        until("it streams", async || {
            session
                .status()
                .await
                .unwrap()
                .senders
                .iter()
                .any(|sender| sender.application_name == "n2" && sender.flush.is_some())
        })
        .await;
        let server_status = session.status().await.unwrap();
        assert!(
            !server_status.in_recovery
                && server_status.write >= server_status.flush
                && server_status.flush.0 > 0
        );
        assert_eq!(
            (
                server_status.timeline.0,
                server_status.standby.received.0,
                server_status.standby.receiver.clone()
            ),
            (1, 0, None)
        );
        let sender = server_status.senders.iter().find(|sender| sender.application_name == "n2").unwrap();
        assert_eq!(
            (sender.state.as_deref(), sender.sync_state.as_deref()),
            (Some("streaming"), Some("async"))
        );
        let slot = server_status.slots.first().unwrap();
        assert_eq!((slot.name.as_str(), slot.kind.as_str(), slot.active), ("n2", "physical", false));
        assert!(slot.restart.is_some() && slot.wal_status.as_deref() == Some("reserved"));
        let there = standby_session.status().await.unwrap();
        assert!(
            there.in_recovery
                && there.write.0 == 0
                && there.standby.received.0 > 0
                && !there.standby.replay_paused
        );
        assert_eq!((there.system_id, there.timeline), (server_status.system_id, server_status.timeline));
        assert_eq!(there.standby.receiver.unwrap().sender_host.as_deref(), Some(node.sockets()));
        let began = Moment::now();
        for _ in 0..200 {
            session.status().await.unwrap();
        }
        println!("one look: {:?}", Moment::now().since(began) / 200);
        let began = Moment::now();
        node.session().await;
        println!("one connect: {:?}", Moment::now().since(began));
    });
}

/// F112: each wait has a time limit. A session that is blocked by a query reports that it cannot be
/// used.
#[test]
fn a_hung_server_is_given_up_in_time() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        let began = Moment::now();
        postmaster.signal(rustix::process::Signal::STOP).unwrap();
        let terms = SessionTimeouts { deadline: Duration::from_millis(200), ..SessionTimeouts::default() };
        let error = PostgresSession::open(&node.target(), terms).await.unwrap_err();
        assert!(matches!(error, QueryError::Connect { .. }), "{error}");
        let error =
            session.simple_within("SELECT pg_sleep(1)", Duration::from_millis(100)).await.unwrap_err();
        assert!(matches!(error, QueryError::TimedOut(_)) && !session.is_usable());
        assert!(Moment::now().since(began) < Duration::from_secs(5));
        process::kill_all(&node.paths, LONG).await.unwrap();
    });
}

/// A session notices the end of its server.
#[test]
fn a_session_notices_the_servers_end() {
    real(async |bench: &TestDir| {
        let (node, postmaster, session) = bench.primary("n1").await;
        start_stop::stop(&node.paths, &postmaster, start_stop::ShutdownMode::Immediate, LONG).await.unwrap();
        until("the session knows", async || !session.is_usable()).await;
        let error = PostgresSession::open(&node.target(), SessionTimeouts::default()).await.unwrap_err();
        assert!(error.to_string().contains("no connection to Postgres at"), "{error}");
    });
}

/// P193: also checks that the server's log contains no password.
#[test]
fn roles_are_made_and_changed_and_their_passwords_stay_secret() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, session) = bench.primary("n1").await;
        session.simple("ALTER SYSTEM SET log_statement = 'all'").await.unwrap();
        session.simple("SELECT pg_reload_conf()").await.unwrap();
        let log = || std::fs::read_to_string(&node.paths.log).unwrap();
        until("statements are logged", async || {
            session.simple("SELECT 'seen-in-log'").await.unwrap();
            log().contains("seen-in-log")
        })
        .await;
        let (first, second) = (Secret::new("hush'1\\".into()), Secret::new("hush2".into()));
        initdb::create_or_alter_role(&session, "replicator", Some(&first), &["REPLICATION"]).await.unwrap();
        initdb::create_or_alter_role(&session, "replicator", Some(&second), &["REPLICATION"]).await.unwrap();
        initdb::create_or_alter_role(&session, "Rewind \"er\"", Some(&second), &[]).await.unwrap();
        initdb::grant_rewind(&session, "Rewind \"er\"").await.unwrap();
        let failed =
            initdb::create_or_alter_role(&session, "x", Some(&second), &["NONSENSE"]).await.unwrap_err();
        assert!(!failed.to_string().contains("hush"), "{failed}");
        let rows = session
            .simple("SELECT rolname, rolreplication, rolsuper, rolcanlogin FROM pg_roles WHERE rolname ~* 'rep|rew' ORDER BY 1")
            .await
            .unwrap();
        let rows: Vec<String> =
            rows.iter().map(|row| row.iter().flatten().cloned().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows, ["Rewind \"er\" f f t", "replicator t f t"]);
        session.simple("SELECT 'end-of-log'").await.unwrap();
        until("the log is written", async || log().contains("end-of-log")).await;
        assert!(!log().contains("hush"), "{}", log());
    });
}

/// P134: the server only accepts TLS. Its certificate is checked or not.
#[test]
fn sessions_are_encrypted_as_asked() {
    real(async |bench: &TestDir| {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate =
            rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap().self_signed(&key).unwrap();
        let (node, postmaster, session) = bench.primary("n1").await;
        let (cert_file, key_file) = (bench.path("server.crt"), bench.path("server.key"));
        files::write(&cert_file, certificate.pem().as_bytes(), 0o600).unwrap();
        files::write(&key_file, key.serialize_pem().as_bytes(), 0o600).unwrap();
        for (name, value) in [
            ("ssl", "on"),
            ("ssl_cert_file", cert_file.to_str().unwrap()),
            ("ssl_key_file", key_file.to_str().unwrap()),
        ] {
            session.simple(&format!("ALTER SYSTEM SET {name} = '{value}'")).await.unwrap();
        }
        let free = matriarch_dcs::test_ports::free_address("127.0.0.1").unwrap().port();
        session.simple("ALTER SYSTEM SET listen_addresses = '127.0.0.1'").await.unwrap();
        drop(session);
        files::write(&node.paths.hba(), b"local all all trust\nhostssl all all 127.0.0.1/32 trust\n", 0o600)
            .unwrap();
        let halted =
            start_stop::stop(&node.paths, &postmaster, start_stop::ShutdownMode::Fast, LONG).await.unwrap();
        let mut line = matriarch_postgres::conf::command_line(&node.parameters);
        line.insert("port".into(), free.to_string());
        line.remove("listen_addresses");
        // The configuration file has an empty address list; the command line overrides it.
        line.insert("listen_addresses".into(), "127.0.0.1".into());
        let postmaster =
            start_stop::start(&node.paths, halted.proof, start_stop::StartRole::Primary, &line, || true)
                .await
                .unwrap();
        start_stop::wait_ready(&node.paths, &postmaster, LONG).await.unwrap();
        let ask = async |host: &str, options: &[(&str, &str)]| {
            let mut login = node.login();
            login.options = options.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
            let proof = matriarch_postgres::ServerProof::AsConfigured;
            let target = matriarch_postgres::ConnectTarget::new((host, free), "postgres", login, proof);
            let session = PostgresSession::open(&target, SessionTimeouts::default()).await?;
            let rows = session.simple("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").await?;
            Ok::<_, QueryError>(rows.concat().into_iter().flatten().collect::<String>())
        };
        let root = cert_file.to_str().unwrap();
        // Default `sslmode`: `pg_hba.conf` refuses the attempt without TLS and accepts the one with
        // TLS.
        assert_eq!(ask("127.0.0.1", &[]).await.unwrap(), "t");
        assert_eq!(ask("127.0.0.1", &[("sslmode", "require")]).await.unwrap(), "t");
        assert_eq!(
            ask("localhost", &[("sslmode", "verify-full"), ("sslrootcert", root)]).await.unwrap(),
            "t"
        );
        assert_eq!(ask("127.0.0.1", &[("sslmode", "verify-ca"), ("sslrootcert", root)]).await.unwrap(), "t");
        let wrong_name =
            ask("127.0.0.1", &[("sslmode", "verify-full"), ("sslrootcert", root)]).await.unwrap_err();
        assert!(wrong_name.to_string().contains("certificate"), "{wrong_name}");
        let other = rcgen::KeyPair::generate().unwrap();
        let other =
            rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap().self_signed(&other).unwrap();
        let stranger = bench.path("other.crt");
        files::write(&stranger, other.pem().as_bytes(), 0o600).unwrap();
        let options = [("sslmode", "require"), ("sslrootcert", stranger.to_str().unwrap())];
        assert!(ask("localhost", &options).await.is_err());
        let plain = ask("127.0.0.1", &[("sslmode", "disable")]).await.unwrap_err();
        assert_eq!(plain.code(), Some("28000"), "{plain}");
    });
}

/// P142, P143: parameters are checked by the installed server.
#[test]
fn parameters_are_fitted_to_the_server() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, _session) = bench.primary("n1").await;
        let catalog = ParameterCatalog::read(&node.paths).await.unwrap();
        let mut parameters = BTreeMap::from(
            [
                ("autovacuum_naptime", "0"),
                ("no_such_parameter", "1"),
                // This parameter is not in the catalog, but the server knows it.
                ("zero_damaged_pages", "off"),
                ("my.extension", "x"),
                ("work_mem", "8MB"),
            ]
            .map(|(k, v)| (k.to_owned(), v.to_owned())),
        );
        let changes = catalog.make_valid(&node.paths, &mut parameters).await.unwrap();
        assert_eq!(changes.len(), 2, "{changes:?}");
        assert_eq!(parameters.get("autovacuum_naptime").map(String::as_str), Some("1"));
        let left: Vec<_> = parameters.keys().map(String::as_str).collect();
        assert_eq!(left, ["autovacuum_naptime", "my.extension", "work_mem", "zero_damaged_pages"]);
    });
}

/// P142, P143: errors are found even if the configuration files already contain other errors.
#[test]
fn a_mistake_is_found_whatever_the_files_say() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, _session) = bench.primary("n1").await;
        let catalog = ParameterCatalog::read(&node.paths).await.unwrap();
        let conf = std::fs::read_to_string(node.paths.conf()).unwrap();
        files::write(&node.paths.conf(), format!("{conf}work_mem = '99999GB'\n").as_bytes(), 0o600).unwrap();
        let given = [
            ("wrk_mem", "4MB"),
            ("work_mem", "99999GB"),
            ("shared_buffers", "12XB"),
            ("autovacuum", "maybe"),
            ("timezone", "Nowhere/Land"),
            ("statement_timeout", "-2s"),
            ("maintenance_work_mem", "1GB"),
        ];
        let mut parameters = given.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let changes = catalog.make_valid(&node.paths, &mut parameters).await.unwrap();
        let left: Vec<_> = parameters.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(
            left,
            ["maintenance_work_mem=1GB", "statement_timeout=0", "work_mem=2147483647"],
            "{changes:?}"
        );
        assert_eq!(changes.len(), 6, "{changes:?}");
    });
}

/// The built-in table of parameters must match this server, and must not refuse a valid value.
#[test]
fn the_table_of_parameters_agrees_with_the_server() {
    real(async |bench: &TestDir| {
        let (_node, _postmaster, session) = bench.primary("n1").await;
        let rows = session
            .simple(
                "SELECT name, vartype, coalesce(boot_val, setting), min_val, max_val, array_to_string(enumvals, '|') \
                 FROM pg_settings WHERE context <> 'internal' AND name !~ '[.]'",
            )
            .await
            .unwrap();
        assert!(rows.len() > 300, "{}", rows.len());
        let (mut wrong, mut missing) = (Vec::new(), Vec::new());
        for row in rows {
            let field = |at: usize| row[at].clone().unwrap_or_default();
            let (name, kind) = (field(0), field(1));
            let words = field(5);
            let taken = [field(2), field(3), field(4)].into_iter().chain(words.split('|').map(str::to_owned));
            for value in taken.filter(|value| !value.is_empty()) {
                wrong.extend(
                    matriarch_config::postgres_parameters::refusal(&name, &value)
                        .map(|told| format!("{name}: {told:?}")),
                );
            }
            // A boolean until version 17, a list since 18. The other one is a list since 19.
            if name == "log_connections" || name == "log_min_messages" {
                continue;
            }
            if kind != "string" && matriarch_config::postgres_parameters::refusal(&name, "12XB").is_none() {
                missing.push(name);
            }
        }
        assert_eq!(wrong, Vec::<String>::new());
        // A minor release may add a parameter, as 15.20 did.
        assert!(missing.len() <= 3, "not in the table: {missing:?}");
    });
}

/// Settings that would prevent a restart are found while the server still runs.
#[test]
fn settings_are_checked_before_a_restart() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, session) = bench.primary("n1").await;
        let line = matriarch_postgres::conf::command_line(&node.parameters);
        let obstacle =
            async || start_check::obstacle(&node.paths, &line, Some(&session), &node.target()).await;
        assert_eq!(obstacle().await, None);
        let (conf, hba) = (node.paths.conf(), node.paths.hba());
        let before = [&conf, &hba].map(|file| std::fs::read_to_string(file).unwrap());
        let cases = [
            (&conf, &before[0], "wrk_mem = 4MB", "wrk_mem"),
            (&conf, &before[0], "shared_buffers = 12XB", "shared_buffers"),
            (&conf, &before[0], "include 'nowhere.conf'", "nowhere.conf"),
            (&conf, &before[0], "shared_preload_libraries = 'nonsense'", "nonsense, which is not installed"),
            (&hba, &before[1], "locl all all trust", "locl"),
        ];
        for (file, text, more, told) in cases {
            files::write(file, format!("{text}\n{more}\n").as_bytes(), 0o600).unwrap();
            let why = obstacle().await.unwrap_or_default();
            assert!(why.contains(told), "{more}: {why}");
            files::write(file, text.as_bytes(), 0o600).unwrap();
        }
        assert_eq!(obstacle().await, None);
    });
}

/// P150: finds parameters that need a restart, with both values, also if they are on the command
/// line.
#[test]
fn parameters_that_wait_for_a_restart_are_found() {
    real(async |bench: &TestDir| {
        let (mut node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        // With `-1` the server chooses a size, and it shows `true` as `on`.
        node.parameters
            .extend([("wal_buffers", "-1"), ("archive_mode", "true")].map(|(k, v)| (k.into(), v.into())));
        node.follow(None);
        let (_postmaster, session) = node.start(StartRole::Primary).await;
        assert_eq!(pending_restart(&session, &node.parameters).await.unwrap(), BTreeMap::new());
        let mut wanted = node.parameters.clone();
        wanted.insert("shared_buffers".into(), "24MB".into());
        wanted.insert("max_connections".into(), "50".into());
        wanted.insert("work_mem".into(), "64MB".into());
        let waiting = pending_restart(&session, &wanted).await.unwrap();
        let waiting: Vec<String> =
            waiting.iter().map(|(name, w)| format!("{name}: {}->{}", w.old, w.new)).collect();
        assert_eq!(waiting, ["max_connections: 30->50", "shared_buffers: 16MB->24MB"]);
    });
}

/// Defaults of the server, a role or a database must not break the daemon's sessions.
#[test]
fn no_default_of_sessions_keeps_the_daemon_out() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, session) = bench.primary("n1").await;
        session.simple("CREATE ROLE nobody").await.unwrap();
        for default in [
            "default_transaction_isolation = 'serializable'",
            "default_transaction_read_only = on",
            "default_transaction_deferrable = on",
            "statement_timeout = '1ms'",
            "lock_timeout = '1ms'",
            "idle_in_transaction_session_timeout = '1ms'",
            "search_path = 'nowhere'",
            "role = 'nobody'",
            "datestyle = 'German'",
            "bytea_output = 'escape'",
            "standard_conforming_strings = off",
            "client_encoding = 'latin1'",
            "session_preload_libraries = 'not_there'",
            "local_preload_libraries = 'not_there'",
            "synchronous_commit = 'remote_apply'",
        ] {
            // Postgres 19 no longer accepts this value.
            if default.starts_with("standard_conforming")
                && session.simple(&format!("SET {default}; RESET ALL")).await.is_err()
            {
                continue;
            }
            for whose in ["ROLE admin", "DATABASE postgres", "ROLE admin IN DATABASE postgres"] {
                // `role` cannot be set for a database.
                if !(default.starts_with("role") && whose.starts_with("DATABASE")) {
                    session.simple(&format!("ALTER {whose} SET {default}")).await.unwrap();
                }
            }
            if !default.starts_with("role") {
                session.simple(&format!("ALTER SYSTEM SET {default}")).await.unwrap();
            }
        }
        if session.version() >= 140_000 {
            session.simple("ALTER ROLE admin SET idle_session_timeout = '1min'").await.unwrap();
        }
        if session.version() >= 170_000 {
            session.simple("ALTER ROLE admin SET transaction_timeout = '1min'").await.unwrap();
        }
        session.simple("SELECT pg_reload_conf()").await.unwrap();
        let (_standby, _standby_postmaster, standby) = bench.standby("n2", &node).await;
        session.simple("ALTER SYSTEM SET post_auth_delay = 600").await.unwrap();
        session.simple("SELECT pg_reload_conf()").await.unwrap();
        let primary = node.session().await;
        primary.simple("CREATE TABLE public.seen (i int)").await.unwrap();
        for session in [primary, standby] {
            // These two are switched off after the login, which a short one would not wait for on a busy host.
            let limits = "SELECT name FROM pg_settings \
                WHERE name IN ('idle_session_timeout', 'transaction_timeout') AND setting <> '0'";
            assert_eq!(session.simple(limits).await.unwrap(), Vec::<Vec<_>>::new());
            session.status().await.unwrap();
            let rows = session.simple("SELECT current_user, '\\'::text, '\\x01'::bytea").await.unwrap();
            let texts: Vec<_> = rows.into_iter().flatten().flatten().collect();
            assert_eq!(texts, ["admin", "\\", "\\x01"]);
        }
    });
}

/// The server shows these values in another form than they were written. No restart changes that.
#[test]
fn no_restart_is_pending_for_a_value_in_another_form() {
    real(async |bench: &TestDir| {
        let (mut node, postmaster, session) = bench.primary("n1").await;
        drop(session);
        start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        let written = [
            ("wal_buffers", "16kB"),
            ("shared_buffers", "0.02GB"),
            ("max_connections", "0x20"),
            ("max_prepared_transactions", "010"),
            ("autovacuum_freeze_max_age", "2e8"),
            ("track_commit_timestamp", "tr"),
            ("wal_level", "hot_standby"),
        ];
        node.parameters.extend(written.map(|(name, value)| (name.into(), value.into())));
        node.follow(None);
        let (_postmaster, session) = node.start(StartRole::Primary).await;
        assert_eq!(pending_restart(&session, &node.parameters).await.unwrap(), BTreeMap::new());
    });
}

/// Postgres ends a standby that is promoted with any of these parameters below the primary's value.
#[test]
fn each_parameter_below_that_of_the_primary_is_noticed() {
    real(async |bench: &TestDir| {
        let (node, _postmaster, session) = bench.primary("n1").await;
        let limits = controldata::read(&node.paths).await.unwrap().limits;
        assert!(limits.len() == 5 && !are_lower(&session, &limits).await.unwrap(), "{limits:?}");
        for (name, value) in &limits {
            let mut raised = limits.clone();
            raised.insert(name, value + 1);
            assert!(are_lower(&session, &raised).await.unwrap(), "{name}");
        }
    });
}
