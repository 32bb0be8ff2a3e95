//! Simulated failsafe mode: the member record, the leader's questions and the members' promises,
//! and their votes for the next leader. Promises and votes are stored on disk, so they survive a
//! restart of the daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::HeldLease;
use matriarch_core::{
    FailsafeAnswer, FailsafeReply, FailsafeVoters, MemberPromise, OwnPromise, forbids_leading,
};
use matriarch_dcs::{Epoch, Moment};

use super::injected::InjectedBug;
use super::lease_thread::authority;
use super::network::Traffic;
use super::node::SimDaemon;
use super::{ANSWER_DELAY, TIMEOUT, World};

/// A question from a leader or a candidate to a member, and the time of the answer.
#[derive(Debug, Clone)]
pub struct SimFailsafeRequest {
    pub due: Moment,
    pub who: NodeName,
    pub given: MemberPromise,
    /// True if a candidate asks for a vote.
    pub votes: bool,
}

/// A vote is valid for this many times `ttl`, as in the daemon.
const VOTE_TTLS: u32 = 4;

impl SimDaemon {
    /// Returns the record that this leader wrote, if the watched view does not show it yet.
    pub fn pending_record(&self) -> Vec<FailsafeVoters> {
        let written = self.failsafe.written.iter();
        let unseen = written
            .filter(|(revision, _)| self.store.view.as_ref().is_none_or(|view| view.revision < *revision));
        unseen.map(|(_, voters)| voters.clone()).collect()
    }

    /// Returns the answers to questions of this kind.
    fn answers(&mut self, votes: bool) -> &mut BTreeMap<NodeName, FailsafeAnswer> {
        if votes { &mut self.failsafe.votes } else { &mut self.failsafe.promises }
    }
}

impl World {
    /// The leader asks the members if it may continue.
    pub(super) fn request_promises(&mut self, name: &NodeName, names: &BTreeSet<NodeName>) {
        let sent = self.now;
        let daemon = self.daemon(name);
        let (Some(held), span) = (daemon.lease.held, daemon.settings.ttl) else { return };
        let asked = MemberPromise { epoch: held.epoch, sent, span, forgetful: false };
        names.iter().for_each(|who| self.request_promise(name, who, asked, false));
    }

    /// A candidate asks the members, and itself, for their votes.
    pub(super) fn request_votes(&mut self, name: &NodeName, names: &BTreeSet<NodeName>, epoch: Epoch) {
        let (span, sent) = (self.daemon(name).settings.ttl * VOTE_TTLS, self.now);
        let asked = MemberPromise { epoch, sent, span, forgetful: false };
        names.iter().for_each(|who| self.request_promise(name, who, asked, true));
    }

    fn request_promise(&mut self, name: &NodeName, who: &NodeName, asked: MemberPromise, votes: bool) {
        let heard = name == who || self.passes(Traffic::Rest, name, who);
        let after = if heard { ANSWER_DELAY + self.jitter(30) } else { TIMEOUT };
        let (now, local, forgetful) = (self.now, self.clock(name), self.nodes[who].config.forgetful);
        let daemon = self.daemon(name);
        let none =
            FailsafeAnswer { asked: local, open: true, reply: FailsafeReply::Nothing, given: None, at: None };
        let answer = daemon.answers(votes).entry(who.clone()).or_insert(none);
        (answer.asked, answer.open) = (local, true);
        let given = MemberPromise { sent: local, forgetful, ..asked };
        daemon.failsafe.questions.push(SimFailsafeRequest {
            due: now + after,
            who: who.clone(),
            given,
            votes,
        });
    }

    /// Handles the answers that are due. Returns true if there were any.
    pub(super) fn receive_answers(&mut self, name: &NodeName) -> bool {
        let now = self.now;
        let due: Vec<SimFailsafeRequest> =
            self.daemon(name).failsafe.questions.extract_if(.., |question| question.due <= now).collect();
        for SimFailsafeRequest { who, given, votes, .. } in &due {
            let said = match votes {
                true => self.answer_vote(name, who, given),
                false => self.answer_leader(name, who, given),
            };
            let local = self.clock(name);
            let at = self.nodes[who].running_position();
            let leave = self.daemon(name).answers(*votes).entry(who.clone());
            let none =
                FailsafeAnswer { asked: local, open: false, reply: said.clone(), given: None, at: None };
            let leave = leave.or_insert(none);
            if said == FailsafeReply::Promised {
                leave.given = Some(*given);
                leave.at = at;
            }
            (leave.reply, leave.open) = (said, false);
        }
        !due.is_empty()
    }

