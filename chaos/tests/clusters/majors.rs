//! Features that depend on the major version of Postgres, with each supported version.
//! The other tests use one version, which `MATRIARCH_POSTGRES_BIN` can change.

use std::time::Duration;

use matriarch_chaos::cluster::packages;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::ONE;
use crate::backups::done;
use crate::common::sentences::rewind_lines;
use crate::divergence::diverge;
use crate::fitness::wait_defect;
use crate::requirements::require;

const TIMEOUT: Duration = Duration::from_secs(60);
const ADVICE: &str = "install it, or name its programs in MATRIARCH_POSTGRES_DIRS";
/// The first version that applies a new `restore_command` with a reload.
const RESTORE_BY_RELOAD: u32 = 14;
/// The first version that records the version of a database's default collation.
const RECORDS_DEFAULT_COLLATION: u32 = 15;
/// The first version that synchronises slots to standbys.
const SYNCS_SLOTS: u32 = 17;

#[tokio::test]
#[cfg_attr(skip = "postgres-13", ignore = "MATRIARCH_SKIP")]
async fn postgres_13() {
    tour(13, 3).await;
}

#[tokio::test]
#[cfg_attr(skip = "postgres-14", ignore = "MATRIARCH_SKIP")]
async fn postgres_14() {
    tour(14, 2).await;
}

#[tokio::test]
#[cfg_attr(skip = "postgres-15", ignore = "MATRIARCH_SKIP")]
async fn postgres_15() {
    tour(15, 2).await;
}

#[tokio::test]
#[cfg_attr(skip = "postgres-16", ignore = "MATRIARCH_SKIP")]
async fn postgres_16() {
    tour(16, 2).await;
}

#[tokio::test]
#[cfg_attr(skip = "postgres-17", ignore = "MATRIARCH_SKIP")]
async fn postgres_17() {
    tour(17, 2).await;
}

#[tokio::test]
#[cfg_attr(skip = "postgres-18", ignore = "MATRIARCH_SKIP")]
async fn postgres_18() {
    tour(18, 2).await;
}

#[tokio::test]
#[cfg_attr(skip = "postgres-19", ignore = "MATRIARCH_SKIP")]
async fn postgres_19() {
    tour(19, 3).await;
}

