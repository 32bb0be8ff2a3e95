//! Manages the members of the Raft store. The leader adds new members as learners, and makes them
//! voters when they have the log. It removes members on request, one change at a time, and only if
//! the rest still has a quorum.

use std::time::Duration;

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};

use crate::Moment;
use crate::store::raft::command::{CommandId, RaftAction, RaftCommand};
use crate::store::raft::member_change::{MemberAction, MemberChange};
use crate::store::raft::node::{CommandRefusal, RaftNode, RaftNodeError};

/// How many entries a learner may be behind when it becomes a voter.
const MAX_LEARNER_LAG: u64 = 16;
/// After this time without contact, a voter can be replaced by a new member with the same name.
const REPLACE_AFTER: Duration = Duration::from_secs(5);
/// After this time without contact, a warning is logged.
const WARN_AFTER: Duration = Duration::from_secs(60);
/// How long a request to remove a member is remembered.
const REMOVAL_MEMORY: Duration = Duration::from_secs(60);
/// The last message of a member that has failed may still arrive within this time.
const MESSAGE_DELAY: Duration = Duration::from_millis(100);

/// The message for a member that was removed.
pub(crate) const REMOVED: &str = "this member was removed from the embedded store; to let it come back, stop it, move its raft.data_dir \
                                  away, run matriarchctl store add with its address, and start it";

impl RaftNode {
    /// True if this member was removed from the store.
    pub fn is_removed(&self) -> bool {
        self.machine.removed.contains(&self.transport.member)
    }

    /// Runs at every tick of the leader: proposes the next necessary membership change.
    pub fn maintain_members(&mut self, now: Moment) -> Result<(), RaftNodeError> {
        self.warn_about_silent_voters(now);
        if self.raw.raft.has_pending_conf() {
            return Ok(());
        }
        let what = self
            .address_change()
            .or_else(|| self.name_change())
            .or_else(|| self.promotion(now))
            .or_else(|| self.admission());
        if what.is_none() {
            // Forget the last command. If the same change is needed again later, the old command would
            // come too late, and it would block all other changes.
            self.membership.wanted = None;
        }
        if let Some(what) = what {
            // Keep the same command while the same change is needed, so that its waiting time
            // continues.
            let command = match self.membership.wanted.take() {
                Some(command) if command.what == what => command,
                _ => self.command(what),
            };
            self.membership.wanted = Some(command.clone());
            if let Some(CommandRefusal(Some(why))) = self.propose(&command)? {
                let text = format!("the embedded store's members stay as they are: {why}");
                if let Some(line) = self.membership.log_limit.line_to_log(&text, now) {
                    tracing::warn!("{line}");
                }
            }
        }
        Ok(())
    }

    /// Logs how to remove voters that have been unreachable for long, because they still count for
    /// the quorum.
    fn warn_about_silent_voters(&mut self, now: Moment) {
        let missed = |id: &&u64| self.silence(**id, now) >= WARN_AFTER;
        let missed: Vec<String> =
            self.conf.voters.iter().filter(missed).map(|id| self.describe(*id)).collect();
        self.transport.set_silent_voters(missed.len());
        for member in missed {
            let voters = self.conf.voters.len();
            let text = format!(
                "{member} is a voter of the embedded store and has been silent for more than a minute. It still counts: {} of \
                 {voters} voters are needed. Start it, or if it is gone for good, run matriarchctl store remove",
                voters / 2 + 1
            );
            if let Some(line) = self.membership.log_limit.line_to_log(&text, now) {
                tracing::warn!("{line}");
            }
        }
    }

    /// Returns a member's address, and its name if it has one.
    fn describe(&self, id: u64) -> String {
        let address = self.machine.members.get(&id).cloned().unwrap_or_else(|| format!("{id:x}"));
        match self.machine.names.get(&id) {
            Some(name) => format!("{address} ({name})"),
            None => address,
        }
    }

