//! A standby cluster: created from the main cluster, with its own failover, promoted, and demoted
//! again.

use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

use crate::custom_methods::{backup_of, script};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The standby leader of a standby cluster, according to its health checks.
async fn standby_leader<'a>(site: &'a Cluster, except: &str) -> &'a ClusterNode {
    let found = until(TIMEOUT, "a standby leader", async || {
        for node in site.nodes.iter().filter(|node| node.name != except) {
            let codes = [node.code("/standby-leader").await, node.code("/leader").await];
            if codes == [200, 200] && node.code("/primary").await == 503 {
                return Ok(Some(node));
            }
        }
        Ok(None)
    });
    site.explain(found.await).unwrap()
}

/// Waits until a query returns `wanted` on this node.
async fn says(site: &Cluster, node: &ClusterNode, sql: &str, wanted: &str) {
    site.wait_answer(node, sql, wanted, TIMEOUT).await.unwrap();
}

/// A standby cluster is created from a main cluster with several servers (P203, P272). Only its
/// leader uses the delay (P271). It has its own slots and failover (P262). Then patronictl demotes
/// the main cluster (P270, P187), and matriarchctl promotes the other (P269).
#[tokio::test]
#[allow(clippy::too_many_lines, reason = "each step needs the two sites as the one before has left them")]
async fn a_site_is_made_from_another_one_and_they_change_places() {
    let archives = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "true"}}});
    let main = Cluster::healthy(Spec::like_patroni(2).dcs(&archives).own("it becomes a standby cluster"))
        .await
        .unwrap();
    let (primary, _) = main.roles().await.unwrap();
    primary.sql("create table kept (id int primary key); insert into kept values (1)").await.unwrap();
    main.patch_config(&json!({"slots": {"site": {"type": "physical"}}})).await.unwrap();
    for node in &main.nodes {
        says(&main, node, "select slot_name from pg_replication_slots where slot_name = 'site'", "site")
            .await;
    }
    let hosts: Vec<String> = main.nodes.iter().map(|node| node.postgres.ip().to_string()).collect();
    let dcs = json!({
        "standby_cluster": {
            "host": hosts.join(","), "port": primary.postgres.port(), "primary_slot_name": "site",
            "restore_command": "/bin/false", "recovery_min_apply_delay": "100ms",
            "create_replica_methods": ["fails", "copies"],
        },
        "slots": {"here": {"type": "physical", "cluster_type": "standby"}, "there": {"type": "physical", "cluster_type": "primary"},
            "feed": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}},
    });
    let spec = Spec { scope: "site".into(), ..Spec::like_patroni(2) };
    let site =
        Cluster::in_slot(spec.dcs(&dcs).own("it tests the bootstrap of a standby cluster")).await.unwrap();
    let leader = a_site_is_made_by_the_methods_of_its_settings(&site, &main, &hosts.join(",")).await;
    let follower = site.others(leader)[0];
    assert_eq!(leader.cell("select id from kept").await.unwrap(), "1");
    let info = leader.cell("show primary_conninfo").await.unwrap();
    assert!(info.contains(&hosts.join(",")) && info.contains("target_session_attrs=read-write"), "{info}");
    says(
        &main,
        primary,
        "select slot_name from pg_replication_slots where active and slot_name = 'site'",
        "site",
    )
    .await;
    // Both sites have members named n1 and n2. The first one must be able to tell them apart.
    let senders = "select application_name from pg_stat_replication where application_name !~ '^n'";
    says(&main, primary, senders, &format!("site/{}", leader.name)).await;
    site.patch_config_on(leader, &json!({"standby_cluster": {"application_name": "second"}})).await.unwrap();
    says(&main, primary, senders, "second").await;
    for (node, delay) in [(leader, "100ms"), (follower, "0")] {
        says(&site, node, "show restore_command", "/bin/false").await;
        says(&site, node, "show recovery_min_apply_delay", delay).await;
        says(
            &site,
            node,
            "select slot_name from pg_replication_slots where slot_name in ('here', 'there')",
            "here",
        )
        .await;
    }
    let listed = site.matriarchctl(&["list", "-f", "json"]).await.unwrap();
    assert!(listed.out.contains("Standby Leader"), "{listed:?}");
    primary.sql("insert into kept values (2)").await.unwrap();
    says(&site, follower, "select count(*) from kept", "2").await;

    // If streaming is not possible, the standby leader uses the archive.
    let port = async |port: u16| {
        let patch = json!({"standby_cluster": {"port": port}});
        site.patch_config_on(leader, &patch).await.unwrap();
    };
    port(1).await;
    let alone = until(TIMEOUT, "a leader that lives from the archive", async || {
        Ok((leader.get("/patroni").await?.json()["replication_state"] == "in archive recovery").then_some(()))
    });
    site.explain(alone.await).unwrap();
    port(primary.postgres.port()).await;

    // The standby leader dies. The other node takes over, streams from the main cluster, and stays
    // read-only.
    leader.kill();
    let next = standby_leader(&site, &leader.name).await;
    says(
        &main,
        primary,
        "select slot_name from pg_replication_slots where active and slot_name = 'site'",
        "site",
    )
    .await;
    primary.sql("insert into kept values (3)").await.unwrap();
    says(&site, next, "select count(*) from kept", "3").await;
    assert_eq!(next.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    leader.start().unwrap();
    site.wait_streaming(leader, next, TIMEOUT).await.unwrap();

    // The clusters change roles. The old primary stops and sends all WAL before the new one starts.
    let (host, port) = (next.postgres.ip().to_string(), next.postgres.port().to_string());
    let demote = ["demote-cluster", "demo", "--host", &host, "--port", &port, "--force"];
    let said = main.patronictl(&demote).await.unwrap();
    assert!(said.code == Some(0) && said.out.contains("cluster is successfully demoted"), "{said:?}");
    let demoted = standby_leader(&main, "").await;
    assert_eq!(demoted.name, primary.name, "the leader stays who it was");
    main.wait_log(demoted, "archived the last checkpoint", TIMEOUT).await.unwrap();
    let said = site.matriarchctl(&["promote-cluster", "site", "--force"]).await.unwrap();
    assert!(said.code == Some(0) && said.out.contains("cluster is successfully promoted"), "{said:?}");
    let now = site.wait_leader(&[], TIMEOUT).await.unwrap();
    assert_eq!(now.name, next.name);
    now.sql("insert into kept values (4)").await.unwrap();
    for node in &main.nodes {
        says(&main, node, "select count(*) from kept", "4").await;
    }
    says(
        &site,
        now,
        "select slot_name from pg_replication_slots where slot_name in ('here', 'there')",
        "there",
    )
    .await;
    // The consumer of a logical slot has read from the other cluster. A new slot would skip changes.
    site.wait_log(now, "or this was a standby cluster", TIMEOUT).await.unwrap();
    assert_eq!(
        now.cell("select count(*) from pg_replication_slots where slot_name = 'feed'").await.unwrap(),
        "0"
    );
    let history = now.get("/history").await.unwrap().json();
    assert!(history.as_array().is_some_and(|rows| !rows.is_empty()), "{history}");
    let role: Value = demoted.get("/patroni").await.unwrap().json();
    assert_eq!(role["role"], "standby_leader", "{role}");
}

