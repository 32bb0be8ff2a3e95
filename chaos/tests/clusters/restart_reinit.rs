//! Restarts and reinitializations on request: results, refusals and their messages.

use std::collections::BTreeSet;
use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::{Cluster, ClusterNode, Spec, StandingCluster, until};
use matriarch_dcs::Moment;
use rustix::process::{Pid, Signal, getpgid, kill_process_group};
use serde_json::{Value, json};

use crate::common::sentences::DATA_REPLACED;
use crate::fake_programs::{dismiss, stand_in};
use crate::upstream::a_replica_with_too_small_settings_is_restarted;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn members_are_copied_and_restarted_on_request() {
    /// Copies are slow, so that the test can send requests while one runs.
    static CLUSTER: StandingCluster = StandingCluster::new(|| {
        Spec::generated(3).local(&json!({"postgresql": {"basebackup": [{"max-rate": "4M"}]}}))
    });
    let cluster = CLUSTER.lend().await.unwrap();
    reinit_of_a_protected_directory_is_refused_at_once(&cluster).await;
    a_copy_survives_a_reload_signal_and_shows_no_password(&cluster).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    a_replica_is_cloned_anew_and_the_leader_is_not(&cluster).await;
    a_restart_is_answered_when_the_server_answers_or_has_died(&cluster).await;
    a_restart_that_takes_longer_than_its_timeout_says_so(&cluster).await;
    a_replica_with_too_small_settings_is_restarted(&cluster).await;
}

async fn answer(node: &ClusterNode, method: &str, path: &str, body: Value) -> (u16, String) {
    let answer = node.send(method, path, &body).await.unwrap();
    (answer.status, answer.body)
}

fn said(code: u16, text: &str) -> (u16, String) {
    (code, text.to_owned())
}

async fn started(node: &ClusterNode) -> anyhow::Result<String> {
    node.cell("select pg_postmaster_start_time()").await
}

/// Replaces the node's `postgres` with a script that first runs the commands of [`next_start`].
async fn wrap_postgres(cluster: &Cluster, node: &ClusterNode) -> anyhow::Result<()> {
    // The trial of the library has another directory.
    let first = format!("[ \"$1 $2\" = '-D {}' ] && mv $0.first $0.now && . $0.now", node.data().display());
    stand_in(cluster, node, "postgres", &first).await.map(drop)
}

/// Sets the commands that run before the server starts the next time.
fn next_start(node: &ClusterNode, does: &str) {
    std::fs::write(node.dir.join("postgres.sh.first"), does).unwrap();
}

/// If the data directory contains a foreign file, the request is refused before Postgres is stopped
/// (P100).
async fn reinit_of_a_protected_directory_is_refused_at_once(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    let (precious, before) = (node.data().join("precious.txt"), node.postmaster());
    std::fs::write(&precious, "do not lose me").unwrap();
    let (code, text) = answer(node, "POST", "/reinitialize", json!({})).await;
    assert_eq!(code, 503, "{text}");
    assert!(text.starts_with("can not reinitialize: the data directory stays where it is: "), "{text}");
    assert!(text.contains("precious.txt") && text.contains("move files that do not belong"), "{text}");
    assert_eq!(node.postmaster(), before, "Postgres runs on");
    std::fs::remove_file(&precious).unwrap();
}

/// SIGHUP to the daemon's process group does not interrupt `pg_basebackup` (F32). No command line and no log contains
/// a password (F166).
async fn a_copy_survives_a_reload_signal_and_shows_no_password(cluster: &Cluster) {
    let (leader, standbys) = cluster.roles().await.unwrap();
    let node = standbys[0];
    let daemon = Pid::from_raw(node.pid().unwrap()).unwrap();
    let before = started(node).await.unwrap();
    let (mut texts, mut copies) = (BTreeSet::new(), BTreeSet::new());
    node.reinitialize(&json!({})).await.unwrap();
    let copied = until(TIMEOUT, "the server of the new copy", async || {
        for pid in process::within(cluster.dir()) {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            if line.contains("max-rate")
                && let Ok(group) = getpgid(Pid::from_raw(pid))
                && copies.insert(group.as_raw_nonzero())
            {
                kill_process_group(daemon, Signal::HUP)?;
            }
            texts.insert(line);
        }
        Ok((started(node).await? != before).then_some(()))
    });
    cluster.explain(copied.await).unwrap();
    cluster.wait_log(node, DATA_REPLACED, TIMEOUT).await.unwrap();
    cluster.wait_streaming(node, leader, TIMEOUT).await.unwrap();
    assert_eq!(copies.len(), 1, "pg_basebackup must run once\n{}", node.log());

    for node in &cluster.nodes {
        texts.extend([node.whole_log(), std::fs::read_to_string(node.postgres_log()).unwrap()]);
    }
    for name in ["superuser", "replication", "raft", "restapi"] {
        let password = std::fs::read_to_string(node.dir.join("passwords").join(name)).unwrap();
        assert_eq!(texts.iter().find(|text| text.contains(password.trim())), None, "{name}");
    }
}

