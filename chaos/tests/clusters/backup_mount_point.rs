//! Tests the schedule of backups after a failover to a host that lacks the volume of the repository.

use std::path::Path;

use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, until};
use serde_json::json;

use crate::backup_drills::{change_settings, doctor, why_says};
use crate::backups::{TIMEOUT, ctl, done, has_backup};

/// The volume of the repository is mounted on the first leader only. The next one has never seen it,
/// and writes nothing into the empty folder. So the drill cannot run, and is late. In the end the first leader
/// starts again.
pub async fn an_empty_mount_point_is_no_new_repository(cluster: &Cluster, repository: &Path) {
    let (leader, _) = cluster.roles().await.unwrap();
    has_backup(cluster, leader).await;
    leader.kill();
    let aside = cluster.dir().join("unmounted");
    move_directory(repository, &aside);
    std::fs::create_dir(repository).unwrap();
    RunAs::choose().unwrap().own(repository).unwrap();

    let long_ago =
        json!({"drill": matriarch_api::backups::DrillResult { ended: 1_000_000_000, ..Default::default() }});
    cluster.store.put(&cluster.key("matriarch/backup_results"), &long_ago.to_string()).await.unwrap();

    let second = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    change_settings(cluster, second, json!({"drill": {"enabled": true}})).await;
    let refusal = until(TIMEOUT, "the refusal", async || {
        let (code, text) = ctl(cluster, &["backup", "check"]).await;
        Ok((code == Some(1) && text.contains("mount its volume")).then_some(()))
    });
    cluster.explain(refusal.await).unwrap();
    assert!(std::fs::read_dir(repository).unwrap().next().is_none(), "nothing is written there");
    let told = until(TIMEOUT, "the alarm", async || {
        let metrics = second.get("/metrics").await?.body;
        let is_told =
            |line: &str| line.starts_with("matriarch_retrying_since") && line.contains("mount its volume");
        Ok(metrics.lines().any(is_told).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    why_says(cluster, "hours late").await;
    assert!(doctor(cluster, second).contains("hours late: run matriarchctl backup drill"));
    change_settings(cluster, second, json!({"drill": {"enabled": false}})).await;

    move_directory(repository, &cluster.dir().join("mount-point"));
    move_directory(&aside, repository);
    done(cluster, &["backup", "check"]).await;
    // The new leader goes on with the schedule, and makes no second first backup.
    assert_eq!(has_backup(cluster, second).await["backups"].as_array().unwrap().len(), 1);
    done(cluster, &["backup", "run", "--incremental"]).await;
    let text = done(cluster, &["backup", "list"]).await;
    assert!(text.contains("incr") && text.contains("You can restore"), "{text}");
    leader.start().unwrap();
}

#[allow(clippy::disallowed_methods, reason = "mounts and unmounts a volume, in a throw-away cluster")]
fn move_directory(from: &Path, to: &Path) {
    std::fs::rename(from, to).unwrap();
}
