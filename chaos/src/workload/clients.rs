//! Starts and stops all clients of a run. Some connect through HAProxy, some to the first node that
//! accepts writes, some through the printed URI, and some always to the same node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use fastrand::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::node::ClusterNode;
use crate::workload::append::{ListClient, Lists};
use crate::workload::history::{AttemptOutcome, ClientHistory, HistoryWriter, Insert};
use crate::workload::insert::Inserter;
use crate::workload::uri::PrintedUri;
use crate::workload::{append, bank, churn, insert, reader, register};

/// How often a client tries each node.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// First number of the clients that always use the same node.
const PINNED: u16 = 100;
/// How long one reader waits for an answer, which an old leader may still send after a partition.
const LONG_PATIENCE: Duration = Duration::from_secs(20);

/// How many times longer than usual the clients pause.
#[derive(Debug, Clone, Copy)]
pub struct Slowdown {
    /// The clients that insert rows. They show when each node takes writes.
    pub inserts: u32,
    /// Those that read or run transactions.
    pub others: u32,
}

/// The running clients.
#[derive(Debug)]
pub struct RunningClients {
    history_writer: HistoryWriter,
    clients: JoinSet<()>,
    stop: watch::Sender<bool>,
    lists: Option<Lists>,
}

/// Creates the tables of the clients that log in as the superuser.
///
/// # Errors
/// If the node refuses.
pub async fn tables(leader: &ClusterNode) -> anyhow::Result<()> {
    for sql in [insert::TABLE, &bank::table(), &register::table()] {
        leader.sql(sql).await?;
    }
    Ok(())
}

/// Clients with an even number connect through HAProxy, if there is one.
fn servers_of(client: u16, routed: Option<SocketAddr>, nodes: &[SocketAddr]) -> Vec<SocketAddr> {
    routed.filter(|_| client.is_multiple_of(2)).map_or_else(|| nodes.to_vec(), |routed| vec![routed])
}

impl RunningClients {
    /// Starts the clients that insert rows: number 0 through HAProxy, number 1 at the first node that
    /// accepts writes, and one for each node. `routed` is the write address of HAProxy, `nodes` are those
    /// of the nodes. Their pauses are `slowdown` times the usual ones.
    #[must_use]
    pub fn inserting(
        routed: Option<SocketAddr>,
        nodes: &[SocketAddr],
        slowdown: u32,
        history_writer: &HistoryWriter,
    ) -> Self {
        let (stop, _) = watch::channel(false);
        let mut running_clients =
            Self { history_writer: history_writer.clone(), clients: JoinSet::new(), stop, lists: None };
        let next = Arc::new(AtomicI64::new(1));
        for client in 0..2u16 {
            running_clients.insert(
                client,
                servers_of(client, routed, nodes),
                Duration::from_millis(8) * slowdown,
                &next,
            );
        }
        for (index, server) in (0u16..).zip(nodes) {
            running_clients.insert(PINNED + index, vec![*server], PROBE_INTERVAL * slowdown, &next);
        }
        running_clients
    }

    /// Starts the clients of [`Self::inserting`], and those that read and run transactions.
    #[must_use]
    pub fn start(
        routed: Option<SocketAddr>,
        nodes: &[SocketAddr],
        seed: u64,
        Slowdown { inserts, others: slowdown }: Slowdown,
        history_writer: &HistoryWriter,
    ) -> Self {
        let mut running_clients = Self::inserting(routed, nodes, inserts, history_writer);
        for (node, server) in (0u8..).zip(nodes) {
            let watch = running_clients.stop.subscribe();
            running_clients.clients.spawn(reader::read(
                node,
                *server,
                PROBE_INTERVAL * 2 * slowdown,
                history_writer.clone(),
                watch,
            ));
            let watch = running_clients.stop.subscribe();
            running_clients.clients.spawn(bank::count(
                node,
                *server,
                PROBE_INTERVAL * 5 * slowdown,
                history_writer.clone(),
                watch,
            ));
        }
        let cells = Arc::new(AtomicI64::new(1));
        let mut random = Rng::with_seed(seed);
        for client in 0..3u16 {
            let servers = servers_of(client, routed, nodes);
            let pace = Duration::from_millis(40) * slowdown;
            let watch = running_clients.stop.subscribe();
            let pair = (history_writer.clone(), Arc::clone(&cells));
            running_clients.clients.spawn(register::change(
                servers.clone(),
                pace,
                random.fork(),
                pair,
                watch,
            ));
            let watch = running_clients.stop.subscribe();
            running_clients.clients.spawn(bank::transfer(
                servers,
                pace,
                random.fork(),
                history_writer.clone(),
                watch,
            ));
        }
        running_clients
    }

