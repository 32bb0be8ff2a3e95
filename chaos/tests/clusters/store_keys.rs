//! The cluster's keys in the store: names, values, types, leases and repairs.
//! Most tests share one cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_chaos::{Cluster, HaProgram, Spec, StandingCluster, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::failover::{admit, bar};
use crate::single_node::post_bootstrap_does_not_wait_for_a_standby_in_strict_mode;
use crate::store_migration::{
    records_are_backed_up_and_restored, records_are_not_restored_beside_running_daemons,
};
use crate::switchover::a_switchover_takes_place_early_in_a_wal_segment;
use crate::ttl_change::change_ttl;

const TIMEOUT: Duration = Duration::from_secs(60);

static CLUSTER: StandingCluster = StandingCluster::new(|| {
    let patch = json!({"tags": {"datacenter": "dc1"}, "postgresql": {"proxy_address": "127.0.0.1:6432"}});
    Spec::like_patroni(3).dcs(&json!({"max_timelines_history": 2})).local(&patch)
});

async fn text(cluster: &Cluster, name: &str) -> anyhow::Result<String> {
    let key = cluster.store.get(&cluster.key(name)).await?;
    Ok(key.map(|key| key.value).unwrap_or_default())
}

async fn value(cluster: &Cluster, name: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&text(cluster, name).await?)?)
}

/// Waits until the JSON value of a key meets a condition, and returns it.
async fn wait_value(
    cluster: &Cluster,
    name: &str,
    what: &str,
    is: impl Fn(&Value) -> bool,
) -> anyhow::Result<Value> {
    let found = until(TIMEOUT, what, async || Ok(Some(value(cluster, name).await?).filter(&is)));
    cluster.explain(found.await)
}

fn kinds(value: &Value) -> BTreeMap<&str, &str> {
    let kind = |value: &Value| match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_u64() => "int",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    value.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), kind(value))).collect()
}

async fn switch_to(cluster: &Cluster, candidate: &str) -> anyhow::Result<()> {
    let (leader, _) = cluster.roles().await?;
    let body = json!({"leader": leader.name, "candidate": candidate});
    cluster.switch_over(leader, &body).await?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

/// A member key has exactly the fields and types of Patroni (P010), with `proxy_url` (P012), tags
/// (P128) and the WAL positions of a standby (P017). The JSON is compact, as Patroni writes it.
#[tokio::test]
async fn member_records_have_exactly_the_fields_of_patroni() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let mut common = BTreeMap::from([
        ("conn_url", "string"),
        ("api_url", "string"),
        ("proxy_url", "string"),
        ("state", "string"),
        ("role", "string"),
        ("version", "string"),
        ("tags", "object"),
        ("xlog_location", "int"),
        ("timeline", "int"),
    ]);
    if leader.program == HaProgram::Matriarch {
        common.extend([
            ("matriarch", "string"),
            ("matriarch_memory", "object"),
            ("matriarch_operations", "array"),
            ("matriarch_settings", "object"),
            ("matriarch_usable_data", "bool"),
        ]);
    }
    for node in &cluster.nodes {
        let is_leader = node.name == leader.name;
        let name = format!("members/{}", node.name);
        let settled = |it: &Value| {
            let streams = is_leader || it["replication_state"] == "streaming";
            it["state"] == "running" && streams && it.get("checkpoint_after_promote").is_none()
        };
        let found = wait_value(&cluster, &name, "a settled member record", settled).await.unwrap();
        let mut wanted = common.clone();
        if !is_leader {
            wanted.extend([("receive_lsn", "int"), ("replay_lsn", "int"), ("replication_state", "string")]);
        }
        assert_eq!(kinds(&found), wanted, "{found}");
        assert_eq!(found["conn_url"], format!("postgres://{}/postgres", node.postgres));
        assert_eq!(found["api_url"], format!("http://{}/patroni", node.rest));
        assert_eq!(found["proxy_url"], "postgres://127.0.0.1:6432/postgres");
        assert_eq!(found["tags"], json!({"datacenter": "dc1"}));
        assert_eq!(found["role"], if is_leader { "primary" } else { "replica" });
        let raw = text(&cluster, &format!("members/{}", node.name)).await.unwrap();
        assert!(!raw.contains(": ") && !raw.contains(", ") && !raw.ends_with('\n'), "{raw}");
    }
}

