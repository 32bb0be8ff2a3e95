//! Verifies the files of this member beside the main loop, and keeps the list of the damage
//! (docs/src/decisions/0169-damaged-pages.md). `repair.rs` replaces damaged pages, and a catch-up all else.
//!
//! The work is done in rounds of a few seconds, so that each has the present view of the cluster.

mod compare;
mod confirm;
pub(super) mod copies;
pub mod peers;
mod poll;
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
use matriarch_postgres::contradictions::Contradiction;
use matriarch_postgres::page_scan::{
    PageId, {self},
};
use matriarch_postgres::{Paths, files, run_blocking};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::poll::LostData;
pub use self::schedule::Situation;
use self::schedule::{ComparisonSchedule, Gate};
use crate::jobs::JobContext;
use crate::lease::reads::MetErrors;

/// The file beside the data directory that has the [`PageRecord`].
const FILE: &str = ".pages";
/// Time between two rounds while no scan runs.
const INTERVAL: Duration = Duration::from_secs(10);
/// With more damaged pages than this, a member needs a new disk.
const MAX_DAMAGED: usize = 1000;
/// So does a member that was repaired this often within [`REPAIR_MEMORY`].
const MAX_REPAIRS: usize = 3;
/// How long a repair counts, in seconds.
const REPAIR_MEMORY: u64 = 30 * 24 * 3600;
/// How long statements wait after silent damage was found. By then a leader has handed over, and a standby has stopped.
const HOLD_TIME: Duration = Duration::from_secs(10);
const UNVERIFIED: &str = "its pages have not been verified since its crash";

/// Why a scan runs, from the least to the most urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScanReason {
    /// `matriarch.verify_interval` has passed. It reads slowly.
    Schedule,
    /// The data directory is a new copy.
    NewCopy,
    /// The server was down without this daemon. Statements wait for it.
    Start,
    /// Postgres has counted a checksum failure, or the scan has found damage.
    ChecksumFailure,
    /// `matriarchctl verify`.
    Operator,
}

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

/// A scan in progress. It goes on after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Scan {
    reason: ScanReason,
    /// When it began, in seconds since 1970.
    began: u64,
    next: PageId,
    /// The bytes that it has read.
    done: u64,
    /// The bytes to read. `None` before its first round.
    total: Option<u64>,
}

/// What is known about the pages of this member. Times are in seconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PageRecord {
    scan: Option<Scan>,
    /// When the last scan ended, and the bytes that it has read.
    verified: Option<(u64, u64)>,
    /// True from a crash of a large member until a scan has ended.
    is_unverified: bool,
    /// The checksum failures before this time have been looked for, or were repaired.
    explained_until: u64,
    /// The damaged pages, sorted.
    pub damaged: Vec<PageId>,
    /// Names the tables of the pages that the last scan has found. It stays after their repair.
    found: Option<String>,
    /// The files that lack what other members have.
    lost: Option<LostData>,
    /// Names the last of these files, even after their repair, until `matriarchctl verify` has said so.
    unreported: Option<String>,
    /// Names files that no longer differ, until a scan has ended. Replay fills a short file with empty pages.
    rechecked: Option<String>,
    /// The pages that do not fit the other files of this member, until a checkpoint has shown if that lasts.
    doubts: Vec<Contradiction>,
    /// Names the rows that are lost according to those pages. Later writes can erase the proof, so it stays until
    /// `matriarchctl verify` finds none.
    shared_damage: Option<String>,
    /// When pages or files were replaced.
    repairs: Vec<u64>,
    /// True if this daemon has found the files otherwise than a clean shutdown leaves them.
    #[serde(skip)]
    was_disturbed: bool,
    #[serde(skip)]
    comparison: ComparisonSchedule,
    /// How many rounds in a row have left the scan where it was.
    #[serde(skip)]
    retries: u32,
    /// Until when statements wait, because they could read wrong rows.
    #[serde(skip)]
    hold_until: Moment,
    /// True if Postgres has met a bad page, and no scan has begun since.
    #[serde(skip)]
    has_met_bad_page: bool,
    /// Names the database of a checksum failure that no scan has explained yet.
    #[serde(skip)]
    suspicion: Option<String>,
    /// True if another member has a good copy of a damaged page.
    #[serde(skip)]
    has_copy: bool,
    /// When the other members are asked for copies again.
    #[serde(skip)]
    search_at: Moment,
    /// The earliest time at which a checksum failure begins another scan.
    #[serde(skip)]
    rescan_at: Moment,
    /// Why the damaged pages stay.
    #[serde(skip)]
    obstacle: Option<String>,
    /// What a scan cannot find here.
    #[serde(skip)]
    limit: Option<&'static str>,
    /// Why the last round has failed.
    #[serde(skip)]
    error: Option<String>,
}

