//! The local Postgres server, with what the main loop remembers about it.

use matriarch_api::status::ForeignWalSenders;
use matriarch_core::slots::SlotProblem;
use matriarch_core::{LeaderHistory, ProcessState};
use matriarch_data_dir::deletion_watch::DeletionWatch;
use matriarch_dcs::{Lsn, Moment, Timeline};
use matriarch_postgres::controldata::DbState;
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::{Paths, controldata, waldump};
use tokio::task::JoinSet;

use crate::instance::Instance;
use crate::instance::disk_probe::DiskProbe;
use crate::jobs::last_wal::ReceivedWal;
use crate::jobs::pages::PageVerifier;
use crate::jobs::skip_restore_command::SkippedArchive;
use crate::lease::error_chain;
use crate::node::fitness::FitnessReader;
use crate::node::replication_slots::{GivenUpSlots, LogicalSlots, SlotSyncAttempts};
use crate::node::stall::StallWatch;
use crate::node::takeover::Takeover;
use crate::node::timeline_history::{HistoryReader, LocalHistory};
use crate::node::unblock::Unblocking;

/// The local Postgres server.
pub struct LocalPostgres {
    /// Its processes and its last status.
    pub instance: Instance,
    /// The end of WAL after a stop.
    pub wal_end: WalEndReader,
    /// The last WAL of a crashed leader, until it is replayed.
    pub received_wal: Option<ReceivedWal>,
    /// Notices a disk that hangs.
    pub disk_probe: DiskProbe,
    /// The status of a standby that was killed because its disk hangs. It is dropped when the disk answers.
    pub final_status: Option<ServerStatus>,
    /// Since when this standby has not streamed from a leader that runs, and when it was last woken.
    pub reconnecting: Option<(Moment, Moment)>,
    /// The steps that end what blocks the server.
    pub unblocking: Unblocking,
    /// WAL position that a rewound server must reach before it may lead.
    pub minimum_position: Option<Lsn>,
    /// The timeline history of the leader that it follows.
    pub leader_history: Option<LeaderHistory>,
    /// Reads that history.
    pub history_reader: HistoryReader,
    /// The timeline history of this server.
    pub own_history: LocalHistory,
    /// Start time and position of a standby that receives no WAL.
    pub no_wal_since: Option<(Moment, Lsn)>,
    /// The leader's timeline that an abandoned one has kept this standby from, and the postmaster of that time. So
    /// there is one restart for each timeline.
    pub misled: Option<(Timeline, u32)>,
    /// Changes of logical slots in progress.
    pub logical_slots: LogicalSlots,
    /// Slots that were over their budget.
    pub given_up_slots: GivenUpSlots,
    /// Whether a standby is held up by its files.
    pub stall: StallWatch,
    /// Slots that need the operator.
    pub slot_problems: Vec<SlotProblem>,
    /// How often Postgres was told to synchronise slots.
    pub slot_reminders: SlotSyncAttempts,
    /// Connections that were ended, because they used a member's name but not its slot.
    pub foreign_senders: ForeignWalSenders,
    /// Notices that files of the data directory were deleted.
    pub deletion_watch: DeletionWatch,
    /// Takeover of a server that was started without matriarch.
    pub takeover: Takeover,
    /// Whether a stopped primary gets `standby.signal`. `None` before the first cycle.
    pub is_standby_only: Option<bool>,
    /// Whether this host can use the data.
    pub fitness: FitnessReader,
    /// Verifies the data pages.
    pub pages: PageVerifier,
}

/// What has ended a wait for the local server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalChange {
    /// Its postmaster has.
    Exited,
    /// Something about it was found out, and is noted.
    Noted,
}

impl LocalPostgres {
    /// Starts with nothing known about the server. `is_new` is true if a server runs that matriarch
    /// does not manage yet.
    pub fn new(paths: &Paths, is_new: bool) -> Self {
        // An earlier daemon may have died during a failover.
        drop(SkippedArchive::of(paths));
        Self {
            instance: Instance::default(),
            wal_end: WalEndReader::default(),
            received_wal: None,
            disk_probe: DiskProbe::default(),
            final_status: None,
            reconnecting: None,
            unblocking: Unblocking::default(),
            minimum_position: None,
            leader_history: None,
            history_reader: HistoryReader::default(),
            own_history: LocalHistory::default(),
            no_wal_since: None,
            misled: None,
            logical_slots: LogicalSlots::default(),
            given_up_slots: GivenUpSlots::default(),
            stall: StallWatch::default(),
            slot_problems: Vec::new(),
            slot_reminders: SlotSyncAttempts::default(),
            foreign_senders: ForeignWalSenders::default(),
            deletion_watch: DeletionWatch::new(paths),
            takeover: Takeover::new(is_new),
            is_standby_only: None,
            fitness: FitnessReader::default(),
            pages: PageVerifier::new(paths),
        }
    }

    /// Waits for news about the server or its files.
    pub async fn changed(&mut self) -> LocalChange {
        tokio::select! {
            () = self.instance.exited() => return LocalChange::Exited,
            end = self.wal_end.read() => self.instance.note_wal_end(end),
            () = self.fitness.changed() => {}
            () = self.pages.changed() => {}
            () = self.takeover.next() => {}
            () = self.deletion_watch.deleted() => self.instance.invalidate(),
            read = self.history_reader.next() => self.leader_history = read.or(self.leader_history.take()),
        }
        LocalChange::Noted
    }

