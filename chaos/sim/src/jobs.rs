//! Simulated jobs: their duration and results.

use std::sync::Arc;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{ControlState, ProcessState, RemovalReason, StopMode, Task, Unfinished};
use matriarch_dcs::{Defect, Epoch, Lsn, SystemId};

use super::World;
use super::data_dir_checks::AT_RISK;
use super::injected::InjectedBug;
use super::random::RandomPurpose;
use super::server::{RECOVERY_RATE, SimDataDir, Wal, WalBranch};

/// How long a stopping server waits for its archive, or for a standby that does not answer.
const LINGER_TIME: Duration = Duration::from_secs(60);
/// How long a job waits for a disk that hangs.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the name of a job in scripts.
pub fn script_name(task: &Task) -> &'static str {
    match task {
        Task::Initdb => "initdb",
        Task::FirstStart { .. } => "first-start",
        Task::StartStandby { .. } => "start",
        Task::RestartInPlace { .. } => "restart-in-place",
        Task::Promote { .. } => "promote",
        Task::Stop(StopMode::Handover) => "handover",
        Task::Stop(StopMode::Fast | StopMode::Drain) => "stop",
        Task::Stop(StopMode::Immediate) => "kill-stop",
        Task::KillRemnants => "kill-remnants",
        Task::SendWal { .. } => "send-wal",
        Task::Checkpoint => "checkpoint",
        Task::CloneRemote => "clone-remote",
        Task::Clone { .. } => "clone",
        Task::CloneFromBackup => "restore",
        Task::CopySlots { .. } => "copy-slots",
        Task::RecoverCrash => "recover",
        Task::Rewind { .. } => "rewind",
        Task::CatchUp { .. } => "catch-up",
        Task::RepairPages { .. } => "repair-pages",
        Task::Reclone { .. } => "reclone",
        Task::Retire { .. } => "retire",
        Task::Restart { .. } => "restart",
        Task::ReplaceData { .. } => "replace-data",
        Task::RecordRestore => "record-restore",
        Task::RemoveMember(_) => "remove-member",
        Task::UpgradePrimary => "pg-upgrade",
        Task::AbortUpgrade => "abort-upgrade",
        Task::InstallUpgrade => "install-upgrade",
    }
}

impl World {
    pub(super) fn duration(&mut self, name: &NodeName, task: &Task) -> Duration {
        let node = &self.nodes[name];
        if let Some(slow) = node.faults.slow_jobs.get(script_name(task)) {
            return *slow;
        }
        if self.refuses(name, task) {
            return Duration::from_millis(100);
        }
        if node.server.sickness.disk_hangs.is_some() {
            return DISK_TIMEOUT;
        }
        if self.lingers(name, task) {
            return LINGER_TIME;
        }
        let recover = node.server.dir.as_ref().map_or(0, |dir| dir.to_recover) * 1000 / RECOVERY_RATE;
        let millis = match task {
            Task::Initdb => 800,
            Task::FirstStart { .. } => 300,
            Task::StartStandby { .. } => 100,
            Task::RestartInPlace { .. } => 150 + recover,
            Task::Promote { .. } | Task::SendWal { .. } => 100,
            Task::Stop(StopMode::Handover) => 80,
            Task::Stop(StopMode::Fast | StopMode::Drain) => 50,
            Task::Stop(StopMode::Immediate) => 20,
            Task::KillRemnants => 20,
            // A checkpoint must write what a recovery would replay.
            Task::Checkpoint => 200 + recover,
            Task::CloneRemote | Task::CloneFromBackup | Task::Clone { .. } | Task::Reclone { .. } => 2000,
            Task::CopySlots { .. } | Task::RepairPages { .. } => 300,
            Task::RecoverCrash => 300,
            Task::Rewind { .. } | Task::CatchUp { .. } => 1000,
            Task::Retire { .. }
            | Task::RemoveMember(_)
            | Task::RecordRestore
            | Task::AbortUpgrade
            | Task::InstallUpgrade => 20,
            Task::UpgradePrimary => 400,
            Task::Restart { .. } | Task::ReplaceData { .. } => 250,
        };
        Duration::from_millis(millis + self.chances.roll(RandomPurpose::Disk, 50))
    }

