//! `changes`: shows who has changed what in the cluster.

use matriarch_api::change::log::{Change, ChangeLog};

use crate::cluster::ClusterAccess;
use crate::output::prompt::say;
use crate::output::{report, time};

/// Prints the last `count` changes, oldest first.
///
/// # Errors
/// If the list cannot be read.
pub async fn changes(access: &ClusterAccess, count: Option<usize>) -> anyhow::Result<()> {
    let mut changes = ChangeLog::read(access.store()).await?.changes();
    changes.drain(..count.map_or(0, |count| changes.len().saturating_sub(count)));
    if report::is_on() || changes.is_empty() {
        return report::result(|| serde_json::json!(changes), "No change is on record.");
    }
    for Change { number, at, by, difference } in changes {
        say(format!(
            "{number:>3}  {}  {}: {}",
            time::local(&at).trim_end_matches(".000"),
            by.user,
            by.command
        ))?;
        difference.iter().try_for_each(|line| say(format!("       {line}")))?;
    }
    Ok(())
}
