//! A server without the lease must stop taking writes, even if the store, Postgres, the disk or the
//! daemon hangs. The tests check times only where the lease guarantees them.

use std::time::Duration;

use matriarch_chaos::workload::InsertRecord;
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{Cluster, ClusterNode, HaProgram, Workload, until};
use matriarch_core::Reason;
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::fencer::{lend_pair, pair_under_writes};
use crate::ttl_change::change_ttl;
use crate::{ONE, THREE};

const LONG: Duration = Duration::from_secs(90);
/// Until then a node must notice that its server is frozen. It needs one second, and more on a busy
/// machine. Without the check it would notice nothing before the end of the lease.
const SOON: Duration = Duration::from_secs(3);

fn assert_one_writer(records: &[InsertRecord]) {
    one_writer(records).unwrap();
}

/// True if the node's Postgres is gone or in recovery.
async fn takes_no_writes(node: &ClusterNode) -> bool {
    match node.cell("select pg_is_in_recovery()").await {
        Ok(answer) => answer == "t",
        Err(_) => node.postmaster().is_none(),
    }
}

async fn wait_no_writes(cluster: &Cluster, node: &ClusterNode, limit: Duration) {
    let what = format!("{} to take no writes", node.name);
    let stopped = until(limit, &what, async || Ok(takes_no_writes(node).await.then_some(())));
    cluster.explain(stopped.await).unwrap();
}

/// The store is frozen. The old primary takes no writes after the lease has expired and becomes a
/// read-only standby. When the store is back, no row is lost (P219, P008, F71, F72).
#[tokio::test]
async fn a_frozen_store_ends_writes_within_the_lease() {
    let (cluster, workload) = pair_under_writes().await;
    let leader = cluster.roles().await.unwrap().0;
    let frozen = Moment::now();
    cluster.store.freeze().unwrap();
    tokio::time::sleep(cluster.ttl()).await;
    assert_ne!(leader.code("/primary").await, 200, "it must have stepped down");
    let last = workload.last_ack().unwrap();
    println!("the last write was acknowledged {:?} after the store froze", last.since(frozen));
    assert!(last.since(frozen) < cluster.ttl());
    let standby = until(LONG, "a read-only standby", async || {
        Ok((leader.cell("select pg_is_in_recovery()").await? == "t").then_some(()))
    });
    cluster.explain(standby.await).unwrap();
    let refuses =
        until(LONG, "503 on /primary", async || Ok((leader.code("/primary").await == 503).then_some(())));
    cluster.explain(refuses.await).unwrap();
    println!("it was a read-only standby after {:?}", Moment::now().since(frozen));
    // The daemon demotes Postgres itself. On a slow machine the fencer may be faster.
    let log = leader.log();
    let demoted = Reason::StoreAwayStepDown.to_string();
    let ended = [demoted.as_str(), "killed the instance", "every process of the instance was killed"];
    assert!(ended.iter().any(|words| log.contains(words)), "{log}");
    assert_eq!(workload.last_ack(), Some(last), "no server takes writes while the store is away");
    cluster.store.thaw();
    let next = cluster.wait_healthy(LONG).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    let server = next.postgres;
    let verdict = workload.verdict(server).await.unwrap();
    assert!(verdict.lost.is_empty() && verdict.phantom.is_empty(), "{verdict:?}");
}

/// The leader key contains another name. Postgres stops at once, and no node is promoted until the
/// key is deleted (P218, F79). The old leader does not delete it (P007).
#[tokio::test]
async fn an_overwritten_leader_key_stops_the_primary() {
    let (cluster, workload) = pair_under_writes().await;
    let leader = cluster.roles().await.unwrap().0;
    let before = leader.timeline().await.unwrap();
    let changed = Moment::now();
    cluster.store.put(&cluster.key("leader"), "stranger").await.unwrap();
    wait_no_writes(&cluster, leader, cluster.ttl()).await;
    let (stopped, last) = (Moment::now(), workload.last_ack().unwrap());
    println!("the last write was acknowledged {:?} after the key changed", last.since(changed));
    tokio::time::sleep(cluster.ttl()).await;
    assert_eq!(workload.acked_since(stopped), 0, "a foreign leader key, and a server took writes");
    assert!(cluster.leader().await.is_none());
    assert_eq!(cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap().value, "stranger");
    cluster.store.delete(&cluster.key("leader")).await.unwrap();
    let next = cluster.wait_healthy(LONG).await.unwrap();
    println!("timeline {before}, then {}", next.timeline().await.unwrap());
    assert_one_writer(&workload.stop().await);
}

/// The last time at which the node's `/primary` returned 200, after two seconds without it.
async fn last_yes(cluster: &Cluster, node: &ClusterNode) -> Moment {
    let mut last = Moment::now();
    let silent = until(LONG, "/primary to say no for two seconds", async || {
        let asked = Moment::now();
        if node.code("/primary").await == 200 {
            last = asked;
        }
        Ok((Moment::now().since(last) > Duration::from_secs(2)).then_some(()))
    });
    cluster.explain(silent.await).unwrap();
    last
}

