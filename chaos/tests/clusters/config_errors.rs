//! A node with a wrong configuration logs one clear message with advice, and changes nothing. The
//! cluster is not disturbed.
//! A stopped replica is started with one mistake after the other, and at last with its own file.

use std::time::Duration;

use matriarch_chaos::cluster::net::RAFT;
use matriarch_chaos::cluster::spec::REPLICATION_PASSWORD;
use matriarch_chaos::cluster::store::ClusterStore;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

use crate::refused_members::second_daemon;
use crate::{LIKE_PATRONI, THREE};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn mistakes_in_the_file_of_a_replica_are_named() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (node, postmaster) = (replicas[0], leader.postmaster());
    node.stop(TIMEOUT).await.unwrap();
    a_second_node_of_the_same_name_is_refused(node, leader).await;
    a_taken_port_is_refused(node, leader).await;
    a_missing_binary_is_refused(node).await;
    an_impossible_value_is_refused(node).await;
    a_store_that_does_not_answer_is_waited_for(&cluster, node).await;
    node.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(leader.postmaster(), postmaster, "the leader was disturbed");

    // A daemon gives the warning only once in ten minutes, so this step needs the new one.
    let meanwhile = a_wrong_password_is_named_and_put_right_by_a_reload(&cluster, replicas[1]);
    a_replica_that_receives_nothing_says_why(&cluster, node, meanwhile).await;
}

/// The embedded store would refuse these nodes first.
#[tokio::test]
async fn nodes_that_do_not_fit_their_scope_are_refused() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (node, postmaster) = (replicas[0], leader.postmaster());
    a_new_node_with_the_slot_name_of_a_member_is_refused(&cluster).await;
    node.stop(TIMEOUT).await.unwrap();
    a_replica_that_is_first_is_refused(&cluster, node).await;
    a_directory_of_another_cluster_is_refused(&cluster, node).await;
    node.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(leader.postmaster(), postmaster, "the leader was disturbed");
}

