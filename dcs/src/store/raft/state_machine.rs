//! The state of the store in memory: records, leases and members, as the result of all applied log
//! entries. It uses no clock, no random numbers and no I/O, so all members get the same state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Revision;
use crate::store::raft::command::{CommandId, CommandOutcome, RaftAction, RaftCommand};
use crate::store::raft::witness;
use crate::store::{Committed, Condition, Record, StoreSnapshot, Txn, WatchEvent, Write};

/// A command can be applied only within this number of entries after it was first proposed.
pub(crate) const WINDOW: u64 = 1024;

/// Maximum size of all records and leases in bytes, because a snapshot must fit into one frame.
const QUOTA: u64 = 4 << 20;

/// Maximum size of a record's metadata.
const OVERHEAD: u64 = 128;

/// The state of the store after one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateMachine {
    pub revision: i64,
    records: BTreeMap<String, Record>,
    leases: BTreeMap<i64, RaftLease>,
    /// ID and address of every member, including learners.
    pub members: BTreeMap<u64, String>,
    /// Addresses that may join.
    pub admitted: BTreeSet<String>,
    /// IDs of removed members. They can never join again.
    pub removed: BTreeSet<u64>,
    /// Addresses of removed members, if no other member uses them now.
    #[serde(default)]
    pub left: BTreeSet<String>,
    /// The names of the members' nodes. A witness has none.
    #[serde(default)]
    pub names: BTreeMap<u64, String>,
    /// The commands that were applied last, by log index.
    recent: BTreeMap<u64, (CommandId, CommandOutcome)>,
    weight: u64,
}

/// The format of a snapshot. The oldest ones are the bare state.
#[derive(Serialize, Deserialize)]
struct NewerSnapshot<M> {
    newer: M,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RaftLease {
    /// Milliseconds.
    ttl: u64,
    /// How many entries of the log have renewed it. An older log is replayed correctly only with this number.
    generation: u64,
}

/// The result of applying one command.
#[derive(Debug)]
pub(crate) struct Applied {
    pub outcome: CommandOutcome,
    pub events: Vec<WatchEvent>,
}

impl StateMachine {
    /// Creates an empty store with these members.
    pub fn new(members: BTreeMap<u64, String>) -> Self {
        Self {
            revision: 1,
            records: BTreeMap::new(),
            leases: BTreeMap::new(),
            members,
            admitted: BTreeSet::new(),
            removed: BTreeSet::new(),
            left: BTreeSet::new(),
            names: BTreeMap::new(),
            recent: BTreeMap::new(),
            weight: 0,
        }
    }

    /// Returns the data of a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&NewerSnapshot { newer: self }).unwrap_or_default()
    }

    /// Reads the data of a snapshot.
    pub fn decode(data: &[u8]) -> Option<Self> {
        let newer = serde_json::from_slice::<NewerSnapshot<Self>>(data).map(|found| found.newer);
        newer.or_else(|_| serde_json::from_slice(data)).ok()
    }

    /// Applies a log entry. If the command was already applied, only returns its result again.
    pub fn apply(&mut self, index: u64, command: &RaftCommand) -> Applied {
        let without_events = |outcome| Applied { outcome, events: Vec::new() };
        // Raft has already made a membership change, so it must be applied.
        if index > command.after.saturating_add(WINDOW) && !command.what.is_change() {
            return without_events(CommandOutcome::Late);
        }
        if let Some(outcome) = self.outcome(command) {
            return without_events(outcome);
        }
        let applied = self.run(&command.what);
        // Delete older results. Their commands cannot be repeated any more.
        while self.recent.first_key_value().is_some_and(|(first, _)| first + WINDOW < index) {
            self.recent.pop_first();
        }
        let stored = match &applied.outcome {
            CommandOutcome::Committed(done) => {
                CommandOutcome::Committed(Committed { record: None, ..done.clone() })
            }
            other => other.clone(),
        };
        self.recent.insert(index, (command.id, stored));
        applied
    }

    /// Returns the result of a command that was applied recently. Values are read again.
    pub fn outcome(&self, command: &RaftCommand) -> Option<CommandOutcome> {
        let (_, (_, outcome)) = self.recent.iter().rev().find(|(_, (id, _))| *id == command.id)?;
        Some(match (outcome, &command.what) {
            (CommandOutcome::Committed(done), RaftAction::Commit(txn)) => {
                CommandOutcome::Committed(Committed { record: self.read(txn), ..done.clone() })
            }
            (other, _) => other.clone(),
        })
    }