    /// Returns the membership change of a command before it is applied. `None` if it was already
    /// applied.
    pub fn member_change(&self, command: &RaftCommand) -> Option<MemberChange> {
        let (act, member) = match &command.what {
            RaftAction::Admit { address } => (MemberAction::Admitted, address.clone()),
            RaftAction::Learn { address, .. } => (MemberAction::Joined, address.clone()),
            RaftAction::Promote { member } => (MemberAction::Votes, self.describe(*member)),
            RaftAction::Expel { member, .. } => {
                (MemberAction::Removed, self.describe(self.machine.member(member)?))
            }
            RaftAction::Commit(_)
            | RaftAction::Grant { .. }
            | RaftAction::Touch { .. }
            | RaftAction::Revoke { .. }
            | RaftAction::RenewInMemory
            | RaftAction::Name { .. }
            | RaftAction::Move { .. } => {
                return None;
            }
        };
        let change = MemberChange { act, member, asker: command.asker.clone() };
        self.machine.outcome(command).is_none().then_some(change)
    }

    /// Proposes to record the new address of this member if it is the only one. Otherwise members that
    /// are added later could not reach it.
    fn address_change(&self) -> Option<RaftAction> {
        let (member, address) = (self.transport.member, &self.transport.address);
        let is_old = self.machine.members.len() == 1 && self.machine.members.get(&member)? != address;
        is_old.then(|| RaftAction::Move { member, address: address.clone() })
    }

    /// Proposes to record a member's new name.
    fn name_change(&self) -> Option<RaftAction> {
        let known = &self.machine;
        let names = self.transport.names().into_iter();
        let mut new =
            names.filter(|(id, name)| known.members.contains_key(id) && known.names.get(id) != Some(name));
        new.next().map(|(member, name)| RaftAction::Name { member, name })
    }

    /// Makes a learner a voter when it has the log. First removes its old entry: the member at the
    /// same address that lost its disk, or an unreachable one with the same name. Both never vote
    /// at the same time.
    fn promotion(&mut self, now: Moment) -> Option<RaftAction> {
        let committed = self.raw.raft.raft_log.committed;
        let has_caught_up = |id: &u64| {
            let progress = self.raw.raft.prs().get(*id);
            self.is_active(*id, now)
                && progress.is_some_and(|progress| progress.matched + MAX_LEARNER_LAG >= committed)
        };
        let learner = *self.conf.learners.iter().find(|id| has_caught_up(id))?;
        // Count only messages from now on, because a member that has just failed still looks active.
        self.membership.promoting.retain(|id, _| *id == learner);
        let since = *self.membership.promoting.entry(learner).or_insert(now);
        let address = self.machine.members.get(&learner)?;
        let others = || self.machine.members.iter().filter(|(id, _)| **id != learner);
        let former = others().find(|(_, other)| *other == address).map(|(id, _)| *id);
        let name = self.machine.names.get(&learner);
        let has_same_name = |id: &u64| name.is_some() && self.machine.names.get(id) == name;
        let moved =
            others().map(|(id, _)| *id).find(|id| has_same_name(id) && !self.is_heard_since(*id, since));
        match former.or(moved) {
            // Wait a moment, because the old member may come back.
            Some(id) if former.is_none() && self.silence(id, now) < REPLACE_AFTER => None,
            Some(id) => Some(RaftAction::Expel { member: id.to_string(), force: false }),
            None => Some(RaftAction::Promote { member: learner }),
        }
    }

    fn admission(&mut self) -> Option<RaftAction> {
        let (member, address) = self.membership.joins.pop_first()?;
        let is_member = self.machine.members.contains_key(&member);
        let is_allowed = self.machine.admitted.contains(&address)
            || self.machine.members.values().any(|known| *known == address);
        // If the old member at this address still answers, refuse the new one.
        let former = self.machine.members.iter().find(|(_, known)| **known == address);
        let alive = former.is_some_and(|(id, _)| self.is_active(*id, Moment::now()));
        if is_member || !is_allowed || alive || self.machine.removed.contains(&member) {
            return None;
        }
        Some(RaftAction::Learn { member, address })
    }

    /// True if the member with this ID was removed before. The command then succeeds and changes nothing:
    /// its client may not have got the first answer. An ID is never used again, unlike an address.
    pub fn is_repeated_removal(&self, what: &RaftAction) -> bool {
        let RaftAction::Expel { member, .. } = what else { return false };
        member.parse().is_ok_and(|id| self.machine.removed.contains(&id))
    }

