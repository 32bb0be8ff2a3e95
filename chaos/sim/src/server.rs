//! A simulated Postgres: WAL, data directory and processes. Two WAL histories are the same only if
//! the same promotions created their timelines. As in Postgres, equal timeline numbers do not prove
//! this.

use std::collections::BTreeMap;
use std::sync::Arc;

use matriarch_core::{ControlData, ControlState, DataDirState, ProcessState, Unfinished, Upstream};
use matriarch_dcs::{Epoch, Lsn, Moment, SystemId, Timeline, WalEnd};

use super::restore::SimRestoreFiles;
use super::sickness::Sickness;
use super::standby_names::SimStandbyNames;

/// One timeline of a WAL history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalBranch {
    /// Timeline number.
    pub timeline: u32,
    /// The promotion that created it.
    pub mint: u64,
    /// Position where it begins.
    pub from: u64,
}

/// The WAL of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wal {
    /// End of the flushed WAL.
    pub end: u64,
    /// Its timelines, oldest first; never empty.
    pub branches: Arc<Vec<WalBranch>>,
}

impl Wal {
    pub fn last(&self) -> &WalBranch {
        self.branches.last().expect("a log has a branch")
    }

    pub fn timeline(&self) -> Timeline {
        Timeline(self.last().timeline)
    }

    /// Returns the earlier timelines and the positions where they ended.
    pub fn switches(&self) -> Vec<(Timeline, Lsn)> {
        self.branches.windows(2).map(|pair| (Timeline(pair[0].timeline), Lsn(pair[1].from))).collect()
    }

    /// Returns the position up to which both histories are the same.
    pub fn common(&self, other: &Wal) -> u64 {
        if Arc::ptr_eq(&self.branches, &other.branches) {
            return self.end.min(other.end);
        }
        let mut until = 0;
        for (index, (mine, theirs)) in self.branches.iter().zip(other.branches.iter()).enumerate() {
            if mine != theirs {
                break;
            }
            let end = |wal: &Wal| wal.branches.get(index + 1).map_or(wal.end, |next| next.from);
            until = end(self).min(end(other));
            if end(self) != end(other) {
                break;
            }
        }
        until
    }

    /// True if the other history contains all of this one.
    pub fn is_part_of(&self, other: &Wal) -> bool {
        self.common(other) == self.end
    }

    /// True if the timeline history files of both agree, as far as this one goes.
    pub fn is_like(&self, other: &Wal) -> bool {
        let told = |branch: &WalBranch| (branch.timeline, branch.from);
        let mut pairs = self.branches.iter().zip(other.branches.iter());
        self.branches.len() <= other.branches.len() && pairs.all(|(one, other)| told(one) == told(other))
    }

    /// Removes all WAL after a position.
    pub fn cut(&mut self, at: u64) {
        Arc::make_mut(&mut self.branches).retain(|branch| branch.from < at || branch.from == 0);
        self.end = self.end.min(at);
    }
}

/// The contents of a data directory.
#[derive(Debug, Clone)]
pub struct SimDataDir {
    pub system_id: SystemId,
    pub wal: Wal,
    pub state: ControlState,
    pub checkpoint: u64,
    pub signal: bool,
    pub marker: Option<Unfinished>,
    pub rewindable: bool,
    /// True for a restored backup that has not recovered yet (`backup_label`).
    pub label: bool,
    /// True if it must first recover from the archive (`recovery.signal`).
    pub recovers: bool,
    /// From a restore of the cluster until the promotion: the timeline of the replaced data.
    pub replaces: Option<Timeline>,
    /// A rewound server must reach this position before it may lead.
    pub minimum_lsn: Option<Lsn>,
    /// True if it comes from a snapshot and has not streamed since.
    pub reverted: bool,
    /// True if there was a checkpoint on its last timeline.
    pub settled: bool,
    pub to_recover: u64,
}

/// Bytes of WAL that recovery replays per simulated second.
pub const RECOVERY_RATE: u64 = 100;