    fn run(&mut self, what: &RaftAction) -> Applied {
        let mut events = Vec::new();
        let outcome = match what {
            RaftAction::Commit(txn) => self.commit(txn, &mut events),
            RaftAction::Grant { lease, ttl } => {
                if self.weight + OVERHEAD > QUOTA {
                    CommandOutcome::Full
                } else if self.leases.contains_key(lease) {
                    CommandOutcome::Gone
                } else {
                    self.leases.insert(*lease, RaftLease { ttl: *ttl, generation: 0 });
                    self.weight += OVERHEAD;
                    CommandOutcome::Done
                }
            }
            RaftAction::Touch { lease } => match self.leases.get_mut(lease) {
                Some(stored) => {
                    stored.generation += 1;
                    CommandOutcome::Done
                }
                None => CommandOutcome::Gone,
            },
            RaftAction::Revoke { lease, generation } => {
                let found = self.leases.get(lease);
                if found.is_some_and(|stored| generation.is_none_or(|seen| seen == stored.generation)) {
                    self.end_lease(*lease, &mut events);
                }
                CommandOutcome::Done
            }
            RaftAction::Admit { address } => {
                self.admitted.insert(address.clone());
                self.left.remove(address);
                CommandOutcome::Done
            }
            RaftAction::Learn { member, address } => {
                self.members.insert(*member, address.clone());
                self.admitted.remove(address);
                self.left.remove(address);
                CommandOutcome::Done
            }
            RaftAction::Name { member, name } => {
                if self.members.contains_key(member) {
                    self.names.insert(*member, name.clone());
                }
                CommandOutcome::Done
            }
            RaftAction::Move { member, address } => {
                // With other members, a member that has moved joins as a new one.
                if self.members.len() == 1 && self.members.contains_key(member) {
                    self.members.insert(*member, address.clone());
                }
                CommandOutcome::Done
            }
            RaftAction::Promote { .. } | RaftAction::RenewInMemory => CommandOutcome::Done,
            RaftAction::Expel { member, .. } => {
                if let Some(id) = self.member(member) {
                    let address = self.members.remove(&id).unwrap_or_default();
                    self.names.remove(&id);
                    self.removed.insert(id);
                    // If the member lost its disk, the same address still exists with another ID.
                    if !self.members.values().any(|other| *other == address) {
                        self.left.insert(address);
                    }
                }
                CommandOutcome::Done
            }
        };
        Applied { outcome, events }
    }

    /// Returns the member with this ID or address.
    pub fn member(&self, named: &str) -> Option<u64> {
        let is_meant = |(id, address): &(&u64, &String)| *address == named || id.to_string() == named;
        self.members.iter().find(is_meant).map(|(id, _)| *id)
    }

