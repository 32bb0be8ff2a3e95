//! Simulated remote fencing: the terms that a leader gives its fencer, the fencer's answers to
//! standbys, and the kill.

use std::collections::VecDeque;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{FencerAnswer, Observation, ProcessState, fencer_permission};
use matriarch_dcs::{Epoch, Moment, Revision};

use super::injected::InjectedBug;
use super::network::Traffic;
use super::{ANSWER_DELAY, World};

/// How much longer a daemon that has ended is awaited, as in the fencer.
const RESTART_GRACE: Duration = Duration::from_secs(2);

/// What a fencer may answer to standbys.
#[derive(Debug, Clone, Default)]
pub struct SimRemotePort {
    /// The leader key, and how long the daemon may be absent.
    terms: Option<(Epoch, Revision, Option<Duration>)>,
    absent_since: Option<Moment>,
    is_fenced: bool,
}

impl SimRemotePort {
    /// Ends the answers, because a new daemon has connected or the daemon starts a server.
    pub fn end(&mut self) {
        *self = Self::default();
    }
}

/// What a daemon knows about remote fencing.
#[derive(Debug, Clone, Default)]
pub struct SimLeaderFencer {
    /// The last answer of the leader's fencer.
    pub answer: Option<FencerAnswer>,
    /// Answers on their way, with the time of their arrival.
    coming: VecDeque<(Moment, Option<FencerAnswer>)>,
    /// The revision of the leader key in the last terms of this daemon.
    given: Option<Revision>,
    /// The revision for which a fencer of this daemon may have answered that Postgres has ended.
    answered: Option<Revision>,
}

impl SimLeaderFencer {
    /// Notes that the fencer was replaced. Its answers are not known.
    pub fn lose_fencer(&mut self) {
        self.answered = self.given;
    }

    /// When the next answer arrives.
    pub fn next(&self) -> Option<Moment> {
        self.coming.front().map(|(at, _)| *at)
    }

    /// Takes the answers that have arrived. Returns true if there were any.
    pub fn arrive(&mut self, now: Moment) -> bool {
        let due = self.coming.iter().take_while(|(at, _)| *at <= now).count();
        let last = self.coming.drain(..due).next_back();
        last.map(|(_, answer)| self.answer = answer).is_some()
    }
}

impl World {
    /// A daemon gives its fencer the terms of this cycle.
    pub(super) fn permit_answers(&mut self, name: &NodeName, seen: &Observation) {
        let unannounced = self.planted == Some(InjectedBug::HandoverUnannounced);
        let terms = fencer_permission(seen).filter(|_| self.remote_fencing).map(|(held, time_limit)| {
            (
                held.epoch,
                held.revision,
                time_limit.or(unannounced.then_some(seen.settings.failover.failure_timeout)),
            )
        });
        let node = self.node(name);
        let (Some(fencer), Some(daemon)) = (&mut node.fencer, &mut node.daemon) else { return };
        daemon.asking.given = terms.map(|(_, revision, _)| revision).or(daemon.asking.given);
        if fencer.stopped.is_none() {
            fencer.answering = SimRemotePort { terms, ..SimRemotePort::default() };
        }
    }

    /// The fencer has killed Postgres, for a standby or at the deadline.
    pub(super) fn note_fenced(&mut self, name: &NodeName) {
        let node = self.node(name);
        let Some(answering) = node.fencer.as_mut().map(|fencer| &mut fencer.answering) else { return };
        let Some((_, revision, _)) = answering.terms else { return };
        answering.is_fenced = true;
        if let Some(daemon) = &mut node.daemon {
            daemon.asking.answered = Some(revision);
        }
    }

    /// Writes the leader key again before a server takes writes, if a standby may have the answer
    /// that Postgres has ended.
    pub(super) fn revoke_answers(&mut self, name: &NodeName) -> Result<(), String> {
        if let Some(fencer) = &mut self.node(name).fencer {
            fencer.answering.end();
        }
        let skips = self.planted == Some(InjectedBug::KeyNotWrittenAgain);
        let daemon = self.daemon(name);
        let Some(held) =
            daemon.lease.held.filter(|held| daemon.asking.answered == Some(held.revision) && !skips)
        else {
            return Ok(());
        };
        let session = daemon.lease.session.filter(|_| !self.store.faults.full);
        let written = session.and_then(|session| self.store.adopt(name, session, held.revision));
        let (_, revision) = written.ok_or("the leader key cannot be written again")?;
        self.daemon(name).lease.held = Some(matriarch_core::HeldLease { revision, ..held });
        Ok(())
    }

    /// A standby asks the fencer of its leader. With `kills`, it asks for the kill.
    pub(super) fn ask_fencer(&mut self, name: &NodeName, kills: bool) {
        let node = &self.nodes[name];
        let Some(daemon) = node.daemon.as_ref().filter(|_| self.remote_fencing) else { return };
        let asking = &daemon.asking;
        let last = asking.coming.back().map_or(&asking.answer, |(_, answer)| answer).clone();
        let key =
            daemon.store.view.as_ref().and_then(|view| view.leader.as_ref()).filter(|key| key.name != *name);
        let asked = key.map(|key| (key.name.clone(), key.epoch));
        let asked = asked.or_else(|| last.as_ref().map(|last| (last.leader.clone(), last.epoch)));
        let asked = asked.filter(|(leader, _)| {
            !node.server.writable() && !daemon.settings.pause && self.passes(Traffic::Rest, name, leader)
        });
        let arrives = self.now + ANSWER_DELAY + node.faults.wal_delay;
        let answer = asked.and_then(|(leader, epoch)| self.fencer_answers(leader, epoch, kills));
        if answer != last {
            self.daemon(name).asking.coming.push_back((arrives, answer));
        }
    }

    fn fencer_answers(&mut self, leader: NodeName, epoch: Epoch, kills: bool) -> Option<FencerAnswer> {
        let (local, planted) = (self.clock(&leader), self.planted);
        let node = self.node(&leader);
        let has_ended = node.daemon.is_none();
        let is_stopped = node.stopped.daemon.is_some()
            || planted == Some(InjectedBug::SlowDaemonFenced) && node.stopped.main_loop.is_some();
        let answering = &mut node.fencer.as_mut().filter(|fencer| fencer.stopped.is_none())?.answering;
        let (_, revision, time_limit) = answering.terms.filter(|(guarded, ..)| *guarded == epoch)?;
        if answering.is_fenced {
            return Some(FencerAnswer { leader, epoch, fenced: Some(revision) });
        }
        answering.absent_since = answering.absent_since.or(Some(local)).filter(|_| has_ended || is_stopped);
        let restart = if has_ended && planted != Some(InjectedBug::RestartNotAwaited) {
            RESTART_GRACE
        } else {
            Duration::ZERO
        };
        if local.since(answering.absent_since?) < time_limit? + restart {
            return None;
        }
        if kills {
            if planted != Some(InjectedBug::AnswersWithoutKill) && node.server.process != ProcessState::Gone {
                node.server.crash(ProcessState::Gone);
                node.server.crashed = Some(local);
                self.say(leader.as_str(), "(the fencer kills the instance for a standby)");
            }
            self.note_fenced(&leader);
        }
        Some(FencerAnswer { leader, epoch, fenced: kills.then_some(revision) })
    }
}
