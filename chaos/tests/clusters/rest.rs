//! The REST API as HAProxy, health checks, dashboards and scripts use it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use matriarch_chaos::cluster::http;
use matriarch_chaos::{Cluster, ClusterNode, HaProgram, until};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::{LIKE_PATRONI, ONE, THREE};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn roles_and_addresses_are_those_of_patroni() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    tag_members(&cluster).await;
    health_checks_answer_with_the_codes_of_patroni(&cluster).await;
    the_cluster_lists_its_members(&cluster).await;
}

#[tokio::test]
async fn a_generated_cluster_answers_its_clients() {
    let cluster = THREE.lend().await.unwrap();
    endpoints_that_patroni_lacks_answer(&cluster).await;
    tag_members(&cluster).await;
    head_and_options_are_health_checks_too(&cluster).await;
    the_status_has_every_field(&cluster).await;
    the_metrics_are_those_of_patroni(&cluster).await;
    bad_bodies_are_refused(&cluster).await;
    let _haproxy = the_generated_haproxy_configuration_finds_each_role(&cluster).await;
    haproxy_follows_the_leader(&cluster).await;
}

/// Gives each member the tag `rack: b7`.
async fn tag_members(cluster: &Cluster) {
    let tags = json!({"rack": "b7"});
    for node in &cluster.nodes {
        node.edit(&json!({"tags": tags})).unwrap();
        node.signal(Signal::HUP);
    }
    for node in &cluster.nodes {
        let has_them = async || Ok((node.get("/patroni").await?.json()["tags"] == tags).then_some(()));
        cluster.explain(until(TIMEOUT, "the tags", has_them).await).unwrap();
    }
}

/// Every health check returns the status codes of Patroni, on the leader and on a replica (P049 to
/// P053, P055 to P057, P059, P061, P062 to P066).
async fn health_checks_answer_with_the_codes_of_patroni(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let codes = [
        ("/", 200, 503),
        ("/primary", 200, 503),
        ("/master", 200, 503),
        ("/read-write", 200, 503),
        ("/leader", 200, 503),
        ("/standby-leader", 503, 503),
        ("/replica", 503, 200),
        ("/replica?lag=1MB", 503, 200),
        ("/replica?replication_state=streaming", 503, 200),
        ("/replica?replication_state=in%20archive%20recovery", 503, 503),
        ("/replica?tag_rack=b7", 503, 200),
        ("/replica?tag_rack=b8", 503, 503),
        ("/replica?tag_other=b7", 503, 503),
        ("/read-only", 200, 200),
        ("/sync", 503, 503),
        ("/synchronous", 503, 503),
        ("/async", 503, 200),
        ("/asynchronous", 503, 200),
        ("/quorum", 503, 503),
        ("/read-only-sync", 200, 503),
        ("/health", 200, 200),
        ("/liveness", 200, 200),
        ("/readiness", 200, 200),
        ("/patroni", 200, 200),
        ("/no-such-path", 503, 503),
        ("/primary/further", 200, 503),
    ];
    for (path, on_leader, on_replica) in codes {
        // Patroni 4.1.5 does not support this parameter and ignores it.
        if path.contains("replication_state=in") && HaProgram::tested() == HaProgram::Patroni {
            continue;
        }
        // If the server is too busy to answer, its state is unknown for a moment. This applies
        // below too.
        let what = format!("{path} to be {on_leader} on the leader and {on_replica} on a replica");
        let answered = until(TIMEOUT, &what, async || {
            let found = (leader.code(path).await, replicas[0].code(path).await);
            Ok((found == (on_leader, on_replica)).then_some(()))
        });
        cluster.explain(answered.await).unwrap();
    }
}

