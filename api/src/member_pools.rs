//! Guards the members' pools against a mode that their PgBouncer cannot serve.

use matriarch_config::{PgBouncerVersion, PoolModes};
use matriarch_dcs::ClusterView;
use serde_json::Value;

/// Returns why new settings are refused: they give a database transaction pooling, and a PgBouncer is too old for it.
#[must_use]
pub fn exceeds_pgbouncer(view: &ClusterView, after: &Value) -> Option<String> {
    let before = view.config.as_ref().map_or(&Value::Null, |config| &config.value);
    if !PoolModes::from_document(after).adds_transactions_to(&PoolModes::from_document(before)) {
        return None;
    }
    let needed = PgBouncerVersion::FOR_TRANSACTIONS;
    view.members.iter().find_map(|(name, member)| {
        let version = member.pgbouncer.filter(|version| *version < needed)?;
        Some(format!(
            "transaction pooling needs PgBouncer {needed} or later, and {name} runs {version}: update it on all \
             members; nothing was changed"
        ))
    })
}
