//! Tests copies and new clusters whose settings differ from those in the backup, and a replay that stands still.

use matriarch_chaos::cluster::packages;
use matriarch_chaos::cluster::spec::REPLICATION_PASSWORD;
use matriarch_chaos::{Cluster, Spec, until};
use serde_json::json;

use crate::backup_drills::change_settings;
use crate::backup_repositories::{generate, start_from};
use crate::backups::{
    TIMEOUT, directory, done, has_backup, refused, restored, shell, start_with, with_backups,
};
use crate::requirements::require;

const ORDERS: &str = "select count(*) from orders";

/// The WAL needs limits that neither the backup nor the running server has. A check needs a library and a setting that
/// are newer than the backup. Each rolling restart is requested before the members have seen the new settings.
#[tokio::test]
async fn a_copy_gets_the_limits_and_libraries_that_it_needs() {
    let (cluster, _) = with_backups().await;
    has_backup(&cluster, cluster.leader().await.unwrap()).await;
    let restart_with = async |prepared: u32, locks: u32| {
        let parameters = json!({
            "max_prepared_transactions": prepared, "max_locks_per_transaction": locks, "max_connections": 100 + prepared,
            "shared_preload_libraries": "auto_explain", "shop.region": "north",
        });
        cluster.patch_config(&json!({"postgresql": {"parameters": parameters}})).await.unwrap();
        done(&cluster, &["restart", "demo", "--pending", "--force"]).await;
        for node in &cluster.nodes {
            assert_eq!(node.cell("show max_prepared_transactions").await.unwrap(), prepared.to_string());
        }
        cluster.leader().await.unwrap()
    };
    let leader = restart_with(3, 500).await;
    leader.sql("begin; create table orders as select 1; prepare transaction 'a'").await.unwrap();
    leader.sql("commit prepared 'a'").await.unwrap();
    // One limit is raised, and two are lowered. A replica that found a higher one in the WAL would stop replaying.
    let leader = restart_with(0, 600).await;
    assert!(cluster.nodes.iter().all(|node| {
        !shell(&node.dir, &format!("cat {}", node.postgres_log().display()))
            .contains("insufficient parameter")
    }));
    has_backup(&cluster, leader).await;
    assert_eq!(restored(&cluster, &["--to", "latest"], ORDERS).await, "1");
    let queries = json!({"show shop.region": "north", "show auto_explain.log_min_duration": "-1"});
    change_settings(&cluster, leader, json!({"drill": {"queries": queries, "amcheck": false}})).await;
    assert!(done(&cluster, &["backup", "drill"]).await.contains("shop.region"));
}

/// The archive does not answer. The drill ends at its limit. The restore says why it stands, and does not stop backups.
#[tokio::test]
async fn a_replay_that_stands_still_blocks_nothing() {
    let cluster =
        Cluster::in_slot(Spec::generated(1).own("a cluster keeps the marks and the schedule of its backups"))
            .await
            .unwrap();
    let (repository, basebackup) =
        (directory(&cluster, "backups"), cluster.tools.postgres.join("pg_basebackup"));
    let entry = r#"{"label": "%s", "start": %s, "stop": %s, "timeline": 1, "lsn": "0/1000000"}\n"#;
    let commands = json!({
        "archive": "cp %p $REPOSITORY/%f",
        "fetch": "while test -e $REPOSITORY/hold; do sleep 0.2; done; cp $REPOSITORY/%f %p",
        "backup": format!(
            "cd $REPOSITORY; now=$(date +%s); PGUSER=replicator PGPASSWORD={REPLICATION_PASSWORD} {} -c fast -X none -D $now && printf '{entry}' $now $now $now >> list",
            basebackup.display()
        ),
        "list": "cd $REPOSITORY; touch list; echo \"[$(paste -sd, list)]\"",
        "restore": "cp -a $REPOSITORY/$BACKUP/. \"$DIRECTORY\"",
    });
    start_with(&cluster, &json!({"backup": {"repository": repository, "commands": commands}})).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
    leader.sql("create table orders as select generate_series(1, 42)").await.unwrap();
    shell(&repository, "touch hold");
    change_settings(&cluster, leader, json!({"drill": {"max_duration": 8, "amcheck": false}})).await;
    refused(&cluster, &["backup", "drill"], "because drill.max_duration is 8 s").await;
    let (answer, ()) = tokio::join!(restored(&cluster, &["--to", "latest"], ORDERS), async {
        let told = until(TIMEOUT, "the reason", async || {
            Ok(cluster
                .matriarchctl(&["backup", "list"])
                .await?
                .out
                .contains("is waiting for the archive")
                .then_some(()))
        });
        cluster.explain(told.await).unwrap();
        done(&cluster, &["backup", "run"]).await;
        shell(&repository, "rm hold");
    });
    assert_eq!(answer, "42");
}

