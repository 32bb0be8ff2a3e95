//! Finds the tables that wait for autovacuum, and processes them on another server. The counters that autovacuum reads
//! are not replicated, and a crash resets them.

use std::time::Duration;

use matriarch_api::command::warm::DueTable;

use crate::ConnectTarget;
use crate::query::{PostgresSession, QueryError, SessionTimeouts};
use crate::upgrade::rows;

/// Time limit for one table.
const TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Returns each database with a number that changes when its rows do.
///
/// # Errors
/// If the query fails.
pub async fn changes(session: &PostgresSession) -> Result<Vec<[String; 2]>, QueryError> {
    let sql = "SELECT d.datname, tup_inserted + tup_updated + tup_deleted FROM pg_database AS d \
         JOIN pg_stat_database ON datid = d.oid WHERE datallowconn AND NOT datistemplate";
    rows(session, sql).await
}

/// Returns the SQL for a setting of the table `c`: its own, or that of the server.
fn setting(name: &str) -> String {
    format!(
        "COALESCE((SELECT option_value FROM pg_options_to_table(c.reloptions) WHERE option_name = 'autovacuum_{name}'), \
         current_setting('autovacuum_{name}', true))"
    )
}

/// Returns the users' tables in the database of `server` that are above a threshold of autovacuum (PostgreSQL manual,
/// "The Autovacuum Daemon").
///
/// # Errors
/// If the login or the query fails.
pub async fn due_tables(server: &ConnectTarget) -> Result<Vec<DueTable>, QueryError> {
    // A threshold of -1 is off.
    let limit = |kind: &str| {
        let [base, factor] = ["threshold", "scale_factor"].map(|name| setting(&format!("{kind}_{name}")));
        format!("NULLIF({base}::float8, -1) + {factor}::float8 * GREATEST(reltuples, 0)")
    };
    let sql = format!(
        "SET jit = off; SELECT * FROM (SELECT oid,
            pg_stat_get_dead_tuples(oid) > LEAST({}, NULLIF({}::float8, -1))
                OR pg_stat_get_ins_since_vacuum(oid) > {} AS is_vacuumed,
            relkind <> 't' AND pg_stat_get_mod_since_analyze(oid) > {} AS is_analyzed
        FROM pg_class AS c WHERE oid >= 16384 AND relkind IN ('r', 'm', 't') AND relpersistence = 'p'
            AND pg_stat_get_dead_tuples(oid) + pg_stat_get_ins_since_vacuum(oid) + pg_stat_get_mod_since_analyze(oid) > 0
        OFFSET 0) AS tables WHERE is_vacuumed OR is_analyzed",
        limit("vacuum"),
        setting("vacuum_max_threshold"),
        limit("vacuum_insert"),
        limit("analyze"),
    );
    let session = PostgresSession::open(server, SessionTimeouts::default()).await?;
    let table = |[oid, vacuum, analyze]: [String; 3]| {
        let database = server.database.clone();
        Some(DueTable { database, oid: oid.parse().ok()?, vacuum: vacuum == "t", analyze: analyze == "t" })
    };
    Ok(rows(&session, &sql).await?.into_iter().filter_map(table).collect())
}

/// A session that works as gently as autovacuum.
pub struct Worker {
    session: PostgresSession,
    pid: String,
}

impl Worker {
    /// Logs in to the database of `server`.
    ///
    /// # Errors
    /// If that fails.
    pub async fn connect(server: &ConnectTarget) -> Result<Self, QueryError> {
        const PREPARE: &str = "SET statement_timeout = 0; SET lock_timeout = '1s'; \
             SELECT pg_backend_pid(), count(set_config(replace(name, 'autovacuum_', ''), setting, false)) FROM pg_settings \
             WHERE name IN ('autovacuum_vacuum_cost_delay', 'autovacuum_vacuum_cost_limit') AND setting::float8 >= 0";
        let session = PostgresSession::open(server, SessionTimeouts::default()).await?;
        let [pid] = rows(&session, PREPARE).await?.pop().ok_or(QueryError::Answer("process ID"))?;
        Ok(Self { session, pid })
    }

    /// Runs what the table is due for. One that was dropped, or has autovacuum turned off, is skipped. Returns its
    /// name if it was processed.
    ///
    /// # Errors
    /// If it is locked, or [`Self::give_way`] has cancelled the work.
    pub async fn process(&self, table: &DueTable) -> Result<Option<String>, QueryError> {
        let sql = format!(
            "SELECT oid::regclass FROM pg_class AS c WHERE oid = {} AND {}::bool IS NOT FALSE",
            table.oid,
            setting("enabled")
        );
        let Some([name]) = rows(&self.session, &sql).await?.pop() else { return Ok(None) };
        let command = match (table.vacuum, table.analyze) {
            (true, true) => "VACUUM ANALYZE",
            (true, false) => "VACUUM",
            (false, _) => "ANALYZE",
        };
        self.session.simple_within(&format!("{command} {name}"), TIMEOUT).await?;
        Ok(Some(name))
    }

    /// Cancels the work if another session waits for its lock, as Postgres does with autovacuum. `other` leads to the
    /// same server.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn give_way(&self, other: &PostgresSession) -> Result<(), QueryError> {
        let sql = format!(
            "SELECT pg_cancel_backend({0}) FROM pg_stat_activity \
             WHERE CASE WHEN wait_event_type = 'Lock' THEN {0} = ANY (pg_blocking_pids(pid)) END LIMIT 1",
            self.pid
        );
        other.simple(&sql).await.map(drop)
    }
}
