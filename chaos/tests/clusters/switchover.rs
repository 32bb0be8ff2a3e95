//! Switchovers through REST and through the store, and by a stop of the leader's daemon.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::{Cluster, Spec, StandingCluster, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::THREE;

const TIMEOUT: Duration = Duration::from_secs(60);

/// For tests in which the only standby is the last copy, and etcd outlives both members.
pub static PAIR: StandingCluster = StandingCluster::new(|| Spec::like_patroni(2));

/// After a change of the timeline, each standby receives the current WAL segment again from its beginning. A switch to
/// the next segment sends the standbys the unused rest instead, so it only helps if that is less. With
/// `archive_mode`, which a generated cluster has, PostgreSQL switches at each shutdown.
pub async fn a_switchover_takes_place_early_in_a_wal_segment(cluster: &Cluster) {
    for (written, expected) in [(10_000_000, 0..2_000_000), (3_000_000, 3_000_000..5_000_000)] {
        let (leader, replicas) = cluster.roles().await.unwrap();
        leader.sql("select pg_switch_wal()").await.unwrap();
        let write = format!("select pg_logical_emit_message(true, 'test', repeat('x', {written}))");
        let replayed = format!("select pg_last_wal_replay_lsn() >= '{}'", leader.cell(&write).await.unwrap());
        until(TIMEOUT, "the replay", async || Ok((replicas[0].cell(&replayed).await? == "t").then_some(())))
            .await
            .unwrap();
        cluster
            .switch_over(leader, &json!({"leader": leader.name, "candidate": replicas[0].name}))
            .await
            .unwrap();
        let next = cluster.wait_healthy(TIMEOUT).await.unwrap();
        let offset =
            next.cell("select (pg_walfile_name_offset(pg_last_wal_replay_lsn())).file_offset").await.unwrap();
        assert!(expected.contains(&offset.parse::<u32>().unwrap()), "{written} bytes were written: {offset}");
    }
}

/// Each invalid argument has its own answer (P087). A failover needs a candidate (P091). Unknown
/// candidates and leaders return 412 (P088).
#[tokio::test]
async fn wrong_arguments_are_refused_and_change_nothing() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let name = leader.name.as_str();
    let cases = [
        ("/failover", json!({"leader": ""}), 400, "Failover could be performed only to a specific candidate"),
        (
            "/switchover",
            json!({"candidate": "n2"}),
            400,
            "Switchover could be performed only from a specific leader",
        ),
        (
            "/failover",
            json!({"candidate": "n2", "scheduled_at": "2030-01-01T00:00Z"}),
            400,
            "Failover can't be scheduled",
        ),
        (
            "/switchover",
            json!({"leader": name, "scheduled_at": "soon"}),
            422,
            "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601",
        ),
        (
            "/switchover",
            json!({"leader": name, "scheduled_at": "2030-01-01T00:00"}),
            400,
            "Timezone information is mandatory for the scheduled switchover",
        ),
        (
            "/switchover",
            json!({"leader": name, "scheduled_at": "2020-01-01T00:00+00:00"}),
            422,
            "Cannot schedule switchover in the past",
        ),
        (
            "/switchover",
            json!({"leader": name, "candidate": name}),
            400,
            "Switchover target and source are the same",
        ),
        ("/switchover", json!({"leader": "nobody"}), 412, "leader name does not match"),
        ("/switchover", json!({"leader": name, "candidate": "nobody"}), 412, "candidate does not exists"),
    ];
    for (path, body, status, text) in cases {
        let answer = leader.send("POST", path, &body).await.unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (status, text), "{path} {body}");
    }
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, name);
}

