//! The complete record of a run: schedule, faults, observed roles, client results and final state.
//! The invariants judge only this record. It is also the JSON format of a report.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::shown_state::{ActualState, ShownState};
use crate::scenarios::random::Round;
use crate::scenarios::schedule::Schedule;
use crate::workload::history::ClientHistory;

/// A fault and its effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRecord {
    /// The fault's name and its target.
    pub fault: String,
    /// The node that was hit, if any.
    pub node: Option<u8>,
    /// Start, in microseconds since the run began.
    pub from: u64,
    /// End, in microseconds. The repair is included.
    pub to: u64,
    /// What was done and how it was verified, or why no node was hit.
    pub words: String,
    /// True if the fault took effect.
    pub took: bool,
}

/// A command that was typed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRecord {
    /// The host and the command line.
    pub line: String,
    /// The exit status. `None` after Ctrl-C, or the death of its host.
    pub code: Option<i32>,
    /// Its last line.
    pub words: String,
}

impl CommandRecord {
    /// True if it has reported success.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.code == Some(0)
    }
}

/// Prints how it has ended.
impl std::fmt::Display for CommandRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.code {
            Some(code) => write!(f, "exit status {code}: {}", self.words),
            None => f.write_str("the command was interrupted"),
        }
    }
}

/// What happened in one round of a random run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundRecord {
    /// Its number, from 1.
    pub number: usize,
    /// Start, in microseconds since the run began.
    pub from: u64,
    /// End, in microseconds. The checks are included.
    pub to: u64,
    /// The command.
    pub command: Option<CommandRecord>,
    /// Why the command could not be prepared, or which effect is missing after its success.
    pub command_error: Option<String>,
    /// An open operation that `list` did not show after Ctrl-C.
    pub hidden_operation: Option<String>,
    /// The complaint, if there was no leader during a lasting fault.
    pub no_leader: Option<String>,
    /// The members that got new passwords by hand.
    pub helped: Vec<String>,
    /// Why the cluster was not whole again.
    pub not_whole: Option<String>,
    /// The acknowledged rows that were missing afterwards.
    pub lost: Vec<i64>,
    /// The state afterwards, and how it was shown.
    pub state: Option<(ActualState, ShownState)>,
}

/// What a daemon uses at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DaemonUsage {
    /// The time, in microseconds since the run began.
    pub at: u64,
    /// Its process.
    pub pid: i32,
    /// Its resident memory without files (`RssAnon`).
    pub heap_kib: u64,
    /// The number of its open file descriptors.
    pub descriptors: u64,
}

/// A period with one constant value, such as a node's role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The value.
    pub what: String,
    /// Start, in microseconds since the run began.
    pub from: u64,
    /// End, in microseconds since the run began.
    pub to: u64,
}

/// A data directory of a node, identified by its inode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedDataDir {
    /// The node.
    pub node: u8,
    /// Its inode.
    pub inode: u64,
    /// When it was first seen, in microseconds since the run began.
    pub from: u64,
    /// When it was last seen in its place.
    pub to: u64,
    /// True if it ever contained a database cluster (a control file).
    pub served: bool,
    /// The major version of Postgres that it was first seen with.
    pub major: Option<u32>,
}

/// A ticket from a node's quarantine. It describes one retired data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedTicket {
    /// The node.
    pub node: u8,
    /// The inode of the data directory that was retired.
    pub inode: u64,
    /// Who asked for it, and why.
    pub why: String,
    /// The folder in the quarantine.
    #[serde(default)]
    pub entry: PathBuf,
    /// True if the retired directory was in that folder.
    pub is_kept: bool,
}

/// Timelines and WAL found on a node's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelinesOnDisk {
    /// The node.
    pub node: u8,
    /// The history files by timeline. Each lists (parent, switch position) in order.
    pub files: BTreeMap<u32, Vec<(u32, u64)>>,
    /// A digest of each complete WAL segment.
    pub segments: BTreeMap<String, String>,
    /// The system identifier of the database cluster.
    pub system: String,
}

/// The state of the cluster at the end of the run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalState {
    /// The leader, if there was one.
    pub leader: Option<u8>,
    /// Time from the end of the last fault until the cluster was healthy, in milliseconds. `None`
    /// if it never was.
    pub converged_ms: Option<u64>,
    /// What was wrong, if anything.
    pub complaint: Option<String>,
    /// Every id in table `writes` on the leader.
    pub present: BTreeSet<i64>,
    /// The values in table `registers` on the leader.
    pub registers: BTreeMap<u8, i64>,
    /// The sum of all balances on the leader.
    pub money: Option<i64>,
    /// Nodes whose rows differ from the leader's, with the reason.
    pub differing: Vec<String>,
    /// Timelines and WAL of every node.
    pub timelines: Vec<TimelinesOnDisk>,
    /// The position at which each timeline after the first began.
    pub forks: BTreeMap<u32, u64>,
}

