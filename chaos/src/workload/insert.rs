//! Clients that insert rows with unique ids. Some follow the primary. One per node tries every 50
//! ms, whatever the node's role is, which shows when each node accepted writes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::workload::history::{
    AttemptOutcome, ClientConnection, HistoryWriter, Insert, Span, attempt, lsn, node_at,
};

/// Creates the table.
pub const TABLE: &str = "create table if not exists writes (id bigint primary key, client int)";
/// Timeout of one insert. After it the result is unknown.
const TIMEOUT: Duration = Duration::from_secs(2);

/// One client.
#[derive(Debug)]
pub struct Inserter {
    /// Its table, with the columns of [`TABLE`].
    pub table: &'static str,
    /// The client's number.
    pub client: u16,
    /// Its servers. It writes to the first that accepts writes.
    pub servers: Vec<SocketAddr>,
    /// Interval between two attempts.
    pub pace: Duration,
    /// The next id, shared by all clients.
    pub next: Arc<AtomicI64>,
    /// The journal.
    pub history_writer: HistoryWriter,
}

impl Inserter {
    /// Inserts rows until `stop` is true.
    pub async fn run(self, stop: watch::Receiver<bool>) {
        let mut line = ClientConnection::new(self.servers.clone());
        while !*stop.borrow() {
            let began = matriarch_dcs::Moment::now();
            let acked = self.once(&mut line).await;
            if !acked {
                line.next();
            }
            let rest = self.pace.saturating_sub(matriarch_dcs::Moment::now().since(began));
            // Pause also after an immediate refusal, to leave CPU time for other processes.
            tokio::time::sleep(rest.max(Duration::from_millis(1))).await;
        }
    }

    async fn once(&self, line: &mut ClientConnection) -> bool {
        let pinned = line.server().and_then(|server| node_at(server.ip()));
        let (table, client) = (self.table, self.client);
        let Some(session) = line.session().await else { return false };
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let sql = format!(
            "insert into {table} values ({id}, {client}) returning inet_server_addr(), \
             ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int, pg_current_wal_insert_lsn()"
        );
        let from = self.history_writer.now();
        let (outcome, rows) = attempt(session, &sql, TIMEOUT).await;
        let when = Span { from, to: self.history_writer.now() };
        let row = rows.into_iter().next().unwrap_or_default();
        let cell = |n: usize| row.get(n).map(String::as_str).unwrap_or_default();
        let node = cell(0).parse().ok().and_then(node_at).or(pinned);
        let (timeline, lsn) = (cell(1).parse().unwrap_or_default(), lsn(cell(2)));
        self.history_writer.open().inserts.push(Insert { id, client, node, when, outcome, timeline, lsn });
        if outcome == AttemptOutcome::Unknown {
            line.drop_session();
        }
        outcome == AttemptOutcome::Ok
    }
}