impl SimDataDir {
    /// Creates the data directory of a server that stopped in `state` at the end of `wal`.
    pub fn new(system_id: SystemId, wal: Wal, state: ControlState) -> Self {
        Self {
            system_id,
            checkpoint: wal.end.saturating_sub(0x28),
            wal,
            state,
            signal: false,
            marker: None,
            rewindable: true,
            label: false,
            recovers: false,
            replaces: None,
            minimum_lsn: None,
            reverted: false,
            settled: true,
            to_recover: 0,
        }
    }

    pub fn control(&self) -> ControlData {
        // Until its first checkpoint, the control file of a promoted server shows the old timeline.
        let before = self.wal.switches().last().map(|(timeline, _)| *timeline);
        let lags = before.filter(|_| self.state == ControlState::InProduction && !self.settled);
        ControlData {
            system_id: self.system_id,
            state: self.state,
            timeline: lags.unwrap_or(self.wal.timeline()),
            checkpoint: Lsn(self.checkpoint),
            end: (!self.label).then_some(Lsn(self.wal.end)),
            minimum_recovery: Some((self.wal.timeline(), Lsn(self.wal.end))),
            standby_signal: self.signal,
            recovery_signal: self.recovers && !self.signal,
            backup_label: self.label,
            replaces: self.replaces,
            rewindable: self.rewindable,
            to_recover: self.to_recover,
            recovery_rate: RECOVERY_RATE,
        }
    }

    /// Writes a shutdown checkpoint, as a clean stop does.
    pub fn shutdown_checkpoint(&mut self) {
        if self.state == ControlState::ShutDown {
            return;
        }
        self.checkpoint = self.wal.end;
        self.wal.end += 0x28;
        self.state = ControlState::ShutDown;
    }
}

/// The data directory and the processes of one host.
#[derive(Debug, Clone, Default)]
pub struct SimServer {
    pub dir: Option<SimDataDir>,
    /// The data beside the data directory.
    pub restore: SimRestoreFiles,
    pub linked: Option<super::upgrade::LinkedDataDir>,
    /// Faults of the disk and of the data directory.
    pub disk: SimDisk,
    /// Faults of the running server.
    pub faults: ServerFaults,
    pub sickness: Sickness,
    pub process: ProcessState,
    pub primary: bool,
    /// How often it was started.
    pub starts: u64,
    /// How it came to take writes. The checks use this.
    pub writes: WriteHistory,
    pub crashed: Option<Moment>,
    pub down: Option<Moment>,
    /// Streaming and replay on a standby.
    pub standby: SimStandby,
    pub slots: BTreeMap<String, matriarch_core::ReplicationSlot>,
    /// What commits wait for, and what clients can read.
    pub commits: SimCommits,
    /// Time when its promotion ends, its epoch, and the timeline that the new one must exceed.
    pub promotes: Option<(Moment, Epoch, Timeline)>,
}

/// Faults of the disk and of the data directory.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    /// True if its data directory was deleted while it ran as primary, and no copy was begun since.
    pub vanished: bool,
    /// True if the data directory cannot be read and needs the operator.
    pub unreadable: bool,
    /// True if the disk with the data directory is not available yet.
    pub unavailable: bool,
    /// True if the control file is damaged. A checkpoint of the running server writes it again.
    pub damaged: bool,
    /// True if its volume is not mounted, so that the directory looks empty.
    pub is_unmounted: bool,
    /// True if there is no free disk space.
    pub full: bool,
    /// True if the first WAL file of its last timeline is incomplete. A promotion then fails, and
    /// the server is consistent only after it has streamed again.
    pub torn_wal: bool,
}

/// Faults of the running server.
#[derive(Debug, Clone, Default)]
pub struct ServerFaults {
    /// True if the processes that are left have got `SIGKILL`.
    pub killed: bool,
    /// True if a standby that does not answer is connected. A clean stop waits for it.
    pub silent_standby: bool,
    /// Since when SQL does not answer although the postmaster runs.
    pub hung: Option<Moment>,
    /// True if the daemon cannot log in.
    pub locked_out: bool,
    /// True if a signal has stopped the postmaster.
    pub suspended: bool,
    /// When it last stopped answering because of its load.
    pub overloaded: Option<Moment>,
    /// Why the server that is being started will fail.
    pub start_error: Option<String>,
    /// The member whose name a foreign server uses.
    pub foreign_sender: Option<String>,
}

