//! Changes the major version of the cluster in one transaction.

use matriarch_config::NodeName;
use serde::{Deserialize, Serialize};

use crate::cluster::{Dcs, put};
use crate::keys::RecordKey;
use crate::store::StoreError;
use crate::{Failover, MajorUpgrade, Operation, Revision, TimelineClaim};

/// A new `matriarch/upgrade`, and what is written with it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UpgradeChange {
    /// The record.
    pub record: MajorUpgrade,
    /// Set if the version changes. Each new leader writes a claim too, so only one of the two succeeds.
    pub claim: Option<TimelineClaim>,
    /// A request for the `failover` key.
    pub failover: Option<Failover>,
}

impl Dcs {
    /// Writes the operation and the change. Guards: the operation has mod revision `guard`, and there is no newer
    /// claim. Returns `false` otherwise.
    ///
    /// # Errors
    /// [`StoreError::Unknown`] if the result is unknown; you can try again.
    pub async fn write_upgrade(
        &self,
        me: &NodeName,
        (operation, guard): (&Operation, Revision),
        change: &UpgradeChange,
    ) -> Result<bool, StoreError> {
        let mut txn = self.operation_txn(operation, guard, change.failover.as_ref());
        // This cannot fail: all keys are strings.
        let record = serde_json::to_string(&change.record).unwrap_or_default();
        txn.then.push(put(self.path(&RecordKey::Upgrade), record));
        txn.when.extend(change.claim.map(|claim| self.unclaimed(claim)));
        txn.then.extend(change.claim.map(|claim| self.put_claim(me, claim)));
        Ok(self.commit(&txn).await?.held)
    }
}
