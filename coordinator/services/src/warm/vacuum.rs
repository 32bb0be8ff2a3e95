//! After a promotion or a crash, runs VACUUM and ANALYZE for the tables that were due on the earlier server.

use std::time::Duration;

use matriarch_api::command::warm::DueTable;
use matriarch_postgres::query::QueryError;
use matriarch_postgres::upgrade::rows;
use matriarch_postgres::vacuum::Worker;

use super::Warmer;

/// How often a new primary is looked for. The first seconds belong to the clients.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the work looks for sessions that wait for it. That is the default of `deadlock_timeout`, after which
/// Postgres cancels autovacuum.
const LOCK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a pass in which a table was locked, or failed.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// The passes after which the remaining tables are left to autovacuum.
const MAX_PASSES: u32 = 20;

impl Warmer {
    /// Runs as long as the daemon.
    pub(super) async fn process_inherited_tables(&self) {
        let (mut status, mut passes) = (self.background.status.subscribe(), 0);
        let inherit = async {
            let mut known = None;
            while status.changed().await.is_ok() {
                let now = status.borrow_and_update().clone();
                let server = now.postgres.server.as_ref().map(|it| (it.timeline, it.started_epoch.to_bits()));
                // This must come before the new primary's first reading, which replaces `seen`.
                if now.postgres.writable && std::mem::replace(&mut known, server) != server {
                    self.due.send_modify(|due| {
                        due.inherited.append(&mut due.seen);
                        due.inherited.sort();
                        due.inherited.dedup();
                    });
                }
            }
        };
        let process = async {
            loop {
                tokio::time::sleep(if passes == 0 { POLL_INTERVAL } else { RETRY_DELAY }).await;
                if self.due.borrow().inherited.is_empty() {
                    passes = 0;
                } else if self.background.may_write() && self.has_autovacuum().await {
                    passes += 1;
                    self.pass(passes == MAX_PASSES).await;
                }
            }
        };
        tokio::join!(inherit, process);
    }

    /// False if the operator has turned autovacuum off. The tables then wait until it is on again.
    async fn has_autovacuum(&self) -> bool {
        let Some(session) = self.background.session().await else { return false };
        rows(&session, "SHOW autovacuum").await.is_ok_and(|found| found == [["on"]])
    }

    /// Tries each table once.
    async fn pass(&self, is_last: bool) {
        let tables = self.due.borrow().inherited.clone();
        for of_database in tables.chunk_by(|one, other| one.database == other.database) {
            let mut worker = None;
            for table in of_database {
                if !self.background.may_write() && !is_last {
                    return;
                }
                match self.process(&mut worker, table).await {
                    Ok(None) => {}
                    Ok(Some(name)) => {
                        tracing::info!(
                            "{name} in {} was due for autovacuum on the previous primary: done",
                            table.database
                        );
                    }
                    Err(error) if is_last => {
                        tracing::warn!("a table in {} is left to autovacuum: {error}", table.database);
                    }
                    Err(_) => continue,
                }
                self.due.send_modify(|due| due.inherited.retain(|other| other != table));
            }
        }
    }

    async fn process(
        &self,
        worker: &mut Option<Worker>,
        table: &DueTable,
    ) -> Result<Option<String>, QueryError> {
        let worker = match worker {
            Some(worker) => worker,
            None => worker.insert(
                Worker::connect(&self.background.settings().local().in_database(&table.database)).await?,
            ),
        };
        let give_way = async {
            loop {
                tokio::time::sleep(LOCK_INTERVAL).await;
                if let Some(session) = self.background.session().await {
                    // The next look follows in a second.
                    let _ = worker.give_way(&session).await;
                }
            }
        };
        tokio::select! {
            done = worker.process(table) => done,
            never = give_way => never,
        }
    }
}
