//! After a planned switchover the new primary is tested before clients come. If the test fails, the
//! old primary leads again.

use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, until};
use serde_json::json;
use tokio::task::JoinSet;

use crate::TWO;
use crate::common::sentences::RELOADED;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn switch(from: &ClusterNode, to: &ClusterNode) -> (u16, String) {
    let answer = from.send("POST", "/switchover", &json!({"leader": from.name, "candidate": to.name})).await;
    let answer = answer.unwrap();
    (answer.status, answer.body)
}

async fn wait_primary(cluster: &Cluster, node: &ClusterNode) {
    let primary = until(TIMEOUT, "a primary for clients", async || {
        Ok((node.code("/primary").await == 200).then_some(()))
    });
    cluster.explain(primary.await).unwrap();
}

#[tokio::test]
async fn a_new_primary_that_fails_its_test_gets_no_client() {
    let cluster = TWO.lend().await.unwrap().without_clients("the smoke test alone decides");
    let (old, replicas) = cluster.roles().await.unwrap();
    let new = replicas[0];
    let ready = cluster.dir().join("ready");
    let command = format!("sh -c 'test -e {} || {{ echo no licence here >&2; exit 1; }}'", ready.display());
    let sql = "select not pg_is_in_recovery()";
    cluster
        .patch_config(&json!({"matriarch": {"smoke_test": {"command": command, "sql": sql}}}))
        .await
        .unwrap();

    let mut health = JoinSet::new();
    let (address, log) = (new.rest, new.name.clone());
    health.spawn(async move {
        loop {
            if let Ok(answer) = matriarch_chaos::cluster::http::get(address, "/primary").await {
                assert_ne!(answer.status, 200, "{log} lets clients in");
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let (code, text) = switch(old, new).await;
    assert!(code == 503 && text.contains("no licence here"), "{code} {text}\n{}", cluster.report());
    // The old primary is not tested: the same command fails there too.
    wait_primary(&cluster, old).await;
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, old.name);
    assert!(health.try_join_next().is_none(), "clients came to the new primary");
    drop(health);

    std::fs::write(&ready, "").unwrap();
    let (code, text) = switch(old, new).await;
    assert_eq!(code, 200, "{text}\n{}", cluster.report());
    wait_primary(&cluster, new).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    // The test can also be in the files of the nodes.
    cluster.patch_config(&json!({"matriarch": {"smoke_test": null}})).await.unwrap();
    for node in &cluster.nodes {
        node.edit(&json!({"matriarch": {"smoke_test": {"sql": "select false"}}})).unwrap();
        node.signal(rustix::process::Signal::HUP);
        cluster.wait_log(node, RELOADED, TIMEOUT).await.unwrap();
    }
    let (code, text) = switch(new, old).await;
    assert!(code == 503 && text.contains("returned false"), "{code} {text}");
    wait_primary(&cluster, new).await;
    // A failover is not tested, because no other primary could go on.
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    new.kill();
    wait_primary(&cluster, old).await;
}