/// A stopped postmaster accepts no new sessions, although open ones still work. `/primary` must soon
/// return 503, and another node must take over soon (F38).
#[tokio::test]
async fn a_frozen_postmaster_is_no_primary() {
    let (cluster, workload) = pair_under_writes().await;
    let ttl = 30;
    change_ttl(&cluster, ttl).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let postmaster = leader.postmaster().unwrap();
    matriarch_chaos::cluster::process::signal(postmaster, Signal::STOP);
    let frozen = Moment::now();
    let (last, next) = tokio::join!(last_yes(&cluster, leader), async {
        let next = cluster.wait_leader(&[&leader.name], LONG).await.unwrap();
        (next, Moment::now())
    });
    let (next, led) = next;
    println!("/primary last said yes {:?} after the postmaster froze", last.since(frozen));
    println!("{} led {:?} after the postmaster froze", next.name, led.since(frozen));
    assert!(last.since(frozen) <= SOON, "{:?}", last.since(frozen));
    assert!(
        led.since(frozen) < Duration::from_secs(ttl) / 2,
        "{:?}: it must not wait for the lease or a deadline",
        led.since(frozen)
    );
    cluster.wait_healthy(LONG).await.unwrap();
    assert!(
        !matriarch_chaos::cluster::process::within(&leader.data()).contains(&postmaster),
        "the frozen one must be gone"
    );
    assert_one_writer(&workload.stop().await);
}

/// A daemon is restarted while the store is away. It stops the primary that it finds running (F04,
/// F54).
#[tokio::test]
async fn a_primary_found_without_the_store_is_stopped() {
    let (cluster, workload) = pair_under_writes().await;
    let leader = cluster.roles().await.unwrap().0;
    leader.kill_coordinator();
    cluster.store.freeze().unwrap();
    leader.start().unwrap();
    wait_no_writes(&cluster, leader, LONG).await;
    let last = workload.last_ack();
    cluster.store.thaw();
    assert!(last.is_some());
    cluster.wait_healthy(LONG).await.unwrap();
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    assert_one_writer(&workload.stop().await);
}

