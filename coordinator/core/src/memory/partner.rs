//! What a node remembers for the questions to the partner cluster.

use matriarch_config::Generations;
use matriarch_dcs::{Lsn, Moment};
use serde::{Deserialize, Serialize};

/// What this node remembers for the questions to the partner cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PartnerMemory {
    /// When this node last saw its own cluster at work.
    pub in_service_at: Option<Moment>,
    /// When it last asked the partner.
    pub asked_at: Option<Moment>,
    /// Since when a start as primary has waited for the partner.
    pub waits_since: Option<Moment>,
    /// Where the local WAL has left the history of the partner. Kept from the stop until the rewind.
    pub fork: Option<Lsn>,
    /// The generations of this standby cluster. Kept until a promotion has added one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_standby: Option<Generations>,
}
