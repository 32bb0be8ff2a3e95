//! The checks of a restore drill: `pg_amcheck`, the operator's queries, and tables that are compared
//! with the running cluster.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api::backups::DrillResult;
use config::DrillSettings;

use super::scratch::ScratchServer;
use super::tool::LONG_TIMEOUT;
use crate::postgres::ConnectTarget;
use crate::postgres::query::{PostgresSession, SessionTimeouts};

/// Time limits for one check.
pub(super) const CHECK_TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(3600), statement_timeout: Duration::from_secs(3600) };
/// A row has the same text on both servers only with the same settings.
const ROW_FORMAT: &str = "SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY'; SET IntervalStyle = 'postgres'; \
     SET extra_float_digits = 3; SET bytea_output = 'hex'; SET lc_monetary = 'C'";
/// How many rows may differ in a table that clients change during the drill, at least.
const ROWS_IN_FLIGHT: u64 = 100;
/// How many characters of the report of `pg_amcheck` are kept.
const MAX_REPORT_CHARS: usize = 600;

/// The content of a table, as far as a drill compares it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TableContent {
    rows: u64,
    checksum: Option<String>,
}

/// A table of the running cluster at the restore point.
#[derive(Debug)]
pub(super) struct TableSample {
    table: String,
    with_checksum: bool,
    content: TableContent,
}

/// Connects for the comparison of tables.
pub(super) async fn open(server: &ConnectTarget) -> anyhow::Result<PostgresSession> {
    let session = PostgresSession::open(server, CHECK_TIMEOUTS).await?;
    session.simple(ROW_FORMAT).await?;
    Ok(session)
}

/// Reads the tables that the drill compares.
///
/// # Errors
/// If a table does not exist.
pub(super) async fn sample(
    live: &PostgresSession,
    drill: &DrillSettings,
) -> anyhow::Result<Vec<TableSample>> {
    let counted = drill.row_counts.iter().map(|table| (table, false));
    let mut samples = Vec::new();
    for (table, with_checksum) in counted.chain(drill.checksums.iter().map(|table| (table, true))) {
        let content = read(live, table, with_checksum).await;
        let content = content.context("correct drill.row_counts, drill.checksums or drill.database")?;
        samples.push(TableSample { table: table.clone(), with_checksum, content });
    }
    Ok(samples)
}

async fn read(session: &PostgresSession, table: &str, with_checksum: bool) -> anyhow::Result<TableContent> {
    let (schema, name) = table.split_once('.').unwrap_or(("public", table));
    let [schema, name] = [schema, name].map(|part| part.replace('"', "\"\""));
    // A sum does not depend on the order of the rows.
    let sum = "sum(('x' || substr(md5(ROW(t.*)::text), 1, 15))::bit(60)::int8)";
    let sql = format!(
        "SELECT count(*), {} FROM \"{schema}\".\"{name}\" AS t",
        if with_checksum { sum } else { "NULL" }
    );
    let rows = session.simple(&sql).await.with_context(|| format!("the table {table} cannot be read"))?;
    let column = |at: usize| rows.first()?.get(at)?.clone();
    let rows = column(0).and_then(|count| count.parse().ok()).context("Postgres gave no answer")?;
    Ok(TableContent { rows, checksum: column(1) })
}

/// Runs all checks, and adds the outcome of each to `result`.
///
/// # Errors
/// If one of the servers refuses the connection.
pub(super) async fn run(
    server: &ScratchServer,
    drill: &DrillSettings,
    (live, copy): (&ConnectTarget, &ConnectTarget),
    samples: Vec<TableSample>,
    result: &mut DrillResult,
) -> anyhow::Result<()> {
    let mut add = |outcome: anyhow::Result<String>| match outcome {
        Ok(text) => result.passed.push(text),
        Err(error) => result.problems.push(format!("{error:#}")),
    };
    let session = open(copy).await?;
    for sample in samples {
        add(compare(&sample, &session, live).await);
    }
    session.simple("SET search_path = \"$user\", public").await?;
    for (sql, expected) in &drill.queries {
        add(query(&session, sql, expected).await);
    }
    if drill.amcheck {
        // It is part of PostgreSQL since version 14.
        add(if session.version() < 140_000 {
            Ok("no pg_amcheck in this version".to_owned())
        } else {
            amcheck(server).await
        });
    }
    Ok(())
}