    /// Applies the changes at the start of a job.
    pub(super) fn job_begins(&mut self, name: &NodeName, task: &Task) {
        self.check_begin(name, task);
        self.check_one_restart_at_a_time(name);
        if self.lingers(name, task) {
            self.begin_to_linger(name);
            self.soon(name);
        }
        let now = self.clock(name);
        let node = self.node(name);
        if matches!(task, Task::Promote { .. }) && node.server.sickness.probe(now) {
            return;
        }
        match task {
            Task::Rewind { .. } if !node.faults.refused => {
                if let Some(dir) = &mut node.server.dir {
                    dir.marker = Some(Unfinished::Rewind);
                }
            }
            Task::CatchUp { .. } if !node.faults.refused => {
                if let Some(dir) = &mut node.server.dir {
                    dir.marker = Some(Unfinished::CatchUp);
                }
            }
            Task::Clone { .. } => node.server.disk.vanished = false,
            Task::Stop(StopMode::Immediate) | Task::KillRemnants
                if node.server.sickness.disk_hangs.is_some()
                    || node.server.process == ProcessState::Leftovers =>
            {
                node.server.kill();
                self.soon(name);
            }
            Task::Initdb => {
                let marked = SimDataDir { marker: Some(Unfinished::Bootstrap), ..empty(SystemId(0)) };
                node.server.dir = Some(marked);
            }
            Task::Promote { .. } | Task::FirstStart { .. } | Task::RestartInPlace { .. } => {
                if matches!(task, Task::RestartInPlace { .. }) {
                    self.begins_in_place(name);
                }
                self.becoming_writable(name, task);
            }
            Task::ReplaceData { source } => self.begin_restore(name, *source),
            // The server stops first; this is short.
            Task::Restart { .. }
            | Task::CopySlots { .. }
            | Task::RepairPages { .. }
            | Task::UpgradePrimary => {
                self.note_unread_wal(name);
                self.stop_cleanly(name);
                self.node(name).server.down = Some(self.clock(name));
            }
            _ => {}
        }
    }

