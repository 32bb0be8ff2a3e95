//! How members rejoin: after diverged timelines, a crash of the daemon, and lost WAL.

use std::time::Duration;

use matriarch_chaos::{ClusterNode, until};
use rustix::process::Signal;
use serde_json::json;

use crate::THREE;
use crate::backups::{done, shell};
use crate::divergence::{diverge, freeze_streaming};
use crate::fake_programs::{dismiss, stand_in};
use crate::switchover::PAIR;
use crate::ttl_change::change_ttl;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn postmaster_start(node: &ClusterNode) -> anyhow::Result<String> {
    node.cell("select pg_postmaster_start_time()").await
}

/// A person promotes a replica, which then writes more WAL than the idle leader has. After its rewind
/// it can lead, and the quarantine has all of its own WAL.
#[tokio::test]
async fn a_replica_that_was_promoted_by_hand_can_lead_after_its_rewind() {
    let cluster =
        PAIR.lend().await.unwrap().without_clients("there are two primaries, and the leader is idle");
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    done(&cluster, &["pause", "--wait"]).await;
    replica.sql("select pg_promote()").await.unwrap();
    replica.sql("create table lost (id int)").await.unwrap();
    let first = replica.cell("select pg_walfile_name(pg_current_wal_lsn())").await.unwrap();
    for _ in 0..3 {
        replica.sql("insert into lost values (1); select pg_switch_wal()").await.unwrap();
    }
    replica.checkpoint().await.unwrap();
    done(&cluster, &["resume", "--wait"]).await;
    let rewound = "select pg_is_in_recovery() and to_regclass('lost') is null";
    cluster.wait_answer(replica, rewound, "t", TIMEOUT).await.unwrap();
    let saved = shell(cluster.dir(), &format!("find . -path '*/fork-wal/*' -name {first}"));
    assert_ne!(saved, "", "{first} is not in the quarantine");

    let request = json!({"leader": leader.name, "candidate": replica.name});
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.switch_over(leader, &request).await.unwrap();
    // The role for pg_rewind has made no login that Postgres refuses.
    assert_eq!(shell(cluster.dir(), "grep -rl --include='*.log' 'permission denied to set' . || true"), "");
}

/// If pg_rewind loses its source, it leaves truncated WAL files. The next attempt uses the copies
/// that were saved before (F15). If replicas restore WAL from an archive, pg_rewind gets the same
/// `restore_command` (P233).
#[tokio::test]
async fn a_rewind_that_lost_its_source_is_done_again() {
    let archive = json!({"postgresql": {"recovery_conf": {"restore_command": "cp /nonexistent/%f %p"}}});
    let cluster = THREE.lend_with(&archive).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let torn = "[ -d $2/pg_wal ] && touch $0.done; for file in $2/pg_wal/0*; do : > $file; done; exit 1";
    let done = stand_in(&cluster, leader, "pg_rewind", torn).await.unwrap();
    diverge(&cluster).await.unwrap();
    assert!(done.exists(), "{}", cluster.report());
    dismiss(leader).await.unwrap();
}

/// The recovery takes longer than `pg_ctl_timeout` and the `ttl`. The cluster waits for it
/// (`primary_start_timeout`), because no other node has all acknowledged rows (P211).
#[tokio::test]
async fn a_long_recovery_is_waited_for_if_no_replica_has_all_wal() {
    let cluster = crate::LIKE_PATRONI.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    leader.edit(&json!({"postgresql": {"pg_ctl_timeout": 1}})).unwrap();
    let slow = format!("[ \"$1\" = -D ] && touch $0.done && sleep {}", cluster.ttl().as_secs() + 3);
    stand_in(&cluster, leader, "postgres", &slow).await.unwrap();
    let frozen = freeze_streaming(&replicas).await.unwrap();
    leader.sql("create table alone as select 7 as it").await.unwrap();
    leader.kill_postmaster();
    for pid in frozen {
        matriarch_chaos::cluster::process::signal(pid, Signal::TERM);
        matriarch_chaos::cluster::process::signal(pid, Signal::CONT);
    }
    let back = cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    assert_eq!(back.name, leader.name, "{}", cluster.report());
    assert_eq!(back.cell("select it from alone").await.unwrap(), "7");
    leader.sql("drop table alone").await.unwrap();
    leader.edit(&json!({"postgresql": {"pg_ctl_timeout": null}})).unwrap();
    dismiss(leader).await.unwrap();
}

