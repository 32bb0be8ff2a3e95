//! A standby whose WAL is gone catches up by itself, and damaged pages are found and replaced. The tests of the daemon
//! compare the rows after random histories.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use matriarch_chaos::damage::{self, Cell, FileKind, Harm, Role};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::backup_drills::why_says;
use crate::backups::{done, refused};
use crate::common::sentences::has_catch_up;
use crate::quarantine::entries;

const TIMEOUT: Duration = Duration::from_secs(120);
const ROWS: &str = "select count(*) || ' ' || sum(hashtext(t::text)) from t";
const REPLACED: &str = "damaged pages were replaced";
/// It has 13 MB, so a scan leaves few of its pages in the buffers. Wide rows are cheap to write and to compare.
const TABLE: &str =
    "create table t as select id, repeat(md5(id::text), 40) as pad from generate_series(1, 10000) as id";

async fn all_have_the_rows_of_the_leader(cluster: &Cluster) {
    let leader = cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    let expected = leader.cell(ROWS).await.unwrap();
    for node in &cluster.nodes {
        cluster.explain(cluster.wait_answer(node, ROWS, &expected, TIMEOUT).await).unwrap();
    }
}

/// Writes all buffers to the files.
async fn flush(cluster: &Cluster, nodes: &[&ClusterNode]) {
    let leader = cluster.leader().await.unwrap();
    leader.checkpoint().await.unwrap();
    let end = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    for node in nodes.iter().filter(|node| node.name != leader.name) {
        let has_replayed = format!("select pg_last_wal_replay_lsn() >= '{end}'");
        cluster.wait_answer(node, &has_replayed, "t", TIMEOUT).await.unwrap();
        node.checkpoint().await.unwrap();
    }
}

/// Stops the standby, and changes some rows until the leader has removed the WAL that it needs.
async fn lose_wal(cluster: &Cluster, absent: &ClusterNode, other: &ClusterNode) {
    let leader = cluster.leader().await.unwrap();
    flush(cluster, &[absent]).await;
    absent.stop(TIMEOUT).await.unwrap();
    let needed = leader.cell("select pg_walfile_name(pg_current_wal_lsn())").await.unwrap();
    let removed = until(TIMEOUT, "the removal of the WAL", async || {
        leader
            .sql("update t set pad = md5(random()::text) where id % 1000 = 0; select pg_switch_wal()")
            .await?;
        flush(cluster, &[other]).await;
        Ok((!leader.data().join("pg_wal").join(&needed).exists()).then_some(()))
    });
    cluster.explain(removed.await).unwrap();
}