    /// Starts the clients of an application: two that write, two that read, and one that writes on each host.
    pub fn add_application(&mut self, uri: &PrintedUri, seed: u64, slowdown: u32) {
        let (lists, mut random) = (Lists::new(uri.clone(), &self.history_writer), Rng::with_seed(seed));
        let usual = append::PATIENCE;
        let roaming = [(true, usual), (true, usual), (false, usual), (false, LONG_PATIENCE)];
        let roaming = roaming.into_iter().map(|kind| (uri.clone(), kind));
        for (uri, (writes, patience)) in roaming.chain(uri.each_host().map(|uri| (uri, (true, usual)))) {
            let (lists, pace) = (lists.through(uri), Duration::from_millis(40) * slowdown);
            let client = ListClient { lists, writes, pace, patience, random: random.fork() };
            self.clients.spawn(client.run(self.stop.subscribe()));
        }
        self.lists = Some(lists);
    }

    /// Starts a client on each node that truncates, rewrites and drops tables.
    pub fn add_churn(&mut self, nodes: &[SocketAddr], seed: u64) {
        let mut random = Rng::with_seed(seed);
        for server in nodes {
            self.clients.spawn(churn::run(*server, random.fork(), self.stop.subscribe()));
        }
    }

    fn insert(&mut self, client: u16, servers: Vec<SocketAddr>, pace: Duration, next: &Arc<AtomicI64>) {
        let (next, history_writer) = (Arc::clone(next), self.history_writer.clone());
        let inserter = Inserter { table: "writes", client, servers, pace, next, history_writer };
        self.clients.spawn(inserter.run(self.stop.subscribe()));
    }

    /// Number of acknowledged inserts, and when the last one was acknowledged.
    #[must_use]
    pub fn acked(&self) -> (usize, Option<u64>) {
        let journal = self.history_writer.open();
        let acked = || journal.inserts.iter().filter(|insert| insert.outcome == AttemptOutcome::Ok);
        (acked().count(), acked().next_back().map(|insert| insert.when.to))
    }

    /// True if a node has acknowledged an insert that was sent after `since`.
    #[must_use]
    pub fn has_confirmed(&self, node: u8, since: u64) -> bool {
        let journal = self.history_writer.open();
        let mut recent = journal.inserts.iter().rev().take_while(|insert| insert.when.to > since);
        recent.any(|insert| {
            insert.outcome == AttemptOutcome::Ok && insert.node == Some(node) && insert.when.from > since
        })
    }

    /// When the last insert of this client was acknowledged.
    #[must_use]
    pub fn newest_of(&self, client: u16) -> Option<u64> {
        let journal = self.history_writer.open();
        let own = |insert: &&Insert| insert.client == client && insert.outcome == AttemptOutcome::Ok;
        journal.inserts.iter().rfind(own).map(|insert| insert.when.to)
    }

    /// Stops all clients, and records what the application reads then.
    ///
    /// # Errors
    /// If its URI does not lead to the primary.
    pub async fn read_lists(&mut self) -> anyhow::Result<()> {
        self.join().await;
        match &self.lists {
            Some(lists) => lists.read_all().await,
            None => Ok(()),
        }
    }

    /// Stops all clients and returns their records.
    pub async fn stop(mut self) -> ClientHistory {
        self.join().await;
        std::mem::take(&mut *self.history_writer.open())
    }

    async fn join(&mut self) {
        self.stop.send_replace(true);
        while self.clients.join_next().await.is_some() {}
    }
}
