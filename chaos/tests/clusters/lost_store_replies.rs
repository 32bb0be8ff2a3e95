//! Answers of the store that are lost or arrive late. One node reaches etcd through a proxy in this
//! program, which can delay or drop the answers.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use matriarch_chaos::cluster::net::ETCD;
use matriarch_chaos::workload::InsertOutcome;
use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_dcs::Moment;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

const LONG: Duration = Duration::from_secs(90);

/// If `held` is true, answers are delayed. `passed` counts how often delayed answers were released.
#[derive(Clone, Copy, Default)]
struct DelaySwitch {
    held: bool,
    passed: u32,
}

/// The state that all connections of a proxy share.
#[derive(Default)]
struct ProxyState {
    /// Delay all answers after the first request that contains these bytes.
    after: Mutex<Option<Vec<u8>>>,
    gate: watch::Sender<DelaySwitch>,
    /// Counts how often an answer was delayed.
    kept: watch::Sender<usize>,
    /// Closes all connections when it changes. Delayed answers are then lost.
    lost: watch::Sender<()>,
}

/// The proxy between one node and the store.
struct StoreProxy {
    address: SocketAddr,
    wires: Arc<ProxyState>,
    _until_dropped: JoinSet<()>,
}

impl StoreProxy {
    async fn to(store: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let wires = Arc::<ProxyState>::default();
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, store, wires.clone()));
        Self { address, wires, _until_dropped: serving }
    }

    fn hold(&self) {
        self.wires.kept.send_replace(0);
        self.wires.gate.send_modify(|gate| gate.held = true);
    }

    fn hold_after(&self, asked: &str) {
        *self.wires.after.lock().unwrap() = Some(asked.as_bytes().to_vec());
    }

    async fn holds_some(&self) {
        let mut kept = self.wires.kept.subscribe();
        tokio::time::timeout(LONG, kept.wait_for(|kept| *kept > 0)).await.unwrap().unwrap();
    }

    /// Delivers the delayed answers. Later ones are delayed again.
    fn pass(&self) {
        self.wires.gate.send_modify(|gate| gate.passed += 1);
    }

    fn release(&self) {
        self.wires.gate.send_modify(|gate| gate.held = false);
    }

    /// Drops the delayed answers.
    fn lose(&self) {
        self.wires.lost.send_replace(());
        self.release();
    }
}

