//! Dynamic and local configuration: which value wins, when it applies, and which changes need a
//! restart.

use std::net::TcpListener;
use std::time::Duration;

use matriarch_chaos::{Cluster, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::THREE;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn settings_reach_running_servers() {
    let cluster = THREE.lend().await.unwrap();
    a_file_that_has_changed_between_two_daemons_is_applied(&cluster).await;
    a_reload_of_a_file_with_a_mistake_is_refused(&cluster).await;
    the_leader_restores_the_shared_configuration(&cluster).await;
    a_patch_reaches_every_node_and_local_values_win(&cluster).await;
    a_put_replaces_everything(&cluster).await;
    a_reload_reads_the_file_again(&cluster).await;
}

#[tokio::test]
async fn some_settings_wait_for_a_restart() {
    let cluster = THREE.lend().await.unwrap();
    a_restart_keeps_to_its_conditions(&cluster).await;
    a_wrong_setting_stops_no_server(&cluster).await;
    an_alter_system_is_found_out_after_a_reload(&cluster).await;
    a_reload_by_sql_is_found_before_a_rolling_restart(&cluster).await;
    another_port_waits_for_a_restart(&cluster).await;
}

/// PATCH merges, and null deletes (P079). The change reaches every node (P038). A local value wins
/// over a dynamic one (P119). patroni.dynamic.json contains the last known configuration (P124).
async fn a_patch_reaches_every_node_and_local_values_win(cluster: &Cluster) {
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"parameters": {"work_mem": "7MB"}}})).unwrap();
        node.signal(Signal::HUP);
    }
    for node in &cluster.nodes {
        cluster.wait_answer(node, "show work_mem", "7MB", TIMEOUT).await.unwrap();
    }
    let parameters = json!({"maintenance_work_mem": "33MB", "work_mem": "9MB"});
    cluster.patch_config(&json!({"postgresql": {"parameters": parameters}})).await.unwrap();
    for node in &cluster.nodes {
        let applied = until(TIMEOUT, "the new value", async || {
            Ok((node.cell("show maintenance_work_mem").await? == "33MB").then_some(()))
        });
        cluster.explain(applied.await).unwrap();
        assert_eq!(node.cell("show work_mem").await.unwrap(), "7MB");
        let cached = until(TIMEOUT, "the cached configuration", async || {
            let text = std::fs::read_to_string(node.data().join("patroni.dynamic.json"))?;
            let value: Value = serde_json::from_str(&text)?;
            Ok((value["postgresql"]["parameters"]["maintenance_work_mem"] == "33MB").then_some(()))
        });
        cluster.explain(cached.await).unwrap();
    }
    let gone = json!({"maintenance_work_mem": null, "work_mem": null});
    cluster.patch_config(&json!({"postgresql": {"parameters": gone}})).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let without = until(TIMEOUT, "the configuration without it", async || {
        let config = leader.get("/config").await?.json();
        Ok(config["postgresql"]["parameters"].get("maintenance_work_mem").is_none().then_some(()))
    });
    cluster.explain(without.await).unwrap();
    let applied = until(TIMEOUT, "the default again", async || {
        Ok((leader.cell("show maintenance_work_mem").await? == "64MB").then_some(()))
    });
    cluster.explain(applied.await).unwrap();
}

/// A restart does nothing if its conditions do not hold. Invalid conditions are refused (P096).
async fn a_restart_keeps_to_its_conditions(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    let before = leader.cell("select pg_postmaster_start_time()").await.unwrap();
    let cases = [
        (json!({"role": "replica"}), 503, "restart conditions are not satisfied"),
        (json!({"restart_pending": true}), 503, "restart conditions are not satisfied"),
        (
            json!({"role": "king"}),
            400,
            "PostgreSQL role should be either primary, standby_leader, or replica",
        ),
        (json!({"timeout": "-1"}), 400, "Timeout should be a positive number of seconds"),
    ];
    for (body, status, text) in cases {
        let answer = leader.send("POST", "/restart", &body).await.unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (status, text), "{body}");
    }
    assert_eq!(leader.cell("select pg_postmaster_start_time()").await.unwrap(), before);
}

