//! Tests the renewal of the leader lease with a store that loses answers.

use std::path::PathBuf;

use config::NodeName;
use dcs::{ClusterKeys, FaultQueue, MemoryStore, RequestFault, RequestKind, Timeline};

use super::*;
use crate::lease::fencer::FencerLaunch;
use crate::postgres::Paths;
use crate::store::StoreConnection;

/// The store moves the leader key to a lease with the new `ttl`, but its answer is lost. The node stays
/// leader in the same epoch.
#[tokio::test]
async fn a_lost_answer_to_a_new_ttl_does_not_end_the_lease() {
    // This is shorter than the pause before a second attempt, so the first lost answer is the result.
    let (time_limit, faults) = (Duration::from_millis(5), FaultQueue::default());
    let keys = ClusterKeys::new("service", "batman");
    let terms = LeaseSettings {
        me: NodeName::new("n1").unwrap(),
        connection: StoreConnection::Nowhere(String::new()),
        keys: keys.clone(),
        ttl: Duration::from_secs(30),
        time_limit,
        paths: Paths::new("/nonexistent/data"),
        fencer: FencerLaunch { program: PathBuf::new(), folder: PathBuf::new() },
    };
    let publish = Arc::new(watch::Sender::new(LeaseState::default()));
    let mut renewer = Renewer::new(terms, publish, Arc::default(), watch::Sender::new(Duration::ZERO));
    renewer.dcs = Some(Dcs::in_faulty_memory(MemoryStore::new(), keys, time_limit, faults.clone()));
    assert!(
        renewer.acquire(TimelineClaim { timeline: Timeline(1), ..TimelineClaim::default() }).await.unwrap()
    );
    let before = renewer.publish.borrow().leading().unwrap().epoch;

    faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
    renewer.set_ttl(Duration::from_secs(20)).await;
    assert_eq!((faults.waiting(), renewer.moving), (0, true));
    for _ in 0..2 {
        renewer.renew().await;
        let state = renewer.publish.borrow().clone();
        assert_eq!(state.leading().map(|held| held.epoch), Some(before));
        assert_eq!(state.session.map(|session| session.ttl()), Some(Duration::from_secs(20)));
    }
    assert!(!renewer.moving);
}

/// The store accepts connections and never answers, so each attempt takes longer than the pause
/// before the next one. A daemon that stops must still get an answer to its last order.
#[tokio::test]
async fn a_release_does_not_wait_for_a_silent_store() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (file, address) = (dir.path().join("n1.yml"), silent.local_addr().unwrap());
    let text = format!(
        "{{scope: batman, name: n1, restapi: {{listen: '127.0.0.1:1', connect_address: '127.0.0.1:1'}}, \
         etcd3: {{host: '{address}'}}, postgresql: {{listen: '127.0.0.1:2', connect_address: '127.0.0.1:2', data_dir: /none, \
         authentication: {{superuser: {{username: a, password: b}}, replication: {{username: c, password: d}}}}}}}}"
    );
    std::fs::write(&file, text).unwrap();
    let store = config::load(Some(&file), std::iter::empty()).unwrap().node.store.unwrap();
    let terms = LeaseSettings {
        me: NodeName::new("n1").unwrap(),
        connection: StoreConnection::Network(Box::new(store)),
        keys: ClusterKeys::new("service", "batman"),
        ttl: Duration::from_secs(30),
        time_limit: Duration::from_secs(1),
        paths: Paths::new("/nonexistent/data"),
        fencer: FencerLaunch { program: PathBuf::new(), folder: PathBuf::new() },
    };
    let publish = Arc::new(watch::Sender::new(LeaseState::default()));
    let renewer = Renewer::new(terms, publish, Arc::default(), watch::Sender::new(Duration::ZERO));
    let ((orders, inbox), (answer, reply)) = (mpsc::channel(4), tokio::sync::oneshot::channel());
    orders.send(LeaseCommand::Release(None, answer)).await.unwrap();
    tokio::select! {
        released = reply => assert!(!released.unwrap().unwrap(), "there was no lease"),
        () = renewer.run(inbox) => panic!("the lease thread has ended"),
        () = tokio::time::sleep(Duration::from_secs(30)) => panic!("the order was not obeyed"),
    }
}