async fn compare(
    sample: &TableSample,
    copy: &PostgresSession,
    live: &ConnectTarget,
) -> anyhow::Result<String> {
    let restored = read(copy, &sample.table, sample.with_checksum).await.context("in the copy")?;
    let is_changing = restored != sample.content
        && read(&open(live).await?, &sample.table, sample.with_checksum).await? != sample.content;
    compare_table(sample, &restored, is_changing)
}

/// Compares a table of the copy with the sample. A commit at the moment of the restore point can be
/// in the copy and not in the sample. Then the table of the cluster has changed since the sample.
fn compare_table(sample: &TableSample, restored: &TableContent, is_changing: bool) -> anyhow::Result<String> {
    let (table, rows, live_rows) = (&sample.table, restored.rows, sample.content.rows);
    if *restored == sample.content {
        let checksum = if sample.with_checksum { ", the same checksum" } else { "" };
        return Ok(format!("{table}: {rows} rows as in the cluster{checksum}"));
    }
    if is_changing && rows.abs_diff(live_rows) <= ROWS_IN_FLIGHT.max(live_rows / 100) {
        return Ok(format!(
            "{table}: {rows} rows, and {live_rows} in the cluster; clients changed it at that moment"
        ));
    }
    ensure!(rows == live_rows, "{table} has {rows} rows in the copy, and had {live_rows} in the cluster");
    bail!("{table} has another checksum in the copy than in the cluster")
}

async fn query(copy: &PostgresSession, sql: &str, expected: &str) -> anyhow::Result<String> {
    let rows = copy.simple(sql).await.with_context(|| format!("the query {sql:?} failed"))?;
    // As `psql -At` prints it.
    let line = |row: Vec<Option<String>>| {
        row.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>().join("|")
    };
    let answer = rows.into_iter().map(line).collect::<Vec<_>>().join("\n");
    let is_same = answer == expected.trim_end()
        || matches!((answer.as_str(), expected), ("t", "true") | ("f", "false"));
    // Every client of the REST API can read the result, so it does not contain the answer.
    ensure!(is_same, "the query {sql:?} did not answer {expected:?}");
    Ok(format!("the query {sql:?} answered {expected:?}"))
}

async fn amcheck(server: &ScratchServer) -> anyhow::Result<String> {
    let address = &server.address;
    let program = server.priority.program(server.paths.program("pg_amcheck"));
    let output = program
        .args(["--all", "--install-missing", "--heapallindexed", "--no-password"])
        .args(["-h", &address.host, "-p", &address.port.to_string(), "-U", &address.login.user])
        .env("PGOPTIONS", "-c default_transaction_read_only=off -c statement_timeout=0")
        .in_c_locale()
        .run(LONG_TIMEOUT)
        .await?;
    let report = format!("{} {}", output.text(), output.errors());
    let report: String =
        report.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_REPORT_CHARS).collect();
    ensure!(output.code == Some(0), "pg_amcheck failed: {report}");
    Ok("pg_amcheck found no damage".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_that_clients_change_may_differ() {
        let content = |rows, checksum: &str| TableContent { rows, checksum: Some(checksum.to_owned()) };
        let sample =
            TableSample { table: "t".to_owned(), with_checksum: true, content: content(50_000, "1") };
        let judged = |rows, checksum, is_changing| {
            compare_table(&sample, &content(rows, checksum), is_changing).map_err(|error| error.to_string())
        };
        judged(50_000, "1", false).unwrap();
        judged(50_400, "2", true).unwrap();
        assert!(judged(50_000, "2", false).unwrap_err().contains("another checksum"));
        assert!(judged(49_999, "2", false).unwrap_err().contains("49999 rows in the copy"));
        judged(40_000, "2", true).unwrap_err();
    }
}
