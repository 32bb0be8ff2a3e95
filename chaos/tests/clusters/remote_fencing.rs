//! A standby has the Postgres of a stopped or ended daemon killed by its fencer, and does not wait for
//! the lease (`matriarch.remote_fencing`).

use std::time::Duration;

use matriarch_chaos::fault::cpu_limit::{DutyCycle, Throttle};
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::{Epoch, Moment, Revision};
use matriarch_fencing::remote::{FencerKey, FencerRequest, FencerVerdict, PACKET};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UdpSocket};

use crate::succession::{ended_before_another_began, successor};

const LONG: Duration = Duration::from_secs(90);
/// Longer than the default, because other tests keep the machine busy.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts three nodes with a lease that is much longer than a failover.
async fn start(spec: Spec) -> Cluster {
    let settings = json!({
        "ttl": 60, "loop_wait": 10, "retry_timeout": 10, "failsafe_mode": true, "failure_timeout": FAILURE_TIMEOUT.as_secs(),
    });
    Cluster::healthy(spec.with_remote_fencing().dcs(&settings).own("remote fencing is in its files"))
        .await
        .unwrap()
}

/// Returns the epoch and the revision of the leader key.
async fn leader_key(cluster: &Cluster) -> (Epoch, Revision) {
    let key = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    (Epoch(key.created.cast_signed()), Revision(key.modified.cast_signed()))
}

async fn fencer_key(cluster: &Cluster, node: &ClusterNode) -> FencerKey {
    let secret = cluster.store.get(&cluster.key("matriarch/secret")).await.unwrap().unwrap();
    FencerKey::derive(&secret.value, &node.name)
}

/// Sends a request to the fencer of a node until it gives a wanted answer.
async fn ask(
    node: &ClusterNode,
    key: &FencerKey,
    request: FencerRequest,
    wanted: fn(&FencerVerdict) -> bool,
) -> FencerVerdict {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let answered = until(LONG, "the answer of the fencer", async || {
        socket.send_to(&request.encode(key), node.rest).await?;
        let mut packet = [0; PACKET];
        tokio::time::timeout(Duration::from_secs(1), socket.recv(&mut packet)).await??;
        let verdict = FencerVerdict::decode(&packet, request.epoch, key).map(|(_, verdict)| verdict);
        anyhow::ensure!(verdict.as_ref().is_some_and(wanted), "it answers {verdict:?}");
        Ok(verdict)
    });
    answered.await.unwrap_or_else(|error| panic!("{error:#}\n{}", node.log()))
}

/// Waits until the fencer of the leader answers standbys.
async fn wait_answering(cluster: &Cluster, leader: &ClusterNode) {
    let request = FencerRequest { nonce: 1, epoch: leader_key(cluster).await.0, kill: None };
    ask(leader, &fencer_key(cluster, leader).await, request, |verdict| {
        *verdict == FencerVerdict::DaemonPresent
    })
    .await;
}

/// Requests with a wrong secret or an old epoch are refused and logged once. A correct one does not
/// kill the Postgres of a daemon that runs.
async fn refuses_wrong_requests(cluster: &Cluster, leader: &ClusterNode) {
    let (key, (epoch, _)) = (fencer_key(cluster, leader).await, leader_key(cluster).await);
    let kill = FencerRequest { nonce: 1, epoch, kill: Some(Moment::default()) };
    let (wrong, old) =
        (FencerKey::derive("a guess", &leader.name), FencerRequest { epoch: Epoch(epoch.0 - 1), ..kill });
    for _ in 0..3 {
        ask(leader, &wrong, kill, |verdict| *verdict == FencerVerdict::WrongSecret).await;
        assert_eq!(ask(leader, &key, old, |_| true).await, FencerVerdict::OtherEpoch(epoch));
        assert_eq!(ask(leader, &key, kill, |_| true).await, FencerVerdict::DaemonPresent);
    }
    for reason in ["it was not signed with the secret of the members", "the request names another epoch"] {
        cluster.wait_log(leader, reason, LONG).await.unwrap();
        assert_eq!(leader.log().matches(reason).count(), 1, "{}", leader.log());
    }
}

