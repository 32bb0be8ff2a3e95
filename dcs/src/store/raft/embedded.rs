//! Runs a member of the built-in Raft store in this process, on a thread of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::{Address, RaftConfig};
use raft::eraftpb::{ConfState, Snapshot};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;

use crate::Moment;
use crate::store::raft::command::RaftAction;
use crate::store::raft::event_log::Presence;
use crate::store::raft::log::{MemberIdentity, RaftLog};
use crate::store::raft::member_change::MemberChange;
use crate::store::raft::node::{RaftNode, RaftNodeError};
use crate::store::raft::request::{Introduction, RaftReply, RaftRequest};
use crate::store::raft::security::Security;
use crate::store::raft::state_machine::StateMachine;
use crate::store::raft::ticks::Timing;
use crate::store::raft::transport::{RaftInput, Transport};
use crate::store::raft::watch::RaftWatch;
use crate::store::raft::{join, peer, server};
use crate::store::{StoreError, Txn, Write};

/// Maximum number of inputs that wait for the Raft node.
const INPUTS: usize = 8192;
/// Maximum number of membership changes that wait to be logged.
const CHANGES: usize = 64;
/// Timeout for the requests of an operator.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A member of the Raft store in this process. All clones are the same member. It stops at
/// [`EmbeddedMember::stop`] or when the last clone is dropped. Then requests return
/// [`StoreError::Unreachable`].
#[derive(Clone)]
pub struct EmbeddedMember(Arc<EmbeddedInner>);

struct EmbeddedInner {
    transport: Arc<Transport>,
    /// Stops the member, also when it is dropped.
    stop: watch::Sender<bool>,
    changes: Mutex<mpsc::Receiver<MemberChange>>,
    ended: watch::Receiver<Option<String>>,
}

/// A member of the Raft store, as the member that answered sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMember {
    /// The ID that it created when it first started with an empty directory.
    pub id: u64,
    /// The address at which the other members reach it.
    pub address: String,
    /// True if it is a voter. Otherwise it is a learner that still receives the log.
    pub votes: bool,
    /// True if it is the Raft leader. This is independent of the PostgreSQL leader.
    pub leads: bool,
    /// True if the member that answered can reach it.
    pub reachable: bool,
    /// How long it has been unreachable.
    #[serde(default)]
    pub silent: Duration,
    /// The node's name; empty for a witness.
    #[serde(default)]
    pub name: String,
    /// Its site, if it has one and has connected to the member that answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// True if it is a witness that has connected to the member that answered with its own password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_votes: bool,
}

impl StoreMember {
    /// True if it is a witness that may use `raft.password`. It has no REST API, so no new password can be sent to it.
    #[must_use]
    pub fn needs_store_password_by_hand(&self) -> bool {
        self.name.is_empty() && !self.only_votes
    }
}

impl EmbeddedMember {
    /// Starts a member with a thread of its own, and returns at once. Until the member reaches a
    /// quorum, requests time out with [`StoreError::Unreachable`].
    ///
    /// # Errors
    /// [`StoreError::Settings`] if an address, a certificate or the directory cannot be used, or if
    /// the log is damaged and the others are no majority. Also if other hosts could connect without a password and TLS.
    pub fn start(config: &RaftConfig) -> Result<Self, StoreError> {
        Self::run(config, None)
    }

    /// Like [`EmbeddedMember::start`], but the member never creates a store alone. It waits for the members of
    /// an existing store, and logs `why`: the reason, and what the operator must do.
    ///
    /// # Errors
    /// The same as for [`EmbeddedMember::start`].
    pub fn start_not_alone(config: &RaftConfig, why: String) -> Result<Self, StoreError> {
        Self::run(config, Some(why))
    }