/// HAProxy ends all sessions after one failed check, and the next daemon has time until the lease ends.
#[tokio::test]
async fn health_checks_succeed_between_two_daemons_while_the_primary_runs() {
    let cluster = lend_pair().await.without_clients("only health checks are asked");
    let ttl = 60;
    change_ttl(&cluster, ttl).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    leader.edit(&json!({"tags": {"site": "a"}})).unwrap();
    leader.signal(Signal::HUP);
    let has_tag = async || Ok((leader.code("/read-only?tag_site=a").await == 200).then_some(()));
    cluster.explain(until(LONG, "the tag", has_tag).await).unwrap();
    let postmaster = leader.postmaster().unwrap();
    leader.hand_over(LONG).await.unwrap();
    let check_for = async |seconds| {
        let end = Moment::now() + Duration::from_secs(seconds);
        while Moment::now() < end {
            let good = ["/primary", "/health", "/readiness", "/read-only-sync", "/read-only?tag_site=a"];
            let bad = ["/replica", "/sync", "/read-only?tag_site=b", "/patroni", "/liveness"];
            for (path, code) in good.map(|path| (path, 200)).into_iter().chain(bad.map(|path| (path, 503))) {
                assert_eq!(leader.code(path).await, code, "{path}\n{}", leader.log());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    // This is longer than the fencer keeps the port, and than a status counts as fresh.
    check_for(6).await;
    // The next daemon must wait for the store.
    cluster.store.freeze().unwrap();
    leader.start().unwrap();
    check_for(2).await;
    cluster.store.thaw();
    let started = until(LONG, "the next daemon", async || {
        assert_eq!(leader.code("/primary").await, 200, "{}", leader.log());
        Ok((leader.code("/patroni").await == 200).then_some(()))
    });
    cluster.explain(started.await).unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    assert_eq!(leader.postmaster(), Some(postmaster));

    leader.hand_over(LONG).await.unwrap();
    matriarch_chaos::cluster::process::signal(postmaster, Signal::KILL);
    let failed = async || Ok((leader.code("/primary").await != 200).then_some(()));
    until(Duration::from_secs(ttl) / 3, "a failed check before the lease ends", failed).await.unwrap();
}

/// The process that answers between two daemons has the old port open. All addresses of a host include each single one.
#[tokio::test]
async fn the_next_daemon_may_listen_at_another_address_with_the_same_port() {
    let cluster = ONE.lend().await.unwrap();
    change_ttl(&cluster, 60).await.unwrap();
    let leader = &cluster.nodes[0];
    // All tests share this host, so no other address may use the port. Outgoing connections use higher ones.
    let port = (18008..19000).find(|port| std::net::TcpListener::bind(("0.0.0.0", *port)).is_ok()).unwrap();
    let address = std::net::SocketAddr::new(leader.rest.ip(), port);
    let mut rest = leader.rest;
    for listen in [address.to_string(), format!("0.0.0.0:{port}")] {
        let answer = leader.client().request(rest, "POST", "/matriarch/handover", Some("{}"), LONG);
        assert_eq!(answer.await.unwrap().status, 202);
        leader.wait_end(LONG).await.unwrap();
        leader.edit(&json!({"restapi": {"listen": listen, "connect_address": address.to_string()}})).unwrap();
        leader.start().unwrap();
        rest = address;
        let runs = until(Duration::from_secs(30), "the next daemon", async || {
            let code =
                async |path| matriarch_chaos::cluster::http::request(rest, "GET", path, None, LONG).await;
            Ok((code("/patroni").await?.status == 200 && code("/primary").await?.status == 200).then_some(()))
        });
        cluster.explain(runs.await).unwrap();
    }
}

/// Runs another daemon with changes to a node's file. Returns its exit status and log.
async fn other(cluster: &Cluster, of: &ClusterNode, name: &str, patch: &Value) -> (Option<i32>, String) {
    let text = std::fs::read_to_string(of.file()).unwrap();
    let mut tree: Value = serde_saphyr::from_str(&text).unwrap();
    matriarch_chaos::cluster::spec::merge(&mut tree, patch);
    let user = matriarch_chaos::cluster::user::RunAs::choose().unwrap();
    let exe = cluster.exe(HaProgram::Matriarch).await.unwrap();
    let second =
        ClusterNode::prepare(&tree, HaProgram::Matriarch, exe, cluster.dir().join(name), &user).unwrap();
    second.start().unwrap();
    let end = second.wait_end(LONG).await;
    let end = end.unwrap_or_else(|error| panic!("{error:#}\n{}", second.log()));
    (end, second.log())
}

/// A second daemon with the same name or the same data directory is refused and changes nothing
/// (P161, F148).
#[tokio::test]
async fn a_second_daemon_is_refused() {
    let cluster = ONE.lend().await.unwrap();
    let node = cluster.roles().await.unwrap().0;
    let pid = node.postmaster();
    let host = |last: u8| {
        let mut octets = [127, 0, 0, last];
        if let std::net::IpAddr::V4(ip) = node.rest.ip() {
            let [_, b, c, _] = ip.octets();
            octets = [127, b, c, last];
        }
        std::net::Ipv4Addr::from(octets)
    };
    let elsewhere = |last: u8| {
        let (rest, postgres) = (
            format!("{}:{}", host(last), node.rest.port()),
            format!("{}:{}", host(last), node.postgres.port()),
        );
        json!({
            "restapi": {"listen": rest, "connect_address": rest},
            "postgresql": {"listen": postgres, "connect_address": postgres},
        })
    };
    // The embedded store would refuse a second member first, so these daemons are only clients of
    // it.
    let client = |mut tree: Value| {
        let partners = [matriarch_chaos::cluster::spec::store_address(0, cluster.net())];
        tree["raft"] = json!({"self_addr": null, "bind_addr": null, "partner_addrs": partners});
        tree
    };
    let mut same_name = client(elsewhere(91));
    matriarch_chaos::cluster::spec::merge(
        &mut same_name,
        &json!({"postgresql": {"data_dir": cluster.dir().join("x1/data")}}),
    );
    let (end, log) = other(&cluster, node, "x1", &same_name).await;
    assert_eq!(end, Some(1), "{log}");
    assert!(log.contains("there is already a node named 'n1' running"), "{log}");
    let mut same_data = client(elsewhere(92));
    matriarch_chaos::cluster::spec::merge(&mut same_data, &json!({"name": "n2"}));
    let (end, log) = other(&cluster, node, "x2", &same_data).await;
    assert_eq!(end, Some(1), "{log}");
    assert!(log.contains("another matriarch (process") && log.contains("data directory"), "{log}");
    assert_eq!(node.postmaster(), pid);
    cluster.wait_healthy(LONG).await.unwrap();
}

/// The leader's disk hangs, simulated by a pipe in place of a file. The daemon still answers, and
/// another node takes over (F108).
#[tokio::test]
async fn a_hung_disk_causes_a_failover() {
    let cluster = THREE.lend().await.unwrap();
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let pipe = leader.dir.join("data.rewind");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::from_raw_mode(0o666)).unwrap();
    let hung = Moment::now();
    let next = cluster.wait_leader(&[&leader.name], LONG).await.unwrap();
    println!("{} led {:?} after the disk hung", next.name, Moment::now().since(hung));
    assert_eq!(leader.code("/liveness").await, 200, "its loop must go on");
    wait_no_writes(&cluster, leader, LONG).await;
    workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
    assert_one_writer(&workload.stop().await);
    // Only the end of the daemon frees the thread that waits for the pipe.
    leader.kill();
    std::fs::remove_file(pipe).unwrap();
}
