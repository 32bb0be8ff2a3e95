//! Takes a member out of the store.

use matriarch_config::{NodeName, StoreConfig};
use matriarch_dcs::{StoreError, StoreMember};

use crate::jobs::JobContext;

/// Records the member as removed, and then removes its voter: afterwards, it could not read that record.
/// If the store keeps the voter, the record is deleted again, because the member would never lead or confirm with it.
pub async fn run(context: &JobContext, name: &NodeName) -> anyhow::Result<()> {
    let mut voters = match &context.settings.node.store {
        Some(StoreConfig::Raft(_)) => context.dcs.store_members().await?,
        _ => Vec::new(),
    };
    voters.retain(|voter| voter.name == name.as_str());
    let address = voters.first().map(|voter| &voter.address).or(context.view.removed.get(name));
    context.dcs.set_removed(name, Some(address.map_or("", String::as_str))).await?;
    for voter in voters {
        let removed = context.dcs.remove_store_member(&voter.id.to_string(), false).await;
        if matches!(removed, Err(StoreError::Refused(_))) && is_member(context, &voter).await? {
            context.dcs.set_removed(name, None).await?;
        }
        removed?;
    }
    Ok(())
}

/// False if an earlier request, whose answer was lost, has removed this voter.
async fn is_member(context: &JobContext, voter: &StoreMember) -> Result<bool, StoreError> {
    Ok(context.dcs.store_members().await?.iter().any(|member| member.id == voter.id))
}
