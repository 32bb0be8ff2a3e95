//! Clients that insert unique rows all the time, and the check of these rows at the end.
//! An insert is *ok* if its commit returned without a warning, *failed* if the server refused it,
//! and otherwise *unknown*. Only ok rows must exist.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context;
use matriarch_dcs::Moment;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_postgres::Statement;

use crate::cluster::machine_load;
use crate::cluster::sql::SqlSession;
use crate::cluster::wait::until;

pub mod append;
pub mod applications;
pub mod bank;
pub mod churn;
pub mod clients;
pub mod history;
pub mod insert;
pub mod reader;
pub mod register;
pub mod uri;
pub mod verified;

/// Timeout of a login on an idle machine. A frozen server accepts connections but does not answer.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of one insert. After it the result is unknown.
const INSERT_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest pause after every server has refused, to leave CPU time for the recovery.
const RETRY_PAUSE: Duration = Duration::from_millis(3);
/// The pause of each client of [`Workload::everywhere`].
const EVERYWHERE_PAUSE: Duration = Duration::from_millis(40);
/// Number of acknowledged writes that show that writes work. It is low enough for slow machines.
const ENOUGH: usize = 30;

/// The timeout of a login now. With a fixed one, a busy machine would do nothing but logins that end too late.
fn connect_timeout() -> Duration {
    machine_load::stretch(CONNECT_TIMEOUT)
}

/// What a client knows about one insert.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InsertOutcome {
    /// The server acknowledged the commit.
    Ok,
    /// The server refused; the row cannot exist.
    Failed,
    /// Anything else; the row may exist.
    Unknown,
}

/// One insert.
#[derive(Debug, Clone, Copy)]
pub struct InsertRecord {
    /// The row's id, never used twice.
    pub id: i64,
    /// The server that it was sent to.
    pub server: SocketAddr,
    /// When it was sent.
    pub sent: Moment,
    /// When the answer arrived or the timeout ended.
    pub answered: Moment,
    /// The result.
    pub outcome: InsertOutcome,
}

/// The result of comparing the clients' records with the rows.
#[derive(Debug, Clone)]
pub struct WorkloadVerdict {
    /// Inserts sent.
    pub sent: usize,
    /// Inserts acknowledged.
    pub acked: usize,
    /// Inserts with an unknown result.
    pub unknown: usize,
    /// Acknowledged rows that are missing. Must be empty.
    pub lost: Vec<i64>,
    /// Rows that no client sent, or whose insert was refused. Must be empty.
    pub phantom: Vec<i64>,
    /// The longest time between two acknowledgements.
    pub outage: Duration,
}

#[derive(Debug, Default)]
struct InsertLog {
    next: AtomicI64,
    records: Mutex<Vec<InsertRecord>>,
}

/// Running clients. They stop when this is dropped.
#[derive(Debug)]
pub struct Workload {
    shared: Arc<InsertLog>,
    clients: JoinSet<()>,
    stop: watch::Sender<bool>,
}

impl Workload {
    /// Creates the table and starts one client that writes to the first server that accepts writes.
    ///
    /// # Errors
    /// If no server creates the table within a minute.
    pub async fn start(servers: &[SocketAddr], pause: Duration) -> anyhow::Result<Self> {
        let table = until(Duration::from_secs(60), "a server that takes a table", async || {
            for server in servers {
                let Ok(session) = SqlSession::open(*server, connect_timeout()).await else { continue };
                let made =
                    session.rows("create table if not exists writes (id bigint primary key)", INSERT_TIMEOUT);
                if made.await.is_ok() {
                    return Ok(Some(()));
                }
            }
            Ok(None)
        });
        table.await?;
        let (stop, _) = watch::channel(false);
        let mut workload = Self { shared: Arc::default(), clients: JoinSet::new(), stop };
        workload.add_client(servers, pause);
        Ok(workload)
    }

    /// Starts one client for all servers and one for each server, to detect a second primary.
    /// Returns after more than 60 acknowledged rows, so that a fault can follow at once.
    ///
    /// # Errors
    /// As [`Workload::start`], and if no writes are acknowledged.
    pub async fn everywhere(servers: &[SocketAddr]) -> anyhow::Result<Self> {
        let mut workload = Self::start(servers, EVERYWHERE_PAUSE).await?;
        for server in servers {
            workload.add_client(&[*server], EVERYWHERE_PAUSE);
        }
        let enough = async || Ok((workload.acked() > 60).then_some(()));
        until(Duration::from_secs(90), "sixty acknowledged rows", enough).await?;
        Ok(workload)
    }

