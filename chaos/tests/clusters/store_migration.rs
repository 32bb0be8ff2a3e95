//! Moves a paused cluster to another store with the commands of `docs/src/operate/store.md#migrate-to-another-store`,
//! and restores backups of the store. That changes a cluster for good, so the restores end tests of a first start.

use std::time::Duration;

use matriarch_chaos::cluster::etcd::EtcdCluster;
use matriarch_chaos::cluster::setup;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::workload::verified::nothing_is_lost;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_core::{Obstacle, Reason};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::sentences::{ANY, has_sentence, name_of};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts an etcd next to a cluster with the embedded store.
async fn etcd_beside(cluster: &Cluster) -> EtcdCluster {
    let (program, user) = (setup::etcd().unwrap(), RunAs::choose().unwrap());
    let etcd = EtcdCluster::start(program, 1, cluster.net(), cluster.dir(), &user).unwrap();
    etcd.wait_ready(Duration::from_secs(20)).await.unwrap();
    etcd
}

fn etcd_section(cluster: &Cluster) -> Value {
    json!({"etcd3": {"hosts": [format!("{}:{}", cluster.net().address(1), matriarch_chaos::cluster::net::ETCD)]}})
}

fn postmasters(cluster: &Cluster) -> Vec<Option<i32>> {
    cluster.nodes.iter().map(ClusterNode::postmaster).collect()
}

/// Runs `matriarchctl`. It must succeed.
async fn ctl(cluster: &Cluster, args: &[&str]) {
    let done = cluster.matriarchctl(args).await.unwrap();
    assert_eq!(done.code, Some(0), "{args:?}: {}\n{}\n{}", done.out, done.err, cluster.report());
}

/// Replaces the section of the store in the file of each node.
fn edit(cluster: &Cluster, section: impl Fn(&ClusterNode) -> Value) {
    for node in &cluster.nodes {
        node.edit(&section(node)).unwrap();
    }
}

async fn restart(node: &ClusterNode) {
    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    node.start().unwrap();
}

#[tokio::test]
async fn a_cluster_changes_its_store_under_writes_and_loses_no_row() {
    let cluster = Cluster::healthy(Spec::generated(3).own("it gets another store")).await.unwrap();
    let etcd = etcd_beside(&cluster).await;
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(100)).await.unwrap();
    a_paused_cluster_moves_to_another_store_and_back(&cluster).await;
    etcd.signal(Signal::KILL);
    etcd.forget().await.unwrap();
    etcd.start_member(0).unwrap();
    etcd.wait_ready(TIMEOUT).await.unwrap();
    cluster.explain(workload.wait_acks_after(Moment::now(), TIMEOUT).await).unwrap();
    no_standby_is_promoted_beside_a_primary_in_the_old_store(&cluster).await;
    nothing_is_lost(&cluster, workload).await.unwrap();
}

/// Moves to etcd and back. Postgres is not restarted.
/// A daemon whose file still names the old store does not start there.
async fn a_paused_cluster_moves_to_another_store_and_back(cluster: &Cluster) {
    let (leader, others) = cluster.roles().await.unwrap();
    let before = postmasters(cluster);
    let raft = |node: &ClusterNode| {
        let file: Value = serde_saphyr::from_str(&std::fs::read_to_string(node.file()).unwrap()).unwrap();
        json!({"raft": file["raft"], "etcd3": null})
    };
    let rafts: Vec<Value> = cluster.nodes.iter().map(raft).collect();
    let raft = |node: &ClusterNode| {
        let index = cluster.nodes.iter().position(|other| other.name == node.name).unwrap();
        rafts[index].clone()
    };
    let etcd3 = |_: &ClusterNode| json!({"raft": null, "etcd3": etcd_section(cluster)["etcd3"]});

    // The daemons are the old store, so they run until the records are in the new one.
    let file = cluster.dir().join("to-etcd.json").display().to_string();
    ctl(cluster, &["pause", "--wait"]).await;
    ctl(cluster, &["store", "dump", "--close", &file]).await;
    edit(cluster, etcd3);
    ctl(cluster, &["store", "load", &file, "--force"]).await;
    for node in std::iter::once(leader).chain(others.iter().copied()) {
        restart(node).await;
    }
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
    ctl(cluster, &["resume", "--wait"]).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(postmasters(cluster), before);

    // The daemons are the new store. Two of them run as witnesses until it has the records.
    let file = cluster.dir().join("to-raft.json").display().to_string();
    ctl(cluster, &["pause", "--wait"]).await;
    ctl(cluster, &["store", "dump", "--close", &file]).await;
    restart(others[0]).await;
    assert_eq!(others[0].wait_end(TIMEOUT).await.unwrap(), Some(1));
    let said = others[0].log();
    assert!(said.contains("this cluster has moved to another store"), "{said}");
    edit(cluster, raft);
    for node in [leader, others[1]] {
        assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    }
    for node in &others {
        node.start_with(&["witness".to_owned(), node.file().display().to_string()], &[]).unwrap();
    }
    ctl(cluster, &["store", "load", &file, "--force"]).await;
    for node in &others {
        assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    }
    for node in std::iter::once(leader).chain(others.iter().copied()) {
        node.start().unwrap();
    }
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
    ctl(cluster, &["resume", "--wait"]).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(postmasters(cluster), before);
}

