//! Simulated streaming replication: which server streams from which, and the WAL in transit.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{ControlState, ProcessState, StopMode, Task};
use matriarch_dcs::Lsn;

use super::World;
use super::network::Traffic;
use super::random::RandomPurpose;
use super::server::{self, SimDataDir};

impl World {
    /// True if a primary that is stopping waits after its shutdown checkpoint, for its archive or for a
    /// standby that does not answer.
    pub(super) fn lingers(&self, name: &NodeName, task: &Task) -> bool {
        let server = &self.nodes[name].server;
        matches!(task, Task::Stop(StopMode::Handover | StopMode::Fast))
            && (server.faults.silent_standby || server.sickness.archive_hangs)
            && server.sickness.disk_hangs.is_none()
            && server.writable()
    }

    /// Begins this wait.
    pub(super) fn begin_to_linger(&mut self, name: &NodeName) {
        let now = self.clock(name);
        let server = &mut self.node(name).server;
        server.faults.hung = Some(now);
        if let Some(dir) = &mut server.dir {
            dir.shutdown_checkpoint();
            dir.to_recover = 0;
        }
        self.deliver_all_wal();
    }

    /// Ends this wait.
    pub(super) fn end_lingering(&mut self, name: &NodeName) {
        let (now, node) = (self.now, self.node(name));
        node.server.faults.silent_standby = false;
        if node.server.is_shut_down() {
            node.server.stop();
            if let Some((_, ends)) = node.daemon.as_mut().and_then(|daemon| daemon.job.as_mut()) {
                *ends = now.min(*ends);
            }
        }
    }

    /// Creates a data directory from the node's backup.
    pub(super) fn restore(&mut self, name: &NodeName) -> Result<(), String> {
        let backup = self.nodes[name].config.backup.clone().ok_or("there is no backup")?;
        self.fill(name, backup)
    }

    /// Copies a data directory to a node that has none.
    pub(super) fn fill(&mut self, name: &NodeName, source: SimDataDir) -> Result<(), String> {
        if self.nodes[name].server.dir.is_some() {
            return Err("the data directory is not empty".into());
        }
        let dir = SimDataDir {
            state: ControlState::InArchiveRecovery,
            signal: true,
            marker: None,
            replaces: None,
            ..source
        };
        self.node(name).server.dir = Some(dir);
        self.node(name).server.slots.clear();
        Ok(())
    }

    /// Delivers WAL that is due. Without randomness, all WAL arrives at once.
    pub(crate) fn deliver_wal(&mut self) {
        self.replicate(!self.chances.are_there());
    }

    /// Delivers all WAL to every standby that can stream.
    pub(crate) fn deliver_all_wal(&mut self) {
        self.replicate(true);
    }

    fn replicate(&mut self, all: bool) {
        // Twice, so that WAL reaches cascading standbys too.
        for _ in 0..if all { 2 } else { 1 } {
            for name in self.names().iter() {
                self.stream(name, all);
            }
        }
    }

    /// Returns the server from which a standby streams, and its WAL.
    fn source_of(&self, name: &NodeName) -> Option<(&NodeName, &server::Wal)> {
        let node = &self.nodes[name];
        let server = &node.server;
        let able = node.up
            && server.process == ProcessState::Postmaster
            && !server.primary
            && !server.standby.frozen
            && !server.sickness.has_more_wal
            && (server.standby.streaming || !server.sickness.has_report);
        let upstream = server.standby.upstream.as_ref().filter(|_| able)?;
        let outside = match &upstream.member {
            Some(_) => None,
            None => NodeName::new(&upstream.host).ok(),
        };
        let from = upstream.member.as_ref().or(outside.as_ref())?;
        if from == name || !self.passes(Traffic::Wal, name, from) {
            return None;
        }
        let node = self.nodes.get(from)?;
        let open = node.server.process == ProcessState::Postmaster;
        Some((&node.name, &node.server.dir.as_ref().filter(|_| open)?.wal))
    }

