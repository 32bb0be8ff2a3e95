//! Data that all network connections of this member share: its identity, the other members, and the
//! queue of its Raft node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft::eraftpb::Message;
use tokio::sync::{mpsc, oneshot, watch};

use crate::Moment;
use crate::store::StoreError;
use crate::store::raft::command::{CommandId, RaftCommand};
use crate::store::raft::connection::Hello;
use crate::store::raft::event_log::EventLog;
use crate::store::raft::frame::{ControlMessage, Frame};
use crate::store::raft::member_change::MemberChange;
use crate::store::raft::request::{Introduction, RaftReply, RaftRequest};
use crate::store::raft::security::Security;
use crate::store::raft::state_machine::StateMachine;

/// Maximum number of frames that wait for one member.
const QUEUE: usize = 256;

/// Inputs of the Raft node.
pub(crate) enum RaftInput {
    Message(Box<Message>),
    /// A message of a witness. Its values are sealed.
    FromWitness(Box<Message>),
    /// A request of a client, with its deadline.
    Request {
        request: RaftRequest,
        /// The client's address, if it is another program.
        asker: Option<String>,
        end: Moment,
        reply: oneshot::Sender<Result<RaftReply, StoreError>>,
    },
    /// Another member asks the leader to propose a command.
    Forwarded {
        from: u64,
        command: RaftCommand,
    },
    /// The leader did not propose the command that this member sent.
    NotProposed {
        id: CommandId,
        refused: Option<String>,
    },
    /// A new member asks to join.
    Join {
        member: u64,
        address: String,
    },
    /// Transfer the Raft leadership, because this process is about to stop.
    TransferLeadership,
    /// A member cannot be reached.
    Unreachable(u64),
    /// The host of a member answers that nothing listens on its port.
    PortClosed(u64),
    /// A snapshot was sent to a member; `is_sent` is false if this failed.
    Sent {
        to: u64,
        is_sent: bool,
    },
    /// This member now belongs to a store.
    Formed {
        cluster: u64,
        founders: BTreeMap<u64, String>,
    },
}

/// The connection to another member.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    pub address: String,
    pub queue: mpsc::Sender<Frame>,
}

/// The data that all connections share.
pub(crate) struct Transport {
    pub member: u64,
    pub address: String,
    /// This node's name; empty for a witness.
    name: String,
    security: watch::Sender<Arc<Security>>,
    pub inputs: mpsc::Sender<RaftInput>,
    /// Membership changes, for the audit log.
    pub changes: mpsc::Sender<MemberChange>,
    pub event_log: EventLog,
    /// The identity that this member sends to others.
    pub introduction: watch::Sender<Introduction>,
    /// The addresses of the other members. The task that keeps the connections watches this list.
    pub others: watch::Sender<BTreeMap<u64, String>>,
    queues: Mutex<BTreeMap<u64, PeerConnection>>,
    /// What this member knows of the other members.
    members: KnownMembers,
    /// What this member waits for until it belongs to a store.
    awaited: Mutex<String>,
    /// Addresses that are blocked by a test, to simulate a network partition.
    cut: Mutex<BTreeSet<String>>,
}

