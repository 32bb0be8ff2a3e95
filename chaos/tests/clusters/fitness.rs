//! Unfit members make way, and `reindex` ends a change of a collation.

use std::time::Duration;

use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;

use crate::ONE;
use crate::backups::{directory, done, refused};

const PAGE: &str = include_str!("../../../docs/src/operate/os-upgrade.md");
const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until the member reports this defect, or none.
pub async fn wait_defect(cluster: &Cluster, node: &ClusterNode, defect: Option<&str>) {
    let reports = until(TIMEOUT, defect.unwrap_or("no defect"), async || {
        let status = node.get("/patroni").await?.json();
        Ok((status["patroni"]["unfit"]["defect"].as_str() == defect).then_some(()))
    });
    cluster.explain(reports.await).unwrap();
}

async fn wait_status(cluster: &Cluster, node: &ClusterNode, path: &str, status: u16) {
    let answers = until(TIMEOUT, path, async || Ok((node.get(path).await?.status == status).then_some(())));
    cluster.explain(answers.await).unwrap();
}

#[tokio::test]
async fn an_unfit_leader_hands_over_and_reindex_ends_a_change_of_the_collation() {
    let cluster =
        Cluster::healthy(Spec::generated(2).own("it changes the catalog of collations")).await.unwrap();
    let (first, others) = cluster.roles().await.unwrap();
    let second = others[0];
    // Each member finds the library in a directory of its own.
    let original =
        first.cell("select setting || '/citext.so' from pg_config where name = 'PKGLIBDIR'").await.unwrap();
    let mut copies = Vec::new();
    for node in [first, second] {
        let dir = directory(&cluster, &format!("{}/lib", node.name));
        std::fs::copy(&original, dir.join("own.so")).unwrap();
        node.sql(&format!("alter system set dynamic_library_path = '{}:$libdir'", dir.display()))
            .await
            .unwrap();
        node.sql("select pg_reload_conf()").await.unwrap();
        cluster
            .wait_answer(node, "select current_setting('dynamic_library_path') ~ ':'", "t", TIMEOUT)
            .await
            .unwrap();
        copies.push(dir.join("own.so"));
    }
    first.sql("create function own(text, text) returns bool language c as 'own', 'citext_eq'").await.unwrap();
    std::fs::remove_file(&copies[0]).unwrap();
    wait_status(&cluster, second, "/primary", 200).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    wait_defect(&cluster, first, Some("library")).await;
    for path in ["/replica", "/readiness"] {
        assert_eq!(first.get(path).await.unwrap().status, 503, "{path}");
    }
    refused(&cluster, &["switchover", "--check"], "cannot take over now: it is unfit").await;
    let overview = second.get("/overview").await.unwrap().json();
    assert_eq!(overview["verdict"]["health"], "warning", "{overview}");
    for command in ["list", "why"] {
        let said = done(&cluster, &[command]).await;
        assert!(said.contains("Health: warning") && said.contains("There are no backups"), "{said}");
    }
    refused(&cluster, &["switchover", "--force"], "the library own").await;
    std::fs::copy(&original, &copies[0]).unwrap();
    wait_status(&cluster, first, "/replica", 200).await;

    // The catalogs say that another ICU has built the indexes, and the unique one has taken a duplicate.
    let damage = "create table people (name text collate \"en-x-icu\", town text collate \"en-x-icu\");
        insert into people values ('Ada', 'Ely'), ('Ada', 'Rye');
        create index names on people (name); create index towns on people (town);
        create type pair as (one text collate \"en-x-icu\"); create table pairs (both_ones pair[] primary key);
        update pg_index set indisunique = true where indexrelid = 'names'::regclass;
        update pg_collation set collversion = '1.0' where collname = 'en-x-icu'";
    second.sql(damage).await.unwrap();
    for node in [first, second] {
        wait_defect(&cluster, node, Some("collation")).await;
    }
    wait_status(&cluster, first, "/replica", 200).await;
    assert!(PAGE.contains("matriarchctl reindex --candidate n2\n"));
    done(&cluster, &["failover", "--candidate", &first.name, "--force"]).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let file = "select pg_relation_filenode('towns')";
    let before = first.cell(file).await.unwrap();
    let nested = first.cell("select pg_relation_filenode('pairs_pkey')").await.unwrap();
    first.sql("create database closed allow_connections false").await.unwrap();
    let said = refused(&cluster, &["reindex", "--force"], "Key (name)=(Ada) is duplicated").await;
    assert!(said.contains("closed allows no connections"), "{said}");
    assert_ne!(first.cell("select pg_relation_filenode('pairs_pkey')").await.unwrap(), nested);
    first.sql("drop database closed").await.unwrap();
    assert_ne!(first.cell(file).await.unwrap(), before);
    assert_eq!(
        first.cell("select collversion from pg_collation where collname = 'en-x-icu'").await.unwrap(),
        "mixed"
    );
    first.sql("delete from people where town = 'Rye'").await.unwrap();
    done(&cluster, &["reindex", "--force"]).await;
    for node in [first, second] {
        wait_defect(&cluster, node, None).await;
    }

    first.sql("create unlogged table staged as select 1").await.unwrap();
    let said = done(&cluster, &["switchover", "--check"]).await;
    assert!(said.contains("can take writes at once") && said.contains("public.staged"), "{said}");
    first.sql("create database locked").await.unwrap();
    let holder = SqlSession::open_in("locked", "postgres", first.postgres, TIMEOUT).await.unwrap();
    holder.rows("create unlogged table hidden as select 1", TIMEOUT).await.unwrap();
    holder.rows("begin; lock pg_class", TIMEOUT).await.unwrap();
    let said = cluster.matriarchctl(&["switchover", "--check"]).await.unwrap();
    let said = said.out + &said.err;
    assert!(said.contains("not known whether a switchover empties unlogged tables (locked"), "{said}");
    holder.rows("drop table hidden; commit", TIMEOUT).await.unwrap();
    let said = cluster.matriarchctl(&["switchover", "--force"]).await.unwrap();
    assert!(said.err.contains("empties unlogged tables (public.staged in postgres)"), "{said:?}");
    cluster.wait_answer(second, "select count(*) from staged", "0", TIMEOUT).await.unwrap();

    cluster.wait_healthy(TIMEOUT).await.unwrap().sql("insert into staged values (1)").await.unwrap();
    let said = done(&cluster, &["restart", "demo", "--force", "--scheduled", "2h"]).await;
    assert!(said.contains("empties unlogged tables (public.staged in postgres)"), "{said}");
}

#[tokio::test]
async fn a_leader_with_new_libraries_takes_no_write_before_its_indexes_are_checked() {
    let cluster = ONE.lend().await.unwrap();
    let node = &cluster.nodes[0];
    let pretend_upgrade = || {
        let file = node.data().with_extension("collations");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, text.replace("glibc 2.", "glibc 1.")).unwrap();
    };
    node.sql("create table people (name text collate \"en-x-icu\" primary key)").await.unwrap();
    pretend_upgrade();
    refused(&cluster, &["restart", "demo", &node.name, "--force"], "may sort text differently").await;
    node.kill_postmaster();
    cluster.wait_log(node, "so it starts as a standby", TIMEOUT).await.unwrap();
    cluster
        .wait_answer(node, "insert into people values ('Ada') on conflict do nothing; select 1", "1", TIMEOUT)
        .await
        .unwrap();

    // The daemon must not see this version while its server is the primary, because it would count as being in use.
    node.signal(Signal::STOP);
    node.sql("update pg_collation set collversion = '1.0' where collname = 'en-x-icu'").await.unwrap();
    pretend_upgrade();
    node.kill_postmaster();
    node.signal(Signal::CONT);
    wait_defect(&cluster, node, Some("collation")).await;
    cluster.wait_log(node, "the indexes were built with 1.0", TIMEOUT).await.unwrap();
    assert_eq!(node.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    done(&cluster, &["failover", "--candidate", &node.name, "--force"]).await;
    wait_status(&cluster, node, "/primary", 200).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    done(&cluster, &["reindex", "--force"]).await;
    wait_defect(&cluster, node, None).await;
}
