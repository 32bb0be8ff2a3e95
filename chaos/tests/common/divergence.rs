//! Makes a leader write WAL that no replica has, so that it must be rewound after a failover.

use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, until};
use rustix::process::Signal;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Freezes the walreceivers of the replicas, so that the leader gets ahead. Returns their pids.
pub async fn freeze_streaming(replicas: &[&ClusterNode]) -> anyhow::Result<Vec<i32>> {
    let mut frozen = Vec::new();
    for replica in replicas {
        let pid = replica.cell("select pid from pg_stat_wal_receiver").await?.parse()?;
        matriarch_chaos::cluster::process::signal(pid, Signal::STOP);
        frozen.push(pid);
    }
    Ok(frozen)
}

/// The ids in a table of the leader, in order.
pub async fn ids(cluster: &Cluster, table: &str) -> anyhow::Result<Vec<String>> {
    let (leader, _) = cluster.roles().await?;
    Ok(leader.sql(&format!("select id from {table} order by id")).await?.into_iter().flatten().collect())
}

/// The leader writes rows that no other node has, dies, and rejoins.
pub async fn diverge(cluster: &Cluster) -> anyhow::Result<()> {
    let (leader, replicas) = cluster.roles().await?;
    leader.sql("create table diverged (id int); insert into diverged values (1)").await?;
    leader.checkpoint().await?;
    let lsn = leader.cell("select pg_current_wal_flush_lsn()").await?;
    for replica in &replicas {
        let has_all = until(TIMEOUT, "the first row on the replica", async || {
            let sql = format!("select pg_last_wal_replay_lsn() >= '{lsn}'");
            Ok((replica.cell(&sql).await? == "t").then_some(()))
        });
        has_all.await?;
    }
    let frozen = freeze_streaming(&replicas).await?;
    leader.sql("set synchronous_commit = local; insert into diverged values (2), (3)").await?;
    leader.kill();
    // The walreceivers must not read the data that still waits in their sockets. They end as soon
    // as they continue.
    for pid in frozen {
        matriarch_chaos::cluster::process::signal(pid, Signal::TERM);
        matriarch_chaos::cluster::process::signal(pid, Signal::CONT);
    }
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await?;
    let written = until(TIMEOUT, "a write on the new leader", async || {
        next.sql("insert into diverged values (4)").await.map(|_| Some(()))
    });
    cluster.explain(written.await)?;
    // The leader is idle and its last WAL segment is empty. So only the rejoin itself can make it
    // write.
    next.checkpoint().await?;
    next.sql("select pg_switch_wal()").await?;
    // Otherwise this process writes WAL every 15 s.
    let writer = "select pid from pg_stat_activity where backend_type = 'background writer'";
    let writer = next.cell(writer).await?.parse()?;
    matriarch_chaos::cluster::process::signal(writer, Signal::STOP);
    leader.start()?;
    let streams = cluster.wait_streaming(leader, next, TIMEOUT).await;
    matriarch_chaos::cluster::process::signal(writer, Signal::CONT);
    streams?;
    cluster.wait_healthy(TIMEOUT).await?;
    let ids = ids(cluster, "diverged").await?;
    anyhow::ensure!(ids == ["1", "4"], "the rows are {ids:?}");
    let there = until(TIMEOUT, "the new row on the old primary", async || {
        let rows = leader.sql("select id from diverged order by id").await?;
        Ok((rows.concat() == ["1", "4"]).then_some(()))
    });
    cluster.explain(there.await)?;
    next.sql("drop table diverged").await?;
    Ok(())
}