/// Starts the members of a standby cluster. They are made by the methods that `standby_cluster` names, in this order.
/// The first member gets the addresses of the other cluster (P203). Returns that member.
async fn a_site_is_made_by_the_methods_of_its_settings<'a>(
    site: &'a Cluster,
    main: &Cluster,
    hosts: &str,
) -> &'a ClusterNode {
    let (primary, _) = main.roles().await.unwrap();
    let said = |node: &ClusterNode| node.dir.join("said.txt");
    for node in &site.nodes {
        let data = node.dir.join("data");
        let half = format!("mkdir {0}\necho 15 > {0}/PG_VERSION\nexit 1", data.display());
        let copy = backup_of(main, primary, &data);
        let copies = format!("echo \"$@\" > {}\n{copy} -X stream", said(node).display());
        node.edit(&json!({"postgresql": {
            "fails": {"command": script(node, "fails.sh", &half)},
            "copies": {"command": script(node, "copies.sh", &copies)},
        }}))
        .unwrap();
        node.start().unwrap();
    }
    let leader = standby_leader(site, "").await;
    let follower = site.others(leader)[0];
    site.wait_streaming(follower, leader, TIMEOUT).await.unwrap();
    for (node, from) in [(leader, hosts), (follower, &leader.postgres.ip().to_string())] {
        site.wait_log(node, "replica has been created using copies", TIMEOUT).await.unwrap();
        let given = std::fs::read_to_string(said(node)).unwrap();
        let address = format!("host={from} port={}", primary.postgres.port());
        assert!(given.contains("--role=replica") && given.contains(&address), "{given}");
    }
    leader
}
