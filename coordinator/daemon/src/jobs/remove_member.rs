//! Takes a member out of the store.

use matriarch_config::{NodeName, StoreConfig};

use crate::jobs::JobContext;

/// Records the member as removed, and then removes its voter: afterwards, it could not read that record.
pub async fn run(context: &JobContext, name: &NodeName) -> anyhow::Result<()> {
    let mut voters = match &context.settings.node.store {
        Some(StoreConfig::Raft(_)) => context.dcs.store_members().await?,
        _ => Vec::new(),
    };
    voters.retain(|voter| voter.name == name.as_str());
    let address = voters.first().map(|voter| &voter.address).or(context.view.removed.get(name));
    context.dcs.set_removed(name, Some(address.map_or("", String::as_str))).await?;
    for voter in voters {
        context.dcs.remove_store_member(&voter.id.to_string(), false).await?;
    }
    Ok(())
}
