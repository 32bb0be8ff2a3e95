//! Before an unpaired standby cluster is promoted, it asks whether its source takes writes
//! (docs/src/design.md#followers).

use matriarch_api::change::check::settings_of;
use matriarch_api::change::promotion::{effect_on_source, source_left};
use matriarch_config::ClusterConfig;
use matriarch_dcs::ClusterView;
use serde_json::Value;

use super::with_document;
use crate::other_cluster;
use crate::settings::Settings;

/// Adds the answer to the new generation in `after`, and returns what it means. `None` if this change leaves no such
/// source. `view` has the settings before the change.
pub async fn ask_source(own: &Settings, view: &ClusterView, after: &mut Value) -> Option<&'static str> {
    let mut promoted = ClusterConfig::from_document(after).0;
    let before = with_document(own, settings_of(view));
    let servers = before.servers_of(source_left(&before.cluster, &promoted)?, view, Settings::remote);
    if other_cluster::question(&before, view, servers).await.primary.is_some() {
        promoted.generations.mark_beside_source();
        promoted.generations.write(after);
    }
    Some(effect_on_source(&promoted.generations))
}
