//! One cycle of a node: observe, decide, and execute each step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{
    Decision, DetachRequest, HeldLease, Job, Peer, PeerReply, Reason, RequestedAction, Step, Unblock, decide,
};
use matriarch_dcs::{
    ETCD_CLOCK, Epoch, HistoryRow, Initialize, Lsn, Revision, SystemId, Timeline, TimelineClaim, authority,
};

use super::injected::InjectedBug;
use super::network::{Traffic, WriteDelivery};
use super::{ANSWER_DELAY, NEXT_CYCLE_DELAY, TIMEOUT, World};

/// Returns the name of a reason, as in the source code.
pub fn variant(reason: &Reason) -> String {
    let debug = format!("{reason:?}");
    debug.chars().take_while(char::is_ascii_alphanumeric).collect()
}

impl World {
    /// Runs one cycle of one node.
    pub(super) fn cycle(&mut self, name: &NodeName) {
        let local = self.clock(name);
        self.node(name).keep_detach_request(local);
        self.node(name).note_server_state();
        self.node(name).save_ended_promises(local);
        self.reload_names(name);
        self.daemon(name).members.leader_port_closed = self.closed_leader_port(name);
        let Some(mut seen) = self.nodes[name].observe(local) else { return };
        if let Some(running) = &mut seen.postgres.running {
            (running.senders, running.progress) = (self.senders(name), self.progress(name));
        }
        seen.me.leader_obstacles.extend(self.withheld_for_want_of_a_fencer(name));
        self.forget(&mut seen);
        self.break_promise(&mut seen);
        self.change_observation(name, &mut seen);
        self.permit_answers(name, &seen);
        self.set_read_lease_terms(name, &seen);
        self.ask_fencer(name, false);
        let (now, past) = (self.now, std::mem::take(&mut self.daemon(name).memory));
        let mut decision = decide(&seen, past);
        self.change_decision(name, &seen, &mut decision);
        let ends = seen.lease.map(|held| held.soft).filter(|soft| seen.now < *soft);
        let wake = self.nodes[name].clock.reaches(ends.map_or(decision.wake, |soft| soft.min(decision.wake)));
        let is_routine = |step: &Step| only_asks(step) || matches!(step, Step::Slots(_));
        let before = self.daemon(name).cycle.reason.as_ref().map(std::mem::discriminant);
        if before != Some(std::mem::discriminant(&decision.because)) || !decision.steps.iter().all(is_routine)
        {
            self.note_change();
        }
        let interval = self.cycle_interval(name);
        let daemon = self.daemon(name);
        daemon.ended = None;
        daemon.cycle.wake = wake.min(now + interval).max(now + Duration::from_millis(1));
        daemon.memory = std::mem::take(&mut decision.memory);
        self.mark_cycle(name, &seen, &decision);
        let mut done: Vec<String> = Vec::new();
        for step in &decision.steps {
            // A daemon that has exited asks no member any more.
            if self.nodes[name].daemon.is_none() && only_asks(step) {
                continue;
            }
            let outcome = self.step(name, step);
            self.check_step(name, step, outcome.is_err());
            match outcome {
                Ok(()) if self.transcript.mute => {}
                Ok(()) => done.push(step.to_string()),
                Err(why) => {
                    if !self.transcript.mute {
                        done.push(format!("{step} FAILED: {why}"));
                    }
                    if let Some(daemon) = &mut self.node(name).daemon {
                        daemon.cycle.wake = daemon.cycle.wake.min(now + Duration::from_millis(200));
                    }
                    break;
                }
            }
        }
        self.write_transcript(name, &decision, &done);
        self.note(name, &decision);
        if self.nodes[name].daemon.is_some() {
            self.inject(name);
        }
    }

    /// Adds the result of a cycle to the hash.
    fn note(&mut self, name: &NodeName, decision: &Decision) {
        let end = self.nodes[name].server.dir.as_ref().map_or(0, |dir| dir.wal.end);
        let steps = decision.steps.len() as u64;
        for word in [self.now.0, end, steps, decision.wake.0, self.store.revision.unsigned_abs()] {
            self.digest(word);
        }
    }

