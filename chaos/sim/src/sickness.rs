//! Script verbs for a host that is sick but not dead: a disk that hangs or comes from a snapshot, a stream
//! that stalls, a closed port, a stopped checkpointer.

use matriarch_config::NodeName;
use matriarch_core::{CommitProgress, ProcessState, disk_timeout};
use matriarch_dcs::{Epoch, Lsn, Moment};

use super::World;
use super::network::Traffic;
use super::node::{SavedFiles, SimNode};
use super::script_commands::CommandResult;
use super::server::SimDataDir;

/// The faults of a sick host. Times are those of its clock.
#[derive(Debug, Clone, Default)]
pub struct Sickness {
    /// Since when the disk has not answered.
    pub disk_hangs: Option<Moment>,
    /// Since when a probe of the daemon has waited for that disk.
    pub probed: Option<Moment>,
    /// True if the standby was killed because of that disk, and votes with its final position.
    pub votes_killed: bool,
    /// Since when other hosts have not reached the port of Postgres.
    pub port_blocked: Option<Moment>,
    /// True if the connection of this standby stays open, but no WAL arrives.
    pub stream_stalls: bool,
    /// The position at which the replay of a standby stands, while it still receives WAL.
    pub replay_stands_at: Option<u64>,
    /// True if that standby was restarted. It reports only what it has replayed, and does not stream.
    pub has_more_wal: bool,
    /// True if a long report blocks replay. The standby then begins no new stream.
    pub has_report: bool,
    /// True if a signal has stopped the checkpointer.
    pub checkpointer_stopped: bool,
    /// True if `archive_command` hangs. A clean stop waits for it.
    pub archive_hangs: bool,
    /// True if the last WAL of a crashed primary cannot be read.
    pub wal_damaged: bool,
    /// Set if a standby cannot replay the last WAL that it has received. True after a promotion has found that.
    pub received_damage: Option<bool>,
}

impl Sickness {
    /// Begins a probe. Returns true if the disk does not answer.
    pub fn probe(&mut self, now: Moment) -> bool {
        self.probed = self.disk_hangs.and(self.probed.or(Some(now)));
        self.probed.is_some()
    }
}

impl SimNode {
    /// True if the daemon knows that its disk hangs.
    pub fn knows_hung_disk(&self, now: Moment) -> bool {
        let probe = self.server.sickness.probed.zip(self.daemon.as_ref());
        probe.is_some_and(|(since, daemon)| now.since(since) >= disk_timeout(daemon.settings.ttl))
    }
}

/// A copy of all files of a host.
#[derive(Debug, Clone)]
pub struct Snapshot(SimDataDir, SavedFiles);

impl World {
    /// Executes a verb for a sick host. `None` for other verbs.
    pub(super) fn sickness_verb(&mut self, verb: &str, name: &NodeName) -> Option<CommandResult> {
        let now = self.clock(name);
        let node = self.node(name);
        let sickness = &mut node.server.sickness;
        match verb {
            "hang-disk" => sickness.disk_hangs = sickness.disk_hangs.or(Some(now)),
            "block-port" => sickness.port_blocked = sickness.port_blocked.or(Some(now)),
            "stall-replay" | "report" if node.server.primary => {
                return Some(Err("a primary does not replay".into()));
            }
            "stall-replay" => sickness.replay_stands_at = node.server.dir.as_ref().map(|dir| dir.wal.end),
            "report" => sickness.has_report = true,
            "stall" => sickness.stream_stalls = true,
            "stop-checkpointer" if sickness.checkpointer_stopped => {}
            "stop-checkpointer" => {
                sickness.checkpointer_stopped = true;
                // It has loaded the lists that were set long enough before.
                node.server.commits.older_names.retain(|(until, _)| *until > now);
            }
            "hang-archive" => sickness.archive_hangs = true,
            "damage-wal" => sickness.wal_damaged = true,
            "damage-received" => sickness.received_damage = Some(false),
            "cure" => *sickness = Sickness::default(),
            "delay" => node.config.delayed = true,
            "snapshot" => {
                let memory = node.daemon.as_ref().map(|daemon| daemon.memory.persistent());
                let saved = SavedFiles { memory: memory.unwrap_or_default(), ..node.saved.clone() };
                node.snapshot = node.server.dir.clone().map(|dir| Box::new(Snapshot(dir, saved)));
            }
            "revert" => return Some(self.revert(name)),
            _ => return None,
        }
        Some(Ok(()))
    }