    /// Adds a client. A client with a single server detects a second primary.
    pub fn add_client(&mut self, servers: &[SocketAddr], pause: Duration) {
        let client = WorkloadClient {
            shared: Arc::clone(&self.shared),
            servers: servers.iter().map(|server| (*server, None)).collect(),
            pause,
        };
        self.clients.spawn(client.run(self.stop.subscribe()));
    }

    /// Number of acknowledged inserts so far.
    #[must_use]
    pub fn acked(&self) -> usize {
        self.acks().len()
    }

    /// When the last acknowledgement arrived.
    #[must_use]
    pub fn last_ack(&self) -> Option<Moment> {
        let records = records(&self.shared);
        records.iter().rev().find(|record| record.outcome == InsertOutcome::Ok).map(|record| record.answered)
    }

    /// Number of acknowledged inserts that were sent after `moment`.
    #[must_use]
    pub fn acked_since(&self, moment: Moment) -> usize {
        let is_new = |record: &&InsertRecord| record.outcome == InsertOutcome::Ok && record.sent > moment;
        records(&self.shared).iter().filter(is_new).count()
    }

    /// The longest time without an acknowledgement that ended after `since`. The current gap counts
    /// too.
    #[must_use]
    pub fn outage_since(&self, since: Moment) -> Duration {
        let mut acks = self.acks();
        acks.push(Moment::now());
        longest_gap(&acks, since)
    }

    /// Waits until [`ENOUGH`] writes that were sent after `since` are acknowledged.
    ///
    /// # Errors
    /// If there are fewer after `limit`.
    pub async fn wait_acks_after(&self, since: Moment, limit: Duration) -> anyhow::Result<()> {
        until(limit, "acknowledged writes", async || {
            let records = records(&self.shared);
            let acked =
                records.iter().filter(|record| record.outcome == InsertOutcome::Ok && record.sent > since);
            Ok((acked.count() >= ENOUGH).then_some(()))
        })
        .await
    }

    /// Stops the clients and returns what they recorded.
    pub async fn stop(mut self) -> Vec<InsertRecord> {
        self.stop.send_replace(true);
        while self.clients.join_next().await.is_some() {}
        records(&self.shared).clone()
    }

    /// Stops the clients and compares their records with the rows of one server.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub async fn verdict(self, server: SocketAddr) -> anyhow::Result<WorkloadVerdict> {
        let records = self.stop().await;
        let limit = Duration::from_secs(30);
        let rows = SqlSession::open(server, limit).await?.rows("select id from writes", limit).await?;
        let ids: Result<BTreeSet<i64>, _> = rows.iter().flatten().map(|id| id.parse()).collect();
        Ok(judge(&records, &ids.context("read the ids of the rows")?))
    }

    fn acks(&self) -> Vec<Moment> {
        let records = records(&self.shared);
        records
            .iter()
            .filter(|record| record.outcome == InsertOutcome::Ok)
            .map(|record| record.answered)
            .collect()
    }
}

fn records(shared: &InsertLog) -> MutexGuard<'_, Vec<InsertRecord>> {
    shared.records.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Compares the clients' records with the rows that exist.
#[must_use]
pub fn judge(records: &[InsertRecord], present: &BTreeSet<i64>) -> WorkloadVerdict {
    let ids = |outcome: InsertOutcome| -> BTreeSet<i64> {
        records.iter().filter(|record| record.outcome == outcome).map(|record| record.id).collect()
    };
    let (acked, unknown) = (ids(InsertOutcome::Ok), ids(InsertOutcome::Unknown));
    let acks: Vec<Moment> = records
        .iter()
        .filter(|record| record.outcome == InsertOutcome::Ok)
        .map(|record| record.answered)
        .collect();
    WorkloadVerdict {
        sent: records.len(),
        acked: acked.len(),
        unknown: unknown.len(),
        lost: acked.difference(present).copied().collect(),
        phantom: present.iter().filter(|id| !acked.contains(id) && !unknown.contains(id)).copied().collect(),
        outage: longest_gap(&acks, Moment(0)),
    }
}

