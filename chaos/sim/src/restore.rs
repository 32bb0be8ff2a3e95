//! Simulates restores of the cluster and their undo. Checks that only the commits of the replaced data
//! leave the cluster, and that these data do not come back by themselves.

use std::sync::Arc;

use matriarch_config::NodeName;
use matriarch_core::{ControlState, ProcessState, Task};
use matriarch_dcs::{
    LastRestore, Lsn, OperationResult, Restore, RestoreSource, Timeline, TimelineClaim, Work,
};

use super::World;
use super::commit_checks::keep;
use super::script::position;
use super::script_commands::CommandResult;
use super::server::{SimDataDir, Wal, WalBranch};

/// The end of the WAL after `initdb`. No backup is older.
const OLDEST: u64 = 0x100;

/// The data that a host has beside its data directory.
#[derive(Debug, Clone, Default)]
pub struct SimRestoreFiles {
    /// The copy that was restored from a backup.
    copy: Option<SimDataDir>,
    /// The data from before the last restore, in the quarantine.
    replaced: Option<SimDataDir>,
    /// The data that the running job will put in place.
    incoming: Option<SimDataDir>,
    /// Why the running job fails.
    error: Option<String>,
}

/// The last exchange of a data directory, for the checks.
#[derive(Debug)]
pub struct ExchangedData {
    /// The operation that has made it.
    operation: Option<u64>,
    replaced: Wal,
    restored: Wal,
    /// The last position that the replaced data have published.
    published: Option<Lsn>,
    /// True from the record in the store until an operator, or a loss of the store, takes it back.
    is_binding: bool,
    /// True if a member was promoted without the restored data since.
    is_overtaken: bool,
}

impl World {
    /// Handles `restore --to BYTES`: makes a copy of the leader without the last bytes of its WAL.
    pub(super) fn make_copy(&mut self, back: &str) -> CommandResult {
        let name = self.store.records.leader.as_ref().ok_or("there is no leader")?.name.clone();
        let server = self.nodes.get(&name).map(|node| &node.server).filter(|server| server.writable());
        let dir = server.and_then(|server| server.dir.clone()).ok_or("the leader takes no writes")?;
        let (timeline, mut wal) = (dir.wal.timeline().max(self.store.records.claimed.1).0 + 1, dir.wal);
        let upgrade = wal.branches.iter().find(|branch| Some(branch.mint) == self.version_of(&wal));
        let oldest = OLDEST + upgrade.map_or(0, |branch| branch.from);
        wal.cut(wal.end.saturating_sub(position(back)?).max(oldest));
        self.mints += 1;
        Arc::make_mut(&mut wal.branches).push(WalBranch { timeline, mint: self.mints, from: wal.end });
        wal.end += 0x30;
        let copy = SimDataDir::new(dir.system_id, wal, ControlState::ShutDown);
        self.node(&name).server.restore.copy = Some(copy);
        Ok(())
    }

    /// Handles `restore --accept` and `restore --undo`.
    pub(super) fn request_restore(&mut self, source: RestoreSource) -> CommandResult {
        let leader = self.store.records.leader.as_ref().ok_or("there is no leader")?.name.clone();
        self.begin_operation(Work::Restore(Restore::new(leader, source)), None);
        Ok(())
    }

    /// Begins the job: checks the source, and reserves the timeline of a copy.
    pub(super) fn begin_restore(&mut self, name: &NodeName, source: RestoreSource) {
        let present = self.nodes[name].server.dir.as_ref().and_then(|dir| self.version_of(&dir.wal));
        let incoming =
            self.incoming_data(name, source).and_then(|dir| match self.version_of(&dir.wal) == present {
                true => Ok(dir),
                false => Err("these data are of another major version".to_owned()),
            });
        let files = &mut self.node(name).server.restore;
        (files.error, files.incoming) = (incoming.clone().err(), incoming.ok());
    }

