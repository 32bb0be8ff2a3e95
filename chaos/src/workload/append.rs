//! The clients of an application. They read lists and append to them in SERIALIZABLE transactions, through the printed
//! URI. A checker uses the order of the values to find violations of strict serializability.
//!
//! They behave as drivers do: they keep their connection, cancel a statement that takes too long, and ignore warnings.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use fastrand::Rng;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_postgres::error::SqlState;

use crate::cluster::wait::until;
use crate::workload::history::{
    AttemptOutcome, HistoryWriter, ListStep, ListTransaction, Span, is_refusal, node_at,
};
use crate::workload::uri::{PrintedUri, UriSession};

/// The database of the application.
pub const DATABASE: &str = "shop";
/// How long a client waits for an answer before it closes its connection.
pub const PATIENCE: Duration = Duration::from_secs(2);
/// How long the first and the last statement of a run may take to find the primary.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The times after which a statement is cancelled, in milliseconds. These hit a commit that waits for a lost standby.
const CANCEL_MS: [u64; 6] = [25, 50, 100, 200, 400, 800];
/// One of so many statements is cancelled at once. The request then arrives at any point of it, or of the next one.
const CANCELLED_AT_ONCE: u8 = 25;
/// Pause after a failed attempt to connect, in paces. A login takes much CPU time.
const RECONNECT_PACES: u32 = 4;
/// Number of lists in use at a time.
const HOT: i64 = 4;
/// Appends per list before a new list replaces it, so that reads stay short.
const LONG: i64 = 16;

/// What the clients share.
#[derive(Debug, Clone)]
pub struct Lists {
    uri: PrintedUri,
    next: Arc<AtomicI64>,
    history_writer: HistoryWriter,
}

/// One client.
#[derive(Debug)]
pub struct ListClient {
    /// The lists, with the URI of this client.
    pub lists: Lists,
    /// False if it only reads. Such a client has no reason to leave an old leader.
    pub writes: bool,
    /// Pause between two transactions.
    pub pace: Duration,
    /// How long it waits for an answer.
    pub patience: Duration,
    /// Chooses its steps, and when it cancels.
    pub random: Rng,
}

/// What a client sends in one statement.
#[derive(Debug, Clone)]
enum ListStatement {
    Read(Range<i64>),
    Append(i64, i64),
}

/// A connection to a server that takes writes.
struct ListSession {
    session: UriSession,
    node: Option<u8>,
    patience: Duration,
    /// True if the open transaction was sent a cancel request.
    was_cancelled: bool,
}

/// Creates the table, or empties it.
///
/// # Errors
/// If the URI does not lead to the primary.
pub async fn create_table(uri: &PrintedUri) -> anyhow::Result<()> {
    let table =
        "create table if not exists lists (key bigint primary key, vals text not null); delete from lists";
    let create = async || uri.connect().await?.sql.rows(table, SEARCH_TIMEOUT).await.map(|_| Some(()));
    until(SEARCH_TIMEOUT, "a table through the printed URI", create).await
}

impl Lists {
    /// Empty lists.
    #[must_use]
    pub fn new(uri: PrintedUri, history_writer: &HistoryWriter) -> Self {
        Self { uri, next: Arc::new(AtomicI64::new(1)), history_writer: history_writer.clone() }
    }

    /// The same lists through another URI.
    #[must_use]
    pub fn through(&self, uri: PrintedUri) -> Self {
        Self { uri, ..self.clone() }
    }

    /// Records a read of all lists, after the clients have stopped. It shows each append that was lost.
    ///
    /// # Errors
    /// If the URI does not lead to the primary.
    pub async fn read_all(&self) -> anyhow::Result<()> {
        let all = [ListStatement::Read(0..self.hot().end)];
        until(SEARCH_TIMEOUT, "all lists through the printed URI", async || {
            let session = ListSession::prepare(self.uri.connect().await?, SEARCH_TIMEOUT);
            let read = session.await?.transact(&all, None, &self.history_writer).await;
            ensure!(read.outcome == AttemptOutcome::Ok, "the read has failed");
            self.history_writer.open().last_read = Some(read);
            Ok(Some(()))
        })
        .await
    }

    /// The keys of the lists that are in use.
    fn hot(&self) -> Range<i64> {
        let first = self.next.load(Ordering::Relaxed) / (LONG * HOT) * HOT;
        first..first + HOT
    }
}

impl ListClient {
    /// Runs transactions until `stop` is true.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        let history_writer = self.lists.history_writer.clone();
        loop {
            let mut session = tokio::select! {
                session = self.connect() => session,
                _ = stop.wait_for(|stop| *stop) => return,
            };
            while !*stop.borrow() && !session.session.sql.client.is_closed() {
                let _turn = history_writer.turn().await;
                let statements = self.statements();
                let done = session.transact(&statements, Some(&mut self.random), &history_writer).await;
                let outcome = done.outcome;
                history_writer.open().lists.push(done);
                sleep(self.pace).await;
                if outcome == AttemptOutcome::Unknown
                    || (outcome == AttemptOutcome::Failed && !session.reset().await)
                {
                    break;
                }
            }
        }
    }

    /// Returns a session on a primary. A client with one host waits on its standby, and so writes at once after a
    /// promotion, while the others may still read on the old leader.
    async fn connect(&self) -> ListSession {
        let attempt = async || {
            let session = self.lists.uri.connect().await?;
            while session.sql.rows("show transaction_read_only", PATIENCE).await?.concat() != ["off"] {
                sleep(self.pace).await;
            }
            ListSession::prepare(session, self.patience).await
        };
        loop {
            match attempt().await {
                Ok(session) => return session,
                Err(_) => sleep(self.pace * RECONNECT_PACES).await,
            }
        }
    }

    fn statements(&mut self) -> Vec<ListStatement> {
        let (random, hot) = (&mut self.random, self.lists.hot());
        if !self.writes && random.bool() {
            return vec![ListStatement::Read(hot)];
        }
        let count = random.u8(1..=3);
        let statement = |_| match random.i64(hot.clone()) {
            key if self.writes && random.u8(..3) > 0 => {
                ListStatement::Append(key, self.lists.next.fetch_add(1, Ordering::Relaxed))
            }
            key => ListStatement::Read(key..key + 1),
        };
        (0..count).map(statement).collect()
    }
}

