//! A problem that lasts for a minute is told by `list`, `why` and the metrics, until it is repaired.

use std::time::Duration;

use matriarch_chaos::cluster::spec::REPLICATION_PASSWORD;
use matriarch_chaos::{Cluster, Spec, until};
use rustix::process::Signal;
use serde_json::json;

use crate::backup_drills::why_says;
use crate::custom_methods::shared;

const TIMEOUT: Duration = Duration::from_secs(180);

/// Each member has another problem, so that the test waits for the minute only once. The causes are in the
/// files of the logging collector.
#[tokio::test]
async fn a_failing_archive_a_standby_without_wal_and_unusable_settings_are_told() {
    let cluster = Cluster::in_slot(Spec::like_patroni(3).own("its archive and one standby fail for good"))
        .await
        .unwrap();
    let away = shared(&cluster, "archive").join("away");
    let archive = json!({"archive_mode": "on", "logging_collector": "on", "archive_command": format!("test ! -e {}", away.display())});
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"parameters": archive}})).unwrap();
        node.start().unwrap();
    }
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let [without_wal, unusable] = cluster.others(leader)[..] else { panic!("two replicas") };
    let set = |password: &str, library: &str| {
        let login = json!({"authentication": {"replication": {"password": password}}});
        let libraries = json!({"parameters": {"shared_preload_libraries": library}});
        for (node, section) in [(without_wal, login), (unusable, libraries)] {
            node.edit(&json!({"postgresql": section})).unwrap();
            node.signal(Signal::HUP);
        }
    };

    without_wal.sql("alter system set archive_command = '/bin/true'").await.unwrap();
    std::fs::write(&away, "").unwrap();
    leader.sql("create table kept (id int); select pg_switch_wal()").await.unwrap();
    set("wrong", "not_installed");
    let are_written = until(TIMEOUT, "the new settings in the files", async || {
        let passwords = std::fs::read_to_string(without_wal.dir.join("pgpass"))?;
        let settings = std::fs::read_to_string(unusable.data().join("postgresql.conf"))?;
        Ok((passwords.contains("wrong") && settings.contains("not_installed")).then_some(()))
    });
    cluster.explain(are_written.await).unwrap();
    without_wal.kill_postmaster();
    unusable.kill_postmaster();

    let causes = [
        (leader, "it fails for 0000"),
        (without_wal, "password authentication failed"),
        (unusable, "not_installed"),
    ];
    for (node, cause) in causes {
        let is_metric = |line: &str| line.starts_with("matriarch_retrying_since") && line.contains(cause);
        let told = until(TIMEOUT, cause, async || {
            Ok(node.get("/metrics").await?.body.lines().any(is_metric).then_some(()))
        });
        cluster.explain(told.await).unwrap();
        for command in ["list", "why"] {
            let said = cluster.matriarchctl(&[command]).await.unwrap();
            let words: Vec<&str> = said.out.split_whitespace().chain(said.err.split_whitespace()).collect();
            assert!(words.join(" ").contains(cause), "{command} does not tell {cause:?}: {said:?}");
        }
    }
    why_says(&cluster, "ALTER SYSTEM overrides archive_command").await;
    // The server with the unusable settings runs with those of its last start.
    cluster.wait_streaming(unusable, leader, TIMEOUT).await.unwrap();

    std::fs::remove_file(&away).unwrap();
    leader.sql("insert into kept values (1); select pg_switch_wal()").await.unwrap();
    set(REPLICATION_PASSWORD, "");
    let is_written = until(TIMEOUT, "the repaired settings in the file", async || {
        let settings = std::fs::read_to_string(unusable.data().join("postgresql.conf"))?;
        Ok((!settings.contains("not_installed")).then_some(()))
    });
    cluster.explain(is_written.await).unwrap();
    assert_eq!(unusable.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    for (node, cause) in causes {
        let ended = until(TIMEOUT, "the end of the problem", async || {
            Ok((!node.get("/metrics").await?.body.contains(cause)).then_some(()))
        });
        cluster.explain(ended.await).unwrap();
    }
}