    fn answer_leader(&mut self, leader: &NodeName, who: &NodeName, asked: &MemberPromise) -> FailsafeReply {
        let heard = self.passes(Traffic::Rest, leader, who) && self.nodes[who].stopped.daemon.is_none();
        let (local, asking) = (self.clock(who), self.nodes[leader].timeline());
        let until = local + asked.span;
        let node = self.node(who);
        let Some(daemon) = node.daemon.as_ref().filter(|_| heard) else { return FailsafeReply::Nothing };
        if daemon.lease.held.is_some_and(|held| local < held.hard) || node.server.writable() {
            return FailsafeReply::Refused("it leads".into());
        }
        if node.saved.vote.is_some_and(|(over, until)| local < until && asked.epoch <= over) {
            return FailsafeReply::Refused("it has voted for the next leader".into());
        }
        if !daemon.settings.failsafe_mode {
            return FailsafeReply::Refused("its failsafe mode is off".into());
        }
        let own = node.server.dir.as_ref().filter(|_| node.server.answers());
        let later = own.is_some_and(|dir| Some(dir.wal.timeline()) > asking);
        if later || daemon.store.view.as_ref().is_some_and(|view| view.epoch() > asked.epoch) {
            return FailsafeReply::Refused("there is a later leader".into());
        }
        node.saved.promise = Some(OwnPromise { leader: leader.clone(), until });
        FailsafeReply::Promised
    }

    /// A member votes for a candidate, unless it has promised to let the last leader continue. From
    /// then on, it promises nothing to that leader.
    fn answer_vote(&mut self, candidate: &NodeName, who: &NodeName, asked: &MemberPromise) -> FailsafeReply {
        let passes = candidate == who || self.passes(Traffic::Rest, candidate, who);
        let heard = passes && self.nodes[who].stopped.daemon.is_none();
        let (local, planted) = (self.clock(who), self.planted);
        let node = self.node(who);
        let Some(daemon) = node.daemon.as_ref().filter(|_| heard) else { return FailsafeReply::Nothing };
        if daemon.lease.held.is_some_and(|held| local < held.hard) || node.server.writable() {
            return FailsafeReply::Refused("it leads".into());
        }
        if daemon.store.view.as_ref().is_none_or(|view| view.epoch() > asked.epoch) {
            return FailsafeReply::Refused("there is a later leader".into());
        }
        let bound = node.saved.promise.as_ref().filter(|own| local < own.until && own.leader != *candidate);
        let forgets =
            matches!(planted, Some(InjectedBug::VoteDespitePromise | InjectedBug::PromiseForgotten));
        if let Some(own) = bound.filter(|_| !forgets) {
            return FailsafeReply::Refused(format!("it lets {} go on", own.leader));
        }
        let before = node.saved.vote.filter(|(_, until)| local < *until);
        let vote = (asked.epoch, local + asked.span);
        node.saved.vote = Some(before.map_or(vote, |(over, until)| (over.max(vote.0), until.max(vote.1))));
        if planted == Some(InjectedBug::VoteForgotten) {
            node.saved.vote = None;
        }
        FailsafeReply::Promised
    }

    /// Enough members have promised, so the leader continues.
    pub(super) fn extend_lease(
        &mut self,
        name: &NodeName,
        epoch: Epoch,
        sent: Moment,
        span: Duration,
        until: Moment,
    ) {
        let local = self.clock(name);
        let Some(held) = self.daemon(name).lease.held.filter(|held| held.epoch == epoch && local < held.soft)
        else {
            return;
        };
        let granted = authority(span, sent, epoch, held.revision);
        let soft = granted.soft.min(until);
        self.outcome.counted.insert("a leader in failsafe mode");
        let daemon = self.daemon(name);
        daemon.lease.held =
            Some(HeldLease { soft: held.soft.max(soft), hard: held.hard.max(granted.hard), ..held });
        daemon.failsafe.allowed_until = Some((epoch, soft));
        self.send_deadline(name, sent, granted.hard);
    }

