//! What is known about the pages of this member: its scan, its damage and its repairs.

use std::time::Duration;

use matriarch_api::wall_clock::unix_time;
use matriarch_dcs::Moment;
use matriarch_postgres::contradictions::Contradiction;
use matriarch_postgres::page_scan::PageId;
use serde::{Deserialize, Serialize};

use super::hold::{Judges, PendingCheck};
use super::poll::LostData;
use super::schedule::ComparisonSchedule;

/// With more damaged pages than this, a member needs a new disk.
pub(super) const MAX_DAMAGED: usize = 1000;
/// So does a member that was repaired this often within [`REPAIR_MEMORY`].
const MAX_REPAIRS: usize = 3;
/// How long a repair counts, in seconds.
const REPAIR_MEMORY: u64 = 30 * 24 * 3600;
/// How long statements wait after silent damage was found. By then a leader has handed over, and a standby has stopped.
const HOLD_TIME: Duration = Duration::from_secs(10);
/// After a scan that has not found the cause of a checksum failure, the next one waits this many times as long as it
/// took.
const RESCAN_FACTOR: u64 = 4;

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

/// A scan in progress. It goes on after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Scan {
    pub(super) reason: ScanReason,
    /// When it began, in seconds since 1970.
    pub(super) began: u64,
    /// It reads only the files that have changed since then. 0 for all.
    #[serde(default)]
    pub(super) changed_since: u64,
    pub(super) next: PageId,
    /// The bytes that it has read.
    pub(super) done: u64,
    /// The bytes to read. `None` before its first round.
    pub(super) total: Option<u64>,
}

/// What is known about the pages of this member. Times are in seconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PageRecord {
    pub(super) scan: Option<Scan>,
    /// When the last scan ended, and the bytes that it has read.
    pub(super) verified: Option<(u64, u64)>,
    /// True from a reboot of a large member until a scan has ended.
    pub(super) is_unverified: bool,
    /// True from a reboot until a scan has read the files that may have changed unseen. Statements wait for that.
    pub(super) is_scan_awaited: bool,
    /// The checksum failures before this time have been looked for, or were repaired.
    pub(super) explained_until: u64,
    /// The damaged pages, sorted.
    pub damaged: Vec<PageId>,
    /// Names the tables of the pages that the last scan has found. It stays after their repair.
    pub(super) found: Option<String>,
    /// The files that lack what other members have.
    pub(super) lost: Option<LostData>,
    /// Names the last of these files, even after their repair, until `matriarchctl verify` has said so.
    pub(super) unreported: Option<String>,
    /// Names files that no longer differ, until a scan has ended. Replay fills a short file with empty pages.
    pub(super) rechecked: Option<String>,
    /// The pages that do not fit the other files of this member, until a checkpoint has shown if that lasts.
    pub(super) doubts: Vec<Contradiction>,
    /// Names the rows that are lost according to those pages. Later writes can erase the proof, so it stays until
    /// `matriarchctl verify` finds none.
    pub(super) shared_damage: Option<String>,
    /// When pages or files were replaced.
    pub(super) repairs: Vec<u64>,
    /// Since when files may have changed unseen, if this daemon has not found them as a clean shutdown leaves them.
    /// It stays until they are checked.
    #[serde(skip)]
    pub(super) disturbed_since: Option<u64>,
    /// When the last comparison had a result, or the scan got on.
    #[serde(skip)]
    pub(super) progress_at: Moment,
    #[serde(skip)]
    pub(super) comparison: ComparisonSchedule,
    /// How many rounds in a row have left the scan where it was.
    #[serde(skip)]
    pub(super) retries: u32,
    /// Until when statements wait, because they could read wrong rows.
    #[serde(skip)]
    pub(super) hold_until: Moment,
    /// True if Postgres has met a bad page, and no scan has begun since.
    #[serde(skip)]
    pub(super) has_met_bad_page: bool,
    /// Names the database of a checksum failure that no scan has explained yet.
    #[serde(skip)]
    pub(super) suspicion: Option<String>,
    /// True if another member has a good copy of a damaged page.
    #[serde(skip)]
    pub(super) has_copy: bool,
    /// When the other members are asked for copies again.
    #[serde(skip)]
    pub(super) search_at: Moment,
    /// The earliest time at which a checksum failure begins another scan.
    #[serde(skip)]
    pub(super) rescan_at: Moment,
    /// Why the damaged pages stay.
    #[serde(skip)]
    pub(super) obstacle: Option<String>,
    /// What a scan cannot find here.
    #[serde(skip)]
    pub(super) limit: Option<&'static str>,
    /// Why the last round has failed.
    #[serde(skip)]
    pub(super) error: Option<String>,
}

impl PageRecord {
    /// Begins a comparison and a scan.
    pub(super) fn begin_scan(&mut self, reason: ScanReason) {
        self.comparison.request();
        self.shared_damage.take_if(|_| reason == ScanReason::Operator);
        self.scan_from_start(reason);
    }

    /// Begins a scan from the start, at least as urgent as the running one.
    pub(super) fn scan_from_start(&mut self, reason: ScanReason) {
        self.has_met_bad_page &= reason < ScanReason::ChecksumFailure;
        let reason = self.scan.as_ref().map_or(reason, |scan| scan.reason.max(reason));
        let (began, next) = (unix_time(), PageId::default());
        self.scan = Some(Scan { reason, began, changed_since: 0, next, done: 0, total: None });
        if self.damaged.is_empty() {
            self.found = None;
        }
    }

