//! Reads what the clients of a server do, and ends their sessions.

use std::cmp::Reverse;

use matriarch_api::activity::{Activity, DeadRows, NOTABLE, SYNC_REP};
use matriarch_api::command::activity::EndSession;
use matriarch_config::quoting::identifier;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::query::{PostgresSession, QueryError};
use crate::status_query::as_bytes;

/// The number of statements and of tables that are listed.
const LISTED: usize = 10;
/// Longer texts are cut off. In characters.
const MAX_TEXT: usize = 500;
const STARTED: &str = "(date_part('epoch', backend_start) * 1e6)::int8";
const IS_LISTED: &str = "backend_type IN ('client backend', 'autovacuum worker') AND pid <> pg_backend_pid()";
/// The columns that only people need.
const NAMES: &str = ", CASE WHEN usesysid IS NOT NULL THEN pg_get_userbyid(usesysid) END AS user, \
     (pg_identify_object('pg_database'::regclass, datid, 0)).name AS database, application_name AS application, \
     host(client_addr) AS client, query";

/// Reads the sessions. Without `names`, idle ones are left out too. No table is read, so no lock of a client delays it.
pub async fn sessions(session: &PostgresSession, names: bool) -> Result<Activity, QueryError> {
    let age = |column| format!("greatest(0, floor(date_part('epoch', now() - {column})))::int8");
    let (columns, filter) = if names { (NAMES, "") } else { ("", "AND state <> 'idle'") };
    // Each call of pg_blocking_pids holds up all locking for a moment, so only the longest waits get one.
    let rows = format!(
        "SELECT pid, {STARTED} AS started, backend_type = 'client backend' AS is_client, state, {} AS state_seconds, \
         CASE WHEN xact_start IS NOT NULL THEN {} END AS transaction_seconds, \
         CASE WHEN wait_event_type = 'Lock' OR wait_event = '{SYNC_REP}' THEN wait_event END AS waits_for, \
         CASE WHEN wait_event_type = 'Lock' \
           AND row_number() OVER (PARTITION BY wait_event_type ORDER BY wait_event = 'advisory', state_change) <= 50 \
           THEN pg_blocking_pids(pid) END AS blocked_by{columns} \
         FROM pg_stat_get_activity(NULL) WHERE {IS_LISTED} {filter} ORDER BY xact_start, state_change",
        age("state_change"),
        age("xact_start")
    );
    // This session takes one connection too.
    let limit = "current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int - 1";
    let (sessions, connections_max) =
        read(session, &format!("json_build_array({}, {limit})", list(&rows))).await?;
    let found = Activity { sessions, connections_max, ..Activity::default() };
    Ok(Activity { blockers: found.blockers().into_iter().map(|(pid, _)| pid).collect(), ..found })
}

/// Returns a number that grows when a write transaction ends.
pub async fn ended_transactions(session: &PostgresSession) -> Result<u64, QueryError> {
    read(session, "txid_snapshot_xmax(txid_current_snapshot())").await
}

/// Adds the age of transaction IDs, and prepared transactions. Returns the databases that accept connections.
pub async fn add_databases(
    session: &PostgresSession,
    activity: &mut Activity,
) -> Result<Vec<String>, QueryError> {
    let sql = "(SELECT json_agg(json_build_array(datname, greatest(0, age(datfrozenxid)), datallowconn AND NOT datistemplate)) FROM pg_database)";
    let all: Vec<(String, u64, bool)> = read(session, sql).await?;
    let prepared = format!(
        "(SELECT coalesce(json_agg(note), '[]') FROM (SELECT format('The transaction %L in the database %I has been prepared since %s, \
         and keeps its locks until COMMIT PREPARED or ROLLBACK PREPARED', gid, database, prepared::timestamptz(0)) AS note \
         FROM pg_prepared_xacts WHERE prepared < now() - interval '{NOTABLE} s' ORDER BY prepared LIMIT {LISTED}) oldest)"
    );
    activity.notes.extend(read::<Vec<String>>(session, &prepared).await?);
    activity.xid_ages = all.iter().map(|(name, age, _)| (name.clone(), *age)).collect();
    Ok(all.into_iter().filter_map(|(name, _, is_open)| is_open.then_some(name)).collect())
}