impl ListSession {
    async fn prepare(session: UriSession, patience: Duration) -> anyhow::Result<Self> {
        let sql = "set default_transaction_isolation = serializable; select inet_server_addr()";
        let address = session.sql.rows(sql, patience).await?.concat().pop().context("there is no row")?;
        Ok(Self { session, node: address.parse().ok().and_then(node_at), patience, was_cancelled: false })
    }

    /// Runs one transaction. A single statement commits by itself. With `random`, statements may be cancelled.
    async fn transact(
        &mut self,
        statements: &[ListStatement],
        mut random: Option<&mut Rng>,
        clock: &HistoryWriter,
    ) -> ListTransaction {
        let is_block = statements.len() > 1;
        let reads_only = statements.iter().all(|statement| matches!(statement, ListStatement::Read(_)));
        let begin = is_block.then(|| (if reads_only { "begin read only" } else { "begin" }.to_owned(), None));
        let commit = is_block.then(|| ("commit".to_owned(), None));
        let middle = statements.iter().map(|statement| (statement.sql(), Some(statement)));
        let script: Vec<_> = begin.into_iter().chain(middle).chain(commit).collect();
        let mut script = script.into_iter().peekable();
        let (from, mut outcome, mut steps) = (clock.now(), AttemptOutcome::Ok, Vec::new());
        self.was_cancelled = false;
        while let Some((sql, statement)) = script.next() {
            let limit = random.as_deref_mut().map(cancel_time);
            match self.send(&sql, limit).await {
                Ok(rows) => steps.extend(statement.into_iter().flat_map(|statement| statement.steps(&rows))),
                Err(unanswered) => {
                    outcome = if script.peek().is_some() { AttemptOutcome::Failed } else { unanswered };
                    let appends = statements.iter().filter(|it| matches!(it, ListStatement::Append(..)));
                    steps = appends.flat_map(|append| append.steps(&[])).collect();
                    break;
                }
            }
        }
        let when = Span { from, to: clock.now() };
        ListTransaction { node: self.node, when, outcome, was_cancelled: self.was_cancelled, steps }
    }

    /// Sends a statement, and a cancel request if it takes longer than `limit`. Without rows, returns what the client
    /// knows if the statement was a commit.
    async fn send(&mut self, sql: &str, limit: Option<Duration>) -> Result<Vec<Vec<String>>, AttemptOutcome> {
        let (session, patience) = (&self.session, self.patience);
        let mut answer = std::pin::pin!(session.sql.rows(sql, patience));
        let answer = match tokio::time::timeout(limit.unwrap_or(Duration::MAX), &mut answer).await {
            Ok(answer) => answer,
            Err(_) => {
                self.was_cancelled = true;
                tokio::join!(answer, tokio::time::timeout(PATIENCE, session.cancel())).0
            }
        };
        answer.map_err(|error| match error.downcast_ref::<tokio_postgres::Error>() {
            Some(error) if is_refusal(error) || error.code() == Some(&SqlState::QUERY_CANCELED) => {
                AttemptOutcome::Failed
            }
            _ => AttemptOutcome::Unknown,
        })
    }

    /// Ends a transaction that has failed. Returns false if the client must look for the primary again.
    async fn reset(&self) -> bool {
        let rows = self.session.sql.rows("rollback; show transaction_read_only", PATIENCE).await;
        rows.is_ok_and(|rows| rows.concat() == ["off"])
    }
}

fn cancel_time(random: &mut Rng) -> Duration {
    let at_once = random.u8(..CANCELLED_AT_ONCE) == 0;
    Duration::from_millis(random.choice(CANCEL_MS).filter(|_| !at_once).unwrap_or_default())
}

impl ListStatement {
    fn sql(&self) -> String {
        match self {
            Self::Read(Range { start, end }) => {
                format!(
                    "select vals from generate_series({start}, {end} - 1) key left join lists using (key) order by key"
                )
            }
            Self::Append(key, value) => format!(
                "insert into lists values ({key}, '{value}') on conflict (key) do update set vals = lists.vals || ',{value}'"
            ),
        }
    }

    /// What it has done, if it has returned these rows.
    fn steps(&self, rows: &[Vec<String>]) -> Vec<ListStep> {
        match self {
            Self::Append(key, value) => vec![ListStep::Append(*key, *value)],
            Self::Read(keys) => {
                let values = |text: &String| text.split(',').filter_map(|value| value.parse().ok()).collect();
                keys.clone()
                    .zip(rows.iter().flatten())
                    .map(|(key, text)| ListStep::Read(key, values(text)))
                    .collect()
            }
        }
    }
}