/// A host that cannot take the cluster is refused. Then the restore goes to a time that no commit follows. The old
/// cluster has options of Pigsty, a subscription, a logical slot, and a tablespace that is newer than the backup.
/// It has no TLS, so Postgres does not read `ssl_crl_file`.
#[tokio::test]
#[cfg_attr(skip = "second-postgres", ignore = "MATRIARCH_SKIP")]
async fn a_new_cluster_checks_its_host_and_leaves_logical_replication_off() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(1).own("a cluster keeps the marks and the schedule of its backups"),
    )
    .await
    .unwrap();
    let [repository, _, space] = ["backups", "volume", "volume/space"].map(|name| directory(&cluster, name));
    let options = json!({
        "compress-type": "zst", "process-max": 2, "delta": "y", "start-fast": "y", "archive-async": "y",
        "repo1-bundle": "y", "repo1-retention-full": 14, "repo1-retention-full-type": "time",
    });
    let revoked = cluster.dir().join("revoked.crl");
    let settings = json!({
        "backup": {"repository": repository, "options": options}, "synchronous_mode": true,
        "slots": {"reader": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}},
        "postgresql": {"parameters": {"wal_level": "logical", "ssl_crl_file": revoked}},
    });
    start_with(&cluster, &settings).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
    for sql in [
        &format!("create tablespace big location '{}'", space.display()),
        "create table orders tablespace big as select generate_series(1, 42)",
        "create subscription prices connection 'host=/none' publication prices with (connect = false)",
        "alter subscription prices enable",
    ] {
        leader.sql(sql).await.unwrap();
    }
    done(&cluster, &["backup", "check"]).await;

    let new = Cluster::prepare(Spec::like_patroni(1)).await.unwrap();
    let node = &new.nodes[0];
    let is_refused = |more: &[&str], words: &str| {
        let why = generate(&new, node, &repository, &[&["--scope=demo"], more].concat());
        why.is_err_and(|why| why.contains(words)) && !node.data().exists()
    };
    assert!(is_refused(&[], "ssl_crl_file needs it"));
    shell(cluster.dir(), "touch revoked.crl");
    assert!(is_refused(&["--backup=20200101-000000F"], "there is no backup 20200101-000000F"));
    let other = (13..=19).filter_map(packages::find_major).find(|other| *other != cluster.tools.postgres);
    let other = require("second-postgres", other.ok_or("a second version of Postgres is missing"));
    node.edit(&json!({"postgresql": {"bin_dir": other}})).unwrap();
    assert!(is_refused(&[], "the backups are of PostgreSQL"));
    node.edit(&json!({"postgresql": {"bin_dir": cluster.tools.postgres}})).unwrap();
    assert!(is_refused(&[], "is not empty"));

    // The sizes are saved with the settings. Postgres counts a sparse file in full.
    for (size, lag) in [("8T", 1), ("0", 2)] {
        shell(&space, &format!("cd PG_*; truncate -s {size} sparse"));
        change_settings(&cluster, leader, json!({"maximum_lag_on_failover": lag})).await;
        done(&cluster, &["backup", "check"]).await;
        if size != "0" {
            shell(&space, "mv PG_* ..");
            assert!(is_refused(&[], "MB are free: free up space"));
            shell(&space, "mv ../PG_* .");
        }
    }
    leader.kill();
    shell(cluster.dir(), "rm -r volume/space");
    start_from(&new, &repository, &["--to", &shell(&repository, "sleep 2; date -u '+%F %T+00'")]).await;
    assert!(node.whole_log().contains("no commit after the target time"), "{}", node.log());
    assert_eq!(node.cell(ORDERS).await.unwrap(), "42");
    let goes_on =
        "select (select count(*) from pg_subscription where subenabled) + count(*) from pg_replication_slots";
    assert_eq!(node.cell(goes_on).await.unwrap(), "0");
}