/// Adds the tables of the session's database, and the slow statements if it has `pg_stat_statements`.
pub async fn add_database(session: &PostgresSession, activity: &mut Activity) -> Result<(), QueryError> {
    let tables = format!(
        "SELECT concat(current_database(), '.', oid::regclass) AS table, pg_stat_get_dead_tuples(oid) AS dead, \
         pg_stat_get_live_tuples(oid) AS live FROM pg_class WHERE relkind IN ('r', 'm') AND pg_stat_get_dead_tuples(oid) > 0 \
         AND relnamespace NOT IN ('pg_catalog'::regnamespace, 'information_schema'::regnamespace) ORDER BY 2 DESC LIMIT {LISTED}"
    );
    activity.tables.extend(read::<Vec<DeadRows>>(session, &list(&tables)).await?);
    activity.tables.sort_by_key(|table| Reverse(table.dead));
    activity.tables.truncate(LISTED);
    // The owner of a schema could put other code under this name, and it would run as a superuser.
    let schema = "SELECT nspname FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_roles r ON r.oid = \
         CASE WHEN nspowner::regrole::text = 'pg_database_owner' THEN (SELECT datdba FROM pg_database WHERE datname = current_database()) \
         ELSE nspowner END WHERE proname = 'pg_stat_statements' AND probin LIKE '%pg_stat_statements' AND rolsuper";
    if activity.statements.is_empty()
        && let Some(schema) = session.simple(schema).await?.into_iter().flatten().flatten().next()
    {
        let rows = format!(
            "SELECT calls, mean_exec_time AS mean_ms, coalesce(query, '') AS query FROM {}.pg_stat_statements(true) ORDER BY 2 DESC LIMIT {LISTED}",
            identifier(&schema)
        );
        activity.statements = read(session, &list(&rows)).await?;
    }
    Ok(())
}

/// Cancels the statement of a session, or terminates it. Returns false if it has ended.
pub async fn end_session(session: &PostgresSession, request: EndSession) -> Result<bool, QueryError> {
    let EndSession { pid, started, terminate } = request;
    let signal = match terminate {
        true => "pg_terminate_backend(pid)".to_owned(),
        false => {
            format!("CASE WHEN wait_event IS DISTINCT FROM '{SYNC_REP}' THEN pg_cancel_backend(pid) END")
        }
    };
    let sql = format!(
        "SELECT {signal} FROM pg_stat_get_activity({pid}) WHERE {IS_LISTED} AND pid = {pid} AND {STARTED} = {started}"
    );
    Ok(session.simple(&sql).await? == [[Some("t".to_owned())]])
}

/// Returns an expression for the rows of a query as a JSON array.
fn list(rows: &str) -> String {
    format!("(SELECT coalesce(json_agg(r), '[]') FROM ({rows}) r)")
}

/// Evaluates an expression whose text is JSON.
async fn read<T: DeserializeOwned>(session: &PostgresSession, expression: &str) -> Result<T, QueryError> {
    let rows = session
        .query(&format!("SELECT {} FROM (SELECT {expression}::text AS found) t", as_bytes("found")), &[])
        .await?;
    let parse = || {
        let mut value =
            serde_json::from_str(&String::from_utf8_lossy(rows.first()?.try_get(0).ok()?)).ok()?;
        clean(&mut value);
        serde_json::from_value(value).ok()
    };
    parse().ok_or(QueryError::Answer("activity"))
}

/// Removes null fields, and makes the texts of clients safe to show.
fn clean(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(clean),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            if let Some(Value::String(query)) = fields.get_mut("query") {
                *query = without_literals(query);
            }
            fields.values_mut().for_each(clean);
        }
        // A terminal would obey control characters.
        Value::String(text) => {
            *text = text.chars().take(MAX_TEXT).map(|c| if c.is_control() { ' ' } else { c }).collect();
        }
        _ => {}
    }
}

/// Returns a statement in one line, up to its first string. A string may be a password, which no user of the REST API
/// may read. Where it ends depends on the settings of that session, so the rest is left out too.
fn without_literals(query: &str) -> String {
    let is_parameter = |at: usize| query.as_bytes().get(at + 1).is_some_and(u8::is_ascii_digit);
    let end = query
        .char_indices()
        .find(|(at, c)| *c == '\'' || (*c == '$' && !is_parameter(*at)))
        .map(|(at, _)| at);
    let words = end.and_then(|end| query.get(..end)).unwrap_or(query).split_whitespace();
    words.chain(end.map(|_| "...")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn strings_and_control_characters_are_not_shown() {
        for (query, shown) in [
            ("alter role a\n  password 'hidden'", "alter role a password ..."),
            ("select f($x$hidden$x$)", "select f( ..."),
            ("update t set a = $1 /*\u{7}*/", "update t set a = $1 /* */"),
        ] {
            let mut row = json!({"query": query, "client": null});
            super::clean(&mut row);
            assert_eq!(row, json!({"query": shown}));
        }
    }
}
