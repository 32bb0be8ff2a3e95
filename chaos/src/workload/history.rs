//! The record of what clients did and which answers they got. One entry per attempt, times in
//! microseconds since the run began. The invariants judge it.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_dcs::Moment;
use serde::{Deserialize, Serialize};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::cluster::sql::SqlSession;
use crate::workload::connect_timeout;

/// What a client knows about one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AttemptOutcome {
    /// Acknowledged without a warning.
    Ok,
    /// The server refused it.
    Failed,
    /// Anything else, for example a cancelled wait for a standby. It may have happened.
    Unknown,
}

/// When a request was sent, and when its answer arrived or timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// When it was sent.
    pub from: u64,
    /// When the answer arrived or the timeout ended.
    pub to: u64,
}

/// One inserted row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Insert {
    /// The row's id, never used twice.
    pub id: i64,
    /// The number of the client.
    pub client: u16,
    /// The node that answered, if known.
    pub node: Option<u8>,
    /// When it was sent and answered.
    pub when: Span,
    /// The result.
    pub outcome: AttemptOutcome,
    /// The server's timeline just before the commit. 0 without an answer.
    pub timeline: u32,
    /// The server's WAL position just before the commit. 0 without an answer.
    pub lsn: u64,
}

/// One compare-and-set of one row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareAndSet {
    /// The row.
    pub row: u8,
    /// The expected old value.
    pub old: i64,
    /// The new value, never used twice.
    pub new: i64,
    /// The node that answered, if known.
    pub node: Option<u8>,
    /// When it was sent and answered.
    pub when: Span,
    /// The result.
    pub outcome: AttemptOutcome,
}

/// One read of the balances of all accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// The node.
    pub node: u8,
    /// When it was read.
    pub at: u64,
    /// The sum of all balances.
    pub sum: i64,
    /// The lowest balance.
    pub least: i64,
}

/// One read of the rows on a long-lived connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowsRead {
    /// The node.
    pub node: u8,
    /// The number of the connection. Positions are compared only within one connection.
    pub session: u32,
    /// When it was read.
    pub at: u64,
    /// The newest ids.
    pub seen: Vec<i64>,
    /// Whether the server was in recovery.
    pub recovery: bool,
    /// The position of the server's WAL.
    pub lsn: u64,
}

/// One step of a transaction on lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListStep {
    /// The key of a list, and the values that were read.
    Read(i64, Vec<i64>),
    /// The key of a list, and a value that is never used twice.
    Append(i64, i64),
}

/// One transaction on lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListTransaction {
    /// The node of the session, if known.
    pub node: Option<u8>,
    /// When its first statement was sent, and when its last one was answered.
    pub when: Span,
    /// The result. A warning does not change it, because drivers raise none.
    pub outcome: AttemptOutcome,
    /// True if the client has sent a cancel request for one of its statements.
    pub was_cancelled: bool,
    /// Its steps. It has reads only if it was acknowledged.
    pub steps: Vec<ListStep>,
}

/// Rows that an operator has given up, with a restore or an undo.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardedRows {
    /// The timelines on which they were written.
    pub timelines: RangeInclusive<u32>,
    /// The cluster went back to some moment in this span.
    pub after: Span,
}

impl DiscardedRows {
    /// All rows of these timelines.
    #[must_use]
    pub fn all_of(timelines: RangeInclusive<u32>) -> Self {
        Self { timelines, after: Span { from: 0, to: 0 } }
    }

    /// True if the row may be one of them.
    #[must_use]
    pub fn may_include(&self, row: &Insert) -> bool {
        self.timelines.contains(&row.timeline) && row.when.to >= self.after.from
    }

    /// True if the row is one of them.
    #[must_use]
    pub fn includes(&self, row: &Insert) -> bool {
        self.timelines.contains(&row.timeline) && row.when.from > self.after.to
    }
}

/// Everything that the clients recorded.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClientHistory {
    /// Inserted rows.
    pub inserts: Vec<Insert>,
    /// Compare-and-set changes.
    pub changes: Vec<CompareAndSet>,
    /// Number of transfers: acknowledged, failed, unknown.
    pub transfers: [u64; 3],
    /// Reads of the accounts.
    pub balances: Vec<Balance>,
    /// Reads of the rows.
    pub looks: Vec<RowsRead>,
    /// Transactions on lists.
    #[serde(default)]
    pub lists: Vec<ListTransaction>,
    /// The read of all lists at the end.
    pub last_read: Option<ListTransaction>,
    /// What operators have given up.
    #[serde(default)]
    pub discarded: Vec<DiscardedRows>,
}

impl ClientHistory {
    /// True if an operator may have given this row up.
    #[must_use]
    pub fn may_be_discarded(&self, row: &Insert) -> bool {
        self.discarded.iter().any(|rows| rows.may_include(row))
    }
}

