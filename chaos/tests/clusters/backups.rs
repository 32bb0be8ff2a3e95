//! Tests the backups that matriarch makes itself: the archive, the schedule after a failover, and
//! `matriarchctl backup`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chaos::cluster::packages::{self, RequiredProgram};
use chaos::cluster::user::RunAs;
use chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(120);
/// Returns the time with whole seconds, after the last commit.
const NOW: &str = "select to_char(clock_timestamp() at time zone 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') from pg_sleep(1.1)";

async fn ctl(cluster: &Cluster, args: &[&str]) -> (Option<i32>, String) {
    let ended = cluster.matriarchctl(args).await.unwrap();
    (ended.code, ended.out + &ended.err)
}

/// A cluster of two nodes that archives into a directory from its first start.
async fn with_backups() -> (Cluster, PathBuf) {
    packages::get("pgbackrest", RequiredProgram::Pgbackrest).unwrap();
    let mut cluster = Cluster::in_slot(Spec::tested(2)).await.unwrap();
    let repository = cluster.dir().join("backups");
    std::fs::create_dir(&repository).unwrap();
    RunAs::choose().unwrap().own(&repository).unwrap();
    let backup = json!({"repository": repository, "options": {"compress-type": "none"}});
    for node in &mut cluster.nodes {
        node.edit(&json!({"bootstrap": {"dcs": {"backup": backup}}})).unwrap();
        node.start().unwrap();
    }
    cluster.wait_healthy(PATIENCE).await.unwrap();
    (cluster, repository)
}

/// Waits until this node shows a backup.
async fn has_backup(cluster: &Cluster, node: &ClusterNode) -> Value {
    let found = until(PATIENCE, "a first backup", async || {
        let state: Value = node.get("/backups").await?.json();
        Ok(state["backups"].as_array().is_some_and(|all| !all.is_empty()).then_some(state))
    });
    cluster.explain(found.await).unwrap()
}

/// Reads the table `orders` of the copy, with the command that matriarchctl has printed.
fn orders(printed: &str) -> String {
    let psql = printed.split("psql ").nth(1).unwrap().lines().next().unwrap().trim_end_matches('.');
    let mut command = Command::new("psql");
    command.args(psql.split(' ')).args(["-d", "postgres", "-Atc", "select count(*) from orders"]);
    RunAs::choose().unwrap().apply(&mut command);
    let read = command.output().unwrap();
    String::from_utf8_lossy(&read.stdout).trim().to_owned() + &String::from_utf8_lossy(&read.stderr)
}

#[tokio::test]
async fn wrong_settings_of_backups_are_named() {
    let (cluster, _) = with_backups().await;
    let leader = cluster.leader().await.unwrap();
    let wrong = json!({"backup": {"repository": "somewhere", "schedule": "at night"}});
    let refused = leader.send("PATCH", "/config", &wrong).await.unwrap();
    assert!(refused.status == 400 && refused.body.contains("0 2 * * *"), "{refused:?}");
    let wrong = json!({"postgresql": {"parameters": {"archive_mode": "off"}}});
    let refused = leader.send("PATCH", "/config", &wrong).await.unwrap();
    assert!(refused.status == 400 && refused.body.contains("archive_mode"), "{refused:?}");

    has_backup(&cluster, leader).await;
    cluster.patch_config(&json!({"backup": {"options": {"compres-level": "1"}}})).await.unwrap();
    let named = until(PATIENCE, "the wrong option", async || {
        let (code, text) = ctl(&cluster, &["backup", "check"]).await;
        Ok((code == Some(1) && text.contains("invalid option 'compres-level'")).then_some(()))
    });
    cluster.explain(named.await).unwrap();
}

#[tokio::test]
async fn a_new_leader_goes_on_with_the_schedule() {
    let (cluster, repository) = with_backups().await;
    let leader = cluster.leader().await.unwrap();
    has_backup(&cluster, leader).await;

    leader.kill();
    let second = cluster.wait_leader(&[&leader.name], PATIENCE).await.unwrap();
    // The new leader reads the same repository, and makes no second first backup.
    let state = has_backup(&cluster, second).await;
    assert_eq!(state["backups"].as_array().unwrap().len(), 1, "{state}");
    let (code, text) = ctl(&cluster, &["backup", "run", "--incremental"]).await;
    assert_eq!(code, Some(0), "{text}");
    let (_, text) = ctl(&cluster, &["backup", "list"]).await;
    assert!(text.contains("incr") && text.contains("One can restore"), "{text}");

    // Damage one file of the repository.
    let damaged = Command::new("sh")
        .args(["-c", "f=$(find \"$0\"/backup -path '*/base/*' -size +8k | head -n 1); printf x | dd of=\"$f\" bs=1 seek=700 conv=notrunc"])
        .arg(&repository)
        .output()
        .unwrap();
    assert!(damaged.status.success(), "{damaged:?}");
    let (code, text) = ctl(&cluster, &["backup", "verify"]).await;
    assert!(code != Some(0) && text.contains("damaged"), "{text}");
}