    fn incoming_data(&mut self, name: &NodeName, source: RestoreSource) -> Result<SimDataDir, String> {
        let server = &self.nodes[name].server;
        if !server.writable() || !server.answers() || !self.holds_key(name) {
            return Err(format!("{name} does not prove to lead and to take writes"));
        }
        if source == RestoreSource::Undo {
            if let Some(last) =
                self.store.records.last_restore.as_ref().filter(|last| last.member != name.as_str())
            {
                return Err(format!("the last restore was on {}", last.member));
            }
            return server.restore.replaced.clone().ok_or("there is no restore to undo".into());
        }
        let timeline = server.restore.copy.as_ref().ok_or("there is no restored copy")?.wal.timeline();
        let (after, claimed) = self.store.records.claimed;
        if timeline <= claimed {
            return Err("the cluster has had a new leader since this copy was made".into());
        }
        self.claim(name, TimelineClaim { after, timeline })?;
        self.node(name).server.restore.copy.take().ok_or("the copy is gone".into())
    }

    /// True if this node reaches the store, and its daemon has the leader key there.
    fn holds_key(&self, name: &NodeName) -> bool {
        let held = self.nodes[name].daemon.as_ref().and_then(|daemon| daemon.lease.held);
        let key = self.store.records.leader.as_ref();
        self.connected(name) && held.is_some_and(|held| key.is_some_and(|key| key.epoch == held.epoch))
    }

    fn replaces(&self, name: &NodeName) -> Option<Timeline> {
        self.nodes[name].server.dir.as_ref()?.replaces
    }

    /// Does the next part of a restore whose job is due, and lets the job go on. So a fault can come between
    /// any two parts: the stop, the exchange, the record and the start.
    pub(super) fn continue_restore(&mut self, name: &NodeName) {
        let now = self.now;
        let job = self.daemon(name).job.as_ref().filter(|(_, ends)| *ends <= now);
        let Some(task @ Task::ReplaceData { .. }) = job.map(|(job, _)| job.task.clone()) else { return };
        match self.next_part(name) {
            Ok(false) => {}
            Ok(true) => {
                let next = now + self.duration(name, &task);
                self.daemon(name).job.iter_mut().for_each(|(_, ends)| *ends = next);
            }
            Err(why) => self.node(name).server.restore.error = Some(why),
        }
    }

    /// Returns false if only the start is left.
    fn next_part(&mut self, name: &NodeName) -> Result<bool, String> {
        self.node(name).server.restore.error.take().map_or(Ok(()), Err)?;
        if self.replaces(name).is_some() {
            return self.record_restore(name);
        }
        if self.nodes[name].server.process == ProcessState::Gone {
            return self.exchange(name).map(|()| true);
        }
        if !self.holds_key(name) || !self.nodes[name].server.answers() {
            return Err(format!("{name} does not prove to lead and to take writes"));
        }
        self.note_unread_wal(name);
        self.stop_cleanly(name);
        self.node(name).server.down = Some(self.clock(name));
        Ok(true)
    }

    fn exchange(&mut self, name: &NodeName) -> Result<(), String> {
        let published = self.store.records.status.optime;
        let operation = self.store.records.operation.as_ref().map(|record| record.value.id);
        let server = &mut self.node(name).server;
        let (Some(old), Some(new)) = (server.dir.clone(), server.restore.incoming.take()) else {
            return Err("a directory is gone".into());
        };
        let (replaced, restored) = (old.wal.clone(), new.wal.clone());
        server.dir = Some(SimDataDir { signal: true, replaces: Some(replaced.timeline()), ..new });
        (server.restore.replaced, server.commits.unread) = (Some(old), None);
        server.slots.clear();
        self.checks.exchanged = Some(ExchangedData {
            operation,
            replaced,
            restored,
            published,
            is_binding: false,
            is_overtaken: false,
        });
        Ok(())
    }

    /// Puts the data from before a failed restore back. Returns false if this host does not have them.
    pub(super) fn take_back_restore(&mut self, name: &NodeName) -> bool {
        let server = &mut self.node(name).server;
        server.dir = server.restore.replaced.take();
        server.dir.is_some()
    }

    /// Returns false if the store has the record already.
    pub(super) fn record_restore(&mut self, name: &NodeName) -> Result<bool, String> {
        let replaced = self.replaces(name).ok_or("the data directory is not from a restore")?;
        let is_known = self.asks(name, true)?;
        if self.store.records.last_restore.as_ref().is_some_and(|last| last.replaced == replaced) {
            return Ok(false);
        }
        if !self.holds_key(name) {
            return Err("another node leads".into());
        }
        let (at, claimed) = (self.now.0 / 1_000_000_000, self.store.records.claimed.1);
        self.store.records.last_restore =
            Some(LastRestore { member: name.to_string(), at, replaced, claimed });
        self.store.commit();
        // A store that has lost its history does not show that another member was promoted meanwhile.
        let has_forgotten = self.checks.commits.forgot.is_some();
        if let Some(exchanged) = &mut self.checks.exchanged {
            exchanged.is_binding = !(exchanged.is_overtaken && has_forgotten);
        }
        if is_known { Ok(true) } else { Err("the store did not answer in time".into()) }
    }

