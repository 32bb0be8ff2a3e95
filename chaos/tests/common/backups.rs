//! The functions that all tests of the backups that matriarch makes share.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::packages::{self, RequiredProgram};
use matriarch_chaos::cluster::spec::merge;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `matriarchctl`. Waits while the leader does scheduled work on the backups.
pub async fn ctl(cluster: &Cluster, args: &[&str]) -> (Option<i32>, String) {
    let ended = until(TIMEOUT * 3, "the end of other work on the backups", async || {
        let ended = cluster.matriarchctl(args).await?;
        let text = ended.out + &ended.err;
        if text.contains("is already running") {
            tokio::time::sleep(Duration::from_secs(1)).await;
            return Ok(None);
        }
        Ok(Some((ended.code, text)))
    });
    cluster.explain(ended.await).unwrap()
}

/// Runs `matriarchctl`, which must succeed. Returns what it has printed.
pub async fn done(cluster: &Cluster, args: &[&str]) -> String {
    let (code, text) = ctl(cluster, args).await;
    assert_eq!(code, Some(0), "{args:?}: {text}\n{}", cluster.report());
    text
}

/// Runs `matriarchctl`, which must fail with these words. Returns what it has printed.
pub async fn refused(cluster: &Cluster, args: &[&str], words: &str) -> String {
    let (code, text) = ctl(cluster, args).await;
    println!("{args:?}: {text}");
    assert!(
        code == Some(1) && text.contains(words),
        "{args:?} should say {words:?}: {text}\n{}",
        cluster.report()
    );
    text
}

/// Creates a directory in that of the cluster, for the user of Postgres.
pub fn directory(cluster: &Cluster, name: &str) -> PathBuf {
    let path = cluster.dir().join(name);
    std::fs::create_dir(&path).unwrap();
    RunAs::choose().unwrap().own(&path).unwrap();
    path
}

/// Starts a cluster with these shared settings.
pub async fn start_with(cluster: &Cluster, settings: &Value) {
    packages::get("pgbackrest", RequiredProgram::Pgbackrest).unwrap();
    // A drill waits until Postgres ends the segment.
    let quick = json!({"postgresql": {"parameters": {"archive_timeout": "2s"}}});
    for node in &cluster.nodes {
        if settings.get("drill").is_some() {
            node.edit(&json!({"bootstrap": {"dcs": quick}})).unwrap();
        }
        // With its usual low priority, a backup gets almost no CPU time while the other tests run.
        node.edit(&json!({"bootstrap": {"dcs": {"backup": {"nice": 0}}}})).unwrap();
        node.edit(&json!({"bootstrap": {"dcs": {"drill": {"enabled": settings.get("drill").is_some()}}}}))
            .unwrap();
        node.edit(&json!({"bootstrap": {"dcs": settings}})).unwrap();
        node.start().unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// The section `backup` for a repository in this directory.
pub fn in_directory(repository: &Path) -> Value {
    json!({"repository": repository})
}

/// A schedule that is due once in four years.
pub const LEAP_DAY: &str = "0 0 29 2 *";

/// The same without the work of each night, which would disturb a test that runs then.
pub fn unscheduled(repository: &Path) -> Value {
    json!({"repository": repository, "schedule": LEAP_DAY, "verify_schedule": LEAP_DAY})
}

/// The section `drill` for a test that asks for each drill.
pub fn drills_on_request() -> Value {
    json!({"enabled": false, "amcheck": false})
}

/// Gives a cluster WAL segments of 1 MB. Each backup, check and restore ends a segment, and copies it in full.
pub fn with_small_segments(spec: Spec) -> Spec {
    let initdb =
        json!(["data-checksums", {"encoding": "UTF8"}, {"auth": "scram-sha-256"}, {"wal-segsize": "1"}]);
    spec.local(&json!({"bootstrap": {"initdb": initdb}}))
}

/// Prepares a cluster with small segments, and the directory for its backups.
pub async fn prepare(spec: Spec) -> (Cluster, PathBuf) {
    let spec = with_small_segments(spec).own("a cluster keeps the marks and the schedule of its backups");
    let cluster = Cluster::in_slot(spec).await.unwrap();
    let repository = directory(&cluster, "backups");
    (cluster, repository)
}

/// Starts such a cluster with further shared settings, and waits for its first backup.
pub async fn backed_up(spec: Spec, mut settings: Value) -> (Cluster, PathBuf) {
    let (cluster, repository) = prepare(spec).await;
    merge(&mut settings, &json!({"backup": unscheduled(&repository)}));
    start_with(&cluster, &settings).await;
    has_backup(&cluster, cluster.roles().await.unwrap().0).await;
    (cluster, repository)
}

/// A cluster that archives into a directory from its first start.
pub async fn with_backups_on(spec: Spec) -> (Cluster, PathBuf) {
    let cluster = Cluster::in_slot(spec.own("a cluster keeps the marks and the schedule of its backups"))
        .await
        .unwrap();
    let repository = directory(&cluster, "backups");
    start_with(&cluster, &json!({"backup": in_directory(&repository)})).await;
    (cluster, repository)
}

/// Waits until this node shows a backup, and nothing runs.
pub async fn has_backup(cluster: &Cluster, node: &ClusterNode) -> Value {
    let found = until(TIMEOUT, "a first backup", async || {
        let state: Value = node.get("/backups").await?.json();
        let has_one = state["backups"].as_array().is_some_and(|all| !all.is_empty());
        anyhow::ensure!(has_one && state["running"].is_null(), "/backups is {state}");
        Ok(Some(state))
    });
    cluster.explain(found.await).unwrap()
}

/// The label of the newest backup, when nothing runs.
pub async fn newest_label(cluster: &Cluster, node: &ClusterNode) -> String {
    let state = has_backup(cluster, node).await;
    state["backups"].as_array().unwrap().last().unwrap()["label"].as_str().unwrap().to_owned()
}

/// Returns the present time as a target, in a second after the last commit and backup.
pub async fn moment(leader: &ClusterNode) -> String {
    let sql = "select (clock_timestamp() at time zone 'UTC')::text || '+00' from pg_sleep(1.1)";
    leader.cell(sql).await.unwrap()
}

/// Runs a query in the copy, with the command that matriarchctl has printed.
pub fn in_copy(printed: &str, sql: &str) -> String {
    let psql = printed.split("psql ").nth(1).unwrap().lines().next().unwrap().trim_end_matches('.');
    let mut command = Command::new("psql");
    command.args(psql.split(' ')).args(["-d", "postgres", "-Atc", sql]).current_dir("/");
    RunAs::choose().unwrap().apply(&mut command);
    let read = command.output().unwrap();
    String::from_utf8_lossy(&read.stdout).trim().to_owned() + &String::from_utf8_lossy(&read.stderr)
}

/// Restores a copy with these arguments, runs a query in it, and removes it.
pub async fn restored(cluster: &Cluster, args: &[&str], sql: &str) -> String {
    let answer = in_copy(&done(cluster, &[&["restore"], args].concat()).await, sql);
    done(cluster, &["backup", "discard"]).await;
    answer
}

/// Runs a shell script in a directory. Returns what it has printed.
pub fn shell(directory: &Path, script: &str) -> String {
    let ended = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(ended.status.success(), "{script}: {ended:?}");
    String::from_utf8_lossy(&ended.stdout).trim().to_owned()
}

/// Reads a number from the environment. Longer runs for the figures in the book set them.
pub fn size_of_run(variable: &str, usual: u32) -> u32 {
    std::env::var(variable).map_or(usual, |text| text.parse().unwrap())
}
