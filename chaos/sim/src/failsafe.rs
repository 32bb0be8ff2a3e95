//! Simulated failsafe mode: the member record, the questions of leaders and candidates, and the file
//! with the promise and the vote of each member. The real [`Voter`] gives the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::voter::{LastServerState, LocalState, PromiseRequest, PromiseTerms, Voter, vote_span};
use matriarch_core::{
    FailsafeAnswer, FailsafeReply, FailsafeVoters, HeldLease, MemberPromise, ProcessState, may_have_promised,
    wanted_voters,
};
use matriarch_dcs::{ETCD_CLOCK, Epoch, Moment, PostgresRole, PostgresState, Revision, authority};

use super::injected::InjectedBug;
use super::network::Traffic;
use super::node::{SimDaemon, SimNode};
use super::{ANSWER_DELAY, TIMEOUT, World};

/// A question from a leader or a candidate to a member, and the time of the answer.
#[derive(Debug, Clone)]
pub struct SimFailsafeRequest {
    pub due: Moment,
    pub who: NodeName,
    pub request: PromiseRequest,
    /// What the sender has if the member agrees.
    pub given: MemberPromise,
}

impl SimNode {
    /// Keeps the state of the server for the questions that arrive before the next cycle.
    pub fn note_server_state(&mut self) {
        let state = match self.server.process {
            ProcessState::Postmaster if self.server.answers() => PostgresState::Running,
            ProcessState::Postmaster => PostgresState::Unknown,
            _ => PostgresState::Stopped,
        };
        let server = self.server_state(state);
        if let Some(daemon) = &mut self.daemon {
            daemon.failsafe.server = Some(server);
        }
    }

    /// Saves that a promise or a vote has ended, as each cycle of the daemon does.
    pub fn save_ended_promises(&mut self, now: Moment) {
        if let Some(voter) = self.daemon.as_mut().and_then(|daemon| daemon.failsafe.voter.as_mut())
            && voter.mark_ended(now)
        {
            self.saved.voter = Some(voter.clone());
        }
    }

    fn server_state(&self, state: PostgresState) -> LastServerState {
        let has_deadline = self.fencer.as_ref().is_some_and(|fencer| fencer.fires.is_some());
        LastServerState {
            state,
            role: if self.server.primary { PostgresRole::Primary } else { PostgresRole::Replica },
            timeline: self.timeline().filter(|_| state == PostgresState::Running),
            is_fencer_armed: has_deadline && self.server.writable(),
        }
    }

    /// Returns a question of this node to another member.
    fn question(&self, terms: PromiseTerms) -> PromiseRequest {
        let server = self.daemon.as_ref().and_then(|daemon| daemon.failsafe.server);
        let timeline = server.and_then(|server| server.timeline).filter(|_| !terms.is_vote);
        PromiseRequest { from: self.name.clone(), terms: Some(terms), timeline }
    }

