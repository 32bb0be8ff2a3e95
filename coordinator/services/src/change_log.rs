//! Puts this member's commands on the list of changes. The leader adds what other programs have written into the store,
//! and gives `database_members` to a cluster that the list shows to be generated.

use std::time::Duration;

use matriarch_api::change::{database_members, log};
use matriarch_api::problem::Kind;

use crate::background::Background;

/// How often the leader compares the settings with those on the list, and the pause after a failure.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs as long as the daemon.
pub async fn keep(background: Background) {
    let (mut noted, mut examined, mut waiting) = (None, None, None);
    loop {
        if waiting.is_none() {
            waiting = tokio::time::timeout(INTERVAL, background.calls.take()).await.ok();
        }
        let (view, leads) = (background.view(), background.status().lease.is_some());
        let revision = view.config.as_ref().map(|config| config.revision);
        // Without a standby, strict mode would stop the commits at once.
        let has_standby = view.sync.as_ref().is_some_and(|sync| !sync.value.standbys.is_empty());
        if leads && has_standby && revision != examined {
            match database_members::add_if_generated(&background.dcs, &view).await {
                Ok(()) => examined = revision,
                Err(error) => tracing::debug!(%error, "database_members was not added yet"),
            }
        }
        let is_due = leads && revision != noted;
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
