//! The subscriptions of logical replication. A publisher does not send again what a subscription has confirmed, so
//! one that loses rows goes on without them.

use crate::query::{PostgresSession, QueryError};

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