#[tokio::test]
async fn a_standby_gets_lost_wal_from_another_member_or_catches_up_by_pages() {
    let settings = json!({"member_slots_ttl": 0, "postgresql": {"parameters": {"wal_keep_size": "16MB"}}});
    let cluster = &Cluster::healthy(
        Spec::generated(3).dcs(&settings).own("it counts the pages that a new cluster fetches"),
    )
    .await
    .unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    let (absent, other) = (standbys[0], standbys[1]);
    leader.sql(TABLE).await.unwrap();
    leader.sql("vacuum freeze t").await.unwrap();

    other.sql("alter system set wal_keep_size = '10GB'").await.unwrap();
    other.sql("select pg_reload_conf()").await.unwrap();
    lose_wal(cluster, absent, other).await;
    absent.start().unwrap();
    all_have_the_rows_of_the_leader(cluster).await;
    cluster.wait_streaming(absent, leader, TIMEOUT).await.unwrap();
    assert!(!has_catch_up(&absent.whole_log()), "{}", absent.log());

    other.sql("alter system reset wal_keep_size").await.unwrap();
    other.sql("select pg_reload_conf()").await.unwrap();
    lose_wal(cluster, absent, other).await;
    leader.sql("create database later").await.unwrap();
    // The source has lost two pages, which its buffers hide.
    let expected = leader.cell(ROWS).await.unwrap();
    damage(leader, 3, 0, &[b'x'; 8192]).await;
    damage(leader, 4, 0, &[0; 8192]).await;
    absent.start().unwrap();
    cluster.wait_log(leader, &format!("of 2 {REPLACED}"), TIMEOUT).await.unwrap();
    all_have_the_rows_of_the_leader(cluster).await;
    assert_eq!(absent.cell(ROWS).await.unwrap(), expected);
    assert!(!absent.whole_log().contains(REPLACED), "{}", absent.log());
    let audit = done(cluster, &["audit", "-f", "json"]).await;
    let fetched = audit.split("done: ").find_map(|rest| rest.split_once(" of ")?.0.parse::<u32>().ok());
    // The new database has 7 MB, and the table 13 MB.
    assert!(audit.contains("catch-up") && fetched.is_some_and(|fetched| fetched < 12), "{audit}");
    assert_eq!(entries(absent, "retired").await.unwrap(), Vec::<String>::new());

    // Only the member that catches up has this page.
    let (leader, standbys) = cluster.roles().await.unwrap();
    lose_wal(cluster, standbys[0], standbys[1]).await;
    for node in [leader, standbys[1]] {
        damage(node, 6, 0, &[0; 8192]).await;
    }
    standbys[0].start().unwrap();
    why_says(cluster, "of its quarantine has their rows").await;
}

/// Writes over a part of one page of the table.
async fn damage(node: &ClusterNode, block: u64, offset: u64, bytes: &[u8]) {
    let file = node.data().join(node.cell("select pg_relation_filepath('t')").await.unwrap());
    OpenOptions::new().write(true).open(file).unwrap().write_all_at(bytes, block * 8192 + offset).unwrap();
}

async fn wait_until_repaired(cluster: &Cluster) {
    for node in &cluster.nodes {
        let repaired = until(TIMEOUT, "the repair", async || {
            let (state, status) = (node.get("/verify").await?.json(), node.get("/patroni").await?.json());
            Ok((state["damaged"] == json!([]) && status["patroni"]["unfit"].is_null()).then_some(()))
        });
        cluster.explain(repaired.await).unwrap();
    }
    all_have_the_rows_of_the_leader(cluster).await;
}

#[tokio::test]
async fn damaged_pages_are_named_and_repaired_from_good_copies() {
    let spec = Spec::generated(3).own("its members count their repairs for 30 days");
    let cluster = &Cluster::healthy(spec).await.unwrap();
    rows_that_all_members_have_lost_are_named_and_nothing_is_overwritten(cluster).await;
    a_damaged_page_on_each_member_is_repaired_under_writes(cluster).await;
}