/// The leader key (P003) and the member keys (P009) have a lease of `ttl`. All other keys have
/// none.
#[tokio::test]
async fn only_leader_and_members_hang_on_a_lease_of_ttl() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let ttl = value(&cluster, "config").await.unwrap()["ttl"].as_u64().unwrap();
    let prefix = cluster.key("");
    let mut leased = Vec::new();
    for key in cluster.store.keys(&prefix).await.unwrap() {
        let name = key.key.strip_prefix(&prefix).unwrap().to_owned();
        if name == "leader" || name.starts_with("members/") {
            let granted = cluster.store.granted(key.lease).await.unwrap();
            assert_eq!(granted, Some(Duration::from_secs(ttl)), "{name}");
            leased.push(name);
        } else {
            assert_eq!(key.lease, 0, "{name}");
        }
    }
    assert_eq!(leased, ["leader", "members/n1", "members/n2", "members/n3"]);
    assert_eq!(text(&cluster, "leader").await.unwrap(), leader.name);
}

/// A later version may have more states, roles and tags. The record stays in the store.
pub async fn a_record_with_unknown_words_is_shown_and_stops_nothing(cluster: &Cluster) {
    let host = cluster.net().address(19);
    let record = json!({
        "conn_url": format!("postgres://{host}:5432/postgres"), "api_url": format!("http://{host}:8008/patroni"),
        "matriarch": "9.0.0", "state": "hibernating", "role": "observer",
        "tags": {"nosync": "sometimes", "zone": ["a", 1]},
    });
    cluster.store.put(&cluster.key("members/n9"), &record.to_string()).await.unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    let listed = cluster.matriarchctl(&["list", "-f", "json"]).await.unwrap();
    let rows: Vec<Value> = serde_json::from_str(&listed.out).unwrap();
    let row = rows.iter().find(|row| row["Member"] == "n9").unwrap();
    assert_eq!((&row["State"], &row["Tags"]), (&record["state"], &record["tags"]), "{listed:?}");
    assert_eq!(row["Role"], "Observer", "{listed:?}");
    let said = cluster.matriarchctl(&["switchover", "--force"]).await.unwrap();
    assert_eq!(said.code, Some(0), "{said:?}\n{}", cluster.report());
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    assert!(standbys.iter().any(|standby| standby.name == next.name));
    next.sql("create table confirmed ()").await.unwrap();
    assert_eq!(value(cluster, "members/n9").await.unwrap(), record);
}

/// A scheduled restart is in the member key, with the start time of the postmaster, until it is
/// deleted (P015).
#[tokio::test]
async fn a_scheduled_restart_is_published() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (_, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    let body =
        json!({"schedule": "2099-11-20T09:04:00+00:00", "postgres_version": "99.1", "timeout": "1min"});
    let answer = replica.send("POST", "/restart", &body).await.unwrap();
    assert_eq!(answer.status, 202, "{}", answer.body);
    let name = format!("members/{}", replica.name);
    let found =
        wait_value(&cluster, &name, "the scheduled restart", |it| it.get("scheduled_restart").is_some());
    let scheduled = found.await.unwrap()["scheduled_restart"].clone();
    let started = replica.get("/patroni").await.unwrap().json()["postmaster_start_time"].clone();
    let wanted = json!({
        "postgres_version": "99.1",
        "timeout": 60,
        "schedule": "2099-11-20T09:04:00+00:00",
        "postmaster_start_time": started,
    });
    assert_eq!(scheduled, wanted);
    assert_eq!(replica.send("DELETE", "/restart", &json!({})).await.unwrap().status, 200);
    wait_value(&cluster, &name, "no scheduled restart", |it| it.get("scheduled_restart").is_none())
        .await
        .unwrap();
}

