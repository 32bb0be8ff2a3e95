//! A standby that cannot reach the store votes in a synchronous quorum. The new leader asks it
//! directly to leave the old leader.

use std::process::{Command, Stdio};
use std::time::Duration;

use chaos::cluster::net::ETCD;
use chaos::workload::verified::nothing_is_lost;
use chaos::{Cluster, HaProgram, Spec, Workload, until};
use dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The leader dies while one standby cannot reach the store. The other standby needs its vote. The
/// vote counts only after this standby has stopped replicating from the old leader.
#[tokio::test]
async fn a_voter_without_the_store_is_detached_by_the_new_leader() {
    let spec = Spec::new(HaProgram::Matriarch, 3).dcs(&json!({"synchronous_mode": "quorum"}));
    let cluster = Cluster::healthy(spec).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (candidate, voter) = (replicas[0], replicas[1]);
    // This standby reaches the store through its own relay, which can be frozen.
    let way = std::net::SocketAddr::from((cluster.net().address(200), ETCD));
    let mut relay = Command::new(&cluster.tools.chaos);
    relay.arg("relay").arg(format!("{way}={}:{ETCD}", cluster.net().address(1))).stdout(Stdio::null());
    let mut relay = relay.spawn().unwrap();
    voter.edit(&json!({"etcd3": {"hosts": [way.to_string()], "use_proxies": true}})).unwrap();
    voter.kill_coordinator();
    voter.start().unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    let named = until(TIMEOUT, "both standbys in the record", async || {
        let record = cluster.store.get(&cluster.key("sync")).await?;
        let both = |text: &str| replicas.iter().all(|replica| text.contains(&replica.name));
        Ok(record.filter(|record| both(&record.value) && record.value.contains("\"quorum\":1")))
    });
    cluster.explain(named.await).unwrap();
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(5)).await.unwrap();

    let lease = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap().lease;
    leader.kill();
    let killed = Moment::now();
    let frozen = i32::try_from(relay.id()).unwrap();
    chaos::cluster::process::signal(frozen, Signal::STOP);
    // End the leader's lease first. If the standby's member key expired before it, the standby
    // would have no vote.
    cluster.store.revoke(lease).await.unwrap();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    println!("{} led {:?} after the leader was killed", next.name, Moment::now().since(killed));
    assert_eq!(next.name, candidate.name);
    cluster.wait_log(voter, "reports that it is the new leader", TIMEOUT).await.unwrap();
    chaos::cluster::process::signal(frozen, Signal::CONT);
    cluster.explain(cluster.wait_streaming(voter, next, TIMEOUT).await).unwrap();
    leader.start().unwrap();
    cluster.explain(nothing_is_lost(&cluster, workload).await).unwrap();
    relay.kill().unwrap();
    relay.wait().unwrap();
}