async fn a_damaged_page_on_each_member_is_repaired_under_writes(cluster: &Cluster) {
    let (first, standbys) = cluster.roles().await.unwrap();
    first.sql(&format!("{TABLE}; create table written (id int)")).await.unwrap();
    first.sql("vacuum freeze t").await.unwrap();
    flush(cluster, &standbys).await;
    let expected = first.cell(ROWS).await.unwrap();
    assert_eq!(done(cluster, &["verify"]).await.matches("no damage in").count(), 3);

    damage(first, 3, 0, &[b'x'; 8192]).await;
    damage(standbys[0], 5, 4000, b"spoiled").await;
    damage(standbys[1], 7, 0, &[0; 8192]).await;
    let mut confirmed = Vec::new();
    let writes = async {
        for id in 0..=i32::MAX {
            if let Some(leader) = cluster.leader().await
                && leader.sql(&format!("insert into written values ({id})")).await.is_ok()
            {
                confirmed.push(id.to_string());
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    };
    let repairs = async {
        let said = refused(cluster, &["verify"], "the table public.t of the database postgres").await;
        assert!(["block 3 of", "block 5 of", "block 7 of"].iter().all(|page| said.contains(page)), "{said}");
        wait_until_repaired(cluster).await;
    };
    tokio::select! {
        () = writes => {}
        () = repairs => {}
    }
    let (leader, standbys) = cluster.roles().await.unwrap();
    assert_eq!(leader.cell(ROWS).await.unwrap(), expected);
    let written = leader.sql("select id from written").await.unwrap().concat();
    assert!(!confirmed.is_empty() && confirmed.iter().all(|id| written.contains(id)));
    for node in &cluster.nodes {
        assert_eq!(entries(node, "pages").await.unwrap().len(), 1, "{}", node.name);
    }
    done(cluster, &["verify"]).await;

    let failing = standbys[0];
    // Only a query meets these pages. The restart empties the buffers.
    for (block, offset, bytes) in [(10, 4000, &b"spoiled"[..]), (11, 0, &[0; 512][..])] {
        done(cluster, &["restart", "demo", &failing.name, "--force"]).await;
        damage(failing, block, offset, bytes).await;
        cluster.wait_answer(failing, ROWS, &expected, TIMEOUT).await.unwrap();
        wait_until_repaired(cluster).await;
    }
    for node in &cluster.nodes {
        damage(node, 12, 4000, b"spoiled").await;
    }
    refused(cluster, &["verify"], "block 12 of").await;
    cluster.wait_log(failing, "were repaired 3 times within 30 days", TIMEOUT).await.unwrap();
    cluster.wait_log(leader, "no running member has a good copy", TIMEOUT).await.unwrap();
    assert_eq!(standbys[1].code("/replica").await, 200);
    leader.sql("drop table t").await.unwrap();

    a_new_copy_of_a_damaged_page_is_repaired(cluster, &expected).await;
}

/// `pg_basebackup` takes this page for one with a new LSN. No client reads it.
async fn a_new_copy_of_a_damaged_page_is_repaired(cluster: &Cluster, expected: &str) {
    let (leader, standbys) = cluster.roles().await.unwrap();
    leader.sql(TABLE).await.unwrap();
    leader.sql("vacuum freeze t").await.unwrap();
    flush(cluster, &standbys).await;
    damage(leader, 3, 0, &[b'x'; 8192]).await;
    let repairs = || standbys[1].whole_log().matches(REPLACED).count();
    let before = repairs();
    standbys[1].reinitialize(&json!({"from_leader": true})).await.unwrap();
    let is_repaired = async || Ok((repairs() > before).then_some(()));
    cluster.explain(until(TIMEOUT, "the repair of the new copy", is_repaired).await).unwrap();
    cluster.wait_answer(standbys[1], ROWS, expected, TIMEOUT).await.unwrap();
}

async fn rows_that_all_members_have_lost_are_named_and_nothing_is_overwritten(cluster: &Cluster) {
    let (leader, standbys) = cluster.roles().await.unwrap();
    let mut files = Vec::new();
    for table in ["short", "hole", "emptied"] {
        leader.sql(&format!("create table {table} as select generate_series(1, 5000) as id")).await.unwrap();
        leader.sql(&format!("vacuum freeze {table}")).await.unwrap();
        files.push(leader.cell(&format!("select pg_relation_filepath('{table}')")).await.unwrap());
    }
    flush(cluster, &standbys).await;
    // Until the next checkpoint, the map on the disk has pages that this table has not.
    leader.sql("delete from emptied where id > 10").await.unwrap();
    leader.sql("vacuum emptied").await.unwrap();
    assert_eq!(done(cluster, &["verify"]).await.matches("no damage in").count(), 3);

    let open = |node: &ClusterNode, file: &str| OpenOptions::new().write(true).open(node.data().join(file));
    for node in &cluster.nodes {
        open(node, &files[0]).unwrap().set_len(3 * 8192).unwrap();
        open(node, &files[1]).unwrap().write_all_at(&[0; 8192], 2 * 8192).unwrap();
    }
    let said = refused(cluster, &["verify"], "nothing is overwritten").await;
    let hole = format!("block 2 of {} is missing or empty, for the table public.hole", files[1]);
    assert_eq!(
        (said.matches(&hole).count(), said.matches("the table public.short").count()),
        (3, 3),
        "{said}"
    );
    assert!(done(cluster, &["list"]).await.contains("it has lost rows"));
    leader.sql("drop table short, hole").await.unwrap();
    done(cluster, &["verify"]).await;

    leader.sql("create table t as select 1; select from t").await.unwrap();
    leader.sql("select from t").await.unwrap();
    flush(cluster, &standbys).await;
    for node in &cluster.nodes {
        open(node, "pg_xact/0000").unwrap().write_all_at(&[0; 8192], 0).unwrap();
    }
    refused(cluster, &["verify", "demo", &leader.name], "pg_xact/0000 lacks the commit of").await;
    for node in &cluster.nodes {
        assert_eq!(entries(node, "pages").await.unwrap(), Vec::<String>::new());
        assert!(!has_catch_up(&node.whole_log()), "{}", node.log());
    }
    // Each server has that page in its buffers, and writes it again after a commit.
    leader.sql("drop table t").await.unwrap();
    flush(cluster, &standbys).await;
}

/// `matriarch-chaos damage` plays the whole matrix.
#[tokio::test]
async fn a_sample_of_damaged_files_is_repaired_without_a_wrong_answer() {
    let cluster =
        &Cluster::healthy(damage::spec().own("its members count their repairs for 30 days")).await.unwrap();
    let mut cells = Cell::all(1);
    fastrand::Rng::with_seed(1).shuffle(&mut cells);
    // Only a scan finds an empty page, and a large member makes way for others meanwhile.
    cells.retain(|(cell, _)| match cell.kind {
        FileKind::Heap => (cell.harm, cell.role) == (Harm::ZeroedBlock, Role::Leader),
        FileKind::CommitLog => (cell.harm, cell.role) == (Harm::ZeroedBlock, Role::Standby),
        _ => true,
    });
    for kind in [FileKind::CommitLog, FileKind::Catalog, FileKind::ControlFile, FileKind::Heap] {
        let (cell, seed) = *cells.iter().find(|(cell, _)| cell.kind == kind).unwrap();
        let mut reboot = damage::Reboot::Crash;
        if kind == FileKind::Heap {
            damage::make_large(cluster).await.unwrap();
            reboot = damage::Reboot::Shutdown;
        }
        cluster
            .explain(damage::play(cluster, cell, reboot, seed).await)
            .unwrap_or_else(|error| panic!("{cell}: {error:#}"));
    }
    an_empty_page_is_not_served_after_all_hosts_have_crashed(cluster).await;
}

/// No member is left that could take the clients of the others.
async fn an_empty_page_is_not_served_after_all_hosts_have_crashed(cluster: &Cluster) {
    let (leader, standbys) = cluster.roles().await.unwrap();
    leader.sql("create table late as select generate_series(1, 5000) as id").await.unwrap();
    let file = leader.cell("select pg_relation_filepath('late')").await.unwrap();
    leader.sql("vacuum freeze late").await.unwrap();
    flush(cluster, &standbys).await;
    cluster.nodes.iter().for_each(ClusterNode::kill);
    let table = OpenOptions::new().write(true).open(leader.data().join(file)).unwrap();
    table.write_all_at(&[0; 8192], 2 * 8192).unwrap();
    cluster.nodes.iter().for_each(|node| node.start().unwrap());
    let count = async |node: &ClusterNode| {
        let answer = async || node.cell("select count(*) from late").await.map(Some);
        until(TIMEOUT * 3, "an answer", answer).await
    };
    let counts = futures::future::try_join_all(cluster.nodes.iter().map(count)).await;
    assert_eq!(cluster.explain(counts).unwrap(), ["5000"; 3], "{}", cluster.report());
}