async fn serve(listener: TcpListener, store: SocketAddr, wires: Arc<ProxyState>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((node, _)) = accepted {
                connections.spawn(pass(node, store, wires.clone()));
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn pass(node: TcpStream, store: SocketAddr, wires: Arc<ProxyState>) {
    let mut lost = wires.lost.subscribe();
    let Ok(store) = TcpStream::connect(store).await else { return };
    let ((mut asks, mut hears), (mut answers, mut told)) = (node.into_split(), store.into_split());
    let requests = async {
        let mut bytes = vec![0; 65_536];
        while let Ok(count @ 1..) = asks.read(&mut bytes).await {
            let asked = &bytes[..count];
            let is_in = |wanted: &mut Vec<u8>| asked.windows(wanted.len()).any(|part| part == wanted);
            if wires.after.lock().unwrap().take_if(is_in).is_some() {
                wires.gate.send_modify(|gate| gate.held = true);
            }
            if told.write_all(asked).await.is_err() {
                break;
            }
        }
    };
    let replies = async {
        let (mut bytes, mut kept) = (vec![0; 65_536], Vec::new());
        let mut gate = wires.gate.subscribe();
        let mut passed = gate.borrow().passed;
        loop {
            tokio::select! {
                read = answers.read(&mut bytes) => match read {
                    Ok(count @ 1..) => kept.extend_from_slice(&bytes[..count]),
                    _ => break,
                },
                _ = gate.changed() => {}
            }
            let now = *gate.borrow_and_update();
            if now.held && now.passed == passed {
                wires.kept.send_modify(|count| *count += 1);
                continue;
            }
            passed = now.passed;
            if hears.write_all(&std::mem::take(&mut kept)).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = requests => {}
        () = replies => {}
        _ = lost.changed() => {}
    }
}

/// Starts two nodes, of which the first leads. The second reaches the store through the proxy.
async fn start() -> (Cluster, StoreProxy) {
    let spec = Spec { cached_initdb: true, ..Spec::like_patroni(2) };
    let cluster = Cluster::in_slot(spec.own("a member reaches the store through a relay")).await.unwrap();
    let line = StoreProxy::to((cluster.net().front(1), ETCD).into()).await;
    let hosts = [line.address.to_string()];
    cluster.nodes[1].edit(&json!({"etcd3": {"hosts": hosts, "use_proxies": true}})).unwrap();
    cluster.nodes[0].start().unwrap();
    cluster.wait_leader(&[], LONG).await.unwrap();
    cluster.nodes[1].start().unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    (cluster, line)
}

#[tokio::test]
async fn lost_and_late_replies_make_no_second_writer() {
    let (cluster, line) = start().await;
    a_leader_key_whose_reply_was_lost_is_adopted_later(&cluster, &line).await;
    cluster.nodes[1].sql("drop table writes").await.unwrap();
    an_old_answer_does_not_prolong_a_lease(&cluster, &line).await;
}

async fn leads(cluster: &Cluster, node: &ClusterNode) -> bool {
    let key = cluster.store.get(&cluster.key("leader")).await.unwrap();
    key.is_some_and(|key| key.value == node.name)
}

/// F02: the store gives the leader key to a candidate, but the answer is lost. The candidate takes
/// no writes until it knows that it is the leader.
async fn a_leader_key_whose_reply_was_lost_is_adopted_later(cluster: &Cluster, line: &StoreProxy) {
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    line.hold_after(&cluster.key("leader"));
    first.kill();
    let given =
        until(LONG, "the lead to be given away", async || Ok(leads(cluster, second).await.then_some(())));
    cluster.explain(given.await).unwrap();
    assert_eq!(second.cell("select pg_is_in_recovery()").await.unwrap(), "t", "it cannot know that it leads");
    line.lose();
    cluster.explain(cluster.wait_leader(&[&first.name], LONG).await).unwrap();
    cluster.explain(workload.wait_acks_after(Moment::now(), LONG).await).unwrap();
    first.start().unwrap();
    cluster.wait_healthy(LONG).await.unwrap();
    cluster.explain(one_writer(&workload.stop().await)).unwrap();
}

/// F81: the answer to a lease renewal arrives late, and then the lease is revoked. The renewal
/// counts from the time of the request, so the leader stops before the lease would have expired.
async fn an_old_answer_does_not_prolong_a_lease(cluster: &Cluster, line: &StoreProxy) {
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let (old, next) = (&cluster.nodes[1], &cluster.nodes[0]);
    let key = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    line.hold();
    let held = Moment::now();
    line.holds_some().await;
    // Delay the answer by half a `ttl`. If the lease counted from its arrival, it would be too long
    // by this time.
    tokio::time::sleep(cluster.ttl() / 2).await;
    line.pass();
    // On a slow machine the lease has already expired.
    let _ = cluster.store.revoke(key.lease).await;
    let ended = until(LONG, "the end of the old leader's writes", async || {
        let standby = old.cell("select pg_is_in_recovery()").await;
        Ok(standby.map_or(old.postmaster().is_none(), |answer| answer == "t").then_some(()))
    });
    cluster.explain(ended.await).unwrap();
    cluster.explain(cluster.wait_leader(&[&old.name], LONG).await).unwrap();
    let records = workload.stop().await;
    let by_the_old = records.iter().filter(|record| record.server == old.postgres);
    let last =
        by_the_old.filter(|record| record.outcome == InsertOutcome::Ok).map(|record| record.sent).max();
    let went_on = last.unwrap().since(held);
    println!("it wrote on for {went_on:?}");
    // Counted from the arrival of the answer, the lease would have lasted half a `ttl` longer.
    assert!(went_on < cluster.ttl() * 5 / 4, "{went_on:?}");
    line.release();
    assert_eq!(cluster.wait_healthy(LONG).await.unwrap().name, next.name);
}
