//! The part of the check that needs only the settings and the records of the members.

use matriarch_config::quantity::is_on;
use matriarch_config::{ClusterConfig, PgBouncerVersion, PoolModes, change};
use matriarch_dcs::ClusterView;
use serde_json::Value;

use super::{ChangeError, IfIgnored};

/// What the author of an acceptable change is told.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remarks {
    /// The parts that have no effect.
    pub ignored: Vec<String>,
    /// The parts that have an effect which may surprise.
    pub warnings: Vec<String>,
}

impl Remarks {
    /// Adds parts that have no effect.
    ///
    /// # Errors
    /// If there is one, and that is not allowed.
    pub fn add_ignored(&mut self, parts: Vec<String>, rule: IfIgnored) -> Result<(), ChangeError> {
        if rule == IfIgnored::Refuse && !parts.is_empty() {
            return Err(ChangeError::Refused(change::in_one_line(&parts)));
        }
        self.ignored.extend(parts);
        Ok(())
    }
}

/// Returns the settings in the store. Null if there are none.
#[must_use]
pub fn settings_of(view: &ClusterView) -> &Value {
    view.config.as_ref().map_or(&Value::Null, |config| &config.value)
}

/// Checks new settings against those of the view.
///
/// # Errors
/// Why they must not be stored.
pub fn check(view: &ClusterView, after: &Value, rule: IfIgnored) -> Result<Remarks, ChangeError> {
    let before = settings_of(view);
    if protects(before) && !protects(after) && view.protection.unprotected.is_none() {
        return Err(ChangeError::Protected(
            "matriarch.deletion_protection is on, and it takes two people to switch it off: run matriarchctl approvals \
             ask with the action forget",
        ));
    }
    let problem = ClusterConfig::new_problem(before, after).or_else(|| exceeds_pgbouncer(view, after));
    if let Some(problem) = problem.or_else(|| exceeds_memory(view, after)) {
        return Err(ChangeError::Refused(problem));
    }
    let mut remarks = Remarks { ignored: Vec::new(), warnings: change::warnings(before, after) };
    if let Some(site) = after.get("preferred_site").filter(|site| before.get("preferred_site") != Some(site))
        && let Some(site) = site.as_str()
        && view.members.values().all(|member| member.site.as_deref() != Some(site))
    {
        remarks.warnings.push(format!("preferred_site is {site}, but no member is there"));
    }
    let count = |settings: &Value| settings.get("synchronous_node_count").and_then(Value::as_u64);
    let standbys = view.members.len().saturating_sub(1) as u64;
    if let Some(count) = count(after).filter(|asked| *asked > standbys && count(before) != Some(*asked)) {
        remarks
            .warnings
            .push(format!("synchronous_node_count is {count}, but the cluster has only {standbys} standbys"));
    }
    remarks.add_ignored(change::ignored(before, after), rule)?;
    Ok(remarks)
}

/// True if the settings protect data directories and the cluster's records (`deletion_protection`).
#[must_use]
pub fn protects(settings: &Value) -> bool {
    settings.get("matriarch").and_then(|own| own.get("deletion_protection")).is_some_and(is_on)
}

/// Finds a member that needs more memory with the new settings than before, and more than it has.
fn exceeds_memory(view: &ClusterView, after: &Value) -> Option<String> {
    view.members.iter().find_map(|(name, member)| {
        let memory = member.memory.as_ref()?;
        let needs_more = memory.need(after).total() > memory.need(settings_of(view)).total();
        memory.objection(name.as_str(), after).filter(|_| needs_more)
    })
}

/// Finds a member whose PgBouncer is too old for the transaction pooling that the new settings give a database.
fn exceeds_pgbouncer(view: &ClusterView, after: &Value) -> Option<String> {
    if !PoolModes::from_document(after).adds_transactions_to(&PoolModes::from_document(settings_of(view))) {
        return None;
    }
    let needed = PgBouncerVersion::FOR_TRANSACTIONS;
    view.members.iter().find_map(|(name, member)| {
        let version = member.pgbouncer.filter(|version| *version < needed)?;
        Some(format!(
            "transaction pooling needs PgBouncer {needed} or later, and {name} runs {version}: update it on all members"
        ))
    })
}
