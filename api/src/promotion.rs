//! Records the promotion of a cluster in the same write that requests it.

use matriarch_config::{ClusterConfig, Generations};
use matriarch_dcs::ClusterView;
use serde_json::Value;

use crate::wall_clock;

/// Sets `generations` in the settings that an operator wants to write: those of the store, and one more if this
/// change promotes the cluster. What the operator has written there does not count.
pub fn record_promotion(view: &ClusterView, document: &mut Value) {
    let read = |document: &Value| ClusterConfig::from_document(document).0;
    let before = view.config.as_ref().map(|config| read(&config.value)).unwrap_or_default();
    let of_members = view.members.values().filter_map(|member| member.wal.timeline);
    let timeline = of_members.fold(view.timeline().max(view.claim.timeline), Ord::max);
    Generations::after_change(&before, &read(document), timeline.0, wall_clock::now()).write(document);
}
