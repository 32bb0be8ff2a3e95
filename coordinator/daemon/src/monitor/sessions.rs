//! Publishes the summary of the sessions, for metrics, warnings and events.

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::activity::{NOTABLE, SessionSummary};
use matriarch_dcs::Moment;
use matriarch_postgres::activity;

use crate::background::Background;

/// Time between two readings of a primary, and half of it while a session waits.
const INTERVAL: Duration = Duration::from_secs(2);
const STANDBY_INTERVAL: Duration = Duration::from_secs(10);

impl Background {
    pub(super) async fn watch_sessions(&self) {
        let (mut last_progress, mut read_at) = (None, Moment::now());
        loop {
            tokio::time::sleep(if last_progress.is_some() { INTERVAL / 2 } else { INTERVAL }).await;
            let status = self.status();
            let is_quiet = !status.postgres.writable && status.postgres.sessions.waits.is_none();
            if is_quiet && Moment::now().since(read_at) < STANDBY_INTERVAL {
                continue;
            }
            read_at = Moment::now();
            let summary = self.read_sessions(&mut last_progress).await.unwrap_or_default();
            if summary != status.postgres.sessions {
                self.status.send_modify(|status| Arc::make_mut(status).postgres.sessions = summary);
            }
        }
    }

    /// While sessions wait, `last_progress` has the number of ended transactions, and since when it has not changed.
    async fn read_sessions(&self, last_progress: &mut Option<(u64, Moment)>) -> Option<SessionSummary> {
        let before = last_progress.take();
        let session = self.input().session.upgrade().filter(|session| session.is_usable())?;
        let found = activity::sessions(&session, false).await.ok()?;
        let (mut summary, status) = (found.summary(), self.status());
        if status.postgres.writable && found.sessions.iter().any(|one| one.is_held_up()) {
            let (ended, now) = (activity::ended_transactions(&session).await.ok()?, Moment::now());
            let (_, since) =
                *last_progress.insert(before.filter(|(known, _)| *known == ended).unwrap_or((ended, now)));
            summary.is_stalled = summary.waits.is_some()
                && (status.postgres.sessions.is_stalled || now.since(since).as_secs() >= NOTABLE);
        }
        Some(summary)
    }
}
