//! What the servers of the partner cluster have answered.

use alloc::string::String;
use alloc::vec::Vec;

use matriarch_dcs::{Lsn, Moment, Timeline};
use serde::{Deserialize, Serialize};

/// The result of one question to all servers of the partner cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerAnswer {
    /// When they were asked.
    pub asked: Moment,
    /// What they said.
    pub state: PartnerState,
}

/// The role of the partner cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartnerState {
    /// No primary has answered, and no majority of standbys. Contains the reason.
    Unknown(String),
    /// Most of its servers are standbys. Contains their highest timeline.
    Standby(Timeline),
    /// One of its servers takes writes.
    Primary {
        /// The timeline of that server.
        timeline: Timeline,
        /// Its past timelines and the positions where they ended, ascending.
        switches: Vec<(Timeline, Lsn)>,
        /// True if it has finished a checkpoint on its timeline.
        settled: bool,
    },
}
