//! The simulated read lease, and the rule that no leader answers once a later one does (S8). Clients ask all the time
//! and proofs take no time, so each lease is as long as it can be.

use matriarch_config::NodeName;
use matriarch_core::Observation;
use matriarch_core::read_lease::{self, CommitQuorum, DURATION, SUCCESSOR_WAIT};
use matriarch_dcs::{Epoch, Moment};

use super::World;
use super::injected::InjectedBug;
use super::network::Traffic;
use super::node::SimNode;

/// The page that a daemon shares with its server. Times are on the host's clock.
#[derive(Debug, Clone, Default)]
pub struct SimReadLease {
    is_needed: bool,
    begins: Moment,
    until: Moment,
    quorum: Option<CommitQuorum>,
    /// True if renewals have succeeded since the last check.
    is_renewed: bool,
}

impl World {
    /// Sets the terms of the lease before a decision.
    pub(super) fn set_read_lease_terms(&mut self, name: &NodeName, seen: &Observation) {
        let is_needed = read_lease::is_needed(seen);
        let mut quorum = is_needed.then(|| CommitQuorum::of(seen)).flatten();
        if let (Some(quorum), Some(InjectedBug::ReadQuorumTooSmall)) = (&mut quorum, self.planted) {
            quorum.needed = quorum.needed.min(1);
        }
        let reads = &mut self.node(name).reads;
        (reads.is_needed, reads.quorum) = (is_needed, quorum);
    }

    /// Begins the wait of a server that becomes a primary.
    pub(super) fn wait_for_predecessor(&mut self, name: &NodeName) {
        let waits = self.planted != Some(InjectedBug::SuccessorAnswersAtOnce);
        let begins = if waits { self.clock(name) + SUCCESSOR_WAIT } else { self.clock(name) };
        let reads = &mut self.node(name).reads;
        (reads.begins, reads.until, reads.is_renewed) = (begins, Moment::default(), false);
    }

    /// Renews the leases, and checks that the lease of a replaced leader ends before a later leader answers.
    pub(super) fn no_old_rows_are_read(&mut self) {
        for name in self.names().iter() {
            let node = &self.nodes[name];
            if !(node.reads.is_renewed || node.reads.is_needed && node.server.writable()) {
                continue;
            }
            let (local, is_renewed) = (self.clock(name), node.server.writable() && self.proves_lead(node));
            let reads = &mut self.node(name).reads;
            if (std::mem::replace(&mut reads.is_renewed, is_renewed) || is_renewed) && local >= reads.begins {
                reads.until = local + DURATION;
            }
        }
        if self.writers() < 2 || self.is_old_epoch_allowed() {
            return;
        }
        let primaries = || self.nodes.values().filter(|node| node.server.writable());
        let overlap = primaries().filter(|old| self.promises_fresh_reads(old)).find_map(|old| {
            let is_later = |new: &&SimNode| new.server.writes.epoch > old.server.writes.epoch;
            let is_too_early =
                |new: &&SimNode| self.first_answer(new).is_some_and(|at| at < self.last_answer(old));
            let new = primaries().filter(is_later).find(is_too_early)?;
            Some(format!("{} answers with old rows after {} has begun to answer", old.name, new.name))
        });
        if let Some(what) = overlap {
            self.broken(what);
        }
    }

    /// True for a replaced leader, unless it has missed the change of the settings that allowed its replacement, or the
    /// test has broken an assumption.
    fn promises_fresh_reads(&self, old: &SimNode) -> bool {
        self.checks.replaced.may_run(old.server.writes.epoch, self.now)
            && old.reads.is_needed
            && self.checks.commits.forgot.is_none()
            && old.server.commits.names_by_hand.is_none()
    }

    /// Returns the true time from which this primary answers. `None` if it has no lease.
    fn first_answer(&self, node: &SimNode) -> Option<Moment> {
        match node.reads.is_needed {
            true => node.reads.is_renewed.then(|| node.clock.reaches(node.reads.begins).max(self.now)),
            false => Some(self.now),
        }
    }

    /// Returns the true time until which this primary answers.
    fn last_answer(&self, node: &SimNode) -> Moment {
        match self.planted {
            Some(InjectedBug::NoReadLease) => Moment(u64::MAX),
            _ if node.reads.until == Moment::default() => Moment::default(),
            _ => node.clock.reaches(node.reads.until),
        }
    }

    /// True if the lease thread of this node gets a proof now.
    fn proves_lead(&self, node: &SimNode) -> bool {
        let (stopped, local) = (&node.stopped, node.clock.shows(self.now));
        let runs = stopped.daemon.or(stopped.lease).is_none() && stopped.host.is_none();
        let Some(daemon) = node.daemon.as_ref().filter(|_| runs) else { return false };
        let Some(epoch) = daemon.lease.held.filter(|held| local < held.soft).map(|held| held.epoch) else {
            return false;
        };
        let has_key = self.store.records.leader.as_ref().is_some_and(|key| key.epoch == epoch);
        (has_key && self.connected(&node.name)) || self.is_backed_by_standbys(node, epoch)
    }

    fn is_backed_by_standbys(&self, node: &SimNode, epoch: Epoch) -> bool {
        let Some(quorum) = node.reads.quorum.as_ref().filter(|quorum| quorum.epoch == epoch) else {
            return false;
        };
        let backs = |standby: &&SimNode| {
            standby.stopped.daemon.is_none()
                && self.passes(Traffic::Rest, &node.name, &standby.name)
                && standby.daemon.is_some()
                && quorum.is_backed_by(&standby.answer(standby.clock.shows(self.now)))
        };
        quorum.standbys.iter().filter_map(|name| self.nodes.get(name)).filter(backs).count() >= quorum.needed
    }

    /// True if a statement that arrives now is answered without a wait.
    pub(super) fn answers_at_once(&self, name: &NodeName) -> bool {
        let node = &self.nodes[name];
        node.server.serves_clients() && (!node.reads.is_needed || self.clock(name) < node.reads.until)
    }
}
