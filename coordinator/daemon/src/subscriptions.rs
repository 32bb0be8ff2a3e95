//! Makes the subscriptions of logical replication wait for the synchronous standbys, before they confirm rows to their
//! publishers (docs/src/concepts/slots.md).

use std::time::Duration;

use matriarch_config::SynchronousMode;
use matriarch_postgres::subscriptions;

use crate::background::Background;

/// How often the leader looks for subscriptions that do not wait. Postgres announces no new one.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the daemon.
pub async fn keep_synchronous(background: Background) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let settings = background.settings();
        let is_wanted = settings.cluster.synchronous.mode != SynchronousMode::Off && background.may_write();
        // The main loop reports a server that does not answer.
        let is_needed = match background.session().filter(|_| is_wanted) {
            Some(session) => subscriptions::any_without_standby(&session).await.unwrap_or(false),
            None => false,
        };
        let changed =
            if is_needed { subscriptions::wait_for_standby(&settings.local()).await } else { Ok(Vec::new()) };
        for name in changed.iter().flatten() {
            tracing::info!(
                "the subscription {name} now has synchronous_commit = on, so that a failover loses none of its rows"
            );
        }
        background.retries.state(
            "protect the rows of subscriptions",
            changed.err().map(|error| error.to_string()),
            "in its database, run ALTER SUBSCRIPTION name SET (synchronous_commit = on)",
        );
    }
}
