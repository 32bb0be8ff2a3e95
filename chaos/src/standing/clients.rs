//! The clients of a borrowed cluster. One for each node tries to insert rows, whatever the node's role is.
//! They have a thread of their own, so they go on while the test blocks, and after its end.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::thread::JoinHandle;
use std::time::Duration;

use matriarch_dcs::Moment;
use tokio::sync::watch;

use crate::cluster::Cluster;
use crate::cluster::node::ClusterNode;
use crate::cluster::wait::until;
use crate::standing::RECOVERY_TIMEOUT;
use crate::workload::history::{AttemptOutcome, ClientHistory, HistoryWriter};
use crate::workload::insert::Inserter;

/// Their table. The schema `public` belongs to the tests.
const TABLE: &str = "standing.writes";
/// The time between two attempts of one client. Each write also renews the read lease, and costs about 15 ms of CPU.
const PACE: Duration = Duration::from_millis(400);
/// Each test has this many ids of its own.
const IDS: i64 = 1_000_000;

/// The clients of one test, with what they have seen.
#[derive(Debug)]
pub(super) struct BackgroundClients {
    servers: Vec<SocketAddr>,
    first_id: i64,
    next_id: Arc<AtomicI64>,
    history: HistoryWriter,
    running: Option<(watch::Sender<bool>, JoinHandle<std::io::Result<()>>)>,
}

/// Creates the table of the clients.
pub(super) async fn create_table(leader: &ClusterNode) -> anyhow::Result<()> {
    let table = format!("create table {TABLE} (id bigint primary key, client int)");
    leader.sql(&format!("create schema standing; {table} with (autovacuum_enabled = off)")).await.map(drop)
}

impl BackgroundClients {
    /// Starts the clients for the cluster's test with this number. Returns after a confirmed write.
    pub async fn start(cluster: &Cluster, test: usize) -> anyhow::Result<Self> {
        let first_id = i64::try_from(test)? * IDS;
        let mut clients = Self {
            servers: cluster.servers(),
            first_id,
            next_id: Arc::new(AtomicI64::new(first_id)),
            history: HistoryWriter::new(Moment::now()),
            running: None,
        };
        cluster.explain(clients.write_once_more().await)?;
        Ok(clients)
    }

    /// Waits for a new confirmed write. Starts the clients if they do not run.
    pub async fn write_once_more(&mut self) -> anyhow::Result<()> {
        let since = self.history.now();
        if self.running.is_none() {
            self.spawn();
        }
        until(RECOVERY_TIMEOUT, "a confirmed write", async || {
            let journal = self.history.open();
            let mut new = journal.inserts.iter().filter(|insert| insert.when.from >= since);
            Ok(new.any(|insert| insert.outcome == AttemptOutcome::Ok).then_some(()))
        })
        .await
    }

    fn spawn(&mut self) {
        let (stop, stopped) = watch::channel(false);
        let inserter = |(client, server): (u16, &SocketAddr)| Inserter {
            table: TABLE,
            client,
            servers: vec![*server],
            pace: PACE,
            next: Arc::clone(&self.next_id),
            history_writer: self.history.clone(),
        };
        let inserters: Vec<Inserter> = (0..).zip(&self.servers).map(inserter).collect();
        let thread = std::thread::spawn(move || {
            let all = inserters.into_iter().map(|inserter| inserter.run(stopped.clone()));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(futures::future::join_all(all));
            Ok(())
        });
        self.running = Some((stop, thread));
    }

    /// Stops the clients, and waits for their last answers.
    pub fn stop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            stop.send_replace(true);
            // Clients that could not start have already failed the wait for a write.
            let _ended = thread.join();
        }
    }

    /// Stops the clients, and returns what they have seen.
    pub fn history(&mut self) -> ClientHistory {
        self.stop();
        self.history.open().clone()
    }

    /// The ids of their rows on this node.
    pub async fn rows(&self, node: &ClusterNode) -> anyhow::Result<BTreeSet<i64>> {
        let rows = node.sql(&format!("select id from {TABLE} where id >= {}", self.first_id)).await?;
        Ok(rows.iter().flatten().map(|id| id.parse()).collect::<Result<_, _>>()?)
    }
}

impl Drop for BackgroundClients {
    fn drop(&mut self) {
        self.stop();
    }
}