    /// Applies the result of a finished job, or returns why it failed.
    pub(super) fn job_ends(&mut self, name: &NodeName, task: &Task) -> Result<(), String> {
        let fails = &mut self.node(name).faults.failing_jobs;
        if let Some(at) = fails.iter().position(|wanted| wanted == script_name(task)) {
            fails.remove(at);
            return Err(format!("{} failed, as the script says", script_name(task)));
        }
        if self.refuses(name, task) {
            return Err(AT_RISK.into());
        }
        let server = &mut self.node(name).server;
        if server.sickness.disk_hangs.is_some() {
            if matches!(task, Task::Stop(_) | Task::KillRemnants) {
                server.kill();
            }
            return Err("the disk does not answer".into());
        }
        match task {
            Task::Initdb => {
                self.on_new_cluster(name);
                self.mints += 1;
                let id = SystemId(7000 + self.mints);
                let dir = SimDataDir { marker: Some(Unfinished::Bootstrap), ..empty(id) };
                self.node(name).server.dir = Some(dir);
            }
            Task::FirstStart { epoch } => return self.first_start(name, *epoch),
            Task::StartStandby { upstream } => self.start_standby(name, upstream.clone())?,
            Task::RestartInPlace { epoch, closed } => {
                self.fail_if_injected(name)?;
                self.starts_in_place(name, *epoch, *closed);
            }
            Task::Promote { .. } => return self.promoted(name),
            Task::Stop(mode) => self.end_stop(name, *mode),
            Task::KillRemnants => {
                let server = &mut self.node(name).server;
                server.crash(ProcessState::Gone);
                server.process = ProcessState::Gone;
            }
            Task::Checkpoint => self.end_checkpoint(name),
            Task::SendWal { to, .. } => return self.send_wal(name, to),
            Task::CloneRemote => return self.clone_remote(name),
            Task::CloneFromBackup => return self.restore(name),
            Task::Clone { from, plain } => return self.copy_from(name, from, *plain),
            Task::CopySlots { from, slots, upstream } => {
                return self.copy_slots(name, from, slots, upstream.clone());
            }
            Task::RecoverCrash => {
                if self.nodes[name].server.dir.as_ref().is_some_and(|dir| dir.label) {
                    return Err("there is a backup_label".into());
                }
                if let Some(dir) = &mut self.node(name).server.dir {
                    dir.shutdown_checkpoint();
                    dir.to_recover = 0;
                }
            }
            Task::Rewind { from } => return self.rewind_from(name, &self.partner_or(from)),
            // The result is that of a new copy.
            Task::CatchUp { leader, from } => {
                self.node(name).server.disk.damaged = false;
                if std::mem::take(&mut self.node(name).faults.has_lost_data) {
                    self.node(name).config.unfit = None;
                }
                return self.reclone(name, RemovalReason::FailedCatchUp, leader, (from, true));
            }
            Task::RepairPages { upstream, .. } => {
                self.node(name).config.unfit.take_if(|unfit| unfit.defect == Defect::DamagedPage);
                self.start_standby(name, upstream.clone())?;
            }
            Task::Reclone { removal_reason, leader, from, plain, .. } => {
                return self.reclone(
                    name,
                    *removal_reason,
                    &self.partner_or(leader),
                    (&self.partner_or(from), *plain),
                );
            }
            Task::Retire { removal_reason, leader } => {
                return self.retire(name, *removal_reason, leader.as_ref());
            }
            Task::ReplaceData { source } => return self.end_restore(name, *source),
            Task::UpgradePrimary => return self.end_pg_upgrade(name),
            Task::InstallUpgrade => return self.install_upgrade(name),
            Task::AbortUpgrade => {}
            Task::RemoveMember(member) => return self.remove_member(name, member),
            Task::RecordRestore => return self.record_restore(name).map(drop),
            Task::Restart { standby, closed, .. } => match standby {
                Some(upstream) => self.start_standby(name, upstream.clone())?,
                None => {
                    let held = self.daemon(name).lease.held;
                    if let Some(held) = held
                        && !self.daemon(name).settings.pause
                    {
                        self.prove_lease(name, held.epoch)?;
                    }
                    self.restart_server(name, held.map(|held| held.epoch), *closed);
                }
            },
        }
        Ok(())
    }

    fn end_checkpoint(&mut self, name: &NodeName) {
        self.node(name).server.disk.damaged = false;
        if let Some(dir) = &mut self.node(name).server.dir {
            dir.checkpoint = dir.wal.end;
            dir.to_recover = 0;
            dir.settled = true;
        }
    }

    fn end_stop(&mut self, name: &NodeName, mode: StopMode) {
        if mode == StopMode::Immediate {
            self.node(name).server.crash(ProcessState::Gone);
            self.node(name).server.process = ProcessState::Gone;
        } else {
            self.stop_cleanly(name);
        }
        self.node(name).server.down = Some(self.clock(name));
    }

    fn first_start(&mut self, name: &NodeName, epoch: Epoch) -> Result<(), String> {
        self.fail_if_injected(name)?;
        self.start_names(name);
        let server = &mut self.node(name).server;
        server.start(true, None);
        server.writes.epoch = Some(epoch);
        if let Some(dir) = &mut server.dir {
            dir.marker = None;
            dir.settled = true;
        }
        Ok(())
    }

    /// Checks the lease and the fencer before a server takes writes. After that only a kill can
    /// stop the promotion.
    fn becoming_writable(&mut self, name: &NodeName, task: &Task) {
        let (Task::Promote { epoch, .. } | Task::FirstStart { epoch } | Task::RestartInPlace { epoch, .. }) =
            task
        else {
            return;
        };
        let proof = self.prove_lease(name, *epoch);
        self.wait_for_predecessor(name);
        let fails = self.nodes[name].faults.failing_jobs.iter().any(|wanted| wanted == script_name(task));
        let ends = self.daemon(name).job.as_ref().map(|(_, ends)| *ends);
        let server = &mut self.node(name).server;
        server.faults.start_error = proof.err();
        if matches!(task, Task::Promote { .. }) && server.sickness.received_damage == Some(false) {
            server.sickness.received_damage = Some(true);
            server.faults.start_error = Some("the received WAL is damaged".into());
        }
        if let (Task::Promote { epoch, above }, Some(ends), None, false) =
            (task, ends, &server.faults.start_error, fails)
        {
            server.promotes = Some((ends, *epoch, *above));
        }
    }

