//! Publishes the summary of the sessions, for metrics, warnings and events.

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::activity::{NOTABLE, SessionSummary};
use matriarch_dcs::Moment;
use matriarch_member::service::ServiceName;
use matriarch_postgres::activity;

use crate::background::Background;
use crate::runner::{Outcome, Service};

/// Time between two readings of a primary, and half of it while a session waits.
const INTERVAL: Duration = Duration::from_secs(2);
const STANDBY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Sessions {
    last_progress: Option<(u64, Moment)>,
    read_at: Moment,
}

impl Service for Sessions {
    const NAME: ServiceName = ServiceName::Sessions;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let status = background.status();
        let is_quiet = !status.postgres.writable && status.postgres.sessions.waits.is_none();
        if !is_quiet || Moment::now().since(self.read_at) >= STANDBY_INTERVAL {
            self.read_at = Moment::now();
            let summary = background.read_sessions(&mut self.last_progress).await.unwrap_or_default();
            if summary != status.postgres.sessions {
                background.status.send_modify(|status| Arc::make_mut(status).postgres.sessions = summary);
            }
        }
        Ok(if self.last_progress.is_some() { INTERVAL / 2 } else { INTERVAL })
    }
}

impl Background {
    /// While sessions wait, `last_progress` has the number of ended transactions, and since when it has not changed.
    async fn read_sessions(&self, last_progress: &mut Option<(u64, Moment)>) -> Option<SessionSummary> {
        let before = last_progress.take();
        let session = self.session().await?;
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