/// If a running server stops answering, its state is `unknown` in the member key and in REST
/// (P074).
#[tokio::test]
async fn a_server_that_ceases_to_answer_is_unknown() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (_, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    let (name, postmaster) = (format!("members/{}", replica.name), replica.postmaster().unwrap());
    matriarch_chaos::cluster::process::signal(postmaster, Signal::STOP);
    wait_value(&cluster, &name, "a silent server", |it| it["state"] == "unknown").await.unwrap();
    assert_eq!(replica.get("/patroni").await.unwrap().json()["state"], "unknown");
    let metrics = replica.get("/metrics").await.unwrap().body;
    let state = metrics.lines().find(|line| line.starts_with("patroni_postgres_state")).unwrap();
    assert!(state.ends_with(" -1"), "{state}");
    matriarch_chaos::cluster::process::signal(postmaster, Signal::CONT);
    wait_value(&cluster, &name, "the running server", |it| it["state"] == "running").await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// A scheduled restart is dropped if Postgres restarts for another reason (P277).
#[tokio::test]
async fn another_restart_drops_the_scheduled_one() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (_, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    let body = json!({"schedule": "2099-11-20T09:04:00+00:00"});
    assert_eq!(replica.send("POST", "/restart", &body).await.unwrap().status, 202);
    let name = format!("members/{}", replica.name);
    wait_value(&cluster, &name, "the scheduled restart", |it| it.get("scheduled_restart").is_some())
        .await
        .unwrap();
    assert_eq!(replica.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    wait_value(&cluster, &name, "no scheduled restart", |it| it.get("scheduled_restart").is_none())
        .await
        .unwrap();
    assert_eq!(replica.send("DELETE", "/restart", &json!({})).await.unwrap().status, 404);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// A scheduled switchover whose time has passed is deleted and not executed (P225).
#[tokio::test]
async fn a_switchover_of_an_hour_ago_is_taken_back() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let asked = json!({"leader": leader.name, "member": replicas[0].name, "scheduled_at": "2020-11-20T09:04:00+00:00"});
    cluster.store.put(&cluster.key("failover"), &asked.to_string()).await.unwrap();
    let cleared = until(TIMEOUT, "the end of the request", async || {
        let key = cluster.store.get(&cluster.key("failover")).await?;
        Ok(key.is_none_or(|key| !key.value.contains("scheduled_at")).then_some(()))
    });
    cluster.explain(cleared.await).unwrap();
    cluster.wait_log(leader, "its time has passed", TIMEOUT).await.unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
}

/// The leader repairs damaged keys: `initialize` (P021), a deleted `config` (P023) and an invalid
/// one (P024), which changes no setting. It also replaces its own outdated member key (F74).
#[tokio::test]
async fn the_leader_repairs_damaged_records() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let id = text(&cluster, "initialize").await.unwrap();
    assert!(id.len() >= 10 && id.bytes().all(|byte| byte.is_ascii_digit()), "{id:?}");
    cluster.store.put(&cluster.key("initialize"), "x").await.unwrap();
    let repaired = until(TIMEOUT, "the identifier in initialize", async || {
        Ok((text(&cluster, "initialize").await? == id).then_some(()))
    });
    cluster.explain(repaired.await).unwrap();

    let config = value(&cluster, "config").await.unwrap();
    cluster.store.delete(&cluster.key("config")).await.unwrap();
    wait_value(&cluster, "config", "the restored config", |it| *it == config).await.unwrap();
    for broken in ["[]", "{", "\"text\"", ""] {
        cluster.store.put(&cluster.key("config"), broken).await.unwrap();
        wait_value(&cluster, "config", "the replaced config", |it| *it == config).await.unwrap();
        assert_eq!(leader.cell("show max_connections").await.unwrap(), "50");
    }

    let member = format!("members/{}", leader.name);
    let mut old = value(&cluster, &member).await.unwrap();
    old["role"] = json!("replica");
    cluster.store.put(&cluster.key(&member), &old.to_string()).await.unwrap();
    wait_value(&cluster, &member, "the leader's record", |it| it["role"] == "primary").await.unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
}

/// `status` contains the current WAL position and the position of each member's slot (P025). A
/// replica uses it at once to calculate its lag (P037).
#[tokio::test]
async fn the_status_follows_the_log_and_replicas_follow_the_status() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    leader.sql("create table if not exists filler (t text)").await.unwrap();
    leader.sql("insert into filler select repeat('x', 100) from generate_series(1, 20000)").await.unwrap();
    let written: u64 =
        leader.cell("select (pg_current_wal_lsn() - '0/0')::bigint").await.unwrap().parse().unwrap();
    let found = wait_value(&cluster, "status", "a status past what was written", |it| {
        // The leader does not write the key again for a few bytes.
        let reached = |at: &Value| at.as_u64().is_some_and(|at| at + 1024 >= written);
        reached(&it["optime"]) && it["slots"].as_object().is_some_and(|slots| slots.values().all(reached))
    });
    let status = found.await.unwrap();
    let names = json!(["n1", "n2", "n3"]);
    assert_eq!(json!(status["slots"].as_object().unwrap().keys().collect::<Vec<_>>()), names, "{status}");
    assert_eq!(status["retain_slots"], names);
    // Patroni ignores the first field.
    let fields = [&"matriarch_flushed", &"optime", &"retain_slots", &"slots"];
    assert_eq!(kinds(&status).keys().collect::<Vec<_>>(), fields);
    assert_eq!(status["matriarch_flushed"]["member"], leader.name);

    // Older leaders write only a number (P026). The replica must accept it and notice its lag
    // (P037).
    let ahead = status["optime"].as_u64().unwrap() + (1 << 30);
    let noticed = until(TIMEOUT, "a replica that knows it lags", async || {
        // The leader may overwrite the value at any time, so write it again.
        cluster.store.put(&cluster.key("status"), &ahead.to_string()).await?;
        Ok((replicas[0].code("/replica?lag=1MB").await == 503).then_some(()))
    });
    cluster.explain(noticed.await).unwrap();
    leader.sql("drop table filler").await.unwrap();
    let caught_up = until(TIMEOUT, "a replica that lags no more", async || {
        Ok((replicas[0].code("/replica?lag=1MB").await == 200).then_some(()))
    });
    cluster.explain(caught_up.await).unwrap();
}

