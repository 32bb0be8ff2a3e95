//! Records the promotion of a cluster, or its switchover to the partner, in the same write that requests it.

use std::collections::BTreeSet;

use matriarch_config::{ClusterConfig, ClusterSwitchover, Generations, StandbyCluster};
use matriarch_dcs::{ClusterView, url};
use serde_json::Value;

use crate::wall_clock;

/// Sets `generations` in the settings that an operator wants to write: those of the store, and one more if this
/// change promotes the cluster. What the operator has written there does not count. The same holds for
/// `cluster_switchover`, which an operator can only begin.
pub fn record_promotion(view: &ClusterView, document: &mut Value) {
    let read = |document: &Value| ClusterConfig::from_document(document).0;
    let before = view.config.as_ref().map(|config| read(&config.value)).unwrap_or_default();
    let of_members = view.members.values().filter_map(|member| member.wal.timeline);
    let timeline = of_members.fold(view.timeline().max(view.claim.timeline), Ord::max);
    let after = read(document);
    let urls = view.members.values().filter_map(|member| member.api_url.as_deref());
    let first_host = urls.filter_map(url::rest_address).map(|(host, _)| host).min().unwrap_or_default();
    Generations::after_change(&before, &after, (timeline.0, &first_host), wall_clock::now()).write(document);
    let begun = after.switchover().map(|_| {
        let leader = view.leader.as_ref().filter(|_| before.standby_cluster.is_none());
        let primary = leader.map(|leader| leader.name.to_string()).unwrap_or_default();
        // A synchronous standby may have lost its member record a moment ago.
        let confirming = view.sync.iter().flat_map(|sync| sync.value.standbys.iter().cloned());
        let mut standbys: BTreeSet<String> =
            view.members.keys().map(ToString::to_string).chain(confirming).collect();
        standbys.remove(&primary);
        ClusterSwitchover {
            primary,
            standbys: standbys.into_iter().collect(),
            ..ClusterSwitchover::default()
        }
    });
    let is_demoted = after.standby_cluster.is_some() && after.partner_cluster.is_some();
    ClusterSwitchover::write(before.switchover().or(begun).as_ref().filter(|_| is_demoted), document);
}

/// Returns the source that this change of the settings leaves, unless it has no servers or is the partner.
#[must_use]
pub fn source_left<'a>(before: &'a ClusterConfig, after: &ClusterConfig) -> Option<&'a StandbyCluster> {
    let source = before.standby_cluster.as_ref().filter(|_| after.standby_cluster.is_none())?;
    let is_paired = after.partner_cluster.as_ref().is_some_and(|partner| partner.overlaps(source));
    (!is_paired && source.hosts().next().is_some()).then_some(source)
}

/// Says what the last promotion means for the source that it has left.
#[must_use]
pub fn effect_on_source(generations: &Generations) -> &'static str {
    if generations.is_beside_source() {
        "the primary of the source has answered and goes on taking writes, as after a test or a migration: if this \
         cluster replaces it, keep all clients away from it"
    } else {
        "no primary of the source has answered, so this is a takeover: a source that lists this cluster under \
         followers stops taking writes when it reaches it"
    }
}