    fn run(config: &RaftConfig, not_alone: Option<String>) -> Result<Self, StoreError> {
        let settings = |why: String| StoreError::Settings(why);
        let address = config.self_addr.as_ref();
        let address = address.ok_or_else(|| settings("raft.self_addr is missing".to_owned()))?;
        let security = Security::of_member(config)?;
        let bind = config.bind_addr.as_ref().unwrap_or(address);
        let listener = listen(bind, security.is_open()).map_err(settings)?;
        if security.is_open() {
            tracing::warn!(
                "the embedded store has no password: every user of this host can change the cluster's settings, and so run \
                 commands as the user of Postgres; write the same raft.password for all members"
            );
        }
        let new_id =
            super::random().ok_or_else(|| settings("the system provides no random numbers".to_owned()))?;
        let log = match config.partner_addrs.iter().filter(|other| *other != address).count() {
            0 | 1 => RaftLog::open(&config.data_dir, new_id),
            _ => RaftLog::open_or_replace(&config.data_dir, new_id),
        };
        let log = log.map_err(|error| settings(error.to_string()))?;
        let others: Vec<String> = config.partner_addrs.iter().map(ToString::to_string).collect();
        let list: BTreeSet<String> = others.iter().cloned().chain([address.to_string()]).collect();
        let introduction = Introduction {
            member: log.identity.member,
            cluster: log.identity.cluster,
            founders: log.identity.founders.clone(),
            list: list.into_iter().collect(),
            known: Vec::new(),
        };
        let (inputs, input_receiver) = mpsc::channel(INPUTS);
        let us = (log.identity.member, config.name.clone().unwrap_or_default(), address.to_string());
        let (change, changes) = mpsc::channel(CHANGES);
        let transport = Arc::new(Transport::new(us, security, (inputs, change), introduction));
        transport.set_site(transport.member, config.site.as_deref());
        let (sender, ended) = watch::channel(None);
        let (stop, mut stopping) = watch::channel(false);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let no_thread = |error: std::io::Error| {
            settings(format!("the embedded store's thread cannot be started: {error}"))
        };
        let runtime = runtime.map_err(no_thread)?;
        let (raft, timing) = (Arc::clone(&transport), timing(config));
        let thread = std::thread::Builder::new().name("raft".to_owned()).spawn(move || {
            let event_log = raft.event_log.clone();
            let member = async {
                tokio::select! {
                    ended = serve(raft, (log, timing), input_receiver, listener, (others, not_alone)) => ended,
                    // Also if all clones are gone.
                    _ = stopping.wait_for(|stop| *stop) => Ok(()),
                }
            };
            let running = std::panic::catch_unwind(AssertUnwindSafe(|| runtime.block_on(member)));
            event_log.set_reachable(Presence::Ended);
            let why = match running {
                Ok(Ok(())) => "it was stopped".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(panic) => {
                    format!("the embedded store found an inconsistency in its own state: {}", text(&panic))
                }
            };
            // This waits for a write to the disk, and closes all connections.
            drop(runtime);
            sender.send_replace(Some(why));
        });
        thread.map_err(no_thread)?;
        Ok(Self(Arc::new(EmbeddedInner { transport, stop, changes: Mutex::new(changes), ended })))
    }

    /// Waits until the member has ended, and returns the reason. If [`EmbeddedMember::stop`] was not
    /// called, the process must exit with this message, because its disk or memory may be damaged.
    pub async fn ended(&self) -> String {
        let mut ended = self.0.ended.clone();
        let why = ended.wait_for(Option::is_some).await;
        why.ok().and_then(|why| why.clone()).unwrap_or_else(|| "its thread is gone".to_owned())
    }

    /// Returns the members as far as the connections of this one show them, without a request. It does not know which
    /// one leads, and takes each for a voter.
    #[must_use]
    pub fn known_members(&self) -> Vec<StoreMember> {
        let transport = &self.0.transport;
        let (others, names, faults) =
            (transport.others.borrow().clone(), transport.names(), transport.faults());
        let member = |(id, address)| StoreMember {
            id,
            address,
            votes: true,
            leads: false,
            reachable: !faults.contains_key(&id),
            silent: Duration::ZERO,
            name: names.get(&id).cloned().unwrap_or_default(),
            site: transport.site(id),
            only_votes: transport.only_votes(id),
        };
        others.into_iter().chain([(transport.member, transport.address.clone())]).map(member).collect()
    }

