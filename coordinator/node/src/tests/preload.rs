//! Tests the preloaded library inside each installed version of Postgres.

mod polls;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use matriarch_dcs::Moment;
use matriarch_os::program::Program;
use matriarch_postgres::conf::{
    STANDBY_NAMES, {self},
};
use matriarch_postgres::preload::LibraryState;
use matriarch_postgres::start_stop::{
    ShutdownMode, StartRole, {self},
};
use matriarch_postgres::{PostgresSession, Postmaster, initdb, parameters};
use tokio::task::JoinSet;

use super::{LONG, TestDir, TestInstance, directories, packages, real, until};
use crate::lease::reads::{ReadLease, Terms};

const CANCELLED: &str = "57014";
const WAITING: &str =
    "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_type = 'client backend'";

/// What a session does first without waiting, the statement that waits, and its error after the wait.
const COMMITS: [(&str, &str, Option<&str>); 7] = [
    // The log line after the commit checks for a cancel.
    ("SET log_min_duration_statement = 0", "INSERT INTO t VALUES (1)", None),
    ("", "BEGIN; INSERT INTO t VALUES (2); COMMIT; SELECT pg_sleep(0.01)", None),
    ("BEGIN; INSERT INTO t VALUES (3); PREPARE TRANSACTION 'a'", "COMMIT PREPARED 'a'", None),
    ("BEGIN; INSERT INTO t VALUES (0); PREPARE TRANSACTION 'b'", "ROLLBACK PREPARED 'b'", None),
    ("", "BEGIN; INSERT INTO t VALUES (0); PREPARE TRANSACTION 'c'", None),
    ("", "CALL add_and_sleep(4)", Some(CANCELLED)),
    ("SET statement_timeout = 200", "CALL add_and_sleep(5)", Some(CANCELLED)),
];

const READS: [&str; 7] = [
    "SELECT * FROM t",
    "COPY t TO STDOUT",
    "DO 'BEGIN PERFORM FROM t; END'",
    "\\lo_export 7 /dev/null",
    "CREATE TABLE IF NOT EXISTS t ()",
    "DROP TABLE IF EXISTS later",
    "SELECT FROM later",
];
/// What the last of them says when it gets an answer.
const NO_SUCH_TABLE: &str = "ERROR:  42P01";

/// The trigger cancels its own session as the last thing before the commit.
const SCHEMA: &str = "CREATE TABLE t (id int); \
    CREATE PROCEDURE add_and_sleep(id int) LANGUAGE plpgsql AS \
      'BEGIN INSERT INTO t VALUES (id); COMMIT; PERFORM pg_sleep(600); END'; \
    CREATE FUNCTION cancel() RETURNS trigger LANGUAGE plpgsql AS \
      'BEGIN RETURN CASE WHEN pg_cancel_backend(pg_backend_pid()) THEN NEW END; END'; \
    CREATE CONSTRAINT TRIGGER cancel AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.id < 0) \
      EXECUTE FUNCTION cancel()";

/// Creates a stopped primary whose synchronous standby does not exist.
async fn without_standby(bench: &TestDir, name: &str, bin_dir: Option<PathBuf>) -> TestInstance {
    let mut node = bench.node(name);
    node.paths.bin_dir = bin_dir;
    node.parameters.insert(STANDBY_NAMES.into(), "absent".into());
    node.parameters.insert("wal_level".into(), "logical".into());
    node.parameters.insert("max_prepared_transactions".into(), "3".into());
    initdb::initdb(&node.paths, &node.paths.data_dir, &Default::default(), &node.login()).await.unwrap();
    conf::write(&node.paths, &node.conf(None)).unwrap();
    node
}

async fn cell(session: &PostgresSession, sql: &str) -> String {
    session.simple(sql).await.unwrap().pop().unwrap().remove(0).unwrap_or_default()
}

