//! The subscriptions of logical replication. A publisher does not send again what a subscription has confirmed, so
//! one that loses rows goes on without them.

use crate::ConnectTarget;
use crate::query::{PostgresSession, QueryError, SessionTimeouts};

/// The condition for a subscription that confirms rows before a standby has them. That is the default of Postgres,
/// whatever `synchronous_commit` the server has.
const WITHOUT_STANDBY: &str = "pg_catalog.lower(subsynccommit) IN ('off', 'local', 'false', 'no', '0')";

async fn names(session: &PostgresSession, sql: &str) -> Result<Vec<String>, QueryError> {
    Ok(session.simple(sql).await?.into_iter().flatten().flatten().collect())
}

/// Returns the names of the enabled subscriptions of all databases.
pub async fn enabled(session: &PostgresSession) -> Result<Vec<String>, QueryError> {
    names(session, "SELECT subname FROM pg_catalog.pg_subscription WHERE subenabled ORDER BY 1").await
}

/// Disables the subscriptions of all databases in restored data, and returns their names. It changes the shared
/// catalog, because `ALTER SUBSCRIPTION` needs a session in each database, and runs its event triggers.
pub async fn disable(session: &PostgresSession) -> Result<Vec<String>, QueryError> {
    let sql = "UPDATE pg_catalog.pg_subscription SET subenabled = false WHERE subenabled RETURNING subname";
    names(session, sql).await
}

/// Returns true if a subscription of any database would confirm rows that no standby has.
pub async fn any_without_standby(session: &PostgresSession) -> Result<bool, QueryError> {
    let sql = format!("SELECT 1 FROM pg_catalog.pg_subscription WHERE {WITHOUT_STANDBY}");
    Ok(!session.simple(&sql).await?.is_empty())
}

/// Sets `synchronous_commit = on` for those subscriptions, and returns their names. Their workers use it from their
/// next transaction on. Like [`disable`], it changes the shared catalog.
pub async fn wait_for_standby(server: &ConnectTarget) -> Result<Vec<String>, QueryError> {
    let session = PostgresSession::open(server, SessionTimeouts::default()).await?;
    // The change must count at once, most of all while no standby answers. Without the lock, a concurrent
    // `ALTER SUBSCRIPTION` would fail. The wait for it ends before Postgres looks for a deadlock.
    let sql = format!(
        "BEGIN READ WRITE; SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '200ms'; \
         LOCK pg_catalog.pg_subscription IN SHARE ROW EXCLUSIVE MODE; \
         UPDATE pg_catalog.pg_subscription SET subsynccommit = 'on' WHERE {WITHOUT_STANDBY} \
         RETURNING subname; COMMIT"
    );
    names(&session, &sql).await
}