    /// Returns the timeline to which this standby cannot go on without a restart.
    pub fn stuck_before(&self) -> Option<Timeline> {
        let pid = self.instance.postmaster().filter(|_| self.no_wal_since.is_some()).map(|found| found.pid());
        let misled = self.misled.filter(|(_, then)| Some(*then) == pid).map(|(timeline, _)| timeline);
        self.instance.missing_segment().map(|missing| missing.timeline).or(misled)
    }

    /// Returns the status with which a killed standby votes.
    pub fn killed_standby(&self) -> Option<&ServerStatus> {
        self.final_status.as_ref().filter(|_| self.instance.last_status().is_none())
    }
}

const NOT_KNOWN: &str = "the end of the stopped server's WAL is not known";

/// The time when the server ended, and if this node leads.
type ServerStop = (Moment, bool);

/// The last stop and its end of WAL.
#[derive(Debug, Default)]
pub struct WalEndReader {
    /// When the server ended.
    at: Option<ServerStop>,
    end: Option<Lsn>,
    /// The end is being read.
    is_reading: bool,
    reading: JoinSet<(ServerStop, Option<Lsn>)>,
}

impl WalEndReader {
    /// Returns the end of WAL of the stopped server, once it is known. Reading starts when no
    /// Postgres process can write, because a backend can still commit without its postmaster.
    /// `written` is the last observed write position.
    pub fn end(
        &mut self,
        stop: ServerStop,
        process: ProcessState,
        paths: &Paths,
        written: Lsn,
    ) -> Option<Lsn> {
        if self.at != Some(stop) {
            self.end = None;
            if process != ProcessState::Gone {
                return None;
            }
            (self.at, self.is_reading) = (Some(stop), true);
            self.reading.abort_all();
            let (paths, (_, leads)) = (paths.clone(), stop);
            self.reading.spawn(async move { (stop, read(&paths, written, leads).await) });
        }
        self.end
    }

    /// Returns true while the end is being read.
    pub fn is_reading(&self) -> bool {
        self.is_reading
    }

    /// Discards the result, because the WAL may have changed.
    pub fn forget(&mut self) {
        (self.at, self.is_reading) = (None, false);
    }

    /// Returns the result of a read. Pends while there is none.
    pub async fn read(&mut self) -> Option<Lsn> {
        loop {
            match self.reading.join_next().await {
                Some(Ok((stop, end))) if self.at == Some(stop) => {
                    (self.end, self.is_reading) = (end, false);
                    return end;
                }
                Some(Err(error)) if error.is_panic() => {
                    self.is_reading = false;
                    return None;
                }
                // The result of an earlier stop.
                Some(_) => {}
                None => std::future::pending().await,
            }
        }
    }
}

async fn read(paths: &Paths, written: Lsn, leads: bool) -> Option<Lsn> {
    let control = controldata::read(paths).await.ok()?;
    if control.state == DbState::ShutDown && !leads {
        let end = waldump::end_of_checkpoint(paths, &control).await;
        return end.inspect_err(|error| tracing::warn!("{NOT_KNOWN}: {}", error_chain(error))).ok();
    }
    // If the server is already starting, it writes no new WAL before recovery ends.
    if !matches!(control.state, DbState::InProduction | DbState::ShuttingDown | DbState::InCrashRecovery) {
        return None;
    }
    let end = match waldump::end_of_wal(paths, &control.on_last_timeline(), written).await {
        Ok(end) => end?,
        Err(error) => {
            tracing::info!("{NOT_KNOWN}: {}", error_chain(&error));
            return None;
        }
    };
    // If a new checkpoint exists, recovery has ended meanwhile and the result is not the end at the
    // crash.
    let now = controldata::head(&paths.data_dir)?;
    (now.checkpoint == control.checkpoint).then_some(end)
}
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_end_of_wal_is_read_after_every_complete_stop() {
        let paths = Paths::new("/nonexistent");
        let (first, second) = ((Moment(1), true), (Moment(2), true));
        let mut last = WalEndReader::default();
        for left in [ProcessState::Leftovers, ProcessState::Postmaster] {
            assert_eq!(last.end(first, left, &paths, Lsn(0)), None);
            assert!(last.reading.is_empty());
        }
        assert_eq!(last.end(first, ProcessState::Gone, &paths, Lsn(0)), None);
        assert_eq!(last.reading.len(), 1);
        last.read().await;
        last.end = Some(Lsn(7));
        // The server is being started again.
        assert_eq!(last.end(first, ProcessState::Postmaster, &paths, Lsn(0)), Some(Lsn(7)));
        // The restarted server ended too, and may have taken writes.
        assert_eq!(last.end(second, ProcessState::Leftovers, &paths, Lsn(0)), None);
        assert_eq!(last.end(second, ProcessState::Gone, &paths, Lsn(0)), None);
        assert_eq!(last.reading.len(), 1);
    }
}