/// A replica is reinitialized, but the leader refuses. Only one copy runs at a time (P100), unless
/// the request has `force`. It can also copy from the leader (P101).
async fn a_replica_is_cloned_anew_and_the_leader_is_not(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    let refused = answer(leader, "POST", "/reinitialize", json!({})).await;
    assert_eq!(refused, said(503, "I am the leader, can not reinitialize"));
    let before = started(node).await.unwrap();
    node.reinitialize(&json!({})).await.unwrap();
    let busy = until(TIMEOUT, "a refusal while it runs", async || {
        let (code, text) = answer(node, "POST", "/reinitialize", json!({})).await;
        Ok((code == 503).then_some(text))
    });
    let text = cluster.explain(busy.await).unwrap();
    assert!(text.ends_with(" already in progress"), "{text}");
    let (code, text) = answer(node, "POST", "/restart", json!({})).await;
    assert!(code == 503 && text.ends_with(" already in progress"), "{code} {text}");
    let forced = answer(node, "POST", "/reinitialize", json!({"force": true, "from_leader": true})).await;
    assert_eq!(forced, said(200, "reinitialize started"));
    // The old server streams until the copy replaces it.
    let copied = async || Ok((started(node).await? != before).then_some(()));
    cluster.explain(until(TIMEOUT, "the server of the new copy", copied).await).unwrap();
    cluster.wait_streaming(node, leader, TIMEOUT).await.unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
}

/// A request for a restart is answered when the server is ready or has failed, even if a replica
/// starts slowly (P095). A restart that was scheduled for this time is dropped (P277).
async fn a_restart_is_answered_when_the_server_answers_or_has_died(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    wrap_postgres(cluster, node).await.unwrap();
    let at = node
        .cell("select to_char(now() at time zone 'utc' + interval '12 s', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"')");
    let later = json!({"schedule": at.await.unwrap()});
    assert_eq!(answer(node, "POST", "/restart", later).await.0, 202);
    next_start(node, "sleep 15");
    let (before, asked) = (started(node).await.unwrap(), Moment::now());
    assert_eq!(answer(node, "POST", "/restart", json!({})).await, said(200, "restarted successfully"));
    let waited = Moment::now().since(asked);
    assert!(waited > Duration::from_secs(15), "{waited:?}");
    assert_ne!(started(node).await.unwrap(), before);
    let dropped = until(TIMEOUT, "the end of the schedule", async || {
        Ok(node.log().contains("the scheduled restart is dropped").then_some(()))
    });
    cluster.explain(dropped.await).unwrap();
    assert_eq!(answer(node, "DELETE", "/restart", json!({})).await.0, 404);

    next_start(node, "sleep 6; exit 1");
    assert_eq!(answer(node, "POST", "/restart", json!({})).await, said(503, "restart failed"));
    dismiss(node).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// If a server does not start within the timeout, the answer says that it is still starting. The
/// leader keeps its lease (P097).
async fn a_restart_that_takes_longer_than_its_timeout_says_so(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    for node in [replicas[0], leader] {
        wrap_postgres(cluster, node).await.unwrap();
        let before = started(node).await.unwrap();
        next_start(node, "sleep 2");
        let late = answer(node, "POST", "/restart", json!({"timeout": 1})).await;
        assert_eq!(late, said(503, "postgres is still starting"), "{}", node.name);
        let restarted = until(TIMEOUT, "the started server", async || {
            let running = node.get("/patroni").await?.json()["state"] == "running";
            Ok((running && started(node).await? != before).then_some(()))
        });
        cluster.explain(restarted.await).unwrap();
        next_start(node, "sleep 1");
        let in_time = answer(node, "POST", "/restart", json!({"timeout": "1min"})).await;
        assert_eq!(in_time, said(200, "restarted successfully"), "{}", node.name);
        dismiss(node).await.unwrap();
    }
    let still = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(still.name, leader.name);
}
