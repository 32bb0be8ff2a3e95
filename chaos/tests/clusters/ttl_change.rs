//! Changes the `ttl` of a running cluster.

use std::time::Duration;

use matriarch_chaos::{Cluster, until};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Changes the `ttl` (seconds), and waits until the leader key and every member key have leases
/// with it.
pub async fn change_ttl(cluster: &Cluster, ttl: u64) -> anyhow::Result<()> {
    cluster.patch_config(&json!({"ttl": ttl})).await?;
    let members = cluster.nodes.iter().map(|node| format!("members/{}", node.name));
    let names: Vec<String> = members.chain(["leader".to_owned()]).collect();
    let granted = until(TIMEOUT, "leases of the new ttl", async || {
        for name in &names {
            let Some(key) = cluster.store.get(&cluster.key(name)).await? else { return Ok(None) };
            if cluster.store.granted(key.lease).await? != Some(Duration::from_secs(ttl)) {
                return Ok(None);
            }
        }
        Ok(Some(()))
    });
    cluster.explain(granted.await)
}