impl PageRecord {
    /// Begins a comparison and a scan.
    fn begin_scan(&mut self, reason: ScanReason) {
        self.comparison.request();
        self.shared_damage.take_if(|_| reason == ScanReason::Operator);
        self.scan_from_start(reason);
    }

    /// Begins a scan from the start, at least as urgent as the running one.
    fn scan_from_start(&mut self, reason: ScanReason) {
        self.has_met_bad_page &= reason < ScanReason::ChecksumFailure;
        let reason = self.scan.as_ref().map_or(reason, |scan| scan.reason.max(reason));
        self.scan = Some(Scan { reason, began: unix_time(), next: PageId::default(), done: 0, total: None });
        if self.damaged.is_empty() {
            self.found = None;
        }
    }

    fn hold_statements(&mut self) {
        self.hold_until = Moment::now() + HOLD_TIME;
    }

    /// Notes the result of a comparison. Returns true if it is another one than before.
    fn note_lost_data(&mut self, lost: Option<LostData>) -> bool {
        if let (Some(lost), None) = (&lost, &self.lost) {
            self.unreported = Some(lost.sentence.clone());
            self.hold_statements();
        }
        if let (None, Some(before)) = (&lost, &self.lost) {
            (self.rechecked, self.unreported) = (Some(before.sentence.clone()), None);
            self.scan_from_start(ScanReason::ChecksumFailure);
        }
        std::mem::replace(&mut self.lost, lost) != self.lost
    }

    /// True if its files lack what another member has.
    pub fn has_lost_data(&self) -> bool {
        self.lost.is_some()
    }

    /// True if no majority has confirmed that. Both versions must then be kept.
    fn is_in_dispute(&self) -> bool {
        self.lost.as_ref().is_some_and(|lost| !lost.is_proven)
    }

    /// Checks that a repair may replace the files.
    ///
    /// # Errors
    /// If they are in dispute.
    pub fn check_undisputed(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            !self.is_in_dispute(),
            "its files differ from those of another member, and no majority says which are right"
        );
        Ok(())
    }

    /// Says why this member is left to a person.
    fn failing_disk(&self) -> Option<String> {
        let recent = self.repairs.iter().filter(|at| **at + REPAIR_MEMORY > unix_time()).count();
        if self.damaged.len() >= MAX_DAMAGED {
            Some(format!("it has {MAX_DAMAGED} damaged pages or more"))
        } else if recent >= MAX_REPAIRS {
            Some(format!("its pages were repaired {recent} times within 30 days"))
        } else {
            None
        }
    }

    /// Names the damage that the last scan has found.
    pub fn found(&self) -> &str {
        self.found.as_deref().unwrap_or_default()
    }

    /// Notes that these pages were replaced.
    pub fn note_repair(&mut self, pages: &[PageId]) {
        self.damaged.retain(|page| !pages.contains(page));
        self.repairs.retain(|at| *at + REPAIR_MEMORY > unix_time());
        self.repairs.push(unix_time());
        (self.explained_until, self.suspicion) = (unix_time() + 1, None);
    }

    /// Makes the next round look for copies again.
    pub fn forget_copies(&mut self) {
        (self.has_copy, self.search_at) = (false, Moment::default());
    }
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
        let was_disturbed = !page_scan::is_as_shut_down(&paths.data_dir).unwrap_or(false);
        let (record, changes) = watch::channel(PageRecord { was_disturbed, ..saved.unwrap_or_default() });
        Self {
            record,
            changes,
            round: JoinSet::new(),
            due: Moment::default(),
            gate: Gate::default(),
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
            false
        });
    }

    /// True until files that may have changed unseen are checked.
    pub fn is_unchecked(&self) -> bool {
        self.is_gate_closed
    }

    /// True until the scan of a large member has ended after a crash.
    pub fn is_unverified(&self) -> bool {
        self.record.borrow().is_unverified
    }

    /// True while a statement could read wrong rows, and that will end soon.
    pub fn holds_statements(&self) -> bool {
        let record = self.record.borrow();
        let is_damaged = record.has_lost_data() || !record.damaged.is_empty();
        // If all hosts have crashed, no member can take the clients of this one.
        let is_scanning = record.is_unverified && record.error.is_none() && self.gate.is_early();
        self.is_gate_closed || is_scanning || (is_damaged && Moment::now() < record.hold_until)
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
            None => record
                .is_unverified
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
