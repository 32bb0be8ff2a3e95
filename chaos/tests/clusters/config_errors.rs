//! A node with a wrong configuration logs one clear message with advice, and changes nothing. The
//! cluster is not disturbed.
//! Each test starts a replica with a mistake and then corrects it.

use std::time::Duration;

use matriarch_chaos::cluster::store::ClusterStore;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

use crate::{LIKE_PATRONI, THREE};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Stops a replica, so that it can be started with a mistake.
async fn stopped_replica(cluster: &Cluster) -> anyhow::Result<&ClusterNode> {
    let (_, replicas) = cluster.roles().await?;
    let replica = replicas.first().copied().ok_or_else(|| anyhow::anyhow!("no replica"))?;
    replica.stop(TIMEOUT).await?;
    Ok(replica)
}

/// The log lines after `before`.
fn said_since(node: &ClusterNode, before: &str) -> String {
    node.log().strip_prefix(before).unwrap_or_default().to_owned()
}

/// Starts a replica with a wrong setting. It must exit with 1, log the reason and change no data.
/// After the correction it is a replica again, and the leader was not restarted.
async fn refused(wrong: &Value, right: &Value, sentence: &[&str]) -> anyhow::Result<()> {
    let cluster = THREE.lend().await?;
    refused_in(&cluster, wrong, right, sentence).await
}

async fn refused_in(
    cluster: &Cluster,
    wrong: &Value,
    right: &Value,
    sentence: &[&str],
) -> anyhow::Result<()> {
    let (leader, _) = cluster.roles().await?;
    let postmaster = leader.postmaster();
    let node = stopped_replica(cluster).await?;
    let control = std::fs::read(node.data().join("global/pg_control"))?;
    let before = node.log();
    node.edit(wrong)?;
    node.start()?;
    let status = node.wait_end(TIMEOUT).await?;
    let said = said_since(node, &before);
    anyhow::ensure!(status == Some(1), "it ended with {status:?}: {said}");
    if let Some(scope) = wrong["scope"].as_str() {
        // A member key would remain until the `ttl` ends. Meanwhile a leader would keep a slot and
        // WAL for it.
        let traces = cluster.store.keys(&format!("/service/{scope}/members/")).await?;
        anyhow::ensure!(traces.is_empty(), "it registered: {traces:?}");
    }
    for words in sentence {
        anyhow::ensure!(said.contains(words), "{words:?} is missing: {said}");
    }
    anyhow::ensure!(!said.contains("panicked"), "{said}");
    anyhow::ensure!(
        std::fs::read(node.data().join("global/pg_control"))? == control,
        "its data were changed"
    );
    node.edit(right)?;
    node.start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    anyhow::ensure!(leader.postmaster() == postmaster, "the leader was disturbed");
    Ok(())
}

fn other(node: &str) -> &'static str {
    if node == "n1" { "n2" } else { "n1" }
}

/// The name of the current replica.
async fn replica_name(cluster: &Cluster) -> String {
    let (_, replicas) = cluster.roles().await.unwrap();
    replicas[0].name.clone()
}

/// A name that another running node has is refused (P161).
#[tokio::test]
async fn a_second_node_of_the_same_name_is_refused() {
    let cluster = THREE.lend().await.unwrap();
    let name = replica_name(&cluster).await;
    let words = [
        format!(" CRITICAL: Can't start; there is already a node named '{}' running", other(&name)),
        "another name".to_owned(),
    ];
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    refused_in(&cluster, &json!({"name": other(&name)}), &json!({"name": name}), &words).await.unwrap();
}

/// A new node is refused if its name gives the slot name of a member.
#[tokio::test]
async fn a_new_node_with_the_slot_name_of_a_member_is_refused() {
    let cluster = Cluster::in_slot(
        Spec::generated(2).on_etcd("the first node starts alone").own("it tests a first start"),
    )
    .await
    .unwrap();
    let [first, second] = &cluster.nodes[..] else { panic!("two nodes") };
    first.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    second.edit(&json!({"name": "N1"})).unwrap();
    second.start().unwrap();
    assert_eq!(second.wait_end(TIMEOUT).await.unwrap(), Some(1));
    assert!(second.log().contains("N1 and n1 give the same slot name"), "{}", second.log());
    assert!(!second.data().join("PG_VERSION").exists());
}

