//! Copies of a data directory: which ones count before an old directory may be deleted, and the
//! progress of a new copy.

use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::json;

use crate::THREE;
use crate::common::sentences::{DATA_REPLACED, RELOADED, recloning_from};
use crate::custom_methods;
use crate::quarantine::{ALICE, SCOPE, last, reinitialize, users};

const TIMEOUT: Duration = Duration::from_secs(60);

/// [`Spec::like_patroni`] with the cached `initdb`, for tests whose subject comes after it.
pub fn like_patroni_cached(count: usize) -> Spec {
    Spec { cached_initdb: true, ..Spec::like_patroni(count) }
}

/// Drops one of the three databases. Each copy and each scan then has a third less to read.
pub async fn shrink(leader: &ClusterNode) {
    leader.sql("alter database template0 is_template false").await.unwrap();
    leader.sql("drop database template0").await.unwrap();
}

/// A backup counts as a copy of older data after a server that was restored from it streams. Then the
/// node frees an old entry that lacked a copy.
#[tokio::test]
async fn a_backup_counts_as_a_copy_after_a_restore_test() {
    let spec = like_patroni_cached(2).local(&users()).dcs(&json!({"matriarch": {"min_copies": 3}}));
    let cluster = Cluster::in_slot(spec.own("its standby is made from a backup")).await.unwrap();
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let backup = custom_methods::shared(&cluster, "backup").join("base");
    let make = format!(
        "rm -rf {0} && {1} -X stream && chmod -R a+rX {0}",
        backup.display(),
        custom_methods::backup_of(&cluster, n1, &backup)
    );
    let restore = format!("cp -R {0} {1}\nchmod 700 {1}", backup.display(), n2.data().display());
    n2.edit(&json!({"postgresql": {
        "create_replica_methods": ["restore"],
        "restore": {"command": custom_methods::script(n2, "restore.sh", &restore), "no_leader": true},
    }}))
    .unwrap();
    let whole = async {
        n1.start()?;
        until(TIMEOUT, "the primary", async || Ok((n1.code("/primary").await == 200).then_some(()))).await?;
        shrink(n1).await;
        custom_methods::as_operator(&make).await;
        n2.start()?;
        cluster.wait_healthy(TIMEOUT).await?;
        reinitialize(&cluster, n2, n1).await;
        let entry = last(n2).await?;
        // There are only two copies, the leader and this node's own server. The backup is too old
        // to count.
        let refused =
            cluster.matriarchctl_as(ALICE, &["quarantine", "purge", SCOPE, &n2.name, &entry]).await?;
        let few = "only 2 verified copies would remain";
        anyhow::ensure!(refused.code == Some(1) && refused.err.contains(few), "{refused:?}");
        custom_methods::as_operator(&make).await;
        reinitialize(&cluster, n2, n1).await;
        let before = n2.log().matches("that backup counts as a copy").count();
        let passed = until(2 * TIMEOUT, "the end of the backup's test", async || {
            let over =
                std::fs::read_to_string(n2.data().with_extension("restored"))?.contains("\"open\":null");
            // The node records the result first and logs it afterwards.
            let said = n2.log().matches("that backup counts as a copy").count() >= before.max(1);
            Ok((over && said).then_some(()))
        });
        passed.await?;
        // There are enough copies now, and the quarantine has a newer entry.
        let freed = format!("{entry} was freed");
        until(TIMEOUT, "the node to free the older entry", async || {
            Ok(n2.log().contains(&freed).then_some(()))
        })
        .await?;
        anyhow::ensure!(!n2.data().with_extension("quarantine").join(&entry).exists(), "{entry} is there");
        anyhow::Ok(())
    };
    let ended = whole.await;
    cluster.explain(ended).unwrap();
}

/// The log, REST and `matriarchctl list` show the speed of a copy and the remaining time.
async fn a_clone_reports_its_progress(cluster: &Cluster, replica: &ClusterNode) {
    replica.edit(&json!({"postgresql": {"basebackup": [{"max-rate": "2M"}]}})).unwrap();
    replica.signal(Signal::HUP);
    cluster.wait_log(replica, RELOADED, TIMEOUT).await.unwrap();
    replica.reinitialize(&json!({})).await.unwrap();
    let is_told = |text: &str| text.contains(" MB/s, ") && text.contains(" s left");
    let told = until(TIMEOUT, "the rate of the copy", async || {
        let said = replica.get("/patroni").await?.json();
        Ok(said["patroni"]["copying"].as_str().is_some_and(is_told).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    let listed = cluster.matriarchctl(&["list"]).await.unwrap();
    let row = listed.out.lines().find(|line| line.contains(&format!("| {} ", replica.name)));
    assert!(listed.out.contains("| Copying ") && row.is_some_and(is_told), "{listed:?}");
    cluster.wait_log(replica, DATA_REPLACED, 2 * TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert!(replica.log().lines().any(is_told), "{}", replica.log());
    assert!(replica.get("/patroni").await.unwrap().json()["patroni"]["copying"].is_null());
}

/// A replica with the tag `clonefrom` is copied instead of the leader, to spare the leader the load
/// (P200).
#[tokio::test]
async fn a_replica_with_clonefrom_is_the_source_of_a_clone() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let [source, copy] = replicas[..] else { panic!("two replicas") };
    source.edit(&json!({"tags": {"clonefrom": true}})).unwrap();
    source.signal(Signal::HUP);
    let offered = until(TIMEOUT, "the tag in the view of the one that copies", async || {
        Ok(copy.get("/cluster").await?.body.contains("clonefrom").then_some(()))
    });
    cluster.explain(offered.await).unwrap();
    a_clone_reports_its_progress(&cluster, copy).await;
    cluster.wait_streaming(copy, leader, TIMEOUT).await.unwrap();
    let told = recloning_from(source);
    assert!(copy.log().contains(&told), "{}", cluster.report());
}