/// Each switchover adds a row with five fields to `history` (P027), up to `max_timelines_history`
/// rows (P028). `failover` is `{}` afterwards (P030). The new leader publishes its pending
/// checkpoint (P013). `optime/leader` is not written (P011).
#[tokio::test]
async fn switchovers_leave_their_history_and_a_checkpoint() {
    let cluster = CLUSTER.lend().await.unwrap();
    // Its two switchovers fill the history.
    a_switchover_takes_place_early_in_a_wal_segment(&cluster).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (old, next) = (leader.name.clone(), replicas[1].name.clone());
    let before = cluster.store.revision().await.unwrap();
    switch_to(&cluster, &next).await.unwrap();

    let (leader, _) = cluster.roles().await.unwrap();
    let timeline = leader.timeline().await.unwrap();
    let rows = wait_value(&cluster, "history", "the row of the last switchover", |rows| {
        rows.as_array().and_then(|rows| rows.last()).is_some_and(|row| row[0] == timeline - 1)
    });
    let rows = rows.await.unwrap();
    let rows = rows.as_array().unwrap();
    assert_eq!(rows.len(), 2, "{rows:?}");
    for row in rows {
        let row = row.as_array().unwrap();
        let [ended, lsn, reason, time, name] = &row[..] else { panic!("{row:?}") };
        assert!(ended.is_u64() && lsn.is_u64() && name.is_string(), "{row:?}");
        assert!(reason.as_str().unwrap().ends_with("no recovery target specified"), "{row:?}");
        let (day, rest) = time.as_str().unwrap().split_once('T').unwrap();
        assert!(
            day.len() == 10
                && rest.get(8..9) == Some(".")
                && rest.get(15..).is_some_and(|zone| zone.len() == 6),
            "{row:?}"
        );
    }
    assert_eq!((&rows[0][4], &rows[1][4]), (&json!(old), &json!(next)));
    wait_value(&cluster, "failover", "an empty request", |it| *it == json!({})).await.unwrap();

    let settled = |it: &Value| it["role"] == "primary" && it.get("checkpoint_after_promote").is_none();
    wait_value(&cluster, &format!("members/{next}"), "the checkpoint's end", settled).await.unwrap();
    let values = cluster.store.values_since(&cluster.key(&format!("members/{next}")), before).await.unwrap();
    let told: Vec<Value> =
        values.iter().flatten().map(|key| serde_json::from_str(&key.value).unwrap()).collect();
    let due: Vec<bool> =
        told.iter().map(|it| it.get("checkpoint_after_promote") == Some(&json!(false))).collect();
    let leads = |it: &Value| it["role"] == "primary" || it["role"] == "promoted";
    let first_primary = told.iter().position(leads).unwrap();
    assert!(due[first_primary], "a primary whose checkpoint was not waited for: {told:#?}");
    assert!(!due[due.len() - 1]);
    assert!(cluster.store.keys(&cluster.key("optime")).await.unwrap().is_empty());
}

