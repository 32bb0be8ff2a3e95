//! Clients behind PgBouncer when something fails: they wait for the next primary, but not for ever.

use std::time::Duration;

use matriarch_chaos::cluster::pgbouncer::{PgBouncer, section};
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::fault::processes::StoppedThread;
use matriarch_chaos::workload::applications::Applications;
use matriarch_chaos::{BorrowedCluster, Cluster, until};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;

use crate::pgbouncer::{CLUSTER, STATEMENT, TIMEOUT, configure, vacant, wait_for_server};
use crate::{LIKE_PATRONI, ONE};

/// The longest time that clients may wait in these tests.
const PAUSE: Duration = Duration::from_secs(20);
/// A switchover takes about this long, in milliseconds. Something is killed at a random moment of it.
const SWITCHOVER: u64 = 600;
/// With this setting, PgBouncer does not try again during a test after a failed login.
const LONG_LOGIN_RETRY: &str = "server_login_retry = 600";

/// The other members pause PgBouncer, and the next leader ends the pause.
/// The lease must run out, so that the pause is long enough to be seen.
#[tokio::test]
async fn clients_wait_while_the_host_of_the_leader_is_dead() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    configure(&cluster, &[section(&cluster, &[bouncer.address])], &[&bouncer]).await;
    let leader = cluster.roles().await.unwrap().0;
    let session = SqlSession::open(bouncer.address, STATEMENT).await.unwrap();
    leader.kill();
    let paused = until(TIMEOUT, "the pause", async || Ok(bouncer.is_paused().await?.then_some(())));
    cluster.explain(paused.await).unwrap();
    let rows = session.rows("select inet_server_addr()", STATEMENT).await;
    let next = cluster.explain(rows).unwrap().concat();
    let expected = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    assert_eq!(next, [expected.postgres.ip().to_string()]);
    assert!(!bouncer.is_paused().await.unwrap());
    // The pause of another member can arrive late. PgBouncer must still get its own setting back.
    let console = bouncer.console().await.unwrap();
    console.run("PAUSE postgres").await.unwrap();
    leader.start().unwrap();
    let restored = until(TIMEOUT, "server_login_retry", async || {
        let value = console.column("SHOW CONFIG", "server_login_retry", "value").await?;
        Ok((value == "15" && !bouncer.is_paused().await?).then_some(()))
    });
    cluster.explain(restored.await).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// After a crash, the exiting backends keep the daemon's main thread from a CPU. The pause must not wait for it:
/// PgBouncer would fail to log in first, and disconnect clients that have no transaction.
#[tokio::test]
async fn the_pause_after_a_crash_does_not_need_the_main_thread() {
    let (cluster, bouncer) = single_node().await;
    let leader = &cluster.nodes[0];
    let daemon = leader.pid().unwrap();
    // Outside a system call (-1), the thread may hold a lock that the other threads need.
    let stopped = until(TIMEOUT, "a stop in a system call", async || {
        let stopped = StoppedThread::take(daemon)?;
        match std::fs::read_to_string(format!("/proc/{daemon}/syscall"))?.starts_with("-1") {
            true => stopped.release().map(|()| None),
            false => Ok(Some(stopped)),
        }
    });
    let stopped = stopped.await.unwrap();
    leader.kill_postmaster();
    let paused = until(TIMEOUT, "the pause", async || Ok(bouncer.is_paused().await?.then_some(()))).await;
    stopped.release().unwrap();
    cluster.explain(paused).unwrap();
    let session = SqlSession::open(bouncer.address, STATEMENT).await.unwrap();
    assert_eq!(cluster.explain(session.rows("select 1", STATEMENT).await).unwrap().concat(), ["1"]);
}

/// Starts a single node with a PgBouncer.
async fn single_node() -> (BorrowedCluster, PgBouncer) {
    let cluster = ONE.lend().await.unwrap().without_clients("its tests count the logins");
    let bouncer = PgBouncer::start(&cluster, 0, None, LONG_LOGIN_RETRY).await.unwrap();
    configure(&cluster, &[section(&cluster, &[bouncer.address])], &[&bouncer]).await;
    (cluster, bouncer)
}