/// A replica's data directory cannot create a new cluster (P163).
#[tokio::test]
async fn a_replica_that_is_first_is_refused() {
    let words = ["the cluster was never initialised", "start the primary's node first"];
    // The embedded store would refuse a member with another scope first.
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    refused_in(&cluster, &json!({"scope": "other"}), &json!({"scope": "demo"}), &words).await.unwrap();
    let made = cluster.store.get("/service/other/initialize").await.unwrap();
    assert!(made.is_none(), "it made a cluster: {made:?}");
}

/// A data directory of another cluster is refused, and nothing is changed (P164).
#[tokio::test]
async fn a_directory_of_another_cluster_is_refused() {
    let key = "/service/foreign/initialize";
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    cluster.store.put(key, "7710145069470500063").await.unwrap();
    let words = [" CRITICAL: system ID mismatch", "7710145069470500063", "correct scope and data_dir"];
    let (wrong, right) = (json!({"scope": "foreign"}), json!({"scope": "demo"}));
    refused_in(&cluster, &wrong, &right, &words).await.unwrap();
    assert_eq!(cluster.store.get(key).await.unwrap().unwrap().value, "7710145069470500063");
}

/// If a port is in use, the message contains the port and the setting.
#[tokio::test]
async fn a_taken_port_is_refused() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (taken, own) = (leader.rest.to_string(), replicas[0].rest.to_string());
    let (wrong, right) = (json!({"restapi": {"listen": taken}}), json!({"restapi": {"listen": own}}));
    refused_in(&cluster, &wrong, &right, &[taken.as_str(), "restapi.listen"]).await.unwrap();
}

/// The node does not start without the programs of Postgres.
#[tokio::test]
async fn a_missing_binary_is_refused() {
    let cluster = THREE.lend().await.unwrap();
    let words = ["/nonexistent/postgres", "set postgresql.bin_dir"];
    let wrong = json!({"postgresql": {"bin_dir": "/nonexistent"}});
    refused_in(&cluster, &wrong, &json!({"postgresql": {"bin_dir": cluster.tools.postgres}}), &words)
        .await
        .unwrap();
}

/// An invalid value is reported with its file and line.
#[tokio::test]
async fn an_impossible_value_is_refused() {
    let words = ["node.yml:", "postgresql.pg_ctl_timeout", "soon"];
    let wrong = json!({"postgresql": {"pg_ctl_timeout": "soon"}});
    refused(&wrong, &json!({"postgresql": {"pg_ctl_timeout": null}}), &words).await.unwrap();
}

/// Without a store the node waits and logs for what. SIGTERM ends it cleanly.
#[tokio::test]
async fn a_store_that_does_not_answer_is_waited_for() {
    let cluster = THREE.lend().await.unwrap();
    let node = stopped_replica(&cluster).await.unwrap();
    let before = node.log();
    let hosts = std::fs::read_to_string(node.file()).unwrap();
    // With this setting the node is only a client of the embedded store, not a member.
    let elsewhere = json!({"raft": {"self_addr": null, "partner_addrs": ["127.0.0.1:1"]}});
    let waiting = "waiting on the embedded store: ";
    node.edit(&elsewhere).unwrap();
    node.start().unwrap();
    let waits = until(TIMEOUT, "a word about the store", async || {
        Ok(said_since(node, &before).contains(waiting).then_some(()))
    });
    waits.await.unwrap();
    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    assert_eq!(node.postmaster(), None);
    std::fs::write(node.file(), hosts).unwrap();
    node.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// A wrong replication password is logged with the error of Postgres. After the correction a reload
/// is enough.
#[tokio::test]
async fn a_wrong_password_is_named_and_put_right_by_a_reload() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let node = stopped_replica(&cluster).await.unwrap();
    let (before, password) = (node.log(), matriarch_chaos::cluster::spec::REPLICATION_PASSWORD);
    #[allow(clippy::disallowed_methods, reason = "a disk that was replaced: the test plays the operator")]
    std::fs::rename(node.data(), node.dir.join("away")).unwrap();
    node.edit(&json!({"postgresql": {"authentication": {"replication": {"password": "guess", "password_file": null}}}})).unwrap();
    // The daemon must not pass PGPASSWORD on to its programs. With it they could log in.
    let exported = [("PGPASSWORD".to_owned(), password.to_owned())];
    node.start_with(&[node.file().display().to_string()], &exported).unwrap();
    let told = until(TIMEOUT, "a word about the password", async || {
        Ok(said_since(node, &before)
            .contains("password authentication failed for user \"replicator\"")
            .then_some(()))
    });
    cluster.explain(told.await).unwrap();
    assert!(!said_since(node, &before).contains("guess"), "the password is in the log");
    assert!(!node.data().join("PG_VERSION").exists(), "something half made was put in place");
    node.edit(&json!({"postgresql": {"authentication": {"replication": {"password": password}}}})).unwrap();
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    cluster.explain(cluster.wait_streaming(node, leader, TIMEOUT).await).unwrap();
}