    /// Returns all leases with their generation and their ttl in milliseconds.
    pub fn leases(&self) -> impl Iterator<Item = (i64, u64, u64)> + '_ {
        self.leases.iter().map(|(lease, stored)| (*lease, stored.generation, stored.ttl))
    }

    /// Returns the ttl of a lease in milliseconds, and how often it was renewed by [`RaftAction::Touch`].
    pub fn lease(&self, lease: i64) -> Option<(u64, u64)> {
        self.leases.get(&lease).map(|stored| (stored.ttl, stored.generation))
    }

    /// Returns a record.
    pub fn record(&self, key: &str) -> Option<&Record> {
        self.records.get(key)
    }

    /// True if each record is filed under its own key.
    pub fn is_consistent(&self) -> bool {
        self.records.iter().all(|(key, record)| *key == record.key)
    }

    /// Returns all records, so that their values can be sealed or opened.
    pub fn records_mut(&mut self) -> impl Iterator<Item = &mut Record> {
        self.records.values_mut()
    }

    /// Returns all records below a prefix.
    pub fn load(&self, prefix: &str) -> StoreSnapshot {
        let below = self.records.range(prefix.to_owned()..).map(|(_, record)| record);
        let records = below.take_while(|record| record.key.starts_with(prefix)).cloned().collect();
        StoreSnapshot { records, revision: Revision(self.revision) }
    }

    /// Runs a transaction without writes.
    pub fn read_only_transaction(&self, txn: &Txn) -> Committed {
        let held = txn.when.iter().all(|condition| self.holds(condition));
        Committed { held, revision: Revision(self.revision), record: self.read(txn) }
    }

    fn read(&self, txn: &Txn) -> Option<Record> {
        txn.read.as_ref().and_then(|key| self.records.get(key).cloned())
    }

    fn holds(&self, condition: &Condition) -> bool {
        let record = |key: &String| self.records.get(key);
        match condition {
            Condition::Absent(key) => record(key).is_none(),
            Condition::Created(key, at) => record(key).map_or(0, |found| found.created) == *at,
            Condition::Modified(key, at) => record(key).map_or(0, |found| found.modified) == *at,
            Condition::Value(key, value) => record(key).is_some_and(|found| found.value == *value),
            Condition::Lease(key, lease) => record(key).is_some_and(|found| found.lease == *lease),
        }
    }

    fn commit(&mut self, txn: &Txn, events: &mut Vec<WatchEvent>) -> CommandOutcome {
        let held = txn.when.iter().all(|condition| self.holds(condition));
        if held {
            let lease_is_gone = |write: &Write| match write {
                Write::Put { lease, .. } => *lease != 0 && !self.leases.contains_key(lease),
                Write::Delete(_) | Write::DeleteAll(_) => false,
            };
            if txn.then.iter().any(lease_is_gone) {
                return CommandOutcome::Gone;
            }
            let growth: u64 = txn.then.iter().map(|write| self.growth(write)).sum();
            if growth > 0 && self.weight + growth > QUOTA {
                return CommandOutcome::Full;
            }
            self.write(&txn.then, events);
        }
        CommandOutcome::Committed(Committed {
            held,
            revision: Revision(self.revision),
            record: self.read(txn),
        })
    }

    fn growth(&self, write: &Write) -> u64 {
        let Write::Put { key, value, .. } = write else { return 0 };
        let old = self.records.get(key).map_or(0, |old| record_size(key, &old.value));
        record_size(key, value).saturating_sub(old)
    }

    /// Executes the writes with one new revision. If they change nothing, the revision stays.
    fn write(&mut self, writes: &[Write], events: &mut Vec<WatchEvent>) {
        let at = self.revision + 1;
        for write in writes {
            match write {
                Write::Put { key, value, lease } => self.put(at, key, value, *lease, events),
                Write::Delete(key) => self.delete(at, key, events),
                Write::DeleteAll(prefix) => {
                    for record in self.load(prefix).records {
                        self.delete(at, &record.key, events);
                    }
                }
            }
        }
    }

    fn put(&mut self, at: i64, key: &str, value: &str, lease: i64, events: &mut Vec<WatchEvent>) {
        let old = self.records.get(key);
        let record = Record {
            key: key.to_owned(),
            value: value.to_owned(),
            created: old.map_or(at, |old| old.created),
            modified: at,
            lease,
        };
        self.weight -= old.map_or(0, |old| record_size(key, &old.value)).min(self.weight);
        self.weight += record_size(key, value);
        self.records.insert(key.to_owned(), record.clone());
        self.revision = at;
        events.push(WatchEvent::Put(record));
    }

    fn delete(&mut self, at: i64, key: &str, events: &mut Vec<WatchEvent>) {
        if let Some(old) = self.records.remove(key) {
            self.weight -= record_size(key, &old.value).min(self.weight);
            self.revision = at;
            events.push(WatchEvent::Delete { key: key.to_owned(), modified: at });
        }
    }

    fn end_lease(&mut self, lease: i64, events: &mut Vec<WatchEvent>) {
        self.leases.remove(&lease);
        self.weight -= OVERHEAD.min(self.weight);
        let under = self.records.values().filter(|record| record.lease == lease);
        let writes: Vec<Write> = under.map(|record| Write::Delete(record.key.clone())).collect();
        self.write(&writes, events);
    }
}

/// The size of a record in a snapshot, which contains the key twice.
fn record_size(key: &str, value: &str) -> u64 {
    2 * escaped_size(key) + value_size(value) + OVERHEAD
}

/// The size of a value. A sealed one counts like the original, so that a witness is full when the members are.
pub(super) fn value_size(value: &str) -> u64 {
    witness::original_size(value).map_or_else(|| escaped_size(value), |size| size.min(QUOTA + 1))
}

/// The size of a text, including the characters that JSON must escape.
fn escaped_size(text: &str) -> u64 {
    let bytes = text.bytes().map(|byte| match byte {
        b'"' | b'\\' => 2,
        0..=31 => 6,
        _ => 1,
    });
    bytes.sum()
}