    /// Kills a host and puts its snapshot back. Another member must be able to lead, so the cluster must be
    /// healthy.
    fn revert(&mut self, name: &NodeName) -> CommandResult {
        let Snapshot(dir, saved) = *self.node(name).snapshot.take().ok_or("it has no snapshot")?;
        if let Some(why) = self.why_unhealthy() {
            return Err(why);
        }
        // Such a member may not lead either, so an operator would have to choose.
        if self
            .nodes
            .values()
            .any(|node| node.server.dir.as_ref().is_some_and(|dir| dir.minimum_lsn.is_some()))
        {
            return Err("a rewound member has not passed its old position".into());
        }
        self.fault_on("kill", name, &[]).transpose()?;
        // A leader that went on alone has relied on this disk only.
        if self.store.records.sync.as_ref().is_some_and(|sync| sync.value.standbys.is_empty()) {
            self.checks.commits.promised.retain(|log| log.is_part_of(&dir.wal));
        }
        let node = self.node(name);
        (node.server.dir, node.saved) = (Some(SimDataDir { reverted: true, ..dir }), saved);
        self.loses_by_hand();
        self.outcome.counted.insert("a disk from a snapshot");
        Ok(())
    }

    /// Returns the epoch of the leader whose port this standby cannot reach.
    pub(super) fn closed_leader_port(&self, name: &NodeName) -> Option<Epoch> {
        let node = &self.nodes[name];
        let daemon = node.daemon.as_ref().filter(|daemon| !daemon.settings.pause)?;
        let view = daemon.store.view.as_ref().filter(|_| node.server.answers() && !node.server.primary)?;
        let key = view.leader.as_ref()?;
        let is_open = self.passes(Traffic::Wal, name, &key.name)
            && self.nodes[&key.name].server.process == ProcessState::Postmaster;
        let runs = || view.leader_member().is_some_and(|it| it.takes_writes() && it.is_running());
        (!is_open && runs()).then_some(key.epoch)
    }

    /// Returns whether a primary gets on with its commits.
    pub(super) fn progress(&self, name: &NodeName) -> CommitProgress {
        let node = &self.nodes[name];
        let server = &node.server;
        let (Some(daemon), Some(dir), true) = (&node.daemon, &server.dir, server.primary) else {
            return CommitProgress::default();
        };
        let epoch = daemon.lease.held.map(|held| held.epoch);
        let mut members = daemon.store.view.iter().flat_map(|view| view.members.values());
        let is_measured = epoch.is_some() && members.any(|member| member.wal.leader_port_closed == epoch);
        CommitProgress {
            flushed: Lsn(dir.wal.end),
            waits_for_standby: !server.commits.waiting.is_empty(),
            blocked_since: server.sickness.disk_hangs,
            no_client_since: is_measured.then(|| server.sickness.port_blocked.unwrap_or(self.clock(name))),
        }
    }

    /// Gives a standby the WAL of a crashed primary.
    pub(super) fn send_wal(&mut self, name: &NodeName, to: &NodeName) -> CommandResult {
        let wal = self.nodes[name].server.dir.as_ref().ok_or("there is no WAL")?.wal.clone();
        let is_reached = self.passes(Traffic::Rest, name, to);
        let node = self.node(to);
        let server = &mut node.server;
        let is_awake = node.daemon.is_some() && node.stopped.daemon.is_none() && server.answers();
        if !is_reached || !is_awake || server.primary || server.sickness.disk_hangs.is_some() {
            return Err(format!("{to} does not take it"));
        }
        let fits = |dir: &&mut SimDataDir| dir.wal.timeline() == wal.timeline() && dir.wal.is_part_of(&wal);
        let dir = server.dir.as_mut().filter(fits).ok_or("it does not continue the WAL of the standby")?;
        dir.wal = wal;
        self.outcome.counted.insert("a failover with the last WAL");
        Ok(())
    }
}
