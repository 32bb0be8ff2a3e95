//! Clients that read lists and append to them in REPEATABLE READ transactions. A checker uses the
//! order of the values to find violations of snapshot isolation.
//! They use only the primary, because a standby may show old data.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::cluster::sql::SqlSession;
use crate::workload::history::{AttemptOutcome, ClientConnection, HistoryWriter, attempt};

/// Creates the table.
pub const TABLE: &str = "create table if not exists lists (key bigint primary key, vals text not null)";
/// Timeout of one statement.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of lists in use at a time.
const HOT: i64 = 6;
/// Appends per list before a new list replaces it, so that reads stay short.
const LONG: i64 = 24;

/// One step of a transaction.
#[derive(Debug, Clone, Copy)]
enum TransactionStep {
    Read(i64),
    Append(i64, i64),
}

/// Runs transactions until `stop` is true.
pub async fn transact(
    process: u16,
    servers: Vec<SocketAddr>,
    pace: Duration,
    mut random: Rng,
    (history_writer, next): (HistoryWriter, Arc<AtomicI64>),
    stop: watch::Receiver<bool>,
) {
    let mut line = ClientConnection::new(servers);
    // After an unknown result the client gets a new number, as in Jepsen: its old transaction may
    // still be open.
    let mut process = u64::from(process);
    while !*stop.borrow() {
        let _turn = history_writer.turn().await;
        let steps = steps(&mut random, &next);
        let done = match line.session().await {
            Some(session) => once(process, &steps, session, &history_writer).await,
            None => Some(AttemptOutcome::Failed),
        };
        if done != Some(AttemptOutcome::Ok) {
            line.drop_session();
            line.next();
        }
        if done == Some(AttemptOutcome::Unknown) {
            process += 1000;
        }
        tokio::time::sleep(pace).await;
    }
}

fn steps(random: &mut Rng, next: &AtomicI64) -> Vec<TransactionStep> {
    let mut steps: Vec<TransactionStep> = (0..random.u8(1..=3))
        .map(|_| {
            let value = next.load(Ordering::Relaxed);
            let key = value / (LONG * 6) * 6 + random.i64(0..HOT);
            if random.bool() {
                TransactionStep::Read(key)
            } else {
                TransactionStep::Append(key, next.fetch_add(1, Ordering::Relaxed))
            }
        })
        .collect();
    // Every transaction writes, so that its commit waits for standbys and a replica refuses it.
    let value = next.fetch_add(1, Ordering::Relaxed);
    let key = value / (LONG * 6) * 6 + random.i64(0..HOT);
    steps.push(TransactionStep::Append(key, value));
    steps
}

/// Runs one transaction and records its start and end. `None` if it could not begin.
async fn once(
    process: u64,
    steps: &[TransactionStep],
    session: &SqlSession,
    history_writer: &HistoryWriter,
) -> Option<AttemptOutcome> {
    let (outcome, rows) = attempt(
        session,
        "begin isolation level repeatable read; set local lock_timeout = '500ms'; select pg_is_in_recovery()",
        TIMEOUT,
    )
    .await;
    if outcome != AttemptOutcome::Ok || rows.into_iter().flatten().next().as_deref() != Some("f") {
        return None;
    }
    record(
        history_writer,
        "invoke",
        process,
        &steps.iter().map(|step| written(*step, None)).collect::<Vec<_>>(),
    );
    let mut done = Vec::new();
    for step in steps {
        let sql = match step {
            TransactionStep::Read(key) => format!("select vals from lists where key = {key}"),
            TransactionStep::Append(key, value) => format!(
                "insert into lists values ({key}, '{value}') on conflict (key) do update set vals = lists.vals || ',{value}'"
            ),
        };
        // If a statement fails, the transaction was not committed.
        match session.rows(&sql, TIMEOUT).await {
            Ok(rows) => {
                done.push(written(*step, Some(rows.into_iter().flatten().next().unwrap_or_default())));
            }
            Err(_) => {
                let _rolled_back = session.rows("rollback", TIMEOUT).await;
                let steps: Vec<Value> = steps.iter().map(|step| written(*step, None)).collect();
                record(history_writer, "fail", process, &steps);
                return Some(AttemptOutcome::Failed);
            }
        }
    }
    let (outcome, _) = attempt(session, "commit", TIMEOUT).await;
    let (word, steps) = match outcome {
        AttemptOutcome::Ok => ("ok", done),
        AttemptOutcome::Failed => ("fail", steps.iter().map(|step| written(*step, None)).collect()),
        AttemptOutcome::Unknown => ("info", steps.iter().map(|step| written(*step, None)).collect()),
    };
    record(history_writer, word, process, &steps);
    Some(outcome)
}

fn written(step: TransactionStep, read: Option<String>) -> Value {
    match step {
        TransactionStep::Append(key, value) => json!(["append", key, value]),
        TransactionStep::Read(key) => {
            let values = read.map(|text| {
                text.split(',').filter_map(|value| value.parse::<i64>().ok()).collect::<Vec<_>>()
            });
            json!(["r", key, values])
        }
    }
}

fn record(history_writer: &HistoryWriter, word: &str, process: u64, steps: &[Value]) {
    let time = history_writer.now() * 1000;
    let line = json!({"type": word, "process": process, "time": time, "value": steps}).to_string();
    history_writer.open().transactions.push(line);
}
