//! The stores for the tests: in memory, real etcd servers, or members of the embedded store on
//! loopback ports. Tests can also change keys directly, as an operator would.

#![allow(dead_code, reason = "each test program uses its own part")]

pub mod members;
#[path = "../../../chaos/src/cluster/packages.rs"]
pub mod packages;
pub mod servers;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use matriarch_config::{Endpoints, EtcdConfig, NodeName, StoreConfig};
use matriarch_dcs::{
    AcquireResult, ClusterKeys, Dcs, EmbeddedMember, FaultQueue, Leadership, MemoryStore, Moment, RecordKey,
    RenewError, StoreError, StoreSession, TimelineClaim, WatchedView,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub const TIMEOUT: Duration = Duration::from_secs(10);

/// A store and a scope in it that no other test uses.
#[derive(Clone)]
pub struct StoreFixture {
    pub store: BackendKind,
    pub keys: ClusterKeys,
}

#[derive(Clone)]
#[allow(clippy::large_enum_variant, reason = "a test")]
pub enum BackendKind {
    Memory(MemoryStore),
    Etcd(StoreConfig),
    /// The members; each node uses the next one.
    Raft(Vec<EmbeddedMember>),
    /// A client of the members, and one member for direct changes.
    RaftClient(StoreConfig, EmbeddedMember),
}

static SCOPES: AtomicU64 = AtomicU64::new(0);

impl StoreFixture {
    pub fn new(store: BackendKind) -> Self {
        let scope = format!("scope{}", SCOPES.fetch_add(1, Ordering::Relaxed));
        Self { store, keys: ClusterKeys::new("service", &scope) }
    }

    pub async fn node(&self) -> Dcs {
        match &self.store {
            BackendKind::Memory(memory) => Dcs::in_memory(memory.clone(), self.keys.clone(), TIMEOUT),
            BackendKind::Etcd(config) | BackendKind::RaftClient(config, _) => {
                Dcs::connect(config, self.keys.clone(), TIMEOUT).await.unwrap()
            }
            BackendKind::Raft(members) => Dcs::embedded(next(members), self.keys.clone(), TIMEOUT),
        }
    }

    pub async fn faulty(&self) -> (Dcs, FaultQueue) {
        let faults = FaultQueue::default();
        let dcs = match &self.store {
            BackendKind::Memory(memory) => {
                Dcs::in_faulty_memory(memory.clone(), self.keys.clone(), TIMEOUT, faults.clone())
            }
            BackendKind::Etcd(config) | BackendKind::RaftClient(config, _) => {
                Dcs::connect_faulty(config, self.keys.clone(), TIMEOUT, faults.clone()).await.unwrap()
            }
            BackendKind::Raft(members) => {
                Dcs::embedded_faulty(next(members), self.keys.clone(), TIMEOUT, faults.clone())
            }
        };
        (dcs, faults)
    }

    /// Writes a key as an operator would.
    pub async fn put(&self, place: &RecordKey, value: &str) {
        self.put_path(&self.keys.path(place), value).await;
    }

    pub async fn put_path(&self, path: &str, value: &str) {
        match &self.store {
            BackendKind::Memory(memory) => memory.put(path, value),
            BackendKind::Etcd(config) => {
                raw(config).await.put(path, value, None).await.unwrap();
            }
            BackendKind::Raft(members) => next(members).put(path, value).await.unwrap(),
            BackendKind::RaftClient(_, member) => member.put(path, value).await.unwrap(),
        }
    }

    /// Removes a key as an operator would.
    pub async fn delete(&self, place: &RecordKey) {
        let path = self.keys.path(place);
        match &self.store {
            BackendKind::Memory(memory) => memory.delete(&path),
            BackendKind::Etcd(config) => {
                raw(config).await.delete(path, None).await.unwrap();
            }
            BackendKind::Raft(members) => next(members).delete(&path).await.unwrap(),
            BackendKind::RaftClient(_, member) => member.delete(&path).await.unwrap(),
        }
    }

    /// Revokes a lease as an operator would.
    pub async fn revoke(&self, session: &StoreSession) {
        match &self.store {
            BackendKind::Memory(memory) => memory.revoke(session.lease()),
            BackendKind::Etcd(config) => {
                raw(config).await.lease_revoke(session.lease()).await.unwrap();
            }
            BackendKind::Raft(members) => next(members).revoke(session.lease()).await.unwrap(),
            BackendKind::RaftClient(_, member) => member.revoke(session.lease()).await.unwrap(),
        }
    }

    /// Compacts the history of the store.
    pub async fn compact(&self) {
        match &self.store {
            BackendKind::Memory(memory) => memory.compact(),
            BackendKind::Etcd(config) => {
                let mut client = raw(config).await;
                let now = client.get("x", None).await.unwrap().header().unwrap().revision();
                client.compact(now, None).await.unwrap();
            }
            BackendKind::Raft(members) => members.iter().for_each(EmbeddedMember::forget_events),
            BackendKind::RaftClient(_, member) => member.forget_events(),
        }
    }
}

/// The members in turn.
fn next(members: &[EmbeddedMember]) -> &EmbeddedMember {
    static TURN: AtomicUsize = AtomicUsize::new(0);
    &members[TURN.fetch_add(1, Ordering::Relaxed) % members.len()]
}

/// An etcd client on the first server, without the code under test.
pub async fn raw(config: &StoreConfig) -> etcd_client::Client {
    let StoreConfig::Etcd(EtcdConfig { endpoints: Endpoints::Listed { urls, .. }, .. }) = config else {
        panic!("no listed endpoints")
    };
    let mut client = etcd_client::Client::connect([&urls[0]], None).await.unwrap();
    let end = Moment::now() + Duration::from_secs(20);
    while let Err(error) = client.status().await {
        assert!(Moment::now() < end, "waited 20 s in vain for etcd: {error}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    client
}

pub fn etcd(urls: &[String]) -> StoreConfig {
    StoreConfig::Etcd(EtcdConfig {
        endpoints: Endpoints::Listed { urls: urls.to_vec(), fixed: false },
        user: None,
        cacert: None,
        cert: None,
        key: None,
    })
}

pub fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

pub async fn won(dcs: &Dcs, me: &NodeName, session: &StoreSession) -> Leadership {
    let after = Box::pin(dcs.load()).await.unwrap().claim.revision;
    match dcs.acquire(me, session, TimelineClaim { after, ..TimelineClaim::default() }).await.unwrap() {
        AcquireResult::Won(leadership, _) => leadership,
        AcquireResult::HeldBy(other) => panic!("{other} holds the lead"),
        AcquireResult::Late => panic!("there was another leader since"),
    }
}

/// Renews until the store answers, as the daemon does. A single attempt is short, and the machine
/// may be busy.
pub async fn renew(dcs: &Dcs, session: &StoreSession, leadership: &Leadership) -> Moment {
    for _ in 0..50 {
        match dcs.renew(session, leadership).await {
            Ok(sent) => return sent,
            Err(RenewError::Store(_)) => {}
            Err(ended) => panic!("{ended}"),
        }
    }
    panic!("the store never answers");
}

/// Renews a lease. Returns `None` if it has ended. This is an error if it happens earlier than `ttl` after
/// the last renewal.
pub async fn keep(dcs: &Dcs, session: &StoreSession) -> Option<Moment> {
    let (last, end) = (session.renewed(), Moment::now() + Duration::from_secs(20));
    loop {
        match dcs.renew_session(session).await {
            Ok(sent) => return Some(sent),
            Err(StoreError::LeaseGone) => {
                let after = Moment::now().since(last);
                assert!(after >= session.ttl(), "the lease ended {after:?} after a renewal");
                return None;
            }
            Err(error) => assert!(Moment::now() < end, "waited 20 s in vain for a renewal: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Repeats a write until its outcome is known. Use it only for writes that may happen twice.
pub async fn written<T, W: Future<Output = Result<T, StoreError>>>(write: impl Fn() -> W) -> T {
    for _ in 0..50 {
        match write().await {
            Err(StoreError::Unknown(_)) => {}
            done => return done.unwrap(),
        }
    }
    panic!("the store never answers");
}

/// Polls until `holds` returns true; at most 20 s.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Moment::now() + Duration::from_secs(20);
    while !holds() {
        assert!(Moment::now() < end, "waited 20 s in vain until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Follows a cluster and keeps what it has seen.
pub struct Follower {
    pub seen: watch::Receiver<WatchedView>,
    tasks: JoinSet<()>,
}

impl Follower {
    pub fn new(dcs: &Dcs) -> Self {
        let (future, seen) = dcs.follow();
        let mut tasks = JoinSet::new();
        tasks.spawn(future);
        Self { seen, tasks }
    }

    /// Waits for a notification after which `holds`; at most 20 s.
    pub async fn sees(&mut self, what: &str, holds: impl Fn(&WatchedView) -> bool) -> WatchedView {
        let waiting = self.seen.wait_for(|seen| holds(seen));
        if let Ok(seen) = tokio::time::timeout(Duration::from_secs(20), waiting).await {
            return seen.unwrap().clone();
        }
        panic!("waited 20 s in vain to see {what}; last seen: {:?}", *self.seen.borrow())
    }
}

/// True if there is a view and `holds` accepts it.
pub fn view(seen: &WatchedView, holds: impl Fn(&matriarch_dcs::ClusterView) -> bool) -> bool {
    seen.view.as_ref().is_some_and(|view| holds(view))
}
