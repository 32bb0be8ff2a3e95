//! Verifies the files of this member beside the main loop, and keeps the list of the damage
//! (docs/src/design.md#damage). `repair.rs` replaces damaged pages, and a catch-up all else.
//!
//! The work is done in rounds of a few seconds, so that each has the present view of the cluster.

mod compare;
mod confirm;
pub(super) mod copies;
mod hold;
pub mod peers;
mod poll;
mod record;
pub(super) mod repair;
mod round;
mod schedule;
mod search;
mod shared_damage;
mod suspect;

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::command::verify::PageVerification;
use matriarch_api::wall_clock::unix_time;
use matriarch_dcs::{Defect, Moment, Unfit};
use matriarch_member::service::ServiceName;
use matriarch_postgres::page_scan::{
    PageId, {self},
};
use matriarch_postgres::{Paths, files, run_blocking};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::hold::Hold;
pub use self::hold::Judges;
use self::record::{MAX_DAMAGED, Scan};
pub use self::record::{PageRecord, ScanReason};
pub use self::schedule::Situation;
use self::schedule::{ComparisonSchedule, Gate};
use crate::jobs::JobContext;
use crate::lease::reads::MetErrors;

/// The file beside the data directory that has the [`PageRecord`].
const FILE: &str = ".pages";
/// Time between two rounds while no scan runs.
const INTERVAL: Duration = Duration::from_secs(10);
const UNVERIFIED: &str = "its pages have not been verified since its reboot";

/// Whether the local server runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerState {
    /// Its postmaster does.
    Running,
    /// It does not.
    Down,
    /// It is down in a pause, so a person may repair or replace its files.
    LeftToOperator,
}

/// The record, shared by the main loop, the rounds and the repair.
pub type SharedPages = watch::Sender<PageRecord>;

/// Changes the record without waking the main loop.
fn update(context: &JobContext, change: impl FnOnce(&mut PageRecord)) {
    context.pages.send_if_modified(|record| {
        change(record);
        false
    });
}

/// Saves the record. Without the file, the next daemon begins a scan.
pub async fn save(paths: &Paths, record: &SharedPages) {
    let (file, text) = (paths.beside(FILE), serde_json::to_vec(&*record.borrow()).unwrap_or_default());
    if let Err(error) = run_blocking(move || files::replace_if_changed(&file, &text, 0o600)).await {
        tracing::debug!("the result of the verification was not saved: {error}");
    }
}

/// Runs the rounds.
#[derive(Debug)]
pub struct PageVerifier {
    record: SharedPages,
    changes: watch::Receiver<PageRecord>,
    round: JoinSet<Option<()>>,
    due: Moment,
    gate: Gate,
    hold: Hold,
    /// True while statements and the election wait for the first check.
    is_gate_closed: bool,
    /// False before the first cycle.
    has_begun: bool,
}

