//! An old backup of the store is restored under a running cluster. Its old leader key must not
//! count (F74).

use std::time::Duration;

use matriarch_chaos::cluster::store::ClusterStore;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::Value;

const LONG: Duration = Duration::from_secs(90);

/// Waits until the sync key names a synchronous standby of this leader.
async fn wait_synchronous(cluster: &Cluster, leader: &ClusterNode) {
    let what = format!("a synchronous standby of {}", leader.name);
    let named = until(LONG, &what, async || {
        let key = cluster.store.get(&cluster.key("sync")).await?;
        let record: Value = key.map(|key| serde_json::from_str(&key.value)).transpose()?.unwrap_or_default();
        let ours = record.get("leader") == Some(&Value::from(leader.name.as_str()));
        Ok((ours && record.get("sync_standby").is_some_and(Value::is_string)).then_some(()))
    });
    cluster.explain(named.await).unwrap();
}

/// The backup names the first leader, but a second one leads now. All daemons restart, as the log
/// asks, and the first leader returns at the same time. It must give the leader key back, and no
/// acknowledged row may be lost.
#[tokio::test]
async fn an_old_backup_of_the_store_does_not_choose_the_leader() {
    let spec = Spec::generated(3).on_etcd("etcdctl makes the backup").own("its store goes back in time");
    let cluster = Cluster::healthy(spec).await.unwrap();
    let ClusterStore::Etcd(etcd) = &cluster.store else { panic!("an etcd was asked for") };
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(15)).await.unwrap();
    let first = cluster.roles().await.unwrap().0;
    wait_synchronous(&cluster, first).await;

    etcd.signal(Signal::KILL);
    etcd.save().await.unwrap();
    etcd.start_member(0).unwrap();
    etcd.wait_ready(LONG).await.unwrap();

    first.kill();
    let second = cluster.wait_leader(&[&first.name], LONG).await.unwrap();
    wait_synchronous(&cluster, second).await;
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();

    etcd.signal(Signal::KILL);
    etcd.put_back().await.unwrap();
    etcd.start_member(0).unwrap();
    etcd.wait_ready(LONG).await.unwrap();
    for node in cluster.others(first) {
        let refused = until(LONG, "a word about the backup", async || {
            Ok(node.log().contains("the store went back from revision").then_some(()))
        });
        cluster.explain(refused.await).unwrap();
    }
    // Only now, because a new daemon writes to the store, whose revision then catches up.
    for node in cluster.others(first) {
        node.kill_coordinator();
        node.start().unwrap();
    }
    first.start().unwrap();

    let third = cluster.nodes.iter().find(|node| ![&first.name, &second.name].contains(&&node.name)).unwrap();
    let follows = cluster.wait_streaming(third, second, LONG).await;
    cluster.explain(follows).unwrap();
    // The first leader may have WAL that the others lack. The store no longer knows if it was
    // acknowledged, so the node may wait for an operator and log the reason.
    let comes_back = until(LONG, "the first leader to follow, or to say why not", async || {
        let says_why = first.log().contains("acknowledged_data_at_risk");
        Ok((says_why || cluster.wait_streaming(first, second, Duration::ZERO).await.is_ok()).then_some(()))
    });
    cluster.explain(comes_back.await).unwrap();
    let leader = cluster.wait_leader(&[], LONG).await.unwrap();
    assert_eq!(leader.name, second.name, "{}", cluster.report());
    let verdict = workload.verdict(leader.postgres).await.unwrap();
    assert!(verdict.lost.is_empty() && verdict.phantom.is_empty() && verdict.acked > 50, "{verdict:?}");
}
