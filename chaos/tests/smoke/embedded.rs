//! A cluster with the embedded store instead of etcd.

use std::time::Duration;

use matriarch_chaos::cluster::embedded::store_members;
use matriarch_chaos::until;
use serde_json::Value;

use crate::THREE;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Three nodes form a cluster without another store, and matriarchctl works as with etcd.
#[tokio::test]
async fn three_nodes_keep_their_store_themselves() {
    let cluster = THREE.lend().await.unwrap();
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("demoted by a change of etcd")));
    let listed = cluster.matriarchctl(&["list", "-f", "json"]).await.unwrap();
    let listed: Vec<Value> = serde_json::from_str(&listed.out).unwrap();
    let roles = |role: &str| listed.iter().filter(|row| row["Role"] == role).count();
    assert_eq!((roles("Leader"), roles("Quorum Standby")), (1, 2), "{listed:?}");

    let complete = until(TIMEOUT, "a leader and two voters, all reachable", async || {
        let members = store_members(&cluster).await?;
        let count = |key: &str, value: &str| members.iter().filter(|row| row[key] == value).count();
        let found = (count("Role", "leader"), count("Role", "voter"), count("State", "reachable"));
        Ok((found == (1, 2, 3)).then_some(()))
    });
    cluster.explain(complete.await).unwrap();

    let edited =
        cluster.matriarchctl(&["edit-config", "--force", "-s", "maximum_lag_on_failover=2000000"]).await;
    assert_eq!(edited.unwrap().code, Some(0));
    let shown = cluster.matriarchctl(&["show-config"]).await.unwrap().out;
    assert!(shown.contains("maximum_lag_on_failover: 2000000") && shown.contains("ttl: 10"), "{shown}");
    let ready = until(TIMEOUT, "nodes that are ready", async || {
        for node in &cluster.nodes {
            anyhow::ensure!(node.code("/readiness").await == 200, "{} is not", node.name);
        }
        Ok(Some(()))
    });
    cluster.explain(ready.await).unwrap();
}
