//! The keys of the dynamic configuration for more than one site.

use super::ConfigKey;
use super::dynamic::dynamic;
use crate::value_type::ValueType;

pub(super) const KEYS: &[ConfigKey] = &[
    dynamic(
        "synchronous_cross_site",
        ValueType::BoolOr(&["any", "prefer_remote", "remote_only", "prefer_local", "local_only", "balanced"]),
        "any",
        "The sites whose standbys confirm commits; on means prefer_remote.",
    ),
    dynamic(
        "preferred_site",
        ValueType::Text,
        "",
        "The site that gets the leader back in the maintenance window.",
    ),
    dynamic(
        "partner_cluster.host",
        ValueType::Text,
        "",
        "The servers of the cluster that takes over if this one is lost. This cluster asks them before it takes writes.",
    ),
    dynamic("partner_cluster.port", ValueType::Integer(1, 65_535), "5432", "The port of those servers."),
    dynamic(
        "partner_cluster.primary_slot_name",
        ValueType::Text,
        "",
        "The slot to stream from them, after they have taken over.",
    ),
    dynamic(
        "followers",
        ValueType::Anything,
        "",
        "The other standby clusters that stream from this one. matriarch adds them; delete one that is gone.",
    ),
    dynamic(
        "generations",
        ValueType::Anything,
        "",
        "The promotions of this cluster and its partner. Only matriarch changes this.",
    ),
    dynamic(
        "cluster_switchover",
        ValueType::Anything,
        "",
        "The state of switchover --to-cluster, until one of the two clusters is promoted. Only matriarch changes this.",
    ),
];
