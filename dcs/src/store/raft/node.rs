//! The Raft node of this member. It processes inputs and ticks until it is stopped or fails. It shares a
//! thread with the network connections, because each change between two threads costs CPU time. Only for
//! a write to the disk it moves to a thread of its own, so that the connections never wait for the disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::{ConfState, Message, MessageType};
use raft::{RawNode, ReadOnlyOption, SnapshotStatus, StateRole};
use tokio::sync::mpsc;

use crate::store::StoreError;
use crate::store::raft::command::{CommandId, RaftAction, RaftCommand};
use crate::store::raft::frame::ControlMessage;
use crate::store::raft::lease::Renewals;
use crate::store::raft::log::{LogError, RaftLog};
use crate::store::raft::logger;
use crate::store::raft::members::REMOVED;
use crate::store::raft::pending::{PendingRead, PendingRequests, PendingWrite, ReplySender, renewed_by};
use crate::store::raft::request::{RaftReply, RaftRequest};
use crate::store::raft::state_machine::StateMachine;
use crate::store::raft::ticks::{Ticks, Timing};
use crate::store::raft::transport::{RaftInput, Transport};
use crate::{LogLimit, Moment, SuspendTimer};

/// Maximum number of inputs that are written to disk together.
const BATCH: usize = 256;
/// Maximum length of a command, in bytes.
const MAX_COMMAND_SIZE: usize = 1 << 20;
/// Writes are refused while this many requests wait.
const MAX_PENDING: usize = 4096;

/// Why the Raft node ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftNodeError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("the embedded store's consensus failed: {0}")]
    Raft(raft::Error),
    #[error(
        "entry {0} of the embedded store's log cannot be understood: it was written by a newer version; use the same version on \
         every node"
    )]
    Unreadable(u64),
    #[error("the system provides no random numbers")]
    Random,
}

impl From<raft::Error> for RaftNodeError {
    fn from(error: raft::Error) -> Self {
        Self::Raft(error)
    }
}

/// The state of the Raft node.
pub(crate) struct RaftNode {
    pub transport: Arc<Transport>,
    pub raw: RawNode<RaftLog>,
    pub machine: StateMachine,
    pub applied: u64,
    pub conf: ConfState,
    /// True if a snapshot is needed, even if the log is short.
    pub members_changed: bool,
    pub renewals: Renewals,
    pub pending: PendingRequests,
    /// Changes of the members that are in progress.
    pub membership: MembershipChanges,
    pub timing: Timing,
    pub ticks: Ticks,
    /// A random number for this start, so that old messages cannot be mistaken for new ones.
    start: u64,
    seq: u64,
    /// What this member knows of the Raft leader.
    pub leadership: RaftLeadership,
}

/// Changes of the members that are in progress.
pub(crate) struct MembershipChanges {
    /// Members that ask to join.
    pub joins: BTreeMap<u64, String>,
    /// When each member was last heard.
    pub last_contact: BTreeMap<u64, Moment>,
    /// When each request to remove a member arrived.
    pub leaving: BTreeMap<CommandId, Moment>,
    /// The learner that can become a voter, and since when.
    pub promoting: BTreeMap<u64, Moment>,
    /// The membership change that the leader wants to make itself.
    pub wanted: Option<RaftCommand>,
    /// Recent log messages about the members.
    pub log_limit: LogLimit,
}

/// What this member knows of the Raft leader.
pub(crate) struct RaftLeadership {
    /// Term, leader, and whether this member is the leader and ready for requests.
    seen: (u64, u64, bool),
    /// Since when there is no leader.
    pub lost: Option<Moment>,
    /// When the missing leader was last logged.
    pub logged: Option<Moment>,
    /// Since when this member is the leader and ready for requests.
    pub leads_since: Moment,
}

