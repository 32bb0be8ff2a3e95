//! Two sites and a witness, 20 ms apart.

use matriarch_chaos::bench::sites::{self, Disaster};
use matriarch_chaos::cluster::hosts::netns;
use matriarch_chaos::{Cluster, until};
use serde_json::json;

use crate::common::sentences::recloning_from;

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Neither the leader's site nor that of its standbys is needed, and `doctor` says so before.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn the_loss_of_a_site_costs_no_commit_and_no_person() {
    crate::requirements::require("namespaces", netns::works().await);
    let cluster = Cluster::healthy(sites::spec(&["a", "a", "b", "b"]).own("it has sites")).await.unwrap();
    let _delays = sites::separate(&cluster).await.unwrap();
    let is_safe = until(TIMEOUT, "three sites that can be lost", async || {
        let report = cluster.nodes[0].get("/overview").await?.json()["sites"].take();
        let losses = report["losses"].as_array().unwrap();
        let is_safe = losses.iter().all(|row| row["is_automatic"] == true && row["loss"] == "nothing");
        anyhow::ensure!(is_safe && losses.len() == 3, "{report}");
        Ok(Some(()))
    });
    cluster.explain(is_safe.await).unwrap();
    let refused = cluster.matriarchctl(&["switchover", "--site", "mars", "--force"]).await.unwrap();
    assert!(refused.code == Some(1) && refused.err.contains("mars"), "{refused:?}");

    let first = sites::leading_site(&cluster).await.unwrap();
    // The second round finds the leader in the other site.
    for disaster in [Disaster::CutOff, Disaster::Lost] {
        let (impact, _) = sites::round(&cluster, first, disaster, 4).await.unwrap();
        assert!(impact.lost == 0 && impact.overlap.is_zero(), "{disaster:?}: {impact}");
        assert_ne!(sites::leading_site(&cluster).await.unwrap(), first);
    }
    let back = cluster.matriarchctl(&["switchover", "--site", first, "--force"]).await.unwrap();
    assert_eq!(sites::leading_site(&cluster).await.unwrap(), first, "{back:?}");

    // A new copy comes from the same site, and the maintenance window moves the leader.
    let (other, far) = if first == "a" { ("b", &cluster.nodes[2..]) } else { ("a", &cluster.nodes[..2]) };
    let copied = cluster.matriarchctl(&["reinit", "demo", &far[0].name, "--wait", "--force"]).await.unwrap();
    assert_eq!(copied.code, Some(0), "{copied:?}");
    cluster.wait_log(&far[0], &recloning_from(&far[1]), TIMEOUT).await.unwrap();
    let window = json!({"preferred_site": other, "maintenance": {"schedule": "0 * * * *"}});
    cluster.patch_config_on(&far[1], &window).await.unwrap();
    let moved = until(TIMEOUT, "a leader in the preferred site", async || {
        Ok((sites::leading_site(&cluster).await? == other).then_some(()))
    });
    cluster.explain(moved.await).unwrap();

    let added =
        cluster.matriarchctl(&["member", "add", "n9", "10.9.9.9", "--site", "witness"]).await.unwrap();
    assert!(added.err.contains("is in the site witness, which has data"), "{added:?}");
}