    /// Begins the scan that follows the first comparison after a reboot. A cache may have hidden a bad write so far.
    /// After a crash, a large member first reads the files that were written last, because statements wait only for
    /// those.
    pub(super) fn scan_after_boot(&mut self, is_small: bool, may_scan: bool) {
        if !is_small && !may_scan {
            if self.scan.is_none() {
                self.scan_from_start(ScanReason::Schedule);
            }
            return;
        }
        let since = self.disturbed_since.filter(|_| !is_small).unwrap_or(0);
        // After a second crash, the files of the first one are still in doubt.
        let earlier = self.scan.as_ref().filter(|_| self.is_scan_awaited).map(|scan| scan.changed_since);
        self.scan_from_start(ScanReason::Start);
        self.is_scan_awaited |= is_small || self.disturbed_since.is_some();
        self.is_unverified |= !is_small;
        if let Some(scan) = &mut self.scan {
            scan.changed_since = earlier.map_or(since, |earlier| earlier.min(since));
        }
    }

    /// Ends the scan. Returns true if the main loop must hear of that.
    pub(super) fn finish_scan(&mut self) -> bool {
        let Some(scan) = self.scan.take() else { return false };
        let was_awaited = std::mem::take(&mut self.is_scan_awaited);
        self.disturbed_since.take_if(|_| was_awaited);
        if was_awaited || self.is_unverified {
            self.hold_statements();
        }
        if scan.changed_since > 0 && self.damaged.is_empty() {
            self.scan_from_start(scan.reason);
            return true;
        }
        if scan.changed_since > 0 {
            // The repair must not wait for the other files.
            self.verified = None;
        } else {
            self.verified = Some((unix_time(), scan.done));
        }
        if scan.reason == ScanReason::Operator {
            self.found = self.found.take().or(self.unreported.take());
        }
        if scan.reason == ScanReason::ChecksumFailure && self.found.is_none() {
            let took = unix_time().saturating_sub(scan.began) + 1;
            self.rescan_at = Moment::now() + Duration::from_secs(took * RESCAN_FACTOR);
        }
        // A failure during the scan may be of a page that it had passed. Then the next round begins another one.
        self.explained_until = self.explained_until.max(scan.began);
        let was_unverified = std::mem::take(&mut self.is_unverified);
        self.suspicion.take().is_some() || scan.reason == ScanReason::Start || was_awaited || was_unverified
    }

    /// True from a crash until the comparison has a result, and from then to the end of the scan that is awaited.
    pub(super) fn is_check_pending(&self) -> bool {
        (self.comparison.is_after_boot && self.disturbed_since.is_some())
            || (self.is_scan_awaited && self.scan.is_some())
    }

    /// Describes that check. `judges` is what the records of the store say.
    pub(super) fn pending_check(&self, judges: Judges) -> Option<PendingCheck> {
        self.is_check_pending().then(|| PendingCheck {
            is_after_crash: self.disturbed_since.is_some(),
            progress_at: self.progress_at,
            judges: if self.comparison.is_refused { judges.min(Judges::Absent) } else { judges },
        })
    }

    pub(super) fn is_damage_holding(&self) -> bool {
        (self.has_lost_data() || !self.damaged.is_empty()) && Moment::now() < self.hold_until
    }

    pub(super) fn hold_statements(&mut self) {
        self.hold_until = Moment::now() + HOLD_TIME;
    }

    /// Notes the result of a comparison. Returns true if it is another one than before.
    pub(super) fn note_lost_data(&mut self, lost: Option<LostData>) -> bool {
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
    pub(super) fn is_in_dispute(&self) -> bool {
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
    pub(super) fn failing_disk(&self) -> Option<String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn after_a_crash(since: u64, record: PageRecord) -> PageRecord {
        let mut record = PageRecord { disturbed_since: Some(since), ..record };
        record.scan_after_boot(false, true);
        record
    }

    #[test]
    fn statements_wait_for_the_files_of_the_crash_and_fitness_for_all() {
        let mut record = after_a_crash(100, PageRecord::default());
        assert!(record.is_check_pending() && record.is_unverified);
        assert_eq!(record.scan.as_ref().unwrap().changed_since, 100);
        record.finish_scan();
        assert!(!record.is_check_pending() && record.is_unverified && record.verified.is_none());
        assert_eq!(record.scan.as_ref().unwrap().changed_since, 0);
        record.finish_scan();
        assert!(!record.is_unverified && record.scan.is_none() && record.verified.is_some());
    }

    #[test]
    fn after_a_shutdown_fitness_waits_for_all_files_even_if_they_were_just_scanned() {
        let mut record = PageRecord::default();
        record.scan_from_start(ScanReason::Schedule);
        record.finish_scan();
        record.scan_after_boot(false, true);
        assert!(record.is_unverified && !record.is_check_pending());
        assert_eq!(record.scan.as_ref().unwrap().changed_since, 0);
        record.finish_scan();
        assert!(!record.is_unverified && record.scan.is_none());
    }

    #[test]
    fn a_shutdown_does_not_shorten_the_scan_after_a_crash() {
        let mut record = after_a_crash(100, PageRecord::default());
        record.finish_scan();
        record.scan_after_boot(false, true);
        assert!(record.is_unverified && record.scan.unwrap().changed_since == 0);
    }

    #[test]
    fn a_second_crash_keeps_the_files_of_the_first() {
        let saved = serde_json::to_string(&after_a_crash(100, PageRecord::default())).unwrap();
        let record = after_a_crash(9000, serde_json::from_str(&saved).unwrap());
        assert!(record.is_check_pending());
        assert_eq!(record.scan.unwrap().changed_since, 100);
    }
}