fn longest_gap(moments: &[Moment], since: Moment) -> Duration {
    let gaps = moments.iter().zip(moments.iter().skip(1)).filter(|(_, end)| **end > since);
    gaps.map(|(start, end)| end.since(*start)).max().unwrap_or_default()
}

/// One client, with its servers and their open connections.
struct WorkloadClient {
    shared: Arc<InsertLog>,
    servers: Vec<(SocketAddr, Option<(SqlSession, Statement)>)>,
    pause: Duration,
}

impl WorkloadClient {
    async fn run(mut self, stop: watch::Receiver<bool>) {
        let mut refused = 0;
        let mut at = 0;
        while !*stop.borrow() {
            let acked = match self.servers.get_mut(at) {
                Some((server, session)) => write(&self.shared, *server, session).await,
                None => false,
            };
            if acked {
                refused = 0;
                if !self.pause.is_zero() {
                    tokio::time::sleep(self.pause).await;
                }
                continue;
            }
            refused += 1;
            at = (at + 1) % self.servers.len().max(1);
            if refused >= self.servers.len() {
                refused = 0;
                tokio::time::sleep(self.pause.max(RETRY_PAUSE)).await;
            }
        }
    }
}

/// Tries one insert on one server. Returns true if it was acknowledged. Closes a broken connection.
async fn write(
    shared: &InsertLog,
    server: SocketAddr,
    session: &mut Option<(SqlSession, Statement)>,
) -> bool {
    if session.is_none() {
        *session = connect(server).await;
    }
    let Some((open, insert)) = session.as_ref() else { return false };
    let id = shared.next.fetch_add(1, Ordering::Relaxed);
    let sent = Moment::now();
    let answer = tokio::time::timeout(INSERT_TIMEOUT, open.client.execute(insert, &[&id])).await;
    let answered = Moment::now();
    let outcome = match &answer {
        Ok(Ok(_)) if open.take_warning() => InsertOutcome::Unknown,
        Ok(Ok(_)) => InsertOutcome::Ok,
        Ok(Err(err)) if is_refusal(err) => InsertOutcome::Failed,
        Ok(Err(_)) | Err(_) => InsertOutcome::Unknown,
    };
    records(shared).push(InsertRecord { id, server, sent, answered, outcome });
    if outcome != InsertOutcome::Ok && !is_read_only(&answer) {
        *session = None;
    }
    outcome == InsertOutcome::Ok
}

async fn connect(server: SocketAddr) -> Option<(SqlSession, Statement)> {
    let session = SqlSession::open(server, connect_timeout()).await.ok()?;
    let insert = session.client.prepare("insert into writes values ($1)");
    let insert = tokio::time::timeout(connect_timeout(), insert).await.ok()?.ok()?;
    Some((session, insert))
}

/// True for errors after which the row cannot exist: read-only transaction, serialization failure,
/// deadlock, server starting up or in recovery.
fn is_refusal(err: &tokio_postgres::Error) -> bool {
    err.code().is_some_and(|code| ["25006", "40001", "40P01", "57P03"].contains(&code.code()))
}

fn is_read_only<T, E>(answer: &Result<Result<T, tokio_postgres::Error>, E>) -> bool {
    matches!(answer, Ok(Err(err)) if err.code().is_some_and(|code| code.code() == "25006"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: i64, at: u64, outcome: InsertOutcome) -> InsertRecord {
        let server = SocketAddr::from(([127, 0, 0, 1], 1));
        InsertRecord { id, server, sent: Moment(at), answered: Moment(at + 1), outcome }
    }

    #[test]
    fn the_verdict_finds_lost_and_phantom_rows() {
        let records = [
            record(1, 0, InsertOutcome::Ok),
            record(2, 10, InsertOutcome::Ok),
            record(3, 20, InsertOutcome::Failed),
            record(4, 30, InsertOutcome::Unknown),
            record(5, 90, InsertOutcome::Ok),
        ];
        let honest = judge(&records, &BTreeSet::from([1, 2, 4, 5]));
        assert!(honest.lost.is_empty() && honest.phantom.is_empty());
        assert_eq!((honest.sent, honest.acked, honest.unknown), (5, 3, 1));
        assert_eq!(honest.outage, Duration::from_nanos(80));
        let lying = judge(&records, &BTreeSet::from([1, 3, 5, 99]));
        assert_eq!((lying.lost, lying.phantom), (vec![2], vec![3, 99]));
    }
}