/// Restarts the primary. Runs `meanwhile` in its `before_stop`, so before the daemon pauses PgBouncer.
async fn restart_after<T>(cluster: &Cluster, meanwhile: impl Future<Output = T>) -> T {
    let leader = &cluster.nodes[0];
    let hold = leader.dir.join("hold");
    let wait = format!("sh -c 'touch {0}; while [ -e {0} ]; do sleep 0.02; done'", hold.display());
    leader
        .edit(&json!({"postgresql": {"before_stop": wait, "pg_ctl_timeout": 600}, "tags": {"held": true}}))
        .unwrap();
    leader.signal(Signal::HUP);
    let reloaded = async || Ok(leader.get("/patroni").await?.body.contains("held").then_some(()));
    until(TIMEOUT, "the new settings", reloaded).await.unwrap();
    let held = async {
        let stops = until(TIMEOUT, "before_stop", async || {
            Ok((hold.exists() && leader.get("/patroni").await?.json()["state"] == "restarting").then_some(()))
        });
        cluster.explain(stops.await).unwrap();
        let result = meanwhile.await;
        std::fs::remove_file(&hold).unwrap();
        result
    };
    let body = json!({});
    let (answer, result) = tokio::join!(leader.send("POST", "/restart", &body), held);
    assert_eq!(answer.unwrap().status, 200, "{}", cluster.report());
    result
}

/// Before a planned stop, clients work during the checkpoint and `before_stop`. A crash in this time pauses them
/// like any other crash.
#[tokio::test]
async fn a_crash_before_a_planned_stop_pauses_at_once() {
    let (cluster, bouncer) = single_node().await;
    let crash = async {
        cluster.nodes[0].kill_postmaster();
        until(TIMEOUT, "the pause", async || Ok(bouncer.is_paused().await?.then_some(()))).await
    };
    cluster.explain(restart_after(&cluster, crash).await).unwrap();
    wait_for_server(&cluster, &bouncer, &cluster.nodes[0]).await;
}

/// Replaces a PgBouncer by one with a wrong address.
async fn restart_with_wrong_address(cluster: &Cluster, bouncer: PgBouncer) -> PgBouncer {
    let first_file = cluster.dir().join("pgbouncer/first.ini");
    std::fs::write(&first_file, format!("[databases]\npostgres = host={} port=1\n", vacant(cluster)))
        .unwrap();
    drop(bouncer);
    PgBouncer::start(cluster, 0, Some(&first_file), LONG_LOGIN_RETRY).await.unwrap()
}

#[tokio::test]
async fn a_pgbouncer_that_is_restarted_during_a_planned_stop_gets_the_address() {
    let (cluster, bouncer) = single_node().await;
    let replace = async {
        let log = cluster.dir().join("pgbouncer/log0");
        let logins = || std::fs::read_to_string(&log).unwrap().matches("login attempt: db=pgbouncer").count();
        let before = logins();
        let bouncer = restart_with_wrong_address(&cluster, bouncer).await;
        // One of the logins is that of this test.
        until(TIMEOUT, "the daemon's login", async || Ok((logins() >= before + 2).then_some(())))
            .await
            .unwrap();
        bouncer
    };
    let bouncer = restart_after(&cluster, replace).await;
    wait_for_server(&cluster, &bouncer, &cluster.nodes[0]).await;
}

/// A client comes before the daemon. PgBouncer must not wait `server_login_retry` after its failed login.
#[tokio::test]
async fn a_restarted_pgbouncer_does_not_wait_after_a_failed_login() {
    let (cluster, bouncer) = single_node().await;
    let leader = &cluster.nodes[0];
    let thread = StoppedThread::take(leader.thread("routing").unwrap()).unwrap();
    let bouncer = restart_with_wrong_address(&cluster, bouncer).await;
    let failed = until(TIMEOUT, "a failed login", async || {
        let _ = SqlSession::open(bouncer.address, Duration::from_millis(200)).await;
        Ok(std::fs::read_to_string(cluster.dir().join("pgbouncer/log0"))?
            .contains("connect failed")
            .then_some(()))
    });
    failed.await.unwrap();
    thread.release().unwrap();
    wait_for_server(&cluster, &bouncer, leader).await;
}

/// A frozen daemon that goes on first sees the end of its Postgres, and pauses PgBouncer. It must end
/// this pause itself: here the other members do not know this PgBouncer.
#[tokio::test]
async fn a_daemon_that_was_frozen_leaves_no_pause() {
    let cluster = CLUSTER.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    let mut section = section(&cluster, &[bouncer.address]);
    section["pause_timeout"] = json!(600);
    configure(&cluster, &[section], &[&bouncer]).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    for replica in &replicas {
        replica.edit(&json!({"pgbouncer": null})).unwrap();
        replica.signal(Signal::HUP);
    }
    leader.signal(Signal::STOP);
    cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    leader.signal(Signal::CONT);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let resumed =
        until(TIMEOUT, "the end of the pause", async || Ok((!bouncer.is_paused().await?).then_some(())));
    cluster.explain(resumed.await).unwrap();
}

