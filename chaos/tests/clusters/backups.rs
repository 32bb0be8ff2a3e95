//! Tests the settings of the backups that matriarch makes, and their schedule after a failover. Also
//! has the functions that all tests of these backups share.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::packages::{self, RequiredProgram};
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, HaProgram, Spec, until};
use serde_json::{Value, json};

use crate::backup_drills::{change_settings, doctor, why_says};

pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `matriarchctl`. Waits while the leader does scheduled work on the backups.
pub async fn ctl(cluster: &Cluster, args: &[&str]) -> (Option<i32>, String) {
    let ended = until(TIMEOUT * 2, "the end of other work on the backups", async || {
        let ended = cluster.matriarchctl(args).await?;
        let text = ended.out + &ended.err;
        Ok((!text.contains("runs already")).then_some((ended.code, text)))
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
        node.edit(&json!({"bootstrap": {"dcs": settings}})).unwrap();
        node.start().unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// The section `backup` for a repository in this directory.
pub fn in_directory(repository: &Path) -> Value {
    json!({"repository": repository, "options": {"compress-type": "lz4"}})
}

/// Two nodes with etcd. The embedded store would lose its quorum when a test kills one of them.
pub fn two_nodes() -> Spec {
    Spec::new(HaProgram::Matriarch, 2)
}

/// A cluster of two nodes that archives into a directory from its first start.
pub async fn with_backups() -> (Cluster, PathBuf) {
    let cluster = Cluster::in_slot(two_nodes()).await.unwrap();
    let repository = directory(&cluster, "backups");
    start_with(&cluster, &json!({"backup": in_directory(&repository)})).await;
    (cluster, repository)
}

/// Waits until this node shows a backup, and nothing runs.
pub async fn has_backup(cluster: &Cluster, node: &ClusterNode) -> Value {
    let found = until(TIMEOUT, "a first backup", async || {
        let state: Value = node.get("/backups").await?.json();
        let has_one = state["backups"].as_array().is_some_and(|all| !all.is_empty());
        Ok((has_one && state["running"].is_null()).then_some(state))
    });
    cluster.explain(found.await).unwrap()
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

#[tokio::test]
async fn wrong_settings_of_backups_are_named() {
    let (cluster, _) = with_backups().await;
    let leader = cluster.leader().await.unwrap();
    let wrong = json!({"backup": {"repository": "somewhere", "schedule": "at night"}});
    let answer = leader.send("PATCH", "/config", &wrong).await.unwrap();
    assert!(answer.status == 400 && answer.body.contains("0 2 * * *"), "{answer:?}");
    let wrong = json!({"postgresql": {"parameters": {"archive_mode": "off"}}});
    let answer = leader.send("PATCH", "/config", &wrong).await.unwrap();
    assert!(answer.status == 400 && answer.body.contains("archive_mode"), "{answer:?}");

    has_backup(&cluster, leader).await;
    cluster.patch_config(&json!({"backup": {"options": {"compres-level": "1"}}})).await.unwrap();
    let named = until(TIMEOUT, "the wrong option", async || {
        let (code, text) = ctl(&cluster, &["backup", "check"]).await;
        Ok((code == Some(1) && text.contains("invalid option 'compres-level'")).then_some(()))
    });
    cluster.explain(named.await).unwrap();
}

/// The volume of the repository is mounted on the first leader only. The next one has never seen it,
/// and writes nothing into the empty folder. So the drill cannot run, and is late.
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

    let long_ago =
        json!({"drill": matriarch_api::backups::DrillResult { ended: 1_000_000_000, ..Default::default() }});
    cluster.store.put(&cluster.key("matriarch/backup_results"), &long_ago.to_string()).await.unwrap();

    let second = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    change_settings(&cluster, second, json!({"drill": {"schedule": "0 6 * * 0"}})).await;
    let refusal = until(TIMEOUT, "the refusal", async || {
        let (code, text) = ctl(&cluster, &["backup", "check"]).await;
        Ok((code == Some(1) && text.contains("mount its volume")).then_some(()))
    });
    cluster.explain(refusal.await).unwrap();
    assert!(std::fs::read_dir(&repository).unwrap().next().is_none(), "nothing is written there");
    let told = until(TIMEOUT, "the alarm", async || {
        let metrics = second.get("/metrics").await?.body;
        let is_told =
            |line: &str| line.starts_with("matriarch_retrying_since") && line.contains("mount its volume");
        Ok(metrics.lines().any(is_told).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    why_says(&cluster, "hours late").await;
    assert!(doctor(&cluster, second).contains("hours late: run matriarchctl backup drill"));
    change_settings(&cluster, second, json!({"drill": null})).await;

    move_directory(&repository, &cluster.dir().join("mount-point"));
    move_directory(&aside, &repository);
    done(&cluster, &["backup", "check"]).await;
    // The new leader goes on with the schedule, and makes no second first backup.
    assert_eq!(has_backup(&cluster, second).await["backups"].as_array().unwrap().len(), 1);
    done(&cluster, &["backup", "run", "--incremental"]).await;
    let text = done(&cluster, &["backup", "list"]).await;
    assert!(text.contains("incr") && text.contains("One can restore"), "{text}");
}

#[allow(clippy::disallowed_methods, reason = "mounts and unmounts a volume, in a throw-away cluster")]
fn move_directory(from: &Path, to: &Path) {
    std::fs::rename(from, to).unwrap();
}