/// The volume of the repository is mounted on the first leader only. The next one has never seen it,
/// and writes nothing into the empty folder.
#[tokio::test]
async fn an_empty_mount_point_is_no_new_repository() {
    let (cluster, repository) = with_backups().await;
    let leader = cluster.leader().await.unwrap();
    has_backup(&cluster, leader).await;
    leader.kill();
    let aside = cluster.dir().join("unmounted");
    move_directory(&repository, &aside);
    std::fs::create_dir(&repository).unwrap();
    RunAs::choose().unwrap().own(&repository).unwrap();

    let second = cluster.wait_leader(&[&leader.name], PATIENCE).await.unwrap();
    let refused = until(PATIENCE, "the refusal", async || {
        let (code, text) = ctl(&cluster, &["backup", "check"]).await;
        Ok((code == Some(1) && text.contains("mount its volume")).then_some(()))
    });
    cluster.explain(refused.await).unwrap();
    assert!(std::fs::read_dir(&repository).unwrap().next().is_none(), "nothing is written there");
    let told = until(PATIENCE, "the alarm", async || {
        let metrics = second.get("/metrics").await?.body;
        let is_told =
            |line: &str| line.starts_with("matriarch_retrying_since") && line.contains("mount its volume");
        Ok(metrics.lines().any(is_told).then_some(()))
    });
    cluster.explain(told.await).unwrap();

    move_directory(&repository, &cluster.dir().join("mount-point"));
    move_directory(&aside, &repository);
    let (code, text) = ctl(&cluster, &["backup", "check"]).await;
    assert_eq!(code, Some(0), "{text}");
    assert_eq!(has_backup(&cluster, second).await["backups"].as_array().unwrap().len(), 1);
}

#[allow(clippy::disallowed_methods, reason = "mounts and unmounts a volume, in a throw-away cluster")]
fn move_directory(from: &Path, to: &Path) {
    std::fs::rename(from, to).unwrap();
}

/// Creates a table with 42 orders. Returns a time at which it is there, at least a second ago.
async fn with_orders(leader: &ClusterNode) -> String {
    leader.sql("create table orders as select generate_series(1, 42) as id").await.unwrap();
    let before = leader.cell(NOW).await.unwrap();
    leader.sql("select pg_sleep(1.1)").await.unwrap();
    before
}

/// A table is dropped, and can be read in a copy of the state before. The copy outlives the daemon
/// that made it, and is removed on request.
#[tokio::test]
async fn a_dropped_table_is_read_from_a_copy() {
    let (cluster, _) = with_backups().await;
    let leader = cluster.leader().await.unwrap();
    has_backup(&cluster, leader).await;
    let before = with_orders(leader).await;
    leader.sql("drop table orders").await.unwrap();
    let (code, text) = ctl(&cluster, &["backup", "restore", "--to", &before]).await;
    assert_eq!(code, Some(0), "{text}\n{}", cluster.report());
    assert_eq!(orders(&text), "42");

    leader.kill_coordinator();
    leader.start().unwrap();
    let served = until(PATIENCE, "the copy after the restart of the daemon", async || {
        let (_, text) = ctl(&cluster, &["backup", "list"]).await;
        Ok(Some(text).filter(|text| text.contains(" has a copy of ") && text.contains("psql -h")))
    });
    assert_eq!(orders(&cluster.explain(served.await).unwrap()), "42");
    let (code, text) = ctl(&cluster, &["backup", "discard"]).await;
    assert_eq!(code, Some(0), "{text}");
    assert!(!leader.data().with_extension("backup").join("copy").exists());
}

/// The whole cluster goes back to the time before a table was dropped. The other member follows, and
/// the later rows come back with `--undo`.
#[tokio::test]
async fn the_cluster_is_restored_and_the_later_data_come_back() {
    let (cluster, _) = with_backups().await;
    let leader = cluster.leader().await.unwrap();
    has_backup(&cluster, leader).await;
    let before = with_orders(leader).await;
    leader.sql("drop table orders; create table later as select 7 as id").await.unwrap();

    let (code, text) = ctl(&cluster, &["restore", "--accept", "--force"]).await;
    assert!(code == Some(1) && text.contains("run matriarchctl restore --to TIME first"), "{text}");
    let (code, text) = ctl(&cluster, &["restore", "--to", &before]).await;
    assert_eq!(code, Some(0), "{text}\n{}", cluster.report());
    assert_eq!(orders(&text), "42");
    assert_eq!(leader.cell("select id from later").await.unwrap(), "7", "the cluster goes on");
    let (code, text) = ctl(&cluster, &["restore", "--accept", "--force"]).await;
    assert_eq!(code, Some(0), "{text}\n{}", cluster.report());
    assert_eq!(leader.cell("select count(*) from orders").await.unwrap(), "42");
    leader.sql("insert into orders values (43)").await.unwrap();
    let healthy = cluster.wait_healthy(PATIENCE).await;
    assert_eq!(cluster.explain(healthy).unwrap().name, leader.name);
    let replica = cluster.nodes.iter().find(|node| node.name != leader.name).unwrap();
    cluster.wait_answer(replica, "select count(*) from orders", "43", PATIENCE).await.unwrap();

    let (code, text) = ctl(&cluster, &["restore", "--undo", "--force"]).await;
    assert_eq!(code, Some(0), "{text}\n{}", cluster.report());
    assert_eq!(leader.cell("select id from later").await.unwrap(), "7");
    cluster.explain(cluster.wait_healthy(PATIENCE).await).unwrap();
    cluster.wait_answer(replica, "select id from later", "7", PATIENCE).await.unwrap();
    // The archive goes on with the new timeline.
    let (code, text) = ctl(&cluster, &["backup", "check"]).await;
    assert_eq!(code, Some(0), "{text}");
}