    /// Proposes a membership change to Raft.
    pub fn propose_change(&mut self, command: &RaftCommand) -> Result<Option<CommandRefusal>, RaftNodeError> {
        let (kind, member) = match &command.what {
            RaftAction::Learn { member, .. } => (ConfChangeType::AddLearnerNode, *member),
            RaftAction::Promote { member } => (ConfChangeType::AddNode, *member),
            RaftAction::Expel { member, force } => {
                let Some(id) = self.find_member(member) else {
                    return Ok(Some(CommandRefusal(Some(format!(
                        "no member of the embedded store is called {member}"
                    )))));
                };
                if let Some(refusal) = self.why_not_removable(command.id, id, *force) {
                    return Ok(Some(refusal));
                }
                (ConfChangeType::RemoveNode, id)
            }
            _ => return Ok(Some(CommandRefusal(None))),
        };
        if !self.is_ready_leader() || self.raw.raft.has_pending_conf() {
            return Ok(Some(CommandRefusal(None)));
        }
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = member;
        let mut change = ConfChangeV2::default();
        change.mut_changes().push(single);
        // Name the ID, so that every member removes the same one.
        let what = match &command.what {
            RaftAction::Expel { force, .. } => {
                RaftAction::Expel { member: member.to_string(), force: *force }
            }
            other => other.clone(),
        };
        let context = serde_json::to_vec(&RaftCommand { what, ..command.clone() }).unwrap_or_default();
        match self.raw.propose_conf_change(context, change) {
            Ok(()) => Ok(None),
            Err(raft::Error::ProposalDropped) => Ok(Some(CommandRefusal(None))),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the member with this ID or address. After the loss of a disk, the old and the new member
    /// have the same address until the new one votes. Then this returns the old one: the silent voter.
    pub fn find_member(&self, named: &str) -> Option<u64> {
        let now = Moment::now();
        let is_meant = |(id, address): &(&u64, &String)| *address == named || id.to_string() == named;
        let found = self.machine.members.iter().filter(is_meant).map(|(id, _)| *id);
        found.min_by_key(|id| (!self.conf.voters.contains(id), self.is_active(*id, now)))
    }

    /// Returns why a member cannot be removed now, or not at all.
    fn why_not_removable(
        &mut self,
        command_id: CommandId,
        leaving: u64,
        force: bool,
    ) -> Option<CommandRefusal> {
        let now = Moment::now();
        if !self.conf.voters.contains(&leaving) {
            return None;
        }
        // Only new messages count, because a member may have failed just before the request.
        self.membership.leaving.retain(|_, since| now.since(*since) < REMOVAL_MEMORY);
        let since = *self.membership.leaving.entry(command_id).or_insert(now);
        let rest: Vec<u64> = self.conf.voters.iter().copied().filter(|id| *id != leaving).collect();
        if rest.is_empty() {
            return Some(CommandRefusal(Some("it is the last voter of the embedded store".to_owned())));
        }
        let reachable: Vec<u64> =
            rest.iter().copied().filter(|id| self.is_heard_since(*id, since + MESSAGE_DELAY)).collect();
        let needed = rest.len() / 2 + 1;
        if reachable.len() < needed && !force {
            if now.since(since) < MESSAGE_DELAY + self.max_election_timeout() {
                return Some(CommandRefusal(None));
            }
            return Some(CommandRefusal(Some(format!(
                "without it the embedded store would have {} voters, of which {needed} are needed and only {} can be reached; start the \
                 others first",
                rest.len(),
                reachable.len()
            ))));
        }
        if leaving != self.transport.member {
            return None;
        }
        // The leader cannot remove itself. It transfers the leadership, and the new leader removes
        // it.
        self.transfer_leader_to(reachable);
        Some(CommandRefusal(None))
    }

    /// If this member is the Raft leader, transfers the leadership to a reachable voter. Otherwise
    /// its shutdown would leave the store without a leader for an election timeout.
    pub fn transfer_leadership(&mut self) {
        if !self.is_leader() {
            return;
        }
        let now = Moment::now();
        let others = self.conf.voters.iter().copied().filter(|id| *id != self.transport.member);
        let reachable = others.filter(|id| self.is_active(*id, now)).collect();
        self.transfer_leader_to(reachable);
    }

    /// Transfers the leadership to the member with the most log entries.
    pub fn transfer_leader_to(&mut self, reachable: Vec<u64>) {
        let matched = |id: &u64| self.raw.raft.prs().get(*id).map_or(0, |progress| progress.matched);
        if let Some(target) = reachable.into_iter().max_by_key(matched) {
            self.raw.transfer_leader(target);
        }
    }
}