    /// Writes a transcript line if the cycle did something or its reason changed.
    fn write_transcript(&mut self, name: &NodeName, decision: &Decision, done: &[String]) {
        // Show questions only once, with their reason.
        let silent = decision.steps.iter().all(only_asks);
        if let Some(daemon) = &mut self.node(name).daemon {
            let same = daemon.cycle.reason.as_ref() == Some(&decision.because);
            if !same {
                daemon.cycle.reason = Some(decision.because.clone());
            }
            if silent && (same || matches!(decision.because, Reason::Busy(_))) {
                return;
            }
        }
        let kind = std::mem::discriminant(&decision.because);
        if !self.transcript.quiet && !self.transcript.reason_kinds.contains(&kind) {
            self.transcript.reason_kinds.push(kind);
            self.transcript.reasons.insert(variant(&decision.because));
        }
        if self.transcript.mute {
            return;
        }
        let because = decision.because.to_string();
        let did = if done.is_empty() { "-".to_owned() } else { done.join(", ") };
        self.say(name.as_str(), &format!("{did:<28} {because}"));
    }

    /// Sends a write request to the store. Returns `false` if it succeeded but the answer was lost.
    pub(super) fn asks(&mut self, name: &NodeName, puts: bool) -> Result<bool, String> {
        let fate = self.write_result(name);
        if fate == WriteDelivery::Lost {
            return Err("the store does not answer".to_owned());
        }
        if puts && self.store.faults.full {
            self.hit("F85");
            return Err("the store has no space left".to_owned());
        }
        Ok(fate == WriteDelivery::Answered)
    }

    pub(super) fn soon(&mut self, name: &NodeName) {
        let soon = self.now + NEXT_CYCLE_DELAY;
        let daemon = self.daemon(name);
        daemon.cycle.wake = daemon.cycle.wake.min(soon);
    }

