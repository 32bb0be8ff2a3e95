//! Tests when a cluster must not be bootstrapped. `smoke/bootstrap.rs` has the usual bootstrap.

use std::time::Duration;

use matriarch_chaos::{Cluster, Spec, until};
use matriarch_core::Reason;

use crate::common::sentences::{ANY, name_of, wait_sentence};
use crate::data_dir_copies::like_patroni_cached;
use crate::fake_programs::wrap;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The store lost its data while every node was down, and the first node to start has no data
/// either. It must not create a new cluster, because the other node has data of the old one (F73).
#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "people replace a disk")]
async fn no_cluster_is_created_beside_one_whose_records_are_lost() {
    // Use etcd, because the store must keep running while all nodes are down.
    let cluster = Cluster::healthy(like_patroni_cached(2).own("its store loses all records")).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let empty = replicas[0];
    leader.sql("create table kept as select 7 as it").await.unwrap();
    cluster.kill_all();
    for node in &cluster.nodes {
        node.wait_end(TIMEOUT).await.unwrap();
    }
    std::fs::remove_dir_all(empty.data()).unwrap();
    for key in cluster.store.keys(&cluster.key("")).await.unwrap() {
        cluster.store.delete(&key.key).await.unwrap();
    }
    // Delay initdb until the other node is back.
    let wait = "until [ -e $0.done ]; do sleep 0.1; done";
    let other_is_back = wrap(&cluster, empty, "initdb", wait).unwrap();
    empty.start().unwrap();
    let claim = cluster.key("initialize");
    let claimed =
        until(TIMEOUT, "a claim", async || Ok(cluster.store.get(&claim).await?.map(|key| key.value)));
    assert_eq!(cluster.explain(claimed.await).unwrap(), "");
    leader.start().unwrap();
    let member = cluster.key(&format!("members/{}", leader.name));
    let listed = until(TIMEOUT, "the other member", async || Ok(cluster.store.get(&member).await?.map(drop)));
    cluster.explain(listed.await).unwrap();
    std::fs::write(other_is_back, "").unwrap();
    let back = cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    assert_eq!(back.name, leader.name);
    assert_eq!(back.cell("select it from kept").await.unwrap(), "7");
    let said = Reason::DataElsewhere(name_of(leader)).to_string();
    assert!(empty.whole_log().contains(&said), "{}", empty.whole_log());
}

#[tokio::test]
async fn a_former_member_without_its_volume_creates_no_cluster() {
    let spec = Spec::generated(1).own("it loses its data and its store");
    let cluster = Cluster::in_slot(spec).await.unwrap();
    let (node, state) = (&cluster.nodes[0], crate::backups::directory(&cluster, "state"));
    let of_systemd = [("STATE_DIRECTORY".to_owned(), state.display().to_string())];
    let start = || node.start_with(&[node.file().display().to_string()], &of_systemd).unwrap();
    start();
    let is_noted = async || Ok(state.join("cluster").exists().then_some(()));
    cluster.explain(until(TIMEOUT, "the note of the membership", is_noted).await).unwrap();
    node.kill();
    crate::backups::shell(&node.dir, "rm -rf data data.* raft");
    start();
    wait_sentence(&cluster, node, &Reason::WasMember(ANY.into()), TIMEOUT).await.unwrap();
    assert!(!node.data().join("PG_VERSION").exists());
}
