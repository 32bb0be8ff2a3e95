//! Waits for the successor of a leader that does not answer, and checks that their writes do not overlap.

use std::time::Duration;

use matriarch_chaos::workload::InsertRecord;
use matriarch_chaos::{Cluster, ClusterNode, Workload, holds_for, until};
use matriarch_dcs::Moment;

const LONG: Duration = Duration::from_secs(90);

/// When the last write to this node was acknowledged.
pub fn last_on(records: &[InsertRecord], node: &ClusterNode) -> Moment {
    acked(records)
        .filter(|record| record.server == node.postgres)
        .map(|record| record.answered)
        .max()
        .unwrap()
}

fn acked(records: &[InsertRecord]) -> impl Iterator<Item = &InsertRecord> {
    records.iter().filter(|record| record.outcome == matriarch_chaos::workload::InsertOutcome::Ok)
}

/// Checks that the old server's last acknowledged write came before the first one of another
/// server.
pub fn ended_before_another_began(records: &[InsertRecord], old: &ClusterNode) {
    let others = acked(records).filter(|record| record.server != old.postgres);
    let first = others.map(|record| record.answered).min().unwrap();
    assert!(last_on(records, old) < first);
}

/// Waits until another node leads. Does not ask the old leader, because it may be frozen.
pub async fn successor<'a>(cluster: &'a Cluster, old: &ClusterNode) -> &'a ClusterNode {
    let next = until(LONG, "a successor", async || {
        for node in cluster.others(old) {
            if node.code("/primary").await == 200 {
                return Ok(cluster.nodes.iter().find(|one| one.name == node.name));
            }
        }
        Ok(None)
    });
    cluster.explain(next.await).unwrap()
}

/// Waits until another node leads and takes writes. No process of the old server may be left.
pub async fn wait_succeeded<'a>(
    cluster: &'a Cluster,
    old: &ClusterNode,
    workload: &Workload,
) -> &'a ClusterNode {
    let next = successor(cluster, old).await;
    let left = matriarch_chaos::cluster::process::working_within(&old.data());
    assert!(left.is_empty(), "{} leads and of {} are left {left:?}", next.name, old.name);
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    next
}

/// Checks that none of these nodes is promoted during `span`. Their daemons must answer all that time.
pub async fn stay_standbys(nodes: &[&ClusterNode], span: Duration) -> anyhow::Result<()> {
    holds_for(span, "no standby is promoted", async || {
        for node in nodes {
            let status = node.get("/patroni").await?.json();
            anyhow::ensure!(status["role"] == "replica", "{} says {status}", node.name);
        }
        Ok(true)
    })
    .await
}