/// How it came to take writes. The checks use this.
#[derive(Debug, Clone, Default)]
pub struct WriteHistory {
    /// True if it takes writes since a time when no process on its host could end the epoch.
    pub unwatched: bool,
    /// True if the operator started this server and its node has not taken the lease since.
    pub started_by_operator: bool,
    /// The epoch in which it last became a primary.
    pub epoch: Option<Epoch>,
    /// The epoch in which it took writes when its host and clock were suspended. Cleared when it
    /// leads again or stops.
    pub outlived: Option<Epoch>,
    /// True if it leads again although another member was promoted during that time. Its own clock
    /// could not show this.
    pub beyond: bool,
}

/// Streaming and replay on a standby.
#[derive(Debug, Clone, Default)]
pub struct SimStandby {
    pub upstream: Option<Upstream>,
    pub streaming: bool,
    /// True if replay is paused because the primary has larger settings.
    pub insufficient: bool,
    /// The timeline whose first segment this standby lacks, until it is restarted.
    pub stuck_before: Option<Timeline>,
    /// True if replication is stopped by a test.
    pub frozen: bool,
    /// When WAL in transit arrives.
    pub arrives: Option<Moment>,
    /// Bytes of WAL that were received but not replayed.
    pub unreplayed: u64,
    /// True if replay is paused.
    pub replay_paused: bool,
    /// Bytes by which its reported flush position lags.
    pub flush_lag: u64,
}

/// What commits wait for, and what clients can read.
#[derive(Debug, Clone, Default)]
pub struct SimCommits {
    /// Value of `synchronous_standby_names`.
    pub names: SimStandbyNames,
    /// Older values, and until when some processes use each of them.
    pub older_names: Vec<(Moment, SimStandbyNames)>,
    /// Set if the operator changed `synchronous_standby_names`: since when the daemon can notice it.
    pub names_by_hand: Option<Moment>,
    /// Commits that were not acknowledged yet.
    pub waiting: Vec<Wal>,
    /// True if it accepts no clients.
    pub closed: bool,
    /// WAL that clients could not read before a restart, but can read once the server is open.
    pub unread: Option<Wal>,
}

impl SimServer {
    pub fn data(&self, bootstrapping: bool) -> DataDirState {
        if self.disk.unavailable {
            return DataDirState::NotRead;
        }
        if self.disk.is_unmounted {
            return DataDirState::Empty;
        }
        if self.disk.damaged && self.dir.is_some() {
            return DataDirState::Damaged("pg_control cannot be read".into());
        }
        if self.disk.unreadable {
            return DataDirState::Unreadable("pg_control cannot be read".into());
        }
        match &self.dir {
            None => DataDirState::Empty,
            Some(dir) => match dir.marker {
                Some(Unfinished::Bootstrap) if bootstrapping => DataDirState::Present(dir.control()),
                Some(unfinished) => DataDirState::Unfinished(unfinished),
                None if self.sickness.wal_damaged && dir.state == ControlState::InProduction => {
                    DataDirState::Present(ControlData { end: None, ..dir.control() })
                }
                None => DataDirState::Present(dir.control()),
            },
        }
    }

    /// True if it has written its shutdown checkpoint, and its last processes still run.
    pub fn is_shut_down(&self) -> bool {
        let down = self.dir.as_ref().is_some_and(|dir| dir.state == ControlState::ShutDown);
        down && self.primary && self.process == ProcessState::Postmaster
    }

    /// True if its shutdown waits for a standby that does not answer.
    pub fn waits_for_standbys(&self) -> bool {
        self.faults.silent_standby && !self.sickness.archive_hangs && self.is_shut_down()
    }

    /// True if a commit of a client on another host is written.
    pub fn serves_clients(&self) -> bool {
        let is_sick = self.sickness.disk_hangs.or(self.sickness.port_blocked).is_some();
        self.writable() && self.answers() && !is_sick
    }

    /// Blocks the daemon's login since this time, or allows it again.
    pub fn lock(&mut self, since: Option<Moment>) {
        (self.faults.hung, self.faults.locked_out) = (since, since.is_some());
    }

    /// Returns the replayed position of a standby.
    pub fn replayed(&self, dir: &SimDataDir) -> Lsn {
        let replayed = dir.wal.end.saturating_sub(self.standby.unreplayed);
        Lsn(self.sickness.replay_stands_at.map_or(replayed, |at| at.min(replayed)))
    }