/// The name of the fault that promotes a standby by hand. Writes to such a server can be lost.
const BY_HAND: &str = "operator promote";

/// The role of a standby in the REST API.
const REPLICA: &str = "replica";

/// The record of a whole run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunHistory {
    /// The schedule.
    pub schedule: Schedule,
    /// When the run began (UTC), as text.
    pub began: String,
    /// The kind of hosts.
    pub hosts: String,
    /// Hardware and versions, as text.
    pub machine: String,
    /// Length of the run, in microseconds.
    pub length: u64,
    /// The faults.
    pub happenings: Vec<FaultRecord>,
    /// The role of each node, as its REST API reported it.
    pub roles: BTreeMap<u8, Vec<Period>>,
    /// The holder of the leader key over time.
    pub lease: Vec<Period>,
    /// Every data directory that was seen.
    pub directories: Vec<ObservedDataDir>,
    /// The tickets of retired directories.
    pub tickets: Vec<ObservedTicket>,
    /// The results that clients got.
    pub journal: ClientHistory,
    /// The final state.
    pub end: FinalState,
    /// The rounds that were played.
    #[serde(default)]
    pub rounds: Vec<RoundRecord>,
    /// What the daemon of each node used over time.
    #[serde(default)]
    pub usage: BTreeMap<u8, Vec<DaemonUsage>>,
    /// The logs of the daemons and of Postgres, by file name.
    #[serde(default)]
    pub logs: BTreeMap<String, String>,
}

impl RunHistory {
    /// The plan and the record of each round that was played.
    pub fn played(&self) -> impl Iterator<Item = (&Round, &RoundRecord)> {
        self.schedule.rounds.iter().zip(&self.rounds)
    }

    /// The plan of the round that was played at this time.
    #[must_use]
    pub fn round_at(&self, at: u64) -> Option<&Round> {
        self.played().find(|(_, record)| (record.from..=record.to).contains(&at)).map(|(round, _)| round)
    }

    /// True if the node took writes at this time only because an operator promoted it by hand.
    /// It did not hold the leader key, and had not become a standby again. Such writes may be lost.
    #[must_use]
    pub fn is_by_hand(&self, node: Option<u8>, at: u64) -> bool {
        let Some(node) = node else { return false };
        let name = format!("n{}", node + 1);
        let promoted = self.happenings.iter().any(|fault| {
            let own = fault.node == Some(node) && fault.took && fault.fault.contains(BY_HAND);
            own && fault.from <= at && self.replica_again(node, fault.from).is_none_or(|again| at <= again)
        });
        let holds = |stretch: &Period| stretch.what == name && stretch.from <= at && at <= stretch.to;
        promoted && !self.lease.iter().any(holds)
    }

    /// When the node became a standby again after `from`.
    fn replica_again(&self, node: u8, from: u64) -> Option<u64> {
        let seen = self.roles.get(&node)?.iter().filter(|stretch| stretch.to > from);
        let since = seen.skip_while(|stretch| stretch.what == REPLICA);
        since.into_iter().find(|stretch| stretch.what == REPLICA).map(|stretch| stretch.from)
    }

    /// True if no fault was active at this time or had ended less than `grace` microseconds before.
    #[must_use]
    pub fn is_quiet(&self, at: u64, grace: u64) -> bool {
        !self.happenings.iter().any(|fault| fault.from <= at && at <= fault.to.saturating_add(grace))
    }
}

/// Converts microseconds to seconds.
#[must_use]
pub fn seconds(micros: u64) -> f64 {
    Duration::from_micros(micros).as_secs_f64()
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_promoted_by_hand_is_checked_again_as_a_replica() {
        let second = 1_000_000;
        let mut history = crate::check::bad_history::valid_history();
        let words = "an operator ran pg_promote() on n3".to_owned();
        let fault = format!("{BY_HAND} on replica");
        let (from, to) = (5 * second, 6 * second);
        history.happenings.push(FaultRecord { fault, node: Some(2), from, to, words, took: true });
        let stretch =
            |what: &str, from, to| Period { what: what.into(), from: from * second, to: to * second };
        let roles = [("replica", 0, 5), ("primary", 5, 6), ("stopped", 6, 9), ("replica", 9, 30)];
        history.roles.insert(2, roles.map(|(what, from, to)| stretch(what, from, to)).to_vec());
        assert!(history.is_by_hand(Some(2), 5 * second + 500_000));
        assert!(!history.is_by_hand(Some(2), 20 * second), "it was a replica again");
        assert!(!history.is_by_hand(Some(2), 4 * second) && !history.is_by_hand(Some(1), 5 * second));
    }
}