/// Makes 1000 health checks while 3000 requests are begun and not finished, and garbage arrives on
/// the ports of the REST API, the fencer, Postgres and the store.
async fn stays_healthy_under_garbage(leader: &ClusterNode) {
    let store = std::net::SocketAddr::new(leader.rest.ip(), matriarch_chaos::cluster::net::RAFT);
    let (socket, mut open) =
        (UdpSocket::bind("127.0.0.1:0").await.unwrap(), std::collections::VecDeque::new());
    let mut failed = Vec::new();
    for check in 0..1000 {
        let garbage: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(1 + check % 100).collect();
        let unfinished = [(leader.rest, b"GET /primary HTTP/1.1\r\nHost:".as_slice()); 3];
        let others = [leader.rest, leader.postgres, store].map(|address| (address, garbage.as_slice()));
        for (address, bytes) in unfinished.into_iter().chain(others.into_iter().filter(|_| check % 10 == 0)) {
            let mut stream = TcpStream::connect(address).await.unwrap();
            // The server may close the connection at once.
            let _ = stream.write_all(bytes).await;
            open.push_back(stream);
        }
        // More than the server keeps, and fewer than the usual limit of open files.
        open.drain(..open.len().saturating_sub(700));
        socket.send_to(&garbage, leader.rest).await.unwrap();
        let code = matriarch_chaos::cluster::http::request(
            leader.rest,
            "GET",
            "/primary",
            None,
            Duration::from_secs(20),
        )
        .await
        .map(|answer| answer.status);
        failed.extend((!matches!(code, Ok(200))).then(|| format!("{check}: {code:?}")));
    }
    assert!(failed.is_empty(), "{failed:?}\n{}", leader.log());
}

#[tokio::test]
async fn a_daemon_that_is_slow_replaced_or_under_attack_keeps_its_postgres() {
    let cluster = start(Spec::generated(3).asynchronous("only then is a short lease made longer")).await;
    let leader = cluster.roles().await.unwrap().0;
    let postmaster = leader.postmaster();
    let keeps_postgres = async |after: &str| {
        assert_eq!(
            cluster.wait_healthy(LONG).await.unwrap().name,
            leader.name,
            "{after}\n{}",
            cluster.report()
        );
        assert_eq!(leader.postmaster(), postmaster, "{after}\n{}", cluster.report());
        wait_answering(&cluster, leader).await;
    };
    keeps_postgres("the start").await;
    refuses_wrong_requests(&cluster, leader).await;
    stays_healthy_under_garbage(leader).await;
    keeps_postgres("garbage").await;

    let pid = leader.pid().unwrap();
    let share = DutyCycle { runs: Duration::from_millis(20), stopped: Duration::from_millis(380) };
    let starved = Throttle::processes(move || vec![pid], share);
    tokio::time::sleep(FAILURE_TIMEOUT * 2).await;
    drop(starved);
    keeps_postgres("a slow daemon").await;

    // P162: the next daemon continues with the running Postgres.
    assert_eq!(leader.send("POST", "/matriarch/handover", &json!({})).await.unwrap().status, 202);
    assert_eq!(leader.wait_end(LONG).await.unwrap(), Some(0));
    tokio::time::sleep(FAILURE_TIMEOUT * 3).await;
    leader.start().unwrap();
    keeps_postgres("a handover").await;

    leader.kill_coordinator();
    leader.start().unwrap();
    keeps_postgres("a crash and a restart").await;

    // A short lease is replaced by a longer one for a handover.
    let long = leader_key(&cluster).await;
    cluster.patch_config(&json!({"ttl": 6})).await.unwrap();
    let moved = until(LONG, "the short lease", async || {
        Ok(Some(leader_key(&cluster).await).filter(|key| *key != long))
    });
    let short = cluster.explain(moved.await).unwrap();
    assert_eq!(leader.send("POST", "/matriarch/handover", &json!({})).await.unwrap().status, 202);
    leader.wait_end(LONG).await.unwrap();
    assert!(leader_key(&cluster).await > short, "{}", leader.log());
    leader.start().unwrap();
    keeps_postgres("a handover with a short ttl").await;
}

#[tokio::test]
async fn a_standby_has_postgres_killed_only_if_an_election_can_follow() {
    let cluster = start(Spec { cached_initdb: true, ..Spec::like_patroni(3) }).await;
    a_frozen_or_killed_daemon_is_replaced_long_before_its_lease_ends(&cluster).await;
    an_answer_is_outdated_when_postgres_runs_again(&cluster).await;
    restart_daemons_of_standbys(&cluster).await;
    postgres_is_not_killed_while_the_store_does_not_answer(&cluster).await;
}

