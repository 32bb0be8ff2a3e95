//! Finds the right place for a setting that was written in the wrong section.

use std::collections::BTreeSet;

use crate::check::DocumentKind;
use crate::keys::{self, KeyScope};
use crate::tree::{YamlNode, YamlValue};
use crate::value_type::ValueType;
use crate::{check, postgres_parameters};

/// Settings that are important for safety. Ignoring one of them is an error in `matriarch check`.
const SAFETY: &[&str] = &[
    "watchdog.mode",
    "tags.nofailover",
    "tags.failover_priority",
    "tags.nosync",
    "synchronous_mode",
    "synchronous_mode_strict",
    "synchronous_node_count",
    "failsafe_mode",
    "check_timeline",
    "failure_timeout",
    "synchronous_cross_site",
    "standby_cluster.host",
    "partner_cluster.host",
    "matriarch.deletion_protection",
    "matriarch.lease_firewall",
    "matriarch.remote_fencing",
    "matriarch.rewind",
    "postgresql.pre_promote",
    "postgresql.pg_hba",
    "restapi.verify_client",
    "restapi.allowlist",
];

/// The right place of a setting.
pub(crate) struct CorrectPlace {
    /// The end of the message.
    pub(crate) advice: String,
    /// The setting is important for safety.
    pub(crate) safety: bool,
}

/// Finds the places where this key with such a value is known.
pub(crate) fn valid_places(path: &[&str], node: &YamlNode, document: DocumentKind) -> Option<CorrectPlace> {
    let name = match *path.last()? {
        "etcd" => "etcd3",
        name => name,
    };
    let mut places = places(name, node);
    if document != DocumentKind::Local && places.iter().any(|place| is_allowed_in(place, KeyScope::Dynamic)) {
        places.retain(|place| is_allowed_in(place, KeyScope::Dynamic));
    }
    let several = places.len() > 1;
    // A single value such as `host` is known in too many sections.
    if places.is_empty() || places.len() > 2 || several && node.as_text().is_some() {
        return parameter(name, node, document);
    }
    let below_bootstrap = path.first() == Some(&"bootstrap");
    let written: Vec<String> =
        places.iter().map(|place| describe_place(place, document, below_bootstrap)).collect();
    let safety = places.iter().any(|place| is_safety_setting(place, node));
    Some(CorrectPlace { advice: format!("it is ignored here: it belongs {}", written.join(", or ")), safety })
}

/// All known paths that end in `name` and accept such a value.
fn places(name: &str, node: &YamlNode) -> BTreeSet<&'static str> {
    let mut places = BTreeSet::new();
    for key in keys::all() {
        let mut end = 0;
        for part in key.path.split('.') {
            end += part.len();
            let place = key.path.get(..end).filter(|place| part == name && !place.contains('*'));
            places.extend(place.filter(|place| accepts(place, node)));
            end += 1;
        }
    }
    places
}

/// Returns true if the key or section at `place` accepts this value.
fn accepts(place: &str, node: &YamlNode) -> bool {
    let path: Vec<&str> = place.split('.').collect();
    if let Some(key) = keys::find(&path) {
        return key.kind.wrong_part(node).is_none();
    }
    let known = |name: &str| {
        let path = [path.as_slice(), &[name]].concat();
        keys::find(&path).is_some() || keys::is_section(&path)
    };
    matches!(node.shape, YamlValue::Map(_)) && node.entries().iter().any(|entry| known(&entry.key))
}

/// Returns true if the key at `place` is allowed in the dynamic configuration (`Dynamic`) or in a
/// node's file (`Local`).
fn is_allowed_in(place: &str, scope: KeyScope) -> bool {
    let path: Vec<&str> = place.split('.').collect();
    let mut keys = keys::all().filter(|key| key.matches(&path) || key.is_below(&path));
    keys.any(|key| key.scope == scope || key.scope == KeyScope::Both)
}

fn describe_place(place: &str, document: DocumentKind, below_bootstrap: bool) -> String {
    let shared = is_allowed_in(place, KeyScope::Dynamic);
    match (document, place) {
        (DocumentKind::Store, _) if shared => format!("to {place}"),
        (DocumentKind::Bootstrap, _) if shared => format!("to bootstrap.dcs.{place}"),
        (DocumentKind::Store | DocumentKind::Bootstrap, _) => format!("in each node's file, as {place}"),
        (DocumentKind::Local, _) if shared && (below_bootstrap || !is_allowed_in(place, KeyScope::Local)) => {
            format!(
                "to the settings of the whole cluster: set {place} with matriarchctl edit-config, or for a new cluster as \
             bootstrap.dcs.{place}"
            )
        }
        (DocumentKind::Local, place) if !place.contains('.') => {
            let beside = if place == "postgresql" { "scope" } else { "postgresql" };
            format!("to the top level of the file, as {place}: beside {beside}")
        }
        (DocumentKind::Local, place) => format!("to {place}"),
    }
}

/// Finds a Postgres parameter that was written outside `postgresql.parameters`.
fn parameter(name: &str, node: &YamlNode, document: DocumentKind) -> Option<CorrectPlace> {
    let is_parameter = node.as_text().is_some() && postgres_parameters::is_parameter(name);
    let advice = format!("it is ignored here: write it as {}postgresql.parameters.{name}", document.prefix());
    is_parameter.then_some(CorrectPlace { advice, safety: false })
}

/// Returns true if the value sets something that is important for safety.
pub(crate) fn is_safety_setting(place: &str, node: &YamlNode) -> bool {
    let path: Vec<&str> = place.split('.').collect();
    let within =
        |above: &str| node.entries().iter().any(|e| is_safety_setting(&format!("{above}{}", e.key), &e.node));
    match keys::find(&path) {
        Some(key) if key.kind == ValueType::Dynamic => within(""),
        Some(key) => SAFETY.contains(&key.path) && !check::is_default(node, key),
        None => within(&format!("{place}.")),
    }
}
