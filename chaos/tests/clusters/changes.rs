//! Each way of changing a setting ends in a verdict that is true: all members use the change, or nothing has changed.

use std::time::Duration;

use matriarch_chaos::cluster::spec::merge;
use matriarch_chaos::{Cluster, Spec, until};
use rustix::process::Signal;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Parameters that standbys depend on come only from the store (P120) and have a minimum (P121). A
/// change waits for a restart and shows both values (P014, P150). `POST /restart` applies it
/// (P095), and a standby keeps the larger value (P147).
#[tokio::test]
async fn a_change_is_applied_or_refused() {
    let own = json!({"postgresql": {"parameters": {"work_mem": "7MB", "max_connections": "77"}}});
    let cluster =
        Cluster::healthy(Spec::generated(2).local(&own).own("its files have parameters that need a restart"))
            .await
            .unwrap();
    a_restart_is_waited_for(&cluster).await;
    each_way_has_a_true_verdict(&cluster).await;
    a_role_can_only_read(&cluster).await;
    of_two_changes_none_is_lost(&cluster).await;
    a_dead_leader_is_named(&cluster).await;
}

async fn ctl(cluster: &Cluster, line: &str) -> (i32, String) {
    let ended = cluster.matriarchctl(&Vec::from_iter(line.split(' '))).await.unwrap();
    (ended.code.unwrap(), ended.out + &ended.err)
}

async fn settings(cluster: &Cluster) -> Value {
    serde_json::from_str(&cluster.store.keys(&cluster.key("config")).await.unwrap()[0].value).unwrap()
}

/// Does not wait: the verdict has done that.
async fn assert_everywhere(cluster: &Cluster, name: &str, value: &str) {
    for node in &cluster.nodes {
        assert_eq!(node.cell(&format!("show {name}")).await.unwrap(), value, "{name} on {}", node.name);
    }
}

async fn a_restart_is_waited_for(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    assert_eq!(leader.cell("show max_connections").await.unwrap(), "100");
    let (code, said) = ctl(cluster, "edit-config --force --detailed-exit-code -p max_connections=110").await;
    assert!(code == 4 && said.contains("For max_connections, a restart is needed on n1 and n2"), "{said}");
    for node in &cluster.nodes {
        let flagged = until(TIMEOUT, "the pending restart", async || {
            let status = node.get("/patroni").await?.json();
            Ok((status["pending_restart"] == true).then_some(status))
        });
        let status = cluster.explain(flagged.await).unwrap();
        let values = &status["pending_restart_reason"]["max_connections"];
        assert_eq!((&values["old_value"], &values["new_value"]), (&json!("100"), &json!("110")), "{status}");
    }
    // Restart the leader last. A replica with lower values than the leader restarts automatically
    // (P241).
    for node in [replicas[0], leader] {
        let before = node.cell("select pg_postmaster_start_time()").await.unwrap();
        let answer = node.send("POST", "/restart", &json!({"restart_pending": true})).await.unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (200, "restarted successfully"), "{}", node.name);
        assert_ne!(node.cell("select pg_postmaster_start_time()").await.unwrap(), before);
        assert_eq!(node.cell("show max_connections").await.unwrap(), "110");
        let done = until(TIMEOUT, "the end of the pending restart", async || {
            Ok(node.get("/patroni").await?.json().get("pending_restart").is_none().then_some(()))
        });
        cluster.explain(done.await).unwrap();
    }
    let still = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(still.name, leader.name, "a restart of the leader is not a failover");
}

fn parameter(name: &str, value: &str) -> Value {
    json!({"postgresql": {"parameters": {name: value}}})
}

/// Proposes each change in both ways, which must refuse it with these words.
async fn assert_refused(cluster: &Cluster, changes: impl IntoIterator<Item = (Value, &str)>) {
    let (proposal, before) = (cluster.dir().join("proposal.yml"), settings(cluster).await);
    for (mut change, words) in changes {
        // Each has a valid part too, which must not be applied.
        merge(&mut change, &parameter("geqo", "off"));
        std::fs::write(&proposal, change.to_string()).unwrap();
        for way in ["edit-config --force --quiet --apply", "settings-file check"] {
            let (code, said) = ctl(cluster, &format!("{way} {}", proposal.display())).await;
            assert!(code == 1 && said.contains(words), "{way} {change}: {code} {said}");
        }
        assert_eq!(settings(cluster).await, before, "{change}");
    }
}

