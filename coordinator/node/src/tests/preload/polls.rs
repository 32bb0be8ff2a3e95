//! Tests that a consumer who polls a logical slot loses no change to the library, and gets none too early.

use matriarch_dcs::Moment;
use matriarch_os::program::Program;
use matriarch_postgres::PostgresSession;
use matriarch_postgres::start_stop::{self, ShutdownMode, StartRole};

use super::{CANCELLED, cell, client, without_standby};
use crate::lease::reads::{ReadLease, Terms};
use crate::tests::{LONG, TestDir, TestInstance, packages, real, until};

const OPTIONS: &str = "NULL, NULL, 'proto_version', '1', 'publication_names', 'everything'";
const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'Extension'";

/// Returns a query for the number of inserted rows in a slot.
fn inserts(verb: &str, slot: &str) -> String {
    format!(
        "SELECT count(*) FROM pg_logical_slot_{verb}_binary_changes({slot}, {OPTIONS}) WHERE get_byte(data, 0) = ascii('I')"
    )
}

#[test]
fn no_wait_of_the_library_costs_a_poll_its_changes() {
    real(async |bench: &TestDir| {
        for (major, bin_dir) in (13..=19).filter_map(|major| Some((major, packages::find_major(major)?))) {
            eprintln!("Postgres {major}");
            let node = without_standby(bench, &format!("v{major}"), Some(bin_dir.clone())).await;
            let lease = ReadLease::default();
            lease.keep_file(&node.paths).unwrap();
            lease.set_primary(true);
            lease.set_terms(Terms { is_synchronous: true, ..Terms::default() });
            let (postmaster, admin) = node.start(StartRole::Primary).await;
            for sql in [
                "CREATE TABLE public.t (id int); CREATE PUBLICATION everything FOR TABLE public.t",
                "SELECT pg_create_logical_replication_slot(name, 'pgoutput') FROM unnest('{a,b}'::text[]) name",
                "SELECT pg_create_physical_replication_slot('standby', true)",
                "INSERT INTO public.t VALUES (1), (2)",
            ] {
                admin.simple(sql).await.unwrap();
            }
            let wal = bench.path(&format!("wal{major}"));
            std::fs::create_dir(&wal).unwrap();
            wait_before_the_slot_moves(&node, &admin).await;
            wait_for_nothing_afterwards(&node, &admin, &lease, &wal).await;
            start_stop::stop(&node.paths, &postmaster, ShutdownMode::Immediate, LONG).await.unwrap();
            std::fs::remove_file(node.paths.read_lease_file()).unwrap();
        }
    });
}

/// Runs the synchronous standby until `work` has ended, and not longer.
async fn with_standby<T>(
    node: &TestInstance,
    admin: &PostgresSession,
    wal: &std::path::Path,
    work: impl Future<Output = T>,
) -> T {
    let receiver = Program::new(node.paths.program("pg_receivewal"))
        .args(["--synchronous", "--no-loop", "--slot=standby", "-U", "admin", "-h", node.sockets(), "-D"])
        .arg(wal)
        .arg("--dbname=application_name=absent");
    let work = async {
        let result = work.await;
        admin.simple("SELECT pg_terminate_backend(pid) FROM pg_stat_replication").await.unwrap();
        result
    };
    tokio::join!(receiver.run(LONG), work).1
}

/// No standby answers. A poll that is cancelled, terminated or left by its client has not moved the slot.
async fn wait_before_the_slot_moves(node: &TestInstance, admin: &PostgresSession) {
    let position = async || {
        cell(admin, "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'a'").await
    };
    let (before, poll) = (position().await, inserts("get", "'a'"));
    let poller = client(node, "").await;
    poller.simple("SET statement_timeout = 100; SET synchronous_commit = off").await.unwrap();
    for function in ["get_changes", "get_binary_changes", "peek_changes", "peek_binary_changes"] {
        let sql = format!("SELECT * FROM pg_logical_slot_{function}('a', {OPTIONS})");
        assert_eq!(poller.simple(&sql).await.unwrap_err().code(), Some(CANCELLED), "{function}");
    }
    let waiting = async |count: &str| {
        until("the poll", async || cell(admin, &format!("SELECT count(*) {WAITING}")).await == count).await;
    };
    let terminate = async {
        waiting("1").await;
        admin.simple(&format!("SELECT pg_terminate_backend(pid) {WAITING}")).await.unwrap();
    };
    assert!(tokio::join!(async { client(node, "").await.simple(&poll).await }, terminate).0.is_err());
    waiting("0").await;
    let psql = Program::new(node.paths.program("psql")).args([
        "-X",
        "-U",
        "admin",
        "-d",
        "postgres",
        "-h",
        node.sockets(),
        "-c",
        &poll,
    ]);
    tokio::select! {
        _ = psql.run(LONG) => panic!("the poll did not wait"),
        () = waiting("1") => {}
    }
    waiting("0").await;
    assert_eq!(position().await, before);
}

/// The standby and the read lease fail in the middle of a statement, after it has moved the first of two slots.
async fn wait_for_nothing_afterwards(
    node: &TestInstance,
    admin: &PostgresSession,
    lease: &ReadLease,
    wal: &std::path::Path,
) {
    let (first, second) = (inserts("get", "'a'"), inserts("get", "'b'"));
    let function = format!(
        "CREATE FUNCTION poll() RETURNS text LANGUAGE plpgsql AS $$ DECLARE a int := ({first}); \
         BEGIN PERFORM pg_advisory_xact_lock(1); RETURN a || ' ' || ({second}); END $$"
    );
    let poller = client(node, &function).await;
    poller.simple("SET matriarch.read_lease = on").await.unwrap();
    admin.simple("SELECT pg_advisory_lock(1)").await.unwrap();
    let stall = async {
        let is_between = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
        with_standby(
            node,
            admin,
            wal,
            until("the first slot", async || cell(admin, is_between).await == "1"),
        )
        .await;
        admin.simple("INSERT INTO public.t VALUES (3)").await.unwrap();
        lease.set_terms(Terms { is_synchronous: true, is_needed: true, ..Terms::default() });
        admin.simple("SELECT pg_advisory_unlock(1)").await.unwrap();
    };
    assert_eq!(tokio::join!(cell(&poller, "BEGIN; SELECT poll()"), stall).0, "2 2");

    // A later statement needs the lease. Its timeout would roll back what the transaction has done with the changes.
    poller.simple("SET LOCAL statement_timeout = 100").await.unwrap();
    let renew = async {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT 7' AND query_start < now() - interval '300ms' \
                   AND state = 'active'";
        until("the wait for the lease", async || cell(admin, sql).await == "1").await;
        lease.grant(Moment::now() + LONG);
    };
    assert_eq!(tokio::join!(cell(&poller, "SELECT 7"), renew).0, "7");
    poller.simple("COMMIT").await.unwrap();

    // A cancel at the last moment does not abort the commit that saves the changes.
    let save = format!("INSERT INTO saved {second}");
    let tables = "CREATE TEMPORARY TABLE saved (id int); CREATE FUNCTION cancel() RETURNS trigger LANGUAGE plpgsql AS \
        'BEGIN RETURN CASE WHEN pg_cancel_backend(pg_backend_pid()) THEN NEW END; END'; \
        CREATE CONSTRAINT TRIGGER cancel AFTER INSERT ON saved INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION cancel()";
    let saver = client(node, tables).await;
    with_standby(node, admin, wal, saver.simple(&save)).await.unwrap();
    assert_eq!(cell(&saver, "SELECT id FROM saved").await, "1");
}
