//! Applications that write through a proxy all the time. They count every error, and the longest wait.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use matriarch_dcs::Moment;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_postgres::Statement;
use tokio_postgres::types::Type;

use crate::cluster::node::ClusterNode;
use crate::cluster::pgbouncer;
use crate::cluster::sql::SqlSession;
use crate::cluster::wait::until;

/// Time limit of one statement. It is longer than any pause of a proxy.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(50);
/// How long the applications may take until they have written something.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two pieces of work.
const WORK_INTERVAL: Duration = Duration::from_millis(30);

/// What one application does again and again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplicationKind {
    /// One statement.
    Insert,
    /// One statement with a parameter. It is prepared once for each connection, if PgBouncer supports that.
    Parameter,
    /// Two inserts in a transaction.
    Transaction,
    /// The same, with a pause of 0.1 s between them.
    LongTransaction,
    /// A new connection for one statement.
    Reconnect,
}

impl ApplicationKind {
    /// All of them.
    pub const ALL: [Self; 5] =
        [Self::Insert, Self::Parameter, Self::Transaction, Self::LongTransaction, Self::Reconnect];
}

/// What all applications have seen.
#[derive(Debug, Default)]
struct ApplicationLog {
    /// True if the applications use prepared statements.
    prepares: bool,
    /// The role with which they log in.
    user: &'static str,
    next: AtomicI64,
    acked: Mutex<BTreeSet<i64>>,
    count: AtomicU64,
    failed: Mutex<Vec<String>>,
    longest: Mutex<Duration>,
}

impl ApplicationLog {
    /// Runs one statement or login, and notes how long it took.
    async fn timed<T>(&self, statement: impl Future<Output = T>) -> T {
        let began = Moment::now();
        let answer = statement.await;
        let mut longest = lock(&self.longest);
        *longest = Moment::now().since(began).max(*longest);
        answer
    }
}

/// The result.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ApplicationReport {
    /// The rows whose commit was confirmed.
    pub acked: BTreeSet<i64>,
    /// The errors, with the application that got them.
    pub failed: Vec<String>,
    /// The longest time that one statement or login took.
    pub longest: Duration,
}

/// Applications that write all the time.
#[derive(Debug)]
pub struct Applications {
    log: Arc<ApplicationLog>,
    running: JoinSet<()>,
    stop: watch::Sender<bool>,
}

impl Applications {
    /// Creates the table `orders`, and starts `each` applications of each kind at each address.
    ///
    /// # Errors
    /// If the leader refuses the table, or nothing is written within a minute.
    pub async fn start(leader: &ClusterNode, servers: &[SocketAddr], each: usize) -> anyhow::Result<Self> {
        Self::start_as("postgres", leader, servers, each).await
    }

    /// Like [`Self::start`], with another role.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub async fn start_as(
        user: &'static str,
        leader: &ClusterNode,
        servers: &[SocketAddr],
        each: usize,
    ) -> anyhow::Result<Self> {
        leader.sql("drop table if exists orders; create table orders (id bigint primary key)").await?;
        let prepares = pgbouncer::keeps_prepared_statements().await?;
        let log = Arc::new(ApplicationLog { prepares, user, ..ApplicationLog::default() });
        let mut applications = Self { log, running: JoinSet::new(), stop: watch::channel(false).0 };
        for server in servers {
            for kind in std::iter::repeat_n(ApplicationKind::ALL, each).flatten() {
                let (log, stop) = (Arc::clone(&applications.log), applications.stop.subscribe());
                applications.running.spawn(run_application(*server, kind, log, stop));
            }
        }
        applications.work().await?;
        Ok(applications)
    }

    /// Waits for new confirmed commits.
    ///
    /// # Errors
    /// If there are none within a minute. The message contains the last error.
    pub async fn work(&self) -> anyhow::Result<()> {
        let before = self.log.count.load(Ordering::SeqCst);
        until(TIMEOUT, "confirmed commits of the applications", async || {
            let done = self.log.count.load(Ordering::SeqCst) > before + 40;
            let last = lock(&self.log.failed).last().cloned();
            anyhow::ensure!(done || last.is_none(), "{}", last.unwrap_or_default());
            Ok(done.then_some(()))
        })
        .await
    }

    /// Stops all applications and returns what they have seen.
    pub async fn end(mut self) -> ApplicationReport {
        self.stop.send_replace(true);
        while self.running.join_next().await.is_some() {}
        ApplicationReport {
            acked: std::mem::take(&mut *lock(&self.log.acked)),
            failed: std::mem::take(&mut *lock(&self.log.failed)),
            longest: *lock(&self.log.longest),
        }
    }
}

fn lock<T>(value: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn run_application(
    server: SocketAddr,
    kind: ApplicationKind,
    log: Arc<ApplicationLog>,
    stop: watch::Receiver<bool>,
) {
    let mut session = None;
    while !*stop.borrow() {
        match work(server, kind, &log, &mut session).await {
            Ok(rows) => {
                lock(&log.acked).extend(rows);
                log.count.fetch_add(1, Ordering::SeqCst);
            }
            Err(error) => {
                lock(&log.failed).push(format!("{kind:?} through {server}: {error:#}"));
                session = None;
            }
        }
        tokio::time::sleep(WORK_INTERVAL).await;
    }
}

/// Does one piece of work and returns the new rows.
async fn work(
    server: SocketAddr,
    kind: ApplicationKind,
    log: &ApplicationLog,
    session: &mut Option<(SqlSession, Option<Statement>)>,
) -> anyhow::Result<Vec<i64>> {
    let (open, mut prepared) = match session.take() {
        Some(open) => open,
        None => (log.timed(SqlSession::open_as(log.user, server, STATEMENT_TIMEOUT)).await?, None),
    };
    let id = log.next.fetch_add(2, Ordering::SeqCst);
    let insert = |id: i64| format!("insert into orders values ({id})");
    let rows = match kind {
        ApplicationKind::Insert | ApplicationKind::Reconnect => {
            log.timed(open.rows(&insert(id), STATEMENT_TIMEOUT)).await?;
            vec![id]
        }
        ApplicationKind::Parameter if log.prepares => {
            let inserted = async {
                let statement = match prepared.take() {
                    Some(statement) => statement,
                    None => open.client.prepare("insert into orders values ($1)").await?,
                };
                open.client.execute(&statement, &[&id]).await.map(|_| statement)
            };
            prepared = Some(log.timed(tokio::time::timeout(STATEMENT_TIMEOUT, inserted)).await??);
            vec![id]
        }
        ApplicationKind::Parameter => {
            let parameters = [(&id as &(dyn tokio_postgres::types::ToSql + Sync), Type::INT8)];
            let inserted = open.client.query_typed("insert into orders values ($1)", &parameters);
            log.timed(tokio::time::timeout(STATEMENT_TIMEOUT, inserted)).await??;
            vec![id]
        }
        ApplicationKind::Transaction | ApplicationKind::LongTransaction => {
            log.timed(open.rows("begin", STATEMENT_TIMEOUT)).await?;
            log.timed(open.rows(&insert(id), STATEMENT_TIMEOUT)).await?;
            if kind == ApplicationKind::LongTransaction {
                log.timed(open.rows("select pg_sleep(0.1)", STATEMENT_TIMEOUT)).await?;
            }
            log.timed(open.rows(&insert(id + 1), STATEMENT_TIMEOUT)).await?;
            log.timed(open.rows("commit", STATEMENT_TIMEOUT)).await?;
            vec![id, id + 1]
        }
    };
    *session = (kind != ApplicationKind::Reconnect).then_some((open, prepared));
    Ok(rows)
}
