//! Guards the setting `deletion_protection`.

use matriarch_config::quantity::is_on;
use matriarch_dcs::ClusterView;
use serde_json::Value;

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
