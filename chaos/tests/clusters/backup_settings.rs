//! Tests copies and new clusters whose settings differ from those in the backup, and a replay that stands still.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::spec::REPLICATION_PASSWORD;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::cluster::{packages, process};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::backup_drills::change_settings;
use crate::backup_repositories::{generate, lose_disk, refusal, start_from};
use crate::backup_restores::pgbackrest;
use crate::backups::{
    TIMEOUT, directory, done, has_backup, in_copy, newest_label, prepare, refused, shell, start_with,
    unscheduled,
};
use crate::requirements::require;

const ORDERS: &str = "select count(*) from orders";

/// The WAL needs limits that neither the backup nor the running server has. A check needs a library and a setting that
/// are newer than the backup. Each rolling restart is requested before the members have seen the new settings.
pub async fn a_copy_gets_the_limits_and_libraries_that_it_needs(cluster: &Cluster) {
    let restart_with = async |prepared: u32, locks: u32| {
        let parameters = json!({
            "max_prepared_transactions": prepared, "max_locks_per_transaction": locks, "max_connections": 100 + prepared,
            "shared_preload_libraries": "auto_explain", "shop.region": "north",
        });
        cluster.patch_config(&json!({"postgresql": {"parameters": parameters}})).await.unwrap();
        done(cluster, &["restart", "demo", "--pending", "--force"]).await;
        for node in &cluster.nodes {
            assert_eq!(node.cell("show max_prepared_transactions").await.unwrap(), prepared.to_string());
        }
        cluster.roles().await.unwrap().0
    };
    let leader = restart_with(3, 500).await;
    leader.sql("begin; create table prepared as select 1; prepare transaction 'a'").await.unwrap();
    leader.sql("commit prepared 'a'").await.unwrap();
    // One limit is raised, and two are lowered. A replica that found a higher one in the WAL would stop replaying.
    let leader = restart_with(0, 600).await;
    assert!(cluster.nodes.iter().all(|node| {
        !shell(&node.dir, &format!("cat {}", node.postgres_log().display()))
            .contains("insufficient parameter")
    }));
    has_backup(cluster, leader).await;
    let queries = json!({
        "show shop.region": "north", "show auto_explain.log_min_duration": "-1", "select count(*) from prepared": "1",
    });
    change_settings(cluster, leader, json!({"drill": {"queries": queries}})).await;
    let text = done(cluster, &["backup", "drill"]).await;
    assert!(text.contains("shop.region") && text.contains("from prepared"), "{text}");
    change_settings(cluster, leader, json!({"drill": {"queries": null}})).await;
}

const RESTORE: &str = "cp -a $REPOSITORY/$BACKUP/. \"$DIRECTORY\"";

/// Lets the cluster use commands in place of pgBackRest, and makes a backup. Returns their repository. No WAL is
/// fetched while it has the file `hold`.
pub async fn use_commands(cluster: &Cluster) -> PathBuf {
    let (repository, basebackup) =
        (directory(cluster, "copied"), cluster.tools.postgres.join("pg_basebackup"));
    let entry = r#"{"label": "%s", "start": %s, "stop": %s, "lsn": "%s", "timeline": %s}\n"#;
    let start = "$(awk '/^START WAL/ { print $4 } /^START TIMELINE/ { print $3 }' $label/backup_label)";
    let commands = json!({
        "archive": "cp %p $REPOSITORY/%f.new && mv $REPOSITORY/%f.new $REPOSITORY/%f",
        "fetch": "while test -e $REPOSITORY/hold; do sleep 0.2; done; cp $REPOSITORY/%f %p",
        "backup": format!(
            "cd $REPOSITORY; now=$(date +%s); label=$now-$$; PGUSER=replicator PGPASSWORD={REPLICATION_PASSWORD} \
             {} -c fast -X none -D $label && printf '{entry}' $label $now $now {start} >> list",
            basebackup.display()
        ),
        "list": "cd $REPOSITORY; touch list; echo \"[$(paste -sd, list)]\"",
        "restore": RESTORE,
    });
    let backup = json!({"repository": repository, "commands": commands, "options": null});
    change_settings(cluster, &cluster.nodes[0], json!({"backup": backup})).await;
    done(cluster, &["backup", "run"]).await;
    repository
}

/// The command runs with the priority `backup.nice`, and is ended after `drill.max_duration`.
pub async fn a_drill_limits_the_restore_command(cluster: &Cluster) {
    let leader = &cluster.nodes[0];
    let nice = (rustix::process::getpriority_process(None).unwrap() + 1).min(19);
    let slow = format!("test $(nice) = {nice} || exit 1; {RESTORE}");
    let drill = json!({"row_counts": null, "checksums": "orders"});
    change_settings(
        cluster,
        leader,
        json!({"drill": drill, "backup": {"nice": 1, "commands": {"restore": slow}}}),
    )
    .await;
    assert!(done(cluster, &["backup", "drill"]).await.contains("42 rows as in the cluster"));
    let hangs = json!({"drill": {"max_duration": 1}, "backup": {"commands": {"restore": "sleep 600"}}});
    change_settings(cluster, leader, hangs).await;
    refused(cluster, &["backup", "drill"], "during the restore, because drill.max_duration is 1 s").await;
}