/// The bad changes that one member finds alone. Each member that runs tries each of them with its Postgres.
fn bad_on_one_member() -> [(Value, &'static str); 14] {
    [
        (parameter("wrk_mem", "1MB"), "wrk_mem"),
        (parameter("temp_buffers", "much"), "temp_buffers"),
        (parameter("work_mem", "9MB"), "the node's file has"),
        (parameter("ssl_cert_file", "/absent.crt"), "ends the built-in TLS"),
        (parameter("superuser_reserved_connections", "200"), "must be less than"),
        (parameter("default_table_access_method", "heep"), "heep"),
        (parameter("plpgsql.variable_conflict", "banana"), "banana"),
        (parameter("pg_stat_statements.max", "abc"), "pg_stat_statements.max"),
        (parameter("data_directory", "/srv"), "data_dir"),
        (json!({"roles": {"a": {"member_of": ["b"]}, "b": {"member_of": ["a"]}}}), "member of itself"),
        (json!({"postgresql": {"ttl": 20}}), "ttl"),
        (json!({"temp_buffers": "9MB"}), "postgresql.parameters"),
        (json!({"synchronous_mod": "on"}), "synchronous_mode"),
        (json!({"databases": {"maps": {"extensions": ["absent"]}}}), "absent is not installed"),
    ]
}

async fn each_way_has_a_true_verdict(cluster: &Cluster) {
    let (file, before) = (cluster.dir().join("settings.yml"), settings(cluster).await);
    let (leader, _) = cluster.roles().await.unwrap();
    let certificates = ["local all all peer", "host all all all md5", "hostssl replication all all cert"];
    let bad = [
        (json!({"postgresql": {"pg_hba": ["local all all reject"]}}), "pg_hba"),
        (json!({"postgresql": {"pg_hba": certificates}}), "keeps this member out"),
        (json!({"roles": {"report": {"member_of": ["nobody"]}}}), "nobody does not exist"),
    ];
    assert_refused(cluster, bad).await;
    assert_everywhere(cluster, "geqo", "on").await;
    let (code, said) = ctl(cluster, "edit-config --force -s backup.repository=/usr/backups").await;
    assert!(code == 1 && said.contains("cannot be written"), "{said}");

    let (code, said) = ctl(cluster, "edit-config --force -p temp_buffers=9MB").await;
    assert!(code == 0 && said.contains("Applied on n1 and n2."), "{said}");
    assert_everywhere(cluster, "temp_buffers", "9MB").await;
    for (zone, status) in [("Asia/Tokyo", 200), ("Europe/Berln", 400)] {
        assert_eq!(
            leader.send("PATCH", "/config", &parameter("timezone", zone)).await.unwrap().status,
            status
        );
        assert_everywhere(cluster, "timezone", "Asia/Tokyo").await;
    }
    let change = json!({"postgresql": {"parameters": {"geqo": "off"}}, "of_a_tool": 1});
    let answer = leader.send("PATCH", "/config", &change).await.unwrap();
    assert_eq!((answer.status, &answer.json()["of_a_tool"]), (200, &json!(1)));
    assert!(answer.head.contains("matriarch-ignored: of_a_tool"), "{}", answer.head);

    let changes = leader.send("GET", "/changes", &json!({})).await.unwrap().json();
    let mut entries = changes.as_array().unwrap().iter();
    let entry = entries.find(|it| it["difference"].to_string().contains("temp_buffers")).unwrap();
    assert_eq!(entry["command"], "edit-config", "{changes}");
    let (code, said) = ctl(cluster, &format!("edit-config --force --before {}", entry["number"])).await;
    assert_eq!((code, settings(cluster).await), (0, before), "{said}");
    assert_everywhere(cluster, "geqo", "on").await;

    std::fs::write(&file, "{}").unwrap();
    for node in &cluster.nodes {
        node.edit(&json!({"matriarch": {"settings_file": file}})).unwrap();
        node.signal(Signal::HUP);
    }
    // An emptied section removes only what the file had in it.
    for (line, value) in [("jit: off", "off"), ("# jit: off", "on"), ("jit: off", "off")] {
        std::fs::write(&file, format!("postgresql:\n  parameters:\n    {line}\n")).unwrap();
        let (code, said) = ctl(cluster, &format!("settings-file wait --timeout 50 {}", file.display())).await;
        assert_eq!(code, 0, "{said}");
        assert_everywhere(cluster, "jit", value).await;
        assert_eq!(settings(cluster).await["postgresql"]["parameters"]["max_connections"], 110);
    }
}

async fn a_role_can_only_read(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    let state = "select pg_has_role(oid, 'pg_monitor', 'member') || ' ' || rolconnlimit from pg_roles where rolname = 'report'";
    for (declared, expected) in
        [("{member_of:\t[pg_monitor],connection_limit:\t5}", "true 5"), ("{}", "false -1")]
    {
        let (code, said) = ctl(cluster, &format!("edit-config --force -s roles.report={declared}")).await;
        assert_eq!(code, 0, "{said}");
        assert_eq!(leader.cell(state).await.unwrap(), expected);
    }
}

async fn of_two_changes_none_is_lost(cluster: &Cluster) {
    let change =
        async |name: &'static str| (name, ctl(cluster, &format!("edit-config --force -p {name}=off")).await);
    let both: [_; 2] = tokio::join!(change("enable_sort"), change("enable_tidscan")).into();
    for (name, (code, said)) in both {
        assert_eq!(code, 0, "{said}");
        assert_everywhere(cluster, name, "off").await;
    }
}

/// The leader has stopped answering when it is asked, and its record is still there.
async fn a_dead_leader_is_named(cluster: &Cluster) {
    let (leader, others) = cluster.roles().await.unwrap();
    let (code, said) = tokio::join!(ctl(cluster, "edit-config --force -p temp_buffers=10MB"), async {
        leader.kill();
    })
    .0;
    let is_stored = settings(cluster).await["postgresql"]["parameters"]["temp_buffers"] == "10MB";
    match code {
        0 => assert!(is_stored && said.contains(&format!("next start: {}", leader.name)), "{said}"),
        1 => assert!(!is_stored, "{said}"),
        _ => assert_eq!(code, 3, "{said}"),
    }
    cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    let (code, said) = ctl(cluster, "edit-config --force -p temp_buffers=11MB").await;
    assert!(code == 0 && said.contains(&format!("next start: {}", leader.name)), "{said}");
    for node in others {
        assert_eq!(node.cell("show temp_buffers").await.unwrap(), "11MB");
    }
    assert_refused(cluster, bad_on_one_member()).await;
    leader.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_everywhere(cluster, "temp_buffers", "11MB").await;
    assert_everywhere(cluster, "geqo", "on").await;
}
