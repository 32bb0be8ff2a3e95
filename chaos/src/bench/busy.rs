//! The busy server of `--busy`: a large database, and clients that write much WAL before and during a fault.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::node::ClusterNode;
use crate::cluster::spec::SUPERUSER_PASSWORD;
use crate::cluster::sql::SqlSession;
use crate::cluster::{Cluster, process};

/// Time limit for loading the data, and for a checkpoint.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// A client connects again if a login or a statement takes longer than this.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const CLIENTS: usize = 4;
/// Tables that one transaction creates. Each needs some locks.
const TABLES_AT_ONCE: usize = 200;

/// The sizes of the busy server.
#[derive(Debug, Args)]
pub struct BusyArgs {
    /// Measure a large database under heavy writes, without PgBouncer.
    #[arg(long)]
    pub busy: bool,
    /// Scale factor of pgbench. One unit is 15 MB.
    #[arg(long, default_value_t = 150, requires = "busy")]
    scale: u32,
    /// Number of small tables.
    #[arg(long, default_value_t = 5000, requires = "busy")]
    tables: usize,
    /// The value of shared_buffers.
    #[arg(long, default_value = "2GB", requires = "busy")]
    shared_buffers: String,
    /// The value of max_wal_size.
    #[arg(long, default_value = "8GB", requires = "busy")]
    max_wal_size: String,
    /// Megabytes of compressed WAL between the last checkpoint and each fault.
    #[arg(long, default_value_t = 50, requires = "busy")]
    wal: u64,
}

impl BusyArgs {
    /// Returns the parameters of Postgres, for the local configuration.
    pub fn settings(&self) -> Value {
        json!({"postgresql": {"parameters": {
            "shared_buffers": self.shared_buffers, "max_wal_size": self.max_wal_size, "checkpoint_timeout": "15min",
            // Generated files have it. The same WAL must mean the same work for both programs.
            "wal_compression": "lz4",
        }}})
    }

    /// Loads the data.
    ///
    /// # Errors
    /// If pgbench or a statement fails.
    pub async fn fill(&self, cluster: &Cluster, leader: &ClusterNode) -> anyhow::Result<()> {
        let mut pgbench = Command::new(cluster.tools.postgres.join("pgbench"));
        pgbench.args(["-i", "-q", "-I", "dtGvp", "-U", "postgres", "-s", &self.scale.to_string()]);
        pgbench.args(["-h", &leader.postgres.ip().to_string(), "-p", &leader.postgres.port().to_string()]);
        pgbench.env("PGPASSWORD", SUPERUSER_PASSWORD).arg("postgres");
        process::run(pgbench, TIMEOUT).await?;
        let session = SqlSession::open(leader.postgres, CLIENT_TIMEOUT).await?;
        let create = |number| format!("create table small_{number} as select {number} as id;");
        for batch in (0..self.tables).map(create).collect::<Vec<_>>().chunks(TABLES_AT_ONCE) {
            session.rows(&batch.concat(), TIMEOUT).await?;
        }
        Ok(())
    }

    /// Runs a checkpoint on each server and starts the clients. Returns when they have written the WAL. They
    /// go on until the result is dropped.
    ///
    /// # Errors
    /// If a statement on the servers fails, or the WAL is not written in an hour.
    pub async fn load(&self, cluster: &Cluster, leader: &ClusterNode) -> anyhow::Result<JoinSet<()>> {
        for node in [leader].into_iter().chain(cluster.nodes.iter().filter(|node| node.name != leader.name)) {
            SqlSession::open(node.postgres, CLIENT_TIMEOUT).await?.rows("checkpoint", TIMEOUT).await?;
        }
        let start = leader.cell("select pg_current_wal_lsn()").await?;
        let servers = cluster.haproxy.as_ref().map_or_else(|| cluster.servers(), |proxy| vec![proxy.write]);
        let clients =
            (0..CLIENTS).map(|_| update_rows(servers.clone(), u64::from(self.scale) * 100_000)).collect();
        let is_written = format!("select pg_current_wal_lsn() - '{start}' >= {}", self.wal << 20);
        let wait = async {
            while leader.cell(&is_written).await? != "t" {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            anyhow::Ok(clients)
        };
        tokio::time::timeout(TIMEOUT, wait).await.context("the clients write too little WAL")?
    }
}

/// Updates 8 random rows with each statement. Errors are expected, because there are faults.
async fn update_rows(servers: Vec<SocketAddr>, rows: u64) {
    let update = format!(
        "update pgbench_accounts set abalance = abalance + 1 \
         where aid = any (array(select 1 + floor(random() * {rows})::int from generate_series(1, 8)))"
    );
    for server in servers.into_iter().cycle() {
        if let Ok(session) = SqlSession::open(server, CLIENT_TIMEOUT).await {
            while session.rows(&update, CLIENT_TIMEOUT).await.is_ok() {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