/// The archive does not answer. The drill ends at its limit. The restore says why it stands, and does not stop backups.
/// Its copy can replace the data afterwards.
pub async fn a_replay_that_stands_still_blocks_nothing(cluster: &Cluster, repository: &Path) {
    let leader = &cluster.nodes[0];
    shell(repository, "touch hold");
    let settings = json!({"drill": {"max_duration": 8}, "backup": {"commands": {"restore": RESTORE}}});
    change_settings(cluster, leader, settings).await;
    refused(cluster, &["backup", "drill"], "because drill.max_duration is 8 s").await;
    let (printed, ()) = tokio::join!(done(cluster, &["restore", "--to", "latest"]), async {
        let told = until(TIMEOUT, "the reason", async || {
            tokio::time::sleep(Duration::from_secs(2)).await;
            let list = cluster.matriarchctl(&["backup", "list"]).await?.out;
            Ok(list.contains("is waiting for the archive").then_some(()))
        });
        cluster.explain(told.await).unwrap();
        done(cluster, &["backup", "run"]).await;
        shell(repository, "rm hold");
    });
    assert_eq!(in_copy(&printed, ORDERS), "42");
    leader.sql("drop table orders").await.unwrap();
    done(cluster, &["restore", "--accept", "--force"]).await;
    assert_eq!(leader.cell(ORDERS).await.unwrap(), "42");
}

/// Begins another major version in the repository of this stopped node, as an upgrade does. The order of the versions
/// there is that of their use, so it may have a lower number.
async fn begin_version(cluster: &Cluster, node: &ClusterNode, programs: &Path) {
    let data = directory(cluster, "upgraded");
    let mut initdb = Command::new(programs.join("initdb"));
    RunAs::choose()
        .unwrap()
        .apply(initdb.args(["--no-sync", "--locale=C", "-D"]).arg(&data).current_dir("/"));
    process::run(initdb, TIMEOUT).await.unwrap();
    pgbackrest(node, &["stanza-upgrade", "--no-online", &format!("--pg1-path={}", data.display())]);
}

/// A host that cannot take the cluster is refused. Then the restore goes to a time that no commit follows. The old
/// cluster has options of Pigsty, a subscription, a logical slot, and a tablespace that is newer than the backup.
/// It has no TLS, so Postgres does not read `ssl_crl_file`. The backup is from before the last major version in the
/// repository, and is found by its label and by the time.
#[tokio::test]
#[cfg_attr(skip = "second-postgres", ignore = "MATRIARCH_SKIP")]
async fn a_new_cluster_checks_its_host_and_leaves_logical_replication_off() {
    let (cluster, repository) = prepare(Spec { cached_initdb: true, ..Spec::like_patroni(1) }).await;
    let [_, space] = ["volume", "volume/space"].map(|name| directory(&cluster, name));
    let mut backup = unscheduled(&repository);
    backup["options"] = json!({
        "compress-type": "zst", "process-max": 2, "delta": "y", "start-fast": "y", "archive-async": "y",
        "repo1-bundle": "y", "repo1-retention-full": 14, "repo1-retention-full-type": "time",
    });
    let revoked = cluster.dir().join("revoked.crl");
    let settings = json!({
        "backup": backup, "synchronous_mode": true,
        "slots": {"reader": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}},
        "postgresql": {"parameters": {"wal_level": "logical", "ssl_crl_file": revoked}},
    });
    start_with(&cluster, &settings).await;
    let leader = &cluster.nodes[0];
    let label = newest_label(&cluster, leader).await;
    for sql in [
        &format!("create tablespace big location '{}'", space.display()),
        "create table orders tablespace big as select generate_series(1, 42)",
        "create subscription prices connection 'host=/none' publication prices with (connect = false)",
        "alter subscription prices enable",
    ] {
        leader.sql(sql).await.unwrap();
    }
    done(&cluster, &["backup", "check"]).await;

    let is_refused = |more: &[&str], words: &str| {
        refusal(&cluster, &repository, &[&["--scope=demo"], more].concat()).contains(words)
    };
    assert!(is_refused(&[], "ssl_crl_file needs it"));
    shell(cluster.dir(), "touch revoked.crl");
    assert!(is_refused(&["--backup=20200101-000000F"], "there is no backup 20200101-000000F"));
    let other = (13..=19).filter_map(packages::find_major).find(|other| *other != cluster.tools.postgres);
    let other = require("second-postgres", other.ok_or("a second version of Postgres is missing"));
    let spare = directory(&cluster, "other-host");
    let with_other = |more: &[&str]| {
        generate(&cluster, (&spare, &other), &repository, &[&["--scope=demo"], more].concat()).unwrap_err()
    };
    let version = leader.cell("select current_setting('server_version_num')::int / 10000").await.unwrap();
    let needs_version = format!("the backups are of PostgreSQL {version}:");
    assert!(with_other(&[]).contains(&needs_version));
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
    begin_version(&cluster, leader, &other).await;
    assert!(with_other(&[]).contains("has no backup of a cluster demo"));
    assert!(with_other(&["--backup", &label]).contains(&needs_version));

    lose_disk(leader);
    shell(cluster.dir(), "rm -r volume/space");
    // In another namespace, etcd does not know the cluster.
    leader.edit(&json!({"namespace": "/restored/"})).unwrap();
    start_from(&cluster, &repository, &["--to", &shell(&repository, "sleep 2; date -u '+%F %T+00'")]).await;
    assert!(leader.whole_log().contains("no commit after the target time"), "{}", leader.log());
    assert_eq!(leader.cell(ORDERS).await.unwrap(), "42");
    let goes_on =
        "select (select count(*) from pg_subscription where subenabled) + count(*) from pg_replication_slots";
    assert_eq!(leader.cell(goes_on).await.unwrap(), "0");
}
