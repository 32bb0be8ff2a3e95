//! A service may panic or hang, and the primary stays.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::ONE;
use crate::backups::{TIMEOUT, ctl, done};

/// All services outside Kubernetes, each with the name that people see.
const SERVICES: [(&str, &str); 22] = [
    ("AccessRules", "watch of access rules"),
    ("Archive", "archive"),
    ("Backups", "backups"),
    ("Changes", "list of changes"),
    ("Commands", "commands"),
    ("Declarations", "declared roles and databases"),
    ("Events", "events"),
    ("Housekeeping", "housekeeping"),
    ("Maintenance", "maintenance window"),
    ("Outages", "watch for outages"),
    ("PageChecks", "page checks"),
    ("PasswordDirectory", "password directory"),
    ("PgBouncer", "PgBouncer routing"),
    ("Pool", "pool"),
    ("Quarantine", "quarantine"),
    ("Sessions", "watch of sessions"),
    ("SettingsFile", "settings file"),
    ("Statistics", "statistics"),
    ("Announcement", "announcement to the source"),
    ("Followers", "watch of followers"),
    ("StrayPrimaries", "watch for stray primaries"),
    ("Warming", "cache warming"),
];

/// Returns the subjects of a member's problems of this kind.
async fn subjects(node: &ClusterNode, kind: &str) -> anyhow::Result<Vec<String>> {
    let why = node.get("/why").await?.json();
    let found = why["retrying"].as_array().into_iter().flatten().filter(|one| one["kind"] == kind);
    Ok(found.map(|one| one["subject"].as_str().unwrap().to_owned()).collect())
}

/// Returns what `list` prints, in one line.
async fn list(cluster: &Cluster) -> String {
    ctl(cluster, &["list"]).await.1.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn the_primary_stays_while_each_service_panics_and_all_are_blocked() {
    let cluster = &Cluster::in_slot(
        Spec::generated(3).with_pool().own("its members start with a switch that makes services panic"),
    )
    .await
    .unwrap();
    for node in &cluster.nodes {
        let faults = ("MATRIARCH_TEST_SERVICE_FAULTS".to_owned(), node.dir.display().to_string());
        node.start_with(&[node.file().display().to_string()], &[faults]).unwrap();
    }
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let before = (Some(leader.name.clone()), leader.postmaster(), leader.pid());
    let now = async || (cluster.leader().await.map(|it| it.name.clone()), leader.postmaster(), leader.pid());
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(200)).await.unwrap();
    let writes_again = async || {
        let since = Moment::now();
        let has_written = async || Ok((workload.acked_since(since) > 1).then_some(()));
        cluster.explain(until(TIMEOUT, "confirmed writes", has_written).await).unwrap();
    };

    for (service, name) in SERVICES {
        std::fs::write(leader.dir.join(format!("{service}.panic")), "").unwrap();
        let is_named = async || Ok(subjects(leader, "run_service").await?.into_iter().find(|it| it == name));
        cluster.explain(until(TIMEOUT, name, is_named).await).unwrap();
        assert!(list(cluster).await.contains(&format!("run the service \"{name}\"")), "{name}");
        writes_again().await;
        assert_eq!(now().await, before, "{name}");
    }
    workload.wait_acks_after(Moment::now(), TIMEOUT).await.unwrap();
    assert_eq!(now().await, before);
    done(cluster, &["activity"]).await;

    // One service blocks all others of its thread.
    let blocks = |node: &ClusterNode| ["Warming.block", "PgBouncer.block"].map(|file| node.dir.join(file));
    cluster.nodes.iter().flat_map(blocks).for_each(|file| std::fs::write(file, "").unwrap());
    let end = Moment::now() + cluster.ttl() * 2;
    // A command that comes before the alarm does not hang either.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(ctl(cluster, &["activity"]).await.1.contains("are blocked"));
    let are_named = async || Ok((subjects(leader, "blocked_services").await?.len() == 2).then_some(()));
    cluster.explain(until(TIMEOUT, "both threads", are_named).await).unwrap();
    tokio::time::sleep(Moment::now().until(end)).await;
    writes_again().await;
    assert_eq!(now().await, before);
    assert!(list(cluster).await.contains("the service \"cache warming\" blocks it"));
    assert!(ctl(cluster, &["activity"]).await.1.contains("are blocked"));

    let second = cluster.others(leader)[0];
    cluster.switch_over(leader, &json!({"leader": leader.name, "candidate": second.name})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    second.kill();
    let third = cluster.wait_leader(&[&second.name], TIMEOUT).await.unwrap();
    writes_again().await;
    let verdict = workload.verdict(third.postgres).await.unwrap();
    assert!(verdict.lost.is_empty(), "{verdict:?}");

    cluster.nodes.iter().flat_map(blocks).for_each(|file| std::fs::remove_file(file).unwrap());
    let has_recovered = async || {
        let left = [subjects(leader, "run_service").await?, subjects(leader, "blocked_services").await?];
        Ok(left.concat().is_empty().then_some(()))
    };
    cluster.explain(until(TIMEOUT, "the recovery of the services", has_recovered).await).unwrap();
    done(cluster, &["activity"]).await;
}

#[tokio::test]
async fn no_service_delays_a_smart_shutdown_in_a_pause() {
    let cluster = &ONE.lend().await.unwrap().without_clients("a smart shutdown waits for clients");
    let node = &cluster.nodes[0];
    done(cluster, &["pause", "--wait"]).await;
    process::signal(node.postmaster().unwrap(), Signal::TERM);
    let has_ended = async || Ok(node.postmaster().is_none().then_some(()));
    cluster.explain(until(Duration::from_secs(30), "the end of the server", has_ended).await).unwrap();
}