#[tokio::test]
async fn a_first_node_begins_only_after_its_mistakes_are_corrected() {
    let spec = Spec { cached_initdb: true, ..Spec::like_patroni(1) };
    let cluster = Cluster::in_slot(spec.own("it tests a first start")).await.unwrap();
    a_store_that_refuses_the_password_is_named(&cluster).await;
    a_port_that_postgres_cannot_have_is_refused(&cluster.nodes[0]).await;
    cluster.nodes[0].start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// The log lines after `before`.
fn said_since(node: &ClusterNode, before: &str) -> String {
    node.log().strip_prefix(before).unwrap_or_default().to_owned()
}

/// Starts a stopped replica with a wrong setting. It must exit with 1, log the reason and change no data. Then it gets
/// its own file back.
async fn refused(node: &ClusterNode, wrong: &Value, sentence: &[&str]) {
    let control = || std::fs::read(node.data().join("global/pg_control")).unwrap();
    let (old_control, right, before) = (control(), std::fs::read(node.file()).unwrap(), node.log());
    node.edit(wrong).unwrap();
    node.start().unwrap();
    let status = node.wait_end(TIMEOUT).await.unwrap();
    let said = said_since(node, &before);
    assert_eq!(status, Some(1), "{said}");
    for words in sentence {
        assert!(said.contains(words), "{words:?} is missing: {said}");
    }
    assert!(!said.contains("panicked"), "{said}");
    assert!(control() == old_control, "its data were changed");
    std::fs::write(node.file(), right).unwrap();
}

/// The same with a wrong scope, in which the node must not register.
async fn refused_in(cluster: &Cluster, scope: &str, node: &ClusterNode, sentence: &[&str]) {
    refused(node, &json!({"scope": scope}), sentence).await;
    // A member key would remain until the `ttl` ends. Meanwhile a leader would keep a slot and
    // WAL for it.
    let traces = cluster.store.keys(&format!("/service/{scope}/members/")).await.unwrap();
    assert!(traces.is_empty(), "it registered: {traces:?}");
}

/// A name that another running node has is refused (P161).
async fn a_second_node_of_the_same_name_is_refused(node: &ClusterNode, other: &ClusterNode) {
    let cause = format!(" CRITICAL: Can't start; there is already a node named '{}' running", other.name);
    refused(node, &json!({"name": other.name}), &[&cause, "another name"]).await;
}

/// A new node is refused if its name gives the slot name of a member.
async fn a_new_node_with_the_slot_name_of_a_member_is_refused(cluster: &Cluster) {
    let second = second_daemon(cluster, &cluster.nodes[0], "N1");
    second.start().unwrap();
    assert_eq!(second.wait_end(TIMEOUT).await.unwrap(), Some(1));
    assert!(second.log().contains("N1 and n1 give the same slot name"), "{}", second.log());
    assert!(!second.data().join("PG_VERSION").exists());
}

/// A replica's data directory cannot create a new cluster (P163).
async fn a_replica_that_is_first_is_refused(cluster: &Cluster, node: &ClusterNode) {
    let words = ["the cluster was never initialised", "start the primary's node first"];
    refused_in(cluster, "other", node, &words).await;
    let made = cluster.store.get("/service/other/initialize").await.unwrap();
    assert!(made.is_none(), "it made a cluster: {made:?}");
}

/// A data directory of another cluster is refused, and nothing is changed (P164).
async fn a_directory_of_another_cluster_is_refused(cluster: &Cluster, node: &ClusterNode) {
    let key = "/service/foreign/initialize";
    cluster.store.put(key, "7710145069470500063").await.unwrap();
    let words = [" CRITICAL: system ID mismatch", "7710145069470500063", "correct scope and data_dir"];
    refused_in(cluster, "foreign", node, &words).await;
    assert_eq!(cluster.store.get(key).await.unwrap().unwrap().value, "7710145069470500063");
}

/// If a port is in use, the message contains the port and the setting.
async fn a_taken_port_is_refused(node: &ClusterNode, other: &ClusterNode) {
    let taken = other.rest.to_string();
    refused(node, &json!({"restapi": {"listen": taken}}), &[&taken, "restapi.listen"]).await;
}

/// The node does not start without the programs of Postgres.
async fn a_missing_binary_is_refused(node: &ClusterNode) {
    let words = ["/nonexistent/postgres", "set postgresql.bin_dir"];
    refused(node, &json!({"postgresql": {"bin_dir": "/nonexistent"}}), &words).await;
}

/// An invalid value is reported with its file and line.
async fn an_impossible_value_is_refused(node: &ClusterNode) {
    let words = ["node.yml:", "postgresql.pg_ctl_timeout", "soon"];
    refused(node, &json!({"postgresql": {"pg_ctl_timeout": "soon"}}), &words).await;
}

/// Without a store the node waits and logs for what. SIGTERM ends it cleanly.
async fn a_store_that_does_not_answer_is_waited_for(cluster: &Cluster, node: &ClusterNode) {
    let (before, right) = (node.log(), std::fs::read(node.file()).unwrap());
    let vacant = format!("{}:{RAFT}", cluster.net().address(99));
    // With this setting the node is only a client of the embedded store, not a member.
    node.edit(&json!({"raft": {"self_addr": null, "partner_addrs": [vacant]}})).unwrap();
    node.start().unwrap();
    let waits = until(TIMEOUT, "a word about the store", async || {
        Ok(said_since(node, &before).contains("waiting on the embedded store: ").then_some(()))
    });
    waits.await.unwrap();
    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    assert_eq!(node.postmaster(), None);
    std::fs::write(node.file(), right).unwrap();
}

fn set_replication_password(node: &ClusterNode, password: &str) {
    let login = json!({"password": password, "password_file": null});
    node.edit(&json!({"postgresql": {"authentication": {"replication": login}}})).unwrap();
}

/// Gives the node the right password by a reload, and waits until it streams.
async fn correct_password(cluster: &Cluster, node: &ClusterNode) {
    set_replication_password(node, REPLICATION_PASSWORD);
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    cluster.wait_streaming(node, cluster.roles().await.unwrap().0, TIMEOUT).await.unwrap();
}

/// A wrong replication password is logged with the error of Postgres. After the correction a reload
/// is enough.
async fn a_wrong_password_is_named_and_put_right_by_a_reload(cluster: &Cluster, node: &ClusterNode) {
    node.stop(TIMEOUT).await.unwrap();
    let before = node.log();
    #[allow(clippy::disallowed_methods, reason = "a disk that was replaced: the test plays the operator")]
    std::fs::rename(node.data(), node.dir.join("replaced-disk")).unwrap();
    set_replication_password(node, "guess");
    // The daemon must not pass PGPASSWORD on to its programs. With it they could log in.
    let exported = [("PGPASSWORD".to_owned(), REPLICATION_PASSWORD.to_owned())];
    node.start_with(&[node.file().display().to_string()], &exported).unwrap();
    let told = until(TIMEOUT, "a word about the password", async || {
        Ok(said_since(node, &before)
            .contains("password authentication failed for user \"replicator\"")
            .then_some(()))
    });
    cluster.explain(told.await).unwrap();
    assert!(!said_since(node, &before).contains("guess"), "the password is in the log");
    assert!(!node.data().join("PG_VERSION").exists(), "something half made was put in place");
    correct_password(cluster, node).await;
}

/// A running replica that the leader refuses logs the reason from its own Postgres log. That takes 15 s, which
/// `meanwhile` can use.
async fn a_replica_that_receives_nothing_says_why(
    cluster: &Cluster,
    node: &ClusterNode,
    meanwhile: impl Future<Output = ()>,
) {
    let before = node.log();
    set_replication_password(node, "guess");
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    assert_eq!(node.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    meanwhile.await;
    let told = until(TIMEOUT, "a word about the password", async || {
        let names_cause = |line: &str| {
            line.contains("this standby has received nothing")
                && line.contains("password authentication failed for user")
        };
        Ok(said_since(node, &before).lines().any(names_cause).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    correct_password(cluster, node).await;
}

/// If the port of Postgres is in use, the node finds out before it creates a cluster.
async fn a_port_that_postgres_cannot_have_is_refused(node: &ClusterNode) {
    let taken = std::net::TcpListener::bind(node.postgres).unwrap();
    node.start().unwrap();
    assert_eq!(node.wait_end(TIMEOUT).await.unwrap(), Some(1));
    let said =
        format!("postgresql.listen: {} is already in use: stop the process listening there", node.postgres);
    assert!(node.log().contains(&said), "{}", node.log());
    assert!(!node.data().join("PG_VERSION").exists());
    matriarch_dcs::test_ports::close(taken).unwrap();
}

/// etcd refuses the node's password, or requires one that is not configured. The node exits and
/// names the section to correct.
async fn a_store_that_refuses_the_password_is_named(cluster: &Cluster) {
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
}