    /// Sets the voter of the daemon, and writes its file.
    fn save_voter(&mut self, voter: Voter) {
        if let Some(daemon) = &mut self.daemon {
            daemon.failsafe.voter = Some(voter.clone());
        }
        self.saved.voter = Some(voter);
    }
}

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
        let sent = self.clock(name);
        let daemon = self.daemon(name);
        let (Some(held), span) = (daemon.lease.held, daemon.settings.ttl) else { return };
        let terms = PromiseTerms { epoch: held.epoch, number: (held.revision, sent), span, is_vote: false };
        names.iter().for_each(|who| self.send_question(name, who, terms));
    }

    /// A candidate asks the members, and itself, for their votes.
    pub(super) fn request_votes(&mut self, name: &NodeName, names: &BTreeSet<NodeName>, epoch: Epoch) {
        let (span, sent) = (vote_span(self.daemon(name).settings.ttl), self.clock(name));
        let terms = PromiseTerms { epoch, number: (Revision(0), sent), span, is_vote: true };
        names.iter().for_each(|who| self.send_question(name, who, terms));
    }

    fn send_question(&mut self, name: &NodeName, who: &NodeName, terms: PromiseTerms) {
        let request = self.nodes[name].question(terms);
        let heard = name == who || self.passes(Traffic::Rest, name, who);
        let after = if heard { ANSWER_DELAY + self.jitter(30) } else { TIMEOUT };
        let (now, local, forgetful) = (self.now, self.clock(name), self.nodes[who].config.forgetful);
        let daemon = self.daemon(name);
        let none =
            FailsafeAnswer { asked: local, open: true, reply: FailsafeReply::Nothing, given: None, at: None };
        let answer = daemon.answers(terms.is_vote).entry(who.clone()).or_insert(none);
        (answer.asked, answer.open) = (local, true);
        let given = MemberPromise { epoch: terms.epoch, sent: local, span: terms.span, forgetful };
        daemon.failsafe.questions.push(SimFailsafeRequest {
            due: now + after,
            who: who.clone(),
            request,
            given,
        });
    }

    /// Handles the answers that are due. Returns true if there were any.
    pub(super) fn receive_answers(&mut self, name: &NodeName) -> bool {
        let now = self.now;
        let due: Vec<SimFailsafeRequest> =
            self.daemon(name).failsafe.questions.extract_if(.., |question| question.due <= now).collect();
        for SimFailsafeRequest { who, request, given, .. } in &due {
            let said = self.ask_voter(who, request);
            let local = self.clock(name);
            let at = self.nodes[who].running_position();
            let leave = self.daemon(name).answers(request.is_for_vote()).entry(who.clone());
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

    /// Delivers a question to the voter of a member, and saves its answer like the daemon.
    fn ask_voter(&mut self, who: &NodeName, request: &PromiseRequest) -> FailsafeReply {
        let passes = request.from == *who || self.passes(Traffic::Rest, &request.from, who);
        let (node, now) = (&self.nodes[who], self.clock(who));
        let daemon = node.daemon.as_ref().filter(|_| passes && node.stopped.daemon.is_none());
        let Some(daemon) = daemon else { return FailsafeReply::Nothing };
        let (Some(view), Some(mut voter)) = (&daemon.store.view, daemon.failsafe.voter.clone()) else {
            return FailsafeReply::Refused("it has not reached the store yet".into());
        };
        let local = LocalState {
            me: who,
            view,
            ttl: daemon.settings.ttl,
            failsafe_mode: daemon.settings.failsafe_mode,
            lease: daemon.lease.held,
            server: daemon.failsafe.server.unwrap_or_else(|| node.server_state(PostgresState::Unknown)),
        };
        let hides_promise = request.is_for_vote()
            && matches!(self.planted, Some(InjectedBug::VoteDespitePromise | InjectedBug::PromiseForgotten));
        let hidden = voter.promise.take_if(|_| hides_promise);
        if let Err(refusal) = voter.answer(request, &local, now) {
            return FailsafeReply::Refused(refusal.to_string());
        }
        voter.promise = voter.promise.or(hidden);
        voter.vote.take_if(|_| self.planted == Some(InjectedBug::VoteForgotten));
        self.node(who).save_voter(voter);
        FailsafeReply::Promised
    }

    /// A daemon that starts reads the file with its promise and its vote.
    pub(super) fn load_voter(&mut self, name: &NodeName, is_same_boot: bool) {
        let (now, planted) = (self.clock(name), self.planted);
        let node = self.node(name);
        let Some(mut voter) = node.saved.voter.take() else { return };
        voter.promise.take_if(|_| node.config.forgetful);
        if planted == Some(InjectedBug::PromiseLostAtRestart) {
            voter = Voter::default();
        }
        voter.silence.take_if(|_| !is_same_boot && planted == Some(InjectedBug::SilenceEndsAtReboot));
        node.save_voter(voter.after_restart(is_same_boot, now));
    }

    /// A daemon that found no file writes a new one, when it has read the store.
    pub(super) fn replace_missing_voter(&mut self, name: &NodeName) {
        let (now, planted) = (self.clock(name), self.planted);
        let daemon = self.daemon(name);
        let (None, Some(view)) = (&daemon.failsafe.voter, &daemon.store.view) else { return };
        let mut voter = Voter::without_file(name, view, daemon.settings.ttl, now);
        voter.silence.take_if(|_| planted == Some(InjectedBug::LostFileIgnored));
        if voter.silence.is_some() {
            self.outcome.counted.insert("a member that lost the file with its promises");
        }
        self.node(name).save_voter(voter);
    }

    /// Deletes the file with the promise and the vote. A daemon that runs still has both in memory.
    pub(super) fn lose_promises(&mut self, name: &NodeName) {
        self.node(name).saved.voter = None;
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
        let granted = authority(span, sent, ETCD_CLOCK);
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
    pub(super) fn give_promises_back(&mut self, name: &NodeName, held: HeldLease) {
        let number = (held.revision, self.clock(name));
        let terms = PromiseTerms { epoch: held.epoch, number, span: Duration::ZERO, is_vote: false };
        let request = self.nodes[name].question(terms);
        let daemon = self.daemon(name);
        let Some(view) = &daemon.store.view else { return };
        for who in may_have_promised(view, name, &daemon.failsafe.promises) {
            self.daemon(name).failsafe.promises.remove(&who);
            if self.nodes.contains_key(&who) {
                self.ask_voter(&who, &request);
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
        let view = self.store.view();
        let members = || view.members.iter().filter(|_| on);
        let wanted = || members().filter_map(|(name, member)| Some((name, member.api_url.as_ref()?)));
        let voters = if on { wanted_voters(&view, name) } else { BTreeSet::new() };
        let is_listed = self.store.records.failsafe.as_ref().is_some_and(|listed| listed.iter().eq(wanted()));
        if !is_listed || !self.store.records.voters.iter().eq(voters.iter().copied()) {
            let wanted = wanted().map(|(name, url)| (name.clone(), url.clone())).collect();
            let voters = voters.into_iter().cloned().collect();
            (self.store.records.failsafe, self.store.records.voters) = (Some(wanted), voters);
            let revision = self.store.commit();
            self.store.records.failsafe_at = revision;
            let written = FailsafeVoters::of(&self.store.view());
            self.daemon(name).failsafe.written = written.map(|voters| (revision, voters));
        }
    }

    /// An operator names a leader that is not in the record. First checks that no member of the
    /// record still takes writes without the store (docs/src/concepts/failover.md#failsafe-mode).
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
