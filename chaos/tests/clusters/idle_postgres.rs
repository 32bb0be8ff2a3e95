//! Postgres goes on after a change, also if no client writes or connects.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::until;
use rustix::process::Signal;
use serde_json::json;

use crate::{THREE, TWO};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The synchronous standby dies while a commit waits for it. The other standby has this commit already, and
/// sends no further reply by itself. The commit still returns.
#[tokio::test]
async fn a_waiting_commit_returns_when_another_standby_becomes_synchronous() {
    let parameters = json!({
        "wal_receiver_status_interval": "1h", "wal_sender_timeout": "0", "wal_receiver_timeout": "0",
        "hot_standby_feedback": "off", "autovacuum": "off",
    });
    let settings = json!({"synchronous_mode": true, "postgresql": {"parameters": parameters}});
    let cluster =
        THREE.lend_with(&settings).await.unwrap().without_clients("no other WAL may wake the commit");
    let (leader, replicas) = cluster.roles().await.unwrap();
    let synchronous = until(TIMEOUT, "a synchronous standby", async || {
        let record = cluster.store.get(&cluster.key("sync")).await?.map(|key| key.value).unwrap_or_default();
        let name =
            leader.cell("select application_name from pg_stat_replication where sync_state = 'sync'").await?;
        Ok(replicas.iter().find(|replica| replica.name == name && record.contains(&name)))
    });
    let synchronous = cluster.explain(synchronous.await).unwrap();
    // The background writer would write a WAL record within 15 s. The WAL writer pauses for `wal_writer_delay`.
    let wal_writer = "select pid from pg_stat_activity where backend_type = 'walwriter'";
    let writer = "select pid from pg_stat_activity where backend_type = 'background writer'";
    let receiver = "select pid from pg_stat_wal_receiver";
    for (node, sql) in [(leader, writer), (leader, wal_writer), (synchronous, receiver)] {
        process::signal(node.cell(sql).await.unwrap().parse().unwrap(), Signal::STOP);
    }
    let session = SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    let (committed, ()) = tokio::join!(session.rows("create table waits (id int)", TIMEOUT), async {
        let waiting = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'";
        cluster.wait_answer(leader, waiting, "1", TIMEOUT).await.unwrap();
        synchronous.kill();
    });
    cluster.explain(committed).unwrap();
}

/// The daemon wakes the postmaster of a standby without a WAL receiver. Nothing else does here: this standby
/// has no upstream and no clients.
#[tokio::test]
async fn the_postmaster_of_a_standby_without_a_wal_receiver_is_woken() {
    let cluster = TWO.lend().await.unwrap().without_clients("no client may wake the postmaster");
    let standby = cluster.roles().await.unwrap().1[0];
    standby.edit(&json!({"tags": {"nostream": true}})).unwrap();
    standby.signal(Signal::HUP);
    let session = SqlSession::open(standby.postgres, TIMEOUT).await.unwrap();
    let stopped = until(TIMEOUT, "the end of the WAL receiver", async || {
        Ok(session.rows("select 1 from pg_stat_wal_receiver", TIMEOUT).await?.is_empty().then_some(()))
    });
    cluster.explain(stopped.await).unwrap();
    let wakeups = || {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", standby.postmaster().unwrap())).unwrap();
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        count.unwrap().trim().parse::<u64>().unwrap()
    };
    let before = wakeups();
    let woken = until(TIMEOUT, "wake-ups", async || Ok((wakeups() > before + 10).then_some(())));
    cluster.explain(woken.await).unwrap();
}
