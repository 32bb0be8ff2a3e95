//! Reads the settings from the cluster's dynamic configuration that REST answers need.

use matriarch_config::SynchronousMode;
use matriarch_dcs::ClusterView;
use serde_json::Value;

fn setting<'a>(view: &'a ClusterView, name: &str) -> Option<&'a Value> {
    view.config.as_ref().and_then(|config| config.value.get(name))
}

/// Reads a boolean like Patroni: `true`, `on`, `yes` or `1`, also as a string.
pub(crate) fn is_on(value: &Value) -> bool {
    match value {
        Value::Bool(on) => *on,
        Value::Number(number) => number.as_i64() == Some(1),
        Value::String(text) => ["on", "true", "yes", "1"].iter().any(|on| text.eq_ignore_ascii_case(on)),
        _ => false,
    }
}

/// True if the cluster is paused (`pause`).
#[must_use]
pub fn paused(view: &ClusterView) -> bool {
    setting(view, "pause").is_some_and(is_on)
}

/// True for a standby cluster: `standby_cluster` has a host, a port or a restore command.
#[must_use]
pub fn standby_cluster(view: &ClusterView) -> bool {
    let named = |source: &Value, key: &str| source.get(key).is_some_and(|v| !v.is_null() && v != "");
    setting(view, "standby_cluster")
        .is_some_and(|source| ["host", "port", "restore_command"].iter().any(|key| named(source, key)))
}

/// The synchronous mode. It is always off in a standby cluster.
#[must_use]
pub fn synchronous(view: &ClusterView) -> SynchronousMode {
    match setting(view, "synchronous_mode") {
        _ if standby_cluster(view) => SynchronousMode::Off,
        Some(Value::String(mode)) if mode.eq_ignore_ascii_case("quorum") => SynchronousMode::Quorum,
        Some(value) if is_on(value) => SynchronousMode::On,
        _ => SynchronousMode::Off,
    }
}

/// True if the leader may continue while the store is down (`failsafe_mode`).
pub(crate) fn failsafe_mode(view: &ClusterView) -> bool {
    setting(view, "failsafe_mode").is_some_and(is_on)
}

/// True if the settings protect data directories and the cluster's records (`deletion_protection`).
#[must_use]
pub fn protects(settings: &Value) -> bool {
    settings.get("matriarch").and_then(|own| own.get("deletion_protection")).is_some_and(is_on)
}

/// Returns why new settings are refused: only two operators together can disable the protection.
#[must_use]
pub fn keeps_protection(view: &ClusterView, after: &Value) -> Option<&'static str> {
    let before = view.config.as_ref().is_some_and(|config| protects(&config.value));
    (before && !protects(after) && view.protection.unprotected.is_none()).then_some(
        "matriarch.deletion_protection is on, and it takes two people to switch it off: run matriarchctl approvals \
         ask with the action forget; nothing was changed",
    )
}
