//! Corrects the timeline and the position that a standby reports, by its WAL files. Elections compare
//! them. With wrong values, a member that lacks commits could win.

use std::io;
use std::path::Path;

use dcs::{Lsn, Timeline};
use tokio::task::JoinSet;

use crate::instance::QUERY_TIMEOUT;
use crate::postgres::replication;
use crate::postgres::status_query::ServerStatus;
use crate::postgres::timeline_switch::{self, MissingSegment};

/// What the WAL files of the running server have shown.
#[derive(Debug, Default)]
pub(super) struct StandbyPosition {
    /// The highest timeline of this server so far.
    pub timeline: Timeline,
    /// The WAL files could not be read, so the last status may be wrong.
    pub is_unknown: bool,
    /// The segment without which this standby cannot go on to the next timeline.
    pub missing_segment: Option<MissingSegment>,
    /// The position for which the timeline was looked up.
    timeline_found_at: Option<Lsn>,
    timeline_search: Search<Option<Timeline>>,
    segment_search: Search<Option<MissingSegment>>,
}

impl StandbyPosition {
    /// Corrects a new status. `wal` is the directory `pg_wal`.
    pub async fn correct(&mut self, wal: &Path, status: &mut ServerStatus, streams: bool) {
        // A standby without a stream reports the timeline of its last restart point, which may be
        // too old for an election. Keep the highest known timeline.
        status.timeline = status.timeline.max(self.timeline);
        (self.is_unknown, self.missing_segment) = (false, None);
        if status.in_recovery && !streams && self.timeline_found_at != Some(status.position()) {
            let (wal, position, known) = (wal.to_owned(), status.position(), status.timeline);
            let search = move || replication::later_timeline(&wal, position, known);
            match self.timeline_search.run(position, search).await {
                Some(later) => {
                    status.timeline = status.timeline.max(later.unwrap_or_default());
                    self.timeline_found_at = Some(position);
                }
                None => self.is_unknown = true,
            }
        }
        self.timeline = status.timeline;
        if status.in_recovery && timeline_switch::may_be_stuck(&status.standby) {
            let (wal, replayed) = (wal.to_owned(), status.standby.replayed);
            match self.segment_search.run(replayed, move || timeline_switch::find(&wal, replayed)).await {
                Some(missing) => self.missing_segment = missing,
                None => self.is_unknown = true,
            }
        }
        // It has received nothing on the new timeline. Postgres reports the position that it asks for.
        if self.missing_segment.is_some_and(|missing| missing.timeline <= status.timeline) {
            status.standby.received = status.standby.replayed;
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
