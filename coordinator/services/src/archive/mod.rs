//! Archives the WAL that Postgres does not: that of this server as a former leader, and that of a lost one.

mod backlog;
mod primary;

use std::sync::atomic::Ordering;
use std::time::Duration;

use matriarch_dcs::Timeline;
use matriarch_member::service::ServiceName;

use self::backlog::ArchiveBacklog;
use crate::background::Background;
use crate::runner::{Outcome, Service};

/// It is short, because Postgres removes that WAL in the end.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct ArchiveWatch {
    backlog: ArchiveBacklog,
    /// The timeline before which the archive has no gap.
    filled: Timeline,
}

impl Service for ArchiveWatch {
    const NAME: ServiceName = ServiceName::Archive;
    /// Each file has a limit.
    const TIME_LIMIT: Duration = Duration::MAX;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let context = background.context().await;
        let (backlog, has_caught_up) = backlog::archive_backlog(&context, self.backlog.clone()).await;
        background.upkeep.has_caught_up.fetch_or(has_caught_up, Ordering::SeqCst);
        (self.backlog, self.filled) = (backlog, primary::check(&context, self.filled).await);
        Ok(INTERVAL)
    }
}
