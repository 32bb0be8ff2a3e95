//! Publishes how many clients wait in the pool of this member. Postgres does not see them.

use std::sync::Arc;

use matriarch_api::activity::PoolWaits;
use matriarch_member::pgbouncer::console::Console;

use crate::background::Background;

/// Reads the waits. Without a console, no client is known to wait.
pub(super) async fn publish(background: &Background, console: Option<&Console>) {
    let rows = match console {
        Some(console) => console.run("SHOW POOLS").await.unwrap_or_default(),
        None => Vec::new(),
    };
    let column = |name: &'static str| rows.iter().filter_map(move |row| row.get(name)?.parse::<u64>().ok());
    let waits =
        PoolWaits { clients: column("cl_waiting").sum(), longest: column("maxwait").max().unwrap_or(0) };
    background.status.send_if_modified(|status| {
        let is_new = status.postgres.pool_waits != waits;
        if is_new {
            Arc::make_mut(status).postgres.pool_waits = waits;
        }
        is_new
    });
}
