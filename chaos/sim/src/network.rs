//! The simulated network: links that are cut in one or both directions or for one kind of traffic,
//! and messages that are slow or lost.

use std::time::Duration;

use matriarch_config::NodeName;

use super::World;
use super::random::RandomPurpose;

/// Kind of traffic between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Replication.
    Wal,
    /// Questions between members through REST.
    Rest,
}

/// Result of a write request to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteDelivery {
    /// The request arrives, and the answer too.
    Answered,
    /// The request is lost.
    Lost,
    /// The request arrives, but the answer is lost. The sender does not know the result.
    Unknown,
}

impl World {
    /// True if messages from one end reach the other. The store is an end too.
    pub(crate) fn hears(&self, from: &str, to: &str) -> bool {
        if self.network.cuts.is_empty() && self.network.one_way_cuts.is_empty() {
            return true;
        }
        self.link(from, to)
            && !self.network.one_way_cuts.iter().any(|(one, other)| one == from && other == to)
    }

    /// True if the link between two ends is not cut.
    pub(crate) fn link(&self, one: &str, other: &str) -> bool {
        let (first, second) = if one < other { (one, other) } else { (other, one) };
        !self.network.cuts.iter().any(|cut| cut.0 == first && cut.1 == second)
    }

    /// True if this kind of traffic passes between two running nodes. `one` opens the connection.
    pub(crate) fn passes(&self, kind: Traffic, one: &NodeName, other: &NodeName) -> bool {
        let cut = |kind: Traffic| {
            if self.network.traffic_cuts.is_empty() {
                return false;
            }
            let (first, second) = if one < other { (one, other) } else { (other, one) };
            self.network.traffic_cuts.iter().any(|cut| cut.0 == kind && cut.1 == *first && cut.2 == *second)
        };
        let is_blocked = || kind == Traffic::Wal && self.nodes[other].server.sickness.port_blocked.is_some();
        self.linked(one, other) && !cut(kind) && !is_blocked()
    }

    /// Returns the delay of a message between this node and the store. `None` if it is lost.
    pub(crate) fn delay_to_store(&mut self, name: &NodeName) -> Option<Duration> {
        if !self.chances.are_there() {
            return Some(Duration::ZERO);
        }
        let poor = self.nodes[name].faults.lost_percent;
        if poor > 0 && self.chances.roll(RandomPurpose::Net, 100) < poor {
            self.hit("F60");
            return None;
        }
        let slow = self.store.faults.slow;
        let usual = 1 + self.chances.roll(RandomPurpose::Net, 4);
        Some(Duration::from_millis(usual + self.chances.roll(RandomPurpose::Net, slow + 1)))
    }

    /// Returns the result of a write request from this node to the store.
    pub(crate) fn write_result(&mut self, name: &NodeName) -> WriteDelivery {
        if !self.store.up || !self.hears(name.as_str(), "store") {
            return WriteDelivery::Lost;
        }
        let there = self.delay_to_store(name).is_some();
        let back = self.delay_to_store(name).is_some() && self.hears("store", name.as_str());
        match (there, back) {
            (true, true) => WriteDelivery::Answered,
            (true, false) => {
                self.hit("F02");
                WriteDelivery::Unknown
            }
            (false, _) => WriteDelivery::Lost,
        }
    }
}