impl RaftNode {
    /// Starts with the content of a log.
    pub fn new(transport: Arc<Transport>, log: RaftLog, timing: Timing) -> Result<Self, RaftNodeError> {
        let meta = log.snapshot().get_metadata().clone();
        let machine = match meta.index {
            0 => StateMachine::new(BTreeMap::new()),
            index => StateMachine::decode(&log.snapshot().data).ok_or(RaftNodeError::Unreadable(index))?,
        };
        let config = raft::Config {
            id: log.identity.member,
            applied: meta.index,
            election_tick: timing.election.0,
            min_election_tick: timing.election.0,
            max_election_tick: timing.election.1,
            heartbeat_tick: timing.heartbeat,
            pre_vote: true,
            check_quorum: true,
            read_only_option: ReadOnlyOption::Safe,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 64,
            max_uncommitted_size: 16 << 20,
            ..raft::Config::default()
        };
        let raw = RawNode::new(&config, log, &logger::logger())?;
        let now = Moment::now();
        let mut node = Self {
            start: super::random().ok_or(RaftNodeError::Random)?,
            conf: meta.get_conf_state().clone(),
            renewals: Renewals::start(Moment::monotonic_raw()),
            applied: meta.index,
            members_changed: false,
            pending: PendingRequests::default(),
            membership: MembershipChanges {
                joins: BTreeMap::new(),
                last_contact: BTreeMap::new(),
                leaving: BTreeMap::new(),
                promoting: BTreeMap::new(),
                wanted: None,
                log_limit: LogLimit::default(),
            },
            seq: 0,
            ticks: Ticks::start(now),
            leadership: RaftLeadership {
                seen: (0, 0, false),
                lost: Some(now),
                logged: None,
                leads_since: now,
            },
            transport,
            raw,
            machine,
            timing,
        };
        node.transport.event_log.restart(node.machine.revision);
        node.publish_members();
        // The only voter needs no election timeout.
        if node.conf.voters == [node.transport.member] {
            node.raw.campaign()?;
        }
        Ok(node)
    }

    /// Runs until an error occurs. To stop it, drop this future.
    pub async fn run(
        mut self: Box<Self>,
        inputs: &mut mpsc::Receiver<RaftInput>,
    ) -> Result<(), RaftNodeError> {
        let timer = SuspendTimer::new();
        loop {
            let wake = self.wake_time(Moment::now());
            let mut next = tokio::select! {
                biased;
                input = inputs.recv() => if input.is_some() { input } else { return Ok(()) },
                () = timer.at(wake) => None,
            };
            for _ in 0..BATCH {
                let Some(input) = next else { break };
                self.handle_input(input)?;
                next = inputs.try_recv().ok();
            }
            if let Some(input) = next {
                self.handle_input(input)?;
            }
            let now = Moment::now();
            self.advance(now)?;
            self.handle_leader_change(now);
            self.propose_due(now)?;
            self.ask_leader(now);
            loop {
                if self.needs_disk_write() {
                    self = self.write_to_disk().await?;
                } else if self.raw.has_ready() {
                    self.process_ready()?;
                } else {
                    break;
                }
                self.handle_leader_change(now);
                // After an answer, ask at once for the reads that have arrived since the question.
                self.ask_leader(now);
            }
            self.answer_reads();
        }
    }

    /// Runs the next step on a thread that may wait for the disk.
    async fn write_to_disk(mut self: Box<Self>) -> Result<Box<Self>, RaftNodeError> {
        let step = tokio::task::spawn_blocking(move || -> Result<Box<Self>, RaftNodeError> {
            if self.raw.has_ready() {
                self.process_ready()?;
            }
            self.compact()?;
            Ok(self)
        });
        // It is never cancelled, so an error is a panic.
        step.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
    }

