//! Records a promotion of this standby cluster that was written directly to the store.

use std::sync::Arc;

use anyhow::Context as _;
use matriarch_api::change::promotion::record_promotion;
use matriarch_config::ClusterConfig;
use matriarch_dcs::{ClusterView, Dcs};
use matriarch_member::change::promotion::ask_source;
use matriarch_member::settings::Settings;
use tokio::task::JoinSet;

use crate::node::Node;

/// The work on that record. It runs beside the main loop, because it may wait for the source.
#[derive(Debug, Default)]
pub(super) struct PromotionRecorder {
    /// The last settings as a standby cluster.
    as_standby: Option<Arc<Settings>>,
    recording: JoinSet<anyhow::Result<()>>,
}

impl PromotionRecorder {
    /// Keeps the settings of a standby cluster.
    pub(super) fn observe(&mut self, settings: &Arc<Settings>) {
        if settings.cluster.standby_cluster.is_some() {
            self.as_standby = Some(Arc::clone(settings));
        }
    }
}

impl Node {
    /// Begins a try, unless one is open.
    ///
    /// # Errors
    /// If the last one has failed.
    pub(super) fn record_cluster_promotion(&mut self) -> anyhow::Result<()> {
        let recorder = &mut self.members.partner.promotion;
        let last = recorder.recording.try_join_next();
        if recorder.recording.is_empty() {
            let before =
                recorder.as_standby.clone().context("the settings of the standby cluster are unknown")?;
            let view = self.store.watched.borrow().view.as_deref().cloned().unwrap_or_default();
            recorder.recording.spawn(record(before, view, self.store.dcs.clone()));
        }
        last.unwrap_or(Ok(Ok(())))?
    }
}

async fn record(before: Arc<Settings>, mut view: ClusterView, dcs: Dcs) -> anyhow::Result<()> {
    let config = view.config.as_mut().context("the store has no settings")?;
    let (mut document, revision) =
        (std::mem::replace(&mut config.value, before.cluster.document.clone()), config.revision);
    // An operator may have changed the settings since the decision.
    let stored = ClusterConfig::from_document(&document).0;
    if stored.standby_cluster.is_some() || stored.generations != before.cluster.generations {
        return Ok(());
    }
    record_promotion(&view, &mut document);
    ask_source(&before, &view, &mut document).await;
    dcs.write_config(&document, Some(revision)).await?;
    Ok(())
}
