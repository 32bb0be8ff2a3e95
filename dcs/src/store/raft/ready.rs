//! Processes the decisions of the Raft library: writes them to disk, sends messages and applies
//! committed entries. The order matters: some messages may be sent only after the write.

use std::collections::BTreeMap;

use prost::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, Message, MessageType, Snapshot};
use raft::{SnapshotStatus, Storage as _};

use crate::Moment;
use crate::store::raft::command::{CommandId, CommandOutcome, RaftAction, RaftCommand};
use crate::store::raft::frame::Frame;
use crate::store::raft::lease::Renewals;
use crate::store::raft::node::{RaftNode, RaftNodeError};
use crate::store::raft::state_machine::StateMachine;

/// A snapshot is taken after this number of entries, or bytes of entries. The entries since the last one are in memory.
const SNAPSHOT_ENTRIES: usize = 512;
const SNAPSHOT_BYTES: usize = 4 << 20;

impl RaftNode {
    /// Processes the next decisions of Raft.
    pub fn process_ready(&mut self) -> Result<(), RaftNodeError> {
        let mut ready = self.raw.ready();
        self.send(ready.take_messages());
        let snapshot = Some(ready.snapshot()).filter(|new| !new.is_empty()).cloned();
        let machine = snapshot.as_ref().map(read_snapshot).transpose()?;
        let (entries, hard) = (ready.take_entries(), ready.hs().cloned());
        self.raw.mut_store().save(snapshot.as_ref(), &entries, hard.as_ref())?;
        if let (Some(snapshot), Some(machine)) = (snapshot, machine) {
            self.replace(&snapshot, machine);
        }
        self.send(ready.take_persisted_messages());
        self.apply(ready.take_committed_entries())?;
        for state in ready.take_read_states() {
            self.pending.confirmed(state.index, &state.request_ctx);
        }
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.mut_store().set_commit(commit);
        }
        self.send(light.take_messages());
        self.apply(light.take_committed_entries())?;
        self.raw.advance_apply();
        Ok(())
    }

    /// True if the next step writes to the disk.
    pub fn needs_disk_write(&self) -> bool {
        let raft = &self.raw.raft;
        !raft.raft_log.unstable_entries().is_empty()
            || raft.raft_log.unstable_snapshot().is_some()
            || self.raw.store().needs_vote(raft.term, raft.vote)
            || self.needs_snapshot()
    }

    fn send(&mut self, messages: Vec<Message>) {
        for mut message in messages {
            self.renewals.attach(&mut message, Moment::monotonic_raw);
            let (to, kind) = (message.to, message.get_msg_type());
            if kind == MessageType::MsgHeartbeat {
                self.ticks.last_heartbeat = Moment::now();
            }
            if self.transport.send(to, Frame::Raft(Box::new(message))) {
                continue;
            }
            self.raw.report_unreachable(to);
            if kind == MessageType::MsgSnapshot {
                // Until Raft knows the result of a snapshot, it sends no entries to this member.
                self.raw.report_snapshot(to, SnapshotStatus::Failure);
            }
        }
    }

    /// Replaces the whole state by the leader's snapshot.
    fn replace(&mut self, snapshot: &Snapshot, machine: StateMachine) {
        let meta = snapshot.get_metadata();
        self.conf = meta.get_conf_state().clone();
        self.applied = meta.index;
        self.machine = machine;
        self.renewals = Renewals::start(Moment::monotonic_raw());
        self.transport.event_log.restart(self.machine.revision);
        self.publish_members();
        let done: BTreeMap<CommandId, CommandOutcome> = self
            .pending
            .commands
            .values()
            .filter_map(|waiting| Some((waiting.command.id, self.machine.outcome(&waiting.command)?)))
            .collect();
        for (id, outcome) in done {
            self.pending.finish(id, outcome);
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), RaftNodeError> {
        for entry in entries {
            let index = entry.index;
            let unreadable = || RaftNodeError::Unreadable(index);
            match EntryType::from_i32(entry.entry_type).ok_or_else(unreadable)? {
                // The first entry of a new leader is empty.
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => {
                    let command = serde_json::from_slice(&entry.data).map_err(|_| unreadable())?;
                    self.run_command(index, &command);
                }
                EntryType::EntryConfChangeV2 => {
                    let change = ConfChangeV2::decode(entry.data.as_slice()).map_err(|_| unreadable())?;
                    self.change(index, &change, &entry.context)?;
                }
                // This older type of change is not used.
                EntryType::EntryConfChange => return Err(unreadable()),
            }
            self.applied = index;
        }
        Ok(())
    }

    fn run_command(&mut self, index: u64, command: &RaftCommand) {
        let change = self.member_change(command).filter(|_| self.is_leader());
        let lease = command.what.lease();
        let state = |machine: &StateMachine| lease.and_then(|lease| machine.lease(lease));
        let before = state(&self.machine);
        let applied = self.machine.apply(index, command);
        match (lease, state(&self.machine)) {
            (Some(lease), None) => self.renewals.end(lease),
            // A repeated command changes nothing.
            (Some(lease), after) if after != before => self.renewals.applied(lease, Moment::monotonic_raw()),
            _ => {}
        }
        if let Some(change) = change.filter(|_| applied.outcome == CommandOutcome::Done) {
            tracing::info!("{change}");
            // Also sends the change to the audit log, if there is one.
            let _ = self.transport.changes.try_send(change);
        }
        self.transport.event_log.push(self.machine.revision, applied.events);
        if matches!(
            command.what,
            RaftAction::Admit { .. } | RaftAction::Move { .. } | RaftAction::Name { .. }
        ) {
            // The connections use the new address. A removed address may join again, so its clients are
            // accepted at once.
            self.publish_members();
        }
        if applied.outcome == CommandOutcome::Late && self.pending.was_proposed_once(command.id) {
            // The command had an old index, because this member was behind. Propose it again with
            // the current one.
            let retry = self.command(command.what.clone());
            self.pending
                .rename(command.id, &RaftCommand { after: index, asker: command.asker.clone(), ..retry });
            return;
        }
        self.pending.finish(command.id, applied.outcome);
    }

    fn change(&mut self, index: u64, change: &ConfChangeV2, context: &[u8]) -> Result<(), RaftNodeError> {
        match self.raw.apply_conf_change(change) {
            Ok(conf) => self.conf = conf,
            // Every member refuses it in the same way.
            Err(error) => {
                tracing::error!("a change of the embedded store's members failed: {error}");
            }
        }
        if !context.is_empty() {
            let command = serde_json::from_slice(context).map_err(|_| RaftNodeError::Unreadable(index))?;
            self.run_command(index, &command);
        }
        if !self.is_leader() {
            // Count all leases as renewed now, because the old and the new majority may share no member.
            self.renewals = Renewals::start(Moment::monotonic_raw());
        }
        self.members_changed = true;
        self.publish_members();
        Ok(())
    }

    /// True if it is time for a snapshot: when the log is long, and after each membership change. A new
    /// member accepts only snapshots that list it as a member.
    fn needs_snapshot(&self) -> bool {
        let (entries, bytes) = self.raw.store().length();
        let is_new = self.applied != self.raw.store().snapshot().get_metadata().index;
        is_new && (self.members_changed || entries >= SNAPSHOT_ENTRIES || bytes >= SNAPSHOT_BYTES)
    }

    /// Takes a snapshot if it is time for one.
    pub fn compact(&mut self) -> Result<(), RaftNodeError> {
        if !self.needs_snapshot() {
            return Ok(());
        }
        let data = self.machine.encode();
        let mut snapshot = Snapshot { data, ..Snapshot::default() };
        let term = self.raw.store().term(self.applied)?;
        let meta = snapshot.mut_metadata();
        meta.index = self.applied;
        meta.term = term;
        meta.set_conf_state(self.conf.clone());
        self.raw.mut_store().compact(snapshot)?;
        self.members_changed = false;
        Ok(())
    }
}

fn read_snapshot(snapshot: &Snapshot) -> Result<StateMachine, RaftNodeError> {
    StateMachine::decode(&snapshot.data).ok_or(RaftNodeError::Unreadable(snapshot.get_metadata().index))
}