/// A scheduled switchover is accepted and executed (P089), and shown by `/cluster` (P076). DELETE
/// removes it (P090).
#[tokio::test]
async fn a_switchover_can_be_scheduled_taken_back_and_happens_in_time() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let at = async |seconds: u32| {
        leader.cell(&format!("select to_char(now() at time zone 'utc' + interval '{seconds} s', 'YYYY-MM-DD\"T\"HH24:MI:SS\"+00:00\"')")).await
    };
    let late = at(3600).await.unwrap();
    let body = json!({"leader": leader.name, "candidate": replicas[0].name, "scheduled_at": late});
    let answer = leader.send("POST", "/switchover", &body).await.unwrap();
    assert_eq!((answer.status, answer.body.as_str()), (202, "Switchover scheduled"));
    let shown = until(TIMEOUT, "the schedule in /cluster", async || {
        let shown = leader.get("/cluster").await?.json()["scheduled_switchover"].clone();
        Ok((!shown.is_null()).then_some(shown))
    });
    let shown = cluster.explain(shown.await).unwrap();
    assert_eq!(shown, json!({"at": late, "from": leader.name, "to": replicas[0].name}));
    assert_eq!(leader.send("DELETE", "/switchover", &json!({})).await.unwrap().status, 200);
    let gone = until(TIMEOUT, "404 for a second DELETE", async || {
        Ok((leader.send("DELETE", "/switchover", &json!({})).await?.status == 404).then_some(()))
    });
    cluster.explain(gone.await).unwrap();

    let soon = at(8).await.unwrap();
    let body = json!({"leader": leader.name, "candidate": replicas[0].name, "scheduled_at": soon});
    assert_eq!(leader.send("POST", "/switchover", &body).await.unwrap().status, 202);
    cluster.wait_leader(&[&leader.name, &replicas[1].name], TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// A standby that does not answer must not delay a switchover or a restart. By default Postgres
/// would wait for it until `wal_sender_timeout`, one minute.
#[tokio::test]
async fn a_standby_that_does_not_answer_holds_up_no_stop() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let [candidate, third] = replicas[..] else { panic!("three nodes have two replicas") };
    let frozen = async || {
        let receiver =
            third.cell("select pid from pg_stat_get_wal_receiver()").await.unwrap().parse().unwrap();
        process::signal(receiver, Signal::STOP);
        (receiver, Moment::now())
    };
    let (receiver, began) = frozen().await;
    let body = json!({"leader": leader.name, "candidate": candidate.name});
    let answer = leader.send("POST", "/switchover", &body).await.unwrap();
    process::signal(receiver, Signal::CONT);
    assert_eq!(answer.status, 200, "{} {}", answer.body, cluster.report());
    assert!(Moment::now().since(began) < Duration::from_secs(50), "{}", cluster.report());
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, candidate.name);

    let (receiver, began) = frozen().await;
    let answer = candidate.send("POST", "/restart", &json!({})).await.unwrap();
    process::signal(receiver, Signal::CONT);
    assert_eq!(answer.status, 200, "{} {}", answer.body, cluster.report());
    assert!(Moment::now().since(began) < Duration::from_secs(50), "{}", cluster.report());

    // After a restart of the leader no standby streams from it yet. The switchover waits until one
    // does. A request for a failover that names the leader is a switchover too (P093).
    let body = json!({"leader": candidate.name, "candidate": leader.name});
    let answer = candidate.send("POST", "/failover", &body).await.unwrap();
    assert_eq!(answer.status, 200, "{} {}", answer.body, cluster.report());
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
}

/// Before a switchover the leader runs a checkpoint, which can take minutes. Until it stops, it
/// accepts writes, health checks report it as primary, and other requests work. The request has the old
/// format `leader:candidate` (P031).
#[tokio::test]
async fn the_checkpoint_before_a_switchover_costs_no_writes() {
    let cluster = THREE.lend().await.unwrap();
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(100)).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let sql = "select pid from pg_stat_activity where backend_type = 'checkpointer'";
    let checkpointer = leader.cell(sql).await.unwrap().parse().unwrap();
    process::signal(checkpointer, Signal::STOP);
    let request = format!("{}:{}", leader.name, replicas[0].name);
    cluster.store.put(&cluster.key("failover"), &request).await.unwrap();
    let waits = until(TIMEOUT, "the checkpoint", async || {
        let sql = "select count(*) from pg_stat_activity where query = 'CHECKPOINT' and state = 'active'";
        Ok((leader.cell(sql).await? != "0").then_some(()))
    });
    cluster.explain(waits.await).unwrap();
    let began = Moment::now();
    let patch = json!({"postgresql": {"parameters": {"work_mem": "5MB"}}});
    cluster.patch_config(&patch).await.unwrap();
    let set = cluster.wait_answer(leader, "show work_mem", "5MB", TIMEOUT).await;
    let past = async || Ok((Moment::now().since(began) > Duration::from_secs(4)).then_some(()));
    until(TIMEOUT, "four seconds", past).await.unwrap();
    let serves =
        until(TIMEOUT, "the primary", async || Ok((leader.code("/primary").await == 200).then_some(())));
    let serves = serves.await;
    let writes = workload.wait_acks_after(Moment::now(), TIMEOUT).await;
    process::signal(checkpointer, Signal::CONT);
    cluster.explain(set.and(serves).and(writes)).unwrap();
    cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, replicas[0].name);
}

/// All daemons get SIGTERM when a whole cluster is stopped. Then no standby will connect.
#[tokio::test]
async fn a_stopping_leader_does_not_wait_for_a_member_that_stops_too() {
    let cluster = PAIR.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let user = leader.cell("select usename from pg_stat_replication").await.unwrap();
    leader.sql(&format!("alter role {user} nologin")).await.unwrap();
    leader.sql("select pg_terminate_backend(pid, 30000) from pg_stat_replication").await.unwrap();
    leader.signal(Signal::TERM);
    cluster.wait_log(leader, "waiting for a standby", TIMEOUT).await.unwrap();
    replicas[0].stop(TIMEOUT).await.unwrap();
    assert_eq!(leader.wait_end(TIMEOUT).await.unwrap(), Some(0));
    assert!(!leader.log().contains("may lack the last commits"), "{}", cluster.report());

    leader.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    leader.sql(&format!("alter role {user} login")).await.unwrap();
}