/// No other member may lead. The pause ends after `pause_timeout`, and clients go on with the next
/// primary.
#[tokio::test]
async fn clients_wait_no_longer_than_the_limit() {
    let cluster = CLUSTER.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    let mut section = section(&cluster, &[bouncer.address]);
    section["pause_timeout"] = json!(2);
    configure(&cluster, &[section], &[&bouncer]).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    let set_tags = |nofailover: bool| {
        for replica in &replicas {
            replica.edit(&json!({"tags": {"nofailover": nofailover}})).unwrap();
            replica.signal(Signal::HUP);
        }
    };
    set_tags(true);
    for replica in &replicas {
        let tagged = async || Ok(replica.get("/patroni").await?.body.contains("nofailover").then_some(()));
        until(TIMEOUT, "the tags", tagged).await.unwrap();
    }
    leader.kill();
    let is_paused = async |wanted: bool| {
        let seen =
            until(TIMEOUT, "PgBouncer", async || Ok((bouncer.is_paused().await? == wanted).then_some(())));
        cluster.explain(seen.await).unwrap();
    };
    is_paused(true).await;
    is_paused(false).await;
    set_tags(false);
    leader.start().unwrap();
    let served = until(TIMEOUT, "an answer of the next primary", async || {
        let session = SqlSession::open(bouncer.address, STATEMENT).await?;
        Ok(Some(session.rows("select 1", STATEMENT).await?))
    });
    cluster.explain(served.await).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// What is killed during a switchover.
#[derive(Debug, Clone, Copy)]
enum Victim {
    /// The daemon of the old leader.
    Daemon,
    /// The host of the new leader.
    Candidate,
    /// PgBouncer, which is started again.
    PgBouncer,
}

/// Kills something at a random moment of a switchover. `MATRIARCH_CHAOS_KILLS` is the number of
/// switchovers, usually 1. Clients go on each time, and wait no longer than the limit.
async fn kill_during_switchovers(cluster: &Cluster, victim: Victim) {
    // With another address for each victim, `configure` finds no old line in the log.
    let start = async || PgBouncer::start(cluster, victim as u8, None, "").await.unwrap();
    let mut bouncer = start().await;
    let mut section = section(cluster, &[bouncer.address]);
    section["pause_timeout"] = json!(PAUSE.as_secs() - victim as u64);
    configure(cluster, &[section], &[&bouncer]).await;
    let kills = std::env::var("MATRIARCH_CHAOS_KILLS").map_or(1, |count| count.parse().unwrap());
    for _ in 0..kills {
        let (leader, replicas) = cluster.roles().await.unwrap();
        let candidate = replicas[0];
        let clients = Applications::start(leader, &[bouncer.address], 1).await.unwrap();
        let mut asked = JoinSet::new();
        let (body, rest) = (json!({"leader": leader.name, "candidate": candidate.name}), leader.rest);
        let client = leader.client();
        asked.spawn(async move {
            // The answer may not come.
            let _ = client.request(rest, "POST", "/switchover", Some(&body.to_string()), TIMEOUT).await;
        });
        let moment = Duration::from_millis(fastrand::u64(0..SWITCHOVER));
        tokio::time::sleep(moment).await;
        match victim {
            Victim::Daemon => leader.kill_coordinator(),
            Victim::Candidate => candidate.kill(),
            Victim::PgBouncer => {
                drop(bouncer);
                bouncer = start().await;
            }
        }
        cluster.explain(clients.work().await).unwrap();
        match victim {
            Victim::Daemon => leader.start().unwrap(),
            Victim::Candidate => candidate.start().unwrap(),
            Victim::PgBouncer => {}
        }
        // The request may still be in the store. A new daemon then begins the switchover, with a new pause.
        asked.join_all().await;
        let is_over = until(TIMEOUT, "the end of the switchover", async || {
            let request = cluster.store.get(&cluster.key("failover")).await?;
            Ok(request.is_none_or(|request| !request.value.contains("leader")).then_some(()))
        });
        cluster.explain(is_over.await).unwrap();
        cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
        cluster.explain(clients.work().await).unwrap();
        let seen = clients.end().await;
        println!(
            "{victim:?} after {moment:?}: {} errors, longest wait {:?}",
            seen.failed.len(),
            seen.longest
        );
        assert!(!bouncer.is_paused().await.unwrap(), "{}", cluster.report());
        assert!(seen.longest < PAUSE, "{}", cluster.report());
    }
}

#[tokio::test]
async fn clients_go_on_if_something_dies_during_a_switchover() {
    let cluster = CLUSTER.lend().await.unwrap();
    for victim in [Victim::PgBouncer, Victim::Daemon, Victim::Candidate] {
        kill_during_switchovers(&cluster, victim).await;
    }
}