    pub(super) fn step(&mut self, name: &NodeName, step: &Step) -> Result<(), String> {
        if self.planted == Some(InjectedBug::StepsIgnored) && !self.transcript.quiet {
            self.soon(name);
            return Ok(());
        }
        match step {
            Step::ClaimInitialize
            | Step::WriteInitialize(_)
            | Step::GiveUpInitialize
            | Step::RestoreConfig
            | Step::ClearFailover { .. }
            | Step::WriteHistory => self.record(name, step)?,
            Step::WriteSync { .. } | Step::DeleteSync { .. } | Step::SetStandbyNames(_) => {
                self.synchronous(name, step)?;
            }
            Step::WriteUpgrade { operation, guard, change } => {
                self.write_upgrade(name, (operation, *guard), change)?;
            }
            Step::WriteOperation { operation, guard, switchover } => {
                self.write_operation(name, operation, *guard, switchover.as_ref())?;
            }
            Step::WriteDatabaseMembers { names, guard } => {
                self.write_database_members(name, names, *guard)?;
            }
            Step::LockOverwrite { keeps_data, guard } => {
                self.write_overwrite_lock(name, true, *keeps_data, *guard)?;
            }
            Step::UnlockOverwrite { guard } => self.write_overwrite_lock(name, false, false, *guard)?,
            Step::TerminateWalSenders(pids) => self.terminate_walsender(name, pids),
            Step::RequestPromises(names) => self.request_promises(name, names),
            Step::RequestVotes { names, epoch } => self.request_votes(name, names, *epoch),
            Step::ExtendLease { epoch, sent, span, until } => {
                self.extend_lease(name, *epoch, *sent, *span, *until);
            }
            Step::Acquire(_) | Step::Adopt { .. } | Step::Release { .. } => self.lease(name, step)?,
            Step::RemoveLeader { leader, sync } => self.remove_leader(name, leader, sync.as_ref())?,
            Step::Fence(_) => self.ask_fencer(name, true),
            Step::ClaimTimeline(claim) => self.claim(name, *claim)?,
            Step::Ask(names) => self.ask(name, names),
            Step::AskPartner => self.ask_partner(name),
            Step::FollowPartner => self.record_partner(name, true)?,
            Step::UpdatePartner => self.record_partner(name, false)?,
            Step::RecordPromotion => self.record_promotion(name)?,
            Step::AskToDetach(names) => self.ask_to_detach(name, names),
            Step::ReadLeaderHistory(of) => {
                let at = self.now + ANSWER_DELAY;
                let daemon = self.daemon(name);
                let epoch = daemon.store.view.as_ref().and_then(|view| Some(view.leader.as_ref()?.epoch));
                daemon.members.history_due = epoch.map(|epoch| (at, of.clone(), epoch));
            }
            Step::Follow(upstream) => {
                let local = self.clock(name);
                if self.node(name).server.sickness.probe(local) {
                    return Err("the disk does not answer".into());
                }
                self.node(name).server.standby.upstream.clone_from(upstream);
                if let Some(called) = &mut self.daemon(name).members.detach_request {
                    called.detached_at = upstream.is_none().then_some(local);
                }
                self.soon(name);
            }
            Step::Slots(changes) => return self.change_slots(name, changes),
            Step::Begin(task) => {
                let ends = self.now + self.duration(name, task);
                let job = Job { task: task.clone(), since: self.clock(name) };
                self.daemon(name).job = Some((job, ends));
                self.job_begins(name, task);
            }
            Step::Unblock(Unblock::EndBlockingReaders) => self.node(name).server.sickness.has_report = false,
            Step::Unblock(other) => self.broken(format!("{name} takes the step {other:?} without a cause")),
            Step::NoteFinalPosition => {
                let server = &mut self.node(name).server;
                server.sickness.votes_killed = server.answers() && !server.primary;
            }
            Step::Cancel => {
                self.daemon(name).job = None;
                self.soon(name);
            }
            Step::CheckReinit(id) => {
                let said = self.check_reinitialize(name);
                let mut open = self.daemon(name).requests.iter_mut();
                if let Some(request) = open.find(|request| request.id == *id)
                    && let RequestedAction::Reinitialize { consent, .. } = &mut request.action
                {
                    *consent = said;
                }
                self.soon(name);
            }
            Step::Answer(id, reply) => {
                let (id, reply) = (*id, reply.clone());
                self.daemon(name).requests.retain(|request| request.id != id);
                self.say(name.as_str(), &format!("(request {id} is answered: {reply:?})"));
                self.soon(name);
            }
            Step::Exit { code } => {
                let node = self.node(name);
                node.daemon_ends();
                node.exited = Some(*code);
            }
        }
        Ok(())
    }

    /// Executes a step that writes a shared record.
    fn record(&mut self, name: &NodeName, step: &Step) -> Result<(), String> {
        let known = self.asks(name, true)?;
        match step {
            Step::ClaimInitialize => {
                let own = self.store.records.claim.as_ref() == Some(name);
                match self.store.records.initialize {
                    Initialize::Absent => {
                        self.store.records.initialize = Initialize::Running;
                        self.store.records.claim = Some(name.clone());
                    }
                    Initialize::Running if own => {}
                    _ => return Err("another node is creating the cluster".into()),
                }
            }
            Step::WriteInitialize(id) => self.write_initialize(*id)?,
            Step::GiveUpInitialize => {
                if self.store.records.initialize == Initialize::Running
                    && self.store.records.claim.as_ref() == Some(name)
                {
                    self.store.records.initialize = Initialize::Absent;
                    self.store.records.claim = None;
                }
            }
            Step::RestoreConfig => {
                let revision = self.store.commit();
                self.store.records.config = Some(revision);
            }
            Step::ClearFailover { revision } => {
                if self.store.records.failover.as_ref().is_some_and(|found| found.revision == *revision) {
                    self.store.records.failover = None;
                }
            }
            _ => {
                let held = self.daemon(name).lease.held.map(|held| held.epoch);
                if self.store.records.leader.as_ref().is_none_or(|leader| Some(leader.epoch) != held) {
                    return Err("another node leads: the history is its own to write".into());
                }
                self.write_history(name);
            }
        }
        self.store.commit();
        if known { Ok(()) } else { Err("the store did not answer in time".to_owned()) }
    }

