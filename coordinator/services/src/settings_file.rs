//! Applies `matriarch.settings_file` to the cluster (docs/src/design.md#settings).

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_api::change::ChangeError;
use matriarch_api::problem::{Kind, Problem, Topic};
use matriarch_config::SettingsFile;
use matriarch_dcs::{ClusterView, Revision};
use matriarch_member::change::file::{AppliedFile, pending};
use matriarch_member::service::ServiceName;
use matriarch_postgres::run_blocking;
use serde_json::Value;

use crate::background::Background;
use crate::runner::{Outcome, Service};

/// How often the file is read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Only the leader reads the file. A refused one is tested again, because the cause may pass.
#[derive(Default)]
pub struct SettingsFileWatch {
    /// The file that was applied last, and the revision of the cluster's settings then.
    done: Option<(Value, Option<Revision>)>,
    /// Why the last try has failed.
    refusal: Option<Problem>,
}

impl SettingsFileWatch {
    async fn compare(&mut self, background: &Background, path: PathBuf) -> Result<(), ChangeError> {
        let (done, revision) =
            (self.done.take(), background.view().config.as_ref().map(|config| config.revision));
        let read = run_blocking(move || Ok((SettingsFile::read(&path), written_at(&path)))).await;
        let (file, written_at) = read.map_err(|error| ChangeError::NotYet(error.to_string()))?;
        let file = file.map_err(|problem| ChangeError::Refused(format!("{problem:#}")))?;
        let state = Some((file.settings.clone(), revision));
        if state != done {
            background.changer().apply_file(&file, written_at, background.status().name.as_str()).await?;
        }
        self.done = state;
        Ok(())
    }
}

impl Service for SettingsFileWatch {
    const NAME: ServiceName = ServiceName::SettingsFile;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let settings = background.settings();
        let (Some(path), Some(_)) =
            (settings.node.matriarch.settings_file.clone(), background.status().lease)
        else {
            (self.done, self.refusal) = (None, None);
            return Ok(2 * POLL_INTERVAL);
        };
        // An operator or an operation controls the cluster.
        let is_busy = background.view().open_operation().is_some_and(|open| open.waits_until().is_none());
        if !(settings.cluster.pause || settings.holds_writes || is_busy) {
            self.refusal = self.compare(background, path).await.err().map(|error| {
                let (kind, cause) = match error {
                    ChangeError::Refused(why) => (Kind::ApplySettingsFile, why),
                    ChangeError::Protected(why) => (Kind::ApplySettingsFile, why.to_owned()),
                    ChangeError::NotYet(why) => (Kind::AwaitSettingsFile, why),
                    other => (Kind::AwaitSettingsFile, other.to_string()),
                };
                let remedy = matriarch_config::advice(
                    "correct the file on all members",
                    "correct the values of the chart, and run helm upgrade",
                );
                Topic::from(kind).because(cause, remedy)
            });
        }
        self.refusal.clone().map_or(Ok(POLL_INTERVAL), Err)
    }
}

/// Returns when the file was written or a link was pointed at it, in seconds since 1970. Tools can set the time of
/// modification, but not that of the change.
fn written_at(path: &Path) -> i64 {
    let links = path.ancestors().filter_map(|part| part.symlink_metadata().ok()).filter(|it| it.is_symlink());
    links.chain(path.metadata()).map(|it| it.ctime()).max().unwrap_or_default()
}

/// Returns when the file was applied, in milliseconds since 1970, if one of its parameters waits for a restart, and the
/// servers of all members run. Kubernetes may be restarting the pods at the same time.
pub async fn restart_due_since(background: &Background, view: &ClusterView) -> Option<u64> {
    background.settings().node.matriarch.settings_file.as_ref()?;
    let pending = pending(view);
    if pending.is_empty() || !view.members.values().all(matriarch_dcs::Member::is_running) {
        return None;
    }
    let applied = AppliedFile::read(&background.dcs).await.ok()?;
    (!applied.parameters.is_disjoint(&pending)).then_some(applied.applied_at)
}
