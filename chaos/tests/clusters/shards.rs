//! Two shards and a router, and the commands for several clusters.

use matriarch_chaos::demo::shards;
use serde_json::{Value, json};

/// The example of the page runs. Then its three clusters are listed, and get one HAProxy file.
#[tokio::test]
async fn a_failover_of_one_shard_does_not_touch_the_other() {
    let clusters = shards::run().await.unwrap();
    let [one, two, _] = &clusters;
    let urls = clusters.each_ref().map(|cluster| format!("http://{}", cluster.nodes[0].rest));

    let printed = one.matriarchctl(&["haproxy", &urls[0], &urls[1], &urls[2]]).await.unwrap();
    let file = one.dir().join("all.cfg");
    std::fs::write(&file, &printed.out).unwrap();
    let checked =
        std::process::Command::new(&one.tools.haproxy).args(["-c", "-f"]).arg(&file).output().unwrap();
    assert!(checked.status.success(), "{checked:?} {printed:?}");
    for server in clusters.iter().flat_map(matriarch_chaos::Cluster::servers) {
        assert!(printed.out.contains(&server.to_string()), "{server}: {printed:?}");
    }

    two.patch_config(&json!({"pause": true})).await.unwrap();
    let addresses = format!("{},http://127.0.0.1:1", urls.join(","));
    let listed = one.matriarchctl(&["list", "--all", "--addresses", &addresses, "-f", "json"]).await.unwrap();
    let rows: Vec<Value> = serde_json::from_str(&listed.out).unwrap();
    let place =
        |name: &str| rows.iter().position(|row| row["Cluster"].as_str().unwrap().contains(name)).unwrap();
    assert_eq!((rows.len(), place("127.0.0.1:1")), (4, 0), "{listed:?}");
    assert!(place("shard2") < place("shard1"), "{listed:?}");
}