    fn stream(&mut self, name: &NodeName, all: bool) {
        let mine = self.nodes[name].server.dir.as_ref().map(|dir| &dir.wal);
        let (Some((from, theirs)), Some(mine)) = (self.source_of(name), mine) else {
            self.streams(name, false);
            return;
        };
        if mine == theirs {
            self.streams(name, true);
            self.arrived(name, None);
            return;
        }
        // Postgres compares only timeline numbers.
        let (own, leads) = (mine.timeline(), theirs.timeline());
        let is_removed = mine.end < self.nodes[from].faults.oldest_wal;
        let possible = if is_removed || self.version_of(mine) != self.version_of(theirs) {
            false
        } else if own == leads {
            mine.end <= theirs.end
        } else {
            theirs.switches().iter().any(|(past, at)| *past == own && Lsn(mine.end) <= *at)
        };
        let twins = possible && !mine.is_part_of(theirs);
        let unwatched = self.nodes[name].stopped.daemon.is_some() || self.nodes[name].daemon.is_none();
        if twins && !(self.checks.commits.forgot.is_some() && (unwatched || mine.is_like(theirs))) {
            let from = from.clone();
            self.broken(format!("{name} streams from {from}, and their histories are not the same"));
        }
        if !possible {
            self.streams(name, false);
            return;
        }
        if !self.nodes[name].server.standby.streaming {
            self.node(name).server.standby.streaming = true;
        }
        let sickness = &self.nodes[name].server.sickness;
        if sickness.stream_stalls || sickness.disk_hangs.is_some() {
            self.streams(name, true);
            return;
        }
        let (now, far) = (self.now, self.nodes[name].faults.wal_delay);
        if !all && self.nodes[name].server.standby.arrives.is_none() {
            let due = now + Duration::from_millis(1 + self.chances.roll(RandomPurpose::Net, 30)) + far;
            self.node(name).server.standby.arrives = Some(due);
        }
        if all || self.nodes[name].server.standby.arrives.is_some_and(|due| due <= now) {
            if !all {
                self.node(name).server.standby.arrives = None;
            }
            let theirs = self.source_of(name).map(|(_, theirs)| theirs.clone());
            self.arrived(name, theirs);
        }
    }

    /// Sets if a standby streams, and drops WAL in transit.
    fn streams(&mut self, name: &NodeName, streaming: bool) {
        let server = &self.nodes[name].server;
        if server.standby.streaming != streaming || server.standby.arrives.is_some() {
            let server = &mut self.node(name).server;
            (server.standby.streaming, server.standby.arrives) = (streaming, None);
        }
    }

    /// Returns the WAL that this node needs, if the leader has removed it.
    pub(super) fn removed_wal(
        &self,
        name: &NodeName,
        leader: &NodeName,
    ) -> Option<matriarch_core::RemovedWal> {
        let (end, until) =
            (self.nodes[name].server.dir.as_ref()?.wal.end, self.nodes[leader].faults.oldest_wal);
        let mut standbys =
            self.nodes.values().filter(|node| node.name != *name && node.server.standby.streaming);
        let kept_by = standbys.find(|node| node.faults.oldest_wal <= end).map(|node| node.name.clone());
        (end < until).then_some(matriarch_core::RemovedWal { from: Lsn(end), until: Lsn(until), kept_by })
    }

    /// Handles the arrival of WAL on a standby.
    fn arrived(&mut self, name: &NodeName, log: Option<server::Wal>) {
        let server = &self.nodes[name].server;
        let waits = server.dir.as_ref().is_some_and(|dir| dir.minimum_lsn.is_some());
        if log.is_none() && !server.disk.torn_wal && !waits {
            return;
        }
        let server = &mut self.node(name).server;
        if server.disk.torn_wal && server.faults.hung.take().is_some() {
            server.disk.torn_wal = false;
        }
        let Some(dir) = &mut server.dir else { return };
        if let Some(log) = log {
            (dir.wal, dir.reverted) = (log, false);
            server.disk.torn_wal = false;
        }
        if dir.minimum_lsn.is_some_and(|minimum_lsn| Lsn(dir.wal.end) >= minimum_lsn) {
            dir.minimum_lsn = None;
        }
    }
}