/// Opens a session that has run `first`, and whose commits wait from then on.
async fn client(node: &TestInstance, first: &str) -> PostgresSession {
    let session = node.session().await;
    // The checkpointer tells the sessions that there is a standby to wait for.
    session.simple("CHECKPOINT; SET search_path = public").await.unwrap();
    session.simple(&format!("SET synchronous_commit = local; {first}")).await.unwrap();
    while session.simple("SET synchronous_commit = on").await.is_err_and(|it| it.code() == Some(CANCELLED)) {}
    session
}

#[test]
fn the_library_guards_commits_and_reads_in_each_version() {
    real(async |bench: &TestDir| {
        let installed: Vec<_> =
            (13..=19).filter_map(|major| Some((major, packages::find_major(major)?))).collect();
        assert!(!installed.is_empty());
        for (major, bin_dir) in installed {
            eprintln!("Postgres {major}");
            let node = without_standby(bench, &format!("v{major}"), Some(bin_dir)).await;
            let lease = ReadLease::default();
            lease.keep_file(&node.paths).unwrap();
            lease.set_primary(true);
            let (postmaster, admin) = node.start(StartRole::Primary).await;
            assert_eq!(admin.status().await.unwrap().library, LibraryState::Loaded);
            replicate_logically(&node, &admin, &lease).await;
            cancel_commits(&node, &postmaster, &admin).await;
            read_without_lease(&node, &admin, &lease).await;
            start_stop::stop(&node.paths, &postmaster, ShutdownMode::Immediate, LONG).await.unwrap();
        }
    });
}

async fn set_standby_names(admin: &PostgresSession, names: &str) {
    admin.simple(&format!("ALTER SYSTEM SET {STANDBY_NAMES} = '{names}'")).await.unwrap();
    admin.simple("SELECT pg_reload_conf()").await.unwrap();
    until("the reload", async || cell(admin, &format!("SHOW {STANDBY_NAMES}")).await == names).await;
    admin.simple("CHECKPOINT").await.unwrap();
}

/// A subscription with the default settings waits for the standby, and so do the consumers of slots.
async fn replicate_logically(node: &TestInstance, admin: &PostgresSession, lease: &ReadLease) {
    let table = "CREATE TABLE public.prices (id int)";
    let slot = "SELECT pg_create_logical_replication_slot(name, 'pgoutput') FROM unnest('{prices,polled}'::text[]) name";
    for sql in ["CREATE DATABASE copy", table, "CREATE PUBLICATION prices FOR TABLE public.prices", slot] {
        admin.simple(sql).await.unwrap();
    }
    let mut copy = node.target();
    copy.database = "copy".to_owned();
    let subscription = format!(
        "{table}; CREATE SUBSCRIPTION prices CONNECTION 'host={} user=admin dbname=postgres' PUBLICATION prices \
         WITH (create_slot = false, copy_data = false)",
        node.sockets()
    );
    let copy = PostgresSession::open(&copy, Default::default()).await.unwrap();
    copy.simple(&subscription).await.unwrap();
    let write_until_it_waits = async |process: &str| {
        let sql = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_type ~ '{process}'"
        );
        let write = "INSERT INTO public.prices VALUES (1)";
        until(process, async || cell(admin, &format!("{write}; {sql}")).await == "1").await;
    };
    let arrived = async || cell(&copy, "SELECT count(*) FROM public.prices").await;
    write_until_it_waits("worker").await;
    let is_active = "SELECT active FROM pg_replication_slots WHERE slot_name = 'prices'";
    assert_eq!(cell(admin, is_active).await, "f", "a new worker waits before it connects");
    set_standby_names(admin, "").await;
    until("the rows", async || arrived().await != "0").await;
    set_standby_names(admin, "absent").await;
    write_until_it_waits("worker").await;

    lease.set_terms(Terms { is_synchronous: true, ..Terms::default() });
    write_until_it_waits("walsender").await;
    let poller = client(node, "").await;
    let poll = poller.simple(
        "SELECT lsn FROM pg_logical_slot_get_binary_changes('polled', NULL, NULL, 'proto_version', '1', \
         'publication_names', 'prices')",
    );
    let release = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'Extension'";
        until("the poll", async || cell(admin, waiting).await == "1").await;
        set_standby_names(admin, "").await;
    };
    assert!(!tokio::join!(poll, release).0.unwrap().is_empty());
    set_standby_names(admin, "absent").await;
}

