//! Settings of Postgres that depend on the role of the server.

use std::time::Duration;

use matriarch_chaos::{ClusterNode, until};
use serde_json::json;

use crate::TWO;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Parameters and access rules for a role change with the role, without a restart (P140).
#[tokio::test]
async fn role_settings_change_with_the_role() {
    let cluster = TWO.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let connections = leader.cell("show max_connections").await.unwrap();
    let in_role = async |node: &ClusterNode, statements: &str, rules: &str| {
        let applied = until(TIMEOUT, "the settings of its role", async || {
            let shown = node.cell("show log_min_duration_statement").await?;
            let found =
                node.cell("select count(*) from pg_hba_file_rules where database = '{nobody}'").await?;
            Ok((shown == statements && found == rules).then_some(()))
        });
        cluster.explain(applied.await).unwrap();
    };
    let hba = "select string_agg(concat_ws(' ', type, array_to_string(database, ','), array_to_string(user_name, ','), \
               address, netmask, auth_method), E'\\n' order by line_number) from pg_hba_file_rules";
    let all = leader.cell(hba).await.unwrap();
    let lines: Vec<&str> = all.lines().chain(["host nobody nobody 127.0.0.1/32 reject"]).collect();
    let settings = json!({
        "parameters_primary": {"log_min_duration_statement": "11s", "max_connections": "10"},
        "parameters_replica": {"log_min_duration_statement": "22s"},
        "pg_hba_replica": lines,
    });
    cluster.patch_config(&json!({"postgresql": settings})).await.unwrap();
    in_role(leader, "11s", "0").await;
    for replica in &replicas {
        in_role(replica, "22s", "1").await;
    }
    assert_eq!(leader.cell("show max_connections").await.unwrap(), connections, "members must agree on it");
    let started = replicas[0].cell("select pg_postmaster_start_time()").await.unwrap();
    let body = json!({"leader": leader.name, "candidate": replicas[0].name});
    cluster.switch_over(leader, &body).await.unwrap();
    in_role(replicas[0], "11s", "0").await;
    in_role(leader, "22s", "1").await;
    assert_eq!(replicas[0].cell("select pg_postmaster_start_time()").await.unwrap(), started);
    let gone = json!({"parameters_primary": null, "parameters_replica": null, "pg_hba_replica": null});
    cluster.patch_config(&json!({"postgresql": gone})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    for node in &cluster.nodes {
        in_role(node, "1s", "0").await;
    }
}