/// What this member knows of the other members.
struct KnownMembers {
    /// For each member, why and since when it is not connected; `None` if it is connected.
    faults: Mutex<BTreeMap<u64, Option<(String, Moment)>>>,
    removed: Mutex<BTreeSet<u64>>,
    /// Number of voters that have been silent for a minute, if this member is the Raft leader.
    silent_voters: AtomicUsize,
    /// Witnesses that have connected with their own password.
    only_voting: Mutex<BTreeSet<u64>>,
    /// The addresses at which a witness may be: those of members without a name, and those that may join.
    witness_addresses: Mutex<BTreeSet<String>>,
    /// Addresses of removed members.
    removed_addresses: Mutex<BTreeSet<String>>,
    /// The names of the members' nodes.
    names: Mutex<BTreeMap<u64, String>>,
    /// The sites of the members that have one.
    sites: Mutex<BTreeMap<u64, String>>,
    /// Addresses of members of a store that have connected while this member looked for its store.
    callers: Mutex<BTreeSet<String>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Transport {
    pub fn new(
        (member, name, address): (u64, String, String),
        security: Security,
        (inputs, changes): (mpsc::Sender<RaftInput>, mpsc::Sender<MemberChange>),
        introduction: Introduction,
    ) -> Self {
        let names = if name.is_empty() { BTreeMap::new() } else { [(member, name.clone())].into() };
        Self {
            member,
            address,
            name,
            security: watch::Sender::new(Arc::new(security)),
            inputs,
            changes,
            event_log: EventLog::new(),
            introduction: watch::Sender::new(introduction),
            others: watch::Sender::default(),
            queues: Mutex::default(),
            members: KnownMembers {
                faults: Mutex::default(),
                removed: Mutex::default(),
                silent_voters: AtomicUsize::new(0),
                only_voting: Mutex::default(),
                witness_addresses: Mutex::default(),
                removed_addresses: Mutex::default(),
                names: Mutex::new(names),
                sites: Mutex::default(),
                callers: Mutex::default(),
            },
            awaited: Mutex::new("not all of its members are reachable".to_owned()),
            cut: Mutex::default(),
        }
    }

    /// Creates the greeting for a new connection.
    pub fn hello(&self) -> Hello {
        let hello = Hello::new(self.introduction.borrow().cluster, self.member, self.address.clone());
        Hello { site: self.site(self.member), ..hello.with_name(&self.name) }
    }

    /// Sets the number of voters that have been silent for a minute.
    pub fn set_silent_voters(&self, voters: usize) {
        self.members.silent_voters.store(voters, Ordering::Relaxed);
    }

    pub fn silent_voters(&self) -> usize {
        self.members.silent_voters.load(Ordering::Relaxed)
    }

    /// The current security settings.
    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.security.borrow())
    }

    /// Notifies the receiver when the security settings change.
    pub fn watch_security(&self) -> watch::Receiver<Arc<Security>> {
        self.security.subscribe()
    }

    /// Replaces the security settings after a reload.
    pub fn set_security(&self, security: Security) {
        security.set_cluster(&self.security().cluster());
        self.security.send_replace(Arc::new(security));
    }

    /// Updates the lists of current and removed members.
    pub fn set_members(&self, machine: &StateMachine) {
        *lock(&self.members.removed) = machine.removed.clone();
        *lock(&self.members.removed_addresses) = machine.left.clone();
        let members = &machine.members;
        let nameless =
            members.iter().filter(|(id, _)| !machine.names.contains_key(id)).map(|(_, address)| address);
        *lock(&self.members.witness_addresses) = nameless.chain(&machine.admitted).cloned().collect();
        let mut others = members.clone();
        others.remove(&self.member);
        self.introduction.send_modify(|us| us.known = members.values().cloned().collect());
        self.others.send_if_modified(|old| std::mem::replace(old, others.clone()) != others);
    }

    /// Adds a member that has sent a Raft message. This member must be able to answer each leader, also one that has
    /// joined while this member was down. Only the leader can send the new list of the members.
    pub fn add_unknown_member(&self, them: &Hello) {
        let unknown = !self.others.borrow().contains_key(&them.member);
        if unknown && them.member != self.member {
            self.others.send_modify(|others| {
                others.insert(them.member, them.address.clone());
            });
        }
    }

    /// Stores the address of a member that belongs to a store, until this one belongs to one too. It
    /// knows the address of this member, so this may be the store that this member has lost.
    pub fn note_caller(&self, them: &Hello) {
        let is_joining = !self.introduction.borrow().known.contains(&self.address);
        if is_joining && them.member != 0 && them.cluster != 0 && them.address != self.address {
            lock(&self.members.callers).insert(them.address.clone());
        }
    }

    /// Returns the addresses of [`Transport::note_caller`].
    pub fn callers(&self) -> BTreeSet<String> {
        lock(&self.members.callers).clone()
    }

    pub fn is_removed(&self, member: u64) -> bool {
        lock(&self.members.removed).contains(&member)
    }

    /// True if the member at this address was removed and no other member uses it.
    pub fn has_left(&self, address: &str) -> bool {
        lock(&self.members.removed_addresses).contains(address)
    }

    /// Stores the name of a member's node.
    pub fn set_name(&self, member: u64, name: &str) {
        if !name.is_empty() {
            lock(&self.members.names).insert(member, name.to_owned());
        }
    }

    /// Stores the site of a member.
    pub fn set_site(&self, member: u64, site: Option<&str>) {
        let mut sites = lock(&self.members.sites);
        sites.remove(&member);
        sites.extend(site.map(|site| (member, site.to_owned())));
    }

    /// The site of a member, if it has connected to this one.
    pub fn site(&self, member: u64) -> Option<String> {
        lock(&self.members.sites).get(&member).cloned()
    }

    /// Stores whether a member has connected with the password of the witnesses.
    pub fn set_only_votes(&self, member: u64, only_votes: bool) {
        let mut all = lock(&self.members.only_voting);
        if only_votes {
            all.insert(member);
        } else {
            all.remove(&member);
        }
    }

    /// True if the store has or expects a witness at this address, or this member does not know the members yet.
    pub fn expects_witness(&self, address: &str) -> bool {
        self.introduction.borrow().known.is_empty() || lock(&self.members.witness_addresses).contains(address)
    }

    pub fn only_votes(&self, member: u64) -> bool {
        lock(&self.members.only_voting).contains(&member)
    }

    /// The names of the members that have connected to this one.
    pub fn names(&self) -> BTreeMap<u64, String> {
        lock(&self.members.names).clone()
    }

    /// Opens the queue to a member. The returned receiver gets its frames.
    pub fn open(&self, member: u64, address: &str) -> mpsc::Receiver<Frame> {
        let (queue, frames) = mpsc::channel(QUEUE);
        lock(&self.queues).insert(member, PeerConnection { address: address.to_owned(), queue });
        frames
    }

    pub fn close(&self, member: u64) {
        lock(&self.queues).remove(&member);
        lock(&self.members.faults).remove(&member);
    }

    /// Adds a frame to a member's queue. Returns `false` if this is not possible now.
    pub fn send(&self, to: u64, frame: Frame) -> bool {
        let queues = lock(&self.queues);
        let Some(other) = queues.get(&to) else { return false };
        if self.is_cut(&other.address) {
            return true;
        }
        other.queue.try_send(frame).is_ok()
    }

    pub fn send_control(&self, to: u64, message: ControlMessage) -> bool {
        self.send(to, Frame::Control(message))
    }

    /// Stores why a member is not connected; `None` if it is connected.
    pub fn set_fault(&self, member: u64, fault: Option<String>) {
        let mut faults = lock(&self.members.faults);
        let before = faults.remove(&member).flatten();
        let since = before.map_or_else(Moment::now, |(_, since)| since);
        faults.insert(member, fault.map(|why| (why, since)));
    }

    /// Returns the members that are not connected, with reason and time.
    pub fn faults(&self) -> BTreeMap<u64, (String, Moment)> {
        let others = self.others.borrow().clone();
        let faults = lock(&self.members.faults);
        let mut found = BTreeMap::new();
        for member in others.into_keys() {
            match faults.get(&member) {
                Some(None) => {}
                Some(Some(fault)) => drop(found.insert(member, fault.clone())),
                None => drop(found.insert(member, ("not tried yet".to_owned(), Moment::now()))),
            }
        }
        found
    }

    /// Stores what this member waits for until it belongs to a store.
    pub fn set_awaited(&self, what: &str) {
        what.clone_into(&mut lock(&self.awaited));
    }

    /// Returns what this member waits for until it belongs to a store.
    pub fn awaited(&self) -> String {
        lock(&self.awaited).clone()
    }

    /// Blocks all connections with these addresses.
    pub fn set_cut(&self, addresses: BTreeSet<String>) {
        *lock(&self.cut) = addresses;
    }

    pub fn is_cut(&self, address: &str) -> bool {
        lock(&self.cut).contains(address)
    }
}

#[cfg(test)]
mod tests {
    use matriarch_config::Address;

    use super::*;
    use crate::store::raft::access_tests::settings;

    #[test]
    fn a_new_member_can_answer_each_leader() {
        let address = Address { host: "127.0.0.1".to_owned(), port: 1 };
        let security = Security::new(&settings(&address, "unused".into(), None)).unwrap();
        let (founders, list, known) = (BTreeMap::new(), Vec::new(), Vec::new());
        let new = Introduction { member: 1, cluster: 9, founders, list, known };
        let queues = (mpsc::channel(1).0, mpsc::channel(1).0);
        let transport = Transport::new((1, String::new(), address.to_string()), security, queues, new);
        let meet = |member: u64| {
            transport.add_unknown_member(&Hello::new(9, member, format!("127.0.0.1:{member}")));
        };
        let others = || transport.others.borrow().keys().copied().collect::<Vec<u64>>();
        (1..4).for_each(meet);
        assert_eq!(others(), [2, 3]);
        // The list of the members replaces what it has met.
        let members = [1u64, 3].map(|member| (member, format!("127.0.0.1:{member}")));
        transport.set_members(&StateMachine::new(members.into()));
        assert_eq!(others(), [3]);
    }
}