/// No cancel ends the wait for a standby.
async fn cancel_commits(node: &TestInstance, postmaster: &Postmaster, admin: &PostgresSession) {
    let early = client(node, SCHEMA).await.simple("INSERT INTO t VALUES (-1)").await;
    assert_eq!(early.unwrap_err().code(), Some(CANCELLED), "a cancel before the commit aborts");

    let (mut clients, is_released) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
    for (first, sql, error) in COMMITS {
        let (session, is_released) = (client(node, first).await, Arc::clone(&is_released));
        clients.spawn(async move {
            let mut ended = session.simple(sql).await;
            // On a busy machine the timeout can come before the commit.
            while first.contains("timeout") && !is_released.load(Ordering::Relaxed) {
                ended = session.simple(sql).await;
            }
            assert!(is_released.load(Ordering::Relaxed), "{sql} did not wait: {ended:?}");
            assert_eq!(ended.as_ref().err().map(|it| it.code().unwrap()), error, "{sql}");
            if error.is_none() {
                session.query("SELECT pg_sleep(0.01)", &[]).await.unwrap();
            }
        });
    }
    let wait = async |since: &str| {
        let sql = format!("SELECT count(*) {WAITING} AND query_start < now() - interval '{since}'");
        until("all commits wait", async || cell(admin, &sql).await == COMMITS.len().to_string()).await;
    };
    wait("0").await;
    admin.simple(&format!("SELECT pg_cancel_backend(pid) {WAITING} AND query !~ '5'")).await.unwrap();
    wait("400ms").await;
    let rows = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM public.t";
    assert_eq!(cell(admin, rows).await, "");

    is_released.store(true, Ordering::Relaxed);
    admin.simple("ALTER SYSTEM SET synchronous_standby_names = ''").await.unwrap();
    start_stop::reload(postmaster).unwrap();
    clients.join_all().await;
    assert_eq!(cell(admin, rows).await, "1 2 3 4 5");
    assert_eq!(cell(admin, "SELECT string_agg(gid, ' ') FROM pg_prepared_xacts").await, "c");
    assert!(parameters::pending_restart(admin, &BTreeMap::new()).await.unwrap().is_empty());
}

/// Starts a session for each of `READS`. The results are their errors.
fn start_reads(node: &TestInstance) -> JoinSet<String> {
    let run = |read| {
        // libpq looks up the functions for large objects once, with a query.
        let quiet = "SET matriarch.read_lease = off; SET client_min_messages = error";
        let commands = [quiet, READS[3], "RESET matriarch.read_lease", read];
        let psql = Program::new(node.paths.program("psql"))
            .args(["-XAt", "-vVERBOSITY=verbose", "-U", "admin", "-d", "postgres", "-h", node.sockets()])
            .args(commands.map(|command| format!("--command={command}")));
        async move { psql.run(LONG).await.unwrap().errors() }
    };
    READS.map(run).into_iter().collect()
}

