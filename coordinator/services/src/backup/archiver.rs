//! Reads the progress of the WAL archiver of the local primary.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

/// Time between two queries.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limits for short statements. A commit may wait for a synchronous standby.
pub(super) const LONG_TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(60), statement_timeout: Duration::from_secs(60) };

/// Runs a statement, and returns the first value of its answer.
pub(super) async fn query_value(session: &PostgresSession, sql: &str) -> anyhow::Result<String> {
    let rows = session.simple(sql).await?;
    rows.first().and_then(|row| row.first()?.clone()).context("Postgres gave no answer")
}

/// Returns when the last WAL segment was archived, in seconds since 1970, and the file at which the
/// archiver fails now.
pub(super) async fn status(session: &PostgresSession) -> anyhow::Result<(Option<u64>, Option<String>)> {
    let sql = "SELECT date_part('epoch', last_archived_time)::int8, \
               CASE WHEN last_failed_time > COALESCE(last_archived_time, '-infinity') THEN last_failed_wal END \
               FROM pg_stat_archiver";
    let rows = session.simple(sql).await?;
    let column = |at: usize| rows.first()?.get(at)?.clone();
    Ok((column(0).and_then(|at| at.parse().ok()), column(1)))
}

/// Waits until this WAL segment is archived. Does not end the segment.
///
/// # Errors
/// If that takes longer than `limit`.
pub(super) async fn wait_for(
    session: &PostgresSession,
    segment: &str,
    limit: Duration,
) -> anyhow::Result<()> {
    // Postgres removes the file `.done` together with the segment. A new segment has no file either,
    // until its first record is written.
    let sql = format!(
        "SELECT (pg_stat_file('pg_wal/archive_status/{segment}.done', true)).size IS NOT NULL \
         OR ((pg_stat_file('pg_wal/{segment}', true)).size IS NULL \
             AND pg_walfile_name(pg_current_wal_flush_lsn()) > '{segment}' COLLATE \"C\")"
    );
    let archived = async {
        while query_value(session, &sql).await? != "t" {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    tokio::time::timeout(limit, archived).await.map_err(|_| {
        anyhow!(
            "the WAL segment {segment} was not archived within {} s: read the Postgres log",
            limit.as_secs()
        )
    })?
}

/// Ends the current WAL segment, and waits until it is archived.
///
/// # Errors
/// If that takes longer than `limit`.
pub(super) async fn switch_and_wait(server: &ConnectTarget, limit: Duration) -> anyhow::Result<()> {
    let session = PostgresSession::open(server, LONG_TIMEOUTS).await?;
    // Postgres does not end an empty segment.
    let segment =
        query_value(&session, "SELECT pg_walfile_name(pg_create_restore_point('matriarch check'))").await?;
    session.simple("SELECT pg_switch_wal()").await?;
    wait_for(&session, &segment, limit).await
}
