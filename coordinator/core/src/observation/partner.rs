//! What the servers of other clusters have answered.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use matriarch_config::Generations;
use matriarch_dcs::{Lsn, Moment, Timeline};
use serde::{Deserialize, Serialize};

/// The result of one question to all servers of the partner cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerAnswer {
    /// When they were asked.
    pub asked: Moment,
    /// What they said.
    pub state: PartnerState,
    /// The generations in which it leads. Empty if it is a standby cluster, or was never promoted.
    pub generations: Generations,
    /// The hosts of its members, as they have listed them.
    pub hosts: Vec<String>,
    /// The hosts of the members that it has removed.
    #[serde(default)]
    pub removed: Vec<String>,
}

/// The role of the partner cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartnerState {
    /// No primary has answered, and no majority of standbys. Contains the reason.
    Unknown(String),
    /// Most of its servers are standbys.
    Standby,
    /// One of its servers takes writes.
    Primary(PartnerPrimary),
}

/// The server of the partner cluster that takes writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartnerPrimary {
    /// Its timeline.
    pub timeline: Timeline,
    /// Its past timelines and the positions where they ended, ascending.
    pub switches: Vec<(Timeline, Lsn)>,
    /// True if it has finished a checkpoint on its timeline.
    pub settled: bool,
    /// Its major version, if that is not the one of this node.
    pub other_version: Option<u32>,
    /// The first position of the WAL that this node can get. 0 if that is unknown, or there is an archive.
    pub oldest_wal: Lsn,
}

/// The result of one question to all followers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerAnswers {
    /// When they were asked.
    pub asked: Moment,
    /// By their names in the settings.
    pub answers: BTreeMap<String, FollowerAnswer>,
}

/// What a follower has said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowerAnswer {
    /// It is a standby cluster, or was promoted beside this primary.
    Standby,
    /// It was promoted while it could not see this cluster at work.
    TookOver,
    /// Contains the reason.
    Unknown(String),
}
