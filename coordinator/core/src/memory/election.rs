//! What a node remembers for the next election.

use alloc::collections::BTreeSet;

use matriarch_config::NodeName;
use matriarch_dcs::{Lsn, Moment, Timeline};
use serde::{Deserialize, Serialize};

use crate::reason::Reason;

/// What this node remembers for the next election.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ElectionMemory {
    /// Since when the leader lease has been free.
    pub lease_free_since: Option<Moment>,
    /// Since when a manual failover has named this node for the free lease, with failsafe mode turned off.
    pub named_since: Option<Moment>,
    /// Why this node did not take the free lease after the last answers of the other members.
    pub why_not_taken: Option<Reason>,
    /// WAL position of this standby, and when it last advanced.
    pub last_wal: Option<(Lsn, Moment)>,
    /// The member that last answered as a primary while the lease was free, and when.
    pub last_primary: Option<(NodeName, Moment)>,
    /// When this node last saw a pause, if the lease has been free since then. A pause leaves a
    /// primary without a lease running, so the last one may still run.
    pub free_in_pause: Option<Moment>,
    /// Highest timeline number seen in the store, without the claim of the current epoch. A promotion
    /// must not use it again. `KnownStore::timeline` cannot serve for that, because a rewind or a clone
    /// resets it (scenario `store-wiped-rewind-keeps-timeline`).
    pub highest_timeline: Timeline,
    /// The last complete member list of the store. Not updated while the store may show old or
    /// incomplete data.
    pub members: BTreeSet<NodeName>,
    /// Former members that the store no longer lists, also from before a daemon restart. They are
    /// asked because the store may have old data, but an election still waits its full time.
    pub former_members: BTreeSet<NodeName>,
    /// Since when this node has been registered as a member.
    pub registered_since: Option<Moment>,
    /// True if a leader existed since this node was registered. The member list is then complete.
    pub members_complete: bool,
}