#[tokio::test]
#[cfg_attr(skip = "second-postgres", ignore = "MATRIARCH_SKIP")]
async fn a_reload_reads_the_version_of_new_programs() {
    let cluster = ONE.lend().await.unwrap();
    let node = &cluster.nodes[0];
    let same = cluster.dir().join("same-version");
    std::os::unix::fs::symlink(&cluster.tools.postgres, &same).unwrap();
    let other = (13..=19).filter_map(packages::find_major).find(|other| *other != cluster.tools.postgres);
    let other =
        require("second-postgres", other.ok_or(format!("a second version of Postgres is missing: {ADVICE}")));
    for (bin_dir, words) in
        [(other, "or reload again after the upgrade"), (same, "the next start uses PostgreSQL")]
    {
        node.edit(&json!({"postgresql": {"bin_dir": bin_dir}})).unwrap();
        node.signal(rustix::process::Signal::HUP);
        cluster.wait_log(node, words, TIMEOUT).await.unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Tests bootstrap, recovery parameters, a failover with pg_rewind, a switchover, and slots that
/// survive both. The oldest and the newest version have a third member, which must follow each new leader.
async fn tour(major: u32, members: usize) {
    let advice = format!("Postgres {major} is missing: {ADVICE}");
    let postgres = require(&format!("postgres-{major}"), packages::find_major(major).ok_or(advice));
    let dcs = json!({
        "slots": {"changes": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}},
        "postgresql": {"parameters": {"wal_level": "logical"}},
        // Otherwise the old leader of two members gets a new copy, and is not rewound.
        "matriarch": {"catch_up": members > 2},
    });
    let spec = Spec { postgres: Some(postgres), ..Spec::generated(members).with_real_initdb().dcs(&dcs) };
    let cluster = Cluster::healthy(spec.own("it has another version of Postgres")).await.unwrap();
    slot_everywhere(&cluster, major).await;
    recovery_parameters_follow(&cluster, major).await;
    let (leader, _) = cluster.roles().await.unwrap();
    assert_eq!(leader.cell("show matriarch.library_loaded").await.unwrap(), "on");
    leader.sql("create table told (id int); create publication told for table told").await.unwrap();
    leader.sql("insert into told values (1)").await.unwrap();
    assert_eq!(inserts(leader, "changes").await.unwrap(), "1");
    confirmed_everywhere(&cluster).await;
    leader.sql("insert into told values (2), (3)").await.unwrap();

    diverge(&cluster).await.unwrap();
    assert!(rewind_lines(&leader.log()) > 0, "{}", leader.log());
    let (next, _) = cluster.roles().await.unwrap();
    assert_eq!(inserts(next, "changes").await.unwrap(), "2", "what was not confirmed before the failover");
    slot_everywhere(&cluster, major).await;
    if major >= SYNCS_SLOTS {
        postgres_synchronises_its_own_slots(&cluster).await;
    } else {
        switch_over(&cluster).await;
    }
    if major < RECORDS_DEFAULT_COLLATION {
        a_new_glibc_is_noticed(&cluster).await;
    }
}

/// The catalogs say that another glibc has built an index with the default collation.
async fn a_new_glibc_is_noticed(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    // Each glibc has this locale, and Postgres does not know that its order is that of bytes.
    leader.sql("create database sorted template template0 encoding utf8 locale '/C.utf8'").await.unwrap();
    let in_sorted = async |sql: &str| {
        let session = SqlSession::open_in("sorted", "postgres", leader.postgres, TIMEOUT).await?;
        session.rows(sql, TIMEOUT).await
    };
    in_sorted("create table people (name text primary key)").await.unwrap();
    let pretend = "update pg_collation set collversion = '1.0' where collprovider = 'c' and collversion > '' returning 1";
    let is_changed = until(TIMEOUT, "a version of glibc", async || Ok(in_sorted(pretend).await?.pop()));
    cluster.explain(is_changed.await).unwrap();
    for node in &cluster.nodes {
        wait_defect(cluster, node, Some("collation")).await;
    }
    let file = "select pg_relation_filenode('people_pkey')";
    let before = in_sorted(file).await.unwrap();
    done(cluster, &["reindex", "--force"]).await;
    assert_ne!(in_sorted(file).await.unwrap(), before);
    for node in &cluster.nodes {
        wait_defect(cluster, node, None).await;
    }
}

/// Waits until every node has a copy of the slot. Replicas restart once for it, and cannot take
/// over before. A temporary copy of Postgres 17 does not count, because that restart is still to come.
async fn slot_everywhere(cluster: &Cluster, major: u32) {
    for node in &cluster.nodes {
        let copied = "select current_setting('server_version_num')::int / 10000 from pg_replication_slots \
                      where slot_name = 'changes' and not temporary";
        cluster.wait_answer(node, copied, &major.to_string(), TIMEOUT).await.unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Waits until the replicas know the confirmed position, which takes up to a `loop_wait`. After an
/// earlier failover the same changes would be sent again.
async fn confirmed_everywhere(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let slot = "from pg_replication_slots where slot_name = 'changes'";
    let confirmed = leader.cell(&format!("select confirmed_flush_lsn {slot}")).await.unwrap();
    for replica in replicas {
        let reached = format!("select confirmed_flush_lsn >= '{confirmed}' {slot}");
        cluster.wait_answer(replica, &reached, "t", TIMEOUT).await.unwrap();
    }
}

/// The number of inserted rows that a logical slot returns.
async fn inserts(node: &ClusterNode, slot: &str) -> anyhow::Result<String> {
    let changes = format!(
        "pg_logical_slot_get_binary_changes('{slot}', null, null, 'proto_version', '1', 'publication_names', 'told')"
    );
    node.cell(&format!("select count(*) from {changes} where get_byte(data, 0) = ascii('I')")).await
}

/// Replicas use a new `restore_command`. If their version supports it, they do so without a
/// restart.
async fn recovery_parameters_follow(cluster: &Cluster, major: u32) {
    let command = "cp /nonexistent/%f %p";
    let (_, replicas) = cluster.roles().await.unwrap();
    let before: Vec<_> = replicas.iter().map(|node| node.postmaster()).collect();
    let restore = json!({"postgresql": {"recovery_conf": {"restore_command": command}}});
    cluster.patch_config(&restore).await.unwrap();
    for replica in &replicas {
        if major < RESTORE_BY_RELOAD {
            let written = until(TIMEOUT, "the new command in its file", async || {
                let file = std::fs::read_to_string(replica.data().join("postgresql.conf"))?;
                Ok(file.contains(command).then_some(()))
            });
            cluster.explain(written.await).unwrap();
            assert_eq!(replica.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
        }
        let unwrapped = "select split_part(current_setting('restore_command'), ' EXIT; ', 2)";
        cluster.wait_answer(replica, unwrapped, command, TIMEOUT).await.unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let after: Vec<_> = replicas.iter().map(|node| node.postmaster()).collect();
    assert_eq!(before == after, major >= RESTORE_BY_RELOAD, "{before:?} {after:?}");
}

/// After a switchover another replica follows the new leader without a restart, and the old
/// leader without pg_rewind.
async fn switch_over(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (candidate, other) = (replicas[0], replicas.get(1));
    let (before, rewinds) = (other.map(|node| node.postmaster()), rewind_lines(&leader.log()));
    let body = json!({"leader": leader.name, "candidate": candidate.name});
    cluster.switch_over(leader, &body).await.unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, candidate.name);
    assert_eq!(other.map(|node| node.postmaster()), before, "{}", cluster.report());
    assert_eq!(rewind_lines(&leader.log()), rewinds);
}

/// A slot that Postgres synchronises survives a switchover, and is also on the old leader
/// afterwards.
async fn postgres_synchronises_its_own_slots(cluster: &Cluster) {
    let on = json!({"postgresql": {"parameters": {"sync_replication_slots": "on"}}});
    cluster.patch_config(&on).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let make = "select pg_create_logical_replication_slot('own', 'pgoutput', false, false, true)";
    leader.sql(make).await.unwrap();
    is_synchronised(cluster).await;
    leader.sql("insert into told values (4)").await.unwrap();
    switch_over(cluster).await;
    let (next, _) = cluster.roles().await.unwrap();
    assert_eq!(inserts(next, "own").await.unwrap(), "1");
    is_synchronised(cluster).await;
}

/// Waits until every replica has a permanent copy. Postgres makes it permanent only after the slot
/// on the leader has moved on.
async fn is_synchronised(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    for replica in replicas {
        let there = until(TIMEOUT, "the slot that Postgres synchronises", async || {
            leader.sql("select pg_log_standby_snapshot()").await?;
            inserts(leader, "own").await?;
            let kept = "select synced and not temporary from pg_replication_slots where slot_name = 'own'";
            Ok((replica.cell(kept).await? == "t").then_some(()))
        });
        cluster.explain(there.await).unwrap();
    }
}