/// Each kind of read waits for the read lease, and ends its session if the server is cut off.
async fn read_without_lease(node: &TestInstance, admin: &PostgresSession, lease: &ReadLease) {
    admin.simple("SELECT lo_from_bytea(7, 'large')").await.unwrap();
    lease.set_terms(Terms { is_needed: true, ..Terms::default() });
    // These sessions begin with the page of the postmaster, and then find the new file.
    std::fs::remove_file(node.paths.read_lease_file()).unwrap();
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'psql' \
                   AND state ~ 'active|fastpath' AND state_change < now() - interval '200ms'";
    let reads = start_reads(node);
    until("all reads wait", async || cell(admin, waiting).await == READS.len().to_string()).await;
    lease.keep_file(&node.paths).unwrap();
    lease.grant(Moment::now() + LONG);
    let assert_answered = |mut errors: Vec<String>| {
        errors.retain(|error| !error.is_empty());
        assert!(matches!(&errors[..], [error] if error.contains(NO_SUCH_TABLE)), "{errors:?}");
    };
    assert_answered(reads.join_all().await);

    // This also ends the lease.
    lease.wait_for_predecessor();
    lease.set_cut_off(true);
    for error in start_reads(node).join_all().await {
        assert!(error.contains("this server is cut off from its cluster"), "{error}");
        assert!(!error.contains(NO_SUCH_TABLE), "{error}");
    }
    lease.set_primary(false);
    assert_answered(start_reads(node).join_all().await);
    std::fs::remove_file(node.paths.read_lease_file()).unwrap();
}

/// The list of the operator is loaded too, is shown as it was written, and needs a restart only if it changes.
#[test]
fn the_operators_libraries_stay_as_they_are() {
    real(async |bench: &TestDir| {
        let node = without_standby(bench, "it's \"n1\"", packages::find_postgres()).await;
        let auto = node.paths.data_dir.join("postgresql.auto.conf");
        let list = "shared_preload_libraries = 'auto_explain, pg_stat_statements'\n";
        std::fs::write(&auto, list).unwrap();
        let (postmaster, session) = node.start(StartRole::Primary).await;
        assert_eq!(*session.library(), LibraryState::Loaded);
        assert_eq!(cell(&session, "SHOW shared_preload_libraries").await, "auto_explain, pg_stat_statements");
        assert_eq!(cell(&session, "SHOW pg_stat_statements.max").await, "5000");
        assert_eq!(cell(&session, "SELECT count(error) FROM pg_file_settings").await, "0");
        for (text, new) in [
            ("shared_preload_libraries = 'auto_explain'\n", Some("auto_explain")),
            ("", Some("(the default)")),
            (list, None),
        ] {
            std::fs::write(&auto, text).unwrap();
            start_stop::reload(&postmaster).unwrap();
            let pending = parameters::pending_restart(&session, &BTreeMap::new()).await.unwrap();
            assert_eq!(pending.get("shared_preload_libraries").map(|it| it.new.as_str()), new);
        }
        assert!(!std::fs::read_to_string(node.paths.conf()).unwrap().contains("preload"));
    });
}

/// The server starts all the same, and then a cancel does confirm a commit.
#[test]
fn a_library_that_cannot_be_loaded_is_left_out_with_the_reason() {
    real(async |bench: &TestDir| {
        let mut node = without_standby(bench, "n1", packages::find_postgres()).await;
        let file = node.paths.beside(".preload.so");
        let fails = async |node: &TestInstance, words: &str| {
            let (postmaster, session) = node.start(StartRole::Primary).await;
            let state = session.library();
            assert!(matches!(state, LibraryState::Failed(why) if why.contains(words)), "{state:?}");
            let client =
                client(node, &format!("DROP SCHEMA public CASCADE; CREATE SCHEMA public; {SCHEMA}")).await;
            client.simple("INSERT INTO t VALUES (-1)").await.unwrap();
            start_stop::stop(&node.paths, &postmaster, ShutdownMode::Fast, LONG).await.unwrap();
        };
        // A link to itself cannot be opened.
        std::os::unix::fs::symlink(&file, &file).unwrap();
        fails(&node, "n1.preload.so cannot be written").await;
        std::fs::remove_file(&file).unwrap();
        // The magic block now has another FUNC_MAX_ARGS than the server, as with a build of another vendor.
        let change = format!(r"LC_ALL=C sed -i 's/d\(\x00\x00\x00 \x00\x00\x00@\)/e\1/' {}", file.display());
        directories::wrap(bench, &mut node, &change);
        fails(&node, "Server has FUNC_MAX_ARGS = 100, library has 101").await;
    });
}