/// The node answers continuous health checks without a query for each. Meanwhile it still applies
/// configuration changes (P282).
#[tokio::test]
async fn probes_delay_nothing() {
    let cluster = ONE.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let commits = "select sum(xact_commit) from pg_stat_database";
    let before: u64 = leader.cell(commits).await.unwrap().parse().unwrap();
    let (answered, applied) = (std::cell::Cell::new(0_u64), std::cell::Cell::new(false));
    let probes = async || {
        while !applied.get() || answered.get() < 1000 {
            assert_ne!(leader.code("/primary").await, 0, "no answer");
            answered.set(answered.get() + 1);
        }
    };
    let change = async {
        let patch = json!({"postgresql": {"parameters": {"maintenance_work_mem": "65MB"}}});
        cluster.patch_config(&patch).await.unwrap();
        cluster.wait_answer(leader, "show maintenance_work_mem", "65MB", TIMEOUT).await.unwrap();
        applied.set(true);
    };
    tokio::join!(probes(), probes(), probes(), probes(), change);
    let after: u64 = leader.cell(commits).await.unwrap().parse().unwrap();
    assert!(after - before < answered.get() / 2, "{} queries for {} probes", after - before, answered.get());
}

/// HEAD and OPTIONS return the same status codes as GET. HAProxy's `option httpchk` uses OPTIONS by
/// default (P067). An unsupported method returns 501 (P069).
async fn head_and_options_are_health_checks_too(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    for (node, code) in [(leader, "200"), (replicas[0], "503")] {
        for method in ["HEAD", "OPTIONS"] {
            let question = format!("{method} /primary HTTP/1.0\r\n\r\n");
            let what = format!("{code} for {method} on {}", node.name);
            let answered = until(TIMEOUT, &what, async || {
                let answer = http::raw(node.rest, question.as_bytes()).await?;
                Ok((String::from_utf8_lossy(&answer).split(' ').nth(1) == Some(code)).then_some(()))
            });
            cluster.explain(answered.await).unwrap();
        }
    }
    let answer = leader.send("POST", "/no-such-path", &json!({})).await.unwrap();
    assert_eq!(answer.status, 501);
    assert!(answer.body.contains("Server does not support this operation"), "{}", answer.body);
}

/// The status of a node whose server answers.
async fn status(cluster: &Cluster, node: &ClusterNode) -> Value {
    let told = until(TIMEOUT, "the status of a running server", async || {
        let status = node.get("/patroni").await?.json();
        Ok((status["state"] == "running" && status["server_version"].is_u64()).then_some(status))
    });
    cluster.explain(told.await).unwrap()
}

/// The status of a primary (P072) and of a replica (P073), with the time format of Patroni (P085).
async fn the_status_has_every_field(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let id = leader.cell("select system_identifier from pg_control_system()").await.unwrap();
    for node in [leader, replicas[0]] {
        let status = status(cluster, node).await;
        assert_eq!(status["database_system_identifier"], id.as_str());
        assert_eq!(status["patroni"]["name"], node.name.as_str());
        assert_eq!(
            (&status["patroni"]["version"], &status["patroni"]["scope"]),
            (&json!("4.1.5"), &json!("demo"))
        );
        assert_eq!(status["tags"], json!({"rack": "b7"}));
        assert!(status["dcs_last_seen"].is_u64() && status["timeline"].is_u64(), "{status}");
        let version: i64 = node.cell("show server_version_num").await.unwrap().parse().unwrap();
        assert_eq!(status["server_version"], version);
        let started = "select to_char(pg_postmaster_start_time() at time zone 'utc', 'YYYY-MM-DD HH24:MI:SS.US') || '+00:00'";
        assert_eq!(status["postmaster_start_time"], node.cell(started).await.unwrap());
    }
    let primary = status(cluster, leader).await;
    assert_eq!(primary["role"], "primary");
    assert!(primary["xlog"]["location"].is_u64(), "{primary}");
    let mut senders: Vec<&str> = primary["replication"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|row| row["application_name"].as_str())
        .collect();
    senders.sort_unstable();
    let names: Vec<&str> = replicas.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(senders, names);
    let replica = status(cluster, replicas[0]).await;
    assert_eq!((&replica["role"], &replica["replication_state"]), (&json!("replica"), &json!("streaming")));
    for field in ["received_location", "replayed_location"] {
        assert!(replica["xlog"][field].is_u64(), "{replica}");
    }
    assert_eq!(replica["xlog"]["paused"], false);
}