/// Unknown keys do no harm (P035). If the leader key is deleted, the same leader takes it again
/// without a promotion (P036, P210).
#[tokio::test]
async fn a_removed_leader_key_is_taken_again_at_once() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    // The replicas may not lead here, because one of them could take the key if the leader is slow.
    bar(&cluster, &replicas).await.unwrap();
    let timeline = leader.timeline().await.unwrap();
    cluster.store.put(&cluster.key("foo"), "\u{1}not for you").await.unwrap();
    cluster.store.put(&cluster.key("members/"), "{").await.unwrap();
    cluster.store.delete(&cluster.key("leader")).await.unwrap();
    let back = until(TIMEOUT, "the leader key", async || {
        Ok(Some(text(&cluster, "leader").await?).filter(|name| !name.is_empty()))
    });
    let name = cluster.explain(back.await).unwrap();
    assert_eq!(name, leader.name);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(leader.timeline().await.unwrap(), timeline);
    admit(&cluster, &replicas).await.unwrap();
    cluster.store.delete(&cluster.key("foo")).await.unwrap();
    cluster.store.delete(&cluster.key("members/")).await.unwrap();
}

/// A configuration change applies to every node, whichever node received it (P038).
#[tokio::test]
async fn a_change_of_the_configuration_is_in_force_at_once() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (_, replicas) = cluster.roles().await.unwrap();
    for wanted in ["7MB", "8MB"] {
        let patch = json!({"postgresql": {"parameters": {"work_mem": wanted}}});
        cluster.patch_config_on(replicas[0], &patch).await.unwrap();
        let everywhere = until(TIMEOUT, "the new setting on every node", async || {
            for node in &cluster.nodes {
                if node.cell("show work_mem").await? != wanted {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        });
        cluster.explain(everywhere.await).unwrap();
    }
}

/// After a change of `ttl` the leases get the new value, and the leader key stays (P045).
#[tokio::test]
async fn a_new_ttl_is_that_of_new_leases() {
    let cluster = CLUSTER.lend().await.unwrap();
    let created = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap().created;
    let usual = cluster.spec.dcs["ttl"].as_u64().unwrap();
    for ttl in [9, usual] {
        change_ttl(&cluster, ttl).await.unwrap();
    }
    let leader = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    assert_eq!(leader.created, created, "the leader key was taken anew");
}

/// If the leader key has another name, a stopping node does not delete it (P007), and no node is
/// promoted (P218).
#[tokio::test]
async fn a_foreign_leader_key_is_left_alone() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    cluster.store.put(&cluster.key("leader"), "somebody").await.unwrap();
    let demoted = until(TIMEOUT, "the end of writes on the old leader", async || {
        let writes = leader.sql("select 1 where not pg_is_in_recovery()").await;
        Ok(writes.map_or(true, |rows| rows.is_empty()).then_some(()))
    });
    cluster.explain(demoted.await).unwrap();
    leader.stop(TIMEOUT).await.unwrap();
    assert_eq!(text(&cluster, "leader").await.unwrap(), "somebody");
    for replica in replicas {
        assert_eq!(replica.cell("select pg_is_in_recovery()").await.unwrap(), "t");
    }
    cluster.store.delete(&cluster.key("leader")).await.unwrap();
    leader.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn a_cluster_is_bootstrapped_on_etcd_and_its_store_is_restored() {
    let mut spec = Spec::like_patroni(2).dcs(&json!({"ttl": 20})).local(&json!({"namespace": "//x/y//"}));
    spec.scope = "first".to_owned();
    let spec = spec.own("it tests a first start, and its store goes back in time");
    let cluster = Cluster::in_slot(spec).await.unwrap();
    let start = a_node_that_starts_before_its_store_waits_for_it(&cluster);
    post_bootstrap_does_not_wait_for_a_standby_in_strict_mode(&cluster, start).await;
    the_first_node_of_a_cluster_in_a_namespace_of_its_own(&cluster).await;
    cluster.patch_config(&json!({"synchronous_mode": null, "synchronous_mode_strict": null})).await.unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.wait_answer(leader, "show synchronous_standby_names", "", TIMEOUT).await.unwrap();
    records_are_not_restored_beside_running_daemons(&cluster).await;
    records_are_backed_up_and_restored(&cluster).await;
}

/// A node that starts before its store waits for it (P044).
async fn a_node_that_starts_before_its_store_waits_for_it(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    cluster.store.freeze().unwrap();
    node.start().unwrap();
    let waits = until(TIMEOUT, "a word about the store", async || {
        Ok((node.log().contains("etcd") || node.log().contains("store: ")).then_some(()))
    });
    cluster.explain(waits.await).unwrap();
    assert!(node.pid().is_some() && !node.data().exists(), "{}", node.log());
    cluster.store.thaw();
}

/// Repeated slashes in the namespace are merged (P001). `initialize` is empty during the bootstrap
/// (P019) and then contains the system identifier (P020). The first timeline has an empty history
/// (P029).
async fn the_first_node_of_a_cluster_in_a_namespace_of_its_own(cluster: &Cluster) {
    let (node, key) = (&cluster.nodes[0], |name: &str| format!("/x/y/first/{name}"));
    let values = cluster.store.values_since(&key("initialize"), 1).await.unwrap();
    let values: Vec<String> = values.into_iter().flatten().map(|key| key.value).collect();
    let id = node.cell("select system_identifier from pg_control_system()").await.unwrap();
    assert_eq!(values, [String::new(), id]);
    assert!(cluster.store.keys("/service/").await.unwrap().is_empty());

    cluster.store.put(&key("history"), r#"[[1,100,"no","2026-01-01T00:00:00+00:00","n9"]]"#).await.unwrap();
    let reset = until(TIMEOUT, "an empty history", async || {
        let history = cluster.store.get(&key("history")).await?;
        Ok(history.filter(|history| history.value == "[]"))
    });
    cluster.explain(reset.await).unwrap();
}