/// A running replica that the leader refuses logs the reason from its own Postgres log.
#[tokio::test]
async fn a_replica_that_receives_nothing_says_why() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (node, password) = (replicas[0], matriarch_chaos::cluster::spec::REPLICATION_PASSWORD);
    let before = node.log();
    node.edit(&json!({"postgresql": {"authentication": {"replication": {"password": "guess", "password_file": null}}}})).unwrap();
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    assert_eq!(node.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    let told = until(TIMEOUT, "a word about the password", async || {
        let said = said_since(node, &before);
        let line = said.lines().find(|line| line.contains("this standby has received nothing"));
        Ok(line.filter(|line| line.contains("password authentication failed for user")).map(drop))
    });
    cluster.explain(told.await).unwrap();
    node.edit(&json!({"postgresql": {"authentication": {"replication": {"password": password}}}})).unwrap();
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    cluster.explain(cluster.wait_streaming(node, leader, TIMEOUT).await).unwrap();
}

/// If the port of Postgres is in use, the node finds out before it creates a cluster.
#[tokio::test]
async fn a_port_that_postgres_cannot_have_is_refused() {
    let cluster = Cluster::prepare(Spec::generated(1)).await.unwrap();
    let node = &cluster.nodes[0];
    let taken = std::net::TcpListener::bind(node.postgres).unwrap();
    node.start().unwrap();
    assert_eq!(node.wait_end(TIMEOUT).await.unwrap(), Some(1));
    let said =
        format!("postgresql.listen: {} is already in use: stop the process listening there", node.postgres);
    assert!(node.whole_log().contains(&said), "{}", node.whole_log());
    assert!(!node.data().join("PG_VERSION").exists());
    matriarch_dcs::test_ports::close(taken).unwrap();
    node.start().unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
}

/// etcd refuses the node's password, or requires one that is not configured. The node exits and
/// names the section to correct.
#[tokio::test]
async fn a_store_that_refuses_the_password_is_named() {
    let cluster = Cluster::prepare(Spec::like_patroni(1)).await.unwrap();
    let node = &cluster.nodes[0];
    let ClusterStore::Etcd(etcd) = &cluster.store else { panic!("an etcd was asked for") };
    etcd.ask_for_password("right").await.unwrap();
    for login in [json!({}), json!({"username": "root", "password": "guess"})] {
        let before = node.log();
        node.edit(&json!({"etcd3": login})).unwrap();
        node.start().unwrap();
        assert_eq!(node.wait_end(TIMEOUT).await.unwrap(), Some(1), "{}", node.log());
        let said = said_since(node, &before);
        assert!(said.contains("etcd refused user and password"), "{said}");
        assert!(said.contains("correct them in the section etcd3"), "{said}");
        assert!(!said.contains("guess"), "the password is in the log");
        assert!(!node.data().exists(), "it began without a store");
    }
    node.edit(&json!({"etcd3": {"password": "right"}})).unwrap();
    node.start().unwrap();
    let leads = until(TIMEOUT, "a primary", async || Ok((node.code("/primary").await == 200).then_some(())));
    cluster.explain(leads.await).unwrap();
}
