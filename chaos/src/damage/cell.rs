//! Plays one cell of the matrix on a healthy cluster.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use fastrand::Rng;
use futures::future::try_join_all;
use serde_json::{Value, json};

use super::{Cell, FileKind, Reboot, Role};
use crate::cluster::sql::SqlSession;
use crate::{Cluster, ClusterNode, until};

/// How long the cluster gets for each step without a person.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
const READ_PAUSE: Duration = Duration::from_millis(300);

/// Uses every kind of file. A lock and an update by a subtransaction make a multixact.
const FIRST: [&str; 7] = [
    "select pg_switch_wal()",
    "drop table if exists t, prepared; drop sequence if exists numbers; create sequence numbers;
     create table prepared (id int);
     create table t (id int primary key, pad text, long text) with (autovacuum_enabled = off, fillfactor = 70);
     alter table t alter long set storage external",
    "insert into t select id, md5(id::text), case when id % 100 = 0 then repeat(md5(id::text), 300) end
     from generate_series(1, 2000) as id",
    "select nextval('numbers')",
    "vacuum freeze t",
    "begin; select from t where id <= 5 for key share; savepoint s; update t set pad = 'a' where id <= 5; commit",
    "begin; insert into prepared values (1); prepare transaction 'open'",
];
/// Makes each of those files differ from its older version.
const SECOND: [&str; 7] = [
    "insert into t select id, md5(id::text), case when id % 100 = 0 then repeat(md5(id::text), 300) end
     from generate_series(2001, 3000) as id",
    "delete from t where id % 7 = 0; alter table t add later int",
    "begin; insert into t values (5000, 'rolled back'); rollback",
    "begin; select from t where id <= 20 for key share; savepoint s; update t set pad = 'b' where id <= 20; commit",
    "select setval('numbers', 10000)",
    "vacuum full pg_type",
    "vacuum full pg_tablespace",
];
/// Reads the rows by a table scan, and by an index-only scan. Later rows have higher IDs.
const ANSWER: &str = "reset all; set enable_indexscan = off; set enable_bitmapscan = off;
    select count(*), sum(hashtext(t::text)) from t where id < 10000;
    set enable_indexscan = on; set enable_seqscan = off; select count(*), sum(id) from t where id < 10000;
    select last_value >= 10000 from numbers";

/// Harms the file, and reboots the host. Then come writes, a switchover to each member, and `VACUUM`. Returns the file.
///
/// # Errors
/// If a client has read a wrong answer, a member lacks a confirmed row, or a person is needed.
pub async fn play(cluster: &Cluster, cell: Cell, reboot: Reboot, seed: u64) -> anyhow::Result<String> {
    let random = &mut Rng::with_seed(seed);
    let (leader, standbys) = cluster.roles().await?;
    let [standby, other] = standbys[..] else { bail!("the matrix needs three members") };
    let victim = if cell.role == Role::Leader { leader } else { standby };
    run_and_flush(cluster, leader, &FIRST).await?;
    let file = cell.kind.choose(victim, random).await?;
    let name = file.strip_prefix(&victim.dir)?.display().to_string();
    let older = std::fs::read(&file)?;
    run_and_flush(cluster, leader, &SECOND).await?;
    // Hint bits would hide a wrong commit log, and those of a standby stay there.
    let expected = other.sql(ANSWER).await?;
    let checkpoint = "select (checkpoint_lsn - '0/0') % 16777216 from pg_control_checkpoint()";
    let at = if cell.kind == FileKind::Wal { Some(victim.cell(checkpoint).await?.parse()?) } else { None };
    if reboot == Reboot::Crash {
        victim.kill();
    }
    cell.harm.apply(&file, &older, at, random)?;
    if reboot == Reboot::Shutdown {
        victim.stop(TIMEOUT).await?;
    }
    if cell.kind != FileKind::OwnState {
        forget_repairs(victim)?;
    }
    victim.start()?;
    let played = tokio::select! {
        wrong = try_join_all(cluster.nodes.iter().map(|node| keep_reading(node, &expected))) => wrong.map(drop),
        failed = restart_daemon(victim) => failed,
        done = use_each_member(cluster, victim, &expected) => done,
    };
    played.context(format!("{name} of {}", victim.name)).map(|()| name)
}

/// After three repairs, the disk would count as failing.
fn forget_repairs(node: &ClusterNode) -> anyhow::Result<()> {
    let file = node.data().with_extension("pages");
    // A kill can leave it incomplete, and the daemon then knows no repairs.
    if let Ok(Value::Object(mut record)) = serde_json::from_slice(&std::fs::read(&file).unwrap_or_default()) {
        record.remove("repairs");
        std::fs::write(file, serde_json::to_vec(&record)?)?;
    }
    Ok(())
}

