//! Keeps the results of the last verification and the last drill in the store. So a new leader knows
//! them, and goes on with their schedules.

use anyhow::Context as _;
use api::backups::{BackupVerification, DrillResult};
use dcs::RecordKey;
use serde::{Deserialize, Serialize};

use super::{SharedBackups, update_state};
use crate::jobs::JobContext;

/// The record `matriarch/backup_results`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct BackupResults {
    /// The repository and the stanza that were verified.
    place: Option<String>,
    verified: Option<BackupVerification>,
    drill: Option<DrillResult>,
    good_drill_at: Option<u64>,
}

/// Gives this node and the store the newer of each result. A verification counts only for its `place`.
///
/// # Errors
/// If the store does not answer, or this node does not lead any more.
pub(super) async fn synchronize(
    context: &JobContext,
    state: &SharedBackups,
    place: &str,
) -> anyhow::Result<()> {
    let text = context.dcs.read_backup_record(&RecordKey::BackupResults).await;
    let text = text.context("reading the results of the last verification and drill")?;
    // Without a readable result, the verification and the drill are due again.
    let stored: BackupResults = text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    let own = state.borrow().clone();
    let stored_here = stored.verified.iter().filter(|_| stored.place.as_deref().is_none_or(|of| of == place));
    let newest = BackupResults {
        place: Some(place.to_owned()),
        verified: stored_here.chain(&own.verified).max_by_key(|one| one.at).cloned(),
        drill: stored.drill.iter().chain(&own.drill).max_by_key(|one| one.ended).cloned(),
        good_drill_at: stored.good_drill_at.max(own.good_drill_at),
    };
    let BackupResults { verified, drill, good_drill_at, .. } = newest.clone();
    update_state(state, |state| {
        (state.verified, state.drill, state.good_drill_at) = (verified, drill, good_drill_at);
    });
    if newest == stored {
        return Ok(());
    }
    let written =
        context.write_backup_record(&RecordKey::BackupResults, serde_json::to_string(&newest)?).await;
    written.context("writing the results of the last verification and drill")
}