impl PageVerifier {
    /// Reads the record of the last daemon.
    pub fn new(paths: &Paths) -> Self {
        let saved =
            std::fs::read(paths.beside(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let disturbed_since = page_scan::disturbed_since(&paths.data_dir);
        let (record, changes) = watch::channel(PageRecord { disturbed_since, ..saved.unwrap_or_default() });
        Self {
            record,
            changes,
            round: JoinSet::new(),
            due: Moment::default(),
            gate: Gate::default(),
            hold: Hold::default(),
            is_gate_closed: false,
            has_begun: false,
        }
    }

    /// Returns the shared record.
    pub fn record(&self) -> SharedPages {
        self.record.clone()
    }

    /// Returns when a round has ended, or has found damage.
    pub async fn changed(&mut self) {
        tokio::select! {
            Some(_) = self.round.join_next() => {}
            Ok(()) = self.changes.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Notes the state of the server. `situation` is `None` unless it accepts connections.
    pub fn observe(&mut self, server: ServerState, situation: Option<Situation>, errors: MetErrors) {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        let is_after_boot =
            server == ServerState::LeftToOperator || (is_first && server == ServerState::Down);
        // The election must not wait for a comparison with a dead host.
        if self.is_gate_closed && self.gate.loses_leader(situation) {
            self.interrupt();
        }
        self.record.send_if_modified(|record| {
            record.comparison.is_after_boot |= is_after_boot;
            record.comparison.is_awaited |= is_after_boot;
            if self.gate.update(situation, &mut record.comparison)
                && record.has_lost_data()
                && !record.is_in_dispute()
            {
                record.hold_statements();
            }
            if record.is_damage_holding() && situation.is_some_and(|it| it.awaits_successor) {
                record.hold_statements();
            }
            if errors.bad_page || errors.odd_file {
                record.comparison.request_after_error();
            }
            if errors.bad_page && !std::mem::replace(&mut record.has_met_bad_page, true) {
                self.due = Moment::default();
            }
            // The scan of a large member takes too long, so the election waits only for a handover.
            let is_worth_waiting = !record.is_unverified || situation.is_some_and(|it| it.has_successor);
            let is_scanning =
                is_worth_waiting && record.scan.as_ref().is_some_and(|scan| scan.reason == ScanReason::Start);
            self.is_gate_closed =
                self.gate.is_closed(&record.comparison, is_scanning && record.error.is_none());
            match situation {
                Some(it) => self.hold.update(Moment::now(), record.pending_check(it.judges), it.is_primary),
                None => self.hold.while_down(record.is_check_pending()),
            }
            if self.hold.is_holding() && record.comparison.is_after_boot {
                record.comparison.hasten();
            }
            false
        });
    }

    /// True until files that may have changed unseen are checked.
    pub fn is_unchecked(&self) -> bool {
        self.is_gate_closed
    }

    /// True until the scan of a large member has ended after a reboot.
    pub fn is_unverified(&self) -> bool {
        self.record.borrow().is_unverified
    }

    /// True if statements have waited too long for the check. Their sessions are then ended, with the reason.
    pub fn refuses_statements(&self) -> bool {
        let is_long = self.hold.is_long(Moment::now())
            || (self.record.borrow().is_damage_holding() && self.gate.awaits_successor());
        is_long && !self.gate.is_early()
    }

    /// True while a statement could read wrong rows, and that will end by itself.
    pub fn holds_statements(&self) -> bool {
        self.is_gate_closed || self.hold.is_holding() || self.record.borrow().is_damage_holding()
    }

    /// Returns true if the next round should begin. Without a session it needs another member.
    pub fn is_due(&self, has_session: bool) -> bool {
        let record = self.record.borrow();
        let is_scanning = record.scan.is_some() && record.error.is_none();
        let has_work = match has_session {
            true => is_scanning || Moment::now() >= self.due,
            false => is_scanning && !record.comparison.has_failed(),
        };
        self.round.is_empty() && (has_work || record.comparison.is_due())
    }

    /// Begins a round. `backups` has the backups, if this member knows them.
    pub fn begin(&mut self, context: JobContext, backups: Arc<matriarch_api::backups::BackupCatalog>) {
        self.due = Moment::now() + INTERVAL;
        let problems = context.problems.clone();
        self.round.spawn(
            ServiceName::PageChecks.pass(problems, async move { round::run(context, &backups).await }),
        );
    }

    /// Ends the round, because the server stops or its files change. The next one begins with the next server.
    pub fn interrupt(&mut self) {
        (self.round, self.due) = (JoinSet::new(), Moment::default());
    }

    /// Begins a scan from the start.
    pub fn request(&mut self, reason: ScanReason) {
        self.interrupt();
        self.record.send_modify(|record| {
            record.begin_scan(reason);
            record.error = None;
        });
    }

    /// Forgets the damage of the old data, and verifies the new ones. After a full copy, earlier repairs no longer
    /// count: a person may have replaced the disk.
    pub fn note_new_copy(&mut self, is_full: bool) {
        self.record.send_modify(|record| {
            let mut repairs = if is_full { Vec::new() } else { std::mem::take(&mut record.repairs) };
            repairs.extend((record.has_lost_data() && !is_full).then(unix_time));
            // `matriarchctl verify` may still wait for its result.
            let (scan, unreported) = (record.scan.take(), record.unreported.take().filter(|_| !is_full));
            let scan = scan.filter(|scan| scan.reason == ScanReason::Operator);
            *record = PageRecord {
                scan,
                repairs,
                unreported,
                explained_until: unix_time(),
                ..PageRecord::default()
            };
            record.comparison.is_awaited = true;
        });
        self.request(ScanReason::NewCopy);
    }

    /// Notes that `initdb` has made the files. No other member has any.
    pub fn note_new_cluster(&mut self) {
        self.record.send_modify(|record| record.comparison = ComparisonSchedule::default());
    }

    /// Returns the defect, if a file or a page is damaged, or a query has met one.
    pub fn unfit(&self) -> Option<Unfit> {
        let record = self.record.borrow();
        if let Some(cause) = record.lost.as_ref().map(|lost| &lost.sentence).or(record.rechecked.as_ref()) {
            return Some(Unfit { defect: Defect::LostData, cause: cause.clone() });
        }
        let cause = if record.damaged.is_empty() { &record.suspicion } else { &record.found };
        match cause {
            Some(cause) => Some(Unfit { defect: Defect::DamagedPage, cause: cause.clone() }),
            // A member that has just come up will judge the files in a moment, so a handover to it is needless.
            None => (record.is_unverified || (self.hold.is_long(Moment::now()) && !self.gate.is_early()))
                .then(|| Unfit { defect: Defect::Unverified, cause: UNVERIFIED.to_owned() }),
        }
    }

    /// Returns true if a majority has outvoted its files, and a catch-up may replace them.
    pub fn has_damaged_files(&self) -> bool {
        let record = self.record.borrow();
        record.has_lost_data() && !record.is_in_dispute() && record.failing_disk().is_none()
    }

    /// Returns the size of the tables and indexes at the last scan, in bytes.
    pub fn data_size(&self) -> Option<u64> {
        let record = self.record.borrow();
        record.scan.as_ref().and_then(|scan| scan.total).or(record.verified.map(|(_, size)| size))
    }

    /// Returns true if a repair would replace a page.
    pub fn can_repair(&self) -> bool {
        let record = self.record.borrow();
        record.has_copy && !record.damaged.is_empty() && record.failing_disk().is_none()
    }

    /// Returns the answer to `GET /verify`.
    pub fn report(&self) -> PageVerification {
        let record = self.record.borrow();
        let files = record.lost.iter().flat_map(|lost| &lost.suspects).map(|suspect| suspect.file.clone());
        let found = record.lost.as_ref().map(|lost| lost.sentence.clone()).or(record.found.clone());
        let shared =
            record.shared_damage.clone().filter(|_| !record.has_lost_data() && record.damaged.is_empty());
        PageVerification {
            is_running: record.scan.is_some(),
            bytes: record.scan.as_ref().map_or(record.verified.unwrap_or_default().1, |scan| scan.done),
            total: record.scan.as_ref().and_then(|scan| scan.total),
            verified_at: record.verified.map(|(at, _)| at),
            damaged: files.chain(record.damaged.iter().map(ToString::to_string)).collect(),
            obstacle: shared.as_ref().map(|_| shared_damage::WAY_OUT.to_owned()).or(record.obstacle.clone()),
            found: shared.or(found),
            limit: record.limit.map(str::to_owned),
            error: record.error.clone(),
        }
    }
}