/// A restarted daemon finds its Postgres running and continues with it, on the leader and on a
/// replica (P162). Its keys get a new lease (P006).
#[tokio::test]
async fn a_killed_daemon_adopts_its_running_postgres() {
    let cluster = crate::LIKE_PATRONI.lend().await.unwrap();
    // The daemon must be back before its lease expires, so the `ttl` is long.
    change_ttl(&cluster, 20).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    for node in [leader, replicas[0]] {
        let start = postmaster_start(node).await.unwrap();
        let lease =
            cluster.store.get(&cluster.key(&format!("members/{}", node.name))).await.unwrap().unwrap().lease;
        node.kill_coordinator();
        node.start().unwrap();
        let renewed = until(TIMEOUT, "the member's key on a new lease", async || {
            let key = cluster.store.get(&cluster.key(&format!("members/{}", node.name))).await?;
            Ok(key.filter(|key| key.lease != lease).map(|_| ()))
        });
        cluster.explain(renewed.await).unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        assert_eq!(postmaster_start(node).await.unwrap(), start, "Postgres of {} was restarted", node.name);
    }
    assert_eq!(cluster.roles().await.unwrap().0.name, leader.name);
    change_ttl(&cluster, cluster.ttl().as_secs()).await.unwrap();
}

/// Overwrites the WAL of a stopped standby after `from` with zeros, as if it had never arrived.
fn tear(node: &ClusterNode, from: &str) -> anyhow::Result<()> {
    let (high, low) = from.split_once('/').ok_or_else(|| anyhow::anyhow!("{from} is not a position"))?;
    let at = (u64::from_str_radix(high, 16)? << 32) | u64::from_str_radix(low, 16)?;
    let segment = format!("{:08X}{:08X}", at >> 32, (at & 0xFFFF_FFFF) >> 24);
    let page = (at & 0xFF_FFFF).next_multiple_of(8192);
    let mut torn = 0;
    for entry in std::fs::read_dir(node.data().join("pg_wal"))? {
        let name = entry?.file_name().into_string().unwrap_or_default();
        if name.len() == 24 && name[8..] >= *segment {
            let from = if name[8..] == *segment { page } else { 0 };
            let file =
                std::fs::OpenOptions::new().write(true).open(node.data().join("pg_wal").join(&name))?;
            std::os::unix::fs::FileExt::write_all_at(&file, &vec![0; (0x100_0000 - from) as usize], from)?;
            torn += 1;
        }
    }
    anyhow::ensure!(torn > 0, "there is no file of segment {segment}");
    Ok(())
}

/// A standby lacks WAL that it had replayed before, so it is not consistent until it streams. It
/// starts without a leader, and must stream as soon as there is one. The test uses etcd, because a
/// single node would have no embedded store.
#[tokio::test]
async fn a_standby_that_is_not_consistent_streams_what_it_lacks() {
    let cluster = PAIR.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    leader.sql("create table torn (id int); insert into torn values (1)").await.unwrap();
    leader.checkpoint().await.unwrap();
    let from = leader.cell("select pg_current_wal_insert_lsn()").await.unwrap();
    leader.sql("insert into torn select generate_series(2, 9999)").await.unwrap();
    let to = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    let replica = replicas[0];
    let arrived = until(TIMEOUT, "the rows on the replica", async || {
        let sql = format!("select pg_last_wal_replay_lsn() >= '{to}'");
        Ok((replica.cell(&sql).await? == "t").then_some(()))
    });
    cluster.explain(arrived.await).unwrap();
    // A clean stop records the replayed position. The standby is consistent only after it has
    // reached this again.
    replica.stop(TIMEOUT).await.unwrap();
    tear(replica, &from).unwrap();
    let old_log = std::fs::read_to_string(replica.postgres_log()).unwrap();
    leader.kill();
    let vacant = until(TIMEOUT, "a vacant lease", async || {
        Ok(cluster.store.get(&cluster.key("leader")).await?.is_none().then_some(()))
    });
    vacant.await.unwrap();
    replica.start().unwrap();
    let starts = until(TIMEOUT, "its Postgres, not consistent", async || {
        let log = std::fs::read_to_string(replica.postgres_log())?;
        let log = log.strip_prefix(&old_log).unwrap_or(&log);
        Ok((replica.postmaster().is_some() && log.contains("invalid magic number 0000")).then_some(()))
    });
    cluster.explain(starts.await).unwrap();
    assert!(replica.cell("select 1").await.is_err());
    leader.start().unwrap();
    let leads = cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    cluster.wait_streaming(replica, leads, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(replica.cell("select count(*) from torn").await.unwrap(), "9999");
}

/// A node without data clones the leader with pg_basebackup, because the cluster already has a
/// system identifier (P196, P163).
#[tokio::test]
async fn a_replica_whose_data_is_gone_is_cloned_again() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    replica.stop(TIMEOUT).await.unwrap();
    #[allow(clippy::disallowed_methods, reason = "a disk that was replaced: the test plays the operator")]
    std::fs::rename(replica.data(), replica.dir.join("taken-away")).unwrap();
    replica.start().unwrap();
    cluster.wait_streaming(replica, leader, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let id = "select system_identifier from pg_control_system()";
    assert_eq!(replica.cell(id).await.unwrap(), leader.cell(id).await.unwrap());
}
