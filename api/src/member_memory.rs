//! Guards the memory of the members against new settings.

use matriarch_dcs::ClusterView;
use serde_json::Value;

/// Returns why new settings are refused: a member needs more memory with them than before, and more than it has.
#[must_use]
pub fn exceeds_memory(view: &ClusterView, after: &Value) -> Option<String> {
    let before = view.config.as_ref().map_or(&Value::Null, |config| &config.value);
    view.members.iter().find_map(|(name, member)| {
        let memory = member.memory.as_ref()?;
        if memory.need(after).total() <= memory.need(before).total() {
            return None;
        }
        Some(format!("{}; nothing was changed", memory.objection(name.as_str(), after)?))
    })
}