/// `/cluster` lists the members by name, with the fields that dashboards show (P075).
async fn the_cluster_lists_its_members(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    // Positions are published once per `loop_wait`. After a clone, the published one can be a
    // segment behind for some time.
    let near = |member: &Value| {
        let lag = member["lag"].as_u64();
        member["role"] == "leader" || member["state"] == "streaming" && lag.is_some_and(|lag| lag < 1 << 20)
    };
    let document = until(TIMEOUT, "positions near the leader's", async || {
        let document = replicas[0].get("/cluster").await?.json();
        Ok(document["members"].as_array().is_some_and(|members| members.iter().all(near)).then_some(document))
    });
    let document = cluster.explain(document.await).unwrap();
    assert_eq!(document["scope"], "demo");
    let members = document["members"].as_array().unwrap();
    assert_eq!(
        members.iter().filter_map(|member| member["name"].as_str()).collect::<Vec<_>>(),
        ["n1", "n2", "n3"]
    );
    for (node, member) in cluster.nodes.iter().zip(members) {
        assert_eq!(member["host"], node.postgres.ip().to_string());
        assert_eq!(member["port"], 5432);
        assert_eq!(member["api_url"], format!("http://{}/patroni", node.rest));
        assert_eq!(member["role"], if node.name == leader.name { "leader" } else { "replica" });
        if node.name != leader.name {
            assert_eq!(member["state"], "streaming", "{member}");
            assert!(member["lsn"].as_str().is_some_and(|lsn| lsn.contains('/')), "{member}");
        }
    }
}

/// The metrics have the names, types and labels of Patroni (P082), with the version as a number
/// (P083).
async fn the_metrics_are_those_of_patroni(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    // If the server is too busy to answer, its state is unknown for a moment.
    let known = until(TIMEOUT, "the metrics of a running primary", async || {
        let text = leader.get("/metrics").await?.body;
        let runs = |line: &str| line.starts_with("patroni_postgres_running{") && line.ends_with(" 1");
        let leads = |line: &str| line.starts_with("patroni_primary{") && line.ends_with(" 1");
        Ok((text.lines().any(runs) && text.lines().any(leads)).then_some(text))
    });
    let text = cluster.explain(known.await).unwrap();
    let types: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let counters =
        ["patroni_xlog_location", "patroni_xlog_received_location", "patroni_xlog_replayed_location"];
    let gauges = [
        "version",
        "postgres_running",
        "postmaster_start_time",
        "primary",
        "standby_leader",
        "replica",
        "sync_standby",
        "quorum_standby",
        "xlog_replayed_timestamp",
        "xlog_paused",
        "postgres_streaming",
        "postgres_in_archive_recovery",
        "postgres_server_version",
        "cluster_unlocked",
        "failsafe_mode_is_active",
        "postgres_timeline",
        "dcs_last_seen",
        "pending_restart",
        "is_paused",
        "postgres_state",
    ];
    for name in counters {
        assert_eq!(types.get(name), Some(&"counter"), "{name}");
    }
    let value = |name: &str| {
        let sample = format!("{name}{{scope=\"demo\",name=\"{}\"}} ", leader.name);
        text.lines().find_map(|line| line.strip_prefix(sample.as_str()))
    };
    for name in gauges.map(|name| format!("patroni_{name}")) {
        assert_eq!(types.get(name.as_str()), Some(&"gauge"), "{name}");
        assert!(value(&name).is_some(), "{name} has no sample:\n{text}");
    }
    assert_eq!(value("patroni_version"), Some("040105"));
    assert_eq!((value("patroni_primary"), value("patroni_postgres_running")), (Some("1"), Some("1")));
}

/// HAProxy sends writes to the primary and reads to the replicas, also after a switchover.
async fn haproxy_follows_the_leader(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let body = json!({"leader": leader.name, "candidate": replicas[1].name});
    cluster.switch_over(leader, &body).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    routed(cluster).await;
}

