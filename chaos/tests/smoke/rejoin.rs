//! A member rejoins by `pg_rewind`, or by a new copy.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use matriarch_chaos::until;
use serde_json::json;

use crate::THREE;
use crate::common::divergence::diverge;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A crashed old primary first recovers (P230). After the checkpoint of the new primary (P236),
/// pg_rewind removes its extra WAL (P232), and it streams on the new timeline.
#[tokio::test]
async fn an_old_primary_with_unreplicated_rows_is_rewound() {
    let cluster = THREE.lend().await.unwrap();
    diverge(&cluster).await.unwrap();
}

/// A replica is reinitialized on request, also from the leader itself (P101). The leader refuses
/// (P100).
#[tokio::test]
async fn a_replica_is_reinitialised_and_a_leader_refuses() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let refused = leader.send("POST", "/reinitialize", &json!({"force": true})).await.unwrap();
    assert_eq!((refused.status, refused.body.as_str()), (503, "I am the leader, can not reinitialize"));
    let replica = replicas[0];
    let inode = || std::fs::metadata(replica.data().join("global")).map(|found| found.ino());
    let before = inode().unwrap();
    replica.reinitialize(&json!({"from_leader": true})).await.unwrap();
    let cloned = until(TIMEOUT, "a fresh copy", async || Ok((inode()? != before).then_some(())));
    cluster.explain(cloned.await).unwrap();
    cluster.wait_streaming(replica, leader, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}
