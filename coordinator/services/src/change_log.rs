//! Puts this member's commands on the list of changes. The leader adds what other programs have written into the store.

use std::time::Duration;

use matriarch_api::change::log;
use matriarch_api::problem::Kind;

use crate::background::Background;

/// How often the leader compares the settings with those on the list, and the pause after a failure.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs as long as the daemon.
pub async fn keep(background: Background) {
    let (mut noted, mut waiting) = (None, None);
    loop {
        if waiting.is_none() {
            waiting = tokio::time::timeout(INTERVAL, background.calls.take()).await.ok();
        }
        let revision = background.view().config.as_ref().map(|config| config.revision);
        let is_due = background.status().lease.is_some() && revision != noted;
        if waiting.is_none() && !is_due {
            continue;
        }
        let failure = log::note(&background.dcs, waiting.as_ref()).await.err();
        background.problems.note(Kind::RecordChanges, failure.as_ref(), "correct the cause in the store");
        match failure {
            None => (noted, waiting) = (revision, None),
            Some(_) => tokio::time::sleep(INTERVAL).await,
        }
    }
}