/// HAProxy ends when the result is dropped.
fn start_haproxy(cluster: &Cluster, file: &Path) -> Child {
    let log = std::fs::File::create(file.with_extension("log")).unwrap();
    let mut haproxy = Command::new(&cluster.tools.haproxy);
    haproxy.arg("-db").arg("-f").arg(file).stderr(log).kill_on_drop(true).spawn().unwrap()
}

/// `matriarchctl haproxy` prints a file that works. For the tutorial's addresses it is the shipped
/// file. Returns the HAProxy that runs with it.
async fn the_generated_haproxy_configuration_finds_each_role(cluster: &Cluster) -> Child {
    let front = cluster.net().address(6).to_string();
    let args = ["haproxy", "--listen", front.as_str(), "--write", "5432", "--read", "5433=/replica"];
    let printed = cluster.matriarchctl(&args).await.unwrap();
    assert_eq!(printed.code, Some(0), "{}", printed.err);
    let file = cluster.dir().join("printed.cfg");
    std::fs::write(&file, &printed.out).unwrap();
    let haproxy = start_haproxy(cluster, &file);
    routed(cluster).await;
    let numbers = [(6, 5), (11, 11), (12, 12), (13, 13)];
    let tutorial = numbers.iter().fold(printed.out, |text, (here, there)| {
        text.replace(&format!("{}:", cluster.net().address(*here)), &format!("127.88.0.{there}:"))
    });
    assert_eq!(tutorial, include_str!("../../../packaging/haproxy.cfg"));
    haproxy
}

/// HAProxy's sessions to the primary continue when its daemon is replaced (as in an upgrade): the
/// health checks wait for the next daemon.
#[tokio::test]
async fn sessions_through_haproxy_outlive_the_daemon() {
    // On a busy machine, the standbys would replace a killed daemon before the next one has started.
    let cluster = THREE.lend_with(&json!({"failure_timeout": 8})).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let front = SocketAddr::from((cluster.net().address(7), 5432));
    let host = leader.rest.ip();
    let file = cluster.dir().join("patient.cfg");
    // As in packaging/haproxy.cfg, but a busy machine may take longer to start a daemon.
    let configuration = format!(
        "defaults\n    mode tcp\n    timeout connect 2s\n    timeout client 1h\n    timeout server 1h\n    timeout check 30s\n\
         listen write\n    bind {front}\n    option httpchk GET /primary\n    default-server check inter 100ms fall 1 rise 1 \
         on-marked-down shutdown-sessions\n    server n {host}:5432 port 8008\n"
    );
    std::fs::write(&file, configuration).unwrap();
    let _haproxy = start_haproxy(&cluster, &file);
    let session = until(TIMEOUT, "HAProxy to find the primary", async || {
        Ok(matriarch_chaos::cluster::sql::SqlSession::open(front, TIMEOUT).await.ok())
    });
    let session = session.await.unwrap();
    let backend = session.rows("select pg_backend_pid()", TIMEOUT).await.unwrap();

    let valid = std::fs::read(leader.file()).unwrap();
    std::fs::write(leader.file(), "scope: [").unwrap();
    let refused = leader.send("POST", "/matriarch/handover", &json!({})).await.unwrap();
    assert!(refused.status == 503 && refused.body.contains("could not start"), "{}", refused.body);
    std::fs::write(leader.file(), valid).unwrap();
    let answer = leader.send("POST", "/matriarch/handover", &json!({})).await.unwrap();
    assert_eq!(answer.status, 202, "{answer:?}");
    leader.wait_end(TIMEOUT).await.unwrap();
    leader.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let same = session.rows("select pg_backend_pid()", TIMEOUT).await;
    assert_eq!(same.unwrap(), backend, "{}", leader.log());

    // A check that was sent to no daemon at all is answered by the next one.
    leader.kill_coordinator();
    let check = http::request(leader.rest, "GET", "/primary", None, TIMEOUT);
    let (answer, ()) = tokio::join!(check, async { leader.start().unwrap() });
    assert_eq!(answer.unwrap().status, 200, "{}", leader.log());
}

