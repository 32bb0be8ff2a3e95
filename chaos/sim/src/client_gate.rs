//! Simulates a server that was started without clients. When it opens, all commits that clients can
//! then read must not be lost (S6).

use matriarch_config::{ClusterConfig, NodeName, SynchronousMode};
use matriarch_dcs::{Epoch, Timeline};

use super::World;
use super::commit_checks::keep;
use super::server::Wal;

impl World {
    /// Prepares a restart after a crash. The present mode decides if clients may connect.
    pub(super) fn begins_in_place(&mut self, name: &NodeName) {
        let strict = self.nodes[name].daemon.as_ref().is_some_and(|daemon| is_strict(&daemon.settings));
        let server = &mut self.node(name).server;
        server.commits.unread = server.dir.as_ref().filter(|_| strict).map(|dir| dir.wal.clone());
    }

    /// Restarts a server after a crash, or after the recovery of a restored backup. Such a recovery
    /// ends with a new timeline.
    pub(super) fn starts_in_place(&mut self, name: &NodeName, epoch: Epoch, closed: bool) {
        let recovers = self.nodes[name].server.dir.as_ref().is_some_and(|dir| dir.recovers);
        self.mints += u64::from(recovers);
        let mint = self.mints;
        self.start_names(name);
        let server = &mut self.node(name).server;
        server.start(true, None);
        if recovers {
            server.promote(mint, Timeline(0));
        }
        (server.writes.epoch, server.commits.closed) = (Some(epoch), closed);
        let Some(log) = server.commits.unread.take() else { return };
        if !closed {
            self.open_to_clients(name, &log);
            return;
        }
        let mut others = self.nodes.values().filter(|node| node.name != *name);
        if !others.any(|node| node.server.dir.as_ref().is_some_and(|dir| log.is_part_of(&dir.wal))) {
            self.hit("F122");
        }
    }

    /// Stores the WAL that clients cannot read yet, before a restart.
    pub(super) fn note_unread_wal(&mut self, name: &NodeName) {
        let server = &mut self.node(name).server;
        server.commits.unread = server
            .dir
            .as_ref()
            .filter(|_| server.commits.closed && server.writable())
            .map(|dir| dir.wal.clone());
    }

    /// Starts the server again.
    pub(super) fn restart_server(&mut self, name: &NodeName, epoch: Option<Epoch>, closed: bool) {
        if !self.daemon(name).settings.pause {
            self.start_names(name);
        }
        let server = &mut self.node(name).server;
        server.start(true, None);
        (server.writes.epoch, server.commits.closed) = (epoch, closed);
        if let Some(log) = server.commits.unread.take().filter(|_| !closed) {
            self.open_to_clients(name, &log);
        }
    }

    /// From now on clients can read this WAL.
    fn open_to_clients(&mut self, name: &NodeName, log: &Wal) {
        let known = self.nodes[name].daemon.as_ref().is_some_and(|daemon| is_strict(&daemon.settings));
        let mine = self.store.records.sync.as_ref().and_then(|sync| sync.value.leader.as_deref());
        if known && is_strict(&self.store.settings) && mine == Some(name.as_str()) {
            keep(&mut self.checks.commits.promised, log);
        }
    }
}

fn is_strict(settings: &ClusterConfig) -> bool {
    settings.synchronous.mode != SynchronousMode::Off && settings.synchronous.strict && !settings.pause
}