    /// Ends the job: starts the restored data as a standby.
    pub(super) fn end_restore(&mut self, name: &NodeName, source: RestoreSource) -> Result<(), String> {
        let server = &mut self.node(name).server;
        server.restore.error.take().map_or(Ok(()), Err)?;
        server.crash(ProcessState::Gone);
        self.outcome.counted.insert(match source {
            RestoreSource::Copy => "a restore of the cluster",
            RestoreSource::Undo => "the undo of a restore",
        });
        self.start_standby(name, None)
    }

    /// Checks a promotion after an exchange. If it is that of the restored data, the commits that only the
    /// replaced data have may be lost, and no others. Returns true if the published position does not apply.
    pub(super) fn check_promotion_after_restore(&mut self, name: &NodeName) -> bool {
        let (Some(exchanged), Some(dir)) = (&mut self.checks.exchanged, &self.nodes[name].server.dir) else {
            return false;
        };
        let commits = &mut self.checks.commits;
        if !exchanged.restored.is_part_of(&dir.wal) {
            exchanged.is_overtaken = true;
            let is_chosen = commits.losing || self.store.settings.pause;
            if std::mem::take(&mut exchanged.is_binding) && !is_chosen {
                self.broken(format!(
                    "{name} is promoted without the restored data, and no operator has named it"
                ));
            }
            return false;
        }
        // Nothing may be lost if the operator was told that the cluster keeps its data.
        let record = self
            .store
            .records
            .operation
            .as_ref()
            .filter(|record| Some(record.value.id) == exchanged.operation);
        let is_called_off = match record.and_then(|record| record.value.result.as_ref()) {
            Some(OperationResult::Failed(why)) => why.ends_with(Restore::NOT_REPLACED),
            result => result == Some(&OperationResult::Cancelled),
        };
        if is_called_off {
            return false;
        }
        if dir.replaces.is_some() || exchanged.is_binding {
            for mut log in std::mem::take(&mut commits.promised) {
                if log.is_part_of(&exchanged.replaced) {
                    log.cut(log.common(&exchanged.restored));
                }
                if !commits.promised.iter().any(|kept| log.is_part_of(kept)) {
                    keep(&mut commits.promised, &log);
                }
            }
        }
        // Without a promotion since, a position from a backup of the store is of the replaced data too.
        self.store.records.status.optime == exchanged.published
            || (dir.replaces.is_some() && !exchanged.is_overtaken)
    }

    /// True if `wal` goes on from the data of the last restore, and `commits` are of the replaced data.
    pub(super) fn restore_gave_up(&self, commits: &Wal, wal: &Wal) -> bool {
        self.checks.exchanged.as_ref().is_some_and(|exchanged| {
            exchanged.restored.is_part_of(wal) && commits.is_part_of(&exchanged.replaced)
        })
    }

    /// True if the leader takes writes, and has the data of the last restore.
    pub(super) fn leads_with_restored_data(&self) -> bool {
        let leader = self.store.records.leader.as_ref().and_then(|leader| self.nodes.get(&leader.name));
        leader.is_some_and(|node| node.server.writable() && self.has_restored_data(&node.name))
    }

    /// True if the data of this node go on from those of the last restore.
    pub(super) fn has_restored_data(&self, name: &NodeName) -> bool {
        let (exchanged, dir) = (&self.checks.exchanged, &self.nodes[name].server.dir);
        exchanged
            .as_ref()
            .zip(dir.as_ref())
            .is_some_and(|(exchanged, dir)| exchanged.restored.is_part_of(&dir.wal))
    }

    /// Handles a store that has lost its records, or shows old ones. It may not know the restore.
    pub(super) fn store_forgets_restore(&mut self) {
        self.checks.exchanged.iter_mut().for_each(|exchanged| exchanged.is_binding = false);
    }
}
