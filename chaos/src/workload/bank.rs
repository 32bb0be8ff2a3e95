//! Clients that transfer money between accounts, and readers on every node that check the balances.
//! The sum must stay the same, and no balance may be negative.

use std::net::SocketAddr;
use std::time::Duration;

use fastrand::Rng;
use tokio::sync::watch;

use crate::workload::history::{AttemptOutcome, Balance, ClientConnection, HistoryWriter, attempt};

/// Number of accounts.
pub const ACCOUNTS: u64 = 8;
/// Initial balance of each account.
pub const EACH: u64 = 100;
/// Timeout of one transaction.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the table and its rows.
#[must_use]
pub fn table() -> String {
    format!(
        "create table if not exists accounts (id int primary key, balance bigint not null check (balance >= 0)); \
         insert into accounts select n, {EACH} from generate_series(1, {ACCOUNTS}) n on conflict do nothing"
    )
}

/// Transfers money until `stop` is true.
pub async fn transfer(
    servers: Vec<SocketAddr>,
    pace: Duration,
    mut random: Rng,
    history_writer: HistoryWriter,
    stop: watch::Receiver<bool>,
) {
    let mut line = ClientConnection::new(servers);
    while !*stop.borrow() {
        let (from, to, amount) = (random.u64(1..=ACCOUNTS), random.u64(1..=ACCOUNTS), random.u8(1..=20));
        // Both updates are in one transaction. If the balance is too low, the transaction fails.
        let sql = format!(
            "begin; update accounts set balance = balance - {amount} where id = {from}; \
             update accounts set balance = balance + {amount} where id = {to}; commit"
        );
        if let Some(session) = line.session().await {
            let (outcome, _) = attempt(session, &sql, TIMEOUT).await;
            if let Some(count) = history_writer.open().transfers.get_mut(outcome as usize) {
                *count += 1;
            }
            if outcome != AttemptOutcome::Ok {
                line.drop_session();
                line.next();
            }
        } else {
            line.next();
        }
        tokio::time::sleep(pace).await;
    }
}

/// Reads the balances on one node until `stop` is true.
pub async fn count(
    node: u8,
    server: SocketAddr,
    pace: Duration,
    history_writer: HistoryWriter,
    stop: watch::Receiver<bool>,
) {
    let mut line = ClientConnection::new(vec![server]);
    while !*stop.borrow() {
        let sql = "select sum(balance), min(balance) from accounts";
        let rows = match line.session().await {
            Some(session) => session.rows(sql, TIMEOUT).await.ok(),
            None => None,
        };
        let row = rows.and_then(|rows| rows.into_iter().next()).unwrap_or_default();
        let cell = |n: usize| row.get(n).and_then(|text| text.parse().ok());
        match (cell(0), cell(1)) {
            (Some(sum), Some(least)) => {
                let at = history_writer.now();
                history_writer.open().balances.push(Balance { node, at, sum, least });
            }
            _ => line.drop_session(),
        }
        tokio::time::sleep(pace).await;
    }
}
