//! `bench --catch-up`: a standby comes back after its WAL is gone, over links of 1 Gbit/s. Patroni needs `reinit`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_dcs::Moment;
use serde_json::json;

use super::BenchArgs;
use crate::cluster::hosts::{Host, HostKind, Hosts};
use crate::cluster::spec::HaProgram;
use crate::cluster::sql::SqlSession;
use crate::{Cluster, ClusterNode, until};

const TIMEOUT: Duration = Duration::from_secs(1800);
/// The rows of one page of the table.
const ROWS_PER_PAGE: u64 = 7;
/// One in this many pages is changed.
const CHANGED: u64 = 50;
const ROWS: &str = "select count(*) || ' ' || sum(hashtext(pad)) from orders";

/// Measures each program with a table of this many megabytes, and prints the rounds.
pub(super) async fn play(args: &BenchArgs, megabytes: u64) -> anyhow::Result<()> {
    for program in &args.program {
        let parameters = json!({"wal_keep_size": "16MB", "autovacuum": "off"});
        let settings = json!({"ttl": 30, "member_slots_ttl": 0, "postgresql": {"parameters": parameters}});
        let mut spec = args.spec(*program).dcs(&settings).with_hosts(HostKind::Namespaces);
        spec.nodes.truncate(2);
        if *program == HaProgram::Matriarch {
            spec = spec.dcs(&json!({"matriarch": {"catch_up": true}}));
        }
        let cluster = Cluster::healthy(
            spec.local(&json!({"postgresql": {"basebackup": {"checkpoint": "fast"}}})).own("it is measured"),
        )
        .await?;
        cluster.explain(rounds(&cluster, args.runs, megabytes).await)?;
    }
    Ok(())
}

async fn rounds(cluster: &Cluster, count: usize, megabytes: u64) -> anyhow::Result<()> {
    let Hosts::Spaces(hosts) = &cluster.hosts else { bail!("this needs network namespaces") };
    let (leader, standbys) = cluster.roles().await?;
    let standby = *standbys.first().context("there is no standby")?;
    let host = (0..).zip(&cluster.nodes).find(|(_, node)| node.name == standby.name);
    let host = Host::Node(host.context("the standby has no host")?.0);
    let session = SqlSession::open(leader.postgres, TIMEOUT).await?;
    let fill = format!(
        "create table orders with (fillfactor = 95) as select id, repeat(md5(id::text), 32) as pad \
         from generate_series(1, {}) as id",
        megabytes * 128 * ROWS_PER_PAGE
    );
    for sql in [&fill, "vacuum freeze orders"] {
        session.rows(sql, TIMEOUT).await?;
    }
    for round in 0..count as u64 {
        settle(cluster, &session, standby).await?;
        standby.stop(TIMEOUT).await?;
        let change = format!(
            "update orders set pad = md5(random()::text) \
             where ctid = any (array(select format('(%s,1)', page)::tid from generate_series({round}, {}, {CHANGED}) as page))",
            megabytes * 128
        );
        let needed = leader.cell("select pg_walfile_name(pg_current_wal_lsn())").await?;
        session.rows(&change, TIMEOUT).await?;
        until(TIMEOUT, "the removal of the WAL", async || {
            session.rows("select txid_current(), pg_switch_wal(); checkpoint", TIMEOUT).await?;
            Ok((!leader.data().join("pg_wal").join(&needed).exists()).then_some(()))
        })
        .await?;
        hosts.limit_rate("1gbit").await?;
        let (before, began) = (hosts.received(host)?, Moment::now());
        standby.start()?;
        let commands = u8::from(standby.program == HaProgram::Patroni);
        if commands > 0 {
            standby.reinitialize(&json!({"force": true})).await?;
        }
        // `pg_basebackup` streams too, under its own name.
        let streams = format!(
            "select count(*) from pg_stat_replication where state = 'streaming' and application_name = '{}'",
            standby.name
        );
        cluster.wait_answer(leader, &streams, "1", TIMEOUT).await?;
        let (seconds, bytes) = (Moment::now().since(began).as_secs_f64(), hosts.received(host)? - before);
        println!(
            "{}, round {}: {commands} commands, {} MB to the member, streams after {seconds:.1} s, peak memory {} MB",
            standby.program,
            round + 1,
            bytes >> 20,
            peak_memory(standby).unwrap_or_default() >> 10
        );
    }
    settle(cluster, &session, standby).await?;
    let copy = SqlSession::open(standby.postgres, TIMEOUT).await?.rows(ROWS, TIMEOUT).await?;
    ensure!(copy == session.rows(ROWS, TIMEOUT).await?, "the standby has other rows");
    Ok(())
}

/// Waits until the files of the standby have all changes.
async fn settle(cluster: &Cluster, leader: &SqlSession, standby: &ClusterNode) -> anyhow::Result<()> {
    leader.rows("checkpoint", TIMEOUT).await?;
    let end = leader.rows("select pg_current_wal_flush_lsn()", TIMEOUT).await?.concat().concat();
    cluster
        .wait_answer(standby, &format!("select pg_last_wal_replay_lsn() >= '{end}'"), "t", TIMEOUT)
        .await?;
    SqlSession::open(standby.postgres, TIMEOUT).await?.rows("checkpoint", TIMEOUT).await.map(drop)
}

/// Returns the most memory that the daemon has had, in kB.
fn peak_memory(node: &ClusterNode) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid()?)).ok()?;
    status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")?.trim().parse().ok())
}