    /// Returns the other members that this one cannot reach: address, name and reason of each.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        let (others, names) = (self.0.transport.others.borrow().clone(), self.0.transport.names());
        let line = |(id, (why, _)): (u64, (String, Moment))| {
            let address = others.get(&id)?;
            let name = names.get(&id).map(|name| format!(" ({name})")).unwrap_or_default();
            Some(format!("{address}{name}: {why}"))
        };
        self.0.transport.faults().into_iter().filter_map(line).collect()
    }

    /// True if this member was removed. It knows that from its log, or from the refusal of another member.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        let transport = &self.0.transport;
        transport.is_removed(transport.member)
            || transport.faults().values().any(|(why, _)| why.contains(super::members::REMOVED))
    }

    /// Returns the next membership change while this member is the Raft leader. Waits forever after
    /// its end.
    pub async fn member_change(&self) -> MemberChange {
        let next = self.0.changes.lock().await.recv().await;
        match next {
            Some(change) => change,
            None => std::future::pending().await,
        }
    }

    /// Stops the member at once, like a crash. Only requests that are not committed can be lost.
    pub fn stop(&self) {
        self.0.stop.send_replace(true);
    }

    /// Applies a new password and new certificates. Closes connections whose other side knows only
    /// a password that is no longer valid.
    ///
    /// # Errors
    /// [`StoreError::Settings`] if a certificate cannot be read, or if neither password nor
    /// certificates remain. The old settings then stay valid.
    pub fn reload(&self, config: &RaftConfig) -> Result<(), StoreError> {
        let security = Security::of_member(config)?;
        if security.is_open() && !self.0.transport.security().is_open() {
            let why = "the embedded store has a password or certificates: they can be changed, but not removed, \
                while it is running";
            return Err(StoreError::Settings(why.to_owned()));
        }
        self.0.transport.set_security(security);
        Ok(())
    }

    /// Returns the number of voters that have been silent for a minute. It is 0 if this member is not
    /// the Raft leader.
    #[must_use]
    pub fn silent_voters(&self) -> usize {
        self.0.transport.silent_voters()
    }

    /// Transfers the Raft leadership to another member, before this one is stopped.
    pub fn transfer_leadership(&self) {
        let _ = self.0.transport.inputs.try_send(RaftInput::TransferLeadership);
    }

    /// Blocks all connections with these addresses until the next call. For tests of network
    /// partitions.
    pub fn cut(&self, addresses: &[Address]) {
        self.0.transport.set_cut(addresses.iter().map(ToString::to_string).collect());
    }

    /// Writes a key without conditions or lease, as an operator would.
    ///
    /// # Errors
    /// The same as for [`crate::Dcs`].
    pub async fn put(&self, key: &str, value: &str) -> Result<(), StoreError> {
        self.write(Write::Put { key: key.to_owned(), value: value.to_owned(), lease: 0 }).await
    }

    /// Deletes a key, as an operator would.
    ///
    /// # Errors
    /// The same as for [`crate::Dcs`].
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.write(Write::Delete(key.to_owned())).await
    }

    /// Revokes a lease, as an operator would.
    ///
    /// # Errors
    /// The same as for [`crate::Dcs`].
    pub async fn revoke(&self, lease: i64) -> Result<(), StoreError> {
        let what = RaftAction::Revoke { lease, generation: None };
        self.ask(RaftRequest::Run(what), TIMEOUT).await.map(drop)
    }

    async fn write(&self, write: Write) -> Result<(), StoreError> {
        let txn = Txn { then: vec![write], ..Txn::default() };
        self.ask(RaftRequest::Run(RaftAction::Commit(txn)), TIMEOUT).await.map(drop)
    }

    /// Deletes all stored events, so that watchers must read all records again. For tests.
    pub fn forget_events(&self) {
        self.0.transport.event_log.forget();
    }

    pub(crate) async fn ask(
        &self,
        request: RaftRequest,
        time_limit: Duration,
    ) -> Result<RaftReply, StoreError> {
        if self.0.ended.borrow().is_some() {
            return Err(StoreError::Unreachable("this member of the embedded store has stopped".to_owned()));
        }
        server::ask(&self.0.transport, request, None, time_limit).await
    }

    pub(crate) fn watch(&self, prefix: &str, from: i64) -> Result<RaftWatch, StoreError> {
        Ok(RaftWatch::Local(Box::new(self.0.transport.event_log.watch(prefix, from)?)))
    }
}

fn text(panic: &Box<dyn std::any::Any + Send>) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

/// Sends two heartbeats per shortest election timeout, so that one can be late. More would wake
/// idle hosts too often.
fn timing(config: &RaftConfig) -> Timing {
    let tick = (config.min_timeout / 4).clamp(Duration::from_millis(15), Duration::from_secs(1));
    let ticks =
        |span: Duration| usize::try_from(span.as_millis() / tick.as_millis().max(1)).unwrap_or(usize::MAX);
    let least = ticks(config.min_timeout).max(4);
    Timing { tick, election: (least, ticks(config.max_timeout).max(least + 1)), heartbeat: 2 }
}