/// Checks that the HAProxy with the generated file sends writes to the primary and reads to a replica.
async fn routed(cluster: &Cluster) {
    let [write, read] = [5432, 5433].map(|port| SocketAddr::from((cluster.net().address(6), port)));
    let (leader, _) = cluster.roles().await.unwrap();
    let ask = async |at| {
        let session = matriarch_chaos::cluster::sql::SqlSession::open(at, Duration::from_secs(10)).await?;
        let rows =
            session.rows("select pg_is_in_recovery(), current_setting('data_directory')", TIMEOUT).await?;
        anyhow::Ok(rows.concat())
    };
    let data = leader.data().display().to_string();
    let writes = until(TIMEOUT, "HAProxy to find the primary", async || {
        Ok((ask(write).await? == ["f", data.as_str()]).then_some(()))
    });
    cluster.explain(writes.await).unwrap();
    let reads = until(TIMEOUT, "HAProxy to find the replicas", async || {
        Ok((ask(read).await?[0] == "t").then_some(()))
    });
    cluster.explain(reads.await).unwrap();
}

/// Bodies that are not JSON, not an object or too large are refused and change nothing (P112).
async fn bad_bodies_are_refused(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    let before = leader.get("/config").await.unwrap().json();
    for body in ["{", "[1, 2", "nonsense", "\"text\"", "17"] {
        for (method, path) in
            [("PATCH", "/config"), ("PUT", "/config"), ("POST", "/switchover"), ("POST", "/restart")]
        {
            let answer =
                leader.client().request(leader.rest, method, path, Some(body), TIMEOUT).await.unwrap();
            assert!((400..500).contains(&answer.status), "{method} {path} {body:?}: {}", answer.status);
        }
    }
    let huge = format!("{{\"postgresql\": \"{}\"}}", "x".repeat(8 << 20));
    let answer =
        leader.client().request(leader.rest, "PATCH", "/config", Some(&huge), TIMEOUT).await.unwrap();
    assert_eq!(answer.status, 413);
    assert_eq!(leader.get("/config").await.unwrap().json(), before);
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
}

/// Additional features of matriarch: `/members` and `/api/role` for monitoring tools and scripts,
/// `/why` for the last decision, the OpenAPI description, and persistent connections.
async fn endpoints_that_patroni_lacks_answer(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let members = replicas[0].get("/members").await.unwrap().json()["members"].clone();
    let of = |role: &str| -> Vec<Value> {
        members
            .as_array()
            .unwrap()
            .iter()
            .filter(|member| member["role"] == role)
            .map(|member| member["host"].clone())
            .collect()
    };
    assert_eq!(of("leader"), [json!(leader.postgres.ip().to_string())]);
    assert_eq!(of("quorum_standby").len(), 2);
    for (node, role) in [(leader, "primary"), (replicas[0], "replica")] {
        let told = until(TIMEOUT, role, async || {
            let answer = node.get("/api/role").await?.json();
            Ok((answer["role"] == role).then_some(answer))
        });
        let answer = cluster.explain(told.await).unwrap();
        assert!(answer["hostname"].is_string() && answer["timestamp"].is_number(), "{answer}");
    }
    let why = until(TIMEOUT, "the reason of a leader", async || {
        Ok(leader.get("/why").await?.body.contains("I am the leader with the lock").then_some(()))
    });
    cluster.explain(why.await).unwrap();
    let described = leader.get("/openapi.json").await.unwrap().json();
    assert!(described["openapi"].is_string() && described["paths"]["/primary"].is_object());
    let two = "GET /primary HTTP/1.1\r\nHost: x\r\n\r\nGET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let both = until(TIMEOUT, "two answers over one connection", async || {
        let answers = String::from_utf8(http::raw(leader.rest, two.as_bytes()).await?)?;
        Ok((answers.matches("HTTP/1.1 200").count() == 2).then_some(()))
    });
    cluster.explain(both.await).unwrap();
}