    /// Returns the end of the WAL, as far as the running server can tell it.
    pub fn wal_end(&self, dir: &SimDataDir) -> WalEnd {
        if self.primary {
            return WalEnd::of_primary(Lsn(dir.wal.end));
        }
        let has_more = self.sickness.has_more_wal;
        WalEnd::of_standby(Lsn(if has_more { 0 } else { dir.wal.end }), self.replayed(dir), has_more)
    }

    /// True if Postgres takes writes.
    pub fn writable(&self) -> bool {
        self.process == ProcessState::Postmaster && self.primary && !self.is_shut_down()
    }

    /// True if it does not answer because of its load.
    pub fn is_overloaded(&self) -> bool {
        self.faults.hung.is_some() && self.faults.hung == self.faults.overloaded
    }

    /// True if it answers SQL.
    pub fn answers(&self) -> bool {
        self.process == ProcessState::Postmaster && self.faults.hung.is_none() && !self.is_shut_down()
    }

    /// Ends the processes without a clean stop.
    pub fn crash(&mut self, left: ProcessState) {
        if self.process == ProcessState::Gone {
            return;
        }
        self.process = left;
        (self.writes.outlived, self.writes.beyond) = (None, false);
        self.promotes = None;
        self.commits.waiting.clear();
        self.standby.streaming = false;
        self.faults.hung = None;
        (self.faults.suspended, self.faults.killed) = (false, false);
    }

    /// Sends `SIGKILL` to each process. They end later.
    pub fn kill(&mut self) {
        self.crash(ProcessState::Leftovers);
        self.faults.killed = true;
    }

    /// Stops the server cleanly.
    pub fn stop(&mut self) {
        if self.process == ProcessState::Postmaster
            && let Some(dir) = &mut self.dir
        {
            if self.primary {
                dir.shutdown_checkpoint();
                dir.to_recover = 0;
            } else {
                dir.state = ControlState::ShutDownInRecovery;
            }
        }
        self.process = ProcessState::Gone;
        (self.writes.outlived, self.writes.beyond) = (None, false);
        self.promotes = None;
        self.commits.waiting.clear();
        self.standby.streaming = false;
        self.faults.hung = None;
        self.faults.suspended = false;
    }

    /// Starts the server as a standby or as a primary.
    pub fn start(&mut self, primary: bool, upstream: Option<Upstream>) {
        if let Some(dir) = &mut self.dir {
            dir.signal = !primary;
            dir.replaces = dir.replaces.filter(|_| !primary && upstream.is_none());
            (dir.label, dir.recovers) = (false, false);
            dir.to_recover = 0;
            dir.state = if primary { ControlState::InProduction } else { ControlState::InArchiveRecovery };
        }
        self.process = ProcessState::Postmaster;
        self.starts += 1;
        self.sickness.has_report = false;
        self.sickness.has_more_wal = !primary && self.sickness.replay_stands_at.is_some();
        (self.sickness.checkpointer_stopped, self.sickness.wal_damaged) = (false, false);
        self.commits.closed = false;
        (self.standby.insufficient, self.standby.stuck_before) = (false, None);
        self.commits.older_names.clear();
        self.primary = primary;
        self.crashed = None;
        self.down = None;
        self.faults.hung = None;
        self.faults.suspended = false;
        self.standby.streaming = false;
        self.standby.upstream = upstream;
    }

    /// Promotes the server to a new timeline.
    pub fn promote(&mut self, mint: u64, above: Timeline) {
        let Some(dir) = &mut self.dir else { return };
        let timeline = dir.wal.last().timeline.max(above.0) + 1;
        Arc::make_mut(&mut dir.wal.branches).push(WalBranch { timeline, mint, from: dir.wal.end });
        dir.wal.end += 0x30;
        (dir.signal, dir.replaces) = (false, None);
        dir.state = ControlState::InProduction;
        dir.settled = false;
        dir.minimum_lsn = None;
        (self.sickness.replay_stands_at, self.sickness.has_more_wal) = (None, false);
        self.sickness.has_report = false;
        self.primary = true;
        self.standby.upstream = None;
        self.standby.streaming = false;
    }
}