    pub(super) fn write_initialize(&mut self, id: SystemId) -> Result<(), String> {
        if let Initialize::Done(other) = self.store.records.initialize
            && other != id
            && self.planted != Some(InjectedBug::InitializeRewritten)
        {
            return Err("the cluster was initialised with a different system identifier".into());
        }
        self.store.records.initialize = Initialize::Done(id);
        self.store.identities.push(id);
        Ok(())
    }

    fn write_history(&mut self, name: &NodeName) {
        let switches = self.nodes[name].server.dir.as_ref().map(|dir| dir.wal.switches()).unwrap_or_default();
        let row = |(timeline, lsn)| HistoryRow {
            timeline,
            lsn,
            reason: "no recovery target specified".into(),
            timestamp: None,
            leader: Some(name.to_string()),
        };
        let mut rows: Vec<HistoryRow> = switches.into_iter().map(row).collect();
        // Like the daemon: the last row shows which timeline is the present one.
        let before = self.nodes[name].timeline().map_or(0, |timeline| timeline.0 - 1);
        if let Some(last) = rows.last().filter(|last| last.timeline.0 < before).cloned() {
            rows.push(HistoryRow { timeline: Timeline(before), ..last });
        }
        self.store.records.history = Some(rows);
    }

    /// Claims another timeline in the same epoch.
    pub(super) fn claim(&mut self, name: &NodeName, claim: TimelineClaim) -> Result<(), String> {
        let known = self.asks(name, true)?;
        let held = self.daemon(name).lease.held.map(|held| held.epoch);
        let ours = self.store.records.leader.as_ref().is_some_and(|leader| Some(leader.epoch) == held);
        if !ours || !self.store.reclaim(claim) {
            return Err("another node leads, or has claimed a timeline since".to_owned());
        }
        if known { Ok(()) } else { Err("the store did not answer in time".to_owned()) }
    }

    /// Executes a step that takes or releases the leader lease.
    fn lease(&mut self, name: &NodeName, step: &Step) -> Result<(), String> {
        if let Step::Release { position } = step {
            let asked = self.asks(name, false);
            self.release(name, *position, asked.is_ok());
            return asked.map(drop);
        }
        let known = self.asks(name, true)?;
        let (ttl, now, local) = (self.daemon(name).settings.ttl, self.now, self.clock(name));
        let session =
            self.daemon(name).lease.session.filter(|session| self.store.leases.expiry.contains_key(session));
        let until = now + self.store_span(ttl);
        let session = session.unwrap_or_else(|| self.store.open(until, ttl));
        self.daemon(name).lease.session = Some(session);
        let got = match step {
            Step::Adopt { revision } => {
                self.store.adopt(name, session, *revision).ok_or("the key no longer names this node")
            }
            Step::Acquire(claim) => self.acquire(name, session, *claim).ok_or("another node was faster"),
            _ => return Err("no step about the lease".to_owned()),
        };
        if got.is_err() {
            self.hit("F80");
        }
        let (epoch, revision) = got.map_err(str::to_owned)?;
        self.store.renew(session, until, ttl);
        self.after_store_loss(name);
        if !known {
            return Err("the store did not answer in time: the result is unknown".to_owned());
        }
        let granted = authority(ttl, local, ETCD_CLOCK);
        let held = HeldLease { epoch, revision, soft: granted.soft, hard: granted.hard };
        self.daemon(name).lease.held = Some(held);
        self.daemon(name).lease.given_up = None;
        // Each epoch writes its own sync record. A circle through many epochs repeats this step too.
        self.daemon(name).cycle.step_times.retain(|text, _| !text.starts_with("write sync"));
        self.after_suspension(name);
        let server = &mut self.node(name).server;
        server.writes.started_by_operator = false;
        if server.writable() {
            server.writes.epoch = Some(epoch);
        }
        self.daemon(name).store.sync.leader_key_written(held.revision);
        self.send_deadline(name, local, held.hard);
        self.soon(name);
        Ok(())
    }

