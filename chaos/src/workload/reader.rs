//! Readers that always use the same node. Rows that they have read must not vanish, and the
//! position of a standby must never go back within one connection.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;

use crate::workload::history::{ClientConnection, HistoryWriter, RowsRead, lsn};

/// Timeout of one query.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Reads until `stop` is true.
pub async fn read(
    node: u8,
    server: SocketAddr,
    pace: Duration,
    history_writer: HistoryWriter,
    stop: watch::Receiver<bool>,
) {
    let mut line = ClientConnection::new(vec![server]);
    let sql = "select pg_is_in_recovery(), \
               case when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_lsn() end, \
               (select string_agg(id::text, ',') from (select id from writes order by id desc limit 20) newest)";
    while !*stop.borrow() {
        let _turn = history_writer.turn().await;
        let rows = match line.session().await {
            Some(session) => session.rows(sql, TIMEOUT).await.ok(),
            None => None,
        };
        match rows.and_then(|rows| rows.into_iter().next()) {
            Some(row) => {
                let cell = |n: usize| row.get(n).map(String::as_str).unwrap_or_default();
                let seen = cell(2).split(',').filter_map(|id| id.parse().ok()).collect();
                let (session, at) = (line.sessions, history_writer.now());
                let (recovery, lsn) = (cell(0) == "t", lsn(cell(1)));
                history_writer.open().looks.push(RowsRead { node, session, at, seen, recovery, lsn });
            }
            None => line.drop_session(),
        }
        tokio::time::sleep(pace).await;
    }
}