    fn fail_if_injected(&mut self, name: &NodeName) -> Result<(), String> {
        self.node(name).server.faults.start_error.take().map_or(Ok(()), Err)
    }

    /// Postgres completes a requested promotion even if the daemon has died.
    pub(super) fn promote_unattended(&mut self, name: &NodeName) {
        let now = self.now;
        let server = &mut self.node(name).server;
        let Some((_, epoch, above)) = server.promotes.take_if(|(ends, ..)| *ends <= now) else { return };
        if !server.answers() || server.primary {
            return;
        }
        let local = self.clock(name);
        let server = &mut self.node(name).server;
        if server.disk.torn_wal {
            server.crash(ProcessState::Gone);
            server.crashed = Some(local);
            server.faults.start_error = Some("it panicked: invalid magic number 0000".into());
            return;
        }
        if !self.check_promotion_after_restore(name) {
            self.loss_is_bounded(name);
        }
        self.mints += 1;
        let mint = self.mints;
        let server = &mut self.node(name).server;
        server.promote(mint, above);
        server.writes.epoch = Some(epoch);
        server.standby.unreplayed = 0;
        let next = self.store.records.leader.as_ref().filter(|leader| leader.epoch > epoch);
        // A leader that its standbys have replaced confirms no commit.
        let next = next.filter(|_| !self.checks.replaced.may_run(Some(epoch), now));
        if let Some(next) = next.filter(|_| !self.is_old_epoch_allowed() && !self.nodes[name].is_unfenced()) {
            self.broken(format!("{name} takes writes after {} took the lease", next.name));
        }
        if self.nodes[name].daemon.is_none() || self.nodes[name].stopped.daemon.is_some() {
            self.hit("F04");
        }
    }

    fn promoted(&mut self, name: &NodeName) -> Result<(), String> {
        self.fail_if_injected(name)?;
        let server = &self.nodes[name].server;
        if !server.answers() {
            return Err("the server does not answer".into());
        }
        if server.primary { Ok(()) } else { Err("it is still in recovery".into()) }
    }

    /// Checks with a transaction that this node still holds the lease, before a server takes
    /// writes.
    fn prove_lease(&mut self, name: &NodeName, epoch: Epoch) -> Result<(), String> {
        if self.planted == Some(InjectedBug::ProofSkipped) {
            return Ok(());
        }
        let connected = self.connected(name);
        if self.time_without_fencer(name).is_some() && self.planted != Some(InjectedBug::NoFencer) {
            return Err("there is no fencer".into());
        }
        let ours = self
            .store
            .records
            .leader
            .as_ref()
            .is_some_and(|leader| leader.name == *name && leader.epoch == epoch);
        if !connected || !ours {
            return Err("the lease cannot be proven".into());
        }
        self.check_version(name);
        self.revoke_answers(name)
    }

    pub(super) fn start_standby(
        &mut self,
        name: &NodeName,
        upstream: Option<matriarch_core::Upstream>,
    ) -> Result<(), String> {
        let now = self.clock(name);
        let server = &mut self.node(name).server;
        if server.process != ProcessState::Gone {
            return Err("it is already running".into());
        }
        let Some(dir) = &server.dir else { return Err("there is no data directory".into()) };
        if dir.marker.is_some() {
            self.broken(format!("{name} started a directory that an interrupted act left unusable"));
            return Err("toxic".into());
        }
        server.start(false, upstream);
        self.start_names(name);
        let server = &mut self.node(name).server;
        server.faults.hung = server.disk.torn_wal.then_some(now);
        Ok(())
    }

