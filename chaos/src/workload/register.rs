//! Clients that change a row only if it still has the value that they read. If two changes from the
//! same value succeed, there are two histories.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use tokio::sync::watch;

use crate::workload::history::{
    AttemptOutcome, ClientConnection, CompareAndSet, HistoryWriter, Span, attempt, node_at,
};

/// Number of rows.
pub const ROWS: u8 = 4;
/// Timeout of one statement.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the table and its rows.
#[must_use]
pub fn table() -> String {
    format!(
        "create table if not exists registers (id int primary key, v bigint not null); \
         insert into registers select n, 0 from generate_series(0, {}) n on conflict do nothing",
        ROWS - 1
    )
}

/// Changes rows until `stop` is true.
pub async fn change(
    servers: Vec<SocketAddr>,
    pace: Duration,
    mut random: Rng,
    (history_writer, next): (HistoryWriter, Arc<AtomicI64>),
    stop: watch::Receiver<bool>,
) {
    let mut line = ClientConnection::new(servers);
    while !*stop.borrow() {
        let _turn = history_writer.turn().await;
        let row = random.u8(..ROWS);
        if !once(row, &mut line, &history_writer, &next).await {
            line.drop_session();
            line.next();
        }
        tokio::time::sleep(pace).await;
    }
}

/// Tries one change. Returns false if the client should use another server.
async fn once(
    row: u8,
    line: &mut ClientConnection,
    history_writer: &HistoryWriter,
    next: &AtomicI64,
) -> bool {
    let pinned = line.server().and_then(|server| node_at(server.ip()));
    let Some(session) = line.session().await else { return false };
    let read = session.rows(&format!("select v from registers where id = {row}"), TIMEOUT).await;
    let old = read.ok().and_then(|rows| rows.into_iter().flatten().next()?.parse::<i64>().ok());
    let Some(old) = old else { return false };
    let new = next.fetch_add(1, Ordering::Relaxed);
    let sql =
        format!("update registers set v = {new} where id = {row} and v = {old} returning inet_server_addr()");
    let from = history_writer.now();
    let (outcome, rows) = attempt(session, &sql, TIMEOUT).await;
    let when = Span { from, to: history_writer.now() };
    // No row was updated, because its value had changed meanwhile.
    let outcome =
        if outcome == AttemptOutcome::Ok && rows.is_empty() { AttemptOutcome::Failed } else { outcome };
    let node =
        rows.into_iter().flatten().next().and_then(|address| node_at(address.parse().ok()?)).or(pinned);
    history_writer.open().changes.push(CompareAndSet { row, old, new, node, when, outcome });
    outcome != AttemptOutcome::Unknown
}