/// A daemon that was frozen as the leader gives no vote, and that alone would prevent a kill. A new daemon votes.
async fn restart_daemons_of_standbys(cluster: &Cluster) {
    for standby in cluster.roles().await.unwrap().1 {
        standby.kill_coordinator();
        standby.start().unwrap();
        let follows = async || Ok((standby.code("/replica").await == 200).then_some(()));
        cluster.explain(until(LONG, "the next daemon", follows).await).unwrap();
    }
}

async fn a_frozen_or_killed_daemon_is_replaced_long_before_its_lease_ends(cluster: &Cluster) {
    // The frozen daemon comes second: until its old lease ends, it gives no vote in failsafe mode.
    for signal in [Signal::KILL, Signal::STOP] {
        let old = cluster.wait_healthy(LONG).await.unwrap();
        wait_answering(cluster, old).await;
        old.sql("drop table if exists writes").await.unwrap();
        let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
        let injected = Moment::now();
        if signal == Signal::STOP {
            old.signal(signal);
        } else {
            old.kill_coordinator();
        }
        let next = successor(cluster, old).await;
        let took = Moment::now().since(injected);
        assert_eq!(matriarch_chaos::cluster::process::working_within(&old.data()), Vec::<i32>::new());
        workload.wait_acks_after(Moment::now(), LONG).await.unwrap();
        println!(
            "{signal:?}: {} led after {took:?}; longest gap {:?}",
            next.name,
            workload.outage_since(injected)
        );
        assert!(took < cluster.ttl() / 2, "the lease decided: {took:?}\n{}", cluster.report());
        if signal == Signal::STOP {
            old.signal(Signal::CONT);
        } else {
            old.start().unwrap();
        }
        cluster.explain(cluster.wait_streaming(old, next, LONG).await).unwrap();
        let records = workload.stop().await;
        ended_before_another_began(&records, old);
        one_writer(&records).unwrap();
    }
}

/// The test has Postgres killed, as a standby that is then too slow to delete the key. The daemon wakes
/// up and starts Postgres again, but not under the key that the answer names.
async fn an_answer_is_outdated_when_postgres_runs_again(cluster: &Cluster) {
    cluster.wait_healthy(LONG).await.unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    wait_answering(cluster, leader).await;
    let (key, (epoch, revision)) = (fencer_key(cluster, leader).await, leader_key(cluster).await);
    cluster.nodes.iter().for_each(|node| node.signal(Signal::STOP));
    let request = FencerRequest { nonce: 1, epoch, kill: None };
    let absent =
        ask(leader, &key, request, |verdict| matches!(verdict, FencerVerdict::DaemonAbsent(_))).await;
    let FencerVerdict::DaemonAbsent(since) = absent else { panic!("{absent:?}") };
    let recorded = FencerRequest { kill: Some(Moment(since.0 - 1)), ..request };
    assert_eq!(ask(leader, &key, recorded, |_| true).await, absent, "a request from an earlier absence");
    let kill = FencerRequest { kill: Some(since), ..request };
    let fenced = ask(leader, &key, kill, |verdict| matches!(verdict, FencerVerdict::Fenced(_))).await;
    assert_eq!((fenced, leader.postmaster()), (FencerVerdict::Fenced(revision), None));

    leader.signal(Signal::CONT);
    let writes = until(LONG, "the primary", async || {
        Ok((leader.cell("select pg_is_in_recovery()").await? == "f").then_some(()))
    });
    cluster.explain(writes.await).unwrap();
    let (same_epoch, written) = leader_key(cluster).await;
    assert!(same_epoch == epoch && written > revision, "{}", leader.log());
    standbys.iter().for_each(|node| node.signal(Signal::CONT));
    assert_eq!(cluster.wait_healthy(LONG).await.unwrap().name, leader.name);
}

/// No election could follow the kill. The standbys do not know that yet, because their next renewal is much later.
async fn postgres_is_not_killed_while_the_store_does_not_answer(cluster: &Cluster) {
    let leader = cluster.wait_healthy(LONG).await.unwrap();
    wait_answering(cluster, leader).await;
    let postmaster = leader.postmaster();
    cluster.store.freeze().unwrap();
    leader.signal(Signal::STOP);
    tokio::time::sleep(FAILURE_TIMEOUT * 3).await;
    assert_eq!(leader.postmaster(), postmaster, "{}", cluster.report());
    leader.signal(Signal::CONT);
    cluster.store.thaw();
}