    /// Ends the promises after the leader has released the lease. A member that cannot be reached
    /// keeps its promise until it expires.
    pub(super) fn give_promises_back(&mut self, name: &NodeName) {
        for other in self.names().iter() {
            let hears = self.nodes[other].daemon.is_some() && self.nodes[other].stopped.daemon.is_none();
            if hears && self.passes(Traffic::Rest, name, other) {
                self.node(other).saved.promise.take_if(|promise| promise.leader == *name);
            }
        }
    }

    /// Returns until when a leader without a leader key may continue, if no other member has the
    /// key.
    pub(super) fn failsafe_deadline(&mut self, name: &NodeName) -> Moment {
        let vacant = self.store.records.leader.is_none();
        let daemon = self.daemon(name);
        let ends = daemon
            .failsafe
            .allowed_until
            .filter(|(epoch, _)| vacant && daemon.lease.held.is_some_and(|h| h.epoch == *epoch));
        ends.map_or(Moment::default(), |(_, soft)| soft)
    }

    /// The leader updates the record of all members. If failsafe mode is off, the record is empty.
    pub(super) fn publish_record(&mut self, name: &NodeName) {
        let on = self.store.settings.failsafe_mode;
        let now = self.clock(name);
        if !self.nodes[name].server.writable() {
            return;
        }
        let daemon = self.daemon(name);
        let leads = daemon.leads(now) && daemon.store.reachable && daemon.settings.failsafe_mode == on;
        let epoch = daemon.lease.held.map(|held| held.epoch);
        let ours = self.store.records.leader.as_ref().is_some_and(|leader| Some(leader.epoch) == epoch);
        if !leads || !ours || !self.connected(name) || (!on && self.store.records.failsafe.is_none()) {
            return;
        }
        let members = || self.store.records.members.iter().filter(|_| on);
        let wanted = || members().filter_map(|(name, (member, _))| Some((name, member.api_url.as_ref()?)));
        let able = members().filter(|(other, (member, _))| *other == name || !forbids_leading(&member.tags));
        // Nodes that forget their promises run Patroni.
        let majority =
            members().all(|(other, _)| self.nodes.get(other).is_none_or(|node| !node.config.forgetful));
        let voters = able.filter(|_| majority).map(|(other, _)| other);
        let is_listed = self.store.records.failsafe.as_ref().is_some_and(|listed| listed.iter().eq(wanted()));
        if !is_listed || !self.store.records.voters.iter().eq(voters.clone()) {
            let wanted = wanted().map(|(name, url)| (name.clone(), url.clone())).collect();
            let voters = voters.cloned().collect();
            (self.store.records.failsafe, self.store.records.voters) = (Some(wanted), voters);
            let revision = self.store.commit();
            self.store.records.failsafe_at = revision;
            let written = FailsafeVoters::of(&self.store.view());
            self.daemon(name).failsafe.written = written.map(|voters| (revision, voters));
        }
    }

    /// An operator names a leader that is not in the record. First checks that no member of the
    /// record still takes writes without the store (docs/src/concepts/failsafe.md).
    pub(super) fn confirm_named_leader(&self, named: &str) -> Result<(), String> {
        let record = self.store.records.failsafe.iter().flat_map(BTreeMap::keys);
        let unaware = |name: &&NodeName| {
            self.nodes.get(name).is_some_and(|node| node.server.writable()) && !self.connected(name)
        };
        let asked = self.store.records.voters.is_empty() && record.clone().any(|name| name.as_str() == named);
        match record.clone().find(unaware) {
            Some(writer) if !asked => Err(format!("a person sees that {writer} still takes writes")),
            _ => Ok(()),
        }
    }

    /// Applies an injected fault that forgets a promise.
    pub(super) fn break_promise(&self, seen: &mut matriarch_core::Observation) {
        if self.planted == Some(InjectedBug::PromiseForgotten) {
            seen.failsafe.promise = None;
        }
    }
}