    /// Stops a server cleanly. A primary first sends all WAL to the streaming standbys.
    pub(super) fn stop_cleanly(&mut self, name: &NodeName) {
        if self.nodes[name].server.process == ProcessState::Postmaster
            && self.nodes[name].server.primary
            && let Some(dir) = &mut self.node(name).server.dir
        {
            dir.shutdown_checkpoint();
            self.deliver_all_wal();
            let server = &mut self.node(name).server;
            server.process = ProcessState::Gone;
            server.standby.streaming = false;
            server.faults.hung = None;
            server.faults.suspended = false;
            if let Some(dir) = &mut server.dir {
                dir.to_recover = 0;
            }
            return;
        }
        self.node(name).server.stop();
    }

    fn source(&mut self, name: &NodeName, from: &NodeName) -> Result<SimDataDir, String> {
        if !self.linked(name, from) || self.nodes[from].server.sickness.port_blocked.is_some() {
            return Err(format!("{from} cannot be reached"));
        }
        let source = &self.nodes[from].server;
        match &source.dir {
            Some(dir) if source.answers() => Ok(dir.clone()),
            _ => Err(format!("{from} does not take connections")),
        }
    }

    /// Clones from the other cluster's server, which is named by its host.
    fn clone_remote(&mut self, name: &NodeName) -> Result<(), String> {
        let remote = self.store.settings.standby_cluster.as_ref().and_then(|remote| remote.host.clone());
        let from = remote.and_then(|host| NodeName::new(&host).ok()).ok_or("there is no such host")?;
        self.clone_from(name, &from)
    }

    fn clone_from(&mut self, name: &NodeName, from: &NodeName) -> Result<(), String> {
        let source = self.source(name, from)?;
        self.fill(name, source)
    }

    /// Creates a copy with the node's first method: its backup if there is one, unless `plain`
    /// requires the server itself.
    fn copy_from(&mut self, name: &NodeName, from: &NodeName, plain: bool) -> Result<(), String> {
        match self.nodes[name].config.backup.is_some() && !plain {
            true => self.restore(name),
            false => self.clone_from(name, from),
        }
    }

    fn rewind_from(&mut self, name: &NodeName, from: &NodeName) -> Result<(), String> {
        let source = self.source(name, from)?;
        if !self.nodes[from].server.primary {
            return Err(format!("{from} is in recovery"));
        }
        if self.nodes[name]
            .server
            .dir
            .as_ref()
            .is_some_and(|dir| self.version_of(&dir.wal) != self.version_of(&source.wal))
        {
            return Err("the major versions differ".into());
        }
        // After a restore of the cluster, the leader's WAL may end long before that of this server.
        let limit = if self.checks.exchanged.is_some() { source.wal.end } else { u64::MAX };
        let is_partner = self.nodes[from].outside;
        let Some(dir) = &mut self.node(name).server.dir else {
            return Err("there is nothing to rewind".into());
        };
        if dir.wal.timeline() != source.wal.timeline() {
            let fork = dir.wal.common(&source.wal);
            // The daemon waits only for the fork. A partner may never get as far as this server did.
            dir.minimum_lsn = Some(Lsn(if is_partner { fork } else { dir.wal.end.min(limit) }));
            dir.wal = source.wal;
            dir.wal.cut(fork);
        }
        dir.state = ControlState::InArchiveRecovery;
        dir.signal = true;
        (dir.marker, dir.replaces) = (None, None);
        Ok(())
    }

    /// Replaces the data directory in one step. If this fails, the old directory stays.
    fn reclone(
        &mut self,
        name: &NodeName,
        removal_reason: RemovalReason,
        leader: &NodeName,
        (from, plain): (&NodeName, bool),
    ) -> Result<(), String> {
        self.source(name, from)?;
        self.retire(name, removal_reason, Some(leader))?;
        if removal_reason == RemovalReason::FailedRestore && self.take_back_restore(name) {
            return Ok(());
        }
        self.copy_from(name, from, plain)
    }
}

/// Returns the data directory that `initdb` creates.
fn empty(system_id: SystemId) -> SimDataDir {
    let first = WalBranch { timeline: 1, mint: system_id.0, from: 0 };
    SimDataDir::new(system_id, Wal { end: 0x100, branches: Arc::new(vec![first]) }, ControlState::ShutDown)
}
