//! Simulated attempts to reach the leader's host (`failure_timeout`), and the removal of the key of
//! a silent leader.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{LeaderSilence, ProcessState, Upstream};
use matriarch_dcs::{Epoch, Leader, Moment, SyncState, Versioned};

use super::World;
use super::injected::InjectedBug;
use super::network::Traffic;
use super::node::SimNode;

/// Time in which a daemon notices a list of standbys that an operator has set, and stops Postgres.
const NOTICE_DELAY: Duration = Duration::from_millis(1500);

/// Leaders whose key was deleted before their lease ended, and until when they may run.
#[derive(Debug, Default)]
pub struct ReplacedLeaders(BTreeMap<Epoch, Moment>);

impl ReplacedLeaders {
    /// True if the leader of this epoch was replaced and its lease may still be valid.
    pub fn may_run(&self, epoch: Option<Epoch>, now: Moment) -> bool {
        epoch.and_then(|epoch| self.0.get(&epoch)).is_some_and(|until| now <= *until)
    }
}

impl World {
    /// Notes for each standby if the host of its leader accepts connections.
    pub(super) fn listen(&mut self) {
        if self.store.settings.failover.failure_timeout.is_zero() {
            return;
        }
        for name in self.names().iter() {
            let node = &self.nodes[name];
            let Some(daemon) = &node.daemon else { continue };
            let key = daemon.store.view.as_ref().and_then(|view| view.leader.as_ref()).map(|key| &key.name);
            let other = key.filter(|leader| *leader != name);
            let leader = other.or(daemon.members.silence.as_ref().map(|silence| &silence.leader)).cloned();
            let stands = node.stopped.host.is_some() || node.stopped.daemon.is_some();
            let heard = |leader: &NodeName| !node.faults.mishears && self.accepts(name, leader);
            let silent = leader.filter(|leader| !stands && !node.server.writable() && !heard(leader));
            if silent.is_none() && daemon.members.silence.is_none() {
                continue;
            }
            let local = self.clock(name);
            let before = self.daemon(name).members.silence.take();
            self.daemon(name).members.silence = silent.map(|leader| {
                let since =
                    before.filter(|before| before.leader == leader).map_or(local, |before| before.since);
                LeaderSilence { leader, since }
            });
        }
    }

    /// True if the host accepts a connection to its REST API or to its Postgres. A stopped process
    /// does not matter, because the kernel accepts connections.
    fn accepts(&self, name: &NodeName, leader: &NodeName) -> bool {
        let Some(node) = self.nodes.get(leader) else { return false };
        let rest = node.daemon.is_some() && self.passes(Traffic::Rest, name, leader);
        rest || node.server.process == ProcessState::Postmaster && self.passes(Traffic::Wal, name, leader)
    }

    /// Notes which daemons cannot see now that an operator has set a list of standbys.
    pub(super) fn overlook_lists(&mut self) {
        let is_blind = |node: &SimNode| {
            let stopped = &node.stopped;
            let stands = stopped.daemon.or(stopped.main_loop).is_some() || stopped.host.is_some();
            // A daemon that has not read the store yet does not know the right list.
            let knows_nothing = node.daemon.as_ref().is_none_or(|daemon| daemon.store.view.is_none());
            node.server.commits.names_by_hand.is_some() && (stands || knows_nothing || !node.server.answers())
        };
        let blind: Vec<NodeName> =
            self.nodes.values().filter(|node| is_blind(node)).map(|node| node.name.clone()).collect();
        for name in blind {
            self.node(&name).server.commits.names_by_hand = Some(self.now);
        }
    }

    /// True if this replaced leader confirms commits by the operator's own list of standbys, and its
    /// daemon had no time to notice (F132). Or if a foreign server acknowledges them under the name of a
    /// member (F133). No program can prevent this.
    pub(super) fn confirms_without_standbys(&self, name: &NodeName) -> bool {
        let server = &self.nodes[name].server;
        let is_recent =
            server.commits.names_by_hand.is_some_and(|since| self.now.since(since) <= NOTICE_DELAY);
        (is_recent || server.faults.foreign_sender.is_some())
            && self.checks.replaced.may_run(server.writes.epoch, self.now)
    }

    /// An injected fault: a standby replicates from the replaced leader again.
    pub(super) fn returns_to_old_leader(&mut self, name: &NodeName) {
        let old = self
            .nodes
            .values()
            .find(|node| self.checks.replaced.0.contains_key(&node.server.writes.epoch.unwrap_or_default()));
        let Some(old) = old.map(|node| node.name.clone()).filter(|old| old != name) else { return };
        let upstream = Upstream { member: Some(old.clone()), host: old.to_string(), port: 5432, slot: None };
        self.node(name).server.standby.upstream = Some(upstream);
    }

    /// Deletes the leader key, if it and the sync record are still as the node saw them.
    pub(super) fn remove_leader(
        &mut self,
        name: &NodeName,
        leader: &Leader,
        sync: Option<&Versioned<SyncState>>,
    ) -> Result<(), String> {
        let known = self.asks(name, true)?;
        let found = self.store.records.sync.as_ref().map(|sync| sync.revision);
        let same = sync.is_none_or(|sync| found == Some(sync.revision))
            || self.planted == Some(InjectedBug::RecordNotCompared);
        if self.store.records.leader.as_ref() != Some(leader) || !same {
            return Err("another node changed the records".to_owned());
        }
        self.store.records.leader = None;
        let revision = self.store.commit();
        self.outcome.counted.insert(match sync {
            Some(_) => "a silent leader that was replaced",
            None => "a leader that was fenced remotely",
        });
        // A fenced leader must have stopped already, so only a silent one may still run.
        if sync.is_some() {
            self.store.records.sync.iter_mut().for_each(|sync| sync.revision = revision);
            self.checks.replaced.0.insert(leader.epoch, self.now + self.store.longest());
        }
        if known { Ok(()) } else { Err("the store did not answer in time".to_owned()) }
    }
}