    /// Takes the leader key. Each epoch must be higher than the last one (S5).
    fn acquire(&mut self, name: &NodeName, session: i64, claim: TimelineClaim) -> Option<(Epoch, Revision)> {
        let last = self.store.records.epoch;
        let (mut epoch, revision) = self.store.acquire(name, session, claim)?;
        if let (Some(InjectedBug::EpochReused), Some(last), Some(leader)) =
            (self.planted, last, &mut self.store.records.leader)
        {
            (epoch, leader.epoch, self.store.records.epoch) = (last, last, Some(last));
        }
        if last.is_some_and(|last| last >= epoch) {
            self.broken(format!("{name} leads in epoch {}, which is not a new one", epoch.0));
        }
        Some((epoch, revision))
    }

    /// Steps down, and deletes the leader key if the request `arrives`.
    pub(super) fn release(&mut self, name: &NodeName, position: Option<Lsn>, arrives: bool) {
        let held = self.daemon(name).lease.held.take();
        self.daemon(name).lease.released = held.map(|held| held.epoch);
        let process = self.nodes[name].server.process;
        let writable = self.nodes[name].server.writable();
        let paused = self.daemon(name).settings.pause;
        if writable && !paused {
            self.broken(format!("{name} let the lease go while its server takes writes ({process:?})"));
        }
        if let (Some(held), Some(leader)) = (held, &self.store.records.leader)
            && leader.epoch == held.epoch
            && arrives
        {
            self.store.records.leader = None;
            if !held.is_adopted() {
                self.store.records.voters.clear();
            }
            if position.is_some() {
                (self.store.records.status.optime, self.store.records.status.confirmed) = (position, None);
            }
            self.store.commit();
        }
        if let Some(held) = held {
            self.give_promises_back(name, held);
        }
        self.soon(name);
    }

    fn ask(&mut self, name: &NodeName, names: &BTreeSet<NodeName>) {
        if self.has_restored_key(name) {
            self.after_question(name);
        }
        for who in names {
            let linked = self.passes(Traffic::Rest, name, who);
            let silent = self.nodes.get(who).is_some_and(|node| node.stopped.daemon.is_some());
            let after = if linked && !silent { ANSWER_DELAY + self.jitter(30) } else { TIMEOUT };
            let (now, at) = (self.clock(name), self.now + after);
            let daemon = self.daemon(name);
            if daemon.members.peers.get(who).is_some_and(|peer| peer.answer == PeerReply::Waiting) {
                continue;
            }
            Arc::make_mut(&mut daemon.members.peers)
                .insert(who.clone(), Peer { asked: now, answer: PeerReply::Waiting });
            daemon.members.answers_due.push((at, who.clone()));
        }
    }

    /// Asks members directly to stop replicating from the old leader, and for their status.
    fn ask_to_detach(&mut self, name: &NodeName, names: &BTreeSet<NodeName>) {
        let Some(held) = self.daemon(name).lease.held else { return };
        let now = self.now;
        for who in names {
            let (at, passes) = (self.clock(who), self.passes(Traffic::Rest, name, who));
            let node = self.node(who);
            if let Some(daemon) = node.daemon.as_mut().filter(|_| passes && node.stopped.daemon.is_none()) {
                let before =
                    daemon.members.detach_request.as_ref().filter(|before| before.epoch == held.epoch);
                let turned = before.and_then(|before| before.detached_at);
                daemon.members.detach_request =
                    Some(DetachRequest { leader: name.clone(), epoch: held.epoch, at, detached_at: turned });
                daemon.cycle.wake = now;
            }
        }
        self.ask(name, names);
    }

    /// Sends an operator's request to a node.
    pub(super) fn request(&mut self, name: &NodeName, action: RequestedAction) {
        self.requests += 1;
        let id = self.requests;
        let (now, asked) = (self.now, self.clock(name));
        if let Some(daemon) = &mut self.node(name).daemon {
            daemon.requests.push(matriarch_core::OperatorRequest { id, asked, action });
            daemon.cycle.wake = now;
        }
    }
}

/// True if a step only asks other members, or uses their answers. Such steps are repeated often.
pub(super) const fn only_asks(step: &Step) -> bool {
    matches!(
        step,
        Step::Ask(_)
            | Step::AskPartner
            | Step::AskToDetach(_)
            | Step::Fence(_)
            | Step::ReadLeaderHistory(_)
            | Step::RequestPromises(_)
            | Step::RequestVotes { .. }
            | Step::ExtendLease { .. }
    )
}