/// Runs the statements, and makes each member write them to its files.
async fn run_and_flush(cluster: &Cluster, leader: &ClusterNode, statements: &[&str]) -> anyhow::Result<()> {
    let session = SqlSession::open(leader.postgres, TIMEOUT).await?;
    for statement in statements.iter().chain(&["checkpoint"]) {
        session.rows(statement, TIMEOUT).await?;
    }
    let end = session.rows("select pg_current_wal_flush_lsn()", TIMEOUT).await?.concat().concat();
    let has_replayed = format!("select 1 where pg_last_wal_replay_lsn() >= '{end}'");
    for node in cluster.others(leader) {
        let session = SqlSession::open(node.postgres, TIMEOUT).await?;
        until(TIMEOUT, "the replay", async || Ok(session.rows(&has_replayed, TIMEOUT).await?.pop())).await?;
        session.rows("checkpoint", TIMEOUT).await?;
    }
    Ok(())
}

/// Starts a daemon again that has ended, as systemd does. Returns only after an error.
async fn restart_daemon(node: &ClusterNode) -> anyhow::Result<()> {
    loop {
        tokio::time::sleep(Duration::from_secs(2)).await;
        if node.pid().is_none() {
            node.start()?;
        }
    }
}

/// Returns only after a wrong answer. An error is none.
async fn keep_reading(node: &ClusterNode, expected: &[Vec<String>]) -> anyhow::Result<()> {
    loop {
        if let Ok(session) = SqlSession::open(node.postgres, TIMEOUT).await {
            while let Ok(answer) = session.rows(ANSWER, TIMEOUT).await {
                ensure!(
                    answer == expected,
                    "a client of {} has read {answer:?}, not {expected:?}",
                    node.name
                );
                tokio::time::sleep(READ_PAUSE * 5).await;
            }
        }
        tokio::time::sleep(READ_PAUSE).await;
    }
}

/// Waits until all members are fit and stream. Returns the leader.
async fn wait_until_fit(cluster: &Cluster) -> anyhow::Result<&ClusterNode> {
    until(TIMEOUT, "three fit members", async || {
        tokio::time::sleep(READ_PAUSE).await;
        for node in &cluster.nodes {
            ensure!(node.code("/readiness").await == 200, "{} is not ready", node.name);
        }
        let Ok(leader) = cluster.wait_healthy(Duration::ZERO).await else { return Ok(None) };
        let status = leader.get("/patroni").await?.json();
        ensure!(status.pointer("/patroni/unfit").is_none(), "{} is unfit: {status}", leader.name);
        Ok(Some(leader))
    })
    .await
}

async fn use_each_member(
    cluster: &Cluster,
    victim: &ClusterNode,
    expected: &[Vec<String>],
) -> anyhow::Result<()> {
    let mut confirmed = Vec::new();
    let mut write = async |leader: &ClusterNode| {
        let rows = "insert into t (id, pad) select nextval('numbers'), 'new' from generate_series(1, 200) returning id";
        let session = SqlSession::open(leader.postgres, TIMEOUT).await?;
        confirmed.extend(session.rows(rows, TIMEOUT).await?.concat());
        session.rows("vacuum t", TIMEOUT).await
    };
    let mut leader = wait_until_fit(cluster).await?;
    write(leader).await?;
    // The victim leads first, before its damage can be overwritten. The present leader has had its turn.
    let rest = cluster.others(victim).into_iter().filter(|node| node.name != leader.name);
    for next in [victim].into_iter().chain(rest).collect::<Vec<_>>() {
        if next.name != leader.name {
            cluster.switch_over(leader, &json!({"leader": leader.name, "candidate": next.name})).await?;
            leader = wait_until_fit(cluster).await?;
            write(leader).await?;
        }
        if next.name == victim.name {
            leader.sql("commit prepared 'open'").await?;
        }
    }
    let later = format!(
        "select count(*) filter (where id = any ('{{{}}}')) + (select count(*) from prepared) from t",
        confirmed.join(",")
    );
    for node in &cluster.nodes {
        cluster.wait_answer(node, &later, &(confirmed.len() + 1).to_string(), TIMEOUT).await?;
        ensure!(node.sql(ANSWER).await? == expected, "{} has other rows at the end", node.name);
    }
    Ok(())
}
