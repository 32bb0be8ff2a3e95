//! Tracks the writes of this node to the store, and their results.

use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_core::Decision;
use matriarch_dcs::{Member, Moment, PostgresRole, StatusRecord, StoreError};
use matriarch_member::log;
use matriarch_member::log::RateLimit;
use matriarch_member::problems::Problems;
use tokio::task::JoinSet;

use crate::lease::error_chain;

/// The last written records, with their times.
#[derive(Debug, Default)]
pub struct LastWrites {
    pub(crate) member: Option<(Member, i64, Moment)>,
    /// Whether the other members can see that this node is paused.
    pause: PauseVisibility,
    pub(crate) status: Option<(StatusRecord, Moment)>,
    /// Writes in progress, at most one of each kind, so that a slow store does not block the loop.
    pub(crate) writing: JoinSet<(WriteKind, Result<(), StoreError>)>,
    pub(crate) member_open: bool,
    pub(crate) status_open: bool,
    /// A failed write is not tried again before this moment.
    pub(crate) again: Moment,
    log_limit: RateLimit,
    problems: Problems,
    /// The store refused the last write because it is full.
    pub(crate) full: bool,
    /// When the store last accepted a write, or was asked if it would.
    pub(crate) wrote: Moment,
    pub(crate) role: Option<PostgresRole>,
    /// The last published reason.
    pub(crate) why: LastReason,
    /// The store was read, and this node may be a member of the cluster.
    pub(crate) admitted: bool,
}

/// Whether the other members can see that this node is paused.
#[derive(Debug, Default)]
struct PauseVisibility {
    /// The last sent member record says that this node is not paused.
    sent_unpaused: bool,
    /// All members could see that this node is paused, and no later record says otherwise.
    visible: bool,
}

/// The last published reason.
#[derive(Debug, Default)]
pub struct LastReason {
    pub(crate) since: u64,
    pub(crate) text: String,
}

/// The kind of a write.
#[derive(Debug)]
pub(crate) enum WriteKind {
    Member(Box<Member>, i64, Moment),
    Status(Box<StatusRecord>, Moment),
    /// No record: the store was asked if it accepts writes.
    Nothing,
}

/// The message for a full store.
const FULL: &str = "the store is full: leases are still renewed, so the leader continues, but nothing can be \
                    written and no member could take over. Free up space (etcdctl compact, etcdctl defrag, a \
                    larger --quota-backend-bytes), then etcdctl alarm disarm";
/// After this time without a write, the store is asked if it accepts writes.
pub(crate) const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl LastWrites {
    /// Starts with nothing written.
    pub fn new(problems: Problems) -> Self {
        Self { problems, ..Self::default() }
    }

    /// Notes that a member record is being sent.
    pub(crate) fn note_sending(&mut self, record: &Member) {
        self.pause.visible &= record.pause && !self.pause.sent_unpaused;
        (self.member_open, self.pause.sent_unpaused) = (true, !record.pause);
    }

    /// Returns true if the last sent record has the same `pause` value. Its answer may have been
    /// lost.
    pub(crate) fn has_sent_pause(&self, record: &Member) -> bool {
        self.pause.sent_unpaused != record.pause
    }

    /// Returns true if all members can see that this node is paused. `listed` is its record in the
    /// store, which is deleted when its session ends.
    pub(crate) fn pause_is_visible(&mut self, listed: Option<&Member>) -> bool {
        self.pause.visible |= !self.pause.sent_unpaused && listed.is_some_and(|record| record.pause);
        self.pause.visible
    }

    /// Notes if this node may be a member. A refused node writes no record, because other members
    /// would keep a slot and WAL for it.
    pub fn note_admission(&mut self, store_known: bool, decision: &Decision) {
        self.admitted |= store_known && !decision.cannot_join();
    }

    /// Returns when a write has ended. Pends while there is none.
    pub async fn written(&mut self) {
        match self.writing.join_next().await {
            Some(Ok((WriteKind::Member(record, lease, at), done))) => {
                self.member_open = false;
                if self.succeeded("the member record was not written", done) {
                    self.pause.visible |= record.pause;
                    self.member = Some((*record, lease, at));
                }
            }
            Some(Ok((WriteKind::Status(status, at), done))) => {
                self.status_open = false;
                if self.succeeded("the status was not written", done) {
                    self.status = Some((*status, at));
                }
            }
            Some(Ok((WriteKind::Nothing, done))) => {
                self.status_open = false;
                self.succeeded("the store takes no writes", done);
            }
            Some(Err(error)) => {
                (self.member_open, self.status_open) = (false, false);
                tracing::error!(%error, "a write to the store panicked");
            }
            None => std::future::pending().await,
        }
    }

    fn succeeded(&mut self, what: &'static str, done: Result<(), StoreError>) -> bool {
        self.full = matches!(done, Err(StoreError::NoSpace));
        let now = Moment::now();
        self.wrote = now;
        let Err(error) = done else {
            self.problems.clear(Kind::WriteRecords);
            return true;
        };
        self.again = now + RETRY_DELAY;
        if self.full && self.log_limit.allows("full", FULL, now) {
            tracing::error!(target: log::CRITICAL, "{FULL}");
        }
        let error = error_chain(&error);
        let way_out = if self.full {
            "free up space in the store, then etcdctl alarm disarm"
        } else {
            "correct the cause in the store"
        };
        self.problems.note(Kind::WriteRecords, Some(&error), way_out);
        if self.log_limit.allows(what, &error, now) {
            tracing::warn!("{what}: {error}");
        }
        false
    }

    /// Waits for the writes in progress, at most `time_limit`.
    pub async fn wait_for_writes(&mut self, time_limit: Duration) {
        let settled = async {
            while self.member_open || self.status_open {
                self.written().await;
            }
        };
        // Do not wait longer.
        let _ = tokio::time::timeout(time_limit, settled).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(pause: bool) -> Member {
        Member { pause, ..Member::default() }
    }

    impl LastWrites {
        async fn write(&mut self, record: Member, done: Result<(), StoreError>) {
            let written = WriteKind::Member(Box::new(record), 1, Moment::now());
            self.writing.spawn(async move { (written, done) });
            self.written().await;
        }
    }

    /// A pause that ends and starts again at once, and a write with an unknown result.
    #[tokio::test]
    async fn a_pause_counts_from_its_publication_until_the_next_record() {
        let mut published = LastWrites::default();
        assert!(!published.pause_is_visible(None) && !published.pause_is_visible(Some(&record(false))));
        assert!(published.pause_is_visible(Some(&record(true))), "what an earlier life wrote");
        assert!(published.pause_is_visible(None), "the session has ended, and the record with it");
        published.note_sending(&record(true));
        assert!(published.pause_is_visible(None));
        published.write(record(true), Ok(())).await;
        published.note_sending(&record(false));
        assert!(!published.pause_is_visible(Some(&record(true))), "the watch is late");
        published.write(record(false), Err(StoreError::LeaseGone)).await;
        assert!(!published.pause_is_visible(None) && !published.has_sent_pause(&record(true)));
        published.note_sending(&record(true));
        assert!(!published.pause_is_visible(None));
        assert!(published.pause_is_visible(Some(&record(true))), "a watch may be faster than the answer");
        published.write(record(true), Err(StoreError::LeaseGone)).await;
        assert!(published.pause_is_visible(None) && published.has_sent_pause(&record(true)));
    }
}