/// Opens the port. Without password and TLS, only local addresses are allowed, because every client
/// could write.
fn listen(bind: &Address, open: bool) -> Result<std::net::TcpListener, String> {
    use std::net::{Ipv4Addr, Ipv6Addr, ToSocketAddrs};
    let cannot = |error: std::io::Error| {
        format!("the embedded store cannot listen at {bind} (raft.bind_addr or raft.self_addr): {error}")
    };
    let found: Vec<_> = match bind.host.as_str() {
        // Linux also accepts IPv4 on the first one. The second is for hosts without IPv6.
        "*" => vec![(Ipv6Addr::UNSPECIFIED, bind.port).into(), (Ipv4Addr::UNSPECIFIED, bind.port).into()],
        host => (host, bind.port).to_socket_addrs().map_err(cannot)?.collect(),
    };
    if open && found.iter().any(|address| !address.ip().is_loopback()) {
        return Err(format!(
            "the embedded store would listen at {bind} without authentication: write raft.password, or raft.cacert, cert and key"
        ));
    }
    let listener = std::net::TcpListener::bind(found.as_slice()).map_err(cannot)?;
    listener.set_nonblocking(true).map_err(cannot)?;
    Ok(listener)
}

/// Serves all connections, and runs the Raft node.
async fn serve(
    transport: Arc<Transport>,
    (log, timing): (RaftLog, Timing),
    inputs: mpsc::Receiver<RaftInput>,
    listener: std::net::TcpListener,
    (others, not_alone): (Vec<String>, Option<String>),
) -> Result<(), RaftNodeError> {
    let mut tasks = JoinSet::new();
    match TcpListener::from_std(listener) {
        Ok(listener) => {
            tasks.spawn(server::serve(Arc::clone(&transport), listener));
        }
        Err(error) => tracing::error!("the embedded store cannot listen: {error}"),
    }
    tasks.spawn(peer::keep_all(Arc::clone(&transport)));
    tasks.spawn(join::find(Arc::clone(&transport), others, not_alone));
    run_node(transport, log, timing, inputs).await
}

/// Runs the Raft node. Waits until this member belongs to a store.
async fn run_node(
    transport: Arc<Transport>,
    mut log: RaftLog,
    timing: Timing,
    mut inputs: mpsc::Receiver<RaftInput>,
) -> Result<(), RaftNodeError> {
    let mut waiting = Vec::new();
    while log.identity.cluster == 0 {
        match tokio::time::timeout(Duration::from_millis(50), inputs.recv()).await {
            Ok(Some(RaftInput::Formed { cluster, founders })) => {
                form(&transport, &mut log, cluster, founders)?;
            }
            Ok(Some(RaftInput::Request { request, asker, end, reply })) => {
                waiting.push((request, asker, end, reply));
            }
            Ok(None) => return Ok(()),
            Ok(Some(_)) | Err(_) => {}
        }
        let now = Moment::now();
        for (.., reply) in waiting.extract_if(.., |(_, _, end, _)| *end <= now) {
            let why = format!("the embedded store is not bootstrapped yet: {}", transport.awaited());
            let _ = reply.send(Err(StoreError::Unreachable(why)));
        }
    }
    let mut node = Box::new(RaftNode::new(transport, log, timing)?);
    for (request, asker, end, reply) in waiting {
        node.request(request, asker, end, reply);
    }
    node.run(&mut inputs).await
}

fn form(
    transport: &Transport,
    log: &mut RaftLog,
    cluster: u64,
    founders: BTreeMap<u64, String>,
) -> Result<(), RaftNodeError> {
    let identity = MemberIdentity { cluster, founders: founders.clone(), ..log.identity.clone() };
    if founders.contains_key(&identity.member) {
        let data = StateMachine::new(founders.clone()).encode();
        let mut snapshot = Snapshot { data, ..Snapshot::default() };
        let meta = snapshot.mut_metadata();
        (meta.index, meta.term) = (1, 1);
        let voters: Vec<u64> = founders.keys().copied().collect();
        meta.set_conf_state(ConfState::from((voters, Vec::new())));
        log.create_store(identity, snapshot)?;
        let names: Vec<&str> = founders.values().map(String::as_str).collect();
        tracing::info!("the embedded store {cluster:x} was bootstrapped by {}", names.join(", "));
    } else {
        log.set_identity(identity)?;
        tracing::info!("this member joins the embedded store {cluster:x}");
    }
    transport.introduction.send_modify(|us| {
        us.cluster = cluster;
        us.founders = founders;
    });
    Ok(())
}