/// The cluster refuses a value that Postgres cannot parse. A server with an invalid configuration
/// is not stopped, because it could not start again.
async fn a_wrong_setting_stops_no_server(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let wrong = json!({"postgresql": {"parameters": {"shared_buffers": "12XB"}}});
    let answer = leader.send("PATCH", "/config", &wrong).await.unwrap();
    assert_eq!(answer.status, 400, "{}", answer.body);
    assert!(answer.body.contains("shared_buffers is \"12XB\""), "{}", answer.body);

    let node = replicas[0];
    let base = node.data().join("postgresql.base.conf");
    let text = std::fs::read_to_string(&base).unwrap();
    let started = node.cell("select pg_postmaster_start_time()").await.unwrap();
    std::fs::write(&base, format!("{text}\nwrk_mem = 4MB\n")).unwrap();
    let answer = node.send("POST", "/restart", &json!({})).await.unwrap();
    std::fs::write(&base, text).unwrap();
    assert_eq!(answer.status, 503, "{}", answer.body);
    assert!(answer.body.contains("wrk_mem"), "{}", answer.body);
    assert_eq!(node.cell("select pg_postmaster_start_time()").await.unwrap(), started);
    let answer = node.send("POST", "/restart", &json!({})).await.unwrap();
    assert_eq!((answer.status, answer.body.as_str()), (200, "restarted successfully"));
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// `POST /reload` (P099) and SIGHUP (P157) read the file again. Tags are published, parameters
/// applied, and pg_hba.conf is rewritten (P138).
async fn a_reload_reads_the_file_again(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    node.edit(&json!({"tags": {"rack": "b7"}, "postgresql": {"parameters": {"work_mem": "8MB"}}})).unwrap();
    let answer = node.send("POST", "/reload", &json!({})).await.unwrap();
    assert_eq!(answer.status, 202, "{}", answer.body);
    let applied = until(TIMEOUT, "the new file", async || {
        let tags = node.get("/patroni").await?.json()["tags"]["rack"] == "b7";
        Ok((tags && node.cell("show work_mem").await? == "8MB").then_some(()))
    });
    cluster.explain(applied.await).unwrap();

    let rules = [
        "local all all trust",
        "host replication replicator 127.0.0.0/8 scram-sha-256",
        "host all all 127.0.0.0/8 scram-sha-256",
        "local nobody nobody reject",
    ];
    node.edit(&json!({"tags": null, "postgresql": {"parameters": {"work_mem": "7MB"}, "pg_hba": rules}}))
        .unwrap();
    node.signal(Signal::HUP);
    let applied = until(TIMEOUT, "the file after SIGHUP", async || {
        let text = std::fs::read_to_string(node.data().join("pg_hba.conf"))?;
        let rules = text.contains("local nobody nobody reject");
        Ok((rules && node.cell("show work_mem").await? == "7MB").then_some(()))
    });
    cluster.explain(applied.await).unwrap();
}

/// A new daemon beside a running Postgres applies its file, on the leader and on a replica.
async fn a_file_that_has_changed_between_two_daemons_is_applied(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    for node in [replicas[0], leader] {
        let (postmaster, usual) = (node.postmaster(), std::fs::read(node.file()).unwrap());
        node.edit(&json!({"postgresql": {"parameters": {"temp_buffers": "9MB"}}})).unwrap();
        let ended = cluster.matriarchctl(&["handover", "demo", &node.name, "--force"]).await.unwrap();
        assert_eq!(ended.code, Some(0), "{ended:?}");
        node.wait_end(TIMEOUT).await.unwrap();
        node.start().unwrap();
        cluster.wait_answer(node, "show temp_buffers", "9MB", TIMEOUT).await.unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();

        std::fs::write(node.file(), usual).unwrap();
        node.hand_over(TIMEOUT).await.unwrap();
        node.start().unwrap();
        cluster.wait_answer(node, "show temp_buffers", "8MB", TIMEOUT).await.unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        assert_eq!(node.postmaster(), postmaster);
    }
}

/// A new port in the file applies only after a restart. Until then, the old address is used and
/// published.
async fn another_port_waits_for_a_restart(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (node, at) = (replicas[0], replicas[0].postgres);
    let place = |port: u16| format!("{}:{port}", at.ip());
    let move_to = async |port: u16| {
        let places = json!({"listen": place(port), "connect_address": place(port)});
        node.edit(&json!({"postgresql": places})).unwrap();
        assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    };
    let published = async |port: u16| {
        let told = until(TIMEOUT, "the address that others are told", async || {
            let record = cluster.store.get(&cluster.key(&format!("members/{}", node.name))).await?;
            let there = format!("postgres://{}/", place(port));
            Ok(record.filter(|record| record.value.contains(&there)).map(drop))
        });
        cluster.explain(told.await).unwrap();
    };
    // This reserves the port on the additional address below.
    let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
    let other = reserved.local_addr().unwrap().port();
    let new = other.to_string();
    move_to(other).await;
    let pending = until(TIMEOUT, "the pending restart", async || {
        let status = node.get("/patroni").await?.json();
        Ok((status["pending_restart_reason"]["port"]["new_value"].as_str() == Some(new.as_str()))
            .then_some(()))
    });
    cluster.explain(pending.await).unwrap();
    let serves =
        until(TIMEOUT, "the replica", async || Ok((node.code("/replica").await == 200).then_some(())));
    cluster.explain(serves.await).unwrap();
    published(at.port()).await;

    assert_eq!(node.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    published(other).await;
    let there =
        until(TIMEOUT, "the replica there", async || Ok((node.code("/replica").await == 200).then_some(())));
    cluster.explain(there.await).unwrap();

    // An additional address needs a restart too.
    let more = format!("{},127.0.0.1:{other}", at.ip());
    node.edit(&json!({"postgresql": {"listen": more}})).unwrap();
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    // The node can report this only if it still reaches its server.
    let pending = until(TIMEOUT, "the pending restart for one more address", async || {
        let status = node.get("/patroni").await?.json();
        Ok(status["pending_restart_reason"].get("listen_addresses").map(|_| ()))
    });
    cluster.explain(pending.await).unwrap();

    move_to(at.port()).await;
    assert_eq!(node.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    cluster.explain(cluster.wait_streaming(node, leader, TIMEOUT).await).unwrap();
}

/// A reload of an invalid file is refused with the reason, and nothing changes.
async fn a_reload_of_a_file_with_a_mistake_is_refused(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    let good = std::fs::read_to_string(node.file()).unwrap();
    std::fs::write(node.file(), format!("{good}\nttl: [\n")).unwrap();
    let answer = node.send("POST", "/reload", &json!({})).await.unwrap();
    std::fs::write(node.file(), good).unwrap();
    assert_eq!(answer.status, 500, "{}", answer.body);
    assert!(answer.body.contains("was not reloaded"), "{}", answer.body);
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
}

/// A parameter that an operator changed with `ALTER SYSTEM` is found after a reload. The pending
/// restart is published with both values, and removed if the change is undone (P151).
async fn an_alter_system_is_found_out_after_a_reload(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    let before = node.cell("show max_files_per_process").await.unwrap();
    node.sql("alter system set max_files_per_process = 777").await.unwrap();
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    let reason = async || {
        let status = node.get("/patroni").await?.json();
        anyhow::Ok(status["pending_restart_reason"].get("max_files_per_process").cloned())
    };
    let values = cluster.explain(until(TIMEOUT, "the pending restart", reason).await).unwrap();
    assert_eq!((&values["old_value"], &values["new_value"]), (&json!(before), &json!("777")));
    node.sql(&format!("alter system set max_files_per_process = {before}")).await.unwrap();
    node.signal(Signal::HUP);
    let done = until(TIMEOUT, "the end of the pending restart", async || {
        Ok(reason().await?.is_none().then_some(()))
    });
    cluster.explain(done.await).unwrap();
    node.sql("alter system reset max_files_per_process").await.unwrap();
}

/// An operator reloads Postgres without the daemon. `restart --pending` must not skip that member.
async fn a_reload_by_sql_is_found_before_a_rolling_restart(cluster: &Cluster) {
    let node = cluster.roles().await.unwrap().1[0];
    // The checks after the daemon's own reload become rarer.
    node.sql("select pg_sleep(5)").await.unwrap();
    node.sql("alter system set max_files_per_process = 777").await.unwrap();
    node.sql("select pg_reload_conf()").await.unwrap();
    cluster
        .wait_answer(node, "select count(*) from pg_settings where pending_restart", "1", TIMEOUT)
        .await
        .unwrap();
    crate::backups::done(cluster, &["restart", &cluster.spec.scope, "--pending", "--force"]).await;
    assert_eq!(node.cell("show max_files_per_process").await.unwrap(), "777");
    // The next restart brings the usual value back.
    node.sql("alter system reset max_files_per_process").await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// The leader restores the `config` key if an operator deletes it (P023) or writes an invalid value
/// (P024).
async fn the_leader_restores_the_shared_configuration(cluster: &Cluster) {
    let key = cluster.key("config");
    let before: Value = serde_json::from_str(&cluster.store.get(&key).await.unwrap().unwrap().value).unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let restored = async || {
        let back = until(TIMEOUT, "the configuration again", async || {
            let value = cluster.store.get(&key).await?.map(|found| found.value).unwrap_or_default();
            let is_stored = serde_json::from_str::<Value>(&value).ok().as_ref() == Some(&before);
            Ok((is_stored && leader.get("/config").await?.json() == before).then_some(()))
        });
        cluster.explain(back.await)
    };
    cluster.store.delete(&key).await.unwrap();
    restored().await.unwrap();
    cluster.store.put(&key, "[]").await.unwrap();
    restored().await.unwrap();
}

/// PUT replaces the whole configuration (P081). A body that is not an object is refused and changes
/// nothing (P112).
async fn a_put_replaces_everything(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    let before = leader.get("/config").await.unwrap().json();
    let mut other = before.clone();
    other["maximum_lag_on_failover"] = json!(2_000_000);
    assert_eq!(leader.send("PUT", "/config", &other).await.unwrap().status, 200);
    let told = until(TIMEOUT, "the new configuration", async || {
        Ok((leader.get("/config").await?.json() == other).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    assert_eq!(leader.send("PATCH", "/config", &json!([1])).await.unwrap().status, 400);
    assert_eq!(leader.get("/config").await.unwrap().json(), other);
    assert_eq!(leader.send("PUT", "/config", &before).await.unwrap().status, 200);
}