    fn handle_input(&mut self, input: RaftInput) -> Result<(), RaftNodeError> {
        match input {
            RaftInput::Message(message) => return self.handle_message(*message),
            RaftInput::FromWitness(message) => return self.handle_message_of_witness(*message),
            RaftInput::Request { request, asker, end, reply } => self.request(request, asker, end, reply),
            RaftInput::Forwarded { from, command } => {
                let id = command.id;
                if let Some(refused) = self.propose(&command)? {
                    self.transport.send_control(from, ControlMessage::Turned { id, refused: refused.0 });
                }
            }
            RaftInput::NotProposed { id, refused: Some(why) } => self.pending.refuse(id, why),
            RaftInput::NotProposed { id, refused: None } => {
                self.pending.postpone(id, Moment::now(), self.timing.tick);
            }
            RaftInput::Join { member, address } => {
                if self.is_leader() {
                    self.membership.joins.insert(member, address);
                } else {
                    self.transport
                        .send_control(self.raw.raft.leader_id, ControlMessage::Join { member, address });
                }
            }
            RaftInput::TransferLeadership => self.transfer_leadership(),
            RaftInput::Unreachable(member) => self.raw.report_unreachable(member),
            RaftInput::PortClosed(member) => self.skip_election_timeout(member, Moment::now()),
            RaftInput::Sent { to, is_sent } => {
                let status = if is_sent { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.raw.report_snapshot(to, status);
            }
            RaftInput::Formed { .. } => {}
        }
        Ok(())
    }

    /// Processes a Raft message of another member.
    pub(super) fn handle_message(&mut self, message: Message) -> Result<(), RaftNodeError> {
        let now = Moment::now();
        self.membership.last_contact.insert(message.from, now);
        let is_from_leader = matches!(
            message.get_msg_type(),
            MessageType::MsgHeartbeat | MessageType::MsgAppend | MessageType::MsgSnapshot
        );
        if is_from_leader && message.term >= self.raw.raft.term {
            self.ticks.restart(now + self.election_offset());
        }
        if matches!(message.get_msg_type(), MessageType::MsgRequestPreVote | MessageType::MsgRequestVote) {
            // Raft ignores a candidate until it has counted the silence of the leader.
            self.count_ticks(now);
        }
        let last = self.raw.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.commit > last {
            // The leader counts on entries that this log does not have any more. With a vote of this
            // member, another member without them could become leader. So never use this log again.
            let why = format!(
                "it had entry {} before, and now it ends with entry {last}: it is an old copy, such as from a \
                 snapshot of the host",
                message.commit
            );
            return Err(self.raw.mut_store().mark_unusable(why).into());
        }
        if message.term >= self.raw.raft.term {
            self.renewals.read_table(&message, Moment::monotonic_raw);
        }
        if message.get_msg_type() == MessageType::MsgReadIndex
            && !message.entries.first().is_some_and(|question| self.renew(&question.data))
        {
            return Ok(());
        }
        match self.raw.step(message) {
            Ok(())
            | Err(raft::Error::StepPeerNotFound | raft::Error::StepLocalMsg | raft::Error::ProposalDropped) => {
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// A random part of one tick, by which this member delays its next election. The Raft library chooses among a few
    /// whole ticks. So two followers would often begin at the same moment, and neither would win.
    fn election_offset(&self) -> Duration {
        let [random, ..] = self.start.wrapping_mul(self.raw.raft.term).to_be_bytes();
        self.timing.tick * u32::from(random) / 256
    }

    /// Processes a client's request.
    pub fn request(&mut self, request: RaftRequest, asker: Option<String>, end: Moment, reply: ReplySender) {
        if self.is_removed() {
            let _ = reply.send(Err(StoreError::Unreachable(REMOVED.to_owned())));
            return;
        }
        let what = match request {
            RaftRequest::Run(RaftAction::Commit(txn)) if txn.then.is_empty() => {
                return self.pending.read(PendingRead { request: RaftRequest::Look(txn), reply, end });
            }
            RaftRequest::Load { .. }
            | RaftRequest::Run(RaftAction::Touch { .. })
            | RaftRequest::Renew { .. }
            | RaftRequest::Look(_)
            | RaftRequest::Lease { .. }
            | RaftRequest::Length => {
                return self.pending.read(PendingRead { request, reply, end });
            }
            RaftRequest::Run(what) => what,
            RaftRequest::Members => {
                // A member that is still joining does not know the others. The client must ask
                // another one.
                let not_joined =
                    || StoreError::Unreachable("this member does not know the store yet".to_owned());
                let members = Some(self.members()).filter(|members| !members.is_empty());
                let _ = reply.send(members.map(RaftReply::Members).ok_or_else(not_joined));
                return;
            }
            RaftRequest::Introduce | RaftRequest::Watch { .. } => {
                let _ = reply.send(Err(StoreError::Refused("this is not a request for the log".to_owned())));
                return;
            }
        };
        let command = RaftCommand { asker, ..self.command(what) };
        let size = serde_json::to_vec(&command).map_or(usize::MAX, |bytes| bytes.len());
        if size > MAX_COMMAND_SIZE {
            let why = format!(
                "it has {size} bytes, and the embedded store accepts at most {MAX_COMMAND_SIZE} per request"
            );
            let _ = reply.send(Err(StoreError::Refused(why)));
        } else if self.pending.len() >= MAX_PENDING {
            let _ = reply
                .send(Err(StoreError::Unreachable(format!("{MAX_PENDING} requests are already waiting"))));
        } else {
            let waiting =
                PendingWrite { command: command.clone(), reply, end, proposed_at: None, proposals: 0 };
            self.pending.commands.insert(command.id, waiting);
        }
    }

    pub fn command(&mut self, what: RaftAction) -> RaftCommand {
        self.seq += 1;
        let id = CommandId { client: self.start, seq: self.seq };
        RaftCommand { id, after: self.raw.raft.raft_log.committed, what, asker: None }
    }

    /// Proposes the waiting commands, or sends them to the leader.
    fn propose_due(&mut self, now: Moment) -> Result<(), RaftNodeError> {
        let leader = self.raw.raft.leader_id;
        if leader == raft::INVALID_ID {
            return Ok(());
        }
        for id in self.pending.due(now) {
            let Some(waiting) = self.pending.commands.get_mut(&id) else { continue };
            let command = waiting.command.clone();
            if leader != self.transport.member {
                if self.transport.send_control(leader, ControlMessage::Propose(command)) {
                    waiting.proposals += 1;
                    waiting.proposed_at = Some(now);
                }
                continue;
            }
            waiting.proposed_at = Some(now);
            match self.propose(&command)? {
                None => {
                    if let Some(waiting) = self.pending.commands.get_mut(&id) {
                        waiting.proposals += 1;
                    }
                }
                Some(CommandRefusal(Some(why))) => self.pending.refuse(id, why),
                Some(CommandRefusal(None)) => self.pending.postpone(id, now, self.timing.tick),
            }
        }
        Ok(())
    }

    /// Proposes a command if this member is the leader. Otherwise returns why it was not proposed.
    pub fn propose(&mut self, command: &RaftCommand) -> Result<Option<CommandRefusal>, RaftNodeError> {
        if !self.is_leader() {
            return Ok(Some(CommandRefusal(None)));
        }
        if self.machine.outcome(command).is_some() {
            return Ok(None);
        }
        if command.what.is_change() && !self.is_repeated_removal(&command.what) {
            return self.propose_change(command);
        }
        let bytes = serde_json::to_vec(command).unwrap_or_default();
        match self.raw.propose(Vec::new(), bytes) {
            Ok(()) => Ok(None),
            Err(raft::Error::ProposalDropped) => Ok(Some(CommandRefusal(None))),
            Err(error) => Err(error.into()),
        }
    }

    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// True if this member is the leader and has applied an entry of its own term. It then has all
    /// committed entries.
    pub fn is_ready_leader(&self) -> bool {
        self.is_leader() && self.raw.raft.apply_to_current_term()
    }

    /// After a change of the leader, sends all waiting requests again.
    fn handle_leader_change(&mut self, now: Moment) {
        let seen = (self.raw.raft.term, self.raw.raft.leader_id, self.is_ready_leader());
        if seen == self.leadership.seen {
            return;
        }
        let (term, leader, is_ready) = seen;
        if (term, leader) != (self.leadership.seen.0, self.leadership.seen.1) && leader != raft::INVALID_ID {
            let name = self.machine.members.get(&leader).map_or("a member not yet known", String::as_str);
            tracing::info!("{name} leads the embedded store in term {term}");
        }
        if leader == self.transport.member
            && is_ready
            && (term, true) != (self.leadership.seen.0, self.leadership.seen.2)
        {
            self.renewals.begin_leadership();
            self.membership.last_contact.values_mut().for_each(|at| *at = now);
            self.leadership.leads_since = now;
        }
        self.leadership.seen = seen;
        self.pending.resend_all();
        self.publish_leader_state(now);
    }

    /// Asks the leader which entries are committed, for all waiting reads and renewals.
    fn ask_leader(&mut self, now: Moment) {
        let Some(question) = self.pending.question(self.transport.member, self.start, now) else { return };
        if !self.is_leader() || self.renew(&question) {
            self.raw.read_index(question);
        }
    }

    /// Renews the leases in a question to the leader. Returns `false` if the question cannot be answered
    /// now. The member that asked sends it again.
    fn renew(&mut self, question: &[u8]) -> bool {
        let mut leases = renewed_by(question);
        leases.retain(|lease| self.machine.lease(*lease).is_some());
        self.is_ready_leader() && self.renewals.renew(&leases, Moment::monotonic_raw())
    }

    fn answer_reads(&mut self) {
        for PendingRead { request, reply, .. } in self.pending.ready(self.applied) {
            let _ = reply.send(match request {
                RaftRequest::Load { prefix } => Ok(RaftReply::Loaded(self.machine.load(&prefix))),
                RaftRequest::Look(txn) => Ok(RaftReply::Committed(self.machine.read_only_transaction(&txn))),
                RaftRequest::Run(RaftAction::Touch { lease }) => {
                    self.machine.lease(lease).map(|_| RaftReply::Done).ok_or(StoreError::LeaseGone)
                }
                RaftRequest::Renew { lease, look } => {
                    let done = self.machine.lease(lease).map(|_| self.machine.read_only_transaction(&look));
                    done.map(RaftReply::Committed).ok_or(StoreError::LeaseGone)
                }
                RaftRequest::Lease { lease } => Ok(RaftReply::Lease(self.machine.lease(lease))),
                RaftRequest::Length => Ok(RaftReply::Length(self.applied)),
                _ => Err(StoreError::Refused("this is not a read".to_owned())),
            });
        }
    }
}

/// The reason why a command was refused. `None`: it was not proposed now, but can be tried again.
pub(crate) struct CommandRefusal(pub Option<String>);