/// The standbys use the new store, and the daemon of the primary still uses the old one. After
/// `resume`, no standby is promoted, because the primary still answers.
async fn no_standby_is_promoted_beside_a_primary_in_the_old_store(cluster: &Cluster) {
    let (leader, others) = cluster.roles().await.unwrap();
    let before = postmasters(cluster);
    let old_logs: Vec<usize> = others.iter().map(|node| node.log().len()).collect();
    let logs = || others.iter().zip(&old_logs).map(|(node, old)| node.log().split_off(*old));
    let file = cluster.dir().join("dump.json").display().to_string();
    ctl(cluster, &["pause", "--wait"]).await;
    ctl(cluster, &["store", "dump", "--close", &file]).await;
    edit(cluster, |_| json!({"raft": null, "etcd3": etcd_section(cluster)["etcd3"]}));
    ctl(cluster, &["store", "load", &file, "--force"]).await;
    for node in &others {
        restart(node).await;
    }
    let resumed = until(TIMEOUT, "a member that resumes", async || {
        Ok((cluster.matriarchctl(&["resume"]).await?.code == Some(0)).then_some(()))
    });
    cluster.explain(resumed.await).unwrap();
    // The other standby may see first that this one has more WAL.
    let why = Obstacle::PrimaryAlive(name_of(leader)).to_string();
    let not_eligible =
        Reason::NotEligible(Obstacle::PrimaryAlive(name_of(leader))).to_string().replace(&why, ANY);
    let waits = until(TIMEOUT, &why, async || {
        let have_asked = logs().all(|log| has_sentence(&log, &not_eligible));
        Ok((have_asked && logs().any(|log| log.contains(&why))).then_some(()))
    });
    cluster.explain(waits.await).unwrap();
    // Between its two stores, the daemon of the primary does not answer.
    assert_eq!(leader.stop(TIMEOUT).await.unwrap(), Some(0));
    let why = Obstacle::PrimarySilent(name_of(leader)).to_string();
    let waits = until(TIMEOUT, &why, async || Ok(logs().any(|log| log.contains(&why)).then_some(())));
    cluster.explain(waits.await).unwrap();
    leader.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(cluster.roles().await.unwrap().0.name, leader.name);
    assert_eq!(postmasters(cluster), before);
}

/// A backup is not restored while a daemon runs, even if the leader's host is dead. If all daemons
/// were killed, the restore waits until their leases have expired. The cluster has two members and etcd.
pub async fn records_are_not_restored_beside_running_daemons(cluster: &Cluster) {
    let file = cluster.dir().join("dump.json").display().to_string();
    ctl(cluster, &["store", "dump", &file]).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    leader.kill();
    let load = async || cluster.matriarchctl(&["store", "load", &file, "--force"]).await.unwrap();
    let refused = load().await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let told = refused.err.contains("holds the leader lease") && refused.err.contains("stop its daemons");
    assert!(told, "{refused:?}");
    replicas[0].kill();
    let done = load().await;
    assert_eq!(done.code, Some(0), "{done:?}");
    assert!(done.err.contains("waiting for it to expire"), "{done:?}");
    cluster.nodes.iter().try_for_each(ClusterNode::start).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Backs up and restores the cluster's keys, in etcd or in an embedded store of one member. The restore is refused
/// while a leader exists, or if the backup is older than the store.
pub async fn records_are_backed_up_and_restored(cluster: &Cluster) {
    let embedded = cluster.spec.etcd == 0;
    let (node, standbys) = cluster.roles().await.unwrap();
    for standby in standbys {
        standby.stop(TIMEOUT).await.unwrap();
    }
    cluster.patch_config(&json!({"loop_wait": 2})).await.unwrap();
    let file = cluster.dir().join("backup.json").display().to_string();
    ctl(cluster, &["store", "dump", &file]).await;
    cluster.patch_config(&json!({"loop_wait": 3})).await.unwrap();
    let done = cluster.matriarchctl(&["store", "load", &file, "--force"]).await.unwrap();
    assert_eq!(done.code, Some(1));
    assert!(done.err.contains(&format!("{} holds the leader lease", node.name)), "{}", done.err);

    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    if embedded {
        // Run only the store of this node, not its Postgres.
        node.start_with(&["witness".to_owned(), node.file().display().to_string()], &[]).unwrap();
    }
    ctl(cluster, &["store", "load", &file, "--force"]).await;
    if embedded {
        assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    }
    node.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    let config = node.get("/config").await.unwrap().json();
    assert_eq!(config["loop_wait"], 2, "{config}");

    // There was a leader after the first restore, so the backup is older than the store now.
    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));
    if embedded {
        node.start_with(&["witness".to_owned(), node.file().display().to_string()], &[]).unwrap();
    }
    let done = cluster.matriarchctl(&["store", "load", &file, "--force"]).await.unwrap();
    assert_eq!(done.code, Some(1));
    assert!(done.err.contains("the file is older than the store"), "{}", done.err);
}
