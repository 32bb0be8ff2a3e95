//! Corrects the timeline that a standby reports, by its WAL files. Elections compare timelines first.
//! With a wrong one, a member that lacks commits could win.

use std::io;
use std::path::Path;

use matriarch_dcs::{Lsn, Timeline};
use matriarch_postgres::replication;
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::timeline_switch::{
    MissingSegment, {self},
};
use tokio::task::JoinSet;

use crate::instance::monitoring::QUERY_TIMEOUT;

/// What the WAL files of the running server have shown.
#[derive(Debug, Default)]
pub(super) struct StandbyTimeline {
    /// The highest timeline of this server so far.
    pub highest: Timeline,
    /// The WAL files could not be read, so the last status may be wrong.
    pub is_unknown: bool,
    /// The segment without which this standby cannot go on to the next timeline.
    pub missing_segment: Option<MissingSegment>,
    /// The position for which the timeline was looked up.
    timeline_found_at: Option<Lsn>,
    entry_search: Search<bool>,
    timeline_search: Search<Option<Timeline>>,
    segment_search: Search<Option<MissingSegment>>,
}

impl StandbyTimeline {
    /// Corrects a new status. `wal` is the directory `pg_wal`.
    pub async fn correct(&mut self, wal: &Path, status: &mut ServerStatus) {
        (self.is_unknown, self.missing_segment) = (false, None);
        if status.in_recovery {
            self.check_received_timeline(wal, status).await;
            // Without a stream it reports the timeline of its last restart point, which may be too old.
            status.timeline = status.timeline.max(self.highest);
            self.find_later_timeline(wal, status).await;
            self.find_missing_segment(wal, status).await;
        }
        status.timeline = status.timeline.max(self.highest);
        self.highest = status.timeline;
    }

    /// Takes the timeline of the WAL receiver back if replay has not entered it. Such a receiver gets
    /// nothing that can be replayed, so it does not count as streaming.
    async fn check_received_timeline(&mut self, wal: &Path, status: &mut ServerStatus) {
        let (known, received) = (self.highest.max(status.standby.control_timeline), status.timeline);
        if received <= known {
            return;
        }
        let wal = wal.to_owned();
        let search = move || replication::has_entered(&wal, known, received);
        let has_entered = self.entry_search.run(status.position(), search).await;
        self.is_unknown |= has_entered.is_none();
        if has_entered != Some(true) {
            status.timeline = known;
            if let Some(receiver) = &mut status.standby.receiver {
                "starting".clone_into(&mut receiver.status);
            }
        }
    }

    async fn find_later_timeline(&mut self, wal: &Path, status: &mut ServerStatus) {
        let (position, known) = (status.position(), status.timeline);
        if status.standby.is_streaming() || self.timeline_found_at == Some(position) {
            return;
        }
        let wal = wal.to_owned();
        match self
            .timeline_search
            .run(position, move || replication::later_timeline(&wal, position, known))
            .await
        {
            Some(later) => {
                (status.timeline, self.timeline_found_at) = (later.unwrap_or(known), Some(position));
            }
            None => self.is_unknown = true,
        }
    }

    async fn find_missing_segment(&mut self, wal: &Path, status: &ServerStatus) {
        if timeline_switch::may_be_stuck(&status.standby) {
            let (wal, replayed) = (wal.to_owned(), status.standby.replayed);
            let search = move || timeline_switch::find(&wal, replayed);
            self.missing_segment = self.segment_search.run(replayed, search).await.flatten();
        }
    }
}

/// A search in the WAL files. A disk that hangs must not get one more thread in each cycle.
#[derive(Debug, Default)]
struct Search<T>(JoinSet<(Lsn, io::Result<T>)>);

impl<T: Send + 'static> Search<T> {
    /// Returns the result for this position. `None` if the search fails or takes too long.
    async fn run(&mut self, at: Lsn, search: impl FnOnce() -> io::Result<T> + Send + 'static) -> Option<T> {
        if self.0.is_empty() {
            self.0.spawn_blocking(move || (at, search()));
        }
        match tokio::time::timeout(QUERY_TIMEOUT, self.0.join_next()).await {
            Ok(Some(Ok((searched_at, Ok(found))))) if searched_at == at => Some(found),
            _ => None,
        }
    }
}