/// The shared journal of all clients, and the clock of the run.
#[derive(Debug, Clone)]
pub struct HistoryWriter {
    start: Moment,
    journal: Arc<Mutex<ClientHistory>>,
    transactions: Arc<RwLock<()>>,
}

impl HistoryWriter {
    /// An empty journal for a run that began at `start`.
    #[must_use]
    pub fn new(start: Moment) -> Self {
        Self { start, journal: Arc::default(), transactions: Arc::default() }
    }

    /// Microseconds since the run began.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.at(Moment::now())
    }

    /// Converts a moment to microseconds since the run began.
    #[must_use]
    pub fn at(&self, moment: Moment) -> u64 {
        u64::try_from(moment.since(self.start).as_micros()).unwrap_or(u64::MAX)
    }

    /// Holds back the clients whose checks cannot follow a cluster back in time. Inserts and transfers go on.
    pub async fn hold_transactions(&self) -> RwLockWriteGuard<'_, ()> {
        self.transactions.write().await
    }

    /// Waits until such a client may work.
    pub(super) async fn turn(&self) -> RwLockReadGuard<'_, ()> {
        self.transactions.read().await
    }

    /// Locks and returns the journal.
    pub fn open(&self) -> MutexGuard<'_, ClientHistory> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs one statement. Returns its result, and the rows if it was acknowledged.
pub async fn attempt(session: &SqlSession, sql: &str, limit: Duration) -> (AttemptOutcome, Vec<Vec<String>>) {
    let _of_before = session.take_warning();
    let answer = tokio::time::timeout(limit, session.client.simple_query(sql)).await;
    match answer {
        Ok(Ok(messages)) => {
            let rows = messages.iter().filter_map(|message| match message {
                tokio_postgres::SimpleQueryMessage::Row(row) => {
                    Some((0..row.len()).map(|n| row.get(n).unwrap_or_default().to_owned()).collect())
                }
                _ => None,
            });
            let rows = rows.collect();
            (if session.take_warning() { AttemptOutcome::Unknown } else { AttemptOutcome::Ok }, rows)
        }
        Ok(Err(error)) => {
            (if is_refusal(&error) { AttemptOutcome::Failed } else { AttemptOutcome::Unknown }, Vec::new())
        }
        Err(_) => (AttemptOutcome::Unknown, Vec::new()),
    }
}

/// True for errors after which nothing was changed: read-only, serialization failure, deadlock,
/// server starting or in recovery, or a statement that failed before its commit.
pub(super) fn is_refusal(error: &tokio_postgres::Error) -> bool {
    let never = ["25006", "40001", "40P01", "57P03", "42P01", "53100", "25P02"];
    error.code().is_some_and(|code| never.contains(&code.code()))
}

/// The index of the node with this address.
#[must_use]
pub fn node_at(server: IpAddr) -> Option<u8> {
    let IpAddr::V4(address) = server else { return None };
    let number = address.octets()[3];
    let number = if number > 100 { number - 100 } else { number };
    (11..=40).contains(&number).then(|| number - 11)
}

/// Parses a WAL position such as `0/3000148`. Returns 0 if it is invalid.
#[must_use]
pub fn lsn(text: &str) -> u64 {
    let halves = text.split_once('/').map(|(high, low)| {
        (u64::from_str_radix(high, 16).unwrap_or_default(), u64::from_str_radix(low, 16).unwrap_or_default())
    });
    halves.map_or(0, |(high, low)| (high << 32) | low)
}

/// A client's connection. It moves on to the next server if one fails.
#[derive(Debug)]
pub struct ClientConnection {
    servers: Vec<SocketAddr>,
    at: usize,
    open: Option<SqlSession>,
    /// Number of connections so far.
    pub sessions: u32,
}

impl ClientConnection {
    /// A connection to one of these servers at a time.
    #[must_use]
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers, at: 0, open: None, sessions: 0 }
    }

    /// The current server.
    #[must_use]
    pub fn server(&self) -> Option<SocketAddr> {
        self.servers.get(self.at).copied()
    }

    /// The open connection, or a new one. `None` if the server refuses.
    pub async fn session(&mut self) -> Option<&SqlSession> {
        if self.open.is_none() {
            self.open = SqlSession::open(self.server()?, connect_timeout()).await.ok();
            self.sessions += u32::from(self.open.is_some());
        }
        self.open.as_ref()
    }

    /// Closes the connection.
    pub fn drop_session(&mut self) {
        self.open = None;
    }

    /// Moves to the next server, if there is another.
    pub fn next(&mut self) {
        if self.servers.len() > 1 {
            self.open = None;
            self.at = (self.at + 1) % self.servers.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_positions_and_addresses() {
        assert_eq!(lsn("1/A0"), (1 << 32) + 160);
        assert_eq!(lsn("nonsense"), 0);
        assert_eq!(node_at([127, 64, 1, 12].into()), Some(1));
        assert_eq!(node_at([127, 64, 1, 112].into()), Some(1), "behind its relay");
        assert_eq!(node_at([127, 64, 1, 5].into()), None);
    }
}
